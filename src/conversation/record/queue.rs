//! The queue: user messages that wait for the current turn to end. `commands::queue` has the rules.
//!
//! A queued message is not an event yet. Its body stays in the journal, and the record has its location. So
//! index checkpoints, snapshots, digests and erasures cover it without special handling, and it joins the log
//! without being copied. The history records only when the queue changed, so a withdrawn message leaves no
//! content behind.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::description::Status;
use super::event_ids::EventId;
use super::idempotency::Idempotency;
use super::obligation::{Obligation, Stage};
use super::runs::ChangeKind;
use super::unanswered::{Phase, Unanswered};
use crate::Conversation;
use crate::codec::{CodecError, Reader, Writer, read_list, read_some, write_list, write_some};
use crate::messages::codec::{FrameLocation, read_one_message, write_messages};
use crate::messages::message::{Location, NewMessage};
use crate::messages::part::{MAX_PARTS, PartMeta};
use crate::messages::side::Side;
use crate::replies::codec::{read_location, write_location};

/// Maximum number of messages in a queue. Together they may have as many parts as one message.
pub const MAX_QUEUED: usize = 32;
/// Maximum number of bytes of all queued messages together, unless they came in one request.
pub const MAX_QUEUED_BYTES: u64 = 4 << 20;

/// A message that waits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Queued {
    /// The version that queued it. The messages of one request share it.
    pub number: u64,
    pub queued_at_ms: u64,
    /// The request's idempotency key. It is added to the remembered keys once the message has left the queue.
    pub request: Option<Idempotency>,
    pub event_id: Option<EventId>,
    /// The message. In a record, its body is empty, because the journal has it.
    pub message: NewMessage,
}

/// The state of a conversation's queue. Most records have no queue.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Queue {
    /// Oldest first.
    pub(crate) waiting: Vec<(Queued, Location)>,
    /// The tool calls up to this seq will get no result.
    pub(crate) interrupted_upto: u64,
    /// Set from the time that messages join the transcript until the conversation continues.
    pub(crate) joined: Option<Joined>,
    /// `None` until a message is queued under [`Rules::Protocol15`](crate::Rules). Until then, a reply is due
    /// as long as `joined` is set. The queue keeps this choice, so that plain appends need not name any
    /// rules.
    pub(crate) unanswered: Option<Unanswered>,
    pub(crate) obligation: Option<Obligation>,
}

/// Messages that have joined the transcript since the conversation last went on.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Joined {
    /// The version of the record before the first such join, and before the last one.
    pub(crate) first_at: u64,
    pub(crate) last_at: u64,
    /// The events of the last join.
    pub(crate) seqs: Range<u64>,
}

/// What a queue needs next. Clients read these names, and nodes exchange them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueState {
    AwaitsReply,
    AwaitsResults,
    /// No reply is in progress, and the application must begin one: for messages that were queued, or for a
    /// turn that has opted in.
    Due,
    /// A turn that has opted in has ended without an answer. Added in peer protocol 22.
    Failed,
}

/// A version that changed the queue. Streams and archives have this form of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum QueueChange {
    Added,
    /// The next versions are the events of all messages that waited.
    Joined,
    Withdrawn {
        queued: u64,
    },
    /// A reply to the messages that had joined has ended without output, or a turn has nothing left to
    /// answer. Without this change, a restore could not know that no reply is due. Streams do not report it
    /// as a change of the queue, but as `StreamedVersion::Settings`.
    Answered,
    /// The turn was stopped while tool calls awaited their results. The queue waits for those calls no
    /// longer. Streams report it as they do `Answered`. Added in peer protocol 21.
    Stopped,
    /// A reply to the preceding events is due. Streams report it as they do `Answered`. Added in peer
    /// protocol 22.
    Due,
}

/// A queue with the bodies of its messages.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct QueuePage {
    /// The version of the conversation.
    pub version: u64,
    pub state: Option<QueueState>,
    pub messages: Vec<Queued>,
    /// See [`Conversation::losses`]. `None` unless a turn [has opted in](Conversation::has_obligation).
    pub losses: Option<u32>,
}

