//! Keeps a request for Bedrock within five documents.
//!
//! Bedrock refuses a request with more. A sixth attachment would end the conversation, until the first one is
//! cut away. So the newest documents stay, and older ones become a text that names them.

use std::borrow::Cow;

use super::super::Format;
use super::Note;
use super::arrange::{Arranged, Said, Turn};
use super::block::{Block, Formats, Kind, Media, MessagePart, Output};
use super::json::literal;
use super::read::{Message, Speaker};
use super::write::bedrock::attached_format;

pub(super) const DOCUMENTS_MAX: usize = 5;
const WHY: &str = "Bedrock takes only the five newest documents: an older one is shown by its name.";

/// Replaces all documents but the newest ones.
pub(super) fn name_old_documents(arranged: &mut Arranged<'_>, messages: &[Message<'_>]) {
    let Arranged { turns, notes, displaced_by, .. } = arranged;
    let (mut room, mut newest) = (DOCUMENTS_MAX, 0);
    // Returns whether it has replaced any of these parts, which are of the message at this position.
    let mut replace = |at: usize, pieces: &mut [MessagePart<'_>]| {
        let (seq, mut has_replaced) = (messages[at].seq, false);
        for piece in pieces.iter_mut().rev() {
            let Some(document) = attached_document(piece) else { continue };
            if room > 0 {
                (room, newest) = (room - 1, seq.max(newest));
            } else {
                *piece = MessagePart::made(Block::Text(Cow::Owned(literal(&document.described()))));
                has_replaced = true;
            }
        }
        if has_replaced {
            notes.push(Note { seq, text: WHY.into() });
            *displaced_by = newest;
        }
        has_replaced
    };
    // The assistant's documents are never attached.
    for Turn { at, said, .. } in turns.iter_mut().rev().filter(|turn| turn.speaker != Speaker::Assistant) {
        match said {
            Said::Text(_) => {}
            Said::Pieces(pieces) => _ = replace(*at, pieces),
            Said::Results(results) => {
                for (at, result) in results.iter_mut().rev().filter_map(|call| call.answer.as_mut()) {
                    if let Block::Answer(answer) = &mut result.block
                        && let Output::Pieces(pieces) = &mut answer.output
                        && replace(*at, pieces)
                    {
                        // Its JSON still has the document.
                        result.formats = Formats::NONE;
                    }
                }
            }
        }
    }
}

/// The document that this part attaches to a request for Bedrock, if any.
fn attached_document<'p, 'a>(piece: &'p MessagePart<'a>) -> Option<&'p Media<'a>> {
    let Block::Media(media) = &piece.block else { return None };
    let is_attached = piece.formats.has(Format::Bedrock) || attached_format(media).is_some();
    (media.kind == Kind::Document && is_attached).then_some(media)
}
