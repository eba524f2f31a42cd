//! Removes reasoning that leads to nothing, and what is bound to reasoning that is missing.

use std::collections::BTreeSet;

use super::super::arrange::{Said, Turn};
use super::super::block::{Block, CallKind, MessagePart, Served, Thought};
use super::super::note::{Change, Notes};
use super::super::read::{Message, Speaker};
use crate::formats::Format;
use crate::formats::json::member;

/// What follows a piece of reasoning.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Nothing,
    /// More reasoning, or words that are not the item that it led to.
    Other,
    Item,
}

/// Marks reasoning as lost if nothing follows that it led to.
pub(super) fn drop_stranded(turns: &mut [Turn<'_>], messages: &[Message<'_>], format: Format) {
    // Gemini may put its signature into a last thought.
    let at_end = if format == Format::Gemini { Next::Other } else { Next::Nothing };
    let mut next = at_end;
    for turn in turns.iter_mut().rev() {
        let has_id = || member(&messages[turn.at].fields, "id").is_some();
        let pieces = match &mut turn.said {
            Said::Pieces(pieces) if turn.speaker == Speaker::Assistant => pieces,
            _ => {
                next = if turn.speaker == Speaker::Assistant { Next::Other } else { at_end };
                continue;
            }
        };
        for piece in pieces.iter_mut().rev() {
            next = match piece.block {
                Block::Removed | Block::Thought(Thought::Lost) => continue,
                Block::Thought(thought)
                    if next == Next::Nothing || thought == Thought::Leading && next != Next::Item =>
                {
                    piece.block = Block::Thought(Thought::Lost);
                    continue;
                }
                Block::Thought(_) => Next::Other,
                Block::Call(_) => Next::Item,
                _ if piece.is_item || format == Format::OpenaiResponses && piece.is_native && has_id() => {
                    Next::Item
                }
                _ => Next::Other,
            };
        }
    }
}

/// In OpenAI Responses, an item's id binds it to the reasoning that led to it. If anything before an item is
/// missing, that reasoning may be missing too. So the item loses its id, or is left out if it needs one. The
/// same happens to an item that comes a second time.
///
/// Afterwards `follows` says whether a message keeps its id.
pub(super) fn drop_stale_ids<'a>(turns: &mut [Turn<'a>], messages: &[Message<'a>], notes: &mut Notes<'a>) {
    let (mut whole, mut led) = (true, false);
    let mut seen = BTreeSet::new();
    for turn in turns {
        let message = &messages[turn.at];
        whole &= turn.follows;
        let ties = &mut notes.ties;
        if !whole {
            ties.whole_before = ties.whole_before.min(message.seq);
        }
        let mut is_repeated = |json: &str| {
            let Some(id) = member(json, "id") else { return false };
            let is_repeated = !seen.insert(id.to_owned());
            ties.id(message.seq, id);
            ties.is_entangled |= is_repeated;
            is_repeated
        };
        led &= turn.follows && turn.speaker == Speaker::Assistant;
        let pieces: &mut [MessagePart<'a>] =
            if let Said::Pieces(pieces) = &mut turn.said { pieces } else { &mut [] };
        for piece in pieces.iter_mut().filter(|piece| piece.is_item) {
            let is_stale = !(whole || led);
            match &piece.block {
                // xAI gives several items of reasoning the same id.
                Block::Thought(Thought::Free) => led = true,
                Block::Thought(thought) if *thought == Thought::Lost || is_repeated(&piece.raw) => {
                    (whole, led) = (false, false);
                    piece.block = Block::Removed;
                }
                Block::Thought(_) => led = true,
                Block::Served(Served::Call(_) | Served::Whole) if is_repeated(&piece.raw) || is_stale => {
                    piece.block = Block::Removed;
                }
                Block::Call(call)
                    if call.kind != CallKind::Builtin && (is_repeated(&piece.raw) || is_stale) =>
                {
                    piece.set(&["id"], None);
                }
                _ => {}
            }
        }
        let is_bound = turn.speaker == Speaker::Assistant;
        turn.follows = (whole || led || !is_bound) && !is_repeated(&message.fields);
        let is_annotated = |piece: &MessagePart<'_>| {
            let annotations =
                piece.native().filter(|_| !piece.is_item).and_then(|raw| member(raw, "annotations"));
            annotations.is_some_and(|list| list != "[]")
        };
        if is_bound && !turn.follows && pieces.iter().any(is_annotated) {
            // Without its id, the message can only be a text.
            notes.about(message.seq, Change::ForeignField, "annotations");
        }
    }
}
