//! What a conversation is owed: the state of a turn that has opted in to outliving its worker.
//! `commands::obligation` has the rules.
//!
//! ```text
//! append with `due` ──► Due ── begin ──► Replying ── answer or stop ──► nothing
//!                        ▲                │     ▲
//!                        │          calls ▼     │ begin
//!                        └──── loss ──── Leased, or Paused
//! ```
//!
//! An abandoned reply is a loss too. The last loss leads to `Failed`, and so does a reply that fails.
//!
//! The state is a part of the [queue](super::queue), so other conversations pay nothing for it. The history
//! has only where it began, as [`QueueChange::Due`]. From that, a restore arrives at `Due` if nothing has
//! answered since.

use super::queue::QueueChange;
use super::runs::ChangeKind;
use crate::Conversation;
use crate::codec::{CodecError, Reader, Writer, read_some, write_some};
use crate::messages::side::Side;

/// What a worker asks for in case it is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rescue {
    /// The turn fails once it has lost this many workers.
    pub attempts: u32,
    /// How long the worker may take from a reply that ends with tool calls to its next begin. `None` if it
    /// may take forever, as when a human must approve a call.
    pub tool_seconds: Option<u32>,
}

/// The time in which a worker runs its tools.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    /// The Raft index at which the lease began, which identifies it.
    pub begun: u64,
    pub seconds: u32,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Obligation {
    pub(crate) stage: Stage,
    /// How many workers the turn has lost.
    pub(crate) losses: u32,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Stage {
    Due {
        since_ms: u64,
    },
    Replying(Attempt),
    Leased {
        lease: Lease,
        attempts: u32,
    },
    /// The turn waits for results without a lease. It owes nothing, and only keeps its losses.
    Paused,
    Failed,
}

/// The open reply that works on the turn.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Attempt {
    /// The reply's [`begun`](crate::ReplyInfo::begun).
    pub(crate) begun: u64,
    /// `None` if the obligation ends with this reply, however that ends.
    pub(crate) rescue: Option<Rescue>,
    /// The last seq when the reply began.
    pub(crate) after_seq: u64,
    /// Whether tool calls awaited their results when the reply began.
    pub(crate) is_over_calls: bool,
}

impl Obligation {
    /// Whether the obligation outlasts a new event.
    pub(crate) fn outlasts_event(&self, side: Option<Side>) -> bool {
        match (self.stage, side) {
            (Stage::Replying(_), _) => true,
            (_, Some(Side::Assistant)) | (Stage::Paused, Some(Side::User)) => false,
            _ => true,
        }
    }

    /// Whether the obligation outlasts a change. Edits and switches begin with a rewind.
    pub(crate) fn outlasts_change(&self, change: &ChangeKind) -> bool {
        use QueueChange::{Answered, Stopped};
        matches!(self.stage, Stage::Replying(_))
            || !matches!(change, ChangeKind::Rewound { .. } | ChangeKind::Queue(Answered | Stopped))
    }

    /// Whether the obligation outlasts the join of queued messages, which are then due themselves.
    pub(crate) fn outlasts_join(&self) -> bool {
        matches!(self.stage, Stage::Due { .. } | Stage::Replying(_))
    }
}

impl Conversation {
    pub(crate) fn obligation(&self) -> Option<Obligation> {
        self.queue.as_ref()?.obligation
    }

    pub(crate) fn stage(&self) -> Option<Stage> {
        Some(self.obligation()?.stage)
    }

    pub(crate) fn set_obligation(&mut self, stage: Stage, losses: u32) {
        let queue = self.queue.get_or_insert_default();
        queue.track();
        queue.obligation = Some(Obligation { stage, losses });
    }

    pub(crate) fn end_obligation(&mut self) {
        self.queue.iter_mut().for_each(|queue| queue.obligation = None);
        self.drop_empty_queue();
    }

    /// Whether a turn that has opted in is under way, or has failed.
    pub fn has_obligation(&self) -> bool {
        self.obligation().is_some()
    }

    /// How many workers the current turn has lost.
    pub fn losses(&self) -> u32 {
        self.obligation().map_or(0, |obligation| obligation.losses)
    }

    /// The lease that the leader has to time.
    pub fn lease(&self) -> Option<Lease> {
        match self.stage()? {
            Stage::Leased { lease, .. } => Some(lease),
            _ => None,
        }
    }

    /// When an append with `due` or a loss made a reply due. Queued messages record no such time.
    pub fn due_since_ms(&self) -> Option<u64> {
        match self.stage()? {
            Stage::Due { since_ms } => Some(since_ms),
            _ => None,
        }
    }

    /// The attempt that the reply with this `begun` makes.
    pub(crate) fn attempt_of(&self, begun: u64) -> Option<Attempt> {
        match self.stage()? {
            Stage::Replying(attempt) if attempt.begun == begun => Some(attempt),
            _ => None,
        }
    }

    /// How many attempts would follow the loss of this reply. `None` unless it began with `attempts`.
    pub(crate) fn attempts_after(&self, begun: u64) -> Option<u32> {
        Some(self.attempt_of(begun)?.rescue?.attempts.saturating_sub(self.losses() + 1))
    }
}

/// The ordinals of the stages.
const DUE: u8 = 0;
const REPLYING: u8 = 1;
const LEASED: u8 = 2;
const PAUSED: u8 = 3;
const FAILED: u8 = 4;

impl Rescue {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.varint(self.attempts.into());
        write_some(out, &self.tool_seconds, |out, seconds| out.varint((*seconds).into()));
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Rescue, CodecError> {
        Ok(Rescue { attempts: input.varint_u32()?, tool_seconds: read_some(input, Reader::varint_u32)? })
    }
}

impl Obligation {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        match self.stage {
            Stage::Due { since_ms } => {
                out.u8(DUE);
                out.varint(since_ms);
            }
            Stage::Replying(Attempt { begun, rescue, after_seq, is_over_calls }) => {
                out.u8(REPLYING);
                out.varint(begun);
                write_some(out, &rescue, |out, rescue| rescue.write_to(out));
                out.varint(after_seq);
                out.flag(is_over_calls);
            }
            Stage::Leased { lease, attempts } => {
                out.u8(LEASED);
                out.varint(lease.begun);
                out.varint(lease.seconds.into());
                out.varint(attempts.into());
            }
            Stage::Paused => out.u8(PAUSED),
            Stage::Failed => out.u8(FAILED),
        }
        out.varint(self.losses.into());
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Obligation, CodecError> {
        let stage = match input.u8()? {
            DUE => Stage::Due { since_ms: input.varint()? },
            REPLYING => Stage::Replying(Attempt {
                begun: input.varint()?,
                rescue: read_some(input, Rescue::read_from)?,
                after_seq: input.varint()?,
                is_over_calls: input.flag()?,
            }),
            LEASED => Stage::Leased {
                lease: Lease { begun: input.varint()?, seconds: input.varint_u32()? },
                attempts: input.varint_u32()?,
            },
            PAUSED => Stage::Paused,
            FAILED => Stage::Failed,
            other => return Err(CodecError::UnknownOrdinal { what: "stage of a turn", value: other.into() }),
        };
        Ok(Obligation { stage, losses: input.varint_u32()? })
    }
}
