//! Reads parts of Bedrock Converse. The content is in the member that has the same name as the kind.

use std::borrow::Cow;

use super::super::super::Format;
use super::super::block::{Answer, Block, Body, Call, Input, Kind, Media, MessagePart, Output, Thought};
use super::super::json::{Object, items};
use super::media::{linked, named, stored};

pub(super) fn piece<'a>(raw: &'a str, kind: &str, part: &Object<'a>) -> Option<MessagePart<'a>> {
    let content = part.object(&[kind]);
    Some(MessagePart::of(Format::Bedrock, raw, block(kind, &content?)?))
}

fn block<'a>(kind: &str, content: &Object<'a>) -> Option<Block<'a>> {
    Some(match kind {
        "image" => media(Kind::Image, "image", content)?,
        "audio" => media(Kind::Audio, "audio", content)?,
        "video" => media(Kind::Video, "video", content)?,
        "document" => named(media(Kind::Document, "application", content)?, content.text(&["name"])),
        "toolUse" => Block::Call(Call {
            id: content.text(&["toolUseId"]),
            name: content.text(&["name"])?,
            input: Input::Json(Cow::Borrowed(content.raw("input").unwrap_or("{}"))),
            strict: false,
            sent_id: Cow::Borrowed(""),
        }),
        "toolResult" => Block::Answer(Answer {
            id: content.text(&["toolUseId"]),
            name: None,
            output: output(content.raw("content").unwrap_or("[]")),
            failed: content.is("status", "\"error\""),
        }),
        "reasoningContent" => Block::Thought(match content.object(&["reasoningText"]) {
            Some(text) if text.literal(&["signature"]).is_none_or(|signature| signature.len() <= 2) => {
                Thought::Free
            }
            Some(text) => Thought::Sealed { is_blank: text.literal(&["text"]) == Some("\"\"") },
            None => Thought::Sealed { is_blank: false },
        }),
        "citationsContent" => {
            let texts = content.raw("content").map(items).into_iter().flatten();
            let texts: Vec<Object<'_>> = texts.filter_map(Object::read).collect();
            let said = texts.iter().filter_map(|text| text.literal(&["text"]));
            Block::Text(Cow::Owned(super::super::json::joined(said)))
        }
        "cachePoint" | "guardContent" | "searchResult" => Block::Bound,
        _ => return None,
    })
}

fn media<'a>(kind: Kind, family: &str, content: &Object<'a>) -> Option<Block<'a>> {
    let source = content.object(&["source"])?;
    let format = content.text(&["format"]).unwrap_or_default();
    let mime = match &*format {
        "txt" => "text/plain".to_owned(),
        "md" | "csv" | "html" => format!("text/{format}"),
        format => format!("{family}/{format}"),
    };
    if let Some(data) = source.text(&["bytes"]) {
        return Some(Block::Media(Media {
            kind,
            mime: Cow::Owned(mime),
            name: None,
            body: Body::Base64(data),
        }));
    }
    let place = source.object(&["s3Location"]).and_then(|place| place.text(&["uri"]));
    Some(place.map_or_else(|| stored(kind), |uri| linked(kind, uri, Some(Cow::Owned(mime)))))
}

/// Reads a result: `[{"text"}, {"json"}, {"image"}, ...]`.
fn output(content: &str) -> Output<'_> {
    let parts = items(content).collect::<Vec<_>>();
    if let [only] = parts.as_slice()
        && let Some(json) = Object::read(only).and_then(|part| part.raw("json"))
    {
        return Output::Json(json);
    }
    let read = |raw| {
        let part = Object::read(raw)?;
        let (kind, _) = part.iter().next()?;
        let block = match kind {
            "text" => Block::Text(Cow::Borrowed(part.literal(&["text"])?)),
            "json" => Block::Text(Cow::Owned(super::super::json::literal(part.raw("json")?))),
            kind => return piece(raw, kind, &part),
        };
        Some(MessagePart::made(block))
    };
    Output::Pieces(parts.into_iter().filter_map(read).collect())
}
