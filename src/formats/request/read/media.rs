//! Reads images and files of any provider.

use std::borrow::Cow;

use super::super::block::{Block, MessagePart};
use super::super::media::{Body, Kind, Media};
use crate::files::media_type::{Clues, NAME_FIELDS, type_of_extension};
use crate::json::fields::Object;
use crate::json::items;

/// Fields that hold a link or base64.
const CONTENT: [&str; 14] = [
    "data",
    "url",
    "image_url",
    "bytes",
    "file_data",
    "file_url",
    "fileUri",
    "file_uri",
    "uri",
    "image",
    "base64",
    "document_url",
    "audio_url",
    "video_url",
];

/// The kind of media that a part of this type holds, as far as the type says. `None` if it holds none.
pub(super) fn kind_of_part(kind: &str) -> Option<Kind> {
    let kind = kind.strip_prefix("input_").unwrap_or(kind);
    let noun = ["_url", "-url", "-data", "-file-id", "-id"].iter().find_map(|end| kind.strip_suffix(end));
    Some(match noun.unwrap_or(kind) {
        "image" | "computer_screenshot" => Kind::Image,
        "audio" => Kind::Audio,
        "video" => Kind::Video,
        "file" | "document" | "media" | "inlineData" | "inline_data" | "fileData" | "file_data" => {
            Kind::Document
        }
        _ => return None,
    })
}

/// Reads the media of a part whose nested objects were opened.
pub(super) fn media<'a>(kind: Kind, part: &Object<'a>) -> Media<'a> {
    typed_by(&["media_type", "mediaType", "mimeType", "mime_type"], kind, part)
}

/// Reads the media of a part, taking its declared media type from the first of `fields` that is present.
pub(crate) fn typed_by<'a>(fields: &[&str], kind: Kind, part: &Object<'a>) -> Media<'a> {
    let name = part.text(&NAME_FIELDS);
    let mut declared = part.text(fields);
    let charset_of_field = declared.as_deref().and_then(charset);
    let body = match part.literal(&["text"]) {
        Some(text) => Body::Text(text),
        None if part.is("type", r#""text""#) => part.literal(&["data"]).map_or(Body::Stored, Body::Text),
        None => part.text(&CONTENT).map_or(Body::Stored, |content| body(content, &mut declared)),
    };
    let of_format = || {
        let format = part.text(&["format"])?;
        // Audio may use a video container such as `mp4`, so ignore a type that is not audio.
        let mime =
            type_of_extension(&format).filter(|mime| kind != Kind::Audio || mime.starts_with("audio/"));
        mime.map(Cow::Borrowed).or_else(|| (kind == Kind::Audio).then(|| format!("audio/{format}").into()))
    };
    let declared = declared.filter(|mime| !mime.is_empty()).or_else(of_format);
    let media = classified(kind, body, name, declared);
    Media { charset: media.charset.or(charset_of_field), detail: part.literal(&["detail"]), ..media }
}

/// Decides the type of media by their content, their name and their `declared` type.
fn classified<'a>(
    kind: Kind,
    body: Body<'a>,
    name: Option<Cow<'a, str>>,
    declared: Option<Cow<'a, str>>,
) -> Media<'a> {
    let mut clues = Clues { declared: declared.clone(), name: name.as_deref(), ..Clues::default() };
    match &body {
        Body::Base64(data) if matches!(kind, Kind::Image | Kind::Document) => clues.base64 = Some(&**data),
        Body::Url(url) => clues.link = Some(&**url),
        _ => {}
    }
    let (found, mime) = (clues.shown_by_content(), clues.media_type());
    let kind = match mime.as_ref().or(declared.as_ref()).and_then(|mime| mime.split('/').next()) {
        Some("image") => Kind::Image,
        Some("audio") => Kind::Audio,
        Some("video") => Kind::Video,
        _ => kind,
    };
    Media {
        kind,
        is_mislabelled: found.is_some() && found != declared.as_deref(),
        mime: mime.unwrap_or_default(),
        charset: declared.as_deref().and_then(charset),
        name: name.filter(|name| !name.is_empty()),
        detail: None,
        body,
    }
}

/// Reads an embedded resource of MCP whose `resource` was opened. `None` unless it is binary.
pub(super) fn mcp_blob<'a>(part: &Object<'a>) -> Option<Media<'a>> {
    let blob = part.text(&["blob"])?;
    let uri = part.text(&["uri"]).unwrap_or_default();
    let name = uri.rsplit('/').next().filter(|name| !name.is_empty()).map(|name| name.to_owned().into());
    let declared = part.text(&["mimeType", "mime_type"]);
    Some(classified(Kind::Document, Body::Base64(blob), name, declared))
}

/// The frames and the audio that OpenAI's video tool has read. Each follows a text with its time.
pub(super) fn video_clip<'a>(clip: &Object<'a>) -> Vec<MessagePart<'a>> {
    let frames = items(clip.any(&["frames"]).unwrap_or_default()).map(|frame| (Kind::Image, frame));
    let audio = clip.any(&["audio"]).map(|audio| (Kind::Audio, audio));
    let timed = |(kind, json): (Kind, &'a str)| {
        let part = Object::read(json)?;
        let seconds = part.any(&["timestamp_seconds", "start_seconds"]).unwrap_or("0");
        let media = Block::Media(Box::new(media(kind, &part)));
        Some([MessagePart::text(&format!("[at {seconds} s]")), MessagePart::made(media)])
    };
    frames.chain(audio).filter_map(timed).flatten().collect()
}

/// The parameter `charset` of a media type.
fn charset(mime: &str) -> Option<String> {
    let mut parameters = mime.split(';').filter_map(|parameter| parameter.split_once('='));
    let (_, label) = parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("charset"))?;
    Some(label.trim().trim_matches('"').to_owned())
}

/// Reads a link, a `data:` URL or base64. The type in a `data:` URL replaces the `declared` one.
fn body<'a>(content: Cow<'a, str>, declared: &mut Option<Cow<'a, str>>) -> Body<'a> {
    let head = content.strip_prefix("data:").and_then(|rest| rest.split_once(',')).map(|(head, _)| head);
    let Some(mime) = head.and_then(|head| head.strip_suffix(";base64")) else {
        let is_link = content.bytes().take(16).any(|byte| byte == b':');
        return if is_link { Body::Url(content) } else { Body::Base64(content) };
    };
    let start = "data:".len() + mime.len() + ";base64,".len();
    if !mime.is_empty() {
        *declared = Some(Cow::Owned(mime.to_owned()));
    }
    Body::Base64(match content {
        Cow::Borrowed(url) => Cow::Borrowed(&url[start..]),
        Cow::Owned(url) => Cow::Owned(url[start..].to_owned()),
    })
}
