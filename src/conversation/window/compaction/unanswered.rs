//! Finds the end of a summary whose writer has named none.
//!
//! A user message may arrive while the summary is written. If the summary covered it, no model would ever
//! read it. So the summary ends before the user messages that have no reply yet:
//!
//! ```text
//! user       Where is order 7?   ┐ summarised
//! assistant  On its way.         ┘
//! user       Cancel it.            stays
//! ```

use crate::messages::side::Side;
use crate::record::history::Log;
use crate::record::runs::{History, Summary};
use crate::window::PlanError;
use crate::window::view::View;
use crate::{Conversation, ConversationId};

/// How many of the newest events are searched for a reply. It bounds the work for a log that has none.
const SEARCHED_MAX: usize = 1_000;

/// The last seq of a summary that begins at `from_seq`. `None` if the range has no reply, so that nothing
/// would be left of it.
pub fn summary_end(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    from_seq: &u64,
) -> Result<Option<u64>, PlanError> {
    let view = View::current(Log::new(conversation, id, history));
    let mut events = view.log.events();
    let newest_first = ((*from_seq).max(1)..=view.last_seq).rev();
    let in_transcript = newest_first.filter(|seq| !view.covering(*seq).is_some_and(Summary::is_gap));
    let mut end = view.last_seq;
    for seq in in_transcript.take(SEARCHED_MAX) {
        match events.get(seq)?.side() {
            // A range must not cut through an earlier summary.
            Some(Side::User) if view.covering(seq).is_none() => end = seq - 1,
            Some(Side::Assistant | Side::Results) => return Ok(Some(end)),
            Some(Side::User | Side::System) | None => {}
        }
    }
    Ok(None)
}
