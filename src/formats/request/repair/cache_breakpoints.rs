//! Removes old cache breakpoints: `cache_control` of Anthropic and of gateways, `cachePoint` of Bedrock.
//!
//! A client puts a breakpoint on the last message of its request, and appends that message to the log. So
//! breakpoints accumulate, but providers reject a request with more than four.

use super::super::arrange::{Arranged, Said, Turn};
use super::super::block::{Block, MessagePart, Output, ToolResult};
use super::super::breakpoints::Breakpoints;
use super::super::note::{Change, Notes};
use super::super::read::Message;
use crate::Format;
use crate::json::get_field;

/// How many breakpoints stay in the system prompt.
const IN_SYSTEM: usize = 1;

/// Removes all breakpoints but the newest ones.
pub(super) fn drop_old<'a>(
    arranged: &mut Arranged<'a>,
    messages: &[Message<'a>],
    format: Format,
    notes: &mut Notes<'a>,
) {
    let Some((name, in_messages)) = format.provider().cache_breakpoints else { return };
    let mut own = Breakpoints::default();
    let system = (&mut arranged.system, IN_SYSTEM, &mut own.in_system);
    for (turns, most, has_own) in [system, (&mut arranged.turns, in_messages, &mut own.in_messages)] {
        let mut breakpoints = Vec::new();
        let has_breakpoint = |piece: &MessagePart<'_>| {
            let may_have_one =
                format == Format::Anthropic || !matches!(piece.block, Block::Call(_) | Block::ToolResult(_));
            may_have_one
                && piece.native().is_some_and(|raw| raw.contains(name) && get_field(raw, name).is_some())
        };
        for (at, piece) in turns.iter_mut().flat_map(Turn::parts) {
            if has_breakpoint(piece) {
                breakpoints.push((at, piece));
            } else if let (
                Format::OpenaiChat,
                Block::ToolResult(ToolResult { output: Output::Pieces(pieces), .. }),
            ) = (format, &mut piece.block)
            {
                breakpoints
                    .extend(pieces.iter_mut().filter(|piece| has_breakpoint(piece)).map(|piece| (at, piece)));
            }
        }
        *has_own = !breakpoints.is_empty();
        for (at, _) in &breakpoints {
            notes.dependencies.add_limited(messages[*at].seq);
        }
        let old = breakpoints.len().saturating_sub(most);
        for (at, piece) in breakpoints.into_iter().take(old) {
            notes.add(messages[at].seq, Change::CacheBreakpoint);
            // In Bedrock, a breakpoint is a part of its own.
            if format == Format::Bedrock { piece.block = Block::Removed } else { piece.set(&[name], None) }
        }
        if old == 0 {
            continue;
        }
        for turn in turns.iter_mut() {
            if let Said::Pieces(pieces) = &mut turn.said {
                pieces.retain(|piece| !matches!(piece.block, Block::Removed));
            }
        }
    }
    notes.dependencies.own_breakpoints = own;
}
