//! Removes reasoning that no output follows, and ids that are bound to missing reasoning.

use std::collections::BTreeSet;

use super::super::arrange::{Turn, TurnContent};
use super::super::block::{Block, CallKind, MessagePart, Served, Thought};
use super::super::note::{Change, Notes};
use super::super::read::{Message, Speaker};
use crate::Format;
use crate::json::get_field;

/// What follows a piece of reasoning.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Nothing,
    /// More reasoning, or output that is not the item that the reasoning led to.
    Other,
    /// A call, or an item of OpenAI Responses.
    Item,
}

/// Marks reasoning as lost if the output that it led to does not follow it.
pub(super) fn drop_stranded(turns: &mut [Turn<'_>], messages: &[Message<'_>], format: Format) {
    // Gemini may put its signature into a final thought, so such reasoning needs no output after it.
    let at_end = if format.is_googles() { Next::Other } else { Next::Nothing };
    let mut next = at_end;
    for turn in turns.iter_mut().rev() {
        let keeps_id = format == Format::OpenaiResponses && keeps_id(turn, &messages[turn.at]);
        let pieces = match &mut turn.content {
            TurnContent::Pieces(pieces) if turn.speaker == Speaker::Assistant => pieces,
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
                _ if piece.is_item || keeps_id => Next::Item,
                _ => Next::Other,
            };
        }
    }
}

/// Whether an assistant message keeps its item ID, provided that its reasoning is sent too.
fn keeps_id(turn: &Turn<'_>, message: &Message<'_>) -> bool {
    let is_whole =
        matches!(&turn.content, TurnContent::Pieces(pieces) if pieces.iter().all(|piece| piece.is_native));
    is_whole && turn.follows && !message.is_changed && get_field(&message.fields, "id").is_some()
}

/// In OpenAI Responses, an item's id binds it to the reasoning that led to it. If anything before an item is
/// missing, that reasoning may be missing too. So the item loses its id, or is left out if it needs one. The
/// same happens to an item that was changed, or comes a second time.
///
/// This also overwrites [`Turn::follows`] with whether the turn's message keeps its id.
pub(super) fn drop_stale_ids<'a>(turns: &mut [Turn<'a>], messages: &[Message<'a>], notes: &mut Notes<'a>) {
    // An item keeps its id if nothing before it is missing, or if its reasoning is in the same round.
    let mut is_complete = true;
    let mut has_reasoning = false;
    let mut seen = BTreeSet::new();
    for turn in turns {
        let message = &messages[turn.at];
        turn.follows &= !(message.is_changed && turn.speaker == Speaker::Assistant);
        is_complete &= turn.follows;
        let dependencies = &mut notes.dependencies;
        if !is_complete {
            dependencies.item_ids_end = dependencies.item_ids_end.min(message.seq);
        }
        let mut is_repeated = |json: &str| {
            let Some(id) = get_field(json, "id") else { return false };
            let is_repeated = !seen.insert(id.to_owned());
            dependencies.add_id(message.seq, id);
            dependencies.forbids_reuse |= is_repeated;
            is_repeated
        };
        has_reasoning &= turn.follows && turn.speaker == Speaker::Assistant;
        let pieces: &mut [MessagePart<'a>] =
            if let TurnContent::Pieces(pieces) = &mut turn.content { pieces } else { &mut [] };
        for piece in pieces.iter_mut().filter(|piece| piece.is_item) {
            let is_stale = !(is_complete || has_reasoning);
            match &piece.block {
                // Do not check for a repeated ID here: xAI gives several reasoning items the same ID.
                Block::Thought(Thought::Free) => has_reasoning = true,
                Block::Thought(thought) if *thought == Thought::Lost || is_repeated(&piece.raw) => {
                    is_complete = false;
                    has_reasoning = false;
                    piece.block = Block::Removed;
                }
                Block::Thought(_) => has_reasoning = true,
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
        turn.follows = (is_complete || has_reasoning || !is_bound) && !is_repeated(&message.fields);
        let is_annotated = |piece: &MessagePart<'_>| {
            let annotations =
                piece.native().filter(|_| !piece.is_item).and_then(|raw| get_field(raw, "annotations"));
            annotations.is_some_and(|list| list != "[]")
        };
        if is_bound && !turn.follows && pieces.iter().any(is_annotated) {
            // Without its ID, the message is sent as plain text, which loses its annotations.
            notes.about(message.seq, Change::ForeignField, "annotations");
        }
    }
}
