//! Puts a window together from a selection: messages and segments in order, and what is left out.

use std::iter::{Peekable, Zip};
use std::{slice, vec};

use super::edits::{Edited, Editor};
use super::selection::{Choice, Selection};
use super::summaries::PlannedSummary;
use super::turns::{Line, Turns};
use super::view::View;
use super::{Edit, LeftOut, PlannedMessage, Reason, Segment, Shortened, WindowPlan};
use crate::record::runs::HistoryError;

/// The parts that a window is put together from.
pub(super) struct WindowParts<'p> {
    pub(super) view: &'p View<'p>,
    pub(super) turns: Turns<'p>,
    pub(super) editor: Editor<'p>,
    pub(super) summaries: Vec<PlannedSummary>,
    pub(super) selection: Selection,
    pub(super) system: Option<&'p PlannedMessage>,
    pub(super) shortened: Vec<Shortened>,
    /// The markers that tell the model where a cut has left out messages. Sorted by seq.
    pub(super) markers: Vec<PlannedMessage>,
    pub(super) names_recall: bool,
}

impl WindowParts<'_> {
    /// The system message that begins the transcript, if it fits.
    pub(super) fn system(&self) -> Option<&PlannedMessage> {
        if self.selection.system == Choice::In { self.system } else { None }
    }
}

/// A window while it is put together, from the oldest message to the newest.
pub(super) struct Assembly {
    pub(super) messages: Vec<PlannedMessage>,
    pub(super) segments: Vec<Segment>,
    /// `None` unless `explain` was asked for.
    pub(super) left_out: Option<Vec<LeftOut>>,
    /// Whether something was left out since the last message. The next message then begins a new segment.
    pub(super) interrupted: bool,
}

/// Puts the window together. The caller fills in `needs_compaction`, `cut`, `learned` and `receipt`.
pub(super) fn assemble(parts: WindowParts<'_>, explain: bool) -> Result<WindowPlan, HistoryError> {
    let mut out = Assembly::new(parts.selection.taken.messages + parts.markers.len() as u64, explain);
    if let Some(system) = parts.system() {
        out.show_live(system.seq);
        out.messages.push(system.clone());
    } else if let (Some(system), Choice::Out(reason)) = (parts.system, parts.selection.system) {
        out.interrupted = true;
        out.leave_out(system.seq, system.seq, reason);
    }
    let WindowParts { view, mut turns, mut editor, summaries, selection, system, shortened, markers, .. } =
        parts;
    let beyond_cut = selection.cut.unwrap_or(Reason::OverBudget);
    let reason_of = |choice: Choice| match choice {
        Choice::In => None,
        Choice::Out(reason) => Some(reason),
        Choice::Open => Some(beyond_cut),
    };
    let mut choices = selection.lines;
    choices.resize(turns.lines.len(), Choice::Open);
    let discounts = turns.discounts;
    let mut between = Between {
        summaries: summaries.into_iter().zip(selection.summaries).peekable(),
        pinned: discounts.pinned.messages.iter().peekable(),
        alone: Vec::new(),
    };
    let mut next_between = 0;
    let mut cleared = Vec::new();
    for (line, choice) in turns.lines.iter().zip(&choices).rev() {
        if line.seq >= next_between {
            let is_shown = *choice == Choice::In && !editor.is_emptied(line);
            between.add_before(&mut out, view, line.seq + u64::from(!is_shown));
            let pinned = between.pinned.next_if(|pinned| pinned.seq == line.seq);
            next_between = between.next_seq();
            if let Some(pinned) = pinned {
                let line = Line { tokens: line.tokens.saturating_add(pinned.token_count), ..*line };
                out.live(&line, editor.edits.get_mut(line.edit as usize), None);
                continue;
            } else if between.alone.last() == Some(&line.seq) {
                continue;
            }
        }
        if *choice == Choice::In && line.edit == Line::WHOLE {
            out.show(line, Edit::Whole);
        } else {
            out.live(line, editor.edits.get_mut(line.edit as usize), reason_of(*choice));
        }
        if line.seq < discounts.cleared_before && line.is_listed && *choice == Choice::In {
            cleared.extend(discounts.cleared(line.seq, turns.events.get(line.seq)?));
        }
    }
    between.add_before(&mut out, view, u64::MAX);
    for marker in markers {
        let position = out.messages.partition_point(|message| message.seq < marker.seq);
        out.messages.insert(position, marker);
    }
    let mut left_out = out.left_out.unwrap_or_default();
    if explain {
        let reason_at = |position: usize| reason_of(choices[position]).unwrap_or(beyond_cut);
        let first = system.map_or(1, |system| system.seq + 1);
        left_out.extend(unread(view, &turns, beyond_cut, &reason_at, first));
        left_out = left_out.into_iter().flat_map(|range| without(range, &between.alone)).collect();
        left_out.extend(rewound(view));
        let seqs = cleared.chunk_by(|one, next| one.seq == next.seq).map(|results| results[0].seq);
        left_out.extend(seqs.map(|seq| LeftOut {
            from_seq: seq,
            to_seq: seq,
            reason: Reason::ResultsCleared,
        }));
    }
    Ok(WindowPlan {
        version: view.version,
        used_tokens: selection.taken.tokens,
        over_budget: selection.over_budget,
        segments: out.segments,
        messages: out.messages,
        left_out: merged(left_out),
        shortened,
        replaced_files: discounts.pinned.replaced_files.clone(),
        cleared,
        cleared_before: discounts.cleared_before,
        pinned: discounts.pinned.messages.iter().map(|message| message.seq).collect(),
        cut_to: view.settings.policy.cut_to(),
        adds_breakpoints: view.settings.policy.behaviour().adds_breakpoints,
        ..WindowPlan::default()
    })
}

