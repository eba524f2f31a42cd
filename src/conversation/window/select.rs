//! Chooses what a window holds, within its bounds of tokens and live messages.
//!
//! It takes, in this order, whatever fits:
//!
//! 1. pinned messages, the newest user message, and the leading system message. Only the budget
//!    can keep them out, not the policy.
//! 2. the newest round: the reply, or what the model has to continue. Again, only the budget can keep it
//!    out.
//! 3. the summaries, newest first. One that begins the transcript with a system message comes first.
//! 4. the finished rounds of the newest turn, then older turns, each as a whole. Both from the newest back.
//!    The first one that does not fit ends the window.
//!
//! In a request, what is shown of an open turn must begin with signed reasoning if the turn does. Older
//! models of Claude reject it otherwise, and without interleaved thinking they think only before their first
//! calls. So if need be, the first round of the turn comes before the summaries. Other windows have no signed
//! reasoning of finished rounds, so it would not help there.
//!
//! A round that cannot fit alongside the system message and the pinned messages is shortened (`oversized`).
//! The last round of a turn must also fit alongside its user message.
//!
//! Anything else that would not even fit into an empty window is skipped. If it is an older turn, its
//! user message and its final reply are tried without the rounds between them. After [`SKIPPED_MAX`] the
//! window ends, so that a tiny budget does not lead through the whole log.

use super::edits::{Editor, RoundPosition};
use super::oversized::{Room, Shortener};
use super::rules::Rules;
use super::selection::{Caps, Choice, Fit, SKIPPED_MAX, Selection, Size};
use super::stable_prefix::StableCut;
use super::summaries::PlannedSummary;
use super::turns::{Line, Round, Turns};
use super::{ChangedBy, OverBudget, PlanError, PlannedMessage, Reason};
use crate::messages::side::Side;
use crate::policy::Behaviour;
use crate::record::runs::HistoryError;

/// Makes a selection. Reads the log backwards.
pub(super) struct Selector<'s, 'a> {
    pub(super) turns: &'s mut Turns<'a>,
    pub(super) editor: &'s mut Editor<'a>,
    pub(super) shortener: &'s mut Shortener,
    /// The room that the system message and the pinned messages leave for a round.
    pub(super) room: Room,
    /// See [`AutoCut::smaller_rooms`](super::auto::AutoCut::smaller_rooms).
    pub(super) smaller_rooms: &'s [(u64, u64)],
    pub(super) summaries: &'s [PlannedSummary],
    /// The system message that begins the transcript.
    pub(super) system: Option<&'s PlannedMessage>,
    /// Where the window is cut, if it keeps its beginning (`cut_to`, `auto`).
    pub(super) stable_cut: Option<StableCut>,
    pub(super) behaviour: Behaviour,
    pub(super) rules: &'a Rules<'a>,
    pub(super) selection: Selection,
}

impl Selector<'_, '_> {
    pub(super) fn select(mut self) -> Result<Selection, PlanError> {
        self.choose_all()?;
        self.check_messages()?;
        Ok(self.selection)
    }

