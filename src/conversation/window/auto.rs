//! Finds the cut of the `auto` policy.
//!
//! No cut is stored, and every replica must find the same one. So this replays how the window grew, round by
//! round. When a round exceeds its room, it is cut: the newest round stays, and older ones stay within a
//! share of the room that is left. The newer ones among them stay whole, and the others have their tool
//! results cleared. The reply before the newest user message stays if it fits at all, since the user may
//! refer to it. Until the next cut, each window begins with the one before it.
//!
//! ```text
//! before a cut   task  call RESULT  reply   user  call RESULT  call RESULT  call RESULT  call RESULT
//! after it       task                       user               call result  call RESULT  call RESULT
//! ```
//!
//! **[Billed inputs](super::billed_inputs).** The replay knows what the window was before each reply. If the
//! provider billed more than that, the *surplus* counts towards the round before the reply, such as the user
//! message with a file. So it leaves the window with that round. A lower billed input reduces the surplus,
//! but never lowers the stored counts. The first billed input's surplus is the *base*: it stands for what
//! every request has, and only a lower billed input removes it. With receipts, later surplus that no file
//! explains joins it. A round that cannot fit alongside the surplus that stays with it is shortened, as far
//! as it can be. So a wrong billed input cannot block a conversation. If even that leaves no room for the
//! base, the window is [`Crowded`], and the planner shortens the task.
//!
//! **Overflows.** A report that the provider rejected a request raises the base by all of the budget that
//! exceeds the reported limit. So it causes a cut, and the next billed input corrects it. The user message of
//! the rejected turn is shortened too, if it is what cannot fit.
//!
//! **A budget for messages only** learns no surplus. A billed input then only corrects an overflow.
//!
//! **[Dropped reasoning](super::dropped_reasoning).** The reasoning of a tool round takes room until the next
//! user message. The reasoning of a final reply never does, since no request contains it.
//!
//! **Forced cuts.** After a fixed number of messages, a log that exceeds the budget is cut
//! whether or not its window is full. The replay begins at the last such cut, so its cost does not depend on
//! the log's length.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::billed_inputs::{BilledInput, BilledInputs, Expected, Verdict};
use super::discounts::saved_by_clearing;
use super::edits::Editor;
use super::oversized::{Room, Shortener};
use super::pinned::{Displacement, FirstBilledInput};
use super::selection::Size;
use super::stable_prefix::StableCut;
use super::turns::{Round, Turns};
use super::view::Overflow;
use super::{ChangedBy, Reason};
use crate::messages::hints::Receipt;
use crate::messages::side::Side;
use crate::record::runs::HistoryError;

/// The distance between forced cuts, in messages, is the budget divided by this number, clamped to
/// `FORCED_CUTS_APART`. So forced cuts are rarer than other cuts, unless the messages are very short.
const TOKENS_PER_MESSAGE_APART: u64 = 64;
const FORCED_CUTS_APART: Range<u64> = 256..32_768;
/// At most this share of the tokens that a cut keeps goes to rounds whose tool results are not cleared.
const WHOLE_SHARE: f64 = 2.0 / 3.0;

/// What the billed inputs show about a window.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Learned {
    /// Tokens that the window's request has beyond the counts of its messages and the reserved tokens.
    pub surplus: u64,
    /// The seq at which the newest billed reply begins. `None` unless its request had this window's messages
    /// before it.
    pub billed_seq: Option<u64>,
}

