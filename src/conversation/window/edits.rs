//! Decides what a window shows of each message in a round.
//!
//! - A call without a result stays while the result may still come. After that it is left out. In a request
//!   it stays, and the request says that it was interrupted.
//! - A result whose call is in an older round, or was rewound, becomes text. So it can be shown without
//!   its call. If the call was redacted, its results are left out.
//! - An asynchronous call is never interrupted. Its result stays as it is while the window has the call.
//! - The provider's own tools may return their results rounds later. For a request such a result stays as it
//!   is, and the request leaves it out if the window lacks its call.
//! - Reasoning is left out together with the call or reply after it. A message is left out if nothing
//!   remains of it.
//! - The policy's rules apply only to finished rounds.

use std::collections::BTreeMap;

use super::regular::is_regular;
use super::rules::Rules;
use super::selection::Selection;
use super::turns::{Line, Round, Turns};
use super::{CallPosition, ChangedBy, Edit, PartEdit, Reason, WindowQuery};
use crate::messages::kinds::{
    is_async, is_reasoning, is_served_result, is_signed, is_silent, is_whole_exchange, needs_result,
};
use crate::messages::message::{CallRef, MessageMeta, StoredPart, ToolLink};
use crate::messages::side::{Side, user_speaks};
use crate::record::runs::HistoryError;

/// Tokens of a synthetic text: the substitute for a missing result, or the label that names the call of a
/// late result.
pub const MADE_UP_TOKENS: u32 = 12;

/// A part, by the seq of its message and its position there.
type PartAt = (u64, u32);

/// How a message is changed before it is shown.
#[derive(Default)]
pub(super) struct Edited {
    pub(super) parts: Vec<PartEdit>,
    /// The call of each result that is shown as text.
    pub(super) calls: Vec<CallPosition>,
    /// Nothing is left of the message.
    pub(super) emptied: bool,
    pub(super) reason: Option<Reason>,
    pub(super) changed_by: ChangedBy,
}

impl Edited {
    /// Leaves out the result at this position, because its call is left out.
    fn drop_result(&mut self, index: usize) {
        self.parts[index] = PartEdit::Drop;
        self.reason = self.reason.or(Some(Reason::PartsSkipped));
    }

    pub(super) fn take(&mut self) -> Edit {
        let parts = std::mem::take(&mut self.parts);
        if parts.iter().all(|part| *part == PartEdit::Keep) {
            return Edit::Whole;
        }
        Edit::Parts { parts: parts.into(), calls: std::mem::take(&mut self.calls).into() }
    }
}

/// Where a round is in the log.
#[derive(Clone, Copy)]
pub(super) struct RoundPosition {
    /// Whether nothing follows the round.
    pub(super) is_newest: bool,
    /// Whether a summary follows the round.
    pub(super) is_cut_off: bool,
    /// Whether the policy's rules apply to the round.
    pub(super) is_ruled: bool,
}

pub(super) struct Editor<'a> {
    rules: &'a Rules<'a>,
    pub(super) for_request: bool,
    /// Whether calls that were interrupted stay, as they do for requests.
    keeps_interrupted: bool,
    /// Whether the window is for Claude, but has no format. Frameworks keep signatures in places of their
    /// own, so all reasoning then counts as signed.
    pub(super) is_stored_for_claude: bool,
    pub(super) edits: Vec<Edited>,
    /// Positions of the lines with signed reasoning, which is bound to everything before it.
    pub(super) signed: Vec<usize>,
    /// Positions of the lines with interrupted calls, and the tokens of their synthetic results.
    pub(super) interrupted: Vec<(usize, u32)>,
    /// Positions of the rounds in which a result came after the user spoke, and the seq of the newest result.
    pub(super) resumed: Vec<(usize, u64)>,
    /// Positions of the lines that are the result of an asynchronous call in an older round, and that call.
    late_results: Vec<(usize, CallPosition)>,
}

/// What is known about a round while its messages are edited, from the newest to the oldest.
struct RoundFacts {
    round_position: RoundPosition,
    oldest_seq: u64,
    /// Calls with a result in this round, and whether that result is kept.
    resolved: BTreeMap<PartAt, bool>,
    /// Whether the user says something after the current message.
    user_follows: bool,
    /// Seq of the newest message with a result, if it comes after the current one.
    newest_result: Option<u64>,
    /// The value of `newest_result`, once a user message is found before that result.
    resumed_by: Option<u64>,
    /// Whether anything is left of the next message, if that is the assistant's.
    next_is_left: Option<bool>,
}