    fn choose_all(&mut self) -> Result<(), PlanError> {
        let pinned = self.turns.discounts.pinned;
        self.selection.take(Size { tokens: pinned.tokens, messages: 0 });
        self.selection.over_budget = pinned.over_budget;
        // A new pinned message takes room from everything before it.
        self.selection.dropped_by = pinned.changed_by;
        let Some(mut newest) = self.turns.next_round()? else {
            self.choose_system();
            self.choose_summaries();
            return Ok(());
        };
        let is_open = !newest.is_user_message && Editor::is_open(self.turns, &newest)?;
        self.edit(&mut newest, true, is_open)?;
        if self.stable_cut.is_none() {
            self.turns.skip_by(self.rules);
        }
        let (finished, mut user_message) = self.read_turn(&newest)?;
        if let Some(user_message) = user_message.as_mut()
            && !newest.is_user_message
        {
            self.shorten_pair(&mut newest, user_message)?;
        }
        // Claude treats all tool rounds since the user message as one turn. Older models require that turn's
        // reasoning, and newer models reject it if anything before it has changed. The model is known only
        // for a request or if the query names it, so other windows keep only the reasoning of the newest
        // round.
        let knows_model = self.editor.for_request || self.editor.is_stored_for_claude;
        let first = if is_open && knows_model { finished.last() } else { None };
        if is_open {
            self.selection.open = newest.lines.start..first.unwrap_or(&newest).lines.end;
        }
        let user_message_fits = self.choose_user_message(user_message.as_ref());
        self.choose_system();
        let goes_on = !user_message_fits || newest.is_user_message || self.choose_newest(&newest, is_open);
        if let Some(user_message) = user_message.as_ref()
            && !user_message_fits
        {
            self.choose_summaries();
            self.selection.mark_turn(&newest, user_message, Reason::ExceedsBudget);
        } else if !goes_on {
            self.choose_summaries();
            return Ok(());
        } else if !self.choose_finished(&newest, &finished, user_message.as_ref().and(first)) {
            return Ok(());
        }
        self.choose_turns()
    }

    /// Reads the newest turn. Returns its finished rounds, newest first, and its user message. Once more
    /// rounds were read than can fit, skips ahead to the turn's first round.
    fn read_turn(&mut self, newest: &Round) -> Result<(Vec<Round>, Option<Round>), PlanError> {
        let mut finished = Vec::new();
        if newest.begins_turn() {
            return Ok((finished, newest.is_user_message.then(|| newest.clone())));
        }
        let mut read = Size::default();
        let mut too_large = 0;
        let mut has_skipped = false;
        while let Some(mut round) = self.turns.next_round()? {
            self.edit(&mut round, false, false)?;
            if round.is_user_message {
                self.join_first_rounds(&mut finished);
                return Ok((finished, Some(round)));
            }
            let is_first = round.is_first;
            let is_cut_off = self.is_cut_from_turn(&round);
            match self.selection.room(round.size) {
                Fit::Never(_) => too_large += 1,
                Fit::Enough | Fit::TooLittle(_) => read = read.plus(round.size),
            }
            finished.push(round);
            if is_first {
                break;
            }
            if !has_skipped && (is_cut_off || self.is_beyond_caps(read) || too_large >= SKIPPED_MAX) {
                has_skipped = self.turns.skip_to_first_round()?;
                if !has_skipped {
                    break;
                }
            }
        }
        Ok((finished, None))
    }

    /// Merges a system message or late result that directly follows the user message into the assistant's
    /// first round. They are kept or left out together, since the turn must begin with that round's
    /// reasoning.
    fn join_first_rounds(&self, finished: &mut Vec<Round>) {
        let is_spoken = |line: &Line| line.side == Side::Assistant;
        if let [.., first, before] = &mut finished[..]
            && !self.turns.lines[before.lines.clone()].iter().any(is_spoken)
        {
            first.lines.end = before.lines.end;
            first.size = first.size.plus(before.size);
            finished.pop();
        }
    }

    fn is_beyond_caps(&self, size: Size) -> bool {
        let Caps { budget, max_tokens, limit, messages_max } = self.selection.caps;
        size.tokens > budget.min(max_tokens) || size.messages > limit.min(messages_max)
    }

    /// Edits the messages of a round.
    fn edit(&mut self, round: &mut Round, is_newest: bool, is_open: bool) -> Result<(), HistoryError> {
        if round.is_listed || self.rules.skips_text {
            self.edit_parts(round, is_newest, is_open)?;
            let lines = self.turns.lines[round.lines.clone()].iter();
            let left = lines.filter(|line| !self.editor.is_emptied(line));
            round.size = left.map(Line::size).fold(Size::default(), Size::plus);
        }
        self.shorten(round, self.room)?;
        match smaller_room(self.smaller_rooms, &self.turns.lines[round.lines.end - 1]) {
            Some(tokens) => self.shorten(round, Room { tokens, ..self.room }),
            None => Ok(()),
        }
    }

