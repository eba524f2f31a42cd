//! Keeps a request for Bedrock within five documents.
//!
//! Bedrock refuses a request with more. A sixth attachment would end the conversation, until the first one is
//! cut away. So the newest documents stay, and older ones become a text that names them.

use std::borrow::Cow;

use super::super::Format;
use super::Note;
use super::arrange::{Arranged, Said, Turn};
use super::block::{Block, Formats, Kind, MessagePart, Output};
use super::json::literal;
use super::read::{Message, Speaker};
use super::write::bedrock::attached_format;

pub(super) const DOCUMENTS_MAX: usize = 5;
const WHY: &str = "Bedrock takes only the five newest documents: an older one is shown by its name.";

/// Replaces all documents but the newest ones.
pub(super) fn name_old_documents(arranged: &mut Arranged<'_>, messages: &[Message<'_>]) {
    let Arranged { turns, notes, .. } = arranged;
    let mut room = DOCUMENTS_MAX;
    let mut note = |at: usize| notes.push(Note { seq: messages[at].seq, text: WHY.into() });
    // The assistant's documents are never attached.
    for Turn { at, said, .. } in turns.iter_mut().rev().filter(|turn| turn.speaker != Speaker::Assistant) {
        match said {
            Said::Text(_) => {}
            Said::Pieces(pieces) => {
                if name_beyond(&mut room, pieces, false) {
                    note(*at);
                }
            }
            Said::Results(results) => {
                for (at, result) in results.iter_mut().rev().filter_map(|call| call.answer.as_mut()) {
                    let is_copied = result.formats.has(Format::Bedrock);
                    if let Block::Answer(answer) = &mut result.block
                        && let Output::Pieces(pieces) = &mut answer.output
                        && name_beyond(&mut room, pieces, is_copied)
                    {
                        // Its JSON still has the document.
                        result.formats = Formats::NONE;
                        note(*at);
                    }
                }
            }
        }
    }
}

/// Takes room for the documents among these parts, the last one first, and replaces those that find none.
/// Returns whether it replaced any. `is_copied`: the parts go into the request as they were sent.
fn name_beyond(room: &mut usize, pieces: &mut [MessagePart<'_>], is_copied: bool) -> bool {
    let mut has_replaced = false;
    for piece in pieces.iter_mut().rev() {
        let Block::Media(media) = &piece.block else { continue };
        let is_attached = is_copied || piece.formats.has(Format::Bedrock) || attached_format(media).is_some();
        if media.kind != Kind::Document || !is_attached {
            continue;
        }
        if let Some(left) = room.checked_sub(1) {
            *room = left;
        } else {
            *piece = MessagePart::made(Block::Text(Cow::Owned(literal(&media.described()))));
            has_replaced = true;
        }
    }
    has_replaced
}
