//! Anthropic Messages.

#[cfg(any(test, feature = "rules"))]
mod rules;
mod stream;
mod write;

use super::{BREAKPOINTS, CallShape, MediaLimits, Provider, UNLIMITED};

pub(super) static PROVIDER: Provider = Provider {
    media: MediaLimits { images: 100, image_bytes: 10_000_000, ..UNLIMITED },
    calls: CallShape {
        fields: [&["id"], &["name"], &["input"]],
        result_fields: [&["tool_use_id"], &[]],
        id_bytes_max: 256,
        has_plain_ids: true,
        has_plain_names: true,
        has_encoded_input: false,
    },
    stored_breakpoints: Some(BREAKPOINTS),
    write: |out, messages, arranged, _| write::write(out, messages, arranged),
    stream: stream::STREAM,
    #[cfg(any(test, feature = "rules"))]
    check: rules::check,
};
