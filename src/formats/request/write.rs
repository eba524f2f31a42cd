//! Writes an arranged and repaired conversation as a request. Also has the helpers that the writers of all
//! [`providers`](crate::providers) share. Native parts are copied.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::Target;
use super::arrange::{Arranged, Seam, Turn, TurnContent};
use super::block::{Block, Call, Input, MessagePart, Output, ToolResult};
use super::media::{Body, Media};
use super::out::Out;
use super::read::{Message, Speaker};
use super::round::CallOutcome;
use crate::json::fields::{joined, json_as_text, literal, with_field};
use crate::json::fields_of;
use crate::stored::bare::without_type;

/// The result of a call that was interrupted.
pub(crate) const INTERRUPTED: &str = "\"Interrupted: there is no result.\"";
/// The user message that is inserted if the assistant speaks first. Most providers require the user to begin.
pub(crate) const OPENING: &str = "\"(The assistant speaks first.)\"";
/// The message of the assistant at a [`Seam::AfterReply`].
pub(crate) const NO_REPLY: &str = "\"(The assistant did not reply.)\"";
/// The blank `reasoning_content` for a reply without reasoning, if the model requires the field. It holds a
/// space, because an empty text counts as missing.
pub(crate) const BLANK_REASONING: &str = r#","reasoning_content":" ""#;
/// The text of a result that has no output, where a provider rejects an empty one.
pub(crate) const NO_OUTPUT: &str = "\"(no output)\"";
/// Gemini requires that the first call of each step is signed. Google documents this signature for calls that
/// another model made.
pub(crate) const UNSIGNED: &str = "\"skip_thought_signature_validator\"";

