//! Gives a model the order of [`Roles`] that its chat template requires. The arranger has already placed the
//! system messages. This decides the [`Seam`] between two turns, and the writers follow it.

use super::super::Target;
use super::super::arrange::{Seam, Turn, TurnContent};
use super::super::block::{Block, MessagePart};
use super::super::media::Kind;
use super::super::read::{Message, Speaker};
use crate::Format;
use crate::family::{Roles, Tools};

pub(super) fn mend(turns: &mut [Turn<'_>], messages: &[Message<'_>], target: Target) {
    let roles = target.roles();
    if roles == Roles::Any {
        return;
    }
    let has_results_alone = roles == Roles::Alternating
        || target.format == Format::Bedrock && target.model.rules.tools == Tools::ResultsAlone;
    // In the other formats, results are in a message of the user.
    let has_tool_role = !matches!(target.format, Format::Anthropic | Format::Gemini | Format::Bedrock);
    for next in 1..turns.len() {
        let previous = &turns[next - 1];
        let turn = &turns[next];
        let must_alternate = || roles == Roles::Alternating || is_gap_between(previous, turn, messages);
        turns[next].seam = match (previous.speaker, turn.speaker) {
            (Speaker::Tool, Speaker::User) if has_results_alone || has_tool_role && must_alternate() => {
                Seam::AfterReply
            }
            (Speaker::Tool | Speaker::User, Speaker::User) | (Speaker::Assistant, Speaker::Assistant)
                if must_alternate() =>
            {
                Seam::Joined
            }
            // Join the rest of a joined reply too, since its calls must stay together.
            (Speaker::Assistant, Speaker::Assistant) if previous.seam == Seam::Joined => Seam::Joined,
            _ => Seam::Usual,
        };
    }
}

/// Claude on Bedrock rejects any document but a PDF in a message with tool results. Bedrock joins messages of
/// the same role, so the assistant must speak between them.
pub(super) fn part_documents_from_results(turns: &mut [Turn<'_>]) {
    let is_rejected = |piece: &MessagePart<'_>| match &piece.block {
        Block::Media(media) => media.kind == Kind::Document && media.extension() != Some("pdf"),
        _ => false,
    };
    let mut follows_results = false;
    for turn in turns {
        if follows_results
            && turn.speaker == Speaker::User
            && matches!(&turn.content, TurnContent::Pieces(pieces) if pieces.iter().any(is_rejected))
        {
            turn.seam = Seam::AfterReply;
        }
        follows_results = match turn.speaker {
            Speaker::Tool => true,
            Speaker::User => follows_results && turn.seam != Seam::AfterReply,
            Speaker::Assistant | Speaker::System => false,
        };
    }
}

/// Whether these turns are adjacent only because the window has omitted or summarised messages.
fn is_gap_between(previous: &Turn<'_>, turn: &Turn<'_>, messages: &[Message<'_>]) -> bool {
    let between = &messages[turn.at.min(previous.at + 1)..=turn.at];
    between.iter().any(|message| message.summary || !message.follows)
}