/// The bounds of the replay.
pub(super) struct AutoBounds {
    /// Tokens of the whole window.
    pub(super) budget: u64,
    /// Tokens of the system message and the pinned messages.
    pub(super) pinned: u64,
    /// The message whose arrival last changed the pinned messages.
    pub(super) pins_changed_by: ChangedBy,
    /// When the task's files became placeholders. The replay counts their tokens up to that message, so that
    /// no earlier cut is undone.
    pub(super) displacement: Displacement,
    pub(super) summaries: u64,
    /// Tokens of the instructions and tools, which are billed but are not part of the window.
    pub(super) reserved: u64,
    /// Room for markers, from the first cut on.
    pub(super) markers: u64,
    pub(super) overflow: Option<Overflow>,
    pub(super) cut_to: f64,
    pub(super) reason: Reason,
    /// The limit above which a round is shortened.
    pub(super) round_room: Room,
    /// See [`WindowQuery::messages_only`](super::WindowQuery::messages_only).
    pub(super) messages_only: bool,
    pub(super) first_billed_input: Option<FirstBilledInput>,
    /// Billed inputs up to this message are for windows that a summary or other change has replaced.
    pub(super) replaced_by: ChangedBy,
}

#[derive(Default)]
pub(super) struct AutoCut {
    pub(super) cut: StableCut,
    pub(super) is_by_overflow: bool,
    pub(super) cleared_before: u64,
    pub(super) learned: Learned,
    /// The rounds that were shortened to less than `round_room`: their first seq, and the room that they had
    /// when they arrived. Sorted.
    pub(super) smaller_rooms: Vec<(u64, u64)>,
    /// The part of the budget that the base and all other surplus take.
    pub(super) in_budget: u64,
    pub(super) crowded: Option<Crowded>,
}

/// Records that a round did not fit beside the base and the pinned messages. The record is kept until the
/// base has halved, so that the task is not shortened and restored with every other round.
#[derive(Clone, Copy)]
pub(super) struct Crowded {
    /// The last message of that round.
    pub(super) seq: u64,
    pub(super) base: u64,
}

/// A round or a user message, as the replay needs it.
struct Step {
    round: Round,
    /// Its tokens as they are shown, including its surplus and the reasoning that the model has yet to drop.
    tokens: u64,
    surplus: u64,
    reasoning: u64,
    /// Position of the user message of its turn, which stays as long as any round of the turn does.
    user_message: Option<usize>,
}

/// The window so far, by the positions of its steps.
#[derive(Default)]
struct Window {
    first: usize,
    /// Steps before this one have their results cleared.
    first_whole: usize,
    /// Tokens of its steps, and of the user message before the first one.
    tokens: u64,
    /// The part of `tokens` that is surplus.
    surplus: u64,
    /// The step that caused the last cut.
    cut_by: Option<usize>,
    /// Whether an overflow had raised the base at the time of the last cut.
    is_cut_by_overflow: bool,
    /// The steps with a surplus, oldest first.
    with_surplus: Vec<usize>,
    base: u64,
    has_base: bool,
    /// The base before an overflow raised it, kept until the next billed input. The increase was never
    /// billed.
    billed_base: Option<u64>,
    crowded: Option<Crowded>,
}

struct Replay<'r, 'a> {
    turns: &'r mut Turns<'a>,
    editor: &'r Editor<'r>,
    bounds: &'r AutoBounds,
    shortener: Shortener,
    smaller_rooms: BTreeMap<u64, u64>,
    /// The rounds and user messages, oldest first.
    steps: Vec<Step>,
    window: Window,
    billed_inputs: BilledInputs,
    /// Tokens of the task's files that the window still has at the current step, but will give up.
    task_files: u64,
    /// The message whose arrival made the forced cut. 0 if there is none.
    forced_cut_seq: u64,
}

