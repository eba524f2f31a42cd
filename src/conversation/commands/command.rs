//! Commands: the entries of the Raft log. The proposer adds everything that replicas cannot compute
//! deterministically, such as the time.

use bytes::Bytes;

use super::checkpoints::WriteCheckpoints;
use super::edit::EditEvent;
use super::guard::Guard;
use super::patch_event::PatchEvent;
use super::queue::TakeQueued;
use super::redact_quote::RedactQuote;
use super::replies::{BeginReply, ChangeReply};
use super::retention_period::RetentionPeriod;
use super::rules::Rules;
use super::switch::Switch;
use super::write::Write;
use crate::ConversationId;
use crate::fork::{Fill, Fork};
use crate::messages::message::NewMessage;
use crate::policy::Policy;
pub use crate::record::idempotency::Idempotency;
use crate::record::pins::{ForkPin, ForkRef};
use crate::record::relations::Relation;
use crate::record::runs::CompactRange;
use crate::record::state::Counted;
use crate::record::times::NewExpiry;
use crate::restore::Restore;

/// Every node speaks this version of the peer protocol or a newer one. It is that of release 0.10.0.
pub const OLDEST_PROTOCOL: u16 = 21;
/// The peer protocol of all commands, reads and calls that nodes of release 0.10.0 do not know.
pub const PROTOCOL_22: u16 = 22;

/// One replicated command.
#[derive(Clone, PartialEq, Debug)]
pub struct Command {
    pub id: ConversationId,
    /// The proposer's clock, in ms since 1970. If it is behind the conversation's newest time, apply uses
    /// that time instead.
    pub now_ms: u64,
    /// The command's preconditions. The command is rejected unless they hold.
    pub guard: Guard,
    pub action: Action,
    pub rules: Rules,
    /// See [`Command::count_expiry_from`].
    pub latest_clock_ms: Option<u64>,
}

impl Command {
    /// A command without preconditions, under [`Rules::Protocol7`].
    pub fn new(id: ConversationId, now_ms: u64, action: Action) -> Command {
        Command {
            id,
            now_ms,
            guard: Guard::default(),
            action,
            rules: Rules::Protocol7,
            latest_clock_ms: None,
        }
    }

    /// The command for a client's request, still without its time.
    pub fn proposed(id: ConversationId, guard: Guard, mut action: Action) -> Command {
        action.mark_missing_receipts();
        Command { guard, ..Command::new(id, 0, action) }.under(Rules::Protocol16)
    }

    /// Sets the oldest rules under which the command has the same effect as under `newest`, since older
    /// formats are shorter.
    pub fn under(self, newest: Rules) -> Command {
        let contents = self.action.contents();
        let needed = match newest {
            Rules::Protocol16 if contents.differs_in_protocol_16 => Rules::Protocol16,
            Rules::Protocol15 | Rules::Protocol16 if contents.follows_copies => Rules::Protocol15,
            _ if self.depends_on_rules() => Rules::Protocol8,
            _ => Rules::Protocol7,
        };
        Command { rules: needed.min(newest), ..self }
    }

    /// Makes an expiry that the command sets or renews count from `latest_ms`, while its dates stay `now_ms`.
    /// A proposer uses this if it cannot tell whether its own clock or a later one is right.
    pub fn count_expiry_from(&mut self, latest_ms: u64) {
        self.latest_clock_ms = Some(latest_ms);
        self.rules = self.rules.max(Rules::Protocol16);
    }

    /// Makes an erasure or a redaction record the [identity](crate::Identity) of what it destroys.
    pub fn identify_erased(&mut self) {
        if matches!(
            self.action,
            Action::Erase | Action::Expire | Action::Redact { .. } | Action::RedactQuote(_)
        ) {
            self.rules = Rules::Protocol18;
        }
    }

    /// Makes a redaction or a removal reach [all summaries](Rules::reaches_all_summaries) that may repeat its
    /// message.
    pub fn reach_all_summaries(&mut self) {
        let takes_out = match &self.action {
            Action::Summarise { replacement, .. } => replacement.is_empty(),
            action => {
                matches!(action, Action::RemoveRounds { .. } | Action::Redact { .. } | Action::RedactQuote(_))
            }
        };
        if takes_out {
            self.rules = Rules::Protocol22;
        }
    }

    /// The time from which an expiry counts, for a change that is dated `at_ms`.
    pub(crate) fn expiry_base_ms(&self, at_ms: u64) -> u64 {
        self.latest_clock_ms.map_or(at_ms, |latest_ms| latest_ms.max(at_ms))
    }

    /// The oldest version of the peer protocol whose nodes can read this command and apply it identically.
    pub fn required_protocol(&self) -> u16 {
        if self.rules == Rules::Protocol22 { PROTOCOL_22 } else { self.action.required_protocol() }
    }

    /// Whether the command may have another effect under [`Rules::Protocol8`].
    fn depends_on_rules(&self) -> bool {
        self.action.contents().depends_on_rules || !self.guard.is_empty() && self.stops_replies()
    }
}

