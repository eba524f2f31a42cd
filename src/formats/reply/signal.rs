//! Chunks that the server itself stores among those of a writer. They begin with `!`, so they are never JSON.
//!
//! They are kept in the log, so their spelling must never change.

const RESTART: &str = "!restart";
const DONE: &str = "!done";
const ERROR: &str = "!error ";
const RECEIPT: &str = "!receipt ";

/// What a writer or a pipe reported about its stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Signal<'a> {
    /// The writer begins a new attempt.
    Restart,
    /// A pipe saw `[DONE]`. Always the last chunk.
    Done,
    /// The model call failed. Holds one JSON value: a string, or an object in any provider's error shape.
    /// Always the last chunk.
    Error(&'a str),
    /// The receipt of the request that the next response answers, as a JSON string.
    Receipt(&'a str),
}

impl<'a> Signal<'a> {
    /// `None` for a writer's chunk.
    pub fn parse(chunk: &'a str) -> Option<Signal<'a>> {
        match chunk {
            RESTART => Some(Signal::Restart),
            DONE => Some(Signal::Done),
            _ => chunk
                .strip_prefix(ERROR)
                .map(Signal::Error)
                .or_else(|| chunk.strip_prefix(RECEIPT).map(Signal::Receipt)),
        }
    }

    pub fn to_chunk(self) -> String {
        match self {
            Signal::Restart => RESTART.to_owned(),
            Signal::Done => DONE.to_owned(),
            Signal::Error(json) => [ERROR, json].concat(),
            Signal::Receipt(json) => [RECEIPT, json].concat(),
        }
    }
}
