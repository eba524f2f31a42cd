//! What a window holds while it is chosen, and since when nothing that it shows has changed.

use std::ops::Range;

use super::edits::Editor;
use super::stable_prefix::StableCut;
use super::turns::{Line, Round, Turns};
use super::{ChangedBy, OverBudget, Reason};
use crate::policy::Behaviour;

/// Maximum number of rounds and turns that are skipped because they are too large for any window.
pub(crate) const SKIPPED_MAX: u32 = 16;

/// The bounds of a window.
#[derive(Clone, Copy)]
pub(super) struct Caps {
    pub(super) budget: u64,
    /// Maximum number of tokens by the policy. `u64::MAX` if only the budget counts.
    pub(super) max_tokens: u64,
    /// Maximum number of live messages by the policy.
    pub(super) limit: u64,
    /// Maximum number of live messages that the server allows. A window with more is rejected.
    pub(super) messages_max: u64,
}

impl Caps {
    /// Maximum number of tokens by both the budget and the policy.
    pub(super) fn tokens(&self) -> u64 {
        self.budget.min(self.max_tokens)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Choice {
    /// Not decided yet. Whatever is still undecided when the selection ends is older than the cut.
    Open,
    In,
    Out(Reason),
}

/// Size of something that is taken or left as a whole.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Size {
    pub(super) tokens: u64,
    pub(super) messages: u64,
}

impl Size {
    pub(super) fn plus(self, other: Size) -> Size {
        Size { tokens: self.tokens + other.tokens, messages: self.messages + other.messages }
    }

    pub(super) fn minus(self, other: Size) -> Size {
        Size {
            tokens: self.tokens.saturating_sub(other.tokens),
            messages: self.messages.saturating_sub(other.messages),
        }
    }
}

/// What a window holds.
#[derive(Clone)]
pub(super) struct Selection {
    pub(super) caps: Caps,
    pub(super) taken: Size,
    pub(super) system: Choice,
    pub(super) summaries: Vec<Choice>,
    /// The choice for each line that was read.
    pub(super) lines: Vec<Choice>,
    /// Why everything older is left out. `None` if the whole log was looked at.
    pub(super) cut: Option<Reason>,
    /// Size of what did not fit when the window ended.
    pub(super) beyond: Size,
    /// Position of the newest line of the round or turn that did not fit. Every newer line was appended
    /// later.
    pub(super) beyond_at: usize,
    /// How many rounds and turns were skipped as too large for any window.
    skipped: u32,
    /// Whether anything is left out because of the budget.
    pub(super) forced: bool,
    /// Whether anything is left out because of the policy's `limit`.
    pub(super) is_over_limit: bool,
    /// Tokens that were taken before the summaries were chosen.
    pub(super) before_summaries: u64,
    pub(super) over_budget: Option<OverBudget>,
    /// What last removed something that was shown, other than by moving the cut.
    pub(super) dropped_by: ChangedBy,
    /// What may last have changed how far an earlier result is shortened.
    pub(super) shortened_by: ChangedBy,
    /// Positions of the lines that keep their signed reasoning, because the model has to continue them. Empty
    /// if it has nothing to continue.
    pub(super) open: Range<usize>,
    /// The seqs of the replies with reasoning in the open turn, newest first. Empty unless the model requires
    /// that turn to begin with reasoning.
    pub(super) needed_reasoning: Vec<u64>,
}

/// Whether something can be taken.
pub(super) enum Fit {
    Enough,
    TooLittle(Reason),
    /// The round or turn would not even fit into an empty window.
    Never(Reason),
}

impl Selection {
    /// `expected` is the number of lines for which memory is reserved.
    pub(super) fn new(caps: Caps, summaries: usize, expected: usize) -> Selection {
        Selection {
            caps,
            taken: Size::default(),
            system: Choice::Open,
            summaries: vec![Choice::Open; summaries],
            lines: vec![Choice::Open; expected],
            cut: None,
            beyond: Size::default(),
            beyond_at: 0,
            skipped: 0,
            forced: false,
            is_over_limit: false,
            before_summaries: 0,
            over_budget: None,
            dropped_by: ChangedBy::Nothing,
            shortened_by: ChangedBy::Nothing,
            open: 0..0,
            needed_reasoning: Vec::new(),
        }
    }

    /// Whether the line at this position is in the window.
    pub(super) fn has(&self, position: usize) -> bool {
        self.lines.get(position) == Some(&Choice::In)
    }

    /// What last removed or changed something that was shown.
    pub(super) fn changed_by(
        &self,
        turns: &Turns<'_>,
        editor: &Editor<'_>,
        stable_cut: Option<StableCut>,
        behaviour: Behaviour,
    ) -> ChangedBy {
        let cut_by = stable_cut.map_or_else(|| self.cut_by(turns, editor), |cut| cut.moved_by);
        let edited_by = if behaviour.edits_at_cuts { cut_by } else { self.edited_by(turns, editor) };
        self.dropped_by.max(cut_by).max(edited_by)
    }