/// Appends the request as JSON.
pub(super) fn write(out: &mut Out, target: Target, messages: &[Message<'_>], arranged: &Arranged<'_>) {
    out.push(b'{');
    (target.format.provider().write)(out, messages, arranged, target);
    out.push(b'}');
}

/// Appends several pieces of JSON.
#[inline]
pub(crate) fn push(out: &mut Out, pieces: &[&str]) {
    pieces.iter().for_each(|piece| out.push_str(piece));
}

/// Appends an entry of a list, made of several pieces.
#[inline]
pub(crate) fn entry(out: &mut Out, pieces: &[&str]) {
    out.comma();
    push(out, pieces);
}

/// Appends a part that has only a text, in the shape that several providers share.
pub(crate) fn text_part(out: &mut Out, text: &str) {
    entry(out, &[r#"{"type":"text","text":"#, text, "}"]);
}

/// Appends a part that has only a text, in the shape of providers whose parts have no `type`.
#[inline]
pub(crate) fn untyped_text(out: &mut Out, text: &[u8]) {
    out.comma();
    out.push_str(r#"{"text":"#);
    out.push_text(text);
    out.push(b'}');
}

/// Copies a part without the `type` that was added to store it.
pub(crate) fn copy_untyped(out: &mut Out, raw: &str) {
    match raw.strip_prefix(r#"{"type":""#).and_then(|rest| rest.split_once("\",")) {
        Some((_, fields)) => entry(out, &["{", fields]),
        None => entry(out, &[&without_type(raw).0]),
    }
}

/// Begins a message in the formats that have a `content`.
#[inline]
pub(crate) fn begin(out: &mut Out, speaker: Speaker, is_developer: bool) {
    out.comma();
    out.push_str(match speaker {
        Speaker::Assistant => r#"{"role":"assistant","content":"#,
        Speaker::System if is_developer => r#"{"role":"developer","content":"#,
        Speaker::System => r#"{"role":"system","content":"#,
        Speaker::User | Speaker::Tool => r#"{"role":"user","content":"#,
    });
}

/// Ends a message with the extra fields of these turns. If several have the same name, the first one is
/// written.
#[inline]
pub(crate) fn end(out: &mut Out, messages: &[Message<'_>], turns: &[Turn<'_>]) {
    match turns {
        [turn] if !matches!(turn.content, TurnContent::Results(_)) => out.push_str(&messages[turn.at].fields),
        _ => write_fields(out, messages, turns),
    }
    out.push(b'}');
}

fn write_fields(out: &mut Out, messages: &[Message<'_>], turns: &[Turn<'_>]) {
    let mut written = BTreeSet::new();
    let mut add = |at: usize| {
        let new = fields_of(&messages[at].fields).filter(|field| written.insert(field.name.to_string()));
        new.for_each(|field| push(out, &[",", field.text]));
    };
    for turn in turns {
        match &turn.content {
            TurnContent::Results(results) => {
                let positions = results.iter().filter_map(|call| Some(call.result.as_ref()?.0));
                // The extra fields of a `UIMessage` that contains its results belong to the assistant's
                // message, not to the results.
                positions.filter(|at| messages[*at].speaker != Speaker::Assistant).for_each(&mut add);
            }
            _ => add(turn.at),
        }
    }
}

/// Whether the assistant speaks first.
pub(crate) fn needs_opening(turns: &[Turn<'_>]) -> bool {
    turns.first().is_some_and(|turn| turn.speaker == Speaker::Assistant)
}

/// Begins the entry of a turn in the formats whose `content` may be a text.
#[inline]
pub(crate) fn start(out: &mut Out, turn: &Turn<'_>) {
    start_with(out, turn, "");
}

/// Like [`start`], but adds the extra `fields` to the message that a [`Seam::AfterReply`] inserts.
#[inline]
pub(crate) fn start_with(out: &mut Out, turn: &Turn<'_>, fields: &str) {
    out.start(turn.at);
    if turn.seam == Seam::AfterReply {
        entry(out, &[r#"{"role":"assistant","content":"#, NO_REPLY, fields, "}"]);
    }
}

/// Which consecutive turns become one message, besides those whose [`Seam`] says so.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Join {
    /// Turns of the assistant, if the first one has calls or ends with reasoning.
    OpenReplies,
    /// Turns of the assistant, and turns of one speaker that came in one message. Results are joined with the
    /// user's parts from the same message.
    Replies,
}

/// Splits turns into messages.
pub(crate) fn grouped<'t, 'a>(turns: &'t [Turn<'a>], join: Join) -> impl Iterator<Item = &'t [Turn<'a>]> {
    let mut rest = turns;
    std::iter::from_fn(move || {
        let first = rest.first()?;
        // Fast path: speakers mostly alternate.
        if first.speaker != Speaker::Tool && rest.get(1).is_none_or(|next| next.speaker != first.speaker) {
            return rest.split_off(..1);
        }
        let joins = |next: &&Turn<'_>| match (&first.content, first.speaker) {
            _ if next.seam != Seam::Usual => next.seam == Seam::Joined,
            (_, Speaker::Assistant) => {
                next.speaker == first.speaker && (join != Join::OpenReplies || is_open(first))
            }
            (TurnContent::Results(results), _) => {
                join == Join::Replies && next.speaker == Speaker::User && came_with(results, next)
            }
            _ => next.speaker == first.speaker && join == Join::Replies && next.at == first.at,
        };
        let group;
        (group, rest) = rest.split_at(1 + rest[1..].iter().take_while(joins).count());
        Some(group)
    })
}

/// Whether a turn of the assistant has calls or ends with reasoning.
fn is_open(turn: &Turn<'_>) -> bool {
    let TurnContent::Pieces(pieces) = &turn.content else { return false };
    let thought = pieces.last().is_some_and(|last| matches!(last.block, Block::Thought(_)));
    thought || pieces.iter().any(|piece| matches!(piece.block, Block::Call(_)))
}

/// Whether a turn came in the same message as one of these results.
fn came_with(results: &[CallOutcome<'_>], turn: &Turn<'_>) -> bool {
    results.iter().any(|call| call.result.as_ref().is_some_and(|(at, _)| *at == turn.at))
}

/// If these turns are a single text, appends it and returns true. With `listed`, the text is written as a
/// list of one part, because it was sent that way.
pub(crate) fn wrote_text(out: &mut Out, turns: &[Turn<'_>], listed: bool) -> bool {
    let [turn] = turns else { return false };
    match &turn.content {
        TurnContent::Text(text) if listed => {
            out.push_str(r#"[{"type":"text","text":"#);
            out.push_text(text);
            out.push_str("}]");
        }
        TurnContent::Text(text) => out.push_text(text),
        TurnContent::Pieces(pieces) => match pieces.as_slice() {
            [only] if !listed && plain_text(only).is_some() => {
                out.push_str(plain_text(only).unwrap_or_default())
            }
            _ => return false,
        },
        TurnContent::Results(_) => return false,
    }
    true
}

/// The text of a part, if the request needs nothing else from that part.
pub(crate) fn plain_text<'t>(piece: &'t MessagePart<'_>) -> Option<&'t str> {
    match &piece.block {
        Block::Text(text) if !piece.is_native => Some(text),
        _ => None,
    }
}

/// The parts of these turns, in order.
pub(crate) fn pieces<'t, 'a>(turns: &'t [Turn<'a>]) -> impl Iterator<Item = Cow<'t, MessagePart<'a>>> {
    turns.iter().flat_map(|turn| {
        let (text, pieces): (Option<&'a [u8]>, &[MessagePart<'a>]) = match &turn.content {
            TurnContent::Text(text) => (Some(text), &[]),
            TurnContent::Pieces(pieces) => (None, pieces),
            TurnContent::Results(_) => (None, &[]),
        };
        // Stored text is UTF-8, since no other is accepted.
        let text = text.and_then(|text| std::str::from_utf8(text).ok());
        let text = text.map(|text| Cow::Owned(MessagePart::made(Block::Text(Cow::Borrowed(text)))));
        text.into_iter().chain(pieces.iter().map(Cow::Borrowed))
    })
}

/// The results of these turns, in order.
pub(crate) fn results<'t, 'a>(turns: &'t [Turn<'a>]) -> &'t [CallOutcome<'a>] {
    if let Some(Turn { content: TurnContent::Results(results), .. }) = turns.first() { results } else { &[] }
}

/// Joins the texts of these parts into one JSON string. An empty line separates them, unless a text continues
/// the previous one.
pub(crate) fn all_text<'t, 'a: 't>(pieces: impl Iterator<Item = Cow<'t, MessagePart<'a>>>) -> String {
    let mut paragraphs = Vec::<String>::new();
    for piece in pieces {
        let Block::Text(text) = &piece.block else { continue };
        match paragraphs.last_mut().filter(|_| piece.continues) {
            // Replace the closing quote.
            Some(last) => last.replace_range(last.len() - 1.., &text[1..]),
            None => paragraphs.push(text.to_string()),
        }
    }
    joined(paragraphs)
}

/// The id and the name of a call as literals, and its input as JSON.
pub(crate) fn call_values<'t>(call: &'t Call<'_>) -> (String, String, &'t str) {
    let input = match &call.input {
        Input::Json(json) => &**json,
        Input::Encoded(text) | Input::Free(text) => text,
    };
    (literal(call.id.as_deref().unwrap_or_default()), literal(&call.name), input)
}

