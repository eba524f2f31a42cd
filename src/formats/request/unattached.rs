//! Finds the pictures and files that a vendor does not take, so that `explain` can name them.

use super::super::Format;
use super::Note;
use super::arrange::{Arranged, Said, Turn};
use super::block::{Answer, Block, MessagePart, Output};
use super::read::{Message, Speaker};
use super::write::attaches;

/// A note for each picture or file of which the model gets only a description.
pub(super) fn unattached(arranged: &Arranged<'_>, messages: &[Message<'_>], format: Format) -> Vec<Note> {
    let mut notes = Vec::new();
    for turn in arranged.system.iter().chain(&arranged.turns) {
        // Only these two take media from the assistant.
        let may_attach =
            turn.speaker != Speaker::Assistant || matches!(format, Format::Gemini | Format::AiSdk);
        for (at, piece) in parts(turn) {
            let Block::Media(media) = &piece.block else { continue };
            let is_attached = may_attach && (piece.formats.has(format) || attaches(format, media));
            if !is_attached && media.text().is_none() {
                let text =
                    format!("The vendor does not take this here, so it becomes {}.", media.described());
                notes.push(Note { seq: messages[at].seq, text: text.into() });
            }
        }
    }
    notes
}

/// The parts of a turn, or those within its results. Each comes with the position of its message.
fn parts<'t, 'a>(turn: &'t Turn<'a>) -> Vec<(usize, &'t MessagePart<'a>)> {
    let of = |at: usize, pieces: &'t [MessagePart<'a>]| pieces.iter().map(move |piece| (at, piece));
    match &turn.said {
        Said::Text(_) => Vec::new(),
        Said::Pieces(pieces) => of(turn.at, pieces).collect(),
        Said::Results(results) => {
            let within = |(at, result): &'t (usize, MessagePart<'a>)| match &result.block {
                Block::Answer(Answer { output: Output::Pieces(pieces), .. }) => of(*at, pieces),
                _ => of(*at, &[]),
            };
            results.iter().filter_map(|call| call.answer.as_ref()).flat_map(within).collect()
        }
    }
}
