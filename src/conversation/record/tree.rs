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
use std::cell::{OnceCell, RefCell};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::event_ids::EventIds;
use super::gaps::Gaps;
use super::history::Log;
use super::relations::{Relation, RelationKind, Relations};
use super::removals::Removals;
use super::runs::{EVENT_RUN, HistoryError, run_of};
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
pub(crate) fn spans(from_seq: u64, to_seq: u64, skipped: &Gaps, relations: &Relations) -> Vec<Span> {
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
struct Loss {
    /// The last event of the log at that time.
    after_seq: u64,
    range: (u64, u64),
    is_removal: bool,
}

pub struct Tree<'a> {
    log: Log<'a>,
    ids: &'a dyn EventIds,
    relations: &'a Relations,
    losses: Vec<Loss>,
    /// The parent of each event that directly follows a loss.
    parents: BTreeMap<u64, u64>,
    /// The removed nodes.
    removed: Gaps,
    /// The nodes that may not be children of the event before them, by parent.
    children: OnceCell<BTreeMap<u64, BTreeSet<u64>>>,
    /// The nodes that an edit has replaced in place.
    edited: OnceCell<BTreeSet<u64>>,
    /// A cache of the nearest ancestor that was not removed, for removed nodes.
    above_removed: RefCell<BTreeMap<u64, u64>>,
}

impl Conversation {
    /// Builds the tree. Reads every [loss](super::losses), unless nothing was ever rewound.
    pub fn tree<'a>(
        &'a self,
        id: &'a ConversationId,
        ids: &'a dyn EventIds,
    ) -> Result<Tree<'a>, HistoryError> {
        let log = Log::new(self, id, ids);
        let relations = self.relations(id, ids)?;
        let mut losses = Vec::new();
        let mut parents = BTreeMap::new();
        let mut removals = Removals::new(relations);
        if !self.summaries.is_empty() {
            for &(after_seq, ref change) in log.losses()?.iter() {
                removals.read(after_seq, &change.kind);
                if let Some(range) = change.kind.gap() {
                    let is_removal = matches!(change.kind.range(), Some(ChangedRange::Removed(_)));
                    losses.push(Loss { after_seq, range, is_removal });
                    parents.insert(after_seq + 1, removals.gaps.at_or_before(after_seq));
                }
            }
        }
        Ok(Tree {
            log,
            ids,
            relations,
            losses,
            parents,
            removed: removals.nodes(),
            children: OnceCell::new(),
            edited: OnceCell::new(),
            above_removed: RefCell::default(),
        })
    }
}

