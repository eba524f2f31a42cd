//! What a policy does to the parts of finished rounds. An open round stays as it is.

use super::PartEdit;
use crate::messages::kinds::{is_silent, is_skipped};
use crate::messages::message::{StoredPart, ToolLink};
use crate::messages::part::PartKind;
use crate::policy::Policy;
use crate::record::outline::Outline;

pub(super) struct Rules<'a> {
    skip_kinds: &'a [String],
    strips_results: bool,
    /// Whether messages of a single text are left out.
    pub(super) skips_text: bool,
}

impl<'a> Rules<'a> {
    pub(super) fn of(policy: &'a Policy) -> Rules<'a> {
        let skip_kinds = policy.strategy().skip_kinds();
        Rules {
            skip_kinds,
            strips_results: policy.strategy().strips_tool_results(),
            skips_text: skip_kinds.iter().any(|kind| PartKind::TEXT.as_str().starts_with(kind.as_str())),
        }
    }

    /// Whether any part may be left out because of its kind.
    pub(super) fn skips(&self) -> bool {
        !self.skip_kinds.is_empty()
    }

    pub(super) fn keep_all(&self) -> bool {
        !self.skips() && !self.strips_results
    }

    pub(super) fn edit(&self, part: &StoredPart) -> PartEdit {
        match part.tool {
            ToolLink::Result(_) if self.strips_results => PartEdit::Drop,
            ToolLink::Call if self.strips_results && !is_silent(&part.kind) => PartEdit::Marker,
            _ if is_skipped(self.skip_kinds, part) => PartEdit::Drop,
            _ => PartEdit::Keep,
        }
    }

    /// Whether a part of this kind would not stay as it is.
    pub(super) fn removes(&self, kind: &str, tool: ToolLink) -> bool {
        let part = PartKind::new(kind).map(|kind| StoredPart { kind, tokens: 0, marker_tokens: 0, tool });
        part.is_some_and(|part| self.edit(&part) != PartEdit::Keep)
    }

    /// Whether nothing would be left of the messages in this outline, and none of them begins a turn.
    pub(super) fn skip_all_of(&self, outline: &Outline) -> bool {
        let all_skipped = |kinds: &[StoredPart]| kinds.iter().all(|part| self.edit(part) == PartEdit::Drop);
        !outline.has_user_message() && outline.part_kinds().is_some_and(all_skipped)
    }
}
