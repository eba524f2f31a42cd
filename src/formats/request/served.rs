//! Pairs the calls and results of tools that the vendor runs itself. Vendors refuse one without the other.
//!
//! Both are in the assistant's words. With Anthropic, such a tool may wait for the client's tools or call
//! them. Its result then comes some rounds later:
//!
//! ```text
//! assistant  server_tool_use s, tool_use a (its caller is s)
//! user       tool_result a
//! assistant  code_execution_tool_result s, text
//! ```

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::super::Format;
use super::arrange::{Said, Turn};
use super::block::{Block, MessagePart, Served};
use super::json::{member, scalar};
use super::out::push_without;
use super::read::Speaker;

/// Sets aside calls and results that lack their other half. `open` says whether the vendor may continue the
/// assistant's last words. A call may still wait for its result then, or if results of the client come last.
pub(super) fn keep_served_pairs(turns: &mut [Turn<'_>], format: Format, open: bool) {
    let is_at_work = |turn: &Turn<'_>| {
        turn.speaker == Speaker::Assistant || format == Format::Anthropic && is_results(turn)
    };
    let mut stretches = turns.chunk_by_mut(|one, next| is_at_work(one) == is_at_work(next)).peekable();
    while let Some(stretch) = stretches.next() {
        if is_at_work(&stretch[0]) {
            let may_wait = stretches.peek().is_none() && (open || stretch.last().is_some_and(is_results));
            let kept = kept(stretch, may_wait);
            set_others_aside(stretch, &kept);
        }
    }
}

fn is_results(turn: &Turn<'_>) -> bool {
    matches!(turn.said, Said::Results(_))
}

/// The positions of the calls and results that stay, among all parts of these turns. A call can only wait if
/// it is in the last round, or has made a call there.
fn kept(turns: &mut [Turn<'_>], may_wait: bool) -> BTreeSet<usize> {
    let last_round = turns[..turns.len() - 1].iter().rposition(is_results).map_or(0, |at| at + 1);
    let older = pieces(&mut turns[..last_round]).count();
    let (mut waiting, mut callers, mut kept) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
    for (index, piece) in pieces(turns).enumerate() {
        match &piece.block {
            Block::Served(Served::Call(id)) => _ = waiting.entry(id.to_string()).or_insert(index),
            Block::Served(Served::Answer(id)) => {
                kept.extend(waiting.remove(&**id).into_iter().flat_map(|call| [call, index]));
            }
            Block::Call(_) if index >= older => callers.extend(caller_of(piece)),
            _ => {}
        }
    }
    waiting.retain(|id, index| may_wait && (*index >= older || callers.contains(id)));
    kept.extend(waiting.into_values());
    kept
}

/// A call of the client's tool stays if its caller goes, but does not name it any more.
fn set_others_aside(turns: &mut [Turn<'_>], kept: &BTreeSet<usize>) {
    let mut shown = BTreeSet::new();
    for (index, piece) in pieces(turns).enumerate() {
        match &piece.block {
            Block::Served(Served::Call(_) | Served::Answer(_)) if !kept.contains(&index) => {
                piece.block = Block::Aside;
            }
            Block::Served(Served::Call(id)) => _ = shown.insert(id.to_string()),
            Block::Call(_) if caller_of(piece).is_some_and(|caller| !shown.contains(&caller)) => {
                let mut direct = String::with_capacity(piece.raw.len());
                push_without(&mut direct, &piece.raw, |key, _| key == "caller");
                piece.raw = Cow::Owned(direct);
            }
            _ => {}
        }
    }
}

/// The id of the vendor's own call that has made this call.
fn caller_of(call: &MessagePart<'_>) -> Option<String> {
    let raw = call.native(Format::Anthropic).filter(|raw| raw.contains("\"tool_id\""))?;
    scalar(member(member(raw, "caller")?, "tool_id")?).map(Cow::into_owned)
}

fn pieces<'t, 'a>(turns: &'t mut [Turn<'a>]) -> impl Iterator<Item = &'t mut MessagePart<'a>> {
    let said = turns.iter_mut().filter_map(|turn| match &mut turn.said {
        Said::Pieces(pieces) => Some(pieces),
        _ => None,
    });
    said.flatten()
}
