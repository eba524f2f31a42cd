//! What each action carries, for the code that treats all commands alike: the proposer, the encoder, the
//! checks before apply, and the store.
//!
//! No match here has a wildcard for actions, so a new one does not compile until it is described.

use bytes::Bytes;

use super::command::{Action, OLDEST_PROTOCOL, PROTOCOL_22};
use super::replies::{EndReply, ReplyStep};
use super::write::Write;
use crate::fork::FillPart;
use crate::messages::hints::Receipt;
use crate::messages::kinds::is_reasoning;
use crate::messages::message::NewMessage;
use crate::record::relations::RelationKind;
use crate::replies::chunks::Chunks;

/// The properties of an action. All are false by default.
#[derive(Clone, Copy, Default, Debug)]
pub struct Contents {
    /// Applying the action looks up idempotency keys, so the store loads all of the conversation's keys
    /// first.
    pub has_key: bool,
    /// Applying the action looks up message IDs, so the store loads the conversation's IDs first.
    pub has_message_ids: bool,
    /// The action creates the conversation if there is none.
    pub(crate) creates: bool,
    /// The action adds messages to the record, and does nothing else.
    pub only_appends: bool,
    /// The action ends the conversation or its turn, and so always stops the open replies.
    pub(crate) closes: bool,
    /// The action can be a step of an erasure, a redaction or an expiry.
    pub(crate) erases: bool,
    /// The action checks the preconditions itself, after looking for an earlier attempt. So a retry gets its
    /// first outcome, even if the preconditions no longer hold.
    pub(crate) checks_guard: bool,
    /// The action's effect under [`Rules::Protocol7`](crate::Rules) can differ from that under later rules.
    pub(crate) depends_on_rules: bool,
    /// The action's effect under [`Rules::Protocol15`](crate::Rules) can differ from that under earlier
    /// rules.
    pub(crate) follows_copies: bool,
    /// The action's effect under [`Rules::Protocol16`](crate::Rules) can differ from that under earlier
    /// rules.
    pub(crate) differs_in_protocol_16: bool,
    /// The action's bodies are unlikely to be read soon, so they are not cached.
    pub skips_cache: bool,
}

impl Write {
    #[inline]
    fn contents(&self) -> Contents {
        let has_message_ids = !self.event_ids.is_empty();
        let rearranges = self.may_rewind() || self.queue.is_some() || !self.copies.is_empty();
        let follows_copies = self.rewind_to > Some(0) || self.queue.is_some();
        Contents {
            has_key: self.idempotency.is_some(),
            has_message_ids,
            creates: self.create.is_some(),
            only_appends: !rearranges && self.metadata.is_none() && !self.close && !self.due,
            closes: self.close,
            checks_guard: true,
            depends_on_rules: has_message_ids || rearranges || self.needs_turn(),
            follows_copies,
            differs_in_protocol_16: follows_copies || !self.copies.is_empty(),
            ..Contents::default()
        }
    }
}