impl<'a> Editor<'a> {
    pub(super) fn new(rules: &'a Rules<'a>, query: &WindowQuery) -> Editor<'a> {
        Editor {
            rules,
            for_request: query.for_request,
            keeps_interrupted: query.for_request || query.keep_interrupted,
            is_stored_for_claude: !query.for_request && query.reasoning.is_some(),
            edits: Vec::new(),
            signed: Vec::new(),
            interrupted: Vec::new(),
            resumed: Vec::new(),
            late_results: Vec::new(),
        }
    }

    /// Whether the model has to continue this round: it called a tool and has not replied since.
    pub(super) fn is_open(turns: &mut Turns<'_>, round: &Round) -> Result<bool, HistoryError> {
        for position in round.lines.clone() {
            let line = turns.lines[position];
            match line.side {
                Side::Results => return Ok(true),
                Side::Assistant => {
                    let parts = turns.events.get(line.seq)?.parts.listed().unwrap_or_default();
                    let last = parts.iter().rfind(|part| !is_silent(&part.kind));
                    return Ok(last.is_some_and(|part| part.tool != ToolLink::None) || has_open_call(parts));
                }
                Side::User | Side::System => {}
            }
        }
        Ok(false)
    }

    /// Edits each message of a round.
    pub(super) fn edit(
        &mut self,
        turns: &mut Turns<'_>,
        round: &Round,
        round_position: RoundPosition,
    ) -> Result<(), HistoryError> {
        if (!round_position.is_ruled || self.rules.keep_all())
            && is_regular(&turns.lines[round.lines.clone()])
        {
            return Ok(());
        }
        let mut known = None;
        for position in round.lines.clone() {
            let mut line = turns.lines[position];
            if !line.is_listed {
                if round_position.is_ruled && self.rules.skips_text {
                    let reason = Some(Reason::MessageSkipped);
                    self.keep_edit(&mut line, Edited { emptied: true, reason, ..Edited::default() });
                    turns.lines[position] = line;
                }
                if let Some(known) = &mut known {
                    RoundFacts::pass(known, line.side, line.edit == Line::WHOLE);
                }
                continue;
            }
            let known =
                known.get_or_insert_with(|| RoundFacts::before(turns, round, position, round_position));
            self.edit_parts(turns, position, &mut line, known)?;
            turns.lines[position] = line;
        }
        if let Some(seq) = known.and_then(|known| known.resumed_by) {
            self.resumed.push((round.lines.start, seq));
        }
        Ok(())
    }

    fn edit_parts(
        &mut self,
        turns: &mut Turns<'_>,
        position: usize,
        line: &mut Line,
        known: &mut RoundFacts,
    ) -> Result<(), HistoryError> {
        let meta = turns.events.get(line.seq)?.clone();
        let parts = meta.parts.listed().unwrap_or_default();
        let mut edited = Edited::default();
        let rule = |part| if known.round_position.is_ruled { self.rules.edit(part) } else { PartEdit::Keep };
        edited.parts.extend(parts.iter().map(rule));
        edited.reason = edited.parts.contains(&PartEdit::Drop).then_some(Reason::PartsSkipped);
        let mut made_up = 0;
        for (index, part) in parts.iter().enumerate() {
            if let ToolLink::Result(Some(call)) = part.tool {
                let Some(call_seq) = line.seq.checked_sub(call.back.into()).filter(|seq| *seq > 0) else {
                    continue;
                };
                let at = (call_seq, call.part);
                made_up += self.edit_result(turns, at, part, index, &mut edited, known)?;
            }
        }
        // The result of an asynchronous call is a separate item. It is kept as a result, unless
        // `detach_late_results` finds that the window lacks the call.
        if let ([PartEdit::Text], [call]) = (&edited.parts[..], &edited.calls[..])
            && self.is_async_call(turns, *call)?
        {
            self.late_results.push((position, *call));
            edited = Edited { parts: vec![PartEdit::Keep], ..Edited::default() };
        }
        let mut for_interrupted = 0;
        for (index, part) in parts.iter().enumerate() {
            let call = (line.seq, index as u32);
            let may_wait = || is_async(part.kind.as_str()) && !known.resolved.contains_key(&call);
            if needs_result(part) && edited.parts[index] == PartEdit::Keep && !may_wait() {
                for_interrupted += self.edit_call(call, &mut edited, known);
            }
        }
        if for_interrupted > 0 {
            self.interrupted.push((position, for_interrupted));
        }
        if user_speaks(meta.role, parts) {
            known.pass_user();
        }
        let is_left = self.is_left(parts, &edited, known);
        known.pass(line.side, is_left);
        if parts.iter().any(|part| matches!(part.tool, ToolLink::Result(_))) {
            known.newest_result.get_or_insert(line.seq);
        }
        if !is_left {
            edited.parts.fill(PartEdit::Drop);
            edited.calls.clear();
            edited.emptied = true;
            edited.reason = match edited.reason {
                Some(Reason::ResultCompacted) => edited.reason,
                _ => Some(Reason::MessageSkipped),
            };
        }
        if is_left && kept(parts, &edited.parts).any(|part| self.is_signed(part)) {
            self.signed.push(position);
        }
        line.tokens = if turns.discounts.pinned.contains(line.seq) {
            for_interrupted
        } else {
            let saved = kept(parts, &edited.parts).map(|part| turns.discounts.saved(line.seq, part));
            let tokens = saved.fold(tokens_after(&meta, &edited.parts), u32::saturating_sub);
            tokens.saturating_add(made_up + for_interrupted)
        };
        if edited.emptied || edited.parts.iter().any(|edit| *edit != PartEdit::Keep) {
            self.keep_edit(line, edited);
        }
        Ok(())
    }

    /// Edits a result. Returns the tokens of the synthetic text that it needs.
    fn edit_result(
        &self,
        turns: &mut Turns<'_>,
        call: PartAt,
        part: &StoredPart,
        index: usize,
        edited: &mut Edited,
        known: &mut RoundFacts,
    ) -> Result<u32, HistoryError> {
        let message = turns.events.get(call.0)?;
        let called = message.parts.listed().and_then(|parts| parts.get(call.1 as usize));
        if called.is_some_and(|called| is_silent(&called.kind)) {
            edited.drop_result(index);
            return Ok(0);
        }
        // A result that is silent was redacted together with another call.
        let is_kept = edited.parts[index] != PartEdit::Drop && !is_silent(&part.kind);
        // Within a round, only a call that was rewound is not shown.
        let is_replaced = turns.view.covering(call.0).is_some();
        if call.0 < known.oldest_seq || is_replaced {
            let is_served = self.for_request && !is_replaced && is_served_result(part.kind.as_str());
            if !is_kept || is_served || is_whole_exchange(&part.kind) {
                return Ok(0);
            }
            if self.for_request && !is_replaced {
                // Leave the decision to the code that builds the request. Some providers accept a late
                // result, and for the others the conversion keeps the result's images too.
                return Ok(MADE_UP_TOKENS);
            }
            edited.parts[index] = PartEdit::Text;
            edited.calls.push(CallPosition { seq: call.0, part: call.1, location: message.location });
            return Ok(MADE_UP_TOKENS);
        }
        let is_skipped = |called: &StoredPart| self.rules.edit(called) == PartEdit::Drop;
        if is_kept && known.round_position.is_ruled && called.is_some_and(is_skipped) {
            edited.drop_result(index);
            return Ok(0);
        }
        let resolved = known.resolved.entry(call).or_insert(false);
        *resolved |= is_kept;
        Ok(0)
    }

    /// Whether this call is asynchronous, and a window may show it.
    fn is_async_call(&self, turns: &mut Turns<'_>, call: CallPosition) -> Result<bool, HistoryError> {
        let parts = turns.events.get(call.seq)?.parts.listed().unwrap_or_default();
        let is_shown = |part: &StoredPart| self.rules.edit(part) == PartEdit::Keep;
        Ok(parts.get(call.part as usize).is_some_and(|part| is_async(part.kind.as_str()) && is_shown(part)))
    }

    /// Turns the results of asynchronous calls into text, if the selection lacks their calls.
    pub(super) fn detach_late_results(&mut self, turns: &mut Turns<'_>, selection: &Selection) {
        for (position, call) in std::mem::take(&mut self.late_results) {
            let of_call = turns.lines.binary_search_by(|line| call.seq.cmp(&line.seq));
            if !of_call.is_ok_and(|at| selection.has(at)) {
                let edited = Edited { parts: vec![PartEdit::Text], calls: vec![call], ..Edited::default() };
                self.keep_edit(&mut turns.lines[position], edited);
            }
        }
    }

    /// Edits a call, unless its result is kept. Returns the tokens of its synthetic result, if it needs one.
    fn edit_call(&self, call: PartAt, edited: &mut Edited, known: &RoundFacts) -> u32 {
        let reason = match known.resolved.get(&call) {
            Some(true) => return 0,
            Some(false) => Reason::PartsSkipped,
            None if known.round_position.is_newest && !known.user_follows => return 0,
            None if known.round_position.is_cut_off => Reason::ResultCompacted,
            None if self.keeps_interrupted => return MADE_UP_TOKENS,
            None => Reason::PartsSkipped,
        };
        edited.parts[call.1 as usize] = PartEdit::Drop;
        edited.reason = edited.reason.filter(|_| reason != Reason::ResultCompacted).or(Some(reason));
        0
    }

    /// Whether enough is left of a message to show it to a model.
    fn is_left(&self, parts: &[StoredPart], edited: &Edited, known: &RoundFacts) -> bool {
        let speaks = |part: &&StoredPart| !is_reasoning(&part.kind) && !is_silent(&part.kind);
        if parts.iter().any(|part| speaks(&part)) {
            return kept(parts, &edited.parts).any(|part| speaks(&part));
        }
        // The message is only reasoning. It is kept if the assistant's next message is kept.
        let is_kept = kept(parts, &edited.parts).next().is_some();
        is_kept && known.next_is_left.unwrap_or(known.round_position.is_newest)
    }

    fn keep_edit(&mut self, line: &mut Line, edited: Edited) {
        line.edit = self.edits.len() as u32;
        self.edits.push(edited);
    }

    /// Whether nothing is left of a message.
    pub(super) fn is_emptied(&self, line: &Line) -> bool {
        self.edits.get(line.edit as usize).is_some_and(|edited| edited.emptied)
    }

    pub(super) fn is_signed(&self, part: &StoredPart) -> bool {
        is_signed(&part.kind) || self.is_stored_for_claude && is_reasoning(&part.kind)
    }

    pub(super) fn is_only_signed(&self, meta: &MessageMeta) -> bool {
        meta.parts.listed().is_some_and(|parts| parts.iter().all(|part| self.is_signed(part)))
    }

    /// Removes the signed reasoning of the line at this position.
    pub(super) fn drop_signed(&mut self, turns: &mut Turns<'_>, position: usize) -> Result<(), HistoryError> {
        let mut line = turns.lines[position];
        let parts = turns.events.get(line.seq)?.parts.listed().unwrap_or_default();
        if line.edit == Line::WHOLE {
            self.keep_edit(
                &mut line,
                Edited { parts: vec![PartEdit::Keep; parts.len()], ..Edited::default() },
            );
        }
        let mut edited = std::mem::take(&mut self.edits[line.edit as usize]);
        for (part, edit) in parts.iter().zip(&mut edited.parts) {
            if self.is_signed(part) && *edit != PartEdit::Drop {
                *edit = PartEdit::Drop;
                line.tokens = line.tokens.saturating_sub(part.tokens);
            }
        }
        edited.emptied = edited.parts.iter().all(|edit| *edit == PartEdit::Drop);
        edited.reason = edited.reason.or(Some(Reason::PartsSkipped));
        self.edits[line.edit as usize] = edited;
        turns.lines[position] = line;
        Ok(())
    }
}