/// The summaries and pinned messages that have yet to be inserted between the window's live messages.
struct Between<'p> {
    summaries: Peekable<Zip<vec::IntoIter<PlannedSummary>, vec::IntoIter<Choice>>>,
    pinned: Peekable<slice::Iter<'p, PlannedMessage>>,
    /// The seqs of the pinned messages that were added here, and not as lines.
    alone: Vec<u64>,
}

impl Between<'_> {
    /// Where the next summary or pinned message begins.
    fn next_seq(&mut self) -> u64 {
        let summary = self.summaries.peek().map_or(u64::MAX, |(summary, _)| summary.from_seq);
        summary.min(self.pinned.peek().map_or(u64::MAX, |pinned| pinned.seq))
    }

    /// Adds everything that begins before `seq`.
    fn add_before(&mut self, out: &mut Assembly, view: &View<'_>, seq: u64) {
        while let next = self.next_seq()
            && next < seq
        {
            if let Some((summary, choice)) = self.summaries.next_if(|(summary, _)| summary.from_seq == next) {
                out.summary(summary, choice);
            } else if let Some(pinned) = self.pinned.next() {
                out.interrupted |= out.messages.last().is_some_and(|last| last.seq + 1 != pinned.seq);
                out.show_live(pinned.seq);
                out.messages.push(pinned.clone());
                out.interrupted = view.covering(pinned.seq).is_some();
                self.alone.push(pinned.seq);
            }
        }
    }
}

/// Splits `range` into the pieces that remain after removing `seqs`, which must be sorted.
fn without(range: LeftOut, seqs: &[u64]) -> impl Iterator<Item = LeftOut> {
    let seqs = &seqs[seqs.partition_point(|seq| *seq < range.from_seq)..];
    let seqs = &seqs[..seqs.partition_point(|seq| *seq <= range.to_seq)];
    let starts = [range.from_seq].into_iter().chain(seqs.iter().map(|seq| seq + 1));
    let ends = seqs.iter().map(|seq| seq - 1).chain([range.to_seq]);
    let pieces = starts.zip(ends).filter(|(from_seq, to_seq)| from_seq <= to_seq);
    pieces.map(move |(from_seq, to_seq)| LeftOut { from_seq, to_seq, ..range })
}

impl Assembly {
    pub(super) fn new(messages: u64, explain: bool) -> Assembly {
        Assembly {
            messages: Vec::with_capacity(messages as usize),
            segments: Vec::new(),
            left_out: explain.then(Vec::new),
            interrupted: false,
        }
    }

