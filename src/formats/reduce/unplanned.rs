//! Finds content that a request would have, although the plan of the window does not cover it:
//!
//! - The files and calls that a message of AI SDK 4 has [outside its parts](Outside). Releases up to 0.5.0
//!   did not count them, and a client's `token_count` may omit them too. The planner cannot shorten them, and
//!   a policy's rules do not reach them.
//! - [CSV files](csv) that were counted as workbooks.

use super::media::part_without_media;
use super::{Patch, csv};
use crate::providers::ai_sdk::v4::{Outside, WITHHELD, may_have_outside};
use crate::stored::Stored;
use crate::tokens::Estimator;

/// The log does not record which estimator counted a message. Every estimator is close to one of these.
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
    /// The tokens that the content adds to the plan. 0 if the policy removes the content.
    pub tokens: u32,
    /// Whether the content is files. Otherwise it is tool calls.
    pub is_files: bool,
    pub is_removed: bool,
}

impl Unplanned {
    /// Whether a stored message may have unplanned content. Much cheaper than [`Unplanned::of`].
    pub fn is_possible(body: &[u8], planned_tokens: u32) -> bool {
        may_have_outside(body) || csv::may_be_undercounted(body, planned_tokens)
    }

    /// `None` if a stored message has no unplanned content.
    pub fn of(body: &str, planned_tokens: u32, removals: Removals, for_responses: bool) -> Option<Unplanned> {
        let stored = Stored::read(body)?;
        let Some(outside) = Outside::of_stored(&stored) else {
            let whole: u32 = csv::sent_whole(&stored, for_responses).iter().map(|(_, tokens)| tokens).sum();
            let tokens = exceeds(whole, planned_tokens).then(|| whole - planned_tokens)?;
            return Some(Unplanned { tokens, is_files: true, is_removed: false });
        };
        let is_files = matches!(outside, Outside::Attachments(_));
        let is_removed = if is_files { removals.files } else { removals.calls };
        let tokens = if is_removed { 0 } else { uncounted_tokens(body, planned_tokens)? };
        Some(Unplanned { tokens, is_files, is_removed })
    }
}

/// Returns a stored message without its unplanned content, and the note that the window needs. For content
/// outside the parts, the request writes the note itself.
pub fn without_unplanned(body: &str, for_responses: bool) -> Option<(String, Option<&'static str>)> {
    let stored = Stored::read(body)?;
    let mut patch = Patch::new(body);
    if let Some(outside) = Outside::of_stored(&stored) {
        patch.replace(outside.json(), WITHHELD.to_owned());
        return Some((patch.apply(), None));
    }
    for (part, _) in csv::sent_whole(&stored, for_responses) {
        patch.replace(part, part_without_media(part));
    }
    Some((patch.apply(), Some("a CSV file is replaced with a placeholder to fit the budget")))
}

fn exceeds(tokens: u32, planned_tokens: u32) -> bool {
    u64::from(tokens) > u64::from(planned_tokens) * (100 + TOLERANCE_PERCENT) / 100
}

/// The tokens beyond the plan, as the first of the [`ESTIMATORS`] counts them. `None` if any estimator agrees
/// with the plan.
fn uncounted_tokens(body: &str, planned_tokens: u32) -> Option<u32> {
    let exceeds = |tokens| exceeds(tokens, planned_tokens);
    let measured = ESTIMATORS.iter().filter_map(|name| Estimator::parse(name).ok()?.measure_stored(body));
    let mut counts = measured.map(|count| count.total);
    let first = counts.next()?;
    (exceeds(first) && counts.all(exceeds)).then(|| first - planned_tokens)
}
