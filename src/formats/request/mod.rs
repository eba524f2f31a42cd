//! Makes the next request to a model from a window.
//!
//! The request obeys the provider's rules, whatever the messages are. If no request can be made yet,
//! [`Unready`] says why. A [`Note`] reports each thing that the request leaves out or changes.
//!
//! 1. [`read`] turns the messages into one neutral form, which [`block`] describes.
//! 2. [`arrange`] brings them into the order that models expect.
//! 3. [`repair`] changes what the provider would reject.
//! 4. [`write`] writes them in the provider's shape. Parts that came in that shape are copied.
//! 5. [`breakpoints`] plans where Claude caches the request.
//! 6. [`instructions`] adds the caller's system prompt.
//!
//! This is a pure function of linear cost. If messages are added to a window, the old request is a prefix of
//! the new one, so providers' prompt caches stay valid. The exceptions are a late result for a call that was
//! shown as interrupted, media that newer media displace, and cache breakpoints, which are not part of the
//! prompt.
//!
//! A request can leave gaps for JSON that an earlier request has written: see [`section`].
//!
//! Nothing is fetched: links are passed on unchanged. What depends on the model is in [`crate::family`].

pub(super) mod arrange;
pub(super) mod block;
mod breakpoints;
mod charset;
mod instructions;
mod losses;
pub(super) mod media;
pub(super) mod note;
pub(super) mod out;
pub(super) mod read;
mod repair;
pub(super) mod round;
mod section;
mod summary_input;
pub(super) mod write;

use std::mem;
use std::str::Utf8Error;

use arrange::{Arranged, Arranger, Turn, TurnContent};
use block::{Block, MessagePart, Served};
pub use breakpoints::{CacheTtl, Caching, Posted};
pub use charset::unmarked_utf16;
pub use instructions::{Instructions, InvalidInstructions};
pub use losses::Loss;
pub use note::{Change, Note};
use out::Out;
use read::{Message, Reader, Speaker};
use section::Dependencies;
pub use section::{Boundary, Gap, Section};
pub use summary_input::SummaryInput;
pub(crate) use summary_input::ToolPart;

use crate::Format;
use crate::family::{Model, Reasoning, Roles, Tools};

/// A message of the window.
#[derive(Clone, Copy, Debug)]
pub struct Shown<'a> {
    pub seq: u64,
    /// For a message of a summary, the last seq of that summary.
    pub to_seq: Option<u64>,
    /// The stored form without the parts that the window leaves out: the fields of an object without its
    /// braces.
    pub body: &'a [u8],
}

/// The window that a request is made of.
#[derive(Clone, Copy, Debug)]
pub struct RequestInput<'a> {
    pub messages: &'a [Shown<'a>],
    /// Signed reasoning is bound to the messages before it. Up to this seq, some of those were removed or
    /// changed after the model reasoned, so newer models reject the reasoning. 0 if nothing has changed.
    pub rebound: u64,
    /// The policy's `cut_to`. If media exceed a provider's limit, they are cut to this share of the limit in
    /// one step.
    pub cut_to: Option<f64>,
    /// The seqs of the messages that were edited in place or lack parts, sorted.
    pub changed: &'a [u64],
    /// The calls up to this seq have run or were denied, even if no message shows that any more. So a call
    /// without a result counts as interrupted, even if it is approved.
    pub closed_upto: u64,
}

impl<'a> From<&'a [Shown<'a>]> for RequestInput<'a> {
    fn from(messages: &'a [Shown<'a>]) -> RequestInput<'a> {
        RequestInput { messages, rebound: 0, cut_to: None, changed: &[], closed_upto: 0 }
    }
}

/// The format of a request, and its options.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Target {
    pub format: Format,
    pub model: Model,
    /// Also obey chat templates that are stricter than OpenAI. Only for Chat Completions.
    pub strict: bool,
    /// Put the `name` of a speaker before the text, where the request has no field for it.
    pub names: bool,
    /// Add cache breakpoints with this lifetime, whatever the policy is.
    pub cache_ttl: Option<CacheTtl>,
    /// An order of roles to obey even if the model is not known to need it.
    pub roles: Roles,
    /// Whether `roles` comes from a fallback step. System roles and speakers' names that the request loses
    /// are then written into the text.
    pub is_fallback: bool,
    /// Whether the call defines any tools. `None` if that is not known.
    pub has_tools: Option<bool>,
}

impl Target {
    pub(crate) fn roles(self) -> Roles {
        if self.strict { Roles::Alternating } else { self.model.roles().max(self.roles) }
    }

