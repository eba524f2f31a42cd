//! Reads the log backwards in rounds, and only as far as needed.
//!
//! ```text
//! user       tidy up        user message        ┐
//! assistant  call a, b      ┐                   │
//! tool       result b       │ round             │
//! user       hurry!         │ (interjection)    │ turn
//! tool       result a       ┘                   │
//! assistant  done           round: the reply    ┘
//! ```
//!
//! - A *round* is what the assistant says and calls at one time, with everything that follows until it speaks
//!   again. If several plain texts of the assistant follow each other, each is a round.
//! - A *turn* is a user message and the rounds after it. A summary ends a round. It ends a turn only if it
//!   covers a user message, so a summary of some rounds is part of their turn.
//! - An *interjection* is what the user says while a call waits for its result. It does not begin a turn, and
//!   does not count as a user message here.
//! - A message with nothing that a model is shown belongs to no round.
//! - What was rewound is passed over, as if it had never been said.

use std::cell::Cell;
use std::ops::Range;

use super::discounts::Discounts;
use super::regular::Regular;
use super::rules::Rules;
use super::selection::Size;
use super::view::View;
use crate::Transcript;
use crate::messages::kinds::{HOSTED, is_signed};
use crate::messages::message::{Location, MessageMeta, ToolLink};
use crate::messages::side::Side;
use crate::messages::tool_use::ToolUse;
use crate::record::history::Events;
use crate::record::outline::{Outline, STRETCH_RUNS};
use crate::record::runs::{EVENT_RUN, HistoryError, Summary};

/// Maximum number of messages that are read in one batch.
pub(super) const BATCH: usize = 32;

/// A live message with something that a model may be shown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Line {
    pub(super) seq: u64,
    pub(super) location: Location,
    pub(super) inserted_at_ms: u64,
    pub(super) side: Side,
    /// Whether its parts are listed. If not, it is a single text.
    pub(super) is_listed: bool,
    pub(super) tool_use: ToolUse,
    /// Number of summaries after this line. Lines with the same number have no summary between them.
    pub(super) stretch: u32,
    /// Tokens of all messages from this one to the newest, before their edits.
    pub(super) read_tokens: u64,
    /// Tokens after its edit.
    pub(super) tokens: u32,
    /// Index into the editor's `edits`. [`Line::WHOLE`] if the message is not edited.
    pub(super) edit: u32,
    /// Whether it has a billed input among its [`Hints`](crate::Hints).
    pub(super) is_billed: bool,
    pub(super) has_receipt: bool,
}

impl Line {
    pub(super) const WHOLE: u32 = u32::MAX;

    pub(super) fn size(&self) -> Size {
        Size { tokens: self.tokens.into(), messages: 1 }
    }

    fn is_plain(&self) -> bool {
        self.tool_use == ToolUse::None
    }

    /// `None` if a model is not shown anything of the message.
    fn of(seq: u64, meta: &MessageMeta, tokens: u32, position: &ReadPosition) -> Option<Line> {
        Some(Line {
            seq,
            location: meta.location,
            inserted_at_ms: meta.inserted_at_ms,
            side: meta.side()?,
            is_listed: meta.parts.listed().is_some(),
            tool_use: meta.tool_use(),
            stretch: position.stretch,
            read_tokens: position.read_tokens,
            tokens,
            edit: Line::WHOLE,
            is_billed: meta.hints.billed_tokens > 0,
            has_receipt: meta.hints.receipt.is_some(),
        })
    }
}

/// Whether a message is the output of a tool that OpenAI runs within one response, which may have other calls
/// before and after it. A tool search counts as such a tool if its output directly follows its call.
pub(super) fn is_hosted_output(meta: &MessageMeta) -> bool {
    let Some([part]) = meta.parts.listed() else { return false };
    match part.kind.as_str() {
        "tool_search_output" => matches!(meta.tool_use(), ToolUse::Results { back: 1, .. }),
        kind => kind.ends_with(HOSTED),
    }
}

/// A user message, or a round.
#[derive(Clone, Debug)]
pub(super) struct Round {
    /// Positions of its lines, the newest first.
    pub(super) lines: Range<usize>,
    /// The round's size after its edits.
    pub(super) size: Size,
    /// Whether any of its messages has listed parts, and so is more than a single text.
    pub(super) is_listed: bool,
    pub(super) is_user_message: bool,
    /// Whether the round begins the log, or follows a summary that ends a turn. If it is not a user message,
    /// it then begins a turn that has no user message.
    pub(super) is_first: bool,
}

