//! Decides what a repeated import changes. Pure.
//!
//! Messages are recognised by their IDs. The [`Marker`] of the last import tells which side has changed one.
//!
//! - An older file changes nothing. One of the same date only adds messages.
//! - A newer file also edits messages, and removes those that were deleted in the product. A branch that it
//!   lacks stays, because some exports have only the open one.
//! - What was written, edited, redacted, removed or summarised here stays. So does the whole transcript of a
//!   chat that has continued here.

use std::cmp::Ordering;
use std::collections::HashSet;

use jiff::Timestamp;

use super::marker::Marker;
use super::stored::{Stored, StoredMessage};
use super::tree::Tree;

const UNDOES: &str = "it was cleared, summarised or shortened here, and adding branches would undo that: give \
                      another --prefix";

/// The two sides, and what is known of their history.
pub(super) struct Sides<'a, M> {
    pub(super) tree: &'a Tree<M>,
    /// The digest of a message's text.
    pub(super) text: fn(&M) -> u64,
    /// When the chat last changed, according to the file.
    pub(super) in_file: Option<Timestamp>,
    pub(super) stored: &'a Stored,
    /// When the conversation last changed.
    pub(super) here: Option<Timestamp>,
    pub(super) created_at: Option<Timestamp>,
    pub(super) marker: Option<&'a Marker>,
    /// The value of [`IMPORTING`](super::marker::IMPORTING), if an import was interrupted.
    pub(super) interrupted: Option<u64>,
}

/// The changes that an import makes. Positions are indexes into the tree's messages.
#[derive(Default)]
pub(super) struct Merge {
    pub(super) is_older: bool,
    pub(super) is_newer: bool,
    /// The current seq of each message that the log has.
    pub(super) seqs: Vec<Option<u64>>,
    /// For each message that was deleted in the product, the events to remove.
    pub(super) removed: Vec<Vec<u64>>,
    /// The messages to append, parents first, each with the message that it follows.
    pub(super) added: Vec<(usize, Option<usize>)>,
    /// The messages of the final transcript that are to have the file's text. Some have it already, unless a
    /// switch brings back a branch from before their edit.
    pub(super) edited: Vec<usize>,
    /// The messages of other branches that get the file's text, parents first, each with its seq.
    pub(super) edited_elsewhere: Vec<(usize, u64)>,
    /// The last event of the transcript after the removals, or 0.
    pub(super) end_seq: u64,
    /// The event at which the transcript is to end, unless that is the file's leaf.
    pub(super) stays_at: Option<u64>,
    /// Whether an interrupted import has switched away from the branch that must remain the transcript.
    pub(super) has_left_its_branch: bool,
    /// Whether the log has a message or a text that no import wrote.
    pub(super) has_own: bool,
    /// See [`Imported`](super::report::Imported).
    pub(super) kept: Vec<String>,
    pub(super) unfinished: Option<&'static str>,
}

impl Merge {
    /// Returns the merge for a conversation without events, which adds all messages.
    pub(super) fn of_all<M>(tree: &Tree<M>) -> Merge {
        let added = tree.messages.iter().map(|placed| placed.parent).enumerate().collect();
        Merge { is_newer: true, seqs: vec![None; tree.messages.len()], added, ..Merge::default() }
    }

    pub(super) fn changes_messages(&self) -> bool {
        !(self.removed.is_empty()
            && self.added.is_empty()
            && self.edited.is_empty()
            && self.edited_elsewhere.is_empty())
    }

    /// Reports messages that stay as they are, with the ID of the first one.
    fn keep(&mut self, ids: &[&str], why: &str) {
        self.kept.extend(ids.first().map(|id| format!("{} {why}", named(id, ids.len()))));
    }
}

/// Names `count` messages by the ID of the first one.
fn named(first: &str, count: usize) -> String {
    match count {
        1 => format!("the message {first:?}"),
        _ => format!("{count} messages (such as {first:?})"),
    }
}