    /// Adds a live message. It is recorded as left out instead if `reason` is set, or if edits have emptied
    /// it.
    fn live(&mut self, line: &Line, edited: Option<&mut Edited>, reason: Option<Reason>) {
        let seq = line.seq;
        let partly = edited.as_ref().and_then(|edited| edited.reason);
        if edited.as_ref().is_some_and(|edited| edited.emptied) {
            return self.leave_out(seq, seq, partly.unwrap_or(Reason::MessageSkipped));
        }
        if let Some(reason) = reason {
            self.interrupted = true;
            return self.leave_out(seq, seq, reason);
        }
        if let Some(partly) = partly {
            self.leave_out(seq, seq, partly);
        }
        self.show(line, edited.map(Edited::take).unwrap_or_default());
    }

    fn show(&mut self, line: &Line, edit: Edit) {
        self.show_live(line.seq);
        self.messages.push(PlannedMessage {
            seq: line.seq,
            to_seq: None,
            location: line.location,
            token_count: line.tokens,
            inserted_at_ms: line.inserted_at_ms,
            edit,
        });
    }

    pub(super) fn show_live(&mut self, seq: u64) {
        match self.segments.last_mut() {
            Some(Segment::Live { to_seq, .. }) if !self.interrupted => *to_seq = seq,
            _ => self.segments.push(Segment::Live { from_seq: seq, to_seq: seq }),
        }
        self.interrupted = false;
    }

    pub(super) fn summary(&mut self, summary: PlannedSummary, choice: Choice) {
        let PlannedSummary { from_seq, to_seq, messages, .. } = summary;
        match choice {
            Choice::In => {
                self.segments.push(Segment::Summary { from_seq, to_seq });
                self.messages.extend(messages);
                self.interrupted = false;
            }
            Choice::Out(reason) => {
                self.interrupted = true;
                self.leave_out(from_seq, to_seq, reason);
            }
            Choice::Open => debug_assert!(false, "every summary is decided on"),
        }
    }

    pub(super) fn leave_out(&mut self, from_seq: u64, to_seq: u64, reason: Reason) {
        if let Some(left_out) = &mut self.left_out {
            left_out.push(LeftOut { from_seq, to_seq, reason });
        }
    }
}

/// Live messages that were not read, or that have nothing for a model. Messages that were skipped on the way
/// to a user message are left out for the same reason as the next newer line. `reason_at` tells that reason
/// by the line's position. `first` is the first seq after the system message.
fn unread(
    view: &View<'_>,
    turns: &Turns<'_>,
    beyond_cut: Reason,
    reason_at: &dyn Fn(usize) -> Reason,
    first: u64,
) -> Vec<LeftOut> {
    let mut found = Vec::new();
    let mut add = |from_seq: u64, to_seq: u64, reason| {
        let mut end = if to_seq < from_seq { 0 } else { view.live_at_or_below(to_seq) };
        while end >= from_seq && end > 0 {
            let start = from_seq.max(view.live_since(end));
            found.push(LeftOut { from_seq: start, to_seq: end, reason });
            end = view.live_at_or_below(start - 1);
        }
    };
    add(first, turns.unread(), beyond_cut);
    for &(from, to) in &turns.skipped {
        let newer_lines = turns.lines.partition_point(|line| line.seq > to);
        add(from, to, reason_at(newer_lines.saturating_sub(1)));
    }
    // Messages between the lines have nothing for a model, unless they were skipped.
    let mut above = view.last_seq;
    let oldest = turns.unread().max(first - 1);
    for seq in turns.lines.iter().map(|line| line.seq).chain([oldest]) {
        let skipped = turns.skipped.iter().find(|(from, to)| seq < *from && *to <= above);
        let from = skipped.map_or(seq + 1, |(_, to)| to + 1);
        add(from, above, Reason::MessageSkipped);
        above = seq.saturating_sub(1);
    }
    found
}

/// The rewound ranges, which no window contains.
pub(super) fn rewound(view: &View<'_>) -> impl Iterator<Item = LeftOut> {
    view.rewound().map(|range| LeftOut {
        from_seq: range.from_seq,
        to_seq: range.to_seq,
        reason: Reason::Rewound,
    })
}

/// Sorts by position and joins neighbours with the same reason.
pub(super) fn merged(mut left_out: Vec<LeftOut>) -> Vec<LeftOut> {
    left_out.sort_by_key(|range| range.from_seq);
    left_out.dedup_by(|next, range| {
        let continues = range.reason == next.reason && range.to_seq + 1 == next.from_seq;
        if continues {
            range.to_seq = next.to_seq;
        }
        continues
    });
    left_out
}
