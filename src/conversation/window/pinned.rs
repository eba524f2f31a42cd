//! Finds the pinned messages: those that were appended as such, and under the `auto` policy the task.
//!
//! Their tokens are taken from the budget before anything else. So where the selection meets one, it costs
//! nothing. Where the selection leaves one out, the window shows it alone at its position, or after the
//! summary that covers it.
//!
//! The task's files would otherwise keep every later document out of the window. So once the transcript has a
//! user's file that fits only without them, the task keeps its words, and its files become placeholders.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use super::edits::{MADE_UP_TOKENS, has_result_within};
use super::oversized::PART_TOKENS_MIN;
use super::turns::Line;
use super::view::View;
use super::{CallPosition, ChangedBy, Edit, OverBudget, PartEdit, PlanError, PlannedMessage, Shortened};
use crate::Transcript;
use crate::messages::kinds::{is_file, is_reasoning, is_silent, is_text, is_whole_exchange, needs_result};
use crate::messages::message::{MessageMeta, RoleKind, ToolLink};
use crate::messages::side::Side;
use crate::record::gaps::Gaps;
use crate::record::history::{Events, Log};
use crate::record::outline::Outline;
use crate::record::runs::HistoryError;

/// How many messages at the beginning of a log are searched for its task and its first billed input.
const OPENING_MESSAGES_MAX: usize = 16;
/// The task must leave this many tokens: enough for a shortened user message and round.
const ROOM_AFTER_TASK_MIN: u64 = 256;

/// An upper bound on the ratio of a text's real tokens to its stored count. A task whose count times this
/// factor fits the budget cannot cause an overflow alone.
const UNDERCOUNT_MAX: u64 = 4;

/// The task and the first billed input, which are found at the beginning of a log.
#[derive(Default)]
pub(super) struct Opening {
    /// The first user message, and those that directly follow it.
    task: Vec<u64>,
    task_tokens: u64,
    pub(super) first_billed_input: Option<FirstBilledInput>,
}

impl Opening {
    /// The limit of an overflow that the task alone has caused. Unlike other limits, it outlasts
    /// summaries, because the task does.
    pub(super) fn limit(&self, view: &View<'_>, budget: u64) -> Result<Option<u64>, HistoryError> {
        match self.task.last() {
            Some(last) if self.task_tokens * UNDERCOUNT_MAX > budget => view.lowest_limit_before(last + 1),
            _ => Ok(None),
        }
    }
}

/// The task, and the limits that apply to it and the other pinned messages together.
#[derive(Clone, Copy)]
pub(super) struct Task<'a> {
    pub(super) opening: &'a Opening,
    /// The tokens that reported overflows leave.
    pub(super) overflow_limit: u64,
    /// The tokens that the task is shortened to fit. At most `overflow_limit`.
    pub(super) limit: u64,
    /// A user message that must not be shortened. The task makes room for it.
    pub(super) kept_whole: Option<Line>,
}

/// The arrival of a user's file that has displaced the files of the task.
#[derive(Clone, Copy, Default)]
pub(super) struct Displacement {
    pub(super) seq: u64,
    /// The tokens that were freed by replacing the task's files with placeholders.
    pub(super) tokens: u64,
}

#[derive(Clone, Copy)]
pub(super) struct FirstBilledInput {
    pub(super) seq: u64,
    /// What was billed beyond the reserved tokens and the counts of the messages before that reply.
    pub(super) surplus: u64,
}

/// The pinned messages of a window.
#[derive(Default)]
pub(super) struct Pinned {
    /// The pinned messages as they are shown without their rounds, sorted by seq.
    pub(super) messages: Vec<PlannedMessage>,
    /// The stored token count of each message.
    stored: Vec<u32>,
    pub(super) tokens: u64,
    /// The texts of a task that is too large.
    pub(super) shortened: Vec<Shortened>,
    /// The files of the task that have become placeholders.
    pub(super) replaced_files: Vec<Shortened>,
    /// The files that the task still has.
    kept_files: Vec<Shortened>,
    pub(super) displacement: Displacement,
    /// The message whose arrival caused the task to be shortened.
    pub(super) shortened_by: ChangedBy,
    pub(super) changed_by: ChangedBy,
    /// Set if the pinned messages do not fit the budget. The window then treats no message as pinned.
    pub(super) over_budget: Option<OverBudget>,
}

/// Reads the transcript at a version, including the messages that a summary covers.
pub(super) struct TranscriptReader<'a> {
    events: Events<'a>,
    rewound: Cow<'a, Gaps>,
    last_seq: u64,
}

