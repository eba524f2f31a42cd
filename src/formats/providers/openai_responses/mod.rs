//! OpenAI Responses.

#[cfg(any(test, feature = "rules"))]
mod rules;
mod stream;
mod write;

use super::{CallShape, MediaLimits, Provider, UNLIMITED};

pub(super) static PROVIDER: Provider = Provider {
    media: MediaLimits { images: 500, ..UNLIMITED },
    calls: CallShape {
        fields: [&["call_id"], &["name"], &["arguments"]],
        result_fields: [&["call_id"], &[]],
        id_bytes_max: 64,
        has_plain_ids: false,
        has_plain_names: true,
        has_encoded_input: true,
    },
    stored_breakpoints: None,
    write: |out, messages, arranged, target| write::write(out, messages, &arranged.turns, target),
    stream: stream::STREAM,
    #[cfg(any(test, feature = "rules"))]
    check: rules::check,
};
