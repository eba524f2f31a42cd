//! Makes the next request to a model from a window.
//!
//! The request obeys the provider's rules, whatever the messages are. If none can be made yet, the error says
//! why. Whatever it leaves out or changes has a [`Note`].
//!
//! 1. [`read`] turns the messages into one neutral form, which [`block`] describes.
//! 2. [`arrange`] brings them into the order that models expect.
//! 3. [`repair`] changes what the provider would reject.
//! 4. [`write`] writes them in the provider's shape. Parts that came in that shape are copied.
//!
//! This is a pure function of linear cost. If messages are added to a window, the new request begins like the
//! old one. The exceptions are a late result for a call that was shown as interrupted, media that newer media
//! displace, and cache breakpoints, which are no part of the prompt.
//!
//! A request can leave gaps for messages that an earlier one has written: see [`section`].
//!
//! Nothing is fetched: links are passed on as they are. The model that is asked is not known here, only the
//! format.

pub(super) mod arrange;
pub(super) mod block;
pub(super) mod media;
pub(super) mod note;
pub(super) mod out;
pub(super) mod read;
mod repair;
pub(super) mod round;
mod section;
mod transcript;
pub(super) mod write;

use std::mem;
use std::str::Utf8Error;

use arrange::{Arranged, Arranger, Said, Turn};
use block::{Block, MessagePart, Served};
pub use note::{Change, Note};
use out::Out;
use read::{Message, Reader, Speaker};
use section::Ties;
pub use section::{Gap, Seam, Section};
pub use transcript::Transcript;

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
    /// The policy's `cut_to`: media over a provider's limit are cut down to this share of it in one step.
    pub cut_to: Option<f64>,
}

/// Whom a request is for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Target {
    pub format: Format,
    /// Also obey chat templates that are stricter than OpenAI. Only for Chat Completions.
    pub strict: bool,
    /// Put the `name` of a speaker before the text, where the request has no field for it.
    pub names: bool,
}

impl From<Format> for Target {
    fn from(format: Format) -> Target {
        Target { format, strict: false, names: false }
    }
}

/// A request, ready to be written.
#[derive(Debug)]
pub struct Request<'a> {
    pub notes: Vec<Note<'a>>,
    /// The seq of the last message for which older media had to become placeholders. 0 if there is none.
    pub displaced_by: u64,
    target: Target,
    messages: Vec<Message<'a>>,
    arranged: Arranged<'a>,
    rebound: u64,
    ties: Ties,
}

impl Request<'_> {
    /// The expected length of its JSON in bytes.
    pub fn bytes(&self) -> usize {
        self.messages.iter().map(|message| message.bytes).sum()
    }

    /// Appends the request: a JSON object that can be sent to the provider once its gaps are filled.
    /// Returns its seams in order. A gap that is not at one of them cannot be filled.
    pub fn write(&self, out: &mut Vec<u8>) -> Vec<Seam> {
        let start = out.len();
        let mut json = Out::after(mem::take(out));
        write::write(&mut json, self.target, &self.messages, &self.arranged);
        json.mend(start);
        let starts = json.take_starts();
        *out = json.finish();
        self.seams(starts, out)
    }
}

/// Why there is no request to make now.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unready {
    /// Calls of the newest round have no result yet.
    #[error("these tool calls have no result yet: {}", ids.join(", "))]
    AwaitingResults { ids: Vec<String> },
    /// The conversation ends with a finished answer. This provider accepts no request after that.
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
pub fn request(window: Window<'_>, target: Target) -> Result<Request<'_>, Unready> {
    make(window, &[], target)
}

/// Makes the next request without the sections in `gaps`, which earlier requests for this target wrote.
/// `None` if that takes all messages, also to tell why there is no request.
pub fn request_around<'a>(window: Window<'a>, gaps: &[Gap<'_>], target: Target) -> Option<Request<'a>> {
    make(window, gaps, target).ok().filter(|request| gaps.iter().all(|gap| request.has_room_for(gap)))
}

fn make<'a>(window: Window<'a>, gaps: &[Gap<'_>], target: Target) -> Result<Request<'a>, Unready> {
    let count = window.messages.len();
    let (mut reader, mut messages) = (Reader::new(target, window.rebound), Vec::with_capacity(count));
    let mut arranger = Arranger::new(target, count);
    let mut ahead = gaps.iter().peekable();
    for (at, shown) in window.messages.iter().enumerate() {
        let mut is_behind_gap = false;
        while let Some(gap) = ahead.next_if(|gap| gap.before == at) {
            let follows = reader.pass(gap.section);
            arranger.pass(follows);
            reader.notes.ties.is_entangled |= is_behind_gap && !follows;
            is_behind_gap = true;
        }
        let (message, content) = reader.next(shown)?;
        reader.notes.ties.is_entangled |= is_behind_gap && !message.follows;
        arranger.message(at, &message, content, &mut reader.notes);
        messages.push(message);
    }
    let mut notes = reader.notes;
    let mut arranged = arranger.finish(&messages, &mut notes)?;
    let displaced_by = repair::all(&mut arranged, &messages, target, window.cut_to, &mut notes);
    if displaced_by > window.rebound && reader.has_sealed {
        // Earlier reasoning is bound to media that are not shown any more.
        return make(Window { rebound: displaced_by, ..window }, gaps, target);
    }
    match arranged.turns.last() {
        // OpenAI accepts a request of nothing but instructions.
        None if target.format == Format::OpenaiChat && !target.strict && !arranged.system.is_empty() => {}
        None => return Err(Unready::Empty),
        Some(last) if last.speaker == Speaker::Assistant && !goes_on(last, target) => {
            return Err(Unready::NothingToAnswer { seq: messages[last.at].seq });
        }
        Some(_) => {}
    }
    let (notes, ties) = notes.finish();
    Ok(Request { notes, displaced_by, target, messages, arranged, rebound: window.rebound, ties })
}

/// Whether the provider accepts a request that ends with these words of the assistant. All providers do if
/// the model has paused for a tool that they run themselves.
fn goes_on(last: &Turn<'_>, target: Target) -> bool {
    let paused = match &last.said {
        Said::Pieces(pieces) => {
            matches!(pieces.last(), Some(MessagePart { block: Block::Served(Served::Call(_)), .. }))
        }
        _ => false,
    };
    paused || matches!(target.format, Format::OpenaiChat | Format::OpenaiResponses) && !target.strict
}

#[cfg(test)]
mod tests;
