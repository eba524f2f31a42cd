//! The results in a window that go to the provider's [code](crate::formats::stored::callers), and not to its
//! model.
//!
//! - They count no tokens. So the planner never shortens them, and they displace no other message.
//! - While the code waits, they stay whole, even if the window then exceeds its size limit.
//! - Once the code has ended, they are cleared: by a cut, like any old result, or to keep that limit.
//! - A request drops the `caller` of a call if it lacks the code, or if the user has interrupted the code.
//!   The model then reads the result, so the window is planned again with that result as an ordinary one.
//!
//! The records of messages do not show who has made a call. [`recount`](super::recount) reads that from the
//! bodies, so nothing that is stored depends on these rules.

use std::collections::BTreeSet;

use crate::conversation::{MessageMeta, RoleKind, Shortened, ToolLink, WindowPlan};
use crate::formats::Format;
use crate::formats::stored::callers::CodeUse;

/// Who gets a window. Either field may be unknown.
#[derive(Clone, Copy, Default)]
pub(super) struct Recipient {
    pub(super) format: Option<Format>,
    pub(super) family: Option<&'static str>,
}

impl Recipient {
    /// Whether it may be a provider that runs code. A read that names neither a format nor a known model is
    /// for no provider in particular.
    pub(super) fn may_run_code(self) -> bool {
        let by_family = self.family.map(|family| matches!(family, "claude" | "gpt"));
        let by_format =
            self.format.map(|it| matches!(it, Format::Anthropic | Format::OpenaiResponses | Format::AiSdk));
        by_family.or(by_format).is_some() && by_family != Some(false) && by_format != Some(false)
    }
}

/// A result for code.
struct ForCode {
    seq: u64,
    part: u32,
    /// What it would count as an ordinary result.
    tokens: u32,
    code: u64,
    /// Whether the user says something in the same message.
    has_user_text: bool,
}

/// What the messages that the planner has read show about code.
#[derive(Default)]
pub(super) struct CodeRuns {
    results: Vec<ForCode>,
    /// The seq of each message in which code begins, and that code.
    begun: Vec<(u64, u64)>,
    ended: Vec<(u64, u64)>,
}

/// What may happen to the results for code in one window.
#[derive(Default)]
pub(super) struct CodeResults {
    /// The seqs of the messages with a result that code waits for.
    pub(super) awaited: BTreeSet<u64>,
    /// The other results that are large enough to be cleared, as they would be then. Sorted by seq.
    pub(super) clearable: Vec<Shortened>,
    /// The code whose results the model would read in this window.
    pub(super) lost: BTreeSet<u64>,
}

impl CodeRuns {
    pub(super) fn is_empty(&self) -> bool {
        self.results.is_empty()
    }

    /// Notes the message at `seq`. If it has results for code, returns the message without their tokens.
    /// `use_of` says what the message at a seq shows about code. The results for `lost` code are ordinary.
    pub(super) fn add<'u>(
        &mut self,
        seq: u64,
        meta: &MessageMeta,
        use_of: impl Fn(u64) -> Option<&'u CodeUse>,
        recipient: Recipient,
        lost: &BTreeSet<u64>,
    ) -> Option<MessageMeta> {
        if let Some(own) = use_of(seq) {
            self.begun.extend(own.begun.iter().map(|code| (seq, *code)));
            self.ended.extend(own.ended.iter().map(|code| (seq, *code)));
        }
        let parts = meta.parts.listed()?;
        let has_user_text = meta.role == RoleKind::User && parts.iter().any(|it| it.tool == ToolLink::None);
        let first = self.results.len();
        for (part, stored) in (0..).zip(parts) {
            let (call_seq, call_part) = match stored.tool {
                ToolLink::Result(Some(call)) => (seq.saturating_sub(call.back.into()), call.part),
                ToolLink::Call => (seq, part),
                ToolLink::Result(None) | ToolLink::None => continue,
            };
            let call =
                use_of(call_seq).and_then(|used| used.calls.iter().find(|call| call.part == call_part));
            if let Some(call) = call
                && (stored.tool != ToolLink::Call || call.has_result)
                && call.caller.is_reached_by(recipient.format, recipient.family)
                && !lost.contains(&call.caller.code)
            {
                let code = call.caller.code;
                self.results.push(ForCode { seq, part, tokens: stored.tokens, code, has_user_text });
            }
        }
        let results = Some(&self.results[first..]).filter(|results| !results.is_empty())?;
        let mut total = meta.token_count;
        let mut of_parts = Vec::from_iter(parts.iter().map(|part| part.tokens));
        for result in results {
            total = total.saturating_sub(std::mem::take(&mut of_parts[result.part as usize]));
        }
        let mut uncounted = meta.clone();
        uncounted.set_counts(total, &of_parts);
        Some(uncounted)
    }

    /// Sorts the results that a plan shows. `newest_user_message` is a seq.
    pub(super) fn in_plan(&self, plan: &WindowPlan, newest_user_message: u64) -> CodeResults {
        let own = plan.messages.iter().filter(|message| message.to_seq.is_none());
        let shown = BTreeSet::from_iter(own.map(|message| message.seq));
        let codes_after = |all: &[(u64, u64)], after: u64| -> BTreeSet<u64> {
            all.iter().filter(|(seq, _)| *seq > after && shown.contains(seq)).map(|(_, code)| *code).collect()
        };
        let begun = codes_after(&self.begun, 0);
        let ended = codes_after(&self.ended, 0);
        let results = || self.results.iter().filter(|result| shown.contains(&result.seq));
        let user_spoke = results().filter(|result| result.has_user_text).map(|result| result.seq);
        let may_wait = codes_after(&self.begun, user_spoke.fold(newest_user_message, u64::max));
        let mut sorted = CodeResults::default();
        for &ForCode { seq, part, tokens, code, .. } in results() {
            if may_wait.contains(&code) && !ended.contains(&code) {
                sorted.awaited.insert(seq);
                continue;
            }
            if plan.pinned.binary_search(&seq).is_err() {
                sorted.clearable.extend(Shortened::cleared(seq, part, tokens));
            }
            // A result that the cut has cleared is too small to be worth another plan.
            if seq >= plan.cleared_before && !(begun.contains(&code) && ended.contains(&code)) {
                sorted.lost.insert(code);
            }
        }
        sorted.clearable.sort_by_key(|result| result.seq);
        sorted
    }
}