/// The cut of the window that ends with the newest message. Nothing may have been read from `turns` before.
pub(super) fn cut(
    turns: &mut Turns<'_>,
    editor: &Editor<'_>,
    bounds: &AutoBounds,
) -> Result<AutoCut, HistoryError> {
    let mut replay = Replay {
        turns,
        editor,
        bounds,
        shortener: Shortener::default(),
        smaller_rooms: BTreeMap::new(),
        steps: Vec::new(),
        window: Window::default(),
        billed_inputs: BilledInputs::default(),
        task_files: bounds.displacement.tokens,
        forced_cut_seq: 0,
    };
    let forced_cut = replay.read()?;
    replay.restore_reasoning();
    let start = forced_cut.unwrap_or(0);
    let rejected = replay.rejected_step().filter(|(at, _)| *at >= start);
    for at in 0..replay.steps.len() {
        replay.displace_task_files(at.saturating_sub(1));
        replay.learn(at, at > start)?;
        replay.displace_task_files(at);
        if let Some((_, excess)) = rejected.filter(|(rejected, _)| *rejected == at) {
            replay.reject(at, excess)?;
        }
        if replay.steps[at].round.is_user_message {
            replay.drop_reasoning(at, at > start);
        }
        replay.shorten(at)?;
        replay.note_crowding(at);
        let tokens = replay.steps[at].tokens;
        replay.billed_inputs.rate.unbilled += tokens;
        if at >= start {
            replay.window.tokens += tokens;
            if forced_cut == Some(at) || replay.predicted() > replay.room() {
                replay.cut_at(at)?;
            }
        }
    }
    Ok(replay.finish())
}

impl Replay<'_, '_> {
    /// Reads the steps since the last forced cut, and a budget's worth before that cut. Returns the position
    /// of the forced cut, or `None` if the whole log was read.
    fn read(&mut self) -> Result<Option<usize>, HistoryError> {
        let view = self.turns.view;
        let budget = self.bounds.budget;
        let apart = (budget / TOKENS_PER_MESSAGE_APART).clamp(FORCED_CUTS_APART.start, FORCED_CUTS_APART.end);
        let apart = apart.next_power_of_two();
        let forced_cut_seq = view.nth_live(view.live_count() / apart * apart);
        // Reserve capacity, because growing these vectors would copy them several times in each turn.
        let expected = view.live_count().min(view.live_count() % apart + apart) as usize;
        self.turns.lines.reserve(expected);
        self.steps.reserve(expected);
        // Steps after the forced cut, and the tokens and messages before it.
        let mut after = 0;
        let mut tokens = 0;
        let mut messages = 0;
        while let Some(round) = self.turns.next_round()? {
            let is_after = self.first_seq(&round.lines) > forced_cut_seq;
            let begins_turn = round.begins_turn();
            let size = self.push(round)?;
            if is_after {
                after += 1;
                continue;
            }
            // The forced cut's own round may still grow, which must not change what is read.
            if self.steps.len() > after + 1 {
                tokens += size.tokens;
                messages += size.messages;
            }
            if tokens > budget || messages > 4 * apart {
                self.forced_cut_seq = forced_cut_seq;
                if !begins_turn && let Some(user_message) = self.turns.find_user_message()? {
                    self.push(user_message)?;
                    self.window.first = 1;
                }
                break;
            }
        }
        self.steps.reverse();
        let mut user_message = None;
        for (at, step) in self.steps.iter_mut().enumerate() {
            step.user_message = if step.round.begins_turn() { None } else { user_message };
            user_message = if step.round.is_user_message { Some(at) } else { step.user_message };
        }
        Ok((self.forced_cut_seq > 0).then(|| self.steps.len() - after - 1))
    }

    fn push(&mut self, mut round: Round) -> Result<Size, HistoryError> {
        if self.bounds.round_room.is_exceeded_by(&round) {
            self.shortener.shorten(self.turns, self.editor, &mut round, self.bounds.round_room)?;
        }
        let size = round.size;
        self.steps.push(Step { round, tokens: size.tokens, surplus: 0, reasoning: 0, user_message: None });
        Ok(size)
    }

    /// Frees the room of the task's files if the step at this position, or an older one, has displaced them.
    fn displace_task_files(&mut self, at: usize) {
        if self.last_seq(&self.steps[at].round.lines) >= self.bounds.displacement.seq {
            self.task_files = 0;
        }
    }

