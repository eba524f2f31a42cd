//! Finds the files and calls that a message of AI SDK 4 has [outside its parts](Outside), if the plan of the
//! window does not cover them.
//!
//! Releases up to 0.5.0 did not count that content, and a client's `token_count` may omit it too. The planner
//! cannot shorten it, and a policy's rules do not reach it.

use super::Patch;
use crate::providers::ai_sdk::v4::{Outside, WITHHELD};
use crate::stored::Stored;
use crate::tokens::Estimator;

/// The log does not say which estimator has counted a message. Others count about as much as one of these.
const ESTIMATORS: [&str; 4] = ["gpt-4o", "chars:4", "gemini-2.5-flash", "claude-sonnet-4-5"];
const TOLERANCE_PERCENT: u64 = 5;

/// Whether the policy would remove a message's calls, and its files, if they were parts.
#[derive(Clone, Copy)]
pub struct Removals {
    pub calls: bool,
    pub files: bool,
}

/// Content that the plan does not cover.
pub struct Unplanned {
    /// What it adds to the plan. 0 if the policy removes it.
    pub tokens: u32,
    /// Otherwise it is calls.
    pub is_files: bool,
    pub is_removed: bool,
}

impl Unplanned {
    /// `None` if a stored message has no such content.
    pub fn of(body: &str, planned_tokens: u32, removals: Removals) -> Option<Unplanned> {
        let is_files = matches!(Outside::of_stored(&Stored::read(body)?)?, Outside::Attachments(_));
        let is_removed = if is_files { removals.files } else { removals.calls };
        let tokens = if is_removed { 0 } else { uncounted_tokens(body, planned_tokens)? };
        Some(Unplanned { tokens, is_files, is_removed })
    }
}

/// A stored message without the content outside its parts. The request then has a note.
pub fn without_outside(body: &str) -> Option<String> {
    let outside = Outside::of_stored(&Stored::read(body)?)?;
    let mut patch = Patch::new(body);
    patch.replace(outside.json(), WITHHELD.to_owned());
    Some(patch.apply())
}

/// By the first of the [`ESTIMATORS`]. `None` if any of them agrees with the plan.
fn uncounted_tokens(body: &str, planned_tokens: u32) -> Option<u32> {
    let exceeds =
        |tokens: u32| u64::from(tokens) > u64::from(planned_tokens) * (100 + TOLERANCE_PERCENT) / 100;
    let measured = ESTIMATORS.iter().filter_map(|name| Estimator::parse(name).ok()?.measure_stored(body));
    let mut counts = measured.map(|count| count.total);
    let first = counts.next()?;
    (exceeds(first) && counts.all(exceeds)).then(|| first - planned_tokens)
}
