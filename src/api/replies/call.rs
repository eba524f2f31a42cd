//! Tells whether a piped stream is a provider's rejection of the request: an error before any output.
//!
//! Some providers, such as OpenAI's Responses API, reject a request inside a stream with the status 200. The
//! sender of a pipe does not parse that stream, so only the pipe can report the rejection.

use crate::formats::receipt::in_chunk;
use crate::formats::reply::ReplyFormat;

/// What a pipe has seen of its model call.
pub(super) struct Call {
    /// The receipt of the call's request, as a JSON string.
    receipt: Option<String>,
    /// The first error that a chunk has reported, as JSON.
    error: Option<String>,
    has_output: bool,
}

impl Call {
    pub(super) fn new(receipt: Option<&str>) -> Call {
        Call { receipt: receipt.map(str::to_owned), error: None, has_output: false }
    }

    pub(super) fn see(&mut self, chunk: &str, format: ReplyFormat) {
        if self.has_output {
            return;
        }
        if let Some(receipt) = in_chunk(chunk.as_bytes()) {
            self.receipt = Some(receipt.to_owned());
        } else if let Some(error) = format.error_in(chunk) {
            self.error.get_or_insert_with(|| error.to_owned());
        } else {
            self.has_output = format.has_content(chunk);
        }
    }

    /// The receipt and the error of a rejected call. `beside_chunks` is an error that was not sent as a
    /// chunk.
    pub(super) fn rejection<'a>(&'a self, beside_chunks: Option<&'a str>) -> Option<(&'a str, &'a str)> {
        let error = self.error.as_deref().or(beside_chunks).filter(|_| !self.has_output);
        self.receipt.as_deref().zip(error)
    }
}