/// What to do with the conversation. `contents` describes each action, and `apply` carries it out.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    /// Creates the conversation, or updates the given settings.
    Put(Put),
    /// Merges the top-level fields of a JSON object into the metadata. `null` removes a field.
    PatchMetadata {
        patch: Bytes,
    },
    /// Like [`Self::PatchMetadata`], but the conversation keeps the time of its last change, and its expiry.
    PatchUntouched {
        patch: Bytes,
    },
    Append {
        messages: Vec<NewMessage>,
        idempotency: Option<Idempotency>,
        if_version: Option<u64>,
    },
    /// Replaces a range with a summary. With `read_version`, rejected if the range has changed since that
    /// version.
    Summarise {
        range: CompactRange,
        replacement: Vec<NewMessage>,
        if_version: Option<u64>,
        read_version: Option<u64>,
        /// Only old logs have [`Counted::AlsoRewinds`]. Such commands have no `read_version`.
        counted: Counted,
    },
    Tombstone,
    /// Writes versions back from an archive or a backup.
    Restore(Restore),
    /// Appends, and may create, change and close the conversation in the same step.
    Write(Box<Write>),
    /// Adds or removes entries of a graph's checkpoints, and may create the conversation.
    WriteCheckpoints(Box<WriteCheckpoints>),
    /// Removes the conversation with all its content. Its id becomes free again.
    Erase,
    /// Erases a conversation that has expired. An append may begin the next generation of its ID immediately.
    Expire,
    /// Replaces the message of an event with a placeholder that has no content.
    Redact {
        seq: u64,
        placeholder: NewMessage,
        /// The version at which the event was read. Rejected if the id has begun a new generation since.
        at_version: Option<u64>,
        /// Also ends the summaries that may repeat the message.
        ends_summaries: bool,
    },
    /// Removes the quote of a redacted message from an event, and keeps the event's other parts.
    RedactQuote(RedactQuote),
    /// Replaces a summary's message that no replica can read with a placeholder.
    GiveUpSummary {
        /// The length and the checksum of its body.
        lost: (u32, u32),
        placeholder: NewMessage,
    },
    /// Rewinds every event after `to_seq`. A negative one counts from the newest event of the transcript: -1
    /// rewinds one event.
    Rewind {
        to_seq: i64,
        idempotency: Option<Idempotency>,
        /// Only old logs have [`Counted::AlsoRewinds`]. Such commands have no idempotency key.
        counted: Counted,
    },
    /// Keeps the events up to `at_seq` for a fork, until the fork unpins them.
    Pin {
        fork: ForkRef,
        at_seq: u64,
    },
    /// Ends a pin, because its fork needs nothing more from this conversation.
    Unpin(ForkPin),
    /// Creates the conversation as a copy of another one's first events.
    Fork(Box<Fork>),
    /// Supplies records, bodies or redactions that a fork has not copied yet.
    Fill(Fill),
    BeginReply(Box<BeginReply>),
    ChangeReply(Box<ChangeReply>),
    /// Stops the open replies, and gives up the tool calls that await a result.
    StopTurn,
    /// Counts the worker that holds a [lease](crate::Lease) as lost.
    ExpireLease {
        begun: u64,
    },
    /// Makes the branch through an event the transcript.
    Switch(Switch),
    /// Replaces a message of the transcript, and keeps the later ones.
    Edit(Box<EditEvent>),
    /// Removes these events, and the calls and results that belong to them, by a compaction without a
    /// summary.
    RemoveRounds {
        from_seq: u64,
        to_seq: u64,
    },
    /// Records how events relate to earlier ones. Used when copying a log in which a switch or a reply
    /// recorded that relation.
    Relate(Relation),
    PatchEvent(PatchEvent),
    TakeQueued(TakeQueued),
    /// Removes the queued messages with this number.
    Withdraw {
        number: u64,
    },
    /// Reports that a provider rejected the next request as too long. See `ChangeKind::Overflow`.
    Overflow {
        max_tokens: u64,
    },
    /// Sets an operator's retention period, or cancels it.
    Retain(Option<RetentionPeriod>),
}

impl Action {
    /// A `Summarise` action that counts only summaries towards the limit, as all new commands do.
    pub fn summarise(
        range: CompactRange,
        replacement: Vec<NewMessage>,
        if_version: Option<u64>,
        read_version: Option<u64>,
    ) -> Action {
        Action::Summarise { range, replacement, if_version, read_version, counted: Counted::Summaries }
    }

    /// A `Rewind` action that counts only summaries towards the limit, as all new commands do.
    pub fn rewind(to_seq: i64, idempotency: Option<Idempotency>) -> Action {
        Action::Rewind { to_seq, idempotency, counted: Counted::Summaries }
    }

    /// The write that a client asks for, alone or as the beginning of a reply.
    pub(crate) fn write(&self) -> Option<&Write> {
        match self {
            Action::Write(write) => Some(write),
            Action::BeginReply(begin) => begin.write.as_ref(),
            _ => None,
        }
    }
}

/// The given settings and times; `None` leaves one as it is. The edge has validated `trigger_ratio` and
/// `metadata`.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Put {
    pub token_budget: Option<u64>,
    pub trigger_ratio: Option<f64>,
    pub policy: Option<Policy>,
    /// A JSON object, as received.
    pub metadata: Option<Bytes>,
    /// Backdates the creation, as `updated_at_ms` does the last change. Only an earlier time takes effect.
    pub created_at_ms: Option<u64>,
    pub updated_at_ms: Option<u64>,
    pub expiry: Option<NewExpiry>,
}

impl Put {
    /// Whether it sets more than settings and metadata.
    pub(crate) fn has_times(&self) -> bool {
        self.created_at_ms.is_some() || self.updated_at_ms.is_some() || self.expiry.is_some()
    }
}