impl<M> Sides<'_, M> {
    /// Plans the merge. Returns `None` if the conversation has none of the file's messages.
    pub(super) fn merge(&self) -> Option<Merge> {
        let stored = self.stored;
        let known = Vec::from_iter(self.tree.messages.iter().map(|placed| stored.find(&placed.id)));
        known.iter().flatten().next()?;
        let age = self.age(&known);
        let mut merging = Merging::new(self, known);
        merging.merge.is_older = age.is_lt();
        merging.merge.is_newer = age.is_gt();
        if age.is_gt() {
            merging.remove();
        }
        if age.is_ge() {
            merging.add();
        }
        merging.choose_end();
        if age.is_gt() {
            merging.edit();
        }
        Some(merging.merge)
    }

    /// Whether an import has backdated `updated_at`, and no write has changed it since. This replaces the
    /// marker after an import of release 0.3.0, which wrote none.
    fn is_untouched(&self) -> bool {
        self.stored.messages.iter().any(|message| self.here < message.inserted_at)
    }

    /// Compares the date of this file with that of the previously imported file.
    fn age(&self, known: &[Option<usize>]) -> Ordering {
        let Some(in_file) = self.in_file else { return Ordering::Equal };
        let newest_message =
            || known.iter().flatten().filter_map(|at| self.stored.messages[*at].created_at).max();
        let last_ms = match self.marker {
            Some(marker) => marker.updated_at_ms,
            // If the last file had no date of creation, both dates are that of its import.
            None if self.is_untouched() && self.here != self.created_at => {
                self.here.map(Timestamp::as_millisecond)
            }
            None => newest_message().map(Timestamp::as_millisecond),
        };
        let age = Some(in_file.as_millisecond()).cmp(&last_ms);
        // Any file can finish an interrupted import.
        if self.interrupted.is_some() { age.max(Ordering::Equal) } else { age }
    }

    /// Whether the transcript may have changed here since the last import.
    fn has_moved_here(&self) -> bool {
        match (self.interrupted, self.marker) {
            (Some(_), _) => false,
            (None, Some(marker)) => marker.end_seq != self.stored.end_seq(),
            (None, None) => self.in_file.is_some() && !self.is_untouched(),
        }
    }
}

/// Who wrote a stored message, and what the file says about it.
#[derive(Clone, Copy, PartialEq)]
enum Origin {
    /// With its position in the tree.
    InFile(usize),
    /// It was imported, and then deleted in the product.
    Deleted,
    /// It was imported, and the file lacks its whole branch.
    Missing,
    Own,
}

struct Merging<'a, M> {
    sides: &'a Sides<'a, M>,
    /// For each message of the tree, its position among the stored ones.
    known: Vec<Option<usize>>,
    /// The origin of each stored message.
    origins: Vec<Origin>,
    /// Up to this event, only imports have written messages.
    imported_seq: u64,
    /// Whether the transcript has a message that was written here.
    is_continued: bool,
    merge: Merge,
}

