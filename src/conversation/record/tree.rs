//! Reads the log as a tree. An event's *parent* is the last event of the transcript when it was appended, and
//! the children of one parent are *versions* of each other. Nothing is stored for this but [`Relations`].
//!
//! ```text
//! 1  user       Plan a day.            1 ─┬─ 2 ── 3
//! 2  assistant  The Forum.                └─ 4
//! 3  user       And then?
//!    rewind to 1
//! 4  assistant  The Pantheon.          2 and 4 are versions
//!    switch to 2: rewinds 4
//! 5  copy of 2                         5 and 4 are the same two versions
//! 6  copy of 3
//! ```
//!
//! A *removed* message belongs to no branch, and its children take its place.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::event_ids::EventIds;
use super::history::Log;
use super::relations::{Relation, RelationKind, Relations};
use super::rewound::RewoundSet;
use super::runs::{ChangeKind, EVENT_RUN, HistoryError, run_of};
use super::transcript::{ChangedRange, Transcript};
use crate::messages::message::StoredPart;
use crate::{Conversation, ConversationId, RoleKind};

/// Consecutive events whose nodes are consecutive, too.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) seq: u64,
    pub(crate) node: u64,
    pub(crate) len: u64,
}

/// The spans of the events from `from_seq` to `to_seq` that are not `skipped`.
pub(crate) fn spans(from_seq: u64, to_seq: u64, skipped: &RewoundSet, relations: &Relations) -> Vec<Span> {
    let mut spans = Vec::new();
    let mut seq = skipped.at_or_after(from_seq);
    while seq <= to_seq {
        let next_skipped = skipped.since(seq).first().map_or(u64::MAX, |(from_seq, _)| *from_seq);
        let next_relation = relations.since(seq).first().map_or(u64::MAX, |relation| {
            if relation.from_seq <= seq { relation.to_seq + 1 } else { relation.from_seq }
        });
        let end = next_skipped.min(next_relation).min(to_seq + 1);
        spans.push(Span { seq, node: relations.node(seq), len: end - seq });
        seq = skipped.at_or_after(end);
    }
    spans
}

/// A change that took events out of the transcript.
struct Cut {
    /// The last event of the log at that time.
    after_seq: u64,
    range: (u64, u64),
    is_removal: bool,
}

pub struct Tree<'a> {
    log: Log<'a>,
    ids: &'a dyn EventIds,
    relations: &'a Relations,
    cuts: Vec<Cut>,
    /// The parent of each event that directly follows a cut.
    parents: BTreeMap<u64, u64>,
    /// By their nodes.
    removed: RewoundSet,
    /// The nodes that may not be children of the event before them, by parent.
    children: OnceCell<BTreeMap<u64, BTreeSet<u64>>>,
}

impl Conversation {
    /// Reads every change, unless nothing was ever rewound.
    pub fn tree<'a>(
        &'a self,
        id: &'a ConversationId,
        ids: &'a dyn EventIds,
    ) -> Result<Tree<'a>, HistoryError> {
        let log = Log::new(self, id, ids);
        let relations = self.relations(id, ids)?;
        let (cuts, parents, removed, children) = Default::default();
        let mut tree = Tree { log, ids, relations, cuts, parents, removed, children };
        if self.summaries.is_empty() {
            return Ok(tree);
        }
        let mut rewound = RewoundSet::default();
        for change in log.changes(..)? {
            let (after_seq, change) = change?;
            let (range, is_removal) = match (change.kind.range(), &change.kind) {
                (Some(ChangedRange::Rewound(range)), _) => (range, false),
                (Some(ChangedRange::Removed(range)), _) => (range, true),
                (_, ChangeKind::Related(removal)) if removal.kind == RelationKind::Removed => {
                    tree.remove((removal.from_seq, removal.to_seq), &RewoundSet::NONE, after_seq);
                    continue;
                }
                _ => continue,
            };
            if is_removal {
                tree.remove(range, &rewound, after_seq);
            }
            rewound.insert(range);
            tree.cuts.push(Cut { after_seq, range, is_removal });
            tree.parents.insert(after_seq + 1, rewound.at_or_before(after_seq));
        }
        Ok(tree)
    }
}