    /// Shortens the last round of a turn so that it fits alongside its user message. If that cannot be
    /// enough, shortens the user message.
    fn shorten_pair(&mut self, last: &mut Round, user_message: &mut Round) -> Result<(), HistoryError> {
        self.shorten(last, self.room.minus(user_message.size.tokens))?;
        if self.room.minus(last.size.tokens).is_exceeded_by(user_message) {
            self.shorten(user_message, self.room.minus(last.size.tokens.min(self.room.tokens / 2)))?;
            self.shorten(last, self.room.minus(user_message.size.tokens))?;
            // A call that has yet to run may need more than half of the room.
            self.shorten(user_message, self.room.minus(last.size.tokens))?;
            self.selection.dropped_by = ChangedBy::Newest;
        }
        Ok(())
    }

    /// Shortens a round if it exceeds `room`.
    #[inline]
    fn shorten(&mut self, round: &mut Round, room: Room) -> Result<(), HistoryError> {
        if !room.is_exceeded_by(round) {
            return Ok(());
        }
        let Some(oldest) = self.shortener.shorten(self.turns, self.editor, round, room)? else {
            return Ok(());
        };
        // Each message that joins a round after a result reduces the tokens that the result may keep.
        let newest = round.lines.start;
        let changed_by = if self.editor.interrupted.iter().any(|(position, _)| round.lines.contains(position))
        {
            self.next_after(round)
        } else if oldest > newest {
            ChangedBy::Message(self.turns.lines[newest].seq)
        } else {
            ChangedBy::Nothing
        };
        self.selection.shortened_by.add(changed_by);
        Ok(())
    }

    /// The message after a round. The newest round may change whenever a message arrives.
    fn next_after(&self, round: &Round) -> ChangedBy {
        let next = round.lines.start.checked_sub(1);
        next.map_or(ChangedBy::Newest, |next| ChangedBy::Message(self.turns.lines[next].seq))
    }

    fn edit_parts(&mut self, round: &Round, is_newest: bool, is_open: bool) -> Result<(), HistoryError> {
        let newer = round.lines.start.checked_sub(1).map(|newer| self.turns.lines[newer]);
        let is_cut_off =
            self.turns.lines[round.lines.start].stretch != newer.map_or(0, |newer| newer.stretch);
        let is_ruled = match &self.stable_cut {
            _ if is_open => false,
            // The rules apply only to rounds that were finished when the cut last moved. Otherwise the
            // beginning would change.
            Some(cut) => self.next_after(round) <= cut.moved_by,
            None => true,
        };
        let edits = self.editor.edits.len();
        let round_position = RoundPosition { is_newest: is_newest && !is_cut_off, is_cut_off, is_ruled };
        self.editor.edit(self.turns, round, round_position)?;
        // A round is edited when the next one begins.
        let changed_by = self.next_after(round);
        self.editor.edits[edits..].iter_mut().for_each(|edited| edited.changed_by = changed_by);
        Ok(())
    }

    /// Takes the newest user message, if it fits the budget. Returns whether it did. True if there is no
    /// user message.
    fn choose_user_message(&mut self, user_message: Option<&Round>) -> bool {
        let Some(user_message) = user_message else { return true };
        let size = user_message.size;
        let is_in = self.selection.taken.tokens + size.tokens <= self.selection.caps.budget;
        if is_in {
            self.selection.take(size);
            self.selection.mark(user_message, Choice::In);
        } else {
            self.selection.leave(Reason::ExceedsBudget);
            self.selection.mark(user_message, Choice::Out(Reason::ExceedsBudget));
            self.exceed(user_message);
        }
        is_in
    }

    /// Notes the largest message of a round that must be in the window and does not fit.
    fn exceed(&mut self, round: &Round) {
        let largest = self.turns.lines[round.lines.clone()].iter().max_by_key(|line| line.tokens);
        let largest = largest.map(|line| OverBudget {
            seq: line.seq,
            token_count: line.tokens,
            budget_tokens: self.selection.caps.budget,
        });
        self.selection.over_budget = self.selection.over_budget.or(largest);
        self.selection.dropped_by = ChangedBy::Newest;
    }