    /// Whether every reply must have `reasoning_content`, also one without calls.
    pub(crate) fn needs_reasoning_in_all_replies(self) -> bool {
        self.format == Format::OpenaiChat
            && self.has_tools == Some(true)
            && self.model.rules.reasoning == Reasoning::RequiredWithTools
    }

    /// Whether a call of the AI SDK may get an acknowledgement first, and its result in a later round. Only
    /// Claude accepts that, and a model of no known family may be Claude.
    pub(crate) fn replays_async_tools(self) -> bool {
        self.format == Format::AiSdk && (self.model.is_claude() || self.model.family().is_none())
    }

    /// Whether a system message may load tools, as Kimi allows from K3 on. A model of no known family may be
    /// that one, unless it needs a strict request.
    pub(crate) fn loads_tools(self) -> bool {
        let may_be_kimi = self.model.family().is_none() && self.roles() < Roles::OneSystem;
        self.format == Format::OpenaiChat && (self.model.rules.tools == Tools::Indexed || may_be_kimi)
    }
}

impl From<Format> for Target {
    fn from(format: Format) -> Target {
        Target {
            format,
            model: Model::default(),
            strict: false,
            names: false,
            cache_ttl: None,
            roles: Roles::Any,
            is_fallback: false,
            has_tools: None,
        }
    }
}

/// A request, ready to be written.
#[derive(Debug)]
pub struct Request<'a> {
    /// What the request omits or changes. Complete only once the request is written.
    pub notes: Vec<Note<'a>>,
    /// The messages that have lost content, in order. Messages in gaps are not included.
    pub losses: Vec<Loss>,
    /// The settings for cache breakpoints. Set them before the request is written.
    pub caching: Caching,
    /// Once the request is written: the JSON of a breakpoint that the client may add to its instructions.
    pub instructions_breakpoint: Option<String>,
    /// The seq of the newest message whose media displaced older media. 0 if none were displaced.
    pub displaced_by: u64,
    target: Target,
    messages: Vec<Message<'a>>,
    arranged: Arranged<'a>,
    rebound: u64,
    dependencies: Dependencies,
}

impl Request<'_> {
    /// The expected length of its JSON in bytes.
    pub fn bytes(&self) -> usize {
        self.messages.iter().map(|message| message.bytes).sum()
    }

    /// Appends the request: a JSON object that can be sent to the provider once its gaps are filled. Returns
    /// its boundaries in order. A gap can only be filled if it is at one of them.
    pub fn write(&mut self, out: &mut Vec<u8>) -> Vec<Boundary> {
        let start = out.len();
        let mut json = Out::appending_to(mem::take(out));
        write::write(&mut json, self.target, &self.messages, &self.arranged);
        json.replace_lone_surrogates(start);
        let mut starts = json.take_starts();
        *out = json.finish();
        self.plan_breakpoints(out, start, &mut starts);
        self.boundaries(starts, out)
    }
}

/// Why there is no request to make now.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unready {
    /// Calls of the newest round have no result yet.
    #[error("these tool calls have no result yet: {}", ids.join(", "))]
    AwaitingResults { ids: Vec<String> },
    /// The conversation ends with a finished reply, and this provider rejects such a request.
    #[error("the conversation ends with a finished reply (seq {seq}): there is nothing to answer")]
    NothingToAnswer { seq: u64 },
    /// No message is left to send.
    #[error("the window holds no message for a model")]
    Empty,
    /// A stored message is not valid UTF-8.
    #[error("stored message {seq}: {error}")]
    Damaged { seq: u64, error: Utf8Error },
}

/// Makes the next request.
pub fn request(window: RequestInput<'_>, target: Target) -> Result<Request<'_>, Unready> {
    make(window, &[], target, Purpose::NextCall, &[])
}

/// Translates messages as for a request, however they end. Calls without a result count as interrupted.
pub fn history<'a>(messages: &'a [Shown<'a>], format: Format) -> Result<Request<'a>, Unready> {
    make(messages.into(), &[], format.into(), Purpose::History, &[])
}

/// Makes the next request, but leaves `gaps` for sections that earlier requests wrote for the same target.
///
/// Returns `None` if a section cannot be reused, or if there is no request to make. The caller must then read
/// all messages and call [`request`].
pub fn request_with_gaps<'a>(window: RequestInput<'a>, gaps: &[Gap], target: Target) -> Option<Request<'a>> {
    make(window, gaps, target, Purpose::NextCall, &[])
        .ok()
        .filter(|request| gaps.iter().all(|gap| request.can_reuse(gap)))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    NextCall,
    History,
}