impl<'a, M> Merging<'a, M> {
    fn new(sides: &'a Sides<'a, M>, known: Vec<Option<usize>>) -> Merging<'a, M> {
        let stored = sides.stored;
        let imported_seq = match sides.marker {
            Some(marker) => marker.last_seq,
            None if sides.is_untouched() => u64::MAX,
            None => 0,
        };
        let origins = origins(sides.tree, stored, &known, imported_seq);
        let is_continued = stored.transcript().any(|at| origins[at] == Origin::Own);
        let merge = Merge {
            seqs: known.iter().map(|at| at.map(|at| stored.seq(at))).collect(),
            end_seq: stored.end_seq(),
            ..Merge::default()
        };
        let mut merging = Merging { sides, known, origins, imported_seq, is_continued, merge };
        merging.merge.has_own =
            stored.messages.iter().zip(&merging.origins).any(|(message, origin)| match origin {
                Origin::InFile(at) => merging.is_edited_here(message, Some(*at)),
                Origin::Deleted | Origin::Missing => merging.is_edited_here(message, None),
                Origin::Own => true,
            });
        merging
    }

    /// Whether a message has an edit that no import made. `at` is its position in the tree, if it has one.
    fn is_edited_here(&self, message: &StoredMessage, at: Option<usize>) -> bool {
        let theirs = || at.map(|at| (self.sides.text)(&self.sides.tree.messages[at].message));
        message
            .revisions
            .iter()
            .skip(1)
            .any(|edit| edit.seq > self.imported_seq && Some(edit.text) != theirs())
    }

    fn remove(&mut self) {
        let stored = self.sides.stored;
        let mut kept = Vec::new();
        let mut missing = Vec::new();
        let mut end_seq = 0;
        for (message, origin) in stored.messages.iter().zip(&self.origins) {
            let id = message.id.as_deref().unwrap_or_default();
            let is_ours = self.is_edited_here(message, None) || self.is_continued && message.is_in_transcript;
            match origin {
                _ if message.is_removed() => {}
                Origin::Deleted if is_ours => kept.push(id),
                Origin::Deleted => {
                    // Remove the transcript's event first, because the server keeps the earlier revisions
                    // until then.
                    let earlier = message.revisions.iter().filter(|it| it.text != message.current.text);
                    self.merge
                        .removed
                        .push([&message.current].into_iter().chain(earlier).map(|it| it.seq).collect());
                    continue;
                }
                Origin::Missing => missing.push(id),
                Origin::InFile(_) | Origin::Own => {}
            }
            if message.is_in_transcript {
                end_seq = end_seq.max(message.current.seq);
            }
        }
        self.merge.end_seq = end_seq;
        self.merge.keep(&kept, "that the product has deleted, because the chat was changed here too");
        self.merge.keep(&missing, "of branches that the export lacks");
    }

    /// For each message of the tree, the seq at which its branch leaves the transcript. `None` if making it
    /// the transcript would undo a removal, a summary or a clearing.
    fn branch_points(&self) -> Vec<Option<u64>> {
        let stored = self.sides.stored;
        let mut points: Vec<Option<u64>> = Vec::new();
        for (placed, known) in self.sides.tree.messages.iter().zip(&self.known) {
            let inherited = placed.parent.map_or(Some(0), |parent| points[parent]);
            points.push(match known.map(|at| &stored.messages[at]) {
                Some(message) if message.is_in_transcript => Some(message.current.seq),
                Some(message) if message.is_removed() => None,
                _ => inherited,
            });
        }
        let is_cleared = stored.end_seq() == 0;
        let keeps_summaries = |seq: &u64| *seq >= stored.summarised_seq.min(self.merge.end_seq);
        points.into_iter().map(|point| point.filter(|seq| !is_cleared && keeps_summaries(seq))).collect()
    }

    fn add(&mut self) {
        let messages = &self.sides.tree.messages;
        let points = self.branch_points();
        let mut is_between = vec![false; messages.len()];
        for (at, placed) in messages.iter().enumerate().rev() {
            if let Some(parent) = placed.parent {
                is_between[parent] |= is_between[at] || self.known[at].is_some();
            }
        }
        // The nearest message that will be in the log, for each message and its ancestors.
        let mut nearest: Vec<Option<usize>> = Vec::new();
        let mut between = Vec::new();
        for (at, placed) in messages.iter().enumerate() {
            let parent = placed.parent.and_then(|parent| nearest[parent]);
            let is_new = self.known[at].is_none();
            nearest.push(if is_new && is_between[at] { parent } else { Some(at) });
            match points[at] {
                _ if !is_new => {}
                // A new message between stored ones cannot be inserted: it would become a version of its
                // successor.
                _ if is_between[at] => between.push(placed.id.as_str()),
                Some(_) => self.merge.added.push((at, parent)),
                None => self.merge.unfinished = Some(UNDOES),
            }
        }
        if let Some(id) = between.first() {
            self.merge.kept.push(format!("its order, without {} in its middle", named(id, between.len())));
        }
    }

    fn choose_end(&mut self) {
        let Sides { tree, stored, interrupted, .. } = *self.sides;
        let end_seq = self.merge.end_seq;
        if interrupted.is_none() && !self.merge.is_newer && self.merge.added.is_empty() {
            self.merge.stays_at = Some(end_seq);
            return;
        }
        let is_extension = tree.open_branch().find_map(|at| self.merge.seqs[at]) == Some(end_seq);
        let is_reachable = tree.leaf.is_some_and(|leaf| self.branch_points()[leaf].is_some());
        let stays = self.is_continued || !is_reachable || self.sides.has_moved_here() && !is_extension;
        // An interrupted import may have left the transcript on any branch.
        let earlier_end = interrupted.and_then(|seq| stored.at_seq(seq)).filter(|_| !self.is_continued);
        self.merge.stays_at = earlier_end.map(|at| stored.seq(at)).or(stays.then_some(end_seq));
        self.merge.has_left_its_branch = earlier_end
            .is_some_and(|at| !stored.messages[at].is_removed() && stored.seq(at) != stored.end_seq());
        let has_moved_there = tree.leaf.is_some_and(|leaf| self.known[leaf].is_none());
        if self.merge.stays_at.is_some() && has_moved_there {
            let theirs = if is_reachable { ". New messages are stored as another branch" } else { "" };
            let what = format!("its transcript, which has changed both here and in the product{theirs}");
            self.merge.kept.push(what);
        }
    }

    fn edit(&mut self) {
        let Sides { tree, stored, text, .. } = *self.sides;
        let points = self.branch_points();
        let open_branch: HashSet<usize> = tree.open_branch().collect();
        let mut kept = Vec::new();
        for (message, origin) in stored.messages.iter().zip(&self.origins) {
            let Origin::InFile(at) = *origin else { continue };
            if message.is_redacted || message.is_removed() {
                continue;
            }
            let theirs = text(&tree.messages[at].message);
            let is_edited_here = self.is_edited_here(message, Some(at));
            let is_fixed = if message.is_in_transcript { self.is_continued } else { points[at].is_none() };
            let is_final = if self.merge.stays_at.is_some() {
                message.is_in_transcript
            } else {
                open_branch.contains(&at)
            };
            let differs = theirs != message.current.text;
            if is_edited_here || is_fixed {
                let is_new = message.revisions.iter().all(|revision| revision.text != theirs);
                kept.extend(is_new.then_some(tree.messages[at].id.as_str()));
            } else if is_final && (differs || message.revisions.len() > 1) {
                self.merge.edited.push(at);
            } else if differs {
                self.merge.edited_elsewhere.push((at, message.current.seq));
            }
        }
        self.merge.keep(&kept, "without the product's edit, because the chat was changed here too");
    }
}

