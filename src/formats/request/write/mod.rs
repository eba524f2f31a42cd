//! Writes an arranged conversation as a request for one vendor. Parts that came in the vendor's shape are
//! copied.

mod ai_sdk;
mod anthropic;
pub(super) mod bedrock;
mod gemini;
mod openai_chat;
mod openai_responses;

use std::borrow::Cow;

use super::super::Format;
use super::arrange::{Arranged, Said, Turn};
use super::block::{Block, Call, Input, Media, MessagePart, Output};
use super::json::{Member, content, is_blank, joined, literal, members, object_in};
use super::out::Out;
use super::read::{Message, Speaker};
use super::round::CallOutcome;

/// The result of a call that was interrupted.
const INTERRUPTED: &str = "\"Interrupted: there is no result.\"";
/// Begins a conversation if the assistant speaks first. Some vendors require that the user begins.
const OPENING: &str = "\"(The assistant speaks first.)\"";

/// Begins a message of the assistant in the formats that have a `content`, and one of the user.
const ASSISTANT: &str = r#"{"role":"assistant","content":"#;
const USER: &str = r#"{"role":"user","content":"#;

/// Appends the request as JSON.
pub(super) fn write(out: &mut Out, format: Format, messages: &[Message<'_>], arranged: &Arranged<'_>) {
    out.push(b'{');
    match format {
        Format::OpenaiChat => openai_chat::write(out, messages, &arranged.turns),
        Format::OpenaiResponses => openai_responses::write(out, messages, &arranged.turns),
        Format::Anthropic => anthropic::write(out, messages, arranged),
        Format::Bedrock => bedrock::write(out, arranged),
        Format::Gemini => gemini::write(out, arranged),
        Format::AiSdk => ai_sdk::write(out, messages, arranged),
    }
    out.push(b'}');
}

/// Whether a request can have this picture or file of another vendor in a message of the user.
pub(super) fn attaches(format: Format, media: &Media<'_>) -> bool {
    match format {
        Format::OpenaiChat => openai_chat::media_part(media).is_some(),
        Format::OpenaiResponses => openai_responses::media_part(media).is_some(),
        Format::Anthropic => anthropic::media_block(media).is_some(),
        Format::Bedrock => bedrock::attached_format(media).is_some(),
        Format::Gemini => gemini::attached(media).is_some(),
        Format::AiSdk => ai_sdk::media_part(media).is_some(),
    }
}

/// Appends several pieces of JSON.
fn push(out: &mut Out, pieces: &[&str]) {
    pieces.iter().for_each(|piece| out.push_str(piece));
}

/// Appends an entry of a list, made of several pieces.
fn entry(out: &mut Out, pieces: &[&str]) {
    out.comma();
    push(out, pieces);
}

/// Appends a part that has only a text, in the shape that several vendors share.
fn text_part(out: &mut Out, text: &str) {
    entry(out, &[r#"{"type":"text","text":"#, text, "}"]);
}

/// Appends a part that has only a text, in the shape of vendors whose parts have no `type`.
fn untyped_text(out: &mut Out, text: &[u8]) {
    out.comma();
    out.push_str(r#"{"text":"#);
    out.push_text(text);
    out.push(b'}');
}

/// Begins a message in OpenAI's formats, which tell the roles of the system.
fn head(speaker: Speaker, message: &Message<'_>) -> &'static str {
    match speaker {
        Speaker::Assistant => ASSISTANT,
        Speaker::System if message.developer => r#"{"role":"developer","content":"#,
        Speaker::System => r#"{"role":"system","content":"#,
        Speaker::User | Speaker::Tool => USER,
    }
}

/// Appends the members beside the content that `keeps` accepts by name and value.
fn write_beside(out: &mut Out, message: &Message<'_>, keeps: impl Fn(&str, &str) -> bool) {
    // Most messages have none.
    if message.beside.is_empty() {
        return;
    }
    for Member { name, value, .. } in members(message.beside) {
        if keeps(&name, value) {
            push(out, &[",\"", &name, "\":", value]);
        }
    }
}

/// Splits turns into messages. Consecutive turns of the assistant become one message if the vendor wants that
/// (`together`), or if the first one has calls or ends with reasoning, which must stay with what follows.
fn grouped<'t, 'a>(turns: &'t [Turn<'a>], together: bool) -> impl Iterator<Item = &'t [Turn<'a>]> {
    let mut rest = turns;
    std::iter::from_fn(move || {
        let first = rest.first()?;
        let joins = first.speaker == Speaker::Assistant && (together || is_open(first));
        let others = rest.iter().take_while(|turn| turn.speaker == Speaker::Assistant).count();
        let (group, after) = rest.split_at(if joins { others } else { 1 });
        rest = after;
        Some(group)
    })
}

fn is_open(turn: &Turn<'_>) -> bool {
    let Said::Pieces(pieces) = &turn.said else { return false };
    let thought = pieces.last().is_some_and(|last| matches!(last.block, Block::Thought(_)));
    thought || pieces.iter().any(|piece| matches!(piece.block, Block::Call(_)))
}

/// Whether the next turn came in the same message as one of these results.
fn came_with(results: &[CallOutcome<'_>], next: Option<&Turn<'_>>) -> bool {
    let Some(next) = next else { return false };
    let with = |result: &CallOutcome<'_>| result.answer.as_ref().is_some_and(|(at, _)| *at == next.at);
    next.speaker != Speaker::Assistant && results.iter().any(with)
}

/// Appends the text of these turns, if they have nothing else. Returns whether that is so. A text that was
/// sent in a list stays in a list.
fn wrote_text(out: &mut Out, turns: &[Turn<'_>], listed: bool) -> bool {
    let [turn] = turns else { return false };
    match &turn.said {
        Said::Text(text) if listed => {
            out.push_str(r#"[{"type":"text","text":"#);
            out.push_text(text);
            out.push_str("}]");
        }
        Said::Text(text) => out.push_text(text),
        Said::Pieces(pieces) => match plain_text(pieces).filter(|_| !listed) {
            Some(text) => out.push_str(text),
            None => return false,
        },
        Said::Results(_) => return false,
    }
    true
}

/// The text of these parts, if they have nothing else.
fn plain_text<'t>(pieces: &'t [MessagePart<'_>]) -> Option<&'t str> {
    match pieces {
        [MessagePart { block: Block::Text(text), plain: true, .. }] => Some(text),
        _ => None,
    }
}

/// The parts of these turns, in order.
fn pieces<'t, 'a>(turns: &'t [Turn<'a>]) -> impl Iterator<Item = Cow<'t, MessagePart<'a>>> {
    turns.iter().flat_map(|turn| {
        let (text, pieces): (Option<&'a [u8]>, &[MessagePart<'a>]) = match &turn.said {
            Said::Text(text) => (Some(text), &[]),
            Said::Pieces(pieces) => (None, pieces),
            Said::Results(_) => (None, &[]),
        };
        // Stored text is UTF-8, since no other is accepted.
        let text = text.and_then(|text| std::str::from_utf8(text).ok());
        let text = text.map(|text| Cow::Owned(MessagePart::made(Block::Text(Cow::Borrowed(text)))));
        text.into_iter().chain(pieces.iter().map(Cow::Borrowed))
    })
}

/// All texts of these parts as one literal. Media are described in words.
fn all_text<'t, 'a: 't>(pieces: impl Iterator<Item = Cow<'t, MessagePart<'a>>>) -> String {
    joined(pieces.filter_map(|piece| match &piece.block {
        Block::Text(text) => Some(text.clone().into_owned()),
        Block::Media(media) => Some(media.in_words()),
        _ => None,
    }))
}

/// The call as it was sent, if it came in this vendor's shape and still fits.
fn call_as_sent<'t>(piece: &'t MessagePart<'_>, call: &Call<'_>, format: Format) -> Option<&'t str> {
    let fits = match &call.input {
        Input::Json(json) => json.starts_with('{'),
        Input::Encoded(_) | Input::Free(_) => true,
    };
    piece.native(format).filter(|_| call.strict || (fits && call.id.as_ref() == Some(&call.sent_id)))
}

/// Whether a result contains blank texts, which most vendors refuse.
fn holds_blanks(output: &Output<'_>) -> bool {
    matches!(output, Output::Pieces(pieces) if pieces.iter().any(MessagePart::is_blank))
}

/// The input of a tool as an object.
fn input_object<'a>(input: &'a Input<'_>) -> Cow<'a, str> {
    let text = match input {
        Input::Json(json) if json.starts_with('{') => return Cow::Borrowed(json),
        Input::Json(json) if !json.starts_with('"') => return Cow::Owned(format!("{{\"input\":{json}}}")),
        Input::Free(text) => return Cow::Owned(format!("{{\"input\":{text}}}")),
        Input::Json(text) => text,
        Input::Encoded(text) => *text,
    };
    if is_blank(text) {
        return Cow::Borrowed("{}");
    }
    let object = content(text).and_then(|text| object_in(&text).map(str::to_owned));
    Cow::Owned(object.unwrap_or_else(|| format!("{{\"input\":{text}}}")))
}

/// The input of a tool as a literal that contains JSON.
fn input_text(input: &Input<'_>) -> String {
    match input {
        Input::Encoded(text) if !is_blank(text) => (*text).to_owned(),
        input => literal(&input_object(input)),
    }
}

/// The text of a result as a literal, and the media in it.
fn output_text<'t>(output: &'t Output<'_>) -> (Cow<'t, str>, Vec<&'t Media<'t>>) {
    match output {
        Output::Text(text) => (Cow::Borrowed(text), Vec::new()),
        Output::Json(json) => (Cow::Owned(literal(json)), Vec::new()),
        Output::Pieces(pieces) => {
            let text = |piece: &'t MessagePart<'_>| match &piece.block {
                Block::Text(text) => Some(&**text),
                _ => None,
            };
            let media = |piece: &'t MessagePart<'_>| match &piece.block {
                Block::Media(media) => Some(media),
                _ => None,
            };
            (Cow::Owned(joined(pieces.iter().filter_map(text))), pieces.iter().filter_map(media).collect())
        }
    }
}
