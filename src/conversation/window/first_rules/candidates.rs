//! Reads the live messages that a window may hold, from the newest back and only as far as needed.
//!
//! Messages that are tied by calls and results form groups. A group is taken or left as a whole.

use std::collections::BTreeSet;

use super::View;
use super::edits::{CallFate, Edited, Editor, Rules, Surroundings};
use crate::messages::message::{MessageMeta, ToolLink};
use crate::messages::pairing::PAIR_REACH;
use crate::record::history::Events;
use crate::record::runs::HistoryError;
use crate::window::{Edit, PlannedMessage, Reason};

/// Maximum number of plain texts that are read in one batch.
const BATCH: usize = 64;
/// Maximum number of candidates for which memory is reserved in advance.
const MAX_EXPECTED: u64 = 512;

/// A live message after its edit. It is small, because often only its tokens are needed.
#[derive(Clone, Copy)]
pub(super) struct Candidate {
    pub(super) seq: u64,
    /// Tokens after the edit.
    pub(super) tokens: u32,
    /// Position of its [`Fate`]. [`PLAIN`] if the message is whole and tied to no other.
    fate: u32,
}

const PLAIN: u32 = u32::MAX;

/// The details of a message that is edited, or tied to other messages.
#[derive(Default)]
struct Fate {
    edit: Edit,
    emptied: bool,
    reason: Option<Reason>,
    group: Option<u32>,
}

/// Messages that are tied together. Members are positions among the candidates.
#[derive(Default)]
struct Group {
    members: Vec<u32>,
    /// Seq of the oldest message that a member refers to. The group is complete once that message is read.
    reaches_seq: u64,
}

/// Size of what is taken or left as a whole: a message or a group.
pub(super) struct Unit {
    pub(super) tokens: u64,
    pub(super) messages: u64,
}

pub(super) struct Candidates<'a> {
    view: &'a View<'a>,
    events: Events<'a>,
    editor: Editor<'a>,
    around: Around<'a>,
    /// Seq of the first message that may be a candidate. The leading system message is not one.
    first_seq: u64,
    /// The first message of the log, if it is a system message that stays in the window.
    pub(super) leading: Option<Candidate>,
    /// The candidates read so far, newest first.
    scanned: Vec<Candidate>,
    fates: Vec<Fate>,
    /// The next seq to read. 0 if there is none.
    next_seq: u64,
    groups: Vec<Group>,
    /// Pairs of a call's seq, which is not read yet, and the position of a candidate with its result.
    awaited: BTreeSet<(u64, u32)>,
}

