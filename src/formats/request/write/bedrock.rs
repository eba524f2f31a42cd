//! Writes requests for Bedrock Converse: `{system, messages}`. User and assistant alternate. Each block is an
//! object with one member, whose name is the kind.

use std::collections::BTreeMap;

use super::super::super::Format;
use super::super::arrange::{Arranged, Said, Turn};
use super::super::block::{Block, Body, Kind, Media, MessagePart, Output};
use super::super::ids::tool_name;
use super::super::json::{is_blank, literal, member, members};
use super::super::out::{Out, push_without};
use super::super::read::Speaker;
use super::super::round::CallOutcome;
use super::{
    ASSISTANT, INTERRUPTED, OPENING, USER, call_as_sent, entry, holds_blanks, input_object, pieces, push,
    untyped_text,
};

const FORMAT: Format = Format::Bedrock;
/// Text of a result that has no output. Bedrock refuses an empty one.
const NO_OUTPUT: &str = "\"(no output)\"";

/// The names of documents. Bedrock refuses a request in which two have the same one.
#[derive(Default)]
struct Names {
    /// How often each name was requested, in lower case.
    given: BTreeMap<String, u32>,
}

impl Names {
    /// Returns this name, or one with a number if an earlier document has it.
    fn give(&mut self, mut name: String) -> String {
        loop {
            let count = self.given.entry(name.to_lowercase()).or_insert(0);
            *count += 1;
            if *count == 1 {
                return name;
            }
            name = format!("{name}-{count}");
        }
    }

    /// Gives the documents of a result their own names, if all of these are free. Returns whether they are.
    fn give_own(&mut self, output: &Output<'_>) -> bool {
        let Output::Pieces(pieces) = output else { return true };
        let mut names = pieces.iter().filter_map(|piece| match &piece.block {
            Block::Media(Media { kind: Kind::Document, name, .. }) => Some(name.as_ref()?.to_lowercase()),
            _ => None,
        });
        let mut own = BTreeMap::new();
        let are_free = names.all(|name| !self.given.contains_key(&name) && own.insert(name, 1).is_none());
        if are_free {
            self.given.extend(own);
        }
        are_free
    }
}

pub(super) fn write(out: &mut Out, arranged: &Arranged<'_>) {
    let mut names = Names::default();
    if !arranged.system.is_empty() {
        out.push_str("\"system\":[");
        pieces(&arranged.system).for_each(|piece| write_block(out, &piece, false, &mut names));
        out.push_str("],");
    }
    out.push_str("\"messages\":[");
    if arranged.turns.first().is_some_and(|turn| turn.speaker == Speaker::Assistant) {
        push(out, &["{\"role\":\"user\",\"content\":[{\"text\":", OPENING, "}]}"]);
    }
    let assistant = |turn: &Turn<'_>| turn.speaker == Speaker::Assistant;
    for group in arranged.turns.chunk_by(|one, next| assistant(one) == assistant(next)) {
        out.comma();
        let role = if assistant(&group[0]) { ASSISTANT } else { USER };
        out.push_str(role);
        out.push(b'[');
        write_group(out, group, !assistant(&group[0]), &mut names);
        out.push_str("]}");
    }
    out.push(b']');
}