impl Tree<'_> {
    /// Removes the messages of a range without the `skipped` events, in all their nodes up to `last_seq`. A
    /// later node is from a sync that has brought the message back.
    fn remove(&mut self, (from_seq, to_seq): (u64, u64), skipped: &RewoundSet, last_seq: u64) {
        let nodes = spans(from_seq, to_seq, skipped, self.relations).into_iter();
        let originals =
            nodes.flat_map(|span| span.node..span.node + span.len).map(|node| self.relations.original(node));
        let originals: RewoundSet = originals.map(|seq| (seq, seq)).collect();
        let moved = self.relations.copies_of(RelationKind::Moved, &originals);
        for range in originals.ranges().iter().chain(&moved).filter(|(from_seq, _)| *from_seq <= last_seq) {
            self.removed.insert(*range);
        }
    }

    /// Whether the message of an event was removed from every branch.
    pub fn is_removed(&self, seq: u64) -> bool {
        self.removed.contains(self.relations.node(seq))
    }

    /// The branch through an event, continued by its most recent descendants. That is the transcript as it
    /// was when the last event was appended below the newest event of its node.
    pub fn branch(&self, seq: u64) -> Transcript<'static> {
        let newest = self.relations.newest_of_node(seq);
        let takes_it = |cut: &Cut| !cut.is_removal && (cut.range.0..=cut.range.1).contains(&newest);
        let (before, later) =
            self.cuts.split_at(self.cuts.iter().position(takes_it).unwrap_or(self.cuts.len()));
        let last_seq = later.first().map_or(self.log.conversation.last_seq, |cut| cut.after_seq);
        // What was rewound last is part of the branch, except for replies that lost against another one.
        let is_choice = |cut: &Cut| self.alternative_at(cut.range.0).is_some();
        let applies = |cut: &&Cut| cut.after_seq < last_seq || is_choice(cut);
        let mut ranges: Vec<_> = before.iter().filter(applies).map(|cut| cut.range).collect();

        let mut nodes = self.removed.clone();
        self.other_replies(self.relations.node(seq)).for_each(|range| nodes.insert(range));
        ranges.extend(nodes.ranges());
        ranges.extend(self.relations.copies_of(RelationKind::Copy, &nodes));
        ranges.sort_unstable();
        Transcript { last_seq, skipped: Cow::Owned(ranges.into_iter().collect()) }
    }

    /// Every message of every branch, once: as its event in the transcript, or else as its newest one.
    pub fn all_versions(&self) -> Result<Transcript<'static>, HistoryError> {
        let current = self.log.transcript()?;
        let mut nodes = self.removed.clone();
        for parent in self.listed_children().keys() {
            let versions = self.versions_after(*parent)?;
            for (child, _) in self.revisions_after(*parent)? {
                if versions.binary_search(&child).is_err() {
                    nodes.insert((child, child));
                }
            }
        }
        let mut in_no_branch = self.relations.copies_of(RelationKind::Copy, &nodes);
        in_no_branch.extend(nodes.ranges());
        in_no_branch.sort_unstable();

        let mut chosen = Vec::new();
        let mut originals = RewoundSet::default();
        let others = self.by_original(&in_no_branch.into_iter().collect()).into_iter().rev();
        for (seq, (first, last)) in self.by_original(&current.skipped).into_iter().chain(others) {
            let unseen = spans(first, last, &originals, &Relations::default());
            chosen.extend(unseen.into_iter().map(|span| (seq + (span.seq - first), span.len)));
            originals.insert((first, last));
        }
        chosen.sort_unstable();
        let ends = std::iter::once(1).chain(chosen.iter().map(|(seq, len)| seq + len));
        let starts = chosen.iter().map(|(seq, _)| *seq).chain([current.last_seq + 1]);
        let skipped =
            ends.zip(starts).filter(|(end, start)| end < start).map(|(end, start)| (end, start - 1));
        Ok(Transcript { last_seq: current.last_seq, skipped: Cow::Owned(skipped.collect()) })
    }

    /// The events that are not `skipped`, in runs: the first seq of each, and the range of its originals.
    fn by_original(&self, skipped: &RewoundSet) -> Vec<(u64, (u64, u64))> {
        let mut runs = Vec::new();
        for events in spans(1, self.log.conversation.last_seq, skipped, self.relations) {
            for nodes in spans(events.node, events.node + events.len - 1, &RewoundSet::NONE, self.relations) {
                let first = self.relations.original(nodes.seq);
                runs.push((events.seq + (nodes.seq - events.node), (first, first + nodes.len - 1)));
            }
        }
        runs
    }

    /// For each of these events, the seqs of its versions: the oldest first, itself included. Empty if there
    /// is no other.
    pub fn versions(&self, seqs: impl Iterator<Item = u64>) -> Result<Vec<Vec<u64>>, HistoryError> {
        let mut events = self.log.events();
        let mut by_parent = BTreeMap::new();
        let versions_of = |seq: u64| {
            let node = self.relations.node(seq);
            let siblings = match by_parent.entry(self.parent(node)) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => unknown.insert(self.versions_after(self.parent(node))?),
            };
            let mut versions = Vec::new();
            let mut role = |seq| events.get(seq).map(|meta| meta.role);
            for other in siblings.iter().copied() {
                // The user message that takes the place of a removed reply is no version of the other
                // replies.
                if self.predecessor(other) == self.predecessor(node) || role(other)? == role(node)? {
                    versions.push(if other == node { seq } else { other });
                }
            }
            Ok(if versions.len() > 1 && versions.contains(&seq) { versions } else { Vec::new() })
        };
        seqs.map(versions_of).collect()
    }

    /// The versions of the message that follows an event, oldest first. 0 stands for the beginning.
    ///
    /// A revision that a later one has replaced is not a version. But some SDKs keep the ID of an edited user
    /// message, so one that was followed by anything stays.
    pub fn versions_after(&self, seq: u64) -> Result<Vec<u64>, HistoryError> {
        let was_followed = |seq: u64| {
            seq < self.log.conversation.last_seq && self.parents.get(&(seq + 1)).is_none_or(|it| *it == seq)
        };
        let mut events = self.log.events();
        let mut versions = Vec::new();
        for (child, newest) in self.revisions_after(self.relations.node(seq))? {
            if child == newest
                || events.get(child)?.role == RoleKind::User
                    && self.relations.of_node(child).any(was_followed)
            {
                versions.push(child);
            }
        }
        Ok(versions)
    }

    /// The revision that has replaced a reply at the same place, if there is one.
    pub fn later_revision(&self, seq: u64) -> Result<Option<u64>, HistoryError> {
        if self.log.conversation.events_with_id() == 0 || self.log.events().get(seq)?.role == RoleKind::User {
            return Ok(None);
        }
        let node = self.relations.node(seq);
        let revisions = self.revisions_after(self.parent(node))?;
        Ok(revisions
            .into_iter()
            .find_map(|(child, newest)| (child == node && newest != node).then_some(newest)))
    }

    /// The children of a node, each with the newest of them that has the same ID. No revision replaces one
    /// that was edited in place, unless that waits for a tool call which may have gone further since.
    fn revisions_after(&self, parent: u64) -> Result<Vec<(u64, u64)>, HistoryError> {
        let mut children = self.listed_children().get(&parent).cloned().unwrap_or_default();
        if self.is_node(parent + 1) && self.parent(parent + 1) == parent {
            children.insert(parent + 1);
        }
        let has_revisions = children.len() > 1 && self.log.conversation.events_with_id() > 0;
        let mut revisions = Vec::new();
        let mut newest = BTreeMap::new();
        let mut run = 0;
        let mut ids = BTreeMap::new();
        for seq in children.into_iter().rev() {
            if has_revisions && run != run_of(seq) {
                run = run_of(seq);
                ids = self.ids.event_ids(self.log.id, run..run + EVENT_RUN)?.into_iter().collect();
            }
            let revision = ids.get(&seq).map_or(seq, |own| *newest.entry(own.id).or_insert(seq));
            revisions.push((seq, if revision != seq && self.stays_as_edited(seq)? { seq } else { revision }));
        }
        revisions.reverse();
        Ok(revisions)
    }

    fn stays_as_edited(&self, node: u64) -> Result<bool, HistoryError> {
        let is_its_edit = |later: &Relation| (later.kind, later.of_seq) == (RelationKind::Edited, node);
        let waits = |part: &StoredPart| part.kind.decides_a_call();
        Ok(self.relations.since(node).iter().any(is_its_edit)
            && !self.log.events().get(node)?.parts.listed().unwrap_or_default().iter().any(waits))
    }

    fn listed_children(&self) -> &BTreeMap<u64, BTreeSet<u64>> {
        self.children.get_or_init(|| {
            let edges = self.relations.0.iter().flat_map(|relation| [relation.from_seq, relation.to_seq + 1]);
            let after_removed = self.removed.ranges().iter().map(|(_, to_seq)| to_seq + 1);
            let mut children = BTreeMap::<u64, BTreeSet<u64>>::new();
            for seq in self.parents.keys().copied().chain(edges).chain(after_removed) {
                if self.is_node(seq) {
                    children.entry(self.parent(seq)).or_default().insert(seq);
                }
            }
            children
        })
    }

    /// The node that an event's message has below a parent, if it has one there.
    pub(crate) fn node_below(&self, parent: u64, seq: u64) -> Option<u64> {
        let fits = |node: &u64| self.is_node(*node) && self.parent(*node) == parent;
        Some(self.relations.node(seq)).filter(fits).or_else(|| self.relations.nodes(seq).rfind(fits))
    }

    fn is_node(&self, seq: u64) -> bool {
        seq <= self.log.conversation.last_seq
            && self.relations.node(seq) == seq
            && !self.removed.contains(seq)
    }

    /// The node that a node was appended after, which may have been removed since. 0 for the first ones.
    pub(crate) fn predecessor(&self, node: u64) -> u64 {
        let seq = self.alternative_at(node).map_or(node, |alternative| alternative.of_seq);
        self.relations.node(self.parents.get(&seq).copied().unwrap_or(seq - 1))
    }

    fn parent(&self, node: u64) -> u64 {
        let mut parent = self.predecessor(node);
        while self.removed.contains(parent) {
            parent = self.predecessor(parent);
        }
        parent
    }

    /// The relation of a reply that begins here, and was written side by side with an earlier one.
    fn alternative_at(&self, seq: u64) -> Option<&Relation> {
        self.relations.at(seq).filter(|relation| relation.is_alternative() && relation.from_seq == seq)
    }

    /// The ranges of the replies that were written side by side with the one that has this node.
    fn other_replies(&self, node: u64) -> impl Iterator<Item = (u64, u64)> {
        let next = self.relations.since(node).first();
        let first = next.filter(|next| next.is_alternative() && next.of_seq <= node).map(|next| next.of_seq);
        let later = first.into_iter().flat_map(|first| {
            let is_of_it = move |later: &&Relation| later.is_alternative() && later.of_seq == first;
            self.relations
                .since(first)
                .iter()
                .take_while(is_of_it)
                .map(|later| (later.from_seq, later.to_seq))
        });
        let first = first.zip(later.clone().next()).map(|(from_seq, (second, _))| (from_seq, second - 1));
        first
            .into_iter()
            .chain(later)
            .filter(move |(from_seq, to_seq)| !(*from_seq..=*to_seq).contains(&node))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use crate::testing::{Harness, append, put, text};
    use crate::{Action, CompactRange, Switch};

    proptest! {
        #[test]
        fn all_versions_have_each_message_once(steps in vec((0..7_u8, 1..30_u64), 1..30)) {
            let mut chat = Harness::new();
            chat.apply(put());
            for (kind, n) in steps {
                let seq = n % (chat.current().last_seq() + 1);
                let range = CompactRange { from: Some(seq), to: Some(seq) };
                chat.apply(match kind {
                    0..2 => append(vec![text(1); 1 + n as usize % 3]),
                    2..4 => Action::rewind(seq as i64, None),
                    4..6 => Action::Switch(Switch { to_seq: seq, ..Switch::default() }),
                    _ => Action::summarise(range, Vec::new(), None, None),
                });
            }
            let tree = chat.current().tree(&chat.id, &chat.store).unwrap();
            let current = chat.log().transcript().unwrap();
            let kept = (1..=current.last_seq).filter(|seq| !tree.is_removed(*seq)).chain(current.after(0));
            let by_original: BTreeMap<u64, u64> = kept.map(|seq| (tree.relations.original(seq), seq)).collect();
            let mut expected = Vec::from_iter(by_original.into_values());
            expected.sort_unstable();
            prop_assert_eq!(Vec::from_iter(tree.all_versions().unwrap().after(0)), expected);
        }
    }
}