impl<'a> Candidates<'a> {
    pub(super) fn new(
        view: &'a View<'a>,
        events: Events<'a>,
        leading_system: Option<&MessageMeta>,
    ) -> Result<Candidates<'a>, HistoryError> {
        let rules = Rules::of(&view.settings.policy);
        let expected = view.settings.policy.strategy().bounds().limit.min(view.last_seq).min(MAX_EXPECTED);
        let mut candidates = Candidates {
            view,
            events: events.clone(),
            editor: Editor::new(Rules::of(&view.settings.policy)),
            around: Around { view, events, rules, resolved: BTreeSet::new(), looked_down_to: u64::MAX },
            first_seq: 1,
            leading: None,
            scanned: Vec::with_capacity(expected as usize),
            fates: Vec::new(),
            next_seq: view.live_at_or_below(view.last_seq),
            groups: Vec::new(),
            awaited: BTreeSet::new(),
        };
        if let Some(meta) = leading_system.filter(|meta| view.last_seq > 0 && stands_alone(meta))
            && view.covering(1).is_none()
        {
            let edited = candidates.editor.edit(1, meta, &mut candidates.around)?;
            if !edited.emptied {
                candidates.leading = Some(candidates.candidate(1, edited));
                candidates.first_seq = 2;
            }
        }
        Ok(candidates)
    }

    pub(super) fn scanned(&self) -> &[Candidate] {
        &self.scanned
    }

    /// The first seq that may be a candidate, and the newest one that was not read.
    pub(super) fn unread(&self) -> (u64, u64) {
        (self.first_seq, self.next_seq)
    }

    /// Whether nothing is left of a message.
    pub(super) fn emptied(&self, candidate: Candidate) -> bool {
        self.fate(candidate).is_some_and(|fate| fate.emptied)
    }

    /// Why parts of the message were dropped, or the whole message.
    pub(super) fn reason(&self, candidate: Candidate) -> Option<Reason> {
        self.fate(candidate).and_then(|fate| fate.reason)
    }

    /// The message as the window shows it. Moves the edit out, so call this only once for each candidate.
    pub(super) fn planned(&mut self, candidate: Candidate) -> Result<PlannedMessage, HistoryError> {
        let meta = self.events.get(candidate.seq)?;
        let fate = self.fates.get_mut(candidate.fate as usize);
        Ok(PlannedMessage {
            seq: candidate.seq,
            to_seq: None,
            location: meta.location,
            token_count: candidate.tokens,
            inserted_at_ms: meta.inserted_at_ms,
            edit: fate.map(|fate| std::mem::take(&mut fate.edit)).unwrap_or_default(),
        })
    }

    fn fate(&self, candidate: Candidate) -> Option<&Fate> {
        self.fates.get(candidate.fate as usize)
    }

    fn group(&self, position: usize) -> Option<&Group> {
        self.fate(self.scanned[position])?.group.map(|group| &self.groups[group as usize])
    }

    fn candidate(&mut self, seq: u64, edited: Edited) -> Candidate {
        let Edited { edit, token_count, emptied, reason } = edited;
        let mut fate = PLAIN;
        if edit != Edit::Whole || emptied {
            fate = self.fates.len() as u32;
            self.fates.push(Fate { edit, emptied, reason, group: None });
        }
        Candidate { seq, tokens: token_count, fate }
    }

    /// Whether there is a candidate at `position`. Reads on if needed.
    pub(super) fn reach(&mut self, position: usize) -> Result<bool, HistoryError> {
        while self.scanned.len() <= position {
            if self.next_seq == 0 {
                return Ok(false);
            }
            self.scan_next()?;
        }
        Ok(true)
    }

    /// Size of the candidate at `position` with everything tied to it. Reads on until its group is complete.
    pub(super) fn unit(&mut self, position: usize) -> Result<Unit, HistoryError> {
        while let Some(group) = self.group(position) {
            if group.reaches_seq <= self.next_seq && self.next_seq > 0 {
                self.scan_next()?;
                continue;
            }
            let tokens = group.members.iter().map(|&member| u64::from(self.scanned[member as usize].tokens));
            return Ok(Unit { tokens: tokens.sum(), messages: group.members.len() as u64 });
        }
        Ok(Unit { tokens: self.scanned[position].tokens.into(), messages: 1 })
    }

    /// Positions of the group that contains `position`. `None` if it is in no group.
    pub(super) fn tied_to(&self, position: usize) -> Option<&[u32]> {
        self.group(position).map(|group| group.members.as_slice())
    }

    /// Reads one more message, or several plain texts in one batch.
    fn scan_next(&mut self) -> Result<(), HistoryError> {
        let seq = self.next_seq;
        if self.leading.is_some() && seq == 1 {
            self.next_seq = 0;
            return Ok(());
        }
        let metas = self.events.run_up_to(seq)?;
        let unbroken = (seq + 1 - self.view.live_since(seq).max(self.first_seq)) as usize;
        let texts =
            metas.iter().rev().take(unbroken.min(BATCH)).take_while(|meta| meta.parts.listed().is_none());
        let mut next = seq;
        if self.editor.keeps_text() {
            for meta in texts {
                self.scanned.push(Candidate { seq: next, tokens: meta.token_count, fate: PLAIN });
                next -= 1;
            }
        }
        if next == seq {
            let edited = self.editor.edit(seq, &metas[metas.len() - 1], &mut self.around)?;
            let candidate = self.candidate(seq, edited);
            self.scanned.push(candidate);
            self.tie(seq);
            next -= 1;
        }
        self.next_seq = self.view.live_at_or_below(next);
        Ok(())
    }

    /// Ties the candidate that was just read to those with results of its calls, and notes the calls of its
    /// own results.
    fn tie(&mut self, seq: u64) {
        let position = self.scanned.len() as u32 - 1;
        while let Some(&(_, with_result)) = self.awaited.last().filter(|(call_seq, _)| *call_seq == seq) {
            self.awaited.remove(&(seq, with_result));
            self.join(position, with_result);
        }
        for n in 0..self.editor.call_seqs().len() {
            let call_seq = self.editor.call_seqs()[n];
            let group = self.group_of(position);
            let reaches_seq = &mut self.groups[group as usize].reaches_seq;
            *reaches_seq = call_seq.min(*reaches_seq);
            self.awaited.insert((call_seq, position));
        }
    }

    fn group_of(&mut self, position: u32) -> u32 {
        let candidate = &mut self.scanned[position as usize];
        if candidate.fate == PLAIN {
            candidate.fate = self.fates.len() as u32;
            self.fates.push(Fate::default());
        }
        let next = self.groups.len() as u32;
        let group = *self.fates[candidate.fate as usize].group.get_or_insert(next);
        if group == next {
            self.groups.push(Group { members: vec![position], reaches_seq: candidate.seq });
        }
        group
    }

    /// Joins two groups. The members of the smaller one move.
    fn join(&mut self, a: u32, b: u32) {
        let mut from = self.group_of(a);
        let mut into = self.group_of(b);
        if from == into {
            return;
        }
        if self.groups[from as usize].members.len() > self.groups[into as usize].members.len() {
            std::mem::swap(&mut from, &mut into);
        }
        let moved = std::mem::take(&mut self.groups[from as usize]);
        for &member in &moved.members {
            let fate = self.scanned[member as usize].fate;
            self.fates[fate as usize].group = Some(into);
        }
        let group = &mut self.groups[into as usize];
        group.reaches_seq = group.reaches_seq.min(moved.reaches_seq);
        group.members.extend(moved.members);
    }
}

