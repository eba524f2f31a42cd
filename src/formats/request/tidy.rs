//! Removes what a vendor would refuse in the assistant's words: reasoning that leads to nothing, and calls or
//! results without their other half.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::super::Format;
use super::Note;
use super::arrange::{Said, Turn};
use super::block::{Block, MessagePart, Served, Thought};
use super::json::{is_blank, member, scalar};
use super::out::push_without;
use super::read::{Message, Speaker};
use super::served::keep_served_pairs;

/// Why a part must be left out for this vendor, wherever it is. Empty if no note is needed. `beside` are the
/// other members of its message. `rebound` says that something before the message has changed.
pub(super) fn misplaced(
    piece: &MessagePart<'_>,
    format: Format,
    beside: &str,
    rebound: bool,
) -> Option<&'static str> {
    let native = piece.formats.has(format);
    Some(match &piece.block {
        // Gemini signs empty texts too, so they must stay.
        Block::Text(_) if native && format == Format::Gemini && piece.raw.contains("ignature") => {
            return None;
        }
        Block::Text(text) if is_blank(text) => "",
        Block::Thought(Thought::Sealed { is_blank }) if native && rebound && is_bound(beside, *is_blank) => {
            "Its reasoning is left out: it is bound to messages that are not shown any more."
        }
        Block::Thought(Thought::Free) if native && matches!(format, Format::Anthropic | Format::Bedrock) => {
            "Reasoning without a signature is left out."
        }
        Block::Thought(_) if !native => "Reasoning of another vendor's model is left out.",
        Block::Served(Served::Answer(_)) if !native => "",
        Block::Served(_) if !native => "A tool that another vendor ran itself is left out.",
        Block::Bound if !native => "A part that only another vendor knows is left out.",
        Block::Permission { .. } | Block::Permitted { .. } if !native => "",
        Block::Aside => "",
        _ => return None,
    })
}

/// Whether Claude refuses this reasoning once anything before it has changed. Its models since 5.1 do, and
/// take the request without it. Those up to 4.5 refuse an open tool round without its reasoning.
///
/// With `thinking.block_binding`, the vendor would decide itself. But only its newest models accept that
/// member, and only with an extra header, so the request could not be sent as it is.
///
/// `beside` names the model if the SDK's answer was appended whole. Answers of Bedrock never name it. Without
/// a name, the text of the reasoning decides: newer models hold it back unless they are asked for it, older
/// ones never do. In doubt, the reasoning stays: a client can send `block_binding` to a newer model, but
/// nothing like it to an older one.
fn is_bound(beside: &str, is_blank: bool) -> bool {
    let model = member(beside, "model").and_then(scalar);
    model.and_then(|model| claude_version(&model)).map_or(is_blank, |version| version > (5, 0))
}

/// Major and minor version in names such as `claude-3-7-sonnet-20250219` and
/// `us.anthropic.claude-opus-5-5-v1:0`.
fn claude_version(model: &str) -> Option<(u8, u8)> {
    let (_, name) = model.split_once("claude-")?;
    let mut words = name.split(['-', '.', '@', ':']).map(|word| word.parse().ok());
    let major = words.find_map(|number| number)?;
    Some((major, words.next().flatten().unwrap_or(0)))
}

/// Removes parts that must not be sent, and returns notes about them. `open` says whether the vendor may
/// continue the assistant's last words.
pub(super) fn tidy<'a>(
    turns: &mut [Turn<'a>],
    messages: &[Message<'a>],
    format: Format,
    open: bool,
) -> Vec<Note> {
    let mut notes = Vec::new();
    // All that a text can lose is the id that it has in OpenAI Responses.
    let has_id = |turn: &Turn<'_>| format == Format::OpenaiResponses && !messages[turn.at].beside.is_empty();
    if turns.iter().all(|turn| matches!(turn.said, Said::Text(_)) && !has_id(turn)) {
        return notes;
    }
    let is_assistant = |turn: &Turn<'_>| turn.speaker == Speaker::Assistant;
    let same_side = |one: &Turn<'_>, next: &Turn<'_>| is_assistant(one) == is_assistant(next);
    keep_served_pairs(turns, format, open);
    turns.chunk_by_mut(same_side).for_each(drop_lost_reasoning);
    if format == Format::OpenaiResponses {
        drop_stale_ids(turns, messages);
        turns.chunk_by_mut(same_side).for_each(drop_lost_reasoning);
    }
    for turn in turns {
        if let Said::Pieces(pieces) = &mut turn.said {
            let all = pieces.len();
            pieces.retain(|piece| !matches!(piece.block, Block::Aside | Block::Thought(Thought::Lost)));
            if pieces.len() < all {
                let text = "A part is left out: what belongs to it is not there.".into();
                notes.push(Note { seq: messages[turn.at].seq, text });
            }
        }
    }
    notes
}

/// Marks reasoning as lost if nothing follows that it led to.
fn drop_lost_reasoning(turns: &mut [Turn<'_>]) {
    let mut next = Next::Nothing;
    for turn in turns.iter_mut().rev() {
        let Said::Pieces(pieces) = &mut turn.said else {
            next = Next::Words;
            continue;
        };
        for piece in pieces.iter_mut().rev() {
            let thought = match piece.block {
                Block::Aside | Block::Thought(Thought::Lost) => continue,
                Block::Thought(thought) => thought,
                _ => {
                    next = Next::Words;
                    continue;
                }
            };
            // An item of reasoning must be followed by an item of its own, not by more reasoning.
            let stranded = thought == Thought::Leading && next == Next::Thought;
            if next == Next::Nothing || stranded {
                piece.block = Block::Thought(Thought::Lost);
            } else {
                next = Next::Thought;
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Nothing,
    Thought,
    Words,
}

/// In OpenAI Responses, an item's id binds it to the reasoning that led to it. If anything before an item is
/// missing, that reasoning may be missing too. So the item loses its id, or is left out if it needs one. The
/// same happens to an item that comes a second time.
fn drop_stale_ids<'a>(turns: &mut [Turn<'a>], messages: &[Message<'a>]) {
    let (mut whole, mut led) = (true, false);
    let mut seen = BTreeSet::new();
    for turn in turns {
        whole &= turn.follows;
        led &= turn.follows && turn.speaker == Speaker::Assistant;
        if let Said::Pieces(pieces) = &mut turn.said {
            for piece in pieces {
                let again = piece.id.take().is_some_and(|id| !seen.insert(id));
                match &piece.block {
                    Block::Thought(thought) if again || *thought == Thought::Lost => {
                        (whole, led) = (false, false);
                        piece.block = Block::Aside;
                    }
                    Block::Thought(_) => led = true,
                    Block::Served(_) if again || !(whole || led) => piece.block = Block::Aside,
                    Block::Call(call) if (again || !(whole || led)) && !call.strict => {
                        let mut unnamed = String::with_capacity(piece.raw.len());
                        push_without(&mut unnamed, &piece.raw, |key, _| key == "id");
                        piece.raw = Cow::Owned(unnamed);
                    }
                    _ => {}
                }
            }
        }
        let id = member(messages[turn.at].beside, "id").and_then(scalar);
        turn.follows = (whole || led) && id.is_none_or(|id| seen.insert(id));
    }
}
