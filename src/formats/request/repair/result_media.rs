//! Moves images and files out of tool results, if the model accepts them only from the user. They follow the
//! results in a user message.

use super::super::Target;
use super::super::arrange::{Turn, TurnContent};
use super::super::block::{Block, MessagePart, Output};
use super::super::media::Kind;
use super::super::read::Speaker;
use crate::Format;
use crate::family::ResultMedia;

pub(super) fn move_out(turns: &mut Vec<Turn<'_>>, target: Target) {
    let accepted = match target.format {
        Format::OpenaiChat => ResultMedia::None,
        Format::Bedrock => target.model.result_media_on_bedrock(),
        format if format.is_googles() && target.model.rules.rejects_result_media => ResultMedia::None,
        _ => ResultMedia::All,
    };
    if accepted == ResultMedia::All {
        return;
    }
    for mut turn in std::mem::take(turns) {
        let mut moved = Vec::new();
        let results =
            if let TurnContent::Results(results) = &mut turn.content { &mut results[..] } else { &mut [] };
        for call in results {
            if let Some((_, MessagePart { block: Block::ToolResult(result), .. })) = &mut call.result
                && let Output::Pieces(pieces) = &mut result.output
                && pieces.iter().any(|piece| must_move(piece, accepted))
            {
                result.is_edited = true;
                if target.format == Format::Gemini {
                    // Its writer puts the media of an edited result after the results.
                    continue;
                }
                moved.push(MessagePart::text(&format!("[result of {}]", call.name)));
                moved.extend(pieces.extract_if(.., |piece| must_move(piece, accepted)));
                if pieces.is_empty() {
                    result.output = Output::of("\"The result is shown below.\"");
                }
            }
        }
        let at = turn.at;
        turns.push(turn);
        if !moved.is_empty() {
            turns.push(Turn::new(at, Speaker::User, false, TurnContent::Pieces(moved)));
        }
    }
}

fn must_move(piece: &MessagePart<'_>, accepted: ResultMedia) -> bool {
    let Block::Media(media) = &piece.block else { return false };
    match accepted {
        ResultMedia::All => false,
        ResultMedia::NoBinaryDocuments => media.kind == Kind::Document && !media.is_text(),
        ResultMedia::NoImages => media.kind == Kind::Image,
        ResultMedia::None => true,
    }
}
