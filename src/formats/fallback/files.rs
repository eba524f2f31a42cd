//! Finds the messages whose files a fallback step hides.

use std::ops::Range;

use super::Files;
use super::plain::{is_reply, newest_user_message, parts_of};
use crate::request::Shown;
use crate::request::block::{Block, MessagePart, Output};
use crate::request::media::{Body, Media};

/// The positions of the messages that have these `files`, or may have.
pub(super) fn positions(files: Files, messages: &[Shown<'_>]) -> impl Iterator<Item = usize> {
    let recent = messages.iter().rposition(is_reply).map_or(0, |at| at + 1);
    let range: Range<usize> = match files {
        Files::Recent => recent..messages.len(),
        Files::Linked | Files::Earlier => 0..recent,
        Files::All => 0..messages.len(),
    };
    let question = newest_user_message(messages);
    let is_linked = |media: &Media<'_>| matches!(media.body, Body::Url(_) | Body::Stored);
    range
        .filter(move |at| Some(*at) != question && (files != Files::Linked || has(&messages[*at], is_linked)))
}

/// Whether a message has a file that becomes a placeholder. A file of text stays readable.
pub(super) fn has_binary_file(shown: &Shown<'_>) -> bool {
    has(shown, |media| media.text().is_none())
}

fn has(shown: &Shown<'_>, is_wanted: fn(&Media<'_>) -> bool) -> bool {
    let is_file = |part: &MessagePart<'_>| matches!(&part.block, Block::Media(media) if is_wanted(media));
    let has_file = |part: &MessagePart<'_>| match &part.block {
        Block::ToolResult(result) => {
            matches!(&result.output, Output::Pieces(pieces) if pieces.iter().any(is_file))
        }
        _ => is_file(part),
    };
    parts_of(shown).is_some_and(|(_, parts)| parts.iter().any(has_file))
}
