//! Pairs the calls and results of tools that the provider runs itself. Providers reject one without the
//! other.
//!
//! Both are part of the assistant's output. Such a tool may wait for the client's tools or call them. Its
//! result then comes some rounds later:
//!
//! ```text
//! assistant  server_tool_use s, tool_use a (its caller is s)
//! user       tool_result a
//! assistant  code_execution_tool_result s, text
//! ```

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::super::arrange::{Turn, TurnContent};
use super::super::block::{Block, MessagePart, Served};
use super::super::note::Notes;
use super::super::read::Speaker;
use crate::Format;
use crate::json::fields::Object;
use crate::json::get_field;
use crate::stored::kind;

/// The calls that OpenAI runs itself, and whose output is a separate item. Its other calls hold their output.
const WITH_OUTPUT: [&str; 5] =
    ["program", "clock_call", "multi_agent_call", "video_metadata_call", "video_read_call"];

/// Removes calls without a result, and results without a call. A call may still wait for its result if the
/// request ends with the client's results, or with output that the provider may continue (`open`).
pub(super) fn keep_pairs(turns: &mut [Turn<'_>], format: Format, open: bool, notes: &mut Notes<'_>) {
    let is_relevant =
        |piece: &MessagePart<'_>| matches!(piece.block, Block::Served(_)) || caller_of(piece).is_some();
    if matches!(format, Format::OpenaiChat | Format::Gemini) || !pieces(turns).any(|piece| is_relevant(piece))
    {
        return;
    }
    notes.dependencies.forbids_reuse = true;
    if format == Format::OpenaiResponses {
        let abandoned = abandoned_items(turns);
        remove_others(turns, |index| !abandoned.contains(&index));
        return;
    }
    // Google does not pause in one of its own tools.
    let can_pause = format != Format::GeminiInteractions;
    let is_assistant_or_tool = |turn: &Turn<'_>| matches!(turn.speaker, Speaker::Assistant | Speaker::Tool);
    let mut runs =
        turns.chunk_by_mut(|one, next| is_assistant_or_tool(one) == is_assistant_or_tool(next)).peekable();
    while let Some(run) = runs.next() {
        if is_assistant_or_tool(&run[0]) {
            let may_wait = can_pause && runs.peek().is_none() && (open || run.last().is_some_and(is_results));
            let kept = kept_calls(run, may_wait);
            remove_others(run, |index| kept.contains(&index));
        }
    }
}

/// The positions of the calls in OpenAI Responses that need an output, but have none although the user has
/// spoken since.
fn abandoned_items(turns: &mut [Turn<'_>]) -> BTreeSet<usize> {
    let last_user_turn = turns.iter().rposition(|turn| turn.speaker == Speaker::User).unwrap_or(0);
    let older = pieces(&mut turns[..last_user_turn]).count();
    let mut waiting = BTreeMap::new();
    for (index, piece) in pieces(turns).enumerate() {
        match &piece.block {
            Block::Served(Served::Call(id)) if index < older && WITH_OUTPUT.contains(&&*kind(&piece.raw)) => {
                waiting.insert(id.to_string(), index);
            }
            Block::Served(Served::ToolResult(id)) => _ = waiting.remove(&**id),
            _ => {}
        }
    }
    waiting.into_values().collect()
}

fn is_results(turn: &Turn<'_>) -> bool {
    matches!(turn.content, TurnContent::Results(_))
}

/// The positions of the calls that stay, among all parts of these turns. A call can only wait if it is in the
/// last round, or has made a call there.
fn kept_calls(turns: &mut [Turn<'_>], may_wait: bool) -> BTreeSet<usize> {
    let last_round = turns[..turns.len() - 1].iter().rposition(is_results).map_or(0, |at| at + 1);
    let older = pieces(&mut turns[..last_round]).count();
    let mut waiting = BTreeMap::new();
    let mut callers = BTreeSet::new();
    let mut kept = BTreeSet::new();
    for (index, piece) in pieces(turns).enumerate() {
        match &piece.block {
            Block::Served(Served::Call(id)) => _ = waiting.entry(id.to_string()).or_insert(index),
            Block::Served(Served::ToolResult(id)) => kept.extend(waiting.remove(&**id)),
            Block::Call(_) if index >= older => callers.extend(caller_of(piece)),
            _ => {}
        }
    }
    waiting.retain(|id, index| may_wait && (*index >= older || callers.contains(id)));
    kept.extend(waiting.into_values());
    kept
}

/// Removes the calls that are not kept, and results without a call. If a removed call has called a tool of
/// the client, the client's call stays but loses its `caller` field.
fn remove_others(turns: &mut [Turn<'_>], keeps_call: impl Fn(usize) -> bool) {
    let mut open = BTreeSet::new();
    for (index, piece) in pieces(turns).enumerate() {
        match &piece.block {
            Block::Served(Served::Call(id)) if keeps_call(index) => _ = open.insert(id.to_string()),
            Block::Served(Served::ToolResult(id)) if open.remove(&**id) => {}
            Block::Served(Served::Call(_) | Served::ToolResult(_)) => piece.block = Block::Removed,
            _ if caller_of(piece).is_some_and(|caller| !open.contains(&caller)) => {
                piece.set(&["caller"], None)
            }
            _ => {}
        }
    }
}

/// The id in the `caller` field of a call or a result: the provider's own call that made it.
fn caller_of(piece: &MessagePart<'_>) -> Option<String> {
    let may_have_one = match &piece.block {
        Block::Call(_) => true,
        Block::ToolResult(_) => piece.is_item,
        _ => false,
    };
    let raw = piece.native().filter(|raw| may_have_one && raw.contains("\"caller\""))?;
    Object::read(get_field(raw, "caller")?)?.text(&["tool_id", "caller_id"]).map(Cow::into_owned)
}

fn pieces<'t, 'a>(turns: &'t mut [Turn<'a>]) -> impl Iterator<Item = &'t mut MessagePart<'a>> {
    turns.iter_mut().flat_map(Turn::parts).map(|(_, piece)| piece)
}
