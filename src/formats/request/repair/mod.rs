//! Changes what a provider would reject, so that one bad message never blocks a conversation.
//!
//! Repairs apply in a message's own format too. Each changes as little as it can, and has a note:
//! [`Change`] lists them.

mod calls;
mod changed;
mod media;
mod model;
mod reasoning;
mod references;
mod result_media;
mod roles;
mod served;
mod toolset;
mod without_tools;

pub(super) use self::calls::Calls;
use super::Target;
use super::arrange::{Arranged, Turn, TurnContent};
use super::block::{Block, MessagePart, Thought};
use super::note::{Change, Notes};
use super::read::{Content, Message, Speaker};
use crate::Format;
use crate::stored::kind;

/// Makes the repairs that depend on one message, whose stored form is `body`.
#[inline]
pub(super) fn one<'a>(
    body: &[u8],
    message: &mut Message<'a>,
    content: &mut Content<'a>,
    target: Target,
    notes: &mut Notes<'a>,
) {
    let pieces: &mut [MessagePart<'a>] = match content {
        Content::Text(_) if message.fields.is_empty() && !target.needs_reasoning_in_all_replies() => return,
        Content::Text(_) => &mut [],
        Content::Pieces(pieces) => pieces,
    };
    if message.speaker == Speaker::Assistant {
        changed::drop_claims(body, message, pieces, target.format, notes);
    }
    model::fit(message, pieces, target, notes);
}

/// Makes the repairs that depend on several messages. Returns the seq of the newest message whose media
/// displaced older media, or 0.
pub(super) fn all<'a>(
    arranged: &mut Arranged<'a>,
    messages: &[Message<'a>],
    target: Target,
    cut_to: Option<f64>,
    notes: &mut Notes<'a>,
) -> u64 {
    let format = target.format;
    let is_plain = |turn: &Turn<'_>| matches!(turn.content, TurnContent::Text(_));
    if matches!(format, Format::Anthropic | Format::Bedrock) {
        move_directives(&mut arranged.turns, messages, notes);
    }
    let has_only_texts =
        format != Format::OpenaiResponses && arranged.system.iter().chain(&arranged.turns).all(is_plain);
    let displaced_by = if has_only_texts { 0 } else { parts(arranged, messages, target, cut_to, notes) };
    roles::mend(&mut arranged.turns, messages, target);
    if format == Format::Bedrock && target.model.family().is_none_or(|family| family == "claude") {
        roles::part_documents_from_results(&mut arranged.turns);
    }
    displaced_by
}

/// The repairs of [`all`] that a conversation of plain texts does not need.
fn parts<'a>(
    arranged: &mut Arranged<'a>,
    messages: &[Message<'a>],
    target: Target,
    cut_to: Option<f64>,
    notes: &mut Notes<'a>,
) -> u64 {
    let format = target.format;
    if format == Format::Bedrock && target.has_tools == Some(false) {
        without_tools::rounds_as_text(&mut arranged.turns, messages, notes);
    }
    if format == Format::Anthropic {
        move_compaction(&mut arranged.turns, messages, notes);
        toolset::fit_results(&mut arranged.turns, messages, notes);
    }
    served::keep_pairs(&mut arranged.turns, format, arranged.is_open, notes);
    reasoning::drop_stranded(&mut arranged.turns, messages, format);
    if format == Format::OpenaiResponses {
        drop_old_triggers(&mut arranged.turns);
        reasoning::drop_stale_ids(&mut arranged.turns, messages, notes);
        served::keep_pairs(&mut arranged.turns, format, arranged.is_open, notes);
        reasoning::drop_stranded(&mut arranged.turns, messages, format);
    }
    for turn in &mut arranged.turns {
        if let TurnContent::Pieces(pieces) = &mut turn.content {
            let count = pieces.len();
            pieces.retain(|piece| !matches!(piece.block, Block::Removed | Block::Thought(Thought::Lost)));
            if pieces.len() < count {
                notes.add(messages[turn.at].seq, Change::Unpaired);
            }
        }
    }
    let displaced_by = media::fit(arranged, messages, format, cut_to, notes);
    result_media::move_out(&mut arranged.turns, target);
    arranged.turns.retain(|turn| !turn.is_empty());
    if format == Format::Bedrock {
        drop_lone_breakpoints(&mut arranged.turns, messages, notes);
    }
    displaced_by
}

/// Claude accepts a system message only between a user message and an assistant message. So this moves a
/// system message after the user messages that follow it, and drops one that lies between two assistant
/// messages.
fn move_directives<'a>(turns: &mut Vec<Turn<'a>>, messages: &[Message<'a>], notes: &mut Notes<'a>) {
    let is = |turn: &Turn<'_>, speaker| turn.speaker == speaker;
    if !turns.iter().any(|turn| is(turn, Speaker::System)) {
        return;
    }
    for run in turns.chunk_by_mut(|one, next| is(one, Speaker::Assistant) == is(next, Speaker::Assistant)) {
        run.sort_by_key(|turn| is(turn, Speaker::System));
        if is(&run[0], Speaker::System) {
            for turn in run {
                notes.add(messages[turn.at].seq, Change::Unpaired);
                turn.content = TurnContent::Pieces(Vec::new());
            }
        }
    }
    turns.retain(|turn| !is(turn, Speaker::System) || !turn.is_empty());
}

/// Claude accepts the signed block of a summary only at the very beginning, even if older messages are
/// pinned.
fn move_compaction<'a>(turns: &mut [Turn<'a>], messages: &[Message<'a>], notes: &mut Notes<'a>) {
    let is_it = |turn: &Turn<'_>| messages[turn.at].summary && turn.begins_with_compaction();
    if let Some(position @ 1..) = turns.iter().position(is_it) {
        notes.add(messages[turns[position].at].seq, Change::CompactionMoved);
        notes.dependencies.forbids_reuse = true;
        turns[..=position].rotate_right(1);
    }
}

/// Drops each message whose only blocks are cache breakpoints, which are separate blocks in Bedrock.
fn drop_lone_breakpoints<'a>(turns: &mut Vec<Turn<'a>>, messages: &[Message<'a>], notes: &mut Notes<'a>) {
    let mut previous = None;
    turns.retain(|turn| {
        let role = if turn.speaker == Speaker::Tool { Speaker::User } else { turn.speaker };
        let is_lone = previous != Some(role)
            && matches!(&turn.content, TurnContent::Pieces(pieces) if pieces.iter().all(|piece| kind(&piece.raw) == "cachePoint"));
        if is_lone {
            notes.add(messages[turn.at].seq, Change::EmptyMessage);
        } else {
            previous = Some(role);
        }
        !is_lone
    });
}

/// OpenAI accepts a `compaction_trigger` only as the last item.
fn drop_old_triggers(turns: &mut [Turn<'_>]) {
    for (_, piece) in turns.iter_mut().rev().skip(1).flat_map(Turn::parts) {
        if matches!(piece.block, Block::Opaque) && kind(&piece.raw) == "compaction_trigger" {
            piece.block = Block::Removed;
        }
    }
}