    /// Tokens of the system message and the pinned messages at the current step.
    fn pinned(&self) -> u64 {
        self.bounds.pinned + self.task_files
    }

    /// Adds the tokens of dropped reasoning back to the tool rounds, since earlier requests contained it.
    fn restore_reasoning(&mut self) {
        let history = self.turns.view.log.history;
        let mut precedes_result = false;
        for step in self.steps.iter_mut().rev() {
            let lines = &self.turns.lines[step.round.lines.clone()];
            precedes_result =
                !step.round.is_user_message && (precedes_result || lines[0].side == Side::Results);
            if precedes_result {
                let replies = lines.iter().filter(|line| line.side == Side::Assistant);
                step.reasoning =
                    replies.filter_map(|line| history.dropped_reasoning(line.seq)).map(u64::from).sum();
                step.tokens += step.reasoning;
            }
        }
    }

    /// Removes the reasoning of the turn before the user message at position `at`. `knows_window` is false up
    /// to a forced cut, where the window has no steps yet.
    fn drop_reasoning(&mut self, at: usize, knows_window: bool) {
        let turn = self.steps[..at].iter_mut().enumerate().rev();
        for (position, step) in turn.take_while(|(_, step)| !step.round.is_user_message) {
            let reasoning = std::mem::take(&mut step.reasoning);
            step.tokens -= reasoning;
            if knows_window && position >= self.window.first {
                self.window.tokens = self.window.tokens.saturating_sub(reasoning);
            }
        }
    }

    /// The newest step of a request that overflowed, and by how much the budget exceeded its limit.
    fn rejected_step(&self) -> Option<(usize, u64)> {
        let Overflow { after_seq, max_tokens } = self.bounds.overflow?;
        let count = self.steps.partition_point(|step| self.first_seq(&step.round.lines) <= after_seq);
        let limit = max_tokens.saturating_sub(self.bounds.reserved);
        Some((count.checked_sub(1)?, self.bounds.budget.saturating_sub(limit)))
    }

    /// Makes room for the `excess` of a request that overflowed, whose newest step is at this position.
    fn reject(&mut self, at: usize, excess: u64) -> Result<(), HistoryError> {
        self.window.billed_base = Some(self.window.base);
        self.window.base = excess.min(self.room_with_base().saturating_sub(1)).max(self.base_in_budget());
        if let Some(user_message) = self.steps[at].user_message {
            let room = self.bounds.round_room.minus(self.bounds.summaries + self.base_in_budget());
            let room = room.minus(self.steps[at].tokens.min(room.tokens / 2));
            let saved = self.shorten_to(user_message, room)?;
            self.window.tokens = self.window.tokens.saturating_sub(saved);
        }
        Ok(())
    }

    /// Shortens an arriving step that no cut could make room for.
    fn shorten(&mut self, at: usize) -> Result<(), HistoryError> {
        let staying = self.task_files + self.bounds.summaries + self.base_in_budget() + self.user_tokens(at);
        self.shorten_to(at, self.bounds.round_room.minus(staying)).map(drop)
    }

    /// Shortens a step if it exceeds `room`. Returns the tokens that this saves.
    #[inline]
    fn shorten_to(&mut self, at: usize, mut room: Room) -> Result<u64, HistoryError> {
        if room.tokens == u64::MAX {
            return Ok(0);
        }
        room.tokens = self.billed_inputs.rate.fitting(room.tokens);
        let step = &mut self.steps[at];
        let before = step.round.size.tokens;
        if !room.is_exceeded_by(&step.round)
            || self.shortener.shorten(self.turns, self.editor, &mut step.round, room)?.is_none()
        {
            return Ok(0);
        }
        let saved = before - step.round.size.tokens;
        step.tokens = step.tokens.saturating_sub(saved);
        self.smaller_rooms.insert(self.turns.lines[step.round.lines.end - 1].seq, room.tokens);
        Ok(saved)
    }