/// The texts of a result as one literal.
pub(crate) fn output_text<'t>(output: &'t Output<'_>) -> Cow<'t, str> {
    match output {
        Output::Text(text) => Cow::Borrowed(text),
        Output::Json(json) => Cow::Owned(json_as_text(json)),
        Output::Pieces(pieces) => Cow::Owned(all_text(pieces.iter().map(Cow::Borrowed))),
    }
}

/// The JSON of a native result. If a repair has changed its output, `write` gives the new value for `path`.
pub(crate) fn native_result<'t>(
    out: &mut Out,
    result: &ToolResult<'_>,
    raw: &'t str,
    path: &[&str],
    write: impl FnOnce(&mut Out),
) -> Cow<'t, str> {
    if !result.is_edited {
        return Cow::Borrowed(raw);
    }
    let start = out.len();
    write(out);
    Cow::Owned(with_field(raw, path, Some(&out.split_off(start))))
}

/// Appends the link to media, or their base64, as a JSON string. `as_url` puts base64 into a `data:` URL.
pub(crate) fn write_location(out: &mut Out, media: &Media<'_>, as_url: bool) {
    match &media.body {
        Body::Base64(data) if as_url => push(out, &["\"data:", &media.mime, ";base64,", data, "\""]),
        Body::Base64(data) => push(out, &["\"", data, "\""]),
        Body::Url(url) => out.push_str(&literal(url)),
        Body::Text(text) => out.push_str(text),
        Body::Stored => out.push_str("null"),
    }
}

/// The name of a file as a literal. OpenAI requires one.
pub(crate) fn file_name(media: &Media<'_>) -> String {
    let made_up = || format!("file.{}", media.extension().unwrap_or("pdf"));
    literal(&media.name.as_deref().map_or_else(made_up, str::to_owned))
}
