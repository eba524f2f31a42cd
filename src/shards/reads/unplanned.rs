//! Fits [`Unplanned`] content into a window.
//!
//! The oldest content is withheld first. What the model must respond to is never withheld: the last message,
//! and the user's files during the steps of a reply.

use crate::conversation::OverBudget;
use crate::formats::reduce::{Removals, Unplanned, without_unplanned};
use crate::shards::blocking::run_blocking;
use crate::shards::{ReadError, Window, WindowMessage, WindowNote};
use crate::tokens::LARGE_TEXT_BYTES;

/// Content is withheld in steps of `1 / STEPS` of the budget, since each step misses the prompt cache.
const STEPS: u64 = 4;

/// Withholds unplanned content until the window fits. `spare_tokens` is the part of the budget that the plan
/// has left.
pub(super) async fn fit(
    window: &mut Window,
    spare_tokens: u64,
    removals: Removals,
    for_responses: bool,
) -> Result<(), ReadError> {
    let budget_tokens = spare_tokens.saturating_add(window.used_tokens);
    let after_gaps = window.reused.last().map_or(0, |gap| gap.before);
    let mut is_open_turn = true;
    let mut uncounted = 0_u64;
    let mut optional = Vec::new();
    for (age, (at, message)) in window.messages.iter_mut().enumerate().rev().enumerate() {
        // The model has yet to read the results in the last message.
        let removals = Removals { calls: removals.calls && age > 0, ..removals };
        let Some(Unplanned { tokens, is_files, is_removed }) =
            unplanned(message, removals, for_responses).await?
        else {
            is_open_turn = false;
            continue;
        };
        // Keep this message out of reusable sections, since the next window may withhold other content.
        window.fingerprints[at] = None;
        let is_required = age == 0 || is_files && is_open_turn && at >= after_gaps;
        is_open_turn &= !is_files;
        uncounted += u64::from(tokens);
        let token_count = message.token_count.saturating_add(tokens);
        if is_removed {
            window.notes.extend(withhold(message, for_responses));
        } else if !is_required {
            optional.push((at, tokens));
        } else if u64::from(token_count) > budget_tokens {
            window.over_budget.get_or_insert(OverBudget { seq: message.seq, token_count, budget_tokens });
        }
    }
    let mut excess = uncounted.saturating_sub(spare_tokens).next_multiple_of((budget_tokens / STEPS).max(1));
    while excess > 0
        && let Some((at, tokens)) = optional.pop()
    {
        window.notes.extend(withhold(&mut window.messages[at], for_responses));
        excess = excess.saturating_sub(tokens.into());
    }
    window.notes.sort_by_key(|note| note.seq);
    Ok(())
}

async fn unplanned(
    message: &WindowMessage,
    removals: Removals,
    for_responses: bool,
) -> Result<Option<Unplanned>, ReadError> {
    if !Unplanned::is_possible(&message.body, message.token_count) {
        return Ok(None);
    }
    let (body, tokens) = (message.body.clone(), message.token_count);
    let count = move || {
        Ok::<_, ReadError>(Unplanned::of(&String::from_utf8_lossy(&body), tokens, removals, for_responses))
    };
    if message.body.len() > LARGE_TEXT_BYTES { run_blocking(count).await } else { count() }
}

fn withhold(message: &mut WindowMessage, for_responses: bool) -> Option<WindowNote> {
    let (body, note) = without_unplanned(&String::from_utf8_lossy(&message.body), for_responses)?;
    message.body = body.into();
    Some(WindowNote { seq: message.seq, text: note?.to_owned() })
}