impl Queue {
    pub(crate) fn is_within_limits(&self) -> bool {
        let parts: usize = self.messages().map(|queued| queued.message.parts.len()).sum();
        let bytes: u64 = self.waiting.iter().map(|(_, at)| u64::from(at.len)).sum();
        let is_one_request = self.messages().all(|queued| queued.number == self.waiting[0].0.number);
        self.waiting.len() <= MAX_QUEUED
            && parts <= MAX_PARTS
            && (bytes <= MAX_QUEUED_BYTES || is_one_request)
    }

    pub(crate) fn messages(&self) -> impl Iterator<Item = &Queued> {
        self.waiting.iter().map(|(queued, _)| queued)
    }

    pub(crate) fn push(&mut self, mut queued: Queued, location: Location) {
        queued.message.body = Bytes::new();
        self.waiting.push((queued, location));
    }

    /// Keeps track of the unanswered messages from now on.
    pub(crate) fn track(&mut self) -> &mut Unanswered {
        self.unanswered.get_or_insert_with(|| {
            let mut unanswered = Unanswered::default();
            self.joined.iter().flat_map(|joined| joined.seqs.clone()).for_each(|seq| unanswered.add(seq));
            unanswered
        })
    }

    pub(crate) fn follow_event(&mut self, seq: u64, side: Option<Side>) {
        self.unanswered.iter_mut().for_each(|unanswered| unanswered.follow_event(seq, side));
        self.obligation.take_if(|obligation| !obligation.outlasts_event(side));
    }

    pub(crate) fn follow_change(&mut self, change: &ChangeKind) {
        self.unanswered.iter_mut().for_each(|unanswered| unanswered.follow_change(change));
        self.obligation.take_if(|obligation| !obligation.outlasts_change(change));
    }

    fn is_restoring(&self) -> bool {
        self.unanswered.as_ref().is_some_and(|unanswered| unanswered.phase != Phase::Live)
    }

    fn needs_reply(&self) -> bool {
        !self.waiting.is_empty() || self.unanswered.as_ref().is_none_or(Unanswered::is_due)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let parts: usize = self.messages().map(|queued| queued.message.parts.len()).sum();
        let unanswered = self.unanswered.as_ref().map_or(0, Unanswered::heap_bytes);
        size_of::<Queue>() + unanswered + size_of_val(&self.waiting[..]) + parts * size_of::<PartMeta>()
    }
}

impl Conversation {
    /// The queued messages, without their bodies.
    pub fn queued(&self) -> &[(Queued, Location)] {
        self.queue.as_ref().map_or(&[], |queue| &queue.waiting)
    }

    pub(crate) fn joined(&self) -> Option<&Joined> {
        self.queue.as_ref()?.joined.as_ref()
    }

    pub(crate) fn unanswered(&mut self) -> Option<&mut Unanswered> {
        self.queue.as_mut()?.unanswered.as_mut()
    }

    /// The state that clients see. `None` if nothing waits, is due or has failed.
    pub fn queue_state(&self) -> Option<QueueState> {
        let queue = self.queue.as_ref()?;
        let of_messages = self.state_of_messages();
        let is_idle = || self.status == Status::Active && self.open_replies() == 0 && !queue.is_restoring();
        match self.stage() {
            // The calls of a lost worker still hold the messages, but another worker must resolve them.
            Some(Stage::Due { .. }) if is_idle() => Some(QueueState::Due),
            Some(Stage::Failed) if is_idle() => of_messages.or(Some(QueueState::Failed)),
            _ => of_messages,
        }
    }

    /// `None` if no queued message waits to join the transcript, or for a reply to begin.
    pub(crate) fn state_of_messages(&self) -> Option<QueueState> {
        let queue = self.queue.as_ref().filter(|queue| queue.needs_reply())?;
        let hold = self.hold(queue.interrupted_upto);
        match self.status {
            Status::Active if hold.is_none() => Some(QueueState::Due),
            _ if queue.waiting.is_empty() => None,
            // A tombstoned conversation accepts no reply, so its messages wait indefinitely.
            _ => hold.or(Some(QueueState::AwaitsReply)),
        }
    }

