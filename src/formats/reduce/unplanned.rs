//! Withholds the files and calls that a message of AI SDK 4 has [outside its parts](Outside), unless the plan
//! of the window covers them or has room for them. The request then has a note.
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

/// What a window allows outside the parts of a message.
#[derive(Clone, Copy)]
pub struct Allowance {
    /// The part of the budget that is still unused.
    pub spare_tokens: u64,
    /// Whether the policy would remove the message's calls, and its files, if they were parts.
    pub removes_calls: bool,
    pub removes_files: bool,
}

/// What becomes of content that the plan does not cover.
pub enum Unplanned {
    /// It is sent, and takes this many of the spare tokens.
    Fits(u64),
    /// The stored message without it.
    Withheld(String),
}

impl Unplanned {
    /// `None` if a stored message has no such content.
    pub fn of(body: &str, planned_tokens: u32, allowance: Allowance) -> Option<Unplanned> {
        let outside = Outside::of_stored(&Stored::read(body)?)?;
        let is_removed = match outside {
            Outside::Invocations(_) => allowance.removes_calls,
            Outside::Attachments(_) => allowance.removes_files,
        };
        if !is_removed {
            let tokens = uncounted_tokens(body, planned_tokens.into())?;
            if tokens <= allowance.spare_tokens {
                return Some(Unplanned::Fits(tokens));
            }
        }
        let mut patch = Patch::new(body);
        patch.replace(outside.json(), WITHHELD.to_owned());
        Some(Unplanned::Withheld(patch.apply()))
    }
}

/// By the first of the [`ESTIMATORS`]. `None` if any of them agrees with the plan.
fn uncounted_tokens(body: &str, planned_tokens: u64) -> Option<u64> {
    let exceeds = |tokens: u64| tokens > planned_tokens * (100 + TOLERANCE_PERCENT) / 100;
    let measured = ESTIMATORS.iter().filter_map(|name| Estimator::parse(name).ok()?.measure_stored(body));
    let mut counts = measured.map(|count| u64::from(count.total));
    let first = counts.next()?;
    (exceeds(first) && counts.all(exceeds)).then(|| first - planned_tokens)
}
