//! Applies a policy to the parts of a message. A tool call and its result are kept or dropped together.
//!
//! Messages are edited from the newest back. So when a call is reached, it is known whether its results are
//! kept.

use std::collections::BTreeSet;

use crate::messages::kinds::{has_type_prefix, is_silent};
use crate::messages::message::{MessageMeta, StoredPart, ToolLink};
use crate::messages::part::PartKind;
use crate::policy::Policy;
use crate::record::runs::HistoryError;
use crate::window::{Edit, PartEdit, Reason};

/// What a policy does to a part, without looking at others.
pub(in crate::window) struct Rules<'a> {
    skip_kinds: &'a [String],
    strip_tool_results: bool,
    drops_text: bool,
    /// Whether calls and results must stay together. Not needed if all results are dropped.
    pub(in crate::window) pairing: bool,
}

impl<'a> Rules<'a> {
    pub(in crate::window) fn of(policy: &'a Policy) -> Rules<'a> {
        let skip_kinds = policy.strategy().skip_kinds();
        let strip_tool_results = policy.strategy().strips_tool_results();
        let drops_text = skip_kinds.iter().any(|kind| PartKind::TEXT.as_str().starts_with(kind.as_str()));
        Rules { skip_kinds, strip_tool_results, drops_text, pairing: policy.pairing() && !strip_tool_results }
    }

    pub(in crate::window) fn edit(&self, part: &StoredPart) -> PartEdit {
        match part.tool {
            ToolLink::Result(_) if self.strip_tool_results => PartEdit::Drop,
            ToolLink::Call if self.strip_tool_results && !is_silent(&part.kind) => PartEdit::Marker,
            _ if self.skip_kinds.iter().any(|skipped| has_type_prefix(&part.kind, skipped)) => PartEdit::Drop,
            _ => PartEdit::Keep,
        }
    }
}

impl Rules<'_> {
    /// Whether any part may be dropped because of its kind.
    pub(in crate::window) fn skips(&self) -> bool {
        !self.skip_kinds.is_empty()
    }

    /// What the rules do to the call at `part` of a message.
    pub(in crate::window) fn fate(&self, meta: &MessageMeta, part: u32) -> CallFate {
        let part = meta.parts.listed().and_then(|parts| parts.get(part as usize));
        match part.filter(|part| part.tool == ToolLink::Call) {
            None => CallFate::Unknown,
            Some(call) if self.edit(call) == PartEdit::Drop => CallFate::Dropped,
            Some(_) => CallFate::Kept,
        }
    }
}

/// What the editor must know about other messages than the one it edits.
pub(in crate::window) trait Surroundings {
    /// What happened to the call of a kept result.
    fn call(&mut self, seq: u64, part: u32) -> Result<CallFate, HistoryError>;
    /// Whether a result of this live call was compacted away.
    fn resolved_in_summary(&mut self, seq: u64, part: u32) -> Result<bool, HistoryError>;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::window) enum CallFate {
    Kept,
    /// Dropped by the policy, or compacted away.
    Dropped,
    /// There is no such call. The result is kept without one.
    Unknown,
}

/// A message after its edit.
pub(in crate::window) struct Edited {
    pub(in crate::window) edit: Edit,
    pub(in crate::window) token_count: u32,
    /// Nothing is left of the message.
    pub(in crate::window) emptied: bool,
    /// Why something was dropped.
    pub(in crate::window) reason: Option<Reason>,
}

/// Edits messages, from the newest back.
pub(in crate::window) struct Editor<'a> {
    rules: Rules<'a>,
    /// Calls with a kept result, by seq and part.
    resolved: BTreeSet<(u64, u32)>,
    /// Calls with a dropped result, by seq and part.
    unresolved: BTreeSet<(u64, u32)>,
    work: Work,
}