impl Tree<'_> {
    /// Whether the message of an event was removed from every branch.
    pub fn is_removed(&self, seq: u64) -> bool {
        self.removed.contains(self.relations.node(seq))
    }

    /// The branch through an event, continued by its most recent descendants. That is the transcript as it
    /// was when the last event was appended below the newest event of its node.
    pub fn branch(&self, seq: u64) -> Transcript<'static> {
        let newest = self.relations.newest_of_node(seq);
        let takes_it = |loss: &Loss| !loss.is_removal && (loss.range.0..=loss.range.1).contains(&newest);
        let (before, later) =
            self.losses.split_at(self.losses.iter().position(takes_it).unwrap_or(self.losses.len()));
        let last_seq = later.first().map_or(self.log.conversation.last_seq, |loss| loss.after_seq);
        // Rewinds after the branch's last event do not apply to it, unless they chose between side-by-side
        // replies.
        let is_choice = |loss: &Loss| self.alternative_at(loss.range.0).is_some();
        let applies = |loss: &&Loss| loss.after_seq < last_seq || is_choice(loss);
        let mut ranges: Vec<_> = before.iter().filter(applies).map(|loss| loss.range).collect();

        let mut nodes = self.removed.clone();
        self.other_replies(self.relations.node(seq)).for_each(|range| nodes.insert(range));
        ranges.extend(self.relations.events_of(&nodes));
        ranges.sort_unstable();
        Transcript { last_seq, skipped: Cow::Owned(ranges.into_iter().collect()) }
    }

    /// Every message of every branch, once: as its event in the transcript, or else as its newest one.
    pub fn all_versions(&self) -> Result<Transcript<'static>, HistoryError> {
        let current = self.log.transcript()?;
        let mut nodes = Vec::from_iter(self.superseded()?.into_iter().map(|(node, _)| (node, node)));
        nodes.extend(self.removed.ranges());
        nodes.sort_unstable();
        let in_no_branch = self.relations.events_of(&nodes.into_iter().collect()).into_iter().collect();

        let mut chosen = Vec::new();
        let mut seen = Gaps::default();
        let runs = |skipped: &Gaps| self.relations.runs(1, current.last_seq, skipped).into_iter();
        for run in runs(&current.skipped).chain(runs(&in_no_branch).rev()) {
            let originals = (run.original, run.original + run.len - 1);
            let unseen = seen.outside(originals);
            chosen.extend(unseen.map(|(first, last)| (run.seq + (first - run.original), last + 1 - first)));
            seen.insert(originals);
        }
        chosen.sort_unstable();
        let ends = std::iter::once(1).chain(chosen.iter().map(|(seq, len)| seq + len));
        let starts = chosen.iter().map(|(seq, _)| *seq).chain([current.last_seq + 1]);
        let skipped =
            ends.zip(starts).filter(|(end, start)| end < start).map(|(end, start)| (end, start - 1));
        Ok(Transcript { last_seq: current.last_seq, skipped: Cow::Owned(skipped.collect()) })
    }

    /// The nodes that do not count as message versions, each with the later revision that has replaced it.
    fn superseded(&self) -> Result<Vec<(u64, u64)>, HistoryError> {
        let mut superseded = Vec::new();
        for parent in self.listed_children().keys() {
            for (child, newest) in self.revisions_after(*parent)? {
                if !self.is_version(child, newest)? {
                    superseded.push((child, newest));
                }
            }
        }
        Ok(superseded)
    }

    /// The originals of the other texts that an event's message has had, through edits in place and
    /// revisions. For a message in the transcript, these are all its older and newer texts. For any other
    /// message, they are only the texts that it has replaced. Exception: an old text of a message that is
    /// still in the transcript is just one message version, so only its own revisions are returned.
    pub fn other_texts(&self, seq: u64) -> Result<BTreeSet<u64>, HistoryError> {
        let original = self.relations.original(seq);
        self.other_texts_of(&Gaps::from_iter([(original, original)]))
    }

    /// Like [`Self::other_texts`], for the messages with these originals.
    pub(crate) fn other_texts_of(&self, originals: &Gaps) -> Result<BTreeSet<u64>, HistoryError> {
        let edits = self.relations.0.iter().filter(|relation| relation.kind == RelationKind::Edited);
        let edits = edits.map(|edit| (edit.of_seq, edit.from_seq, true));
        let revisions = self.superseded()?.into_iter().map(|(old, new)| (old, new, false));
        let mut older = BTreeSet::new();
        let mut newer = BTreeSet::new();
        for (old, new, is_edit) in edits.chain(revisions) {
            older.insert((self.relations.original(new), self.relations.original(old), is_edit));
            newer.insert((self.relations.original(old), self.relations.original(new), is_edit));
        }
        let transcript = self.log.transcript()?;
        let shown = self.relations.places(&transcript);
        let texts = older.iter().chain(&newer).map(|(text, ..)| *text);
        let mut found = BTreeSet::new();
        for own in BTreeSet::from_iter(texts.filter(|text| originals.contains(*text))) {
            let is_shown = shown.get(own).is_some();
            let has_edits = is_shown || self.relations.current(own, &transcript).is_none();
            let mut unvisited = vec![own];
            while let Some(text) = unvisited.pop() {
                let of_text = (text, 0, false)..=(text, u64::MAX, true);
                let others = older.range(of_text.clone()).chain(newer.range(of_text).filter(|_| is_shown));
                for (_, other, _) in others.filter(|(.., is_edit)| has_edits || !is_edit) {
                    // A text that the transcript has must stay, such as one that the user has switched back
                    // to.
                    if !originals.contains(*other) && shown.get(*other).is_none() && found.insert(*other) {
                        unvisited.push(*other);
                    }
                }
            }
        }
        Ok(found)
    }

    /// For each of these events, the seqs of its versions: the oldest first, itself included. Empty if there
    /// is no other.
    pub fn versions(&self, seqs: impl Iterator<Item = u64>) -> Result<Vec<Vec<u64>>, HistoryError> {
        let mut by_parent = BTreeMap::new();
        let versions_of = |seq: u64| {
            let node = self.relations.node(seq);
            let parent = self.parent(node);
            let siblings = match by_parent.entry(parent) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => unknown.insert(self.versions_after(parent)?),
            };
            if siblings.len() < 2 || siblings.binary_search(&node).is_err() {
                return Ok(Vec::new());
            }
            let mut versions = self.alike(node, siblings)?;
            // After a removal between them, one message may have several nodes among the siblings. List only
            // the newest node, at the position of the oldest.
            let mut places = BTreeMap::new();
            for (place, other) in versions.drain(..).enumerate() {
                places.entry(self.relations.original(other)).or_insert((place, other)).1 = other;
            }
            places.entry(self.relations.original(node)).and_modify(|(_, own)| *own = seq);
            versions.extend(BTreeMap::from_iter(places.into_values()).into_values());
            Ok(if versions.len() > 1 { versions } else { Vec::new() })
        };
        seqs.map(versions_of).collect()
    }

    /// The siblings that a user sees as versions of `node`. For example, a user message that takes the place
    /// of a removed reply is not a version of the other replies. So siblings belong together if they were
    /// appended after the same node or have the same role, directly or transitively.
    fn alike(&self, node: u64, siblings: &[u64]) -> Result<Vec<u64>, HistoryError> {
        let mut events = self.log.events();
        let mut traits = Vec::new();
        for sibling in siblings.iter().copied() {
            traits.push((sibling, self.predecessor(sibling), events.get(sibling)?.role.ordinal()));
        }
        let mut predecessors = BTreeSet::from([self.predecessor(node)]);
        let mut roles = BTreeSet::new();
        loop {
            let known = (predecessors.len(), roles.len());
            let mut alike = Vec::new();
            for (sibling, predecessor, role) in &traits {
                if predecessors.contains(predecessor) || roles.contains(role) {
                    predecessors.insert(*predecessor);
                    roles.insert(*role);
                    alike.push(*sibling);
                }
            }
            if known == (predecessors.len(), roles.len()) {
                return Ok(alike);
            }
        }
    }

    /// The versions of the message that follows an event, oldest first. 0 stands for the beginning.
    pub fn versions_after(&self, seq: u64) -> Result<Vec<u64>, HistoryError> {
        let mut versions = Vec::new();
        for (child, newest) in self.revisions_after(self.relations.node(seq))? {
            if self.is_version(child, newest)? {
                versions.push(child);
            }
        }
        Ok(versions)
    }

    /// Whether a node is one of the versions between which a user can switch. A message that was stored again
    /// under its ID is normally a mere update, so only the newest counts. But some SDKs also keep the ID when
    /// a user edits a message, so an older user message counts too if the conversation continued after it.
    fn is_version(&self, node: u64, newest_revision: u64) -> Result<bool, HistoryError> {
        let was_followed = |seq: u64| {
            seq < self.log.conversation.last_seq && self.parents.get(&(seq + 1)).is_none_or(|it| *it == seq)
        };
        Ok(node == newest_revision
            || self.log.events().get(node)?.role == RoleKind::User
                && self.relations.of_node(node).any(was_followed))
    }

    /// For each original with a node that has a [later revision](Self::later_revision), the revision of the
    /// oldest such node.
    pub(crate) fn later_revisions(&self) -> Result<BTreeMap<u64, u64>, HistoryError> {
        let mut events = self.log.events();
        let mut replaced = BTreeMap::new();
        for parent in self.listed_children().keys() {
            for (child, newest) in self.revisions_after(*parent)? {
                if child != newest && events.get(child)?.role != RoleKind::User {
                    replaced.insert(child, newest);
                }
            }
        }
        let mut by_original = BTreeMap::new();
        for (node, newest) in replaced {
            by_original.entry(self.relations.original(node)).or_insert(newest);
        }
        Ok(by_original)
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

    /// The children of a node, each paired with the newest child that has the same ID. A child that was
    /// edited in place is paired with itself, unless it waits for a tool call that may have progressed since.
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
        let edited = self.edited.get_or_init(|| {
            let edits = self.relations.0.iter().filter(|relation| relation.kind == RelationKind::Edited);
            edits.map(|edit| edit.of_seq).collect()
        });
        let waits = |part: &StoredPart| part.kind.decides_a_call();
        Ok(edited.contains(&node)
            && !self.log.events().get(node)?.parts.listed().unwrap_or_default().iter().any(waits))
    }

    fn listed_children(&self) -> &BTreeMap<u64, BTreeSet<u64>> {
        self.children.get_or_init(|| {
            // Moved messages are nodes, so they follow the event before them like any other.
            let relations = self.relations.0.iter().filter(|relation| relation.kind != RelationKind::Moved);
            let edges = relations.flat_map(|relation| [relation.from_seq, relation.to_seq + 1]);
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
        let mut above_removed = self.above_removed.borrow_mut();
        let mut passed = Vec::new();
        let mut parent = self.predecessor(node);
        while let Some((from_seq, _)) = self.removed.around(parent) {
            // Jump to the first node of this stretch, in which each node is the child of the event before it.
            let after_loss = self.parents.range(..=parent).next_back().map_or(0, |(seq, _)| *seq);
            let earlier = self.relations.0.len() - self.relations.since(parent).len();
            let related = self.relations.at(parent).or(self.relations.0[..earlier].last());
            let first = from_seq.max(after_loss).max(related.map_or(0, |relation| relation.from_seq));
            passed.push(first);
            parent = above_removed.get(&first).copied().unwrap_or_else(|| self.predecessor(first));
        }
        above_removed.extend(passed.into_iter().map(|first| (first, parent)));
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