    /// The newest result in the window that came after the user spoke in its round. Until it came, its call
    /// was shown as interrupted. Nothing before the call has changed, so reasoning there stays valid.
    pub(super) fn resolved_by(&self, editor: &Editor<'_>) -> ChangedBy {
        let taken = editor.resumed.iter().filter(|(position, _)| self.has(*position));
        taken.map(|(_, seq)| ChangedBy::Message(*seq)).max().unwrap_or_default()
    }

    /// What last changed how something in the window is shown.
    fn edited_by(&self, turns: &Turns<'_>, editor: &Editor<'_>) -> ChangedBy {
        let taken = turns.lines.iter().zip(&self.lines).filter(|(_, choice)| **choice == Choice::In);
        let newest_edit = taken.map(|(line, _)| line.edit).find(|edit| *edit != Line::WHOLE);
        newest_edit.map_or(ChangedBy::Nothing, |edit| editor.edits[edit as usize].changed_by)
    }

    /// The message whose arrival moved the cut to its position, by leaving no room for the round or turn
    /// before the cut.
    fn cut_by(&self, turns: &Turns<'_>, editor: &Editor<'_>) -> ChangedBy {
        if self.cut.is_none() {
            return ChangedBy::Nothing;
        }
        let Caps { budget, max_tokens, limit, .. } = self.caps;
        // While a call waits for its result, it takes fewer tokens than after it was interrupted.
        let interrupted = editor.interrupted.iter().filter(|(position, _)| self.has(*position));
        let tokens_max =
            interrupted.fold(budget.min(max_tokens), |sum, (_, more)| sum.saturating_add((*more).into()));
        let mut then = self.taken.plus(self.beyond);
        let mut moved_by = ChangedBy::Newest;
        let newer = turns.lines[..self.beyond_at].iter().zip(&self.lines);
        for (line, _) in newer.filter(|(_, choice)| **choice == Choice::In) {
            if then.tokens <= tokens_max && then.messages <= limit {
                break;
            }
            moved_by = ChangedBy::Message(line.seq);
            then.tokens = then.tokens.saturating_sub(line.tokens.into());
            then.messages = then.messages.saturating_sub(1);
        }
        moved_by
    }

    pub(super) fn room(&self, size: Size) -> Fit {
        let Caps { budget, max_tokens, limit, .. } = self.caps;
        let tokens = self.taken.tokens.saturating_add(size.tokens);
        if size.tokens > budget {
            Fit::Never(Reason::ExceedsBudget)
        } else if size.tokens > max_tokens {
            Fit::Never(Reason::OverMaxTokens)
        } else if size.messages > limit {
            Fit::Never(Reason::OverLimit)
        } else if self.taken.messages + size.messages > limit {
            Fit::TooLittle(Reason::OverLimit)
        } else if tokens > budget {
            Fit::TooLittle(Reason::OverBudget)
        } else if tokens > max_tokens {
            Fit::TooLittle(Reason::OverMaxTokens)
        } else {
            Fit::Enough
        }
    }

    /// Notes that something is left out, and why.
    pub(super) fn leave(&mut self, reason: Reason) {
        self.forced |= matches!(reason, Reason::OverBudget | Reason::ExceedsBudget);
        self.is_over_limit |= reason == Reason::OverLimit;
    }

    /// Tokens that summaries may have together.
    pub(super) fn room_for_summaries(&self) -> u64 {
        self.caps.tokens().saturating_sub(self.before_summaries)
    }

    /// Skips something that is too large for any window. Returns whether the window may contain anything
    /// older.
    pub(super) fn skip(&mut self, reason: Reason) -> bool {
        self.skipped += 1;
        let goes_on = self.skipped < SKIPPED_MAX;
        if !goes_on {
            let is_by_budget = reason == Reason::ExceedsBudget;
            self.cut = Some(if is_by_budget { Reason::OverBudget } else { reason });
        }
        goes_on
    }

    pub(super) fn take(&mut self, size: Size) {
        self.taken = self.taken.plus(size);
    }

    pub(super) fn mark(&mut self, round: &Round, choice: Choice) {
        self.mark_lines(round.lines.clone(), choice);
    }

    /// Marks all lines of a turn, also those that were not read as rounds.
    pub(super) fn mark_turn(&mut self, newest: &Round, oldest: &Round, reason: Reason) {
        self.mark_lines(newest.lines.start..oldest.lines.end, Choice::Out(reason));
    }

    pub(super) fn mark_lines(&mut self, lines: Range<usize>, choice: Choice) {
        if self.lines.len() < lines.end {
            self.lines.resize(lines.end, Choice::Open);
        }
        self.lines[lines].fill(choice);
    }
}