    /// Sets or clears [`Crowded`] for the step at position `at`. Only the billed base counts, because an
    /// overflow sets its own limit for the task. A base that exceeds the budget is probably wrong, and is
    /// ignored.
    fn note_crowding(&mut self, at: usize) {
        let base = self.window.billed_base.unwrap_or(self.window.base);
        self.window.crowded.take_if(|crowded| base < crowded.base / 2);
        if self.window.crowded.is_none()
            && (1..self.bounds.budget).contains(&base)
            && base + self.markers() + self.steps[at].tokens + self.user_tokens(at) > self.room_with_base()
        {
            self.window.crowded = Some(Crowded { seq: self.last_seq(&self.steps[at].round.lines), base });
        }
    }

    /// Tokens of the user message that stays with the step at this position.
    fn user_tokens(&self, at: usize) -> u64 {
        self.steps[at].user_message.map_or(0, |user_message| self.steps[user_message].tokens)
    }

    /// Tokens of the window, with the surplus that its next billed input is likely to add. The rate also
    /// stands in for billed inputs that were stale, or for other windows.
    fn predicted(&self) -> u64 {
        let rate = &self.billed_inputs.rate;
        let counted = self.window.tokens - self.window.surplus;
        let billed = self.window.surplus + rate.surplus_of(rate.unbilled.min(counted));
        counted + billed.max(rate.surplus_of(counted))
    }

    fn first_seq(&self, lines: &Range<usize>) -> u64 {
        self.turns.lines[lines.end - 1].seq
    }

    fn last_seq(&self, lines: &Range<usize>) -> u64 {
        self.turns.lines[lines.start].seq
    }

    /// Tokens that the steps of a window may have.
    fn room(&self) -> u64 {
        (self.room_with_base() - self.base_in_budget()).saturating_sub(self.markers())
    }

    fn markers(&self) -> u64 {
        self.window.cut_by.map_or(0, |_| self.bounds.markers)
    }

    fn room_with_base(&self) -> u64 {
        self.bounds.budget.saturating_sub(self.pinned() + self.bounds.summaries)
    }

    /// The base, or 0 if it is so large that no cut could make room for it. The budget cannot have been meant
    /// to cover such a base.
    fn base_in_budget(&self) -> u64 {
        if self.window.base < self.room_with_base() { self.window.base } else { 0 }
    }

    /// Updates the base and the surplus from the billed input of the reply at position `at`, if it has one.
    /// `knows_window` is false up to a forced cut, where the window before the reply is unknown.
    fn learn(&mut self, at: usize, knows_window: bool) -> Result<(), HistoryError> {
        let bounds = self.bounds;
        let lines = &self.turns.lines[self.steps[at].round.lines.clone()];
        if let Some(first) =
            bounds.first_billed_input.filter(|first| !self.window.has_base && first.seq <= lines[0].seq)
        {
            self.window.base = first.surplus;
            self.window.has_base = true;
        }
        let seq = lines[lines.len() - 1].seq;
        let Some(reply) = lines.iter().rfind(|line| line.is_billed) else { return Ok(()) };
        let hints = self.turns.events.get(reply.seq)?.hints;
        let tokens = hints.billed_for_messages(bounds.reserved).unwrap_or(0);
        // A surplus beyond the budget is judged by its size, since the billed input may be wrong.
        let receipt =
            hints.window().filter(|sent| tokens < u64::from(sent.tokens).saturating_add(bounds.budget));
        let billed_input = BilledInput { seq, tokens, receipt };
        // Without a receipt, the request is assumed to have been read after the message before the reply.
        let answered = at.checked_sub(1).map_or(seq, |before| self.last_seq(&self.steps[before].round.lines));
        let is_current = billed_input.receipt.is_some() || ChangedBy::Message(answered) > bounds.replaced_by;
        let limits_base =
            billed_input.receipt.is_some() || is_current && ChangedBy::Message(seq) > bounds.pins_changed_by;
        if limits_base {
            // Every billed input includes the base.
            let most =
                billed_input.surplus().unwrap_or(tokens.saturating_sub(self.pinned() + bounds.summaries));
            self.window.base = self.window.base.min(most);
            self.window.billed_base = None;
        }
        if bounds.messages_only {
            return Ok(());
        }
        if let Some((sent, surplus)) =
            billed_input.receipt.zip(self.billed_inputs.confirmed_surplus(billed_input))
            && !(knows_window && Receipt::count(self.messages_before(at)) >= { sent.messages })
        {
            // The request had messages that the replay lacks. Surplus that their text cannot explain may be
            // part of every request, so it becomes the base.
            self.window.base = surplus.saturating_sub(self.billed_inputs.rate.surplus_of(sent.tokens.into()));
        }
        let expected = (knows_window && is_current).then(|| self.expected(at));
        match self.billed_inputs.judge(billed_input, expected, bounds.budget) {
            Verdict::ReduceWithBase(tokens) if limits_base => {
                let left = self.reduce_surplus(tokens);
                self.window.base = self.window.base.saturating_sub(left);
            }
            Verdict::Reduce(tokens) | Verdict::ReduceWithBase(tokens) => _ = self.reduce_surplus(tokens),
            Verdict::Add { to_round, to_base } => {
                self.add_surplus(at - 1, to_round);
                self.window.base += to_base;
            }
            Verdict::Ignore => {}
        }
        Ok(())
    }