impl RoundFacts {
    /// The facts for editing from the middle of a round. The newer lines, before `position`, are plain texts.
    fn before(
        turns: &Turns<'_>,
        round: &Round,
        position: usize,
        round_position: RoundPosition,
    ) -> RoundFacts {
        let mut known = RoundFacts {
            round_position,
            oldest_seq: turns.lines[round.lines.end - 1].seq,
            resolved: BTreeMap::new(),
            user_follows: false,
            newest_result: None,
            resumed_by: None,
            next_is_left: None,
        };
        for line in &turns.lines[round.lines.start..position] {
            known.pass(line.side, line.edit == Line::WHOLE);
        }
        known
    }

    fn pass(&mut self, side: Side, is_left: bool) {
        if side == Side::User {
            self.pass_user();
        }
        self.next_is_left = (side == Side::Assistant).then_some(is_left);
    }

    fn pass_user(&mut self) {
        self.user_follows = true;
        self.resumed_by = self.newest_result;
    }
}

fn kept<'p>(parts: &'p [StoredPart], edits: &'p [PartEdit]) -> impl Iterator<Item = &'p StoredPart> {
    parts.iter().zip(edits).filter(|(_, edit)| **edit != PartEdit::Drop).map(|(part, _)| part)
}

/// Whether a message calls a tool and does not hold the result itself. Some models go on talking after a
/// call.
fn has_open_call(parts: &[StoredPart]) -> bool {
    parts.iter().enumerate().any(|(index, part)| needs_result(part) && !has_result_within(parts, index))
}

/// Whether the call at `index` has its result in the same message.
pub(super) fn has_result_within(parts: &[StoredPart], index: usize) -> bool {
    let own = ToolLink::Result(Some(CallRef { back: 0, part: index as u32 }));
    parts.iter().any(|part| part.tool == own)
}

/// Tokens of a message after its edits. Tokens that belong to no part stay.
fn tokens_after(meta: &MessageMeta, edits: &[PartEdit]) -> u32 {
    let mut tokens = u64::from(meta.token_count);
    for (part, edit) in meta.parts.listed().unwrap_or_default().iter().zip(edits) {
        match edit {
            PartEdit::Keep | PartEdit::Text => {}
            PartEdit::Drop => tokens = tokens.saturating_sub(part.tokens.into()),
            PartEdit::Marker => {
                tokens = tokens.saturating_sub(part.tokens.into()) + u64::from(part.marker_tokens);
            }
        }
    }
    u32::try_from(tokens).unwrap_or(u32::MAX)
}