impl Action {
    #[inline]
    pub fn contents(&self) -> Contents {
        let none = Contents::default();
        match self {
            Action::Put(_) | Action::Fork(_) => Contents { creates: true, ..none },
            Action::Append { idempotency, .. } => {
                Contents { has_key: idempotency.is_some(), only_appends: true, ..none }
            }
            Action::Write(write) => write.contents(),
            Action::Restore(piece) => Contents {
                has_key: piece.keys.is_some(),
                creates: true,
                follows_copies: true,
                skips_cache: true,
                ..none
            },
            Action::WriteCheckpoints(change) => {
                Contents { creates: change.create.is_some(), skips_cache: true, ..none }
            }
            Action::Tombstone => Contents { closes: true, ..none },
            // An erased conversation is removed when its last fork unpins it.
            Action::Erase | Action::Expire | Action::Unpin(_) => Contents { erases: true, ..none },
            Action::Redact { .. } => Contents { erases: true, differs_in_protocol_16: true, ..none },
            Action::RedactQuote(_) => Contents { erases: true, ..none },
            // An erasure may be waiting for the file that contains the lost message.
            Action::GiveUpSummary { .. } => Contents { erases: true, ..none },
            Action::Rewind { to_seq, idempotency, .. } => Contents {
                has_key: idempotency.is_some(),
                checks_guard: true,
                follows_copies: *to_seq > 0,
                differs_in_protocol_16: *to_seq > 0,
                ..none
            },
            Action::Summarise { replacement, .. } => {
                let removes = replacement.is_empty();
                Contents { follows_copies: removes, differs_in_protocol_16: removes, ..none }
            }
            Action::RemoveRounds { .. } => {
                Contents { follows_copies: true, differs_in_protocol_16: true, ..none }
            }
            Action::Relate(relation) => {
                Contents { follows_copies: relation.kind == RelationKind::Removed, ..none }
            }
            Action::BeginReply(begin) => Contents {
                only_appends: false,
                checks_guard: true,
                depends_on_rules: true,
                ..begin.write.as_ref().map_or(none, Write::contents)
            },
            Action::StopTurn => Contents { closes: true, depends_on_rules: true, ..none },
            Action::ChangeReply(change) => Contents {
                has_message_ids: change.events().is_some_and(|write| !write.event_ids.is_empty()),
                differs_in_protocol_16: change.events().is_some(),
                skips_cache: matches!(change.step, ReplyStep::Pack { .. }),
                ..none
            },
            Action::Switch(_) => {
                Contents { checks_guard: true, follows_copies: true, differs_in_protocol_16: true, ..none }
            }
            Action::Edit(edit) => Contents {
                has_key: edit.idempotency.is_some(),
                checks_guard: true,
                depends_on_rules: true,
                follows_copies: true,
                differs_in_protocol_16: true,
                ..none
            },
            Action::PatchMetadata { .. }
            | Action::PatchUntouched { .. }
            | Action::Pin { .. }
            | Action::Fill(_)
            | Action::PatchEvent(_)
            | Action::TakeQueued(_)
            | Action::Withdraw { .. }
            | Action::Overflow { .. }
            | Action::ExpireLease { .. }
            | Action::Retain(_) => none,
        }
    }

    /// Calls `visit` with everything that stays in the journal, in the order of the locations that decoding
    /// returns.
    pub fn visit_bodies(&self, mut visit: impl FnMut(&Bytes)) {
        fn body(message: &NewMessage) -> &Bytes {
            &message.body
        }
        match self {
            Action::Append { messages, .. } | Action::Summarise { replacement: messages, .. } => {
                messages.iter().map(body).for_each(visit);
            }
            Action::Write(write) => {
                write
                    .messages
                    .iter()
                    .map(body)
                    .chain(write.copies.from_bodies.trimmed.values())
                    .for_each(visit);
            }
            Action::Restore(piece) => {
                let queued = piece.queued.iter().map(|queued| &queued.message);
                let checkpoints = piece.checkpoints.iter().flat_map(|page| &page.entries);
                piece.messages().chain(queued).map(body).for_each(&mut visit);
                checkpoints.for_each(|entry| visit(&entry.data));
            }
            Action::WriteCheckpoints(change) => change.add.iter().for_each(|entry| visit(&entry.data)),
            Action::Redact { placeholder, .. } | Action::GiveUpSummary { placeholder, .. } => {
                visit(&placeholder.body)
            }
            Action::RedactQuote(quote) => visit(&quote.body),
            Action::Fork(fork) => fork.bodies.iter().for_each(visit),
            Action::Fill(fill) => match &fill.part {
                FillPart::Bodies { bodies, .. } => bodies.iter().for_each(visit),
                FillPart::Redacted { placeholder, .. } => visit(&placeholder.body),
                FillPart::Nothing | FillPart::Records(_) => {}
            },
            Action::BeginReply(begin) => {
                begin.write.iter().flat_map(|write| &write.messages).map(body).for_each(&mut visit);
                begin.bodies().iter().map(Chunks::stored).for_each(visit);
            }
            Action::ChangeReply(change) => {
                change.events().iter().flat_map(|write| &write.messages).map(body).for_each(&mut visit);
                if let ReplyStep::Pack { chunks, .. } = &change.step {
                    visit(chunks.stored());
                }
                if let Some(note) = change.note() {
                    visit(Chunks::new(&[note]).stored());
                }
            }
            Action::Switch(switch) => switch.from_bodies.trimmed.values().for_each(visit),
            Action::Edit(edit) => {
                visit(&edit.message.body);
                edit.from_bodies.trimmed.values().for_each(visit);
            }
            Action::Put(_)
            | Action::PatchMetadata { .. }
            | Action::PatchUntouched { .. }
            | Action::Tombstone
            | Action::Erase
            | Action::Expire
            | Action::Rewind { .. }
            | Action::Pin { .. }
            | Action::Unpin(_)
            | Action::RemoveRounds { .. }
            | Action::Relate(_)
            | Action::PatchEvent(_)
            | Action::TakeQueued(_)
            | Action::Withdraw { .. }
            | Action::Overflow { .. }
            | Action::StopTurn
            | Action::ExpireLease { .. }
            | Action::Retain(_) => {}
        }
    }

