//! Bedrock rejects tool calls and results in a request that defines no tools. So each round becomes text in a
//! user message. In an assistant message, the model would imitate that text.

use std::mem;

use super::super::arrange::{Turn, TurnContent, output_as_text};
use super::super::block::{Block, MessagePart, Output};
use super::super::note::{Change, Notes};
use super::super::read::{Message, Speaker};
use super::super::write::{INTERRUPTED, call_values};

pub(super) fn rounds_as_text<'a>(turns: &mut [Turn<'a>], messages: &[Message<'a>], notes: &mut Notes<'a>) {
    // The calls of the current round. Its results have the same order.
    let mut calls = Vec::new();
    for turn in turns {
        match &mut turn.content {
            TurnContent::Text(_) => {}
            TurnContent::Pieces(pieces) => pieces.retain(|piece| {
                if let Block::Call(call) = &piece.block {
                    calls.push(format!("[tool call: {}]\n{}", call.name, call_values(call).2));
                }
                let is_of_tool = matches!(piece.block, Block::Call(_) | Block::Served(_));
                if is_of_tool {
                    notes.add(messages[turn.at].seq, Change::ToolsAsText);
                }
                !is_of_tool
            }),
            TurnContent::Results(results) => {
                let mut pieces = Vec::new();
                for (call, outcome) in mem::take(&mut calls).iter().zip(results) {
                    let output = outcome.result().map(|(result, _)| result.output.clone());
                    pieces.push(MessagePart::text(call));
                    pieces.extend(output_as_text(&outcome.name, output.unwrap_or(Output::of(INTERRUPTED))));
                }
                turn.speaker = Speaker::User;
                turn.content = TurnContent::Pieces(pieces);
            }
        }
    }
}
