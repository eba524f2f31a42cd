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
//! Events that were compacted without a summary are *removed*: they belong to no branch, and their children
//! take their place.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::event_ids::EventIds;
use super::history::{Events, Log};
use super::relations::{Relation, Relations};
use super::rewound::RewoundSet;
use super::runs::{EVENT_RUN, History, HistoryError, run_of};
use super::transcript::{ChangedRange, Transcript};
use crate::{Conversation, ConversationId, RoleKind};

/// Consecutive events whose originals are consecutive, too.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) seq: u64,
    pub(crate) original: u64,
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
        spans.push(Span { seq, original: relations.original(seq), len: end - seq });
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
    conversation: &'a Conversation,
    relations: &'a Relations,
    cuts: Vec<Cut>,
    /// The parent of each event that directly follows a cut.
    parents: BTreeMap<u64, u64>,
    /// By their originals.
    removed: RewoundSet,
}

impl Conversation {
    /// Reads every change, unless nothing was ever rewound.
    pub fn tree(&self, id: &ConversationId, history: &dyn History) -> Result<Tree<'_>, HistoryError> {
        let relations = self.relations(id, history)?;
        let (cuts, parents, removed) = Default::default();
        let mut tree = Tree { conversation: self, relations, cuts, parents, removed };
        if self.summaries.is_empty() {
            return Ok(tree);
        }
        let mut rewound = RewoundSet::default();
        for change in Log::new(self, id, history).changes(..)? {
            let (after_seq, change) = change?;
            let (range, is_removal) = match change.kind.range() {
                Some(ChangedRange::Rewound(range)) => (range, false),
                Some(ChangedRange::Removed(range)) => (range, true),
                Some(ChangedRange::Summarised(_)) | None => continue,
            };
            if is_removal {
                for Span { original, len, .. } in spans(range.0, range.1, &rewound, relations) {
                    tree.removed.insert((original, original + len - 1));
                }
            }
            rewound.insert(range);
            tree.cuts.push(Cut { after_seq, range, is_removal });
            tree.parents.insert(after_seq + 1, rewound.at_or_before(after_seq));
        }
        Ok(tree)
    }
}