    fn choose_system(&mut self) {
        let Some(&PlannedMessage { seq, token_count, .. }) = self.system else { return };
        let size = Size { tokens: token_count.into(), messages: 1 };
        let selection = &mut self.selection;
        if selection.taken.tokens + size.tokens <= selection.caps.budget {
            selection.take(size);
            selection.system = Choice::In;
            return;
        }
        let reason =
            if size.tokens > selection.caps.budget { Reason::ExceedsBudget } else { Reason::OverBudget };
        selection.system = Choice::Out(reason);
        selection.leave(reason);
        let budget_tokens = selection.caps.budget;
        let over = OverBudget { seq, token_count, budget_tokens };
        selection.over_budget = selection.over_budget.or(Some(over));
        selection.dropped_by = ChangedBy::Newest;
    }

    /// Takes the newest round, if it fits the budget. Returns whether the window may contain anything older.
    fn choose_newest(&mut self, newest: &Round, is_open: bool) -> bool {
        let size = newest.size;
        let budget = self.selection.caps.budget;
        if self.selection.taken.tokens + size.tokens <= budget {
            self.selection.take(size);
            self.selection.mark(newest, Choice::In);
            return true;
        }
        let reason = if size.tokens > budget { Reason::ExceedsBudget } else { Reason::OverBudget };
        self.selection.leave(reason);
        self.selection.mark(newest, Choice::Out(reason));
        if is_open || self.editor.for_request {
            self.exceed(newest);
        }
        self.selection.dropped_by = ChangedBy::Newest;
        if reason == Reason::OverBudget {
            self.selection.cut = Some(reason);
        }
        reason == Reason::ExceedsBudget
    }

    fn choose_summaries(&mut self) {
        self.selection.before_summaries = self.selection.taken.tokens;
        let leads = self.summaries.first().is_some_and(|first| first.leads);
        let newest_first = (0..self.summaries.len()).rev();
        for index in (0..usize::from(leads)).chain(newest_first) {
            if self.selection.summaries[index] != Choice::Open {
                continue;
            }
            let size = Size { tokens: self.summaries[index].tokens, messages: 0 };
            self.selection.summaries[index] = match self.selection.room(size) {
                Fit::Enough => {
                    self.selection.take(size);
                    Choice::In
                }
                Fit::TooLittle(reason) | Fit::Never(reason) => {
                    self.selection.leave(reason);
                    self.selection.dropped_by = ChangedBy::Newest;
                    Choice::Out(reason)
                }
            };
        }
    }

    /// Takes the summaries and the finished rounds of the newest turn. `first` is the turn's first round, if
    /// its signed reasoning may be needed. Returns whether the window may contain anything older.
    fn choose_finished(&mut self, newest: &Round, finished: &[Round], first: Option<&Round>) -> bool {
        let first = first.filter(|first| self.has_signed(first));
        let before = first.map(|first| (first, self.selection.clone()));
        self.choose_summaries();
        let goes_on = self.choose_rounds(finished);
        let Some((first, before)) = before.filter(|_| !self.begins_signed(newest, finished)) else {
            return goes_on;
        };
        let size = first.size;
        let fits = before.taken.tokens + size.tokens <= before.caps.budget;
        if fits {
            self.selection = before;
            self.selection.take(size);
            self.selection.mark(first, Choice::In);
            self.choose_summaries();
            self.choose_rounds(&finished[..finished.len() - 1]);
        }
        if !fits || self.stable_cut.is_none() {
            // It is not known whether the window before this one needed the first round, too.
            self.selection.dropped_by = ChangedBy::Newest;
        }
        self.selection.cut.is_none()
    }

    /// Whether what is shown of the newest turn, after its user message, begins with signed reasoning.
    fn begins_signed(&self, newest: &Round, finished: &[Round]) -> bool {
        let is_shown = |round: &&Round| self.selection.has(round.lines.start) && round.size.messages > 0;
        self.has_signed(finished.iter().rev().find(is_shown).unwrap_or(newest))
    }

    fn has_signed(&self, round: &Round) -> bool {
        self.editor.signed.iter().any(|position| round.lines.contains(position))
    }

