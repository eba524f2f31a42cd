//! OpenAI Chat Completions, and the servers that imitate it.

mod calls;
#[cfg(any(test, feature = "rules"))]
mod rules;
mod stream;
mod write;

use super::{BREAKPOINTS, BreakpointLimits, CallShape, MediaLimits, Provider, UNLIMITED};

pub(super) static PROVIDER: Provider = Provider {
    media: MediaLimits { images: 500, ..UNLIMITED },
    calls: CallShape {
        fields: [&["id"], &["function", "name"], &["function", "arguments"]],
        result_fields: [&[], &[]],
        id_bytes_max: 40,
        has_plain_ids: false,
        has_plain_names: true,
        has_encoded_input: true,
    },
    // Few gateways accept a breakpoint in a tool definition, so the messages may use that one too.
    stored_breakpoints: Some(BreakpointLimits { in_messages: 3, ..BREAKPOINTS }),
    write: write::write,
    stream: stream::STREAM,
    #[cfg(any(test, feature = "rules"))]
    check: rules::check,
};