impl Round {
    pub(super) fn begins_turn(&self) -> bool {
        self.is_user_message || self.is_first
    }
}

/// What is known of the first round of a turn before it is read.
pub(super) struct FirstRound {
    pub(super) last_seq: u64,
    /// The round's size before its edits.
    pub(super) size: Size,
    /// Whether it has signed reasoning.
    pub(super) is_signed: bool,
    /// See [`Line::stretch`].
    stretch: u32,
}

/// How far the log was read.
#[derive(Clone, Copy)]
struct ReadPosition {
    /// Number of lines that were returned in rounds.
    returned: usize,
    next_seq: u64,
    /// Seq of the first message after the summary before `next_seq`.
    live_since: u64,
    /// Number of summaries after `next_seq`.
    stretch: u32,
    /// Tokens of all messages after `next_seq`, before their edits.
    read_tokens: u64,
}

pub(super) struct Turns<'a> {
    pub(super) view: &'a View<'a>,
    pub(super) events: Events<'a>,
    pub(super) discounts: Discounts<'a>,
    /// All lines that were read, the newest first. So their seqs fall.
    pub(super) lines: Vec<Line>,
    /// The lowest seq that may be read.
    first_seq: u64,
    position: ReadPosition,
    /// Rules that leave out long stretches of messages, which then need not be read.
    skipping: Option<&'a Rules<'a>>,
    /// The last stretch in which no user message was found.
    without_user_message: Option<u32>,
    /// Messages that were skipped on the way to a user message: first and last seq of each range.
    pub(super) skipped: Vec<(u64, u64)>,
}