    /// Why messages cannot join the transcript now, if anything prevents it. Calls up to `interrupted_upto`
    /// are not waited for.
    pub(crate) fn hold(&self, interrupted_upto: u64) -> Option<QueueState> {
        if self.open_replies() > 0 {
            return Some(QueueState::AwaitsReply);
        }
        self.awaited_calls().any(|seq| seq > interrupted_upto).then_some(QueueState::AwaitsResults)
    }

    /// The seqs of this turn's tool calls that have no result, unless they have left the window.
    pub(crate) fn awaited_calls(&self) -> impl Iterator<Item = u64> {
        self.calls.awaited().filter(|seq| {
            let around = self.summaries.partition_point(|summary| summary.to_seq < *seq);
            self.summaries.get(around).is_none_or(|summary| summary.from_seq > *seq)
        })
    }

    /// The queue has given up the calls up to this seq.
    pub fn interrupted_upto(&self) -> u64 {
        self.queue.as_ref().map_or(0, |queue| queue.interrupted_upto)
    }

    /// The seqs of the awaited calls that the queue has not given up.
    pub(crate) fn open_calls(&self) -> impl Iterator<Item = u64> {
        let interrupted_upto = self.interrupted_upto();
        self.awaited_calls().filter(move |seq| *seq > interrupted_upto)
    }

    /// Notes that the calls up to this seq will get no result.
    pub(crate) fn interrupt_calls(&mut self, upto_seq: u64) {
        if let Some(queue) = &mut self.queue {
            queue.interrupted_upto = queue.interrupted_upto.max(upto_seq);
        }
    }

    /// Notes that the conversation continues, and so forgets the last join and the last reply's failure.
    pub(crate) fn go_on(&mut self) {
        self.replies.forget_last();
        self.forget_joined();
    }

    pub(crate) fn forget_joined(&mut self) {
        self.queue.iter_mut().for_each(|queue| queue.joined = None);
        self.drop_empty_queue();
    }

    /// Notes that these events were removed or redacted.
    pub(crate) fn lose_joined(&mut self, lost: RangeInclusive<u64>) {
        let Some(joined) = self.queue.as_mut().and_then(|queue| queue.joined.as_mut()) else { return };
        let mut left = joined.seqs.clone().filter(|seq| !lost.contains(seq));
        match left.next() {
            Some(first) => joined.seqs = first..left.next_back().unwrap_or(first) + 1,
            None if joined.first_at == joined.last_at => self.forget_joined(),
            None => {}
        }
    }

    pub(crate) fn drop_empty_queue(&mut self) {
        self.queue.take_if(|queue| {
            let is_answered = queue.unanswered.as_ref().is_none_or(Unanswered::is_empty);
            queue.waiting.is_empty() && queue.joined.is_none() && is_answered && queue.obligation.is_none()
        });
    }
}

impl Queued {
    /// Completes queued messages with the bodies at their locations.
    pub fn with_bodies(queued: Vec<(Queued, Location)>, bodies: Vec<Bytes>) -> Vec<Queued> {
        let complete = |((queued, _), body): ((Queued, Location), Bytes)| Queued {
            message: NewMessage { body, ..queued.message },
            ..queued
        };
        queued.into_iter().zip(bodies).map(complete).collect()
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.varint(self.number);
        out.varint(self.queued_at_ms);
        write_some(out, &self.request, |out, request| out.raw([request.key, request.body].as_flattened()));
        write_some(out, &self.event_id, |out, own| own.write_to(out));
        write_messages(out, std::slice::from_ref(&self.message));
    }

    /// Also returns the location of the body, if the input begins at `base`.
    pub(crate) fn read_from(
        input: &mut Reader,
        base: FrameLocation,
    ) -> Result<(Queued, Location), CodecError> {
        let mut locations = Vec::new();
        let queued = Queued {
            number: input.varint()?,
            queued_at_ms: input.varint()?,
            request: read_some(input, |input| {
                Ok(Idempotency { key: input.digest()?, body: input.digest()? })
            })?,
            event_id: read_some(input, EventId::read_from)?,
            message: read_one_message(input, base, &mut locations)?,
        };
        Ok((queued, locations[0]))
    }
}