impl<'a> Editor<'a> {
    pub(in crate::window) fn new(rules: Rules<'a>) -> Editor<'a> {
        Editor { rules, resolved: BTreeSet::new(), unresolved: BTreeSet::new(), work: Work::default() }
    }

    /// Whether messages of a single text stay as they are.
    pub(in crate::window) fn keeps_text(&self) -> bool {
        !self.rules.drops_text
    }

    pub(in crate::window) fn edit(
        &mut self,
        seq: u64,
        meta: &MessageMeta,
        around: &mut dyn Surroundings,
    ) -> Result<Edited, HistoryError> {
        let mut work = std::mem::take(&mut self.work);
        let Some(parts) = meta.parts.listed() else {
            work.begin([].into_iter());
            self.work = work;
            let emptied = self.rules.drops_text;
            let reason = emptied.then_some(Reason::MessageSkipped);
            return Ok(Edited { edit: Edit::Whole, token_count: meta.token_count, emptied, reason });
        };
        work.begin(parts.iter().map(|part| self.rules.edit(part)));
        if self.rules.pairing {
            self.pair_results(seq, parts, &mut work, around)?;
            self.pair_calls(seq, parts, &mut work, around)?;
        }
        let edited = work.edited(meta.token_count, parts);
        self.work = work;
        Ok(edited)
    }

    /// Seqs of the other messages whose calls have a result in the last edited message.
    pub(in crate::window) fn call_seqs(&self) -> &[u64] {
        &self.work.call_seqs
    }

    fn pair_results(
        &mut self,
        seq: u64,
        parts: &[StoredPart],
        work: &mut Work,
        around: &mut dyn Surroundings,
    ) -> Result<(), HistoryError> {
        for (index, part) in parts.iter().enumerate() {
            let ToolLink::Result(Some(call)) = part.tool else { continue };
            let Some(call_seq) = seq.checked_sub(call.back.into()).filter(|seq| *seq > 0) else { continue };
            if work.edits[index] == PartEdit::Drop {
                self.unresolved.insert((call_seq, call.part));
                continue;
            }
            let fate = match work.edits.get(call.part as usize) {
                Some(PartEdit::Drop) if call_seq == seq => CallFate::Dropped,
                _ if call_seq == seq => CallFate::Kept,
                _ => around.call(call_seq, call.part)?,
            };
            match fate {
                CallFate::Kept => {
                    self.resolved.insert((call_seq, call.part));
                    if call_seq != seq {
                        work.call_seqs.push(call_seq);
                    }
                }
                CallFate::Dropped => work.drop(index, Reason::PartsSkipped),
                CallFate::Unknown => {}
            }
        }
        Ok(())
    }

    fn pair_calls(
        &mut self,
        seq: u64,
        parts: &[StoredPart],
        work: &mut Work,
        around: &mut dyn Surroundings,
    ) -> Result<(), HistoryError> {
        for (index, part) in parts.iter().enumerate() {
            if part.tool != ToolLink::Call || work.edits[index] == PartEdit::Drop {
                continue;
            }
            // Removed, because all results of this call are newer, so it is not looked up again.
            let key = (seq, index as u32);
            let resolved = self.resolved.remove(&key);
            let unresolved = self.unresolved.remove(&key);
            if resolved {
                continue;
            }
            if unresolved {
                work.drop(index, Reason::PartsSkipped);
            } else if around.resolved_in_summary(seq, index as u32)? {
                work.drop(index, Reason::ResultCompacted);
            }
        }
        Ok(())
    }
}

/// The edits of the current message. Reused for the next one.
#[derive(Default)]
struct Work {
    edits: Vec<PartEdit>,
    call_seqs: Vec<u64>,
    reason: Option<Reason>,
}

impl Work {
    fn begin(&mut self, edits: impl Iterator<Item = PartEdit>) {
        self.edits.clear();
        self.edits.extend(edits);
        self.call_seqs.clear();
        self.reason = self.edits.contains(&PartEdit::Drop).then_some(Reason::PartsSkipped);
    }

    fn drop(&mut self, index: usize, reason: Reason) {
        self.edits[index] = PartEdit::Drop;
        self.reason = self.reason.or(Some(reason));
    }

    fn edited(&self, token_count: u32, parts: &[StoredPart]) -> Edited {
        if self.edits.iter().all(|edit| *edit == PartEdit::Keep) {
            return Edited { edit: Edit::Whole, token_count, emptied: false, reason: None };
        }
        let emptied = self.edits.iter().all(|edit| *edit == PartEdit::Drop);
        let reason = match self.reason {
            Some(Reason::PartsSkipped) if emptied => Some(Reason::MessageSkipped),
            reason => reason,
        };
        let token_count = tokens_after(token_count, parts, &self.edits);
        let parts = self.edits.as_slice().into();
        Edited { edit: Edit::Parts { parts, calls: Box::default() }, token_count, emptied, reason }
    }
}

/// Tokens of a message after its edits. Tokens that belong to no part stay.
fn tokens_after(token_count: u32, parts: &[StoredPart], edits: &[PartEdit]) -> u32 {
    let mut tokens = u64::from(token_count);
    for (part, edit) in parts.iter().zip(edits) {
        if *edit != PartEdit::Keep {
            tokens = tokens.saturating_sub(part.tokens.into());
        }
    }
    let marked = parts.iter().zip(edits).filter(|(_, edit)| **edit == PartEdit::Marker);
    tokens += marked.map(|(part, _)| u64::from(part.marker_tokens)).sum::<u64>();
    u32::try_from(tokens).unwrap_or(u32::MAX)
}