impl Tree<'_> {
    /// The branch through an event, continued by its most recent descendants. That is the transcript as it
    /// was when the last event was appended below the newest instance of this one.
    pub fn branch(&self, seq: u64) -> Transcript<'static> {
        let newest = self.relations.newest_instance(seq);
        let takes_it = |cut: &Cut| !cut.is_removal && (cut.range.0..=cut.range.1).contains(&newest);
        let (before, later) =
            self.cuts.split_at(self.cuts.iter().position(takes_it).unwrap_or(self.cuts.len()));
        let last_seq = later.first().map_or(self.conversation.last_seq, |cut| cut.after_seq);
        // What was rewound last is part of the branch, except for replies that lost against another one.
        let is_choice = |cut: &Cut| self.alternative_at(cut.range.0).is_some();
        let applies = |cut: &&Cut| cut.after_seq < last_seq || is_choice(cut);
        let mut ranges: Vec<_> = before.iter().filter(applies).map(|cut| cut.range).collect();

        let mut originals = self.removed.clone();
        self.other_replies(self.relations.original(seq)).for_each(|range| originals.insert(range));
        ranges.extend(originals.ranges());
        for copy in self.relations.0.iter().filter(|relation| relation.is_copy()) {
            let (first, last, offset) = (copy.of_seq, copy.last_original(), copy.from_seq - copy.of_seq);
            let overlapping = originals.since(first).iter().take_while(|(from, _)| *from <= last);
            ranges.extend(overlapping.map(|(from, to)| (first.max(*from) + offset, last.min(*to) + offset)));
        }
        ranges.sort_unstable();
        Transcript { last_seq, skipped: Cow::Owned(ranges.into_iter().collect()) }
    }

    /// For each of these events, the seqs of its versions: the oldest first, itself included. Empty if there
    /// is no other.
    pub fn versions(
        &self,
        id: &ConversationId,
        context: &dyn EventIds,
        seqs: impl Iterator<Item = u64>,
    ) -> Result<Vec<Vec<u64>>, HistoryError> {
        let mut children = self.children();
        let mut by_parent = BTreeMap::new();
        let versions_of = |seq: u64| {
            let original = self.relations.original(seq);
            let parent = self.parent(original);
            if let Some(mut children) = children.remove(&parent) {
                // A child that directly follows its parent is not listed.
                let follower = parent + 1;
                children.extend(
                    Some(follower).filter(|_| self.is_node(follower) && self.parent(follower) == parent),
                );
                by_parent.insert(parent, self.without_old_saves(children, id, context)?);
            }
            let all =
                by_parent.get(&parent).filter(|all: &&Vec<u64>| all.len() > 1 && all.contains(&original));
            Ok(all.into_iter().flatten().map(|other| if *other == original { seq } else { *other }).collect())
        };
        seqs.map(versions_of).collect()
    }

    /// The originals that may not be children of the event before them, by parent.
    fn children(&self) -> BTreeMap<u64, BTreeSet<u64>> {
        let edges = self.relations.0.iter().flat_map(|relation| [relation.from_seq, relation.to_seq + 1]);
        let after_removed = self.removed.ranges().iter().map(|(_, to_seq)| to_seq + 1);
        let mut children = BTreeMap::<u64, BTreeSet<u64>>::new();
        for seq in self.parents.keys().copied().chain(edges).chain(after_removed) {
            if self.is_node(seq) {
                children.entry(self.parent(seq)).or_default().insert(seq);
            }
        }
        children
    }

    fn is_node(&self, seq: u64) -> bool {
        seq <= self.conversation.last_seq
            && self.relations.original(seq) == seq
            && !self.removed.contains(seq)
    }

    /// The original of an original's parent. 0 for the first events of the conversation.
    fn parent(&self, seq: u64) -> u64 {
        let before = |seq: u64| self.relations.original(self.parents.get(&seq).copied().unwrap_or(seq - 1));
        let mut parent = before(self.alternative_at(seq).map_or(seq, |alternative| alternative.of_seq));
        while self.removed.contains(parent) {
            parent = before(parent);
        }
        parent
    }

    /// The relation of a reply that begins here, and was written side by side with an earlier one.
    fn alternative_at(&self, seq: u64) -> Option<&Relation> {
        self.relations.at(seq).filter(|relation| !relation.is_copy() && relation.from_seq == seq)
    }

    /// The ranges of the replies that were written side by side with the one that has this original.
    fn other_replies(&self, original: u64) -> impl Iterator<Item = (u64, u64)> {
        let next = self.relations.since(original).first();
        let first = next.filter(|next| !next.is_copy() && next.of_seq <= original).map(|next| next.of_seq);
        let later = first.into_iter().flat_map(|first| {
            let is_of_it = move |later: &&Relation| !later.is_copy() && later.of_seq == first;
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
            .filter(move |(from_seq, to_seq)| !(*from_seq..=*to_seq).contains(&original))
    }

    /// Leaves out the children that a later one with the same ID has replaced. Some SDKs keep the ID of an
    /// edited question, so a user message that was followed by anything stays.
    fn without_old_saves(
        &self,
        children: BTreeSet<u64>,
        id: &ConversationId,
        context: &dyn EventIds,
    ) -> Result<Vec<u64>, HistoryError> {
        if self.conversation.events_with_id() == 0 {
            return Ok(children.into_iter().collect());
        }
        let mut events = Events::new(self.conversation, id, context);
        let (mut kept, mut later_ids, mut run, mut ids) = (Vec::new(), BTreeSet::new(), 0, BTreeMap::new());
        for seq in children.into_iter().rev() {
            let is_question = events.get(seq)?.role == RoleKind::User;
            if run != run_of(seq) {
                run = run_of(seq);
                ids = context.event_ids(id, run..run + EVENT_RUN)?.into_iter().collect();
            }
            let is_replaced = ids.get(&seq).is_some_and(|own| !later_ids.insert(own.id));
            let was_followed = |seq: u64| {
                seq < self.conversation.last_seq && self.parents.get(&(seq + 1)).is_none_or(|it| *it == seq)
            };
            if !is_replaced || is_question && self.relations.instances(seq).into_iter().any(was_followed) {
                kept.push(seq);
            }
        }
        kept.reverse();
        Ok(kept)
    }
}
