//! Reads stored messages into the neutral form, in one pass over each.

mod ai_sdk;
mod anthropic;
mod bedrock;
mod gemini;
mod media;
mod openai;
mod plain;

use std::borrow::Cow;
use std::mem;

use super::block::{Answer, Block, MessagePart, Output};
use super::json::{Object, Walk, is_blank, member, scalar, string_len};
use super::{Shown, Unready};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Speaker {
    System,
    User,
    Assistant,
    Tool,
}

/// What a request needs to know about a message besides its content.
#[derive(Clone, Copy, Debug)]
pub(super) struct Message<'a> {
    pub(super) seq: u64,
    pub(super) speaker: Speaker,
    /// Whether the system speaks in the role `developer`.
    pub(super) developer: bool,
    /// Whether it is from a summary.
    pub(super) summary: bool,
    /// Whether the message directly before it is shown too. False if this one was erased and nothing is left
    /// of it. Then the next message follows nothing either.
    pub(super) follows: bool,
    /// Whether its parts were sent as a list in `content`.
    pub(super) listed: bool,
    /// Whether its parts begin with an empty text.
    pub(super) begins_empty: bool,
    /// All members after its metadata, as stored, without the server's own `sent_as`.
    pub(super) beside: &'a str,
}

#[derive(Clone, Debug)]
pub(super) enum Content<'a> {
    /// Only a text, which is not blank. As a JSON string, whose UTF-8 was checked when it came.
    Text(&'a [u8]),
    /// Only a blank text, and nothing beside it. It is left out with a note.
    Blank,
    Pieces(Vec<MessagePart<'a>>),
}

/// Reads the messages of a window, one after the other.
#[derive(Default, Debug)]
pub(super) struct Reader<'a> {
    /// Seq of the last message. 0 if the next one does not follow it directly.
    end: u64,
    /// Memory for the members of a part.
    part: Object<'a>,
}

impl<'a> Reader<'a> {
    pub(super) fn next(&mut self, shown: &Shown<'a>) -> Result<(Message<'a>, Content<'a>), Unready> {
        let follows = shown.seq == self.end + 1;
        // The messages that a summary replaces are not shown. So the next message does not follow directly.
        self.end = if shown.to_seq.is_some() { 0 } else { shown.seq };
        let (mut message, content) = match one_text(shown.body) {
            Some(read) => read,
            None => {
                let body = std::str::from_utf8(shown.body);
                let body = body.map_err(|error| Unready::Damaged { seq: shown.seq, error })?;
                any_parts(body, &mut self.part)
            }
        };
        message.seq = shown.seq;
        message.summary = shown.to_seq.is_some();
        message.follows &= follows;
        Ok((message, content))
    }
}

fn speaker(role: &[u8]) -> Speaker {
    match role {
        b"system" | b"developer" => Speaker::System,
        b"assistant" | b"model" | b"ai" => Speaker::Assistant,
        b"tool" | b"function" => Speaker::Tool,
        _ => Speaker::User,
    }
}