impl<'a> TranscriptReader<'a> {
    pub(super) fn of(view: &View<'a>) -> Result<TranscriptReader<'a>, HistoryError> {
        let rewound = Transcript::at(view.log, view.version)?.skipped;
        Ok(TranscriptReader { events: view.log.events(), rewound, last_seq: view.last_seq })
    }

    pub(super) fn opening(&mut self, reserved: u64) -> Result<Opening, HistoryError> {
        let mut opening = Opening::default();
        let mut seq = 0;
        // Tokens before the current message, and before the assistant's current output.
        let mut tokens = 0;
        let mut before_reply = 0;
        let mut has_user_spoken = false;
        let mut is_task_complete = false;
        for _ in 0..OPENING_MESSAGES_MAX {
            seq = self.rewound.at_or_after(seq + 1);
            if seq > self.last_seq || is_task_complete && opening.first_billed_input.is_some() {
                break;
            }
            let meta = self.events.get(seq)?;
            // Check the role instead of the side, so that no later message becomes the task if this one is
            // redacted.
            has_user_spoken |= meta.role == RoleKind::User;
            is_task_complete |= has_user_spoken && meta.role == RoleKind::Other;
            if !is_task_complete && meta.side() == Some(Side::User) {
                opening.task.push(seq);
                opening.task_tokens += u64::from(meta.token_count);
            }
            if let (None, Some(billed)) =
                (opening.first_billed_input, meta.hints.billed_for_messages(reserved))
            {
                let sent = meta.hints.window().map_or(before_reply, |receipt| receipt.tokens.into());
                opening.first_billed_input =
                    Some(FirstBilledInput { seq, surplus: billed.saturating_sub(sent) });
            }
            tokens += u64::from(meta.token_count);
            if meta.side() != Some(Side::Assistant) {
                before_reply = tokens;
            }
        }
        Ok(opening)
    }

    /// The seqs of the messages that were appended as pinned, from `first_seq` on.
    pub(super) fn pinned(&mut self, first_seq: u64, messages_max: u64) -> Result<Vec<u64>, PlanError> {
        let mut seqs = Vec::new();
        let rewound = &self.rewound;
        let add = |seq, meta: &MessageMeta| {
            if meta.hints.is_pinned && !rewound.contains(seq) {
                seqs.push(seq);
            }
        };
        self.events.walk(first_seq..=self.last_seq, |outline| !outline.has_pinned, add)?;
        if seqs.len() as u64 > messages_max {
            return Err(PlanError::TooManyMessages { max: messages_max });
        }
        Ok(seqs)
    }

    /// A message as it is shown without its round: calls and results become text, and reasoning is left out.
    /// `None` if nothing is left of it.
    fn alone(&mut self, seq: u64) -> Result<Option<(PlannedMessage, u32)>, HistoryError> {
        let meta = self.events.get(seq)?.clone();
        let listed = meta.parts.listed().unwrap_or_default();
        let mut parts = Vec::new();
        let mut calls = Vec::new();
        let mut token_count = meta.token_count;
        let mut is_left = meta.parts.listed().is_none();
        for (index, part) in listed.iter().enumerate() {
            let edit = match part.tool {
                _ if is_silent(&part.kind) || is_whole_exchange(&part.kind) => PartEdit::Keep,
                _ if is_reasoning(&part.kind) => PartEdit::Drop,
                ToolLink::Call if needs_result(part) && !has_result_within(listed, index) => PartEdit::Marker,
                ToolLink::Result(Some(call)) if call.back > 0 => {
                    let call_seq = seq.saturating_sub(call.back.into()).max(1);
                    let is_redacted = self.events.get(call_seq)?.side().is_none();
                    if is_redacted { PartEdit::Drop } else { PartEdit::Text }
                }
                _ => PartEdit::Keep,
            };
            if edit == PartEdit::Text {
                // The result stands in for its call, whose body may have been trimmed.
                calls.push(CallPosition { seq, part: index as u32, location: meta.location });
            }
            if matches!(edit, PartEdit::Marker | PartEdit::Text) {
                token_count = token_count.saturating_add(MADE_UP_TOKENS);
            }
            is_left |= edit != PartEdit::Drop && !is_silent(&part.kind);
            parts.push(edit);
        }
        let is_whole = parts.iter().all(|edit| *edit == PartEdit::Keep);
        let edit =
            if is_whole { Edit::Whole } else { Edit::Parts { parts: parts.into(), calls: calls.into() } };
        let MessageMeta { location, inserted_at_ms, .. } = meta;
        let message = PlannedMessage { seq, to_seq: None, location, token_count, inserted_at_ms, edit };
        Ok(is_left.then_some((message, meta.token_count)))
    }

    /// The files of a message, each with the size of its placeholder. Omits smaller files.
    fn files(&mut self, seq: u64) -> Result<Vec<Shortened>, HistoryError> {
        let parts = (0..).zip(self.events.get(seq)?.parts.listed().unwrap_or_default());
        let files = parts.filter(|(_, part)| is_file(part.kind.as_str()) && part.tokens > PART_TOKENS_MIN);
        Ok(files
            .map(|(part, file)| Shortened { seq, part, tokens: PART_TOKENS_MIN, whole: file.tokens })
            .collect())
    }

    /// The first user message whose files fit the window only if the task gives up the files that it still
    /// has. `room` is for all messages but the system message, and overflows have lowered it to `limit`.
    fn displacing(&mut self, pinned: &Pinned, room: u64, limit: u64) -> Result<Option<u64>, HistoryError> {
        let Some(oldest) = pinned.kept_files.first() else { return Ok(None) };
        let taken = pinned.tokens + ROOM_AFTER_TASK_MIN;
        let fits_beside = room.min(limit).saturating_sub(taken);
        let fits_instead = room.saturating_add(saved_by(&pinned.kept_files)).saturating_sub(taken);
        let mut first = None;
        let rewound = &self.rewound;
        let visit = |seq, meta: &MessageMeta| {
            let is_displacing = (fits_beside + 1..=fits_instead).contains(&meta.user_file_tokens());
            if is_displacing && !rewound.contains(seq) && !pinned.contains(seq) {
                first.get_or_insert(seq);
            }
        };
        // An outline has the stored counts, and the model of this read may count more.
        let has_small_files =
            |outline: &Outline| outline.user_file_tokens_max * UNDERCOUNT_MAX <= fits_beside;
        self.events.walk(oldest.seq + 1..=self.last_seq, has_small_files, visit)?;
        Ok(first)
    }

    /// Cuts the longest text of a message, so that the message has `tokens`. `None` if that cannot be enough.
    fn shorten(
        &mut self,
        message: &mut PlannedMessage,
        tokens: u64,
    ) -> Result<Option<Shortened>, HistoryError> {
        let meta = self.events.get(message.seq)?;
        let longest = meta.parts.listed().map_or(Some((0, meta.token_count)), |parts| {
            let texts = (0..).zip(parts).filter(|(_, part)| is_text(part.kind.as_str()));
            texts.map(|(index, part)| (index, part.tokens)).max_by_key(|(_, tokens)| *tokens)
        });
        let saved = u64::from(message.token_count).saturating_sub(tokens) as u32;
        let enough = longest.filter(|(_, whole)| whole.saturating_sub(saved) >= PART_TOKENS_MIN);
        Ok(enough.map(|(part, whole)| {
            message.token_count -= saved;
            Shortened { seq: message.seq, part, tokens: whole - saved, whole }
        }))
    }
}

/// The tokens that placeholders save in place of these files.
fn saved_by(files: &[Shortened]) -> u64 {
    files.iter().map(|file| u64::from(file.whole - file.tokens)).sum()
}

impl Pinned {
    /// The messages at `seqs`, and as much of the task as fits with them into `room`.
    pub(super) fn of(
        transcript: &mut TranscriptReader<'_>,
        seqs: &[u64],
        task: Option<Task<'_>>,
        room: u64,
        budget_tokens: u64,
    ) -> Result<Pinned, HistoryError> {
        let overflow_limit = task.map_or(u64::MAX, |task| task.overflow_limit);
        // A limit may unpin a task that still has its files, so the search for later files ignores it.
        let unlimited = task.map(|task| Task { limit: u64::MAX, kept_whole: None, ..task });
        let mut pinned = Pinned::with_files_from(0, transcript, seqs, unlimited, room, budget_tokens)?;
        let mut displacement = Displacement::default();
        // A task of several messages may give up its files in several steps.
        while let Some(seq) = transcript.displacing(&pinned, room, overflow_limit)? {
            let before = pinned.tokens;
            pinned = Pinned::with_files_from(seq, transcript, seqs, unlimited, room, budget_tokens)?;
            displacement = Displacement { seq, tokens: before.saturating_sub(pinned.tokens) };
        }
        if task.is_some_and(|task| task.limit < u64::MAX || task.kept_whole.is_some()) {
            pinned = Pinned::with_files_from(displacement.seq, transcript, seqs, task, room, budget_tokens)?;
        }
        if displacement.seq > 0 {
            pinned.changed_by.add(ChangedBy::Message(displacement.seq));
        }
        Ok(Pinned { displacement, ..pinned })
    }

