//! Vercel's AI SDK.

mod read;
pub(super) mod rebuild;
#[cfg(test)]
mod rules;
pub(super) mod steps;
mod stream;
mod write;

use super::{CallShape, Provider, UNLIMITED};

pub(super) static PROVIDER: Provider = Provider {
    media: UNLIMITED,
    calls: CallShape {
        fields: [&["toolCallId"], &["toolName"], &["input"]],
        result_fields: [&["toolCallId"], &["toolName"]],
        id_bytes_max: 256,
        has_plain_ids: false,
        has_plain_names: false,
        has_encoded_input: false,
    },
    cache_breakpoints: None,
    write: |out, messages, arranged, _| write::write(out, messages, arranged),
    stream: stream::STREAM,
    #[cfg(test)]
    check: rules::check,
};
