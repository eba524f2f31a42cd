//! Vercel's AI SDK.

pub(crate) mod async_tools;
mod read;
pub(super) mod rebuild;
#[cfg(any(test, feature = "rules"))]
mod rules;
pub(super) mod steps;
mod stream;
pub(crate) mod v4;
mod write;

use super::{BreakpointLimits, CallShape, Provider, UNLIMITED};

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
    // Anthropic's provider leaves out a fifth breakpoint by itself, so none is kept free for tools.
    stored_breakpoints: Some(BreakpointLimits { in_system: 4, in_messages: 4 }),
    write: |out, messages, arranged, _| write::write(out, messages, arranged),
    stream: stream::STREAM,
    #[cfg(any(test, feature = "rules"))]
    check: rules::check,
};
