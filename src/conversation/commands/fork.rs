//! Creates a fork, and fills in what it lacks.

use std::collections::BTreeMap;
use std::iter;

use bytes::Bytes;

use super::apply::{Applying, ChangeTo, Effects};
use super::outcome::Outcome;
use crate::Conversation;
use crate::fork::{Fill, FillPart, Fork, Records};
use crate::messages::message::{Location, RoleKind};
use crate::record::origin::{Origin, Uncopied};
use crate::record::rejection::{Rejection, Stopped};
use crate::record::runs::{ChangeKind, EVENT_RUN, EventRun, HistoryError, Summary, run_of};
use crate::record::times::Expiry;

/// Creates a fork. If it exists, nothing changes.
pub(crate) fn begin(
    conversation: Option<&mut Conversation>,
    fork: &Fork,
    entry: &Applying<'_>,
) -> Result<Effects, Stopped> {
    if let Some(current) = conversation {
        if !current.is_fork_of(&fork.source) {
            return Err(Rejection::ConversationExists.into());
        }
        return Ok(entry.change_to(current).settled(false, Vec::new()));
    }
    // Copied, because a slice would keep the whole encoded command in memory.
    let metadata = Bytes::copy_from_slice(&fork.metadata);
    let mut forked = entry.new_conversation(fork.settings.clone(), metadata)?;
    let at_seq = fork.source.at_seq;
    let Records { first_seq, events, .. } = &fork.newest;
    forked.last_seq = at_seq;
    forked.inherit_patches(&fork.patches);
    if fork.has_pinned {
        forked.annotations.get_or_insert_default().has_pinned = true;
    }
    forked.open = events.chunks_exact(EVENT_RUN as usize).remainder().to_vec();
    let leading_system = match *first_seq {
        1 => events.first().filter(|meta| meta.role == RoleKind::System),
        _ => fork.leading_system.as_ref(),
    };
    forked.leading_system = leading_system.cloned().map(Box::new);
    forked.calls = fork.calls.clone();
    // For a sliding expiry, the fork's creation counts as its first write.
    let base_ms = entry.command.expiry_base_ms(entry.command.now_ms);
    forked.generation.expiry = fork.expiry.map(|expiry| Expiry {
        due_ms: expiry.after_ms.map_or(expiry.due_ms, |after_ms| base_ms.saturating_add(after_ms)),
        ..expiry
    });
    let event_ids = fork.newest.named();
    forked.generation.events_with_id = event_ids.len() as u64;
    let uncopied =
        Uncopied { records_before: *first_seq, bodies_before: at_seq + 1, erased_after: fork.version };
    forked.generation.origin = Some(Box::new(Origin::new(&fork.source, uncopied)));

    let mut locations = entry.locations.iter();
    let mut located = |summary: &Summary| {
        let mut summary = summary.clone();
        summary.visit_locations(&mut |location| {
            if let Some(stored) = locations.next() {
                *location = *stored;
            }
        });
        summary
    };
    let summaries: Vec<Summary> = fork.summaries.iter().map(&mut located).collect();
    let superseded = fork.superseded.iter().map(located);
    forked.summaries.clone_from(&summaries);
    // In this order, each range covers the earlier ranges that it overlaps.
    let history = fork.rewound.iter().cloned().chain(superseded).chain(summaries);
    let history = history.filter(|summary| fork.lineage.is_empty() || !summary.is_gap());
    let mut change = entry.change_to(&mut forked);
    let mut full_changes = Vec::new();
    for inherited in &fork.lineage {
        change.conversation.version = inherited.version - 1;
        full_changes.extend(change.record(inherited.kind.clone()));
    }
    change.conversation.version = at_seq + fork.lineage.len() as u64;
    full_changes.extend(history.flat_map(|summary| change.record(ChangeKind::Compaction(summary))));
    let full_events = fork.newest.runs();
    Ok(Effects { full_events, full_changes, event_ids, ..Effects::created(forked) })
}