    /// The window before the step at this position.
    fn expected(&self, at: usize) -> Expected {
        let Window { tokens, surplus, base, .. } = self.window;
        let before = &self.steps[at - 1].round;
        let is_billed = self.turns.lines[before.lines.clone()].iter().any(|line| line.is_billed);
        Expected {
            counted: tokens - surplus,
            surplus,
            room: self.room(),
            pinned: self.pinned(),
            base,
            fixed: self.pinned() + self.bounds.summaries + self.markers(),
            reserved: self.bounds.reserved,
            messages: self.messages_before(at),
            ends_with_text: !before.is_listed,
            follows_unbilled_round: !before.is_user_message && !is_billed,
        }
    }

    fn messages_before(&self, at: usize) -> usize {
        let oldest = &self.steps[self.window.first];
        oldest.round.lines.end - self.steps[at - 1].round.lines.start
            + usize::from(oldest.user_message.is_some())
    }

    fn add_surplus(&mut self, at: usize, surplus: u64) {
        if surplus == 0 {
            return;
        }
        if self.steps[at].surplus == 0 {
            self.window.with_surplus.push(at);
        }
        self.steps[at].surplus += surplus;
        self.steps[at].tokens += surplus;
        self.window.surplus += surplus;
        self.window.tokens += surplus;
    }

    /// Removes up to `tokens` of surplus from the window, newest first. Returns the amount that it could not
    /// remove.
    fn reduce_surplus(&mut self, mut tokens: u64) -> u64 {
        while tokens > 0
            && let Some(&at) = self.window.with_surplus.last()
        {
            let step = &mut self.steps[at];
            let taken = step.surplus.min(tokens);
            step.surplus -= taken;
            step.tokens -= taken;
            tokens -= taken;
            self.window.tokens -= taken;
            self.window.surplus -= taken;
            if step.surplus == 0 {
                self.window.with_surplus.pop();
            }
        }
        tokens
    }

    /// The positions that the newest user message may refer to: from the preceding reply up to that message.
    fn referred_to(&self, newest: usize) -> Range<usize> {
        let step = &self.steps[newest];
        let Some(user_message) = step.user_message.or(step.round.is_user_message.then_some(newest)) else {
            return 0..0;
        };
        let reply = self.steps[..user_message].iter().rposition(|step| !step.round.is_user_message);
        reply.map_or(0..0, |reply| reply..user_message)
    }

