//! Outlines of full runs. With them, planning can skip many messages without reading them.

use std::sync::Arc;

use super::runs::{EVENT_RUN, EventRun, HistoryError};
use crate::messages::kinds::is_silent;
use crate::messages::message::{MessageMeta, StoredPart, ToolLink};
use crate::messages::part::PartKind;
use crate::messages::side::Side;

/// Number of full runs in a long outline.
pub const STRETCH_RUNS: u64 = 64;
/// Maximum number of kinds of parts that an outline lists.
const PART_KINDS_MAX: usize = 16;

/// A short description of the messages in one or more full runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outline {
    /// Tokens of all these messages, as counted when they were appended.
    pub tokens: u64,
    has_user_message: bool,
    pub(crate) has_pinned: bool,
    /// The most [tokens of files](MessageMeta::user_file_tokens) that one of these messages has.
    pub(crate) user_file_tokens_max: u64,
    /// One part for each kind that occurs. `None` if there are more than [`PART_KINDS_MAX`].
    part_kinds: Option<Vec<StoredPart>>,
}

impl Outline {
    pub fn of(metas: &[MessageMeta]) -> Outline {
        let mut outline = Outline {
            tokens: 0,
            has_user_message: false,
            has_pinned: false,
            user_file_tokens_max: 0,
            part_kinds: Some(Vec::new()),
        };
        for meta in metas {
            outline.tokens += u64::from(meta.token_count);
            outline.has_user_message |= meta.side() == Some(Side::User);
            outline.has_pinned |= meta.hints.is_pinned;
            outline.user_file_tokens_max = outline.user_file_tokens_max.max(meta.user_file_tokens());
            match meta.parts.listed() {
                None => outline.add(&PartKind::TEXT, ToolLink::None),
                Some(parts) => parts.iter().for_each(|part| outline.add(&part.kind, part.tool)),
            }
        }
        outline
    }

    /// The outline of `runs` full runs, the first of which begins with `first_seq`. `run` reads a run.
    pub fn of_runs(
        first_seq: u64,
        runs: u64,
        run: impl Fn(u64) -> Result<Arc<EventRun>, HistoryError>,
    ) -> Result<Outline, HistoryError> {
        let mut outline = Outline::of(&[]);
        for n in 0..runs {
            outline.join(&Outline::of(run(first_seq + n * EVENT_RUN)?.metas()));
        }
        Ok(outline)
    }

    /// Adds the messages of another outline.
    fn join(&mut self, other: &Outline) {
        self.tokens += other.tokens;
        self.has_user_message |= other.has_user_message;
        self.has_pinned |= other.has_pinned;
        self.user_file_tokens_max = self.user_file_tokens_max.max(other.user_file_tokens_max);
        match &other.part_kinds {
            None => self.part_kinds = None,
            Some(part_kinds) => part_kinds.iter().for_each(|part| self.add(&part.kind, part.tool)),
        }
    }

    /// Whether one of these messages is from the user, and not only to deliver tool results.
    pub(crate) fn has_user_message(&self) -> bool {
        self.has_user_message
    }

    /// One part for each kind that a model may be shown. `None` if there are too many kinds.
    pub(crate) fn part_kinds(&self) -> Option<&[StoredPart]> {
        self.part_kinds.as_deref()
    }

    /// Estimated heap memory in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.part_kinds.as_ref().map_or(0, |part_kinds| part_kinds.capacity() * size_of::<StoredPart>())
    }

    fn add(&mut self, kind: &PartKind, tool: ToolLink) {
        let Some(part_kinds) = &mut self.part_kinds else { return };
        let tool = if matches!(tool, ToolLink::Result(_)) { ToolLink::Result(None) } else { tool };
        if is_silent(kind) || part_kinds.iter().any(|part| part.tool == tool && part.kind == *kind) {
            return;
        }
        if part_kinds.len() == PART_KINDS_MAX {
            self.part_kinds = None;
        } else {
            part_kinds.push(StoredPart { kind: kind.clone(), tokens: 0, marker_tokens: 0, tool });
        }
    }
}
