//! Gemini's Interactions API. A conversation is a list of [steps](crate::stored::step), which have no roles.

pub(crate) mod media;
mod read;
#[cfg(any(test, feature = "rules"))]
mod rules;
mod stream;
mod write;

use super::{CallShape, MediaLimits, Provider, UNLIMITED};

pub(super) static PROVIDER: Provider = Provider {
    media: MediaLimits { images: 3_000, ..UNLIMITED },
    calls: CallShape {
        fields: [&["id"], &["name"], &["arguments"]],
        result_fields: [&["call_id"], &["name"]],
        id_bytes_max: 256,
        has_plain_ids: false,
        has_plain_names: false,
        has_encoded_input: false,
    },
    stored_breakpoints: None,
    write: |out, messages, arranged, _| write::write(out, messages, arranged),
    stream: stream::STREAM,
    #[cfg(any(test, feature = "rules"))]
    check: rules::check,
};