    /// Takes the finished rounds of a turn. Returns whether the window may contain anything older.
    fn choose_rounds(&mut self, finished: &[Round]) -> bool {
        finished.iter().all(|round| self.choose(round))
    }

    /// Takes a round if it fits. Returns whether the window may contain anything older.
    fn choose(&mut self, round: &Round) -> bool {
        if self.is_before_stable_cut(round) {
            return false;
        }
        match self.selection.room(round.size) {
            Fit::Enough => {
                self.selection.take(round.size);
                self.selection.mark(round, Choice::In);
            }
            Fit::Never(reason) => {
                self.selection.leave(reason);
                self.selection.mark(round, Choice::Out(reason));
                self.drop_after(round);
                return self.selection.skip(reason);
            }
            Fit::TooLittle(reason) => {
                self.end(reason, round.size, round);
                return false;
            }
        }
        true
    }

    /// Records that a round or turn was shown until the next message arrived. `newest` is its newest round.
    fn drop_after(&mut self, newest: &Round) {
        self.selection.dropped_by.add(self.next_after(newest));
    }

    fn is_before_stable_cut(&mut self, round: &Round) -> bool {
        let oldest = self.turns.lines[round.lines.end - 1].seq;
        let Some(reason) = self.stable_cut.filter(|cut| oldest < cut.seq).and_then(|cut| cut.reason) else {
            return false;
        };
        self.selection.leave(reason);
        self.selection.cut = Some(reason);
        true
    }

    /// Whether a round lies before a cut that may divide its turn.
    fn is_cut_from_turn(&self, round: &Round) -> bool {
        let oldest = self.turns.lines[round.lines.end - 1].seq;
        self.behaviour.divides_turns && self.stable_cut.is_some_and(|cut| oldest < cut.seq)
    }

    /// Ends the window with the turn that the cut divides: its user message, and the `rounds` after the cut.
    /// `before` is the last round before the cut.
    fn choose_divided(&mut self, rounds: &[Round], before: Round) -> Result<(), HistoryError> {
        self.is_before_stable_cut(&before);
        let (Some(newest), Some(oldest)) = (rounds.first(), rounds.last()) else { return Ok(()) };
        let mut user_message = match before {
            _ if before.is_user_message => Some(before),
            _ if before.is_first => None,
            _ => self.turns.find_user_message()?,
        };
        if let Some(user_message) = &mut user_message {
            self.edit(user_message, false, false)?;
            let line = self.turns.lines[user_message.lines.start];
            let first = self.turns.first_round_after(&line)?;
            if first.is_signed
                && first.last_seq < self.turns.lines[oldest.lines.start].seq
                && !self.has_signed(oldest)
            {
                // While the turn was open, requests had its first round too.
                self.drop_after(newest);
            }
        }
        let all = || rounds.iter().chain(&user_message);
        let size = all().map(|round| round.size).fold(Size::default(), Size::plus);
        match self.selection.room(size) {
            Fit::Enough => {
                self.selection.take(size);
                all().for_each(|round| self.selection.mark(round, Choice::In));
            }
            Fit::TooLittle(reason) | Fit::Never(reason) => self.end(reason, size, newest),
        }
        Ok(())
    }

    /// Ends the window before something that does not fit. `newest` is its newest round.
    fn end(&mut self, reason: Reason, beyond: Size, newest: &Round) {
        self.selection.leave(reason);
        self.selection.cut = Some(reason);
        self.selection.beyond = beyond;
        self.selection.beyond_at = newest.lines.start;
        if self.stable_cut.is_some() {
            // The stable cut kept more than fits, so the window's beginning may move with any message.
            self.selection.dropped_by = ChangedBy::Newest;
        }
    }

    fn check_messages(&self) -> Result<(), PlanError> {
        let max = self.selection.caps.messages_max;
        if self.selection.taken.messages > max { Err(PlanError::TooManyMessages { max }) } else { Ok(()) }
    }

