//! Finds *lost* erasures: those whose data is in a running cluster again, as after a rollback of its volumes.
//!
//! That the cluster does not remember an erasure proves nothing, since it forgets every erasure after 30
//! days. So this reads the conversation that now has the erased ID, and compares the identities. It uses only
//! the routes that a key with the right `backup` may read.

use std::collections::{BTreeMap, BTreeSet};

use super::super::inventory;
use super::super::take::{Fetched, excerpt};
use super::ErasureSet;
use super::reach::NOBODY;
use super::redactions::identifies_event;
use crate::backup::BackupError;
use crate::client::ClientError;
use crate::client::rescue::Rescue;
use crate::conversation::{
    Action, ChangeKind, Command, FrameLocation, Likeness, Restore, RestoredErasure, RestoredVersion, Saved,
};
use crate::shards::Cursor;
use crate::shards::placement::GROUPS;

/// Whether a conversation contains the data that an erasure has destroyed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    Absent,
    /// The data is older than the erasure, but no identity proves that it is the erased data.
    Doubt,
    Present,
    /// The conversation could not be read.
    Unknown,
}

pub(crate) struct Finding {
    pub(crate) id: String,
    /// The state of the conversation.
    pub(crate) entry: inventory::Entry,
    pub(crate) erasure: RestoredErasure,
    pub(crate) presence: Presence,
    /// Whether the conversation has a message that was stored after the erasure.
    pub(crate) is_used_since: bool,
}

/// Returns a finding for each of these erasures whose ID is in use. Groups that cannot be read are given up.
pub(crate) async fn find(rescue: &Rescue<'_>, erasures: &ErasureSet) -> Result<Vec<Finding>, BackupError> {
    let groups: Option<BTreeSet<u16>> = erasures.values().copied().collect();
    let mut findings = Vec::new();
    for group in groups.unwrap_or_else(|| (0..GROUPS).collect()) {
        for (id, entry) in inventory::of_group(rescue, group).await? {
            let first = RestoredErasure { id: *inventory::id_of(&entry), ..RestoredErasure::default() };
            let from_id = erasures.range(first..).map(|(erasure, _)| *erasure);
            let of_id: Vec<_> = from_id.take_while(|erasure| erasure.id == first.id).collect();
            if of_id.is_empty() {
                continue;
            }
            let history = History::read(rescue, &id).await?;
            let newest_ms = history.as_ref().and_then(|history| history.events.values().max());
            for erasure in of_id {
                let presence = history.as_ref().map_or(Presence::Unknown, |history| history.judge(&erasure));
                let is_used_since = newest_ms.is_some_and(|newest_ms| *newest_ms > erasure.at_ms);
                findings.push(Finding { id: id.clone(), entry, erasure, presence, is_used_since });
            }
        }
    }
    Ok(findings)
}

/// The times that identify a conversation and its messages.
#[derive(Default)]
struct History {
    saved: Saved,
    last_seq: u64,
    /// When each event that is not redacted was stored, by its seq.
    events: BTreeMap<u64, u64>,
    /// When the oldest message in the queue was queued.
    queued_at_ms: Option<u64>,
}

impl History {
    /// Returns `None` if the conversation is unreadable, or has just been erased.
    async fn read(rescue: &Rescue<'_>, id: &str) -> Result<Option<History>, ClientError> {
        let mut history = History::default();
        let mut next = Some(Cursor::default());
        while let Some(from) = next {
            let Fetched::Excerpt(excerpt) = excerpt(rescue, id, from).await? else { return Ok(None) };
            for stored in excerpt.commands {
                match Command::decode(stored.command, FrameLocation::default()) {
                    Ok((Command { now_ms, action: Action::Restore(piece), .. }, _)) => {
                        history.add(now_ms, &piece)
                    }
                    _ => return Ok(None),
                }
            }
            next = excerpt.next;
        }
        Ok(Some(history))
    }

    fn add(&mut self, created_ms: u64, piece: &Restore) {
        self.saved.read(created_ms, piece);
        self.queued_at_ms = self.queued_at_ms.or(piece.queued.first().map(|queued| queued.queued_at_ms));
        for version in &piece.versions {
            match version {
                RestoredVersion::Events { inserted_at_ms, messages } => {
                    self.add_events(messages.len(), *inserted_at_ms)
                }
                RestoredVersion::Copy { inserted_at_ms, .. } => self.add_events(1, *inserted_at_ms),
                RestoredVersion::Change(ChangeKind::Redacted { seq }) => _ = self.events.remove(seq),
                RestoredVersion::Change(_) => {}
            }
        }
    }

    fn add_events(&mut self, count: usize, inserted_at_ms: u64) {
        for _ in 0..count {
            self.last_seq += 1;
            self.events.insert(self.last_seq, inserted_at_ms);
        }
    }

    fn judge(&self, erasure: &RestoredErasure) -> Presence {
        let Saved { first_version, identity } = self.saved;
        let likeness = erasure.identity.map_or(Likeness::Doubt, |erased| erased.likeness(&identity));
        let is_later_generation = first_version >= erasure.below_version;
        if is_later_generation || likeness == Likeness::Other || erasure.identity == Some(NOBODY) {
            Presence::Absent
        } else if erasure.seq > 0 {
            self.judge_redaction(erasure)
        } else if likeness == Likeness::Same {
            Presence::Present
        } else {
            doubt_if(identity.created_ms.max(identity.first_event_ms) <= erasure.at_ms)
        }
    }

    fn judge_redaction(&self, redaction: &RestoredErasure) -> Presence {
        let event_ms = redaction.identity.map(|identity| identity.event_ms);
        if redaction.seq > self.last_seq {
            // The message may have returned to the queue.
            let appended_by_ms = event_ms.unwrap_or(redaction.at_ms);
            return doubt_if(self.queued_at_ms.is_some_and(|queued_at_ms| queued_at_ms <= appended_by_ms));
        }
        let Some(&stored_ms) = self.events.get(&redaction.seq) else { return Presence::Absent };
        match event_ms {
            Some(event_ms) if event_ms != stored_ms => Presence::Absent,
            Some(_) if identifies_event(redaction) => Presence::Present,
            Some(_) => Presence::Doubt,
            None => doubt_if(stored_ms <= redaction.at_ms),
        }
    }
}

fn doubt_if(is_older_than_erasure: bool) -> Presence {
    if is_older_than_erasure { Presence::Doubt } else { Presence::Absent }
}
