//! Withholds the files and calls that a message of AI SDK 4 has [outside its parts](Outside), unless the plan
//! of the window covers them. The request then has a note.
//!
//! Releases up to 0.5.0 did not count that content, the planner cannot shorten it, and a policy's rules do
//! not reach it.

use super::Patch;
use crate::providers::ai_sdk::v4::{Outside, WITHHELD};
use crate::stored::Stored;
use crate::tokens::Estimator;

/// The log does not say which estimator has counted a message. Others count about as much as one of these.
const ESTIMATORS: [&str; 4] = ["gpt-4o", "chars:4", "gemini-2.5-flash", "claude-sonnet-4-5"];
const TOLERANCE_PERCENT: u64 = 5;

/// What a window has planned for a message.
#[derive(Clone, Copy)]
pub struct Planned {
    pub tokens: u32,
    /// Whether the policy would remove the message's calls, and its files, if they were parts.
    pub removes_calls: bool,
    pub removes_files: bool,
}

/// A stored message without the content that is not `planned`. `None` if it has no such content.
pub fn without_unplanned(body: &str, planned: Planned) -> Option<String> {
    let outside = Outside::of_stored(&Stored::read(body)?)?;
    let is_removed = match outside {
        Outside::Invocations(_) => planned.removes_calls,
        Outside::Attachments(_) => planned.removes_files,
    };
    let tokens_max = u64::from(planned.tokens) * (100 + TOLERANCE_PERCENT) / 100;
    let mut counts = ESTIMATORS.iter().filter_map(|name| Estimator::parse(name).ok()?.measure_stored(body));
    if !is_removed && counts.any(|count| u64::from(count.total) <= tokens_max) {
        return None;
    }
    let mut patch = Patch::new(body);
    patch.replace(outside.json(), WITHHELD.to_owned());
    Some(patch.apply())
}