    fn choose_turns(&mut self) -> Result<(), PlanError> {
        let mut turn = Vec::new();
        loop {
            self.check_messages()?;
            self.choose_regular()?;
            turn.clear();
            let mut size = Size::default();
            let mut is_whole = true;
            while let Some(mut round) = self.turns.next_round()? {
                if self.is_cut_from_turn(&round) {
                    return Ok(self.choose_divided(&turn, round)?);
                }
                self.edit(&mut round, false, false)?;
                size = size.plus(round.size);
                let begins = round.begins_turn();
                turn.push(round);
                if begins {
                    break;
                }
                if matches!(self.selection.room(size), Fit::Never(_)) {
                    is_whole = false;
                    if let Some(mut user_message) = self.turns.find_user_message()? {
                        self.edit(&mut user_message, false, false)?;
                        turn.push(user_message);
                    }
                    break;
                }
            }
            if let [last, .., user_message] = &mut turn[..]
                && user_message.is_user_message
            {
                let before = last.size;
                self.shorten(last, self.room.minus(user_message.size.tokens))?;
                if is_whole {
                    size = size.minus(before).plus(last.size);
                }
            }
            let Some(oldest) = turn.last() else { return Ok(()) };
            if !oldest.is_user_message {
                // There is no user message, so each of these rounds is taken or left out separately.
                if !self.choose_rounds(&turn) {
                    return Ok(());
                }
                continue;
            }
            if self.is_before_stable_cut(oldest) {
                return Ok(());
            }
            match self.selection.room(size) {
                Fit::Enough => {
                    self.selection.take(size);
                    self.selection.mark_lines(turn[0].lines.start..oldest.lines.end, Choice::In);
                }
                Fit::TooLittle(reason) => {
                    self.end(reason, size, &turn[0]);
                    return Ok(());
                }
                Fit::Never(reason) => {
                    if !self.choose_ends(&turn, reason) {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Takes the next turns in one pass, as long as they fit and nothing edits or shortens them. That holds
    /// for most of a window.
    fn choose_regular(&mut self) -> Result<(), HistoryError> {
        let caps = self.selection.caps;
        let most = Size { tokens: caps.tokens(), messages: caps.limit.min(caps.messages_max) };
        let mut room = most.minus(self.selection.taken);
        room.tokens = room.tokens.min(self.room.tokens);
        if room.tokens == 0 || self.rules.skips_text {
            return Ok(());
        }
        let cut = self.stable_cut.map_or(0, |cut| cut.seq);
        let keeps_parts = self.rules.keep_all();
        let is_whole = |line: &Line| smaller_room(self.smaller_rooms, line).is_none();
        let wanted = |line: &Line| line.seq >= cut && (keeps_parts || !line.is_listed) && is_whole(line);
        let (lines, size) = self.turns.pass_regular(room, wanted)?;
        self.selection.take(size);
        self.selection.mark_lines(lines, Choice::In);
        Ok(())
    }

    /// Takes the user message and the final reply of a turn that is too large for any window. Returns whether
    /// the window may contain anything older.
    fn choose_ends(&mut self, turn: &[Round], reason: Reason) -> bool {
        self.selection.leave(reason);
        self.selection.mark_turn(&turn[0], &turn[turn.len() - 1], reason);
        self.drop_after(&turn[0]);
        let (reply, user_message) = match turn {
            [reply, .., user_message] if user_message.is_user_message => (reply, user_message),
            _ => return self.selection.skip(reason),
        };
        let size = reply.size.plus(user_message.size);
        match self.selection.room(size) {
            Fit::Never(_) => self.selection.skip(reason),
            Fit::TooLittle(reason) => {
                self.end(reason, size, reply);
                false
            }
            Fit::Enough => {
                self.selection.take(size);
                self.selection.mark(reply, Choice::In);
                self.selection.mark(user_message, Choice::In);
                true
            }
        }
    }
}

/// The room of the round that begins with this line, if it is among `rooms`.
#[inline]
fn smaller_room(rooms: &[(u64, u64)], first: &Line) -> Option<u64> {
    rooms.binary_search_by_key(&first.seq, |(seq, _)| *seq).ok().map(|at| rooms[at].1)
}