fn write_group(out: &mut Out, group: &[Turn<'_>], media: bool, names: &mut Names) {
    for turn in group {
        let (mut document, mut text) = (false, false);
        match &turn.said {
            Said::Results(results) => results.iter().for_each(|result| write_result(out, result, names)),
            Said::Text(text) => untyped_text(out, text),
            Said::Pieces(_) => pieces(std::slice::from_ref(turn)).for_each(|piece| {
                document |= matches!(&piece.block, Block::Media(media) if media.kind == Kind::Document);
                text |= matches!(&piece.block, Block::Text(_));
                write_block(out, &piece, media, names);
            }),
        }
        if document && !text && media {
            out.push_str(",{\"text\":\"(see the document)\"}");
        }
    }
}

fn write_block(out: &mut Out, piece: &MessagePart<'_>, media: bool, names: &mut Names) {
    match (&piece.block, piece.native(FORMAT)) {
        (Block::Text(text), _) => untyped_text(out, text.as_bytes()),
        (Block::Call(call), _) => match call_as_sent(piece, call, FORMAT) {
            Some(raw) => copy_block(out, raw),
            None => {
                let (id, name) = (literal(&call.sent_id), literal(&tool_name(&call.name)));
                entry(out, &["{\"toolUse\":{\"toolUseId\":", &id, ",\"name\":", &name]);
                push(out, &[",\"input\":", &input_object(&call.input), "}}"]);
            }
        },
        (Block::Media(found), _) if !media => untyped_text(out, found.in_words().as_bytes()),
        (Block::Media(Media { kind: Kind::Document, name: Some(name), .. }), Some(raw)) => {
            copy_document(out, raw, name, names);
        }
        (_, Some(raw)) => copy_block(out, raw),
        (Block::Media(found), None) => match media_block(found, names) {
            Some(block) => entry(out, &[&block]),
            None => untyped_text(out, found.in_words().as_bytes()),
        },
        _ => {}
    }
}

/// Copies a part without the `type` that was added to store it.
fn copy_block(out: &mut Out, raw: &str) {
    out.comma();
    push_without(out, raw, |key, _| key == "type");
}

/// Copies a document. If an earlier one has its name, it gets another.
fn copy_document(out: &mut Out, raw: &str, name: &str, names: &mut Names) {
    let given = names.give(name.to_owned());
    if given == name {
        return copy_block(out, raw);
    }
    entry(out, &["{\"document\":{\"name\":", &literal(&given)]);
    for other in members(member(raw, "document").unwrap_or_default()).filter(|member| member.name != "name") {
        push(out, &[",", other.text]);
    }
    out.push_str("}}");
}

fn media_block(media: &Media<'_>, names: &mut Names) -> Option<String> {
    let (format, source) = match (&media.body, attached_format(media)) {
        (Body::Text(text), _) => return Some(format!("{{\"text\":{text}}}")),
        (Body::Base64(data), Some(format)) => (format, format!("{{\"bytes\":{}}}", literal(data))),
        (Body::Url(url), Some(format)) => {
            (format, format!("{{\"s3Location\":{{\"uri\":{}}}}}", literal(url)))
        }
        (Body::Stored, _) | (_, None) => return None,
    };
    if media.kind == Kind::Image {
        return Some(format!("{{\"image\":{{\"format\":\"{format}\",\"source\":{source}}}}}"));
    }
    let name = literal(&names.give(document_name(media.name.as_deref().unwrap_or("document"))));
    Some(format!("{{\"document\":{{\"format\":\"{format}\",\"name\":{name},\"source\":{source}}}}}"))
}

/// Bedrock's name for the format of a picture or document. `None` if it cannot be attached.
pub(in crate::formats::request) fn attached_format<'m>(media: &'m Media<'_>) -> Option<&'m str> {
    let is_in_reach = match &media.body {
        Body::Base64(_) => true,
        Body::Url(url) => url.starts_with("s3:"),
        Body::Text(_) | Body::Stored => false,
    };
    match (media.kind, media.mime.rsplit('/').next().filter(|_| is_in_reach)?) {
        (Kind::Image, format @ ("png" | "jpeg" | "gif" | "webp"))
        | (Kind::Document, format @ ("pdf" | "csv" | "html")) => Some(format),
        (Kind::Document, "plain") => Some("txt"),
        (Kind::Document, "markdown") => Some("md"),
        _ => None,
    }
}

/// Bedrock allows only letters, digits, single spaces, hyphens and brackets in the name of a document, and at
/// most 200 characters. Some of these are left for a number.
fn document_name(name: &str) -> String {
    let fits = |char: char| char.is_ascii_alphanumeric() || matches!(char, '-' | '(' | ')' | '[' | ']');
    let name: String = name.chars().take(180).map(|char| if fits(char) { char } else { ' ' }).collect();
    let words: Vec<&str> = name.split_whitespace().collect();
    if words.is_empty() { "document".to_owned() } else { words.join(" ") }
}

fn write_result(out: &mut Out, result: &CallOutcome<'_>, names: &mut Names) {
    let answer = result.answer_in(FORMAT);
    if let Some((answer, Some(raw))) = answer
        && answer.id.as_ref() == Some(&result.id)
        && !holds_blanks(&answer.output)
        && !matches!(&answer.output, Output::Pieces(pieces) if pieces.is_empty())
        && names.give_own(&answer.output)
    {
        return copy_block(out, raw);
    }
    entry(out, &["{\"toolResult\":{\"toolUseId\":", &literal(&result.id), ",\"content\":["]);
    match answer {
        Some((answer, _)) => write_output(out, &answer.output, names),
        None => push(out, &["{\"text\":", INTERRUPTED, "}"]),
    }
    let failed = answer.is_none_or(|(answer, _)| answer.failed);
    out.push_str(if failed { "],\"status\":\"error\"}}" } else { "]}}" });
}

fn write_output(out: &mut Out, output: &Output<'_>, names: &mut Names) {
    match output {
        Output::Text(text) => push(out, &["{\"text\":", if is_blank(text) { NO_OUTPUT } else { text }, "}"]),
        Output::Json(json) if json.starts_with('{') => push(out, &["{\"json\":", json, "}"]),
        Output::Json(json) => push(out, &["{\"text\":", &literal(json), "}"]),
        Output::Pieces(pieces) => {
            let from = out.len();
            let shown = pieces.iter().filter(|piece| !piece.is_blank());
            shown.for_each(|piece| write_block(out, piece, true, names));
            if out.len() == from {
                push(out, &["{\"text\":", NO_OUTPUT, "}"]);
            }
        }
    }
}