    /// Pins the messages at `seqs` and the task, whose messages before `first_seq` give up their files.
    fn with_files_from(
        first_seq: u64,
        transcript: &mut TranscriptReader<'_>,
        seqs: &[u64],
        task: Option<Task<'_>>,
        room: u64,
        budget_tokens: u64,
    ) -> Result<Pinned, HistoryError> {
        let mut found = Vec::new();
        let mut newest_with_file = 0;
        for seq in seqs {
            found.extend(transcript.alone(*seq)?);
            if transcript.events.get(*seq)?.user_file_tokens() > 0 {
                newest_with_file = *seq;
            }
        }
        let mut tokens: u64 = found.iter().map(|(message, _)| u64::from(message.token_count)).sum();
        let changed_by =
            found.last().map_or(ChangedBy::Nothing, |(message, _)| ChangedBy::Message(message.seq));
        if tokens > room {
            let largest = found.iter().map(|(message, _)| message).max_by_key(|message| message.token_count);
            let over_budget =
                largest.map(|of| OverBudget { seq: of.seq, token_count: of.token_count, budget_tokens });
            return Ok(Pinned { changed_by, over_budget, ..Pinned::default() });
        }
        let mut shortened = Vec::new();
        let mut shortened_by = ChangedBy::Nothing;
        let mut replaced_files = Vec::new();
        let mut kept_files = Vec::new();
        let limit = task.map_or(u64::MAX, |task| task.limit);
        let of_task = task.map_or(&[][..], |task| &task.opening.task);
        let is_unpinned = |seq: &u64| seqs.binary_search(seq).is_err();
        let kept_whole = task.and_then(|task| task.kept_whole).filter(|line| is_unpinned(&line.seq));
        for seq in of_task.iter().filter(|seq| is_unpinned(seq)) {
            let Some((mut message, stored)) = transcript.alone(*seq)? else { continue };
            // However low a limit is, it does not unpin the task.
            let left = limit.saturating_sub(tokens).max(2 * ROOM_AFTER_TASK_MIN).min(room - tokens);
            let is_limited = left < room - tokens;
            let later = kept_whole.filter(|line| line.seq > *seq);
            let left = left.min((room - tokens).saturating_sub(later.map_or(0, |line| line.tokens.into())));
            let files = transcript.files(*seq)?;
            let is_displaced_by_pin =
                *seq < newest_with_file && saved_by(&files) + ROOM_AFTER_TASK_MIN > left;
            let gives_up_files = *seq < first_seq || is_displaced_by_pin;
            if gives_up_files {
                message.token_count = u64::from(message.token_count).saturating_sub(saved_by(&files)) as u32;
            }
            if u64::from(message.token_count) + ROOM_AFTER_TASK_MIN > left {
                let next_seq = transcript.rewound.at_or_after(seq + 1);
                // If the task is the newest message, the model has yet to read it. It stays unpinned, so that
                // the selection takes it whole if possible.
                let stays_whole = next_seq > transcript.last_seq && !is_limited
                    || kept_whole.is_some_and(|line| line.seq == *seq);
                if stays_whole || left / 2 < ROOM_AFTER_TASK_MIN {
                    continue;
                }
                let Some(text) = transcript.shorten(&mut message, left / 2)? else { continue };
                shortened.push(text);
                if !is_limited {
                    shortened_by = ChangedBy::Message(later.map_or(next_seq, |line| line.seq));
                }
            }
            if gives_up_files {
                replaced_files.extend(files);
            } else {
                kept_files.extend(files);
            }
            tokens += u64::from(message.token_count);
            found.push((message, stored));
        }
        found.sort_by_key(|(message, _)| message.seq);
        let (messages, stored) = found.into_iter().unzip();
        let changed_by = changed_by.max(shortened_by);
        Ok(Pinned {
            messages,
            stored,
            tokens,
            shortened,
            replaced_files,
            kept_files,
            shortened_by,
            changed_by,
            ..Pinned::default()
        })
    }

    #[inline]
    pub(super) fn contains(&self, seq: u64) -> bool {
        self.messages.last().is_some_and(|newest| seq <= newest.seq)
            && self.messages.binary_search_by_key(&seq, |message| message.seq).is_ok()
    }

    /// The stored tokens of the pinned messages within a range.
    pub(super) fn stored_tokens(&self, seqs: RangeInclusive<u64>) -> u64 {
        let all = self.messages.iter().zip(&self.stored);
        all.filter(|(message, _)| seqs.contains(&message.seq)).map(|(_, tokens)| u64::from(*tokens)).sum()
    }
}

/// The seqs of the task, if the conversation's policy pins it.
pub(crate) fn pinned_task(log: Log<'_>) -> Result<Vec<u64>, HistoryError> {
    if !log.conversation.settings.policy.behaviour().pins_task {
        return Ok(Vec::new());
    }
    Ok(TranscriptReader::of(&View::current(log))?.opening(0)?.task)
}