impl Queue {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        write_list(out, &self.waiting, |out, (queued, location)| {
            queued.write_to(out);
            write_location(out, location);
        });
        out.varint(self.interrupted_upto);
        let flags = u8::from(self.joined.is_some())
            | u8::from(self.unanswered.is_some()) << 1
            | u8::from(self.obligation.is_some()) << 2;
        out.u8(flags);
        if let Some(Joined { first_at, last_at, seqs }) = &self.joined {
            [*first_at, *last_at, seqs.start, seqs.end].into_iter().for_each(|number| out.varint(number));
        }
        self.unanswered.iter().for_each(|unanswered| unanswered.write_to(out));
        self.obligation.iter().for_each(|obligation| obligation.write_to(out));
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Queue, CodecError> {
        let mut queue = Queue::default();
        for _ in 0..input.count()? {
            queue.push(Queued::read_from(input, FrameLocation::default())?.0, read_location(input)?);
        }
        queue.interrupted_upto = input.varint()?;
        let flags @ ..8 = input.u8()? else { return Err(CodecError::Invalid("flag")) };
        if flags & 1 != 0 {
            let first_at = input.varint()?;
            let last_at = input.varint()?;
            queue.joined = Some(Joined { first_at, last_at, seqs: input.varint()?..input.varint()? });
        }
        queue.unanswered = (flags & 2 != 0).then(|| Unanswered::read_from(input)).transpose()?;
        queue.obligation = (flags & 4 != 0).then(|| Obligation::read_from(input)).transpose()?;
        Ok(queue)
    }
}

impl QueueState {
    /// All states. A state is persisted as its position in this list.
    pub const ALL: [QueueState; 4] = [Self::AwaitsReply, Self::AwaitsResults, Self::Due, Self::Failed];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::AwaitsReply => "awaits_reply",
            Self::AwaitsResults => "awaits_results",
            Self::Due => "due",
            Self::Failed => "failed",
        }
    }

    pub(crate) fn write_to(state: Option<QueueState>, out: &mut Writer) {
        out.optional(state.map(|state| state as u64));
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Option<QueueState>, CodecError> {
        let Some(value) = input.optional()? else { return Ok(None) };
        let state = QueueState::ALL.into_iter().find(|state| *state as u64 == value);
        state.map(Some).ok_or(CodecError::UnknownOrdinal { what: "state of a queue", value })
    }
}

const STOPPED: u64 = u64::MAX - 1;
const DUE: u64 = u64::MAX - 2;

impl QueueChange {
    /// The stored form. A message's number is a version after the creation, and so at least 1. The code of a
    /// withdrawal therefore never collides with 0 or 1.
    pub fn code(self) -> u64 {
        match self {
            QueueChange::Added => 0,
            QueueChange::Joined => 1,
            QueueChange::Withdrawn { queued } => queued.saturating_add(1),
            QueueChange::Due => DUE,
            QueueChange::Stopped => STOPPED,
            QueueChange::Answered => u64::MAX,
        }
    }

    pub(crate) fn of_code(code: u64) -> QueueChange {
        match code {
            0 => QueueChange::Added,
            1 => QueueChange::Joined,
            DUE => QueueChange::Due,
            STOPPED => QueueChange::Stopped,
            u64::MAX => QueueChange::Answered,
            _ => QueueChange::Withdrawn { queued: code - 1 },
        }
    }
}

/// First byte of a page.
const FORMAT: u8 = 1;

impl QueuePage {
    pub fn encode(&self) -> Bytes {
        let mut out = Writer::new(FORMAT, self.messages.iter().map(|it| it.message.body.len() + 128).sum());
        out.varint(self.version);
        QueueState::write_to(self.state, &mut out);
        write_list(&mut out, &self.messages, |out, queued| queued.write_to(out));
        // Nodes up to peer protocol 21 expect the end here.
        if let Some(losses) = self.losses {
            out.varint(losses.into());
        }
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<QueuePage, CodecError> {
        let input = &mut Reader::new(bytes, FORMAT)?;
        let page = QueuePage {
            version: input.varint()?,
            state: QueueState::read_from(input)?,
            messages: read_list(input, |input| Ok(Queued::read_from(input, FrameLocation::default())?.0))?,
            losses: if input.expect_end().is_ok() { None } else { Some(input.varint_u32()?) },
        };
        input.expect_end().map(|()| page)
    }
}
