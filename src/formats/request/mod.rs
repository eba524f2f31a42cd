//! Makes the next request to a model from a window.
//!
//! The request obeys the vendor's rules, whatever the messages are. If none can be made yet, the error says
//! why.
//!
//! 1. [`read`] turns the messages into one neutral form, which [`block`] describes.
//! 2. [`arrange`] brings them into the order that models expect.
//! 3. [`write`] writes them in the vendor's shape. Parts that came in that shape are copied.
//!
//! This is a pure function of linear cost. If messages are added to a window, the new request begins like the
//! old one. The exceptions are a late result for a call that was shown as interrupted, Bedrock's old
//! [`documents`], and [`cache_marks`], which are no part of the prompt.
//!
//! Nothing is fetched: links are passed on as they are. The model that is asked is not known here, only the
//! format.

mod arrange;
mod block;
mod cache_marks;
mod documents;
mod ids;
mod json;
mod out;
mod read;
mod round;
mod served;
mod tidy;
mod unattached;
mod write;

use std::borrow::Cow;
use std::mem;
use std::str::Utf8Error;

use arrange::{Arranged, Arranger, Said, Turn};
use block::{Block, MessagePart, Served};
use out::Out;
use read::{Message, Reader, Speaker};
use unattached::unattached;

use super::Format;

/// A message of the window.
#[derive(Clone, Copy, Debug)]
pub struct Shown<'a> {
    pub seq: u64,
    /// For a message of a summary, the last seq of that summary.
    pub to_seq: Option<u64>,
    /// The stored form without the parts that the window leaves out: the members of an object without its
    /// braces.
    pub body: &'a [u8],
}

/// The window that a request is made of.
#[derive(Clone, Copy, Debug)]
pub struct Window<'a> {
    pub messages: &'a [Shown<'a>],
    /// Up to this seq, something that the reasoning is bound to has been removed or changed since. Newer
    /// models refuse such reasoning if it is signed. 0 if there is none.
    pub rebound: u64,
}

/// A request, ready to be written.
#[derive(Debug)]
pub struct Request<'a> {
    format: Format,
    messages: Vec<Message<'a>>,
    arranged: Arranged<'a>,
    bytes: usize,
}

impl Request<'_> {
    /// What was translated, left out or made up.
    pub fn notes(&self) -> Vec<Note> {
        let of_media = unattached(&self.arranged, &self.messages, self.format);
        self.arranged.notes.iter().cloned().chain(of_media).collect()
    }

    /// The expected length of its JSON in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends the request: a JSON object that can be sent to the vendor as it is.
    pub fn write(&self, out: &mut Vec<u8>) {
        let start = out.len();
        let mut json = Out::after(mem::take(out));
        write::write(&mut json, self.format, &self.messages, &self.arranged);
        json.mend(start);
        *out = json.finish();
    }
}

/// What was changed about a message, for `explain`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Note {
    pub seq: u64,
    pub text: Cow<'static, str>,
}

/// Why there is no request to make now.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unready {
    /// Calls of the newest round have no result yet.
    #[error("these tool calls have no result yet: {}", ids.join(", "))]
    AwaitingResults { ids: Vec<String> },
    /// The conversation ends with a finished answer. This vendor accepts no request after that.
    #[error("the conversation ends with a finished answer (seq {seq}): there is nothing to answer")]
    NothingToAnswer { seq: u64 },
    /// No message is left to send.
    #[error("the window holds no message for a model")]
    Empty,
    /// A stored message is not text.
    #[error("stored message {seq}: {error}")]
    Damaged { seq: u64, error: Utf8Error },
}

/// Makes the next request.
pub fn request(window: Window<'_>, format: Format) -> Result<Request<'_>, Unready> {
    let count = window.messages.len();
    let (mut reader, mut messages) = (Reader::default(), Vec::with_capacity(count));
    let mut arranger = Arranger::new(format, window.rebound, count);
    for shown in window.messages {
        let (message, content) = reader.next(shown)?;
        arranger.message(messages.len(), &message, content);
        messages.push(message);
    }
    let arranged = arranger.finish(&messages)?;
    if arranged.displaced_by > window.rebound {
        // Earlier reasoning is bound to a document that is not shown any more.
        return request(Window { rebound: arranged.displaced_by, ..window }, format);
    }
    let Some(last) = arranged.turns.last() else { return Err(Unready::Empty) };
    if last.speaker == Speaker::Assistant && !goes_on(last, format) {
        return Err(Unready::NothingToAnswer { seq: messages[last.at].seq });
    }
    let bytes = window.messages.iter().map(|shown| shown.body.len()).sum();
    Ok(Request { format, messages, arranged, bytes })
}

/// Whether the vendor accepts a request that ends with these words of the assistant. All vendors do if the
/// model has paused for a tool that they run themselves.
fn goes_on(last: &Turn<'_>, format: Format) -> bool {
    let paused = match &last.said {
        Said::Pieces(pieces) => {
            matches!(pieces.last(), Some(MessagePart { block: Block::Served(Served::Call(_)), .. }))
        }
        _ => false,
    };
    paused || matches!(format, Format::OpenaiChat | Format::OpenaiResponses)
}

#[cfg(test)]
mod rules;
#[cfg(test)]
mod tests;