impl ChangeTo<'_> {
    /// Fills in a part of what a fork lacks. A part that does not come next changes nothing.
    pub(crate) fn fill(&mut self, fill: &Fill) -> Result<Effects, Stopped> {
        if !self.conversation.is_fork_of(&fill.source) {
            return Err(Rejection::ConversationExists.into());
        }
        let before = self.conversation.uncopied();
        let unchanged = Effects::of(Outcome::Filled(before));
        if before == Uncopied::NOTHING {
            return Ok(unchanged);
        }
        let (uncopied, effects) = match &fill.part {
            FillPart::Records(records)
                if records.first_seq + records.events.len() as u64 == before.records_before
                    && (records.events.len() as u64).is_multiple_of(EVENT_RUN) =>
            {
                let event_ids = records.named();
                self.conversation.generation.events_with_id += event_ids.len() as u64;
                let effects = Effects { full_events: records.runs(), event_ids, ..unchanged };
                (Uncopied { records_before: records.first_seq, ..before }, effects)
            }
            FillPart::Bodies { first_seq, bodies }
                if first_seq + bodies.len() as u64 == before.bodies_before
                    && *first_seq >= before.records_before =>
            {
                let replaced_events = self.locate_bodies(*first_seq)?;
                (Uncopied { bodies_before: *first_seq, ..before }, Effects { replaced_events, ..unchanged })
            }
            FillPart::Redacted { version, seq, placeholder, ends_summaries }
                if *version > before.erased_after && before.records_before == 1 =>
            {
                // The source reports a redaction for each copy too, so only this instance is redacted.
                let effects = self.redact(*seq, &[*seq], placeholder, *ends_summaries)?;
                (Uncopied { erased_after: *version, ..before }, effects)
            }
            _ => return Ok(unchanged),
        };
        let changed = uncopied != before;
        if changed {
            self.conversation.generation.origin = Some(Box::new(Origin::new(&fill.source, uncopied)));
            self.conversation.changed_index = self.entry.index;
        }
        Ok(Effects { changed, outcome: Outcome::Filled(self.conversation.uncopied()), ..effects })
    }

    /// Points the events from `first_seq` on to their bodies in this entry. Returns the full runs
    /// that have changed.
    fn locate_bodies(&mut self, first_seq: u64) -> Result<Vec<EventRun>, HistoryError> {
        let located = self.body_locations(first_seq)?;
        let conversation = &mut *self.conversation;
        let entry = self.entry;
        let open_first_seq = conversation.open_first_seq();
        let full = run_of(first_seq)..open_first_seq.min(first_seq + entry.locations.len() as u64);
        let mut runs = Vec::new();
        for run in full.step_by(EVENT_RUN as usize) {
            runs.push(EventRun::clone(&*entry.outside.event_run(&entry.command.id, run)?));
        }
        for (seq, stored) in located {
            let meta = match seq.checked_sub(open_first_seq) {
                Some(position) => conversation.open.get_mut(position as usize),
                None => runs.iter_mut().find_map(|run| run.meta_mut(seq)),
            };
            let leading = if seq == 1 { conversation.leading_system.as_deref_mut() } else { None };
            for meta in meta.into_iter().chain(leading) {
                // An event that was redacted meanwhile has another body.
                if (meta.location.len, meta.location.crc) == (stored.len, stored.crc) {
                    meta.location = stored;
                }
            }
        }
        Ok(runs)
    }

    /// Where the body of each event from `first_seq` on is: in this entry, or with a newer instance.
    fn body_locations(&self, first_seq: u64) -> Result<BTreeMap<u64, Location>, HistoryError> {
        let mut located: BTreeMap<_, _> = (first_seq..).zip(self.entry.locations.iter().copied()).collect();
        let shared: Vec<u64> = located.iter().filter(|(_, at)| at.len == 0).map(|(seq, _)| *seq).collect();
        if shared.is_empty() {
            return Ok(located);
        }
        let relations = self.log().relations()?;
        let mut events = self.log().events();
        for (&seq, newest) in shared.iter().zip(relations.newest_instances(&shared, u64::MAX)) {
            let own = events.get(seq)?.location;
            // The newest instance has the body, unless a client has wrongly declared it a copy. Then try the
            // others.
            let others = iter::once_with(|| relations.instances(seq).into_iter().rev()).flatten();
            for newer in iter::once(newest).chain(others).take_while(|instance| *instance > seq) {
                let at = located
                    .get(&newer)
                    .copied()
                    .map_or_else(|| events.get(newer).map(|meta| meta.location), Ok)?;
                if at.is_local() && (at.len, at.crc) == (own.len, own.crc) {
                    located.insert(seq, at);
                    break;
                }
            }
        }
        Ok(located)
    }
}
