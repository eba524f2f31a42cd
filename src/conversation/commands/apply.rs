//! Applies commands to conversations. Apart from commands, only watermarks and trims change a conversation.
//!
//! - Everything outside the record is read before the record changes. So an error leaves the conversation as
//!   it was.
//! - A rejection changes nothing.
//! - A command that changes nothing creates no version.

use std::sync::Arc;

use bytes::Bytes;

use super::command::{Action, Command, Idempotency, Put};
use super::outcome::Outcome;
use super::rules::Rules;
use super::{checkpoints, erase, fork, pins, replies, restore, times, write};
use crate::Conversation;
use crate::messages::kinds::is_silent;
use crate::messages::message::{Location, MessageMeta, NewMessage, Parts, RoleKind};
use crate::messages::pairing::RecentCalls;
use crate::policy::Settings;
use crate::record::description::Status;
use crate::record::event_ids::{EventId, EventIds};
use crate::record::history::Log;
use crate::record::idempotency::{IdempotencyIndex, IdempotencyRecord};
use crate::record::metadata;
use crate::record::rejection::{Rejection, Stopped};
use crate::record::runs::{
    CHANGE_RUN_BYTES, Change, ChangeKind, ChangeRun, EVENT_RUN, EventRun, HistoryError, MAX_CHANGES_PER_RUN,
};
use crate::retention::erasure::{Erasure, ErasureRecord, Erasures};

/// What apply reads other than the record: full runs, idempotency keys, ids of events, and what erasures
/// have left behind.
pub trait ApplyContext: IdempotencyIndex + EventIds + Erasures {}

impl<T: IdempotencyIndex + EventIds + Erasures> ApplyContext for T {}

/// The result of a command, and what the store must do with it.
#[derive(Clone, PartialEq, Debug)]
pub struct Effects {
    pub outcome: Outcome,
    /// The new conversation, if the command created one.
    pub created: Option<Box<Conversation>>,
    /// Whether the record changed, so that the next checkpoint must write it.
    pub changed: bool,
    /// How many new events a client has appended, and the bytes of their messages.
    pub appended: (u64, u64),
    /// Runs that left the record. The store must keep them from this command on.
    pub full_events: Vec<EventRun>,
    /// Runs that replace those that the store has under their numbers.
    pub replaced_events: Vec<EventRun>,
    pub full_changes: Vec<ChangeRun>,
    pub replaced_changes: Vec<ChangeRun>,
    /// Keys to remember, with their numbers.
    pub idempotency_put: Vec<(u64, [u8; 16], IdempotencyRecord)>,
    /// Keys to forget.
    pub idempotency_remove: Vec<(u64, [u8; 16])>,
    /// Ids of events to remember, with their seqs.
    pub event_ids: Vec<(u64, EventId)>,
    /// The store must remove the conversation with all that it has of it, and remember this instead.
    pub erased: Option<Erasure>,
    /// Set if the conversation is erased, but must be kept, hidden, for its forks.
    pub hidden: Option<Erasure>,
    /// A message must be wiped from the disk, because it was redacted, or because this command wrote an
    /// already redacted message to the log again.
    pub redacted_event: Option<ErasureRecord>,
}

impl Effects {
    /// Effects of a command that changes nothing.
    pub(crate) fn of(outcome: Outcome) -> Effects {
        Effects {
            outcome,
            created: None,
            changed: false,
            appended: (0, 0),
            full_events: Vec::new(),
            replaced_events: Vec::new(),
            full_changes: Vec::new(),
            replaced_changes: Vec::new(),
            idempotency_put: Vec::new(),
            idempotency_remove: Vec::new(),
            event_ids: Vec::new(),
            erased: None,
            hidden: None,
            redacted_event: None,
        }
    }

    /// Effects of a command that creates a conversation and returns its description.
    pub(crate) fn created(conversation: Conversation) -> Effects {
        let outcome = Outcome::Settled { created: true, changed: true, description: conversation.describe() };
        Effects { created: Some(Box::new(conversation)), changed: true, ..Effects::of(outcome) }
    }
}

impl Stopped {
    /// Turns a rejection into an outcome that changes nothing. Other errors stay errors.
    pub(crate) fn effects(self) -> Result<Effects, HistoryError> {
        match self {
            Stopped::Rejected(rejection) => Ok(Effects::of(Outcome::Rejected(rejection))),
            // The record determines what a fork lacks, so all replicas reject the command identically.
            Stopped::History(HistoryError::NotCopied) => Stopped::Rejected(Rejection::BeingCopied).effects(),
            Stopped::History(error) => Err(error),
        }
    }
}