/// Makes a request. `spared` lists the [positions](round::CallOutcome::position) of the calls that no repair
/// may change.
fn make<'a>(
    window: RequestInput<'a>,
    gaps: &[Gap],
    target: Target,
    purpose: Purpose,
    spared: &[(usize, usize)],
) -> Result<Request<'a>, Unready> {
    // The chat templates that require alternating roles have the other strict rules too.
    let strict =
        target.strict || target.format == Format::OpenaiChat && target.model.roles() == Roles::Alternating;
    let target = Target { strict, ..target };
    let count = window.messages.len();
    let mut reader = Reader::new(target, window.rebound).with_times(purpose == Purpose::NextCall);
    let mut messages = Vec::with_capacity(count);
    let mut arranger = Arranger::new(target, count, spared);
    let mut gaps_ahead = gaps.iter().peekable();
    for (at, shown) in window.messages.iter().enumerate() {
        // A section's JSON assumes that the message with the next seq follows it, so that message must not be
        // missing.
        let mut is_after_gap = false;
        while let Some(gap) = gaps_ahead.next_if(|gap| gap.before == at) {
            let follows = reader.skip_section(&gap.section);
            arranger.skip_section(follows);
            reader.notes.dependencies.forbids_reuse |= is_after_gap && !follows;
            is_after_gap = true;
        }
        let (mut message, mut content) = reader.next(shown)?;
        message.is_changed = !message.summary && window.changed.binary_search(&shown.seq).is_ok();
        repair::one(shown.body, &mut message, &mut content, target, &mut reader.notes);
        reader.notes.dependencies.forbids_reuse |= is_after_gap && !message.follows;
        arranger.message(at, &message, content, &mut reader.notes);
        messages.push(message);
    }
    arranger.close_calls(&messages, window.closed_upto);
    let mut notes = reader.notes;
    let mut arranged = arranger.finish(&messages, &mut notes, purpose == Purpose::NextCall)?;
    if spared.is_empty() && !arranged.to_run.is_empty() {
        // The SDK would run these calls in their repaired form. Start again without repairing them.
        return make(window, gaps, target, purpose, &arranged.to_run);
    }
    let displaced_by = repair::all(&mut arranged, &messages, target, window.cut_to, &mut notes);
    if displaced_by > window.rebound && reader.has_signed_reasoning {
        // Earlier reasoning is bound to media that are no longer shown. Start again without that reasoning.
        return make(RequestInput { rebound: displaced_by, ..window }, gaps, target, purpose, spared);
    }
    // Drop empty replies at the end, which would otherwise prevent the model from being called again.
    let is_in_the_way = |last: &mut Turn<'_>| {
        purpose == Purpose::NextCall && last.is_empty_reply() && !may_end_with(last, target)
    };
    while let Some(empty) = arranged.turns.pop_if(is_in_the_way) {
        notes.add(messages[empty.at].seq, Change::EmptyMessage);
        notes.dependencies.forbids_reuse = true;
    }
    match arranged.turns.last() {
        _ if purpose == Purpose::History => {}
        // OpenAI accepts a request with only a system prompt.
        None if target.format == Format::OpenaiChat && !target.strict && !arranged.system.is_empty() => {}
        None => return Err(Unready::Empty),
        Some(last) if last.speaker == Speaker::Assistant && !may_end_with(last, target) => {
            return Err(Unready::NothingToAnswer { seq: messages[last.at].seq });
        }
        Some(_) => {}
    }
    let (notes, dependencies) = notes.finish();
    Ok(Request {
        losses: losses::find(&notes, &messages, &arranged),
        notes,
        caching: Caching::default(),
        instructions_breakpoint: None,
        displaced_by,
        target,
        messages,
        arranged,
        rebound: window.rebound,
        dependencies,
    })
}

/// Whether the provider accepts a request that ends with this turn of the assistant. All providers do if the
/// model has paused for a tool that the provider runs.
fn may_end_with(last: &Turn<'_>, target: Target) -> bool {
    let paused = match &last.content {
        TurnContent::Pieces(pieces) => {
            matches!(pieces.last(), Some(MessagePart { block: Block::Served(Served::Call(_)), .. }))
        }
        _ => false,
    };
    paused || matches!(target.format, Format::OpenaiChat | Format::OpenaiResponses) && !target.strict
}

#[cfg(test)]
mod tests;