fn origins<M>(tree: &Tree<M>, stored: &Stored, known: &[Option<usize>], imported_seq: u64) -> Vec<Origin> {
    let mut origins = vec![Origin::Own; stored.messages.len()];
    for (in_tree, at) in known.iter().enumerate() {
        at.iter().for_each(|at| origins[*at] = Origin::InFile(in_tree));
    }
    // An import appends each message after its parent. So if the file still has the message, and names
    // another parent, the product has deleted what was between them.
    for (at, message) in stored.messages.iter().enumerate().rev() {
        if let (Origin::InFile(_) | Origin::Deleted, Some(parent)) = (origins[at], message.parent)
            && origins[parent] == Origin::Own
            && stored.messages[parent].id.as_ref().is_some_and(|id| !tree.absent_parents.contains(id))
        {
            origins[parent] = Origin::Deleted;
        }
    }
    let parents: HashSet<usize> = tree.messages.iter().filter_map(|placed| placed.parent).collect();
    let batches: HashSet<_> = known.iter().flatten().map(|at| stored.messages[*at].inserted_at).collect();
    // For each message, whether its nearest ancestor in the file has no children there.
    let mut is_cut_off = vec![false; origins.len()];
    for (at, message) in stored.messages.iter().enumerate() {
        // The events of one request have the same time.
        let is_imported = message.revisions.first().is_some_and(|first| first.seq <= imported_seq)
            || batches.contains(&message.inserted_at);
        if origins[at] == Origin::Own && is_imported {
            is_cut_off[at] = message.parent.is_some_and(|parent| match origins[parent] {
                Origin::InFile(in_tree) => !parents.contains(&in_tree),
                _ => is_cut_off[parent],
            });
            origins[at] = if is_cut_off[at] { Origin::Deleted } else { Origin::Missing };
        }
    }
    origins
}
