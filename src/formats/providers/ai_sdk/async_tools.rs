//! Replays the asynchronous tools of a `UIMessage` in the order in which the model read their results.
//!
//! Such a call first gets an *acknowledgement*, which says that it is still running, and its result some
//! steps later. The tool's part holds only the result. The `step-start` parts record the rest:
//!
//! ```text
//! step-start  runningToolResults: [the acknowledgement of call 1]
//! tool-build  call 1 and its result
//! step-start  lateToolCallIds: [call 1]
//! tool-wait   call 2 and its result
//! ```
//!
//! With the result in place of the acknowledgement, the next request would miss the prompt cache, and
//! invalidate the reasoning that follows.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::json::{get_field, items, string};
use crate::reply::draft::field;
use crate::request::block::{Block, Call, MessagePart, Output, ToolResult};
use crate::request::write::INTERRUPTED;

/// The field of a step that lists the acknowledgements of its calls.
pub(crate) const RUNNING: &str = "runningToolResults";
/// The field of a step that lists the earlier calls whose results arrived during it.
pub(super) const LATE: &str = "lateToolCallIds";

/// Adds each acknowledgement after its call, and moves the result to the end of the step that received it.
pub(crate) fn replay(parts: Vec<MessagePart<'_>>) -> Vec<MessagePart<'_>> {
    let begins_step = |part: &MessagePart<'_>| matches!(part.block, Block::Step | Block::Steering);
    let last_step = parts.iter().rposition(begins_step).unwrap_or(0);
    let mut replayed = Vec::with_capacity(parts.len());
    let mut step = "";
    let mut acknowledgements = BTreeMap::new();
    let mut delayed = BTreeMap::new();
    let mut parts = parts.into_iter().enumerate().peekable();
    while let Some((at, part)) = parts.next() {
        if begins_step(&part) {
            replayed.extend(late_ids(step).filter_map(|id| delayed.remove(&id)));
            step = if let Cow::Borrowed(json) = part.raw { json } else { "" };
            acknowledgements = list(step, RUNNING).filter_map(acknowledgement).collect();
        }
        let acknowledged = match &part.block {
            // No model call has read the acknowledgements of the last step.
            Block::Call(Call { id: Some(id), .. }) if at < last_step => acknowledgements.remove_entry(id),
            _ => None,
        };
        replayed.push(part);
        if let Some((id, acknowledgement)) = acknowledged {
            replayed.push(acknowledgement);
            let result = parts.next_if(|(_, next)| matches!(next.block, Block::ToolResult(_)));
            delayed.insert(id.clone(), result.map_or_else(|| interrupted(id), |(_, result)| result));
        }
    }
    replayed.extend(late_ids(step).filter_map(|id| delayed.remove(&id)));
    // Append the results that no step lists, since a stopped reply may lack the end of its last step.
    replayed.extend(delayed.into_values());
    replayed
}

fn list<'a>(step: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    items(get_field(step, name).unwrap_or_default())
}

fn late_ids(step: &str) -> impl Iterator<Item = Cow<'_, str>> {
    list(step, LATE).filter_map(string)
}

/// Reads an acknowledgement, and returns it with the ID of its call.
fn acknowledgement(json: &str) -> Option<(Cow<'_, str>, MessagePart<'_>)> {
    let id = string(get_field(json, "toolCallId")?)?;
    let output = Output::of(field(json, &["output", "value"])?);
    let result = ToolResult { is_running: true, ..ToolResult::new(Some(id.clone()), output, false) };
    Some((
        id,
        MessagePart { raw: json.into(), is_native: true, ..MessagePart::made(Block::ToolResult(result)) },
    ))
}

fn interrupted(id: Cow<'_, str>) -> MessagePart<'_> {
    MessagePart::made(Block::ToolResult(ToolResult::new(Some(id), Output::of(INTERRUPTED), true)))
}