/// Applies the command at Raft index `index`. `locations` are those of its message bodies, in order.
pub fn apply(
    mut conversation: Option<&mut Conversation>,
    index: u64,
    command: &Command,
    locations: &[Location],
    outside: &dyn ApplyContext,
) -> Result<Effects, HistoryError> {
    let entry = Applying { index, command, locations, outside };
    let mut effects = entry.apply_to(conversation.as_deref_mut()).or_else(Stopped::effects)?;
    if let Some(conversation) = conversation.filter(|it| effects.changed && it.queue.is_some()) {
        entry.change_to(conversation).tend_queue(&mut effects)?;
    }
    Ok(effects)
}

/// The command that is being applied, and what apply reads other than the record.
pub(crate) struct Applying<'a> {
    /// The Raft index of the command.
    pub(crate) index: u64,
    pub(crate) command: &'a Command,
    /// Where the message bodies of the command are, in order.
    pub(crate) locations: &'a [Location],
    pub(crate) outside: &'a dyn ApplyContext,
}

impl Applying<'_> {
    fn apply_to(&self, mut conversation: Option<&mut Conversation>) -> Result<Effects, Stopped> {
        let Command { guard, action, .. } = self.command;
        guard.check_generation(conversation.as_deref())?;
        if let Some(current) = conversation.as_deref_mut()
            && let Some(effects) = pins::stay_while_copied(current, self)?
        {
            return Ok(effects);
        }
        if !action.contents().checks_guard {
            self.check_guard(conversation.as_deref())?;
        }
        match action {
            // These may create a conversation, or remove it.
            Action::Put(put) => match conversation {
                Some(current) => self.change_to(current).put(put),
                None => Ok(Effects::created(self.create(put)?)),
            },
            Action::Restore(piece) => restore::apply(conversation, piece, self),
            Action::Write(write) => write::apply(conversation, write, self),
            Action::WriteCheckpoints(change) => checkpoints::apply(conversation, change, self),
            Action::Erase | Action::Expire => erase::erase(conversation, self),
            Action::Fork(fork) => fork::begin(conversation, fork, self),
            Action::BeginReply(begin) => replies::begin::apply(conversation, begin, self),
            // All other actions need an existing conversation.
            Action::PatchMetadata { patch } => self.change_existing(conversation)?.patch(patch),
            Action::PatchUntouched { patch } => self.change_existing(conversation)?.patch_untouched(patch),
            Action::Append { messages, idempotency, if_version } => {
                self.change_existing(conversation)?.append(messages, *idempotency, *if_version)
            }
            Action::Summarise { range, replacement, if_version, read_version, counted } => {
                if conversation.is_none() && read_version.is_some() {
                    return Err(Rejection::StaleSummary.into());
                }
                self.change_existing(conversation)?.compact(
                    *range,
                    replacement,
                    *if_version,
                    *read_version,
                    *counted,
                )
            }
            Action::Tombstone => {
                let mut change = self.change_existing(conversation)?;
                change.check_no_reply(None)?;
                Ok(change.tombstone())
            }
            Action::Redact { seq, placeholder, at_version, ends_summaries } => {
                let mut change = self.change_existing(conversation)?;
                if at_version.is_some_and(|version| version < change.conversation.first_version()) {
                    return Err(Rejection::NotFound.into());
                }
                let instances = change.log().relations()?.instances(*seq);
                // A fork has not copied this event's body yet. The body would arrive later and undo the
                // redaction.
                if (1..change.conversation.uncopied().bodies_before).contains(&instances[0]) {
                    return Err(Rejection::BeingCopied.into());
                }
                change.redact(*seq, &instances, placeholder, *ends_summaries)
            }
            Action::RedactQuote(quote) => self.change_existing(conversation)?.redact_quote(quote),
            Action::GiveUpSummary { lost, placeholder } => {
                self.change_existing(conversation)?.give_up_summary(*lost, placeholder)
            }
            Action::Rewind { to_seq, idempotency, counted } => {
                if conversation.is_none() {
                    self.check_guard(None)?;
                }
                self.change_existing(conversation)?.rewind(*to_seq, *idempotency, *counted)
            }
            Action::Pin { fork, at_seq } => self.change_existing(conversation)?.pin(fork, *at_seq),
            Action::Unpin(pin) => Ok(self.change_existing(conversation)?.unpin(pin)),
            Action::Fill(fill) => self.change_existing(conversation)?.fill(fill),
            Action::ChangeReply(change) => self.change_existing(conversation)?.change_reply(change),
            Action::StopTurn => self.change_existing(conversation)?.stop_turn(),
            Action::ExpireLease { begun } => Ok(self.change_existing(conversation)?.expire_lease(*begun)),
            Action::Switch(switch) => {
                if conversation.is_none() {
                    self.check_guard(None)?;
                }
                self.change_existing(conversation)?.switch(switch)
            }
            Action::Edit(edit) => self.change_existing(conversation)?.edit(edit),
            Action::RemoveRounds { from_seq, to_seq } => {
                self.change_existing(conversation)?.remove_rounds(*from_seq, *to_seq)
            }
            Action::Relate(relation) => self.change_existing(conversation)?.relate(*relation),
            Action::PatchEvent(change) => self.change_existing(conversation)?.patch_event(change),
            Action::TakeQueued(take) => self.change_existing(conversation)?.take_queued(take),
            Action::Withdraw { number } => self.change_existing(conversation)?.withdraw(*number),
            Action::Overflow { max_tokens } => self.change_existing(conversation)?.overflow(*max_tokens),
            Action::Retain(period) => Ok(self.change_existing(conversation)?.retain(period.as_ref())),
        }
    }

    /// The change that this command makes to a conversation.
    pub(crate) fn change_to<'c>(&'c self, conversation: &'c mut Conversation) -> ChangeTo<'c> {
        let at_ms = self.command.now_ms.max(conversation.updated_at_ms);
        ChangeTo { conversation, entry: self, at_ms }
    }

    /// Like [`Self::change_to`], but rejects the command if the conversation does not exist.
    fn change_existing<'c>(
        &'c self,
        conversation: Option<&'c mut Conversation>,
    ) -> Result<ChangeTo<'c>, Rejection> {
        Ok(self.change_to(conversation.ok_or(Rejection::NotFound)?))
    }

    /// A new conversation as the `Put` asks for it.
    pub(crate) fn create(&self, put: &Put) -> Result<Conversation, Stopped> {
        let metadata = put.metadata.as_ref().map(metadata::checked).transpose()?;
        let default = Settings::shared_default();
        let settings = put.over(&default);
        let settings =
            if put.policy.is_none() && settings == *default { default } else { Arc::new(settings) };
        let metadata = metadata.unwrap_or_else(|| Bytes::from_static(b"{}"));
        let mut created = self.new_conversation(settings, metadata)?;
        let base_ms = self.command.expiry_base_ms(self.command.now_ms);
        created.set_expiry(put.expiry, times::last_write_ms(put.updated_at_ms, base_ms));
        created.date_back(put.created_at_ms, put.updated_at_ms);
        Ok(created)
    }

    /// A new conversation. Its versions begin above those of the id's earlier generations.
    pub(crate) fn new_conversation(
        &self,
        settings: Arc<Settings>,
        metadata: Bytes,
    ) -> Result<Conversation, HistoryError> {
        let erasure = self.outside.erasure(&self.command.id)?;
        let first_version = erasure.map_or(0, |erasure| erasure.next_version);
        Ok(Conversation::new(first_version, self.index, self.command.now_ms, settings, metadata))
    }
}