    /// Cuts the window that ends with the step at this position.
    fn cut_at(&mut self, newest: usize) -> Result<(), HistoryError> {
        self.window.cut_by = Some(newest);
        self.window.is_cut_by_overflow = self.window.billed_base.is_some_and(|base| base < self.window.base);
        let required = self.steps[newest].tokens + self.user_tokens(newest);
        let left = self
            .room()
            .saturating_sub(required + self.billed_inputs.rate.surplus_of(self.steps[newest].tokens));
        let referred_to = self.referred_to(newest);
        let most_for_reply = required + self.billed_inputs.rate.fitting(left);
        let older = left as f64 * self.bounds.cut_to;
        let most = required + older as u64;
        let most_whole = required + (older * WHOLE_SHARE) as u64;
        let mut first = newest;
        let mut first_whole = newest;
        let mut tokens = self.steps[newest].tokens;
        for at in (self.window.first..newest).rev() {
            let others = tokens + self.user_tokens(at);
            if at >= self.window.first_whole {
                if first_whole == at + 1 && others + self.steps[at].tokens <= most_whole {
                    first_whole = at;
                } else {
                    self.clear(at)?;
                }
            }
            if others + self.steps[at].tokens > if referred_to.contains(&at) { most_for_reply } else { most }
            {
                break;
            }
            first = at;
            tokens += self.steps[at].tokens;
        }
        let tokens = tokens + self.user_tokens(first);
        let steps = &self.steps;
        let user_message = self.steps[first].user_message;
        let window = &mut self.window;
        window
            .with_surplus
            .retain(|at| (*at >= first || Some(*at) == user_message) && steps[*at].surplus > 0);
        window.first = first;
        window.first_whole = first_whole;
        self.billed_inputs.cut_tokens += window.tokens.saturating_sub(tokens);
        let surplus = window.with_surplus.iter().map(|at| steps[*at].surplus).sum();
        self.billed_inputs.cut_surplus += window.surplus.saturating_sub(surplus);
        window.surplus = surplus;
        window.tokens = tokens;
        Ok(())
    }

    /// Clears the tool results of a step. If that saves tokens, the step's surplus is removed too.
    fn clear(&mut self, at: usize) -> Result<(), HistoryError> {
        let mut tokens = 0;
        let mut saved = 0;
        for position in self.steps[at].round.lines.clone() {
            let line = self.turns.lines[position];
            if line.is_listed && !self.turns.discounts.pinned.contains(line.seq) {
                let meta = self.turns.events.get(line.seq)?;
                let of_line = saved_by_clearing(meta);
                saved += u64::from(of_line);
                tokens += u64::from(meta.token_count.saturating_sub(of_line));
            } else {
                tokens += u64::from(line.tokens);
            }
        }
        if saved > 0 {
            self.steps[at].tokens = tokens + self.steps[at].reasoning;
            self.steps[at].surplus = 0;
        }
        Ok(())
    }

    fn finish(self) -> AutoCut {
        let Window { first, first_whole, cut_by, base, billed_base, surplus, .. } = self.window;
        let billed_base = billed_base.unwrap_or(base);
        let seq_of = |at: usize| self.first_seq(&self.steps[at].round.lines);
        let cut = cut_by.map_or(StableCut::default(), |newest| StableCut {
            seq: seq_of(first),
            moved_by: ChangedBy::Message(
                self.last_seq(&self.steps[newest].round.lines).max(self.forced_cut_seq),
            ),
            reason: Some(self.bounds.reason),
        });
        AutoCut {
            cut,
            is_by_overflow: self.window.is_cut_by_overflow,
            cleared_before: cut_by.map_or(0, |_| seq_of(first_whole)),
            learned: Learned { surplus: billed_base + surplus, billed_seq: self.billed_inputs.matching_seq },
            in_budget: self.base_in_budget() + surplus,
            crowded: self.window.crowded,
            smaller_rooms: self.smaller_rooms.into_iter().collect(),
        }
    }
}