    /// The messages that a client has sent with this action. Restored and copied messages are not included.
    fn sent_messages(&mut self) -> &mut [NewMessage] {
        match self {
            Action::Append { messages, .. } | Action::Summarise { replacement: messages, .. } => messages,
            Action::Write(write) => &mut write.messages,
            Action::BeginReply(begin) => begin.write.as_mut().map_or(&mut [], |write| &mut write.messages),
            Action::Edit(edit) => std::slice::from_mut(&mut edit.message),
            Action::ChangeReply(change) => match &mut change.step {
                ReplyStep::End(EndReply { events: Some(events), .. }) | ReplyStep::Finish { events, .. } => {
                    &mut events.messages
                }
                _ => &mut [],
            },
            Action::Put(_)
            | Action::PatchMetadata { .. }
            | Action::PatchUntouched { .. }
            | Action::Tombstone
            | Action::Restore(_)
            | Action::WriteCheckpoints(_)
            | Action::Erase
            | Action::Expire
            | Action::Redact { .. }
            | Action::RedactQuote(_)
            | Action::GiveUpSummary { .. }
            | Action::Rewind { .. }
            | Action::Pin { .. }
            | Action::Unpin(_)
            | Action::Fork(_)
            | Action::Fill(_)
            | Action::StopTurn
            | Action::ExpireLease { .. }
            | Action::Switch(_)
            | Action::RemoveRounds { .. }
            | Action::Relate(_)
            | Action::PatchEvent(_)
            | Action::TakeQueued(_)
            | Action::Withdraw { .. }
            | Action::Overflow { .. }
            | Action::Retain(_) => &mut [],
        }
    }

    /// Gives a placeholder receipt to each sent message that has reasoning but no receipt. This distinguishes
    /// the message from a reply that a release without receipts stored.
    pub(crate) fn mark_missing_receipts(&mut self) {
        for message in self.sent_messages() {
            if message.parts.iter().any(|part| is_reasoning(&part.kind)) {
                message.hints.receipt.get_or_insert(Receipt::UNKNOWN);
            }
        }
    }

    /// The oldest version of the peer protocol whose nodes can read this action and apply it identically.
    pub fn required_protocol(&self) -> u16 {
        match self {
            _ if self.write().is_some_and(Write::needs_turn) => PROTOCOL_22,
            Action::BeginReply(begin) if begin.rescue.is_some() => PROTOCOL_22,
            Action::ExpireLease { .. } => PROTOCOL_22,
            Action::RedactQuote(_) => PROTOCOL_22,
            Action::Restore(piece) if piece.needs_protocol_22() => PROTOCOL_22,
            // The last release knows these. A new action, or a new field of one of them, gets an arm of its
            // own above.
            Action::Put(_)
            | Action::PatchMetadata { .. }
            | Action::PatchUntouched { .. }
            | Action::Append { .. }
            | Action::Summarise { .. }
            | Action::Tombstone
            | Action::Restore(_)
            | Action::Write(_)
            | Action::WriteCheckpoints(_)
            | Action::Erase
            | Action::Expire
            | Action::Redact { .. }
            | Action::GiveUpSummary { .. }
            | Action::Rewind { .. }
            | Action::Pin { .. }
            | Action::Unpin(_)
            | Action::Fork(_)
            | Action::Fill(_)
            | Action::BeginReply(_)
            | Action::ChangeReply(_)
            | Action::Switch(_)
            | Action::Edit(_)
            | Action::RemoveRounds { .. }
            | Action::Relate(_)
            | Action::PatchEvent(_)
            | Action::TakeQueued(_)
            | Action::Withdraw { .. }
            | Action::Overflow { .. }
            | Action::StopTurn
            | Action::Retain(_) => OLDEST_PROTOCOL,
        }
    }
}
