//! OpenAI Chat Completions, and the servers that imitate it.

mod calls;
#[cfg(test)]
mod rules;
mod stream;
mod write;

use super::{BREAKPOINTS, CallShape, MediaLimits, Provider, UNLIMITED};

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
    // Tools have no breakpoint here.
    cache_breakpoints: Some(("cache_control", BREAKPOINTS + 1)),
    write: write::write,
    stream: stream::STREAM,
    #[cfg(test)]
    check: rules::check,
};
