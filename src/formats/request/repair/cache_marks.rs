//! Removes old cache breakpoints: `cache_control` of Anthropic and of gateways, `cachePoint` of Bedrock.
//!
//! A client marks the end of its request, and appends that message with the breakpoint. So the log has ever
//! more of them. But providers reject a request with more than four.

use super::super::arrange::{Arranged, Said, Turn};
use super::super::block::{Answer, Block, MessagePart, Output};
use super::super::note::{Change, Notes};
use super::super::read::Message;
use crate::formats::Format;
use crate::formats::json::member;

/// Breakpoints that stay in the system prompt.
const IN_SYSTEM: usize = 1;

/// Removes all breakpoints but the newest ones.
pub(super) fn drop_old<'a>(
    arranged: &mut Arranged<'a>,
    messages: &[Message<'a>],
    format: Format,
    notes: &mut Notes<'a>,
) {
    let Some((name, in_messages)) = format.provider().cache_breakpoints else { return };
    for (turns, most) in [(&mut arranged.system, IN_SYSTEM), (&mut arranged.turns, in_messages)] {
        let mut marked = Vec::new();
        let is_marked = |piece: &MessagePart<'_>| {
            let may_have_one =
                format == Format::Anthropic || !matches!(piece.block, Block::Call(_) | Block::Answer(_));
            may_have_one
                && piece.native().is_some_and(|raw| raw.contains(name) && member(raw, name).is_some())
        };
        for (at, piece) in turns.iter_mut().flat_map(Turn::parts) {
            if is_marked(piece) {
                marked.push((at, piece));
            } else if let (Format::OpenaiChat, Block::Answer(Answer { output: Output::Pieces(pieces), .. })) =
                (format, &mut piece.block)
            {
                marked.extend(pieces.iter_mut().filter(|piece| is_marked(piece)).map(|piece| (at, piece)));
            }
        }
        marked.iter().for_each(|(at, _)| notes.ties.counted(messages[*at].seq));
        let old = marked.len().saturating_sub(most);
        for (at, piece) in marked.into_iter().take(old) {
            notes.add(messages[at].seq, Change::CacheBreakpoint);
            // In Bedrock, a breakpoint is a part of its own.
            if format == Format::Bedrock { piece.block = Block::Removed } else { piece.set(&[name], None) }
        }
        for turn in turns.iter_mut().filter(|_| old > 0) {
            if let Said::Pieces(pieces) = &mut turn.said {
                pieces.retain(|piece| !matches!(piece.block, Block::Removed));
            }
        }
    }
}