impl<'a> Turns<'a> {
    pub(super) fn new(
        view: &'a View<'a>,
        events: Events<'a>,
        discounts: Discounts<'a>,
        first_seq: u64,
        expected: usize,
    ) -> Turns<'a> {
        let (next_seq, crossed_summary) = view.next_live(view.last_seq);
        let live_since = if next_seq > 0 { view.live_since(next_seq) } else { 1 };
        let lines = Vec::with_capacity(expected);
        Turns {
            view,
            events,
            discounts,
            lines,
            first_seq,
            position: ReadPosition {
                returned: 0,
                next_seq,
                live_since,
                stretch: u32::from(crossed_summary),
                read_tokens: 0,
            },
            skipping: None,
            without_user_message: None,
            skipped: Vec::new(),
        }
    }

    /// From here on, messages of which `rules` leave nothing need not be read.
    pub(super) fn skip_by(&mut self, rules: &'a Rules<'a>) {
        self.skipping = rules.skips().then_some(rules);
    }

    /// The newest seq that was not read. 0 if all were.
    pub(super) fn unread(&self) -> u64 {
        if self.position.next_seq < self.first_seq { 0 } else { self.position.next_seq }
    }

    /// Returns the next older user message or round. Also reads one line ahead, because the window's segments
    /// must show whether a message is left out there.
    pub(super) fn next_round(&mut self) -> Result<Option<Round>, HistoryError> {
        let start = self.position.returned;
        if !self.reach(start)? {
            return Ok(None);
        }
        let is_user_message = self.lines[start].side == Side::User;
        let mut end = start;
        let mut spoken = false;
        let mut newest_call = 0;
        let mut oldest_call = u64::MAX;
        let mut size = Size::default();
        let mut is_listed = false;
        let is_first = loop {
            end += 1;
            let is_last = !self.reach(end)?;
            let line = &self.lines[end - 1];
            size = size.plus(line.size());
            is_listed |= line.is_listed;
            if is_last {
                break true;
            }
            if self.lines[end].stretch != line.stretch {
                break is_user_message || self.does_turn_end_between(self.lines[end].seq, line.seq)?;
            }
            if is_user_message {
                break false;
            }
            spoken |= line.side == Side::Assistant;
            if line.side == Side::Results {
                let call = match line.tool_use {
                    ToolUse::Results { back, .. } => line.seq.saturating_sub(back.into()),
                    _ => self.newest_call_of(line.seq)?,
                };
                newest_call = newest_call.max(call);
                oldest_call = oldest_call.min(call);
            }
            let line = &self.lines[end - 1];
            let older = &self.lines[end];
            let ends = match older.side {
                Side::Assistant => line.side == Side::Assistant && line.is_plain() && older.is_plain(),
                Side::Results if spoken && oldest_call < older.seq => {
                    !is_hosted_output(self.events.get(older.seq)?)
                }
                _ if spoken => true,
                Side::User => !self.is_interjection(older.seq, newest_call)?,
                Side::Results | Side::System => false,
            };
            if ends {
                break false;
            }
        };
        self.position.returned = end;
        Ok(Some(Round { lines: start..end, size, is_listed, is_user_message, is_first }))
    }

    /// Passes the next turns without returning their rounds, as long as they are [regular](super::regular),
    /// fit `room` together and have only lines that are `wanted`. Returns their positions and their size.
    pub(super) fn pass_regular(
        &mut self,
        room: Size,
        wanted: impl Fn(&Line) -> bool,
    ) -> Result<(Range<usize>, Size), HistoryError> {
        let start = self.position.returned;
        let mut end = start;
        let mut read = Size::default();
        let mut regular = Regular::default();
        let mut passed = (start..start, read);
        'turns: while self.reach(end)? {
            let stretch = self.lines[start].stretch;
            for line in &self.lines[end..] {
                end += 1;
                read = read.plus(line.size());
                let fits = read.tokens <= room.tokens && read.messages <= room.messages;
                if !(fits && line.stretch == stretch && wanted(line) && regular.accepts(line)) {
                    break 'turns;
                }
                // Regular lines have no interjections.
                if line.side == Side::User {
                    passed = (start..end, read);
                }
            }
        }
        self.position.returned = passed.0.end;
        Ok(passed)
    }

    /// Finds the user message of the turn that is being read, and skips the rounds after it. If the turn has
    /// none, nothing is skipped.
    pub(super) fn find_user_message(&mut self) -> Result<Option<Round>, HistoryError> {
        let before = self.position;
        let lines = self.lines.len();
        let Some(newest) = before.returned.checked_sub(1).map(|at| self.lines[at]) else { return Ok(None) };
        if self.without_user_message == Some(newest.stretch) {
            return Ok(None);
        }
        if let Some(line) = self.skip_to_user_message()?
            && (line.stretch == newest.stretch || !self.does_turn_end_between(line.seq, newest.seq)?)
        {
            self.note_skipped(line.seq + 1, before.next_seq);
            return self.found_user_message();
        }
        self.lines.truncate(lines);
        self.position = before;
        self.without_user_message = Some(newest.stretch);
        Ok(None)
    }

    /// Skips to the next older user message, and returns it.
    pub(super) fn skip_to_user_message(&mut self) -> Result<Option<Line>, HistoryError> {
        while let Some(line) = self.lines.get(self.position.returned).copied() {
            self.position.returned += 1;
            if self.is_user_message(line)? {
                return Ok(Some(line));
            }
        }
        while self.position.next_seq >= self.first_seq.max(1) {
            if let Some(below) = self.jump(|outline| !outline.has_user_message())? {
                self.position.next_seq = below;
                self.skip_summary();
                continue;
            }
            let lines = self.lines.len();
            self.read(1)?;
            if let Some(line) = self.lines.get(lines).copied() {
                if self.is_user_message(line)? {
                    self.position.returned = self.lines.len();
                    return Ok(Some(line));
                }
                self.lines.truncate(lines);
            }
        }
        Ok(None)
    }

    /// Whether a summary between these two messages ends a turn.
    fn does_turn_end_between(&mut self, older: u64, newer: u64) -> Result<bool, HistoryError> {
        let all = &self.view.summaries;
        let first = all.partition_point(|summary| summary.from_seq < older);
        for summary in all[first..].iter().take_while(|summary| summary.from_seq < newer) {
            if !summary.is_gap() && self.ends_turn(summary)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn ends_turn(&mut self, summary: &Summary) -> Result<bool, HistoryError> {
        // A pinned user message stays in the window without its turn. So a summary directly after it ends the
        // turn, which avoids searching an agent's long history.
        let before = self.view.live_at_or_below(summary.from_seq - 1);
        if self.discounts.pinned.contains(before) && self.events.get(before)?.side() == Some(Side::User) {
            return Ok(true);
        }
        let transcript = Transcript::at(self.view.log, self.view.version)?;
        let has_user_message = Cell::new(false);
        self.events.walk(
            summary.from_seq..=summary.to_seq,
            |outline| has_user_message.get() || !outline.has_user_message(),
            |seq, meta| {
                if meta.side() == Some(Side::User) && transcript.contains(seq) {
                    has_user_message.set(true);
                }
            },
        )?;
        Ok(has_user_message.get())
    }

    /// Skips to the first round of the turn that is being read: `next_round` returns that one, and then the
    /// user message. Returns false if there is no user message. Then nothing is skipped.
    pub(super) fn skip_to_first_round(&mut self) -> Result<bool, HistoryError> {
        let before = self.position;
        let lines = self.lines.len();
        let skipped = self.skipped.len();
        let Some(user_message) = self.find_user_message()? else { return Ok(false) };
        let user_message = self.lines[user_message.lines.start];
        self.lines.truncate(lines);
        self.skipped.truncate(skipped);
        self.position = before;
        let FirstRound { last_seq, size, stretch, .. } = self.first_round_after(&user_message)?;
        if last_seq < before.next_seq {
            self.note_skipped(last_seq + 1, before.next_seq);
            self.position = ReadPosition {
                returned: lines,
                next_seq: last_seq,
                live_since: self.view.live_since(last_seq),
                stretch,
                read_tokens: user_message.read_tokens - u64::from(user_message.tokens) - size.tokens,
            };
        }
        Ok(true)
    }

    /// Finds the first round after a user message, with everything before the assistant's first words. Its
    /// lines need not have been read.
    pub(super) fn first_round_after(&mut self, user_message: &Line) -> Result<FirstRound, HistoryError> {
        let mut seq = user_message.seq;
        let mut size = Size::default();
        let mut stretch = user_message.stretch;
        let mut first = FirstRound { last_seq: seq, size, is_signed: false, stretch };
        let mut before = None;
        while let Some((newer, crossed_summary)) = self.view.next_live_after(seq) {
            if crossed_summary && before.is_some() {
                break;
            }
            stretch -= u32::from(crossed_summary);
            let meta = self.events.get(newer)?;
            size = size.plus(Size { tokens: self.discounts.tokens(newer, meta).into(), messages: 1 });
            seq = newer;
            let Some(side) = meta.side() else { continue };
            let is_plain = meta.tool_use() == ToolUse::None;
            let ends = |(before, was_plain)| before != Side::Assistant || was_plain && is_plain;
            if side == Side::Assistant && before.is_some_and(ends) {
                break;
            }
            if side == Side::Assistant || before.is_some() {
                before = Some((side, is_plain));
            }
            let mut parts = meta.parts.listed().unwrap_or_default().iter();
            let is_signed = first.is_signed || parts.any(|part| is_signed(&part.kind));
            first = FirstRound { last_seq: seq, size, is_signed, stretch };
        }
        Ok(first)
    }

    fn note_skipped(&mut self, from_seq: u64, to_seq: u64) {
        if from_seq <= to_seq {
            self.skipped.push((from_seq, to_seq));
        }
    }

    /// Returns the last line as a user message. Also reads the next older line, as after every round.
    fn found_user_message(&mut self) -> Result<Option<Round>, HistoryError> {
        let end = self.position.returned;
        self.reach(end)?;
        let line = &self.lines[end - 1];
        let size = line.size();
        let is_listed = line.is_listed;
        Ok(Some(Round { lines: end - 1..end, size, is_listed, is_user_message: true, is_first: false }))
    }

    /// Whether a line begins a turn. The lines after it were not read as rounds.
    fn is_user_message(&mut self, line: Line) -> Result<bool, HistoryError> {
        if line.side != Side::User {
            return Ok(false);
        }
        let mut later = Vec::new();
        let mut seq = line.seq;
        while let Some(newer) = self.view.next_newer(seq) {
            match self.events.get(newer)?.side() {
                Some(Side::Assistant) => break,
                side => later.push((newer, side)),
            }
            seq = newer;
        }
        let mut newest_call = 0;
        for (seq, side) in later.into_iter().rev() {
            match side {
                Some(Side::Results) => newest_call = newest_call.max(self.newest_call_of(seq)?),
                Some(Side::User) if !self.is_interjection(seq, newest_call)? => newest_call = 0,
                _ => {}
            }
        }
        Ok(!self.is_interjection(line.seq, newest_call)?)
    }

    /// Whether the message at `seq` is an interjection: the call at `call_seq` was waiting for its result.
    /// This is so if that call is in the assistant's last words before `seq`.
    fn is_interjection(&mut self, seq: u64, call_seq: u64) -> Result<bool, HistoryError> {
        let mut spoken = false;
        let mut after = seq;
        while after > call_seq.max(1) {
            let before = after - 1;
            match self.view.covering(before) {
                Some(range) if range.is_gap() => {
                    after = range.from_seq;
                    continue;
                }
                Some(_) => return Ok(false),
                None => after = before,
            }
            match self.events.get(before)?.side() {
                Some(Side::Assistant) if before == call_seq => return Ok(true),
                Some(Side::Assistant) => spoken = true,
                Some(_) if spoken => return Ok(false),
                _ => {}
            }
        }
        Ok(false)
    }

    /// Seq of the newest call in another message that the results at `seq` resolve. 0 if there is none.
    fn newest_call_of(&mut self, seq: u64) -> Result<u64, HistoryError> {
        let parts = self.events.get(seq)?.parts.listed().unwrap_or_default();
        let calls = parts.iter().filter_map(|part| match part.tool {
            ToolLink::Result(Some(call)) if call.back > 0 => seq.checked_sub(call.back.into()),
            _ => None,
        });
        Ok(calls.max().unwrap_or(0))
    }

    /// Whether there is a line at this position. Reads on if needed.
    #[inline]
    fn reach(&mut self, position: usize) -> Result<bool, HistoryError> {
        Ok(position < self.lines.len() || self.scan()?)
    }

    /// Reads until there are more lines. Returns false at the beginning of the log.
    #[inline(never)]
    fn scan(&mut self) -> Result<bool, HistoryError> {
        let lines = self.lines.len();
        while self.lines.len() == lines && self.position.next_seq >= self.first_seq.max(1) {
            if let Some(rules) = self.skipping
                && let Some(below) = self.jump(|outline| rules.skip_all_of(outline))?
            {
                self.position.next_seq = below;
                self.skip_summary();
            } else {
                self.read(BATCH)?;
            }
        }
        Ok(self.lines.len() > lines)
    }

    /// Reads up to `most` messages of one stretch and one run.
    fn read(&mut self, most: usize) -> Result<(), HistoryError> {
        let mut position = self.position;
        let oldest = position.live_since.max(self.first_seq);
        let metas = self.events.run_up_to(position.next_seq)?;
        for meta in metas.iter().rev().take(most) {
            let tokens = self.discounts.tokens(position.next_seq, meta);
            position.read_tokens += u64::from(tokens);
            if let Some(line) = Line::of(position.next_seq, meta, tokens, &position) {
                self.lines.push(line);
            }
            position.next_seq -= 1;
            if position.next_seq < oldest {
                break;
            }
        }
        self.position = position;
        self.skip_summary();
        Ok(())
    }

    /// If `next_seq` has reached a summary, moves it to the next message before that.
    fn skip_summary(&mut self) {
        if self.position.next_seq < self.position.live_since {
            let (next_seq, crossed_summary) = self.view.next_live(self.position.next_seq);
            self.position.next_seq = next_seq;
            self.position.live_since = if next_seq > 0 { self.view.live_since(next_seq) } else { 1 };
            self.position.stretch += u32::from(crossed_summary);
        }
    }

    /// Skips one or many full runs, if `can_skip` says so for their outline. Returns the next seq to
    /// read, or `None` if nothing can be skipped here.
    fn jump(&mut self, can_skip: impl Fn(&Outline) -> bool) -> Result<Option<u64>, HistoryError> {
        let next = self.position.next_seq;
        if !next.is_multiple_of(EVENT_RUN) || next > self.events.full_seq() {
            return Ok(None);
        }
        let oldest = self.position.live_since.max(self.first_seq);
        for runs in [STRETCH_RUNS, 1] {
            let events = runs * EVENT_RUN;
            if !next.is_multiple_of(events) || next - events + 1 < oldest {
                continue;
            }
            let outline = self.events.outline(next - events + 1, runs)?;
            if can_skip(&outline) && !outline.has_pinned {
                self.position.read_tokens += outline.tokens;
                return Ok(Some(next - events));
            }
        }
        Ok(None)
    }
}