impl Put {
    /// The `current` settings, overridden by those that the `Put` contains.
    fn over(&self, current: &Settings) -> Settings {
        Settings {
            token_budget: self.token_budget.unwrap_or(current.token_budget),
            trigger_ratio: self.trigger_ratio.unwrap_or(current.trigger_ratio),
            policy: self.policy.as_ref().unwrap_or(&current.policy).clone(),
        }
    }
}

/// A conversation, and the command that changes it.
pub(crate) struct ChangeTo<'a> {
    pub(crate) conversation: &'a mut Conversation,
    pub(crate) entry: &'a Applying<'a>,
    /// The time of the change. It is never earlier than that of the change before.
    pub(crate) at_ms: u64,
}

impl ChangeTo<'_> {
    pub(crate) fn log(&self) -> Log<'_> {
        Log::new(self.conversation, &self.entry.command.id, self.entry.outside)
    }

    /// Applies `rewrite` to a copy of each change in the full runs. Returns the runs that it has changed.
    pub(super) fn rewritten_runs(
        &self,
        rewrite: impl Fn(&mut Change),
    ) -> Result<Vec<ChangeRun>, HistoryError> {
        let mut runs = Vec::new();
        for number in 0..self.conversation.full_change_runs {
            let run = self.entry.outside.change_run(&self.entry.command.id, number)?;
            let mut changes = run.changes().to_vec();
            changes.iter_mut().for_each(&rewrite);
            if changes != run.changes() {
                runs.push(ChangeRun::new(number, run.before(), changes));
            }
        }
        Ok(runs)
    }

    pub(super) fn rules(&self) -> Rules {
        self.entry.command.rules
    }

    fn put(&mut self, put: &Put) -> Result<Effects, Stopped> {
        self.may_write(None)?;
        let current = &*self.conversation;
        let metadata = put.metadata.as_ref().filter(|metadata| !metadata::equal(metadata, &current.metadata));
        let metadata = metadata.map(metadata::checked).transpose()?;
        let settings = put.over(&current.settings);
        let settings = (settings != *current.settings).then(|| Arc::new(settings));
        let settled = self.settle(settings, metadata);
        Ok(if put.has_times() { self.set_times(put, settled) } else { settled })
    }

    fn patch(&mut self, patch: &Bytes) -> Result<Effects, Stopped> {
        self.may_write(None)?;
        let metadata = metadata::merged(&self.conversation.metadata, patch)?;
        Ok(self.settle(None, metadata))
    }

    fn patch_untouched(&mut self, patch: &Bytes) -> Result<Effects, Stopped> {
        let updated_at_ms = self.conversation.updated_at_ms;
        let expiry = self.conversation.generation.expiry;
        let Effects { changed, full_changes, .. } = self.patch(patch)?;
        self.conversation.updated_at_ms = updated_at_ms;
        // The patch may have cancelled a retention period.
        self.conversation.generation.expiry = self.conversation.generation.expiry.and(expiry);
        Ok(self.settled(changed, full_changes))
    }

    /// Applies new settings, new metadata or both as one version. `None` means unchanged.
    fn settle(&mut self, settings: Option<Arc<Settings>>, metadata: Option<Bytes>) -> Effects {
        let kind = match &settings {
            Some(settings) => Some(ChangeKind::Settings(settings.clone())),
            None => metadata.is_some().then_some(ChangeKind::Metadata),
        };
        let changed = kind.is_some();
        if let Some(settings) = settings {
            self.conversation.settings = settings;
        }
        if let Some(metadata) = metadata {
            self.conversation.replace_metadata(metadata);
        }
        let full_changes = kind.map(|kind| self.record(kind)).unwrap_or_default();
        self.settled(changed, full_changes)
    }

    /// Returns the description of the conversation as the outcome.
    pub(crate) fn settled(&self, changed: bool, full_changes: Vec<ChangeRun>) -> Effects {
        let description = self.conversation.describe();
        let outcome = Outcome::Settled { created: false, changed, description };
        Effects { changed, full_changes, ..Effects::of(outcome) }
    }

    fn append(
        &mut self,
        messages: &[NewMessage],
        idempotency: Option<Idempotency>,
        if_version: Option<u64>,
    ) -> Result<Effects, Stopped> {
        if let Some(first) = self.applied_before(idempotency)? {
            let first_seq = first.first_seq;
            let last_seq = first.last_seq();
            let outcome = Outcome::Appended {
                first_seq,
                last_seq,
                version: self.conversation.outer(first.version),
                token_counts: self.token_counts(first_seq..=last_seq)?,
                deduped: true,
            };
            return Ok(self.repeat_outcome(&first, outcome));
        }
        self.may_write(if_version)?;
        self.check_turn_of(messages, None)?;
        self.check_none_queued(messages.iter(), &[])?;
        let count = messages.len();
        let remembered = self.remember(idempotency.filter(|_| count > 0), count, count, |record| record)?;
        let first_seq = self.conversation.last_seq + 1;
        let full_events = self.append_messages(messages, self.entry.locations);
        let outcome = Outcome::Appended {
            first_seq,
            last_seq: self.conversation.last_seq,
            version: self.conversation.version(),
            token_counts: messages.iter().map(|message| message.token_count).collect(),
            deduped: false,
        };
        Ok(Effects {
            changed: !messages.is_empty(),
            appended: (count as u64, messages.iter().map(|message| message.body.len() as u64).sum()),
            full_events,
            idempotency_put: remembered.put.into_iter().collect(),
            idempotency_remove: remembered.remove,
            ..Effects::of(outcome)
        })
    }

    pub(crate) fn may_write(&self, if_version: Option<u64>) -> Result<(), Rejection> {
        if self.conversation.status == Status::Tombstoned {
            return Err(Rejection::Tombstoned);
        }
        match if_version {
            Some(expected) if expected != self.conversation.version() => {
                Err(Rejection::Conflict { expected, current: self.conversation.version() })
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn append_messages(
        &mut self,
        messages: &[NewMessage],
        locations: &[Location],
    ) -> Vec<EventRun> {
        self.append_linked(messages, locations, RecentCalls::link)
    }

    /// Appends messages. `link` pairs the tool results of the message at a seq with their calls.
    pub(crate) fn append_linked(
        &mut self,
        messages: &[NewMessage],
        locations: &[Location],
        link: impl Fn(&mut RecentCalls, u64, &NewMessage) -> Parts,
    ) -> Vec<EventRun> {
        assert_eq!(messages.len(), locations.len(), "a location for every message");
        let Some(last) = messages.len().checked_sub(1) else { return Vec::new() };
        let conversation = &mut *self.conversation;
        // Any message but a note continues the conversation.
        if messages.iter().flat_map(|message| &message.parts).any(|part| !is_silent(&part.kind)) {
            conversation.go_on();
        }
        let mut full = Vec::new();
        for (message, location) in messages.iter().zip(locations) {
            conversation.last_seq += 1;
            let parts = link(&mut conversation.calls, conversation.last_seq, message);
            let meta = MessageMeta::new(message.role, parts, message.token_count, *location, self.at_ms)
                .with_hints(message.hints);
            if meta.hints.is_pinned {
                conversation.annotations.get_or_insert_default().has_pinned = true;
            }
            if conversation.last_seq == 1 && meta.role == RoleKind::System {
                conversation.leading_system = Some(Box::new(meta.clone()));
            }
            if let Some(queue) = &mut conversation.queue {
                queue.follow_event(conversation.last_seq, meta.side());
            }
            conversation.open.push(meta);
            if conversation.open.len() as u64 == EVENT_RUN {
                let metas = std::mem::take(&mut conversation.open);
                full.push(EventRun::new(conversation.last_seq + 1 - EVENT_RUN, metas));
            }
        }
        debug_assert!((conversation.open.len() as u64) < EVENT_RUN, "full runs leave the record");
        conversation.version += last as u64 + 1;
        conversation.updated_at_ms = self.at_ms;
        conversation.changed_index = self.entry.index;
        conversation.renew_expiry(self.entry.command.expiry_base_ms(self.at_ms));
        full
    }

    pub(crate) fn tombstone(&mut self) -> Effects {
        if self.conversation.status == Status::Tombstoned {
            return Effects::of(Outcome::Tombstoned { changed: false });
        }
        self.conversation.status = Status::Tombstoned;
        let full_changes = self.record(ChangeKind::Tombstoned);
        Effects { changed: true, full_changes, ..Effects::of(Outcome::Tombstoned { changed: true }) }
    }

    /// Adds a change as one version. The open changes leave the record if they fill a run.
    pub(crate) fn record(&mut self, kind: ChangeKind) -> Vec<ChangeRun> {
        let conversation = &mut *self.conversation;
        conversation.version += 1;
        conversation.updated_at_ms = self.at_ms;
        conversation.changed_index = self.entry.index;
        conversation.renew_expiry(self.entry.command.expiry_base_ms(self.at_ms));
        let version = conversation.version;
        debug_assert!(conversation.changes.last().is_none_or(|last| last.version < version), "versions rise");
        if let (Some(known), Some(range)) = (conversation.rewound.get_mut(), kind.gap()) {
            known.insert(range);
        }
        if matches!(kind, ChangeKind::Related(_)) {
            conversation.annotations.get_or_insert_default();
        }
        if let Some(queue) = &mut conversation.queue {
            queue.follow_change(&kind);
        }
        let change = Change { version, kind };
        if let Some(annotations) = &mut conversation.annotations {
            annotations.follow(conversation.last_seq, &change);
        }
        conversation.changes.push(change);
        let bytes: usize = conversation.changes.iter().map(Change::encoded_len).sum();
        if conversation.changes.len() < MAX_CHANGES_PER_RUN && bytes < CHANGE_RUN_BYTES {
            return Vec::new();
        }
        let changes = std::mem::take(&mut conversation.changes);
        let number = conversation.full_change_runs;
        let before = conversation.full_changes;
        conversation.full_change_runs += 1;
        conversation.full_changes += changes.len() as u64;
        vec![ChangeRun::new(number, before, changes)]
    }
}