/// Whether a message has no tool calls and no results.
fn stands_alone(meta: &MessageMeta) -> bool {
    meta.parts.listed().is_none_or(|parts| parts.iter().all(|part| part.tool == ToolLink::None))
}

/// While one message is edited for a window, looks up the tool calls and results that it refers to.
struct Around<'a> {
    view: &'a View<'a>,
    events: Events<'a>,
    rules: Rules<'a>,
    /// Live calls whose results were compacted away, by seq and part.
    resolved: BTreeSet<(u64, u32)>,
    /// Compacted messages from this seq on were already searched for the results of live calls.
    looked_down_to: u64,
}

impl Surroundings for Around<'_> {
    fn call(&mut self, seq: u64, part: u32) -> Result<CallFate, HistoryError> {
        if self.view.covering(seq).is_some() {
            return Ok(CallFate::Dropped);
        }
        if !self.rules.skips() {
            return Ok(CallFate::Kept);
        }
        Ok(self.rules.fate(self.events.get(seq)?, part))
    }

    /// Searches the compacted messages after `seq` for results, as far as a result may be from its call. Must
    /// be called with falling seqs. So no message is searched twice.
    fn resolved_in_summary(&mut self, seq: u64, part: u32) -> Result<bool, HistoryError> {
        let end = self.looked_down_to.min(seq.saturating_add(PAIR_REACH + 1));
        let after = self.view.summaries.partition_point(|summary| summary.to_seq <= seq);
        for summary in &self.view.summaries[after..] {
            for covered in summary.from_seq.max(seq + 1)..end.min(summary.to_seq + 1) {
                let meta = self.events.get(covered)?;
                for part in meta.parts.listed().unwrap_or_default() {
                    let ToolLink::Result(Some(call)) = part.tool else { continue };
                    let call_seq = covered.saturating_sub(call.back.into());
                    if self.view.covering(call_seq).is_none() {
                        self.resolved.insert((call_seq, call.part));
                    }
                }
            }
        }
        self.looked_down_to = self.looked_down_to.min(seq + 1);
        Ok(self.resolved.contains(&(seq, part)))
    }
}