/// Reads a message that says one text, as most do. `None` for any other one, which [`any_parts`] reads.
fn one_text(body: &[u8]) -> Option<(Message<'_>, Content<'_>)> {
    let rest = body.strip_prefix(br#""role":""#)?;
    let (role, rest) = rest.split_at(rest.iter().position(|byte| matches!(byte, b'"' | b'\\'))?);
    let rest = rest.strip_prefix(br#"","parts":[{"type":""#)?;
    let input = rest.strip_prefix(br#"input_text","text":"#);
    let rest = input.or_else(|| rest.strip_prefix(br#"text","text":"#))?;
    let (text, rest) = rest.split_at(string_len(rest).filter(|_| rest[0] == b'"')?);
    let tail = rest.strip_prefix(br#"}],"metadata":{}"#)?;
    let (beside, listed) = match tail {
        [] => ("", false),
        tail => {
            let (beside, listed) = without_sent_as(tail);
            (std::str::from_utf8(beside).ok()?, listed)
        }
    };
    let message = Message::new(role, beside, listed);
    let fits = match message.speaker {
        Speaker::Tool => false,
        Speaker::Assistant => input.is_none(),
        // In a list of OpenAI Responses, their texts have the type `input_text`.
        Speaker::System | Speaker::User => input.is_none() || message.listed,
    };
    if !fits {
        return None;
    }
    let content = if is_visible(text[1]) || !is_blank(std::str::from_utf8(text).ok()?) {
        Content::Text(text)
    } else if tail.is_empty() {
        Content::Blank
    } else {
        // SDKs send an empty text beside something else, such as a refusal. That needs no note.
        Content::Pieces(Vec::new())
    };
    Some((message, content))
}

/// Whether a text that begins with this byte cannot be blank: it begins neither white space nor an escape.
fn is_visible(byte: u8) -> bool {
    matches!(byte, b'!' | b'#'..=b'[' | b']'..=b'~' | 0xc3..=0xe0 | 0xe4..)
}

/// Reads any message. `part` is memory for its parts, one after the other.
fn any_parts<'a>(body: &'a str, part: &mut Object<'a>) -> (Message<'a>, Content<'a>) {
    // The order of members in the stored form is fixed, so no names have to be compared.
    let mut walk = Walk::new(body);
    let role = walk.member(r#""role":"#).and_then(scalar).unwrap_or_default();
    walk.pass(r#","parts":"#);
    let begins_empty = walk.rest().starts_with(r#"[{"type":"text","text":""}"#);
    let mut pieces = pieces_of(&mut walk, part);
    let metadata = walk.member(r#","metadata":"#).unwrap_or_default();
    let (beside, listed) = without_sent_as(walk.rest().as_bytes());
    let beside = &walk.rest()[..beside.len()];
    let message = Message { begins_empty, ..Message::new(role.as_bytes(), beside, listed) };
    // Only windows with `"pairing": "off"` have such a message. It counts as left out.
    let is_gone = pieces.iter().all(is_aside) && member(message.beside, "erased") == Some("true");
    if message.speaker == Speaker::Tool && !is_gone {
        pieces = answered(pieces, metadata, &message);
    }
    (Message { follows: !is_gone, ..message }, Content::Pieces(pieces))
}

impl<'a> Message<'a> {
    fn new(role: &[u8], beside: &'a str, listed: bool) -> Message<'a> {
        Message {
            seq: 0,
            speaker: speaker(role),
            developer: role == b"developer",
            summary: false,
            follows: true,
            listed,
            begins_empty: false,
            beside,
        }
    }
}

/// Removes the last member if it is `sent_as`, which says where the parts were. Also returns whether they
/// were a list in `content`.
fn without_sent_as(members: &[u8]) -> (&[u8], bool) {
    if let Some(rest) = members.strip_suffix(br#","sent_as":"content""#) {
        return (rest, true);
    }
    if members.ends_with(br#","sent_as":"beside""#) {
        // The part says what they say. OpenAI refuses them without content, and forgets a recording soon.
        return (&[], false);
    }
    let rest = members.strip_suffix(br#","sent_as":"bare_parts""#);
    let rest = rest.or_else(|| members.strip_suffix(br#","sent_as":"bare_content""#));
    let rest = rest.or_else(|| members.strip_suffix(br#","sent_as":"item""#));
    (rest.unwrap_or(members), false)
}

fn is_aside(piece: &MessagePart<'_>) -> bool {
    matches!(piece.block, Block::Aside)
}

/// Reads the list of parts that is next.
fn pieces_of<'a>(walk: &mut Walk<'a>, part: &mut Object<'a>) -> Vec<MessagePart<'a>> {
    let mut pieces = Vec::new();
    if !walk.enter(b'[') {
        walk.value();
        return pieces;
    }
    while walk.has_item() {
        let start = walk.next_start();
        if let Some(text) = plain_text(walk) {
            let text = MessagePart::made(Block::Text(Cow::Borrowed(text)));
            let raw = Cow::Borrowed(walk.since(start));
            pieces.push(MessagePart { raw, formats: anthropic::PLAIN_TEXT, ..text });
        } else if part.refill(walk) {
            pieces.push(piece(walk.since(start), part));
        } else {
            walk.value();
        }
    }
    pieces
}

/// Passes the part that is next, if it is only a text, as most are. Returns the text. [`piece`] would read
/// the same, but takes longer.
fn plain_text<'a>(walk: &mut Walk<'a>) -> Option<&'a str> {
    let mut ahead = walk.clone();
    let text = ahead.pass(r#"{"type":"text","text":"#).then(|| ahead.value())?;
    let is_alone = text.starts_with('"') && ahead.pass("}");
    is_alone.then(|| {
        *walk = ahead;
        text
    })
}

/// Reads a part of any vendor.
fn piece<'a>(raw: &'a str, part: &Object<'a>) -> MessagePart<'a> {
    let kind = part.text(&["type"]).unwrap_or_default();
    let piece = openai::piece(raw, &kind, part)
        .or_else(|| anthropic::piece(raw, &kind, part))
        .or_else(|| gemini::piece(raw, &kind, part))
        .or_else(|| bedrock::piece(raw, &kind, part))
        .or_else(|| ai_sdk::piece(raw, &kind, part))
        .unwrap_or_else(|| plain::piece(&kind, part));
    match piece.raw {
        Cow::Borrowed("") | Cow::Owned(_) => piece,
        Cow::Borrowed(_) => {
            MessagePart { id: part.text(&["id"]), plain: part.only(&["type", "text"]), ..piece }
        }
    }
}

/// The results in a `tool` message. If none of its parts is one, together they are the result of the call
/// that is named beside them.
fn answered<'a>(
    mut pieces: Vec<MessagePart<'a>>,
    metadata: &'a str,
    message: &Message<'a>,
) -> Vec<MessagePart<'a>> {
    let result = |piece: &MessagePart<'_>| matches!(piece.block, Block::Answer(_) | Block::Permitted { .. });
    if pieces.iter().any(result) {
        return pieces;
    }
    let output = match pieces.as_slice() {
        [] => Output::Text(Cow::Borrowed("\"\"")),
        [MessagePart { block: Block::Text(text), .. }] if !message.listed => Output::Text(text.clone()),
        _ => Output::Pieces(mem::take(&mut pieces)),
    };
    let beside = Object::bare(message.beside);
    let keys = ["tool_call_id", "toolCallId", "tool_use_id", "call_id"];
    let id = beside.text(&keys).or_else(|| Object::read(metadata)?.text(&keys));
    let name = beside.text(&["name", "tool_name", "toolName"]);
    let failed = beside.is("status", "\"error\"") || beside.is("is_error", "true");
    pieces.clear();
    pieces.push(MessagePart::made(Block::Answer(Answer { id, name, output, failed })));
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_of_one_text_has_no_parts() {
        let text = |parts: &str, beside: &str| {
            let body = format!(r#""role":"user","parts":{parts},"metadata":{{}}{beside}"#);
            let shown = Shown { seq: 1, to_seq: None, body: body.as_bytes() };
            match Reader::default().next(&shown).unwrap() {
                (_, Content::Text(text)) => Some(String::from_utf8(text.to_vec()).unwrap()),
                _ => None,
            }
        };
        let part = r#"[{"type":"text","text":"a \"b\" é"}]"#;
        assert_eq!(text(part, "").unwrap(), r#""a \"b\" é""#);
        assert_eq!(text(part, r#","name":"x""#), text(part, ""));
        for other in [
            r#"[{"type":"text","text":"a","n":""}]"#,
            r#"[{"type":"text","text":"a"},{"type":"text","text":"b"}]"#,
            r#"[{"type":"text","text":null}]"#,
            r#"[{"type":"text","text":" "}]"#,
            r#"[{"type": "text","text":"a"}]"#,
            "[]",
            "null",
        ] {
            assert_eq!(text(other, ""), None, "{other}");
        }
    }

    #[test]
    fn white_space_and_escapes_are_not_taken_for_visible() {
        for char in ('\0'..=char::MAX).filter(|char| char.is_whitespace() || matches!(char, '"' | '\\')) {
            assert!(!is_visible(char.to_string().as_bytes()[0]), "{char:?}");
        }
    }
}
