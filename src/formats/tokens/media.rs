//! What binary content costs: it depends on pixels, pages or duration, because a model never reads its base64
//! text.

use std::borrow::Cow;

use serde_json::{Map, Value};

use super::images::{self, Size};
use super::models::{Detail, Model};
use super::{encrypted, mp4, pdf};
use crate::files::base64::Base64;
use crate::files::media_type::{CSV, Clues, NAME_FIELDS, type_of_content, type_of_extension};

/// Base64 text of at least this length counts as binary content wherever it appears.
const BLOB_CHARS_MIN: usize = 512;
/// Encoders that wrap base64 write lines of at least this length. A list of words has shorter ones.
const BLOB_LINE_MIN: usize = 60;
/// The minimum length of base64 that counts as binary content in a part whose type is binary.
const DECLARED_BLOB_CHARS_MIN: usize = 32;

/// The assumed bit rate of audio: 128 kbit/s.
const AUDIO_BYTES_PER_SECOND: u64 = 16_000;
/// The assumed bit rate of video: 2 Mbit/s.
const VIDEO_BYTES_PER_SECOND: u64 = 250_000;
/// Assumed duration of sound and video whose size is unknown.
const UNKNOWN_SECONDS: u64 = 60;

/// Types that are also everyday words. Inside a payload, such as a list of files, they mean binary content
/// only if the object also has a field that carries it.
const WORDS: [&str; 5] = ["image", "audio", "video", "file", "document"];
/// Fields in which providers put binary content.
const CARRIERS: [&str; 4] = ["source", "data", "file_id", "file_data"];
const MEDIA_TYPES: [&str; 4] = ["media_type", "mediaType", "mime_type", "mimeType"];
const PAGES: [&str; 5] = ["pages", "page_count", "pageCount", "num_pages", "numPages"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Class {
    Image,
    Audio,
    Video,
    /// Text sent as a file.
    Text,
    Pdf,
    /// Office documents, archives and unknown content.
    Other,
}

impl Class {
    /// The class of a part whose `type` declares it binary; `None` for other types.
    fn of_kind(kind: &str) -> Option<Class> {
        match kind {
            "image" | "image_url" | "input_image" | "image-url" | "image-data" => Some(Class::Image),
            "image-file-id" | "computer_screenshot" => Some(Class::Image),
            "audio" | "audio_url" | "input_audio" => Some(Class::Audio),
            "video" | "video_url" | "input_video" => Some(Class::Video),
            "file" | "input_file" | "document" | "media" | "file-url" | "file-data" => Some(Class::Pdf),
            "file-id" | "document_url" | "reasoning-file" => Some(Class::Pdf),
            "inlineData" | "inline_data" | "fileData" | "file_data" => Some(Class::Pdf),
            _ => None,
        }
    }

    fn of_media_type(media_type: &str) -> Class {
        let (top, sub) = media_type.split_once('/').unwrap_or((media_type, ""));
        match top {
            "image" => Class::Image,
            "audio" => Class::Audio,
            "video" => Class::Video,
            "text" => Class::Text,
            _ if sub == "pdf" => Class::Pdf,
            _ if matches!(sub, "json" | "xml" | "yaml" | "toml" | "javascript") => Class::Text,
            _ => Class::Other,
        }
    }
}

/// What a part costs if its `type` declares it binary; `None` for other parts.
pub(super) fn part_tokens(part: &Map<String, Value>, model: &Model) -> Option<u32> {
    let declared = Class::of_kind(part.get("type")?.as_str()?)?;
    let content = Content::of(part);
    let is_only_text = content.file.is_none() && content.text_bytes > 0 && declared != Class::Image;
    let class = content.class().unwrap_or(if is_only_text { Class::Text } else { declared });
    let tokens = content.tokens(class, model);
    // A request contains a plain-text file in full, whatever type its part declares.
    let has_text = content.is_plain_text && content.text_bytes > 0;
    Some(if has_text { tokens.max(content.tokens(Class::Text, model)) } else { tokens })
}

/// The content of a part that is a CSV file.
pub(super) fn csv(part: &Map<String, Value>) -> Option<Base64<'_>> {
    let content = Content::of(part);
    content.file.filter(|_| content.clues().media_type().as_deref() == Some(CSV))
}

/// Whether a document has citations enabled, in the shape of Anthropic or of Bedrock.
pub(super) fn is_citable(part: &Map<String, Value>) -> bool {
    let citations = part.get("citations").or_else(|| part.get("document")?.get("citations"));
    citations.is_some_and(|citations| citations["enabled"] == true)
}

/// What an object inside a payload costs if it is a binary part, as in the content of a tool result; `None`
/// for others.
pub(super) fn nested_tokens(object: &Map<String, Value>, model: &Model) -> Option<u32> {
    let Some(kind) = object.get("type").and_then(Value::as_str) else {
        return untyped_text_file_tokens(object, model);
    };
    // An entry in a list of files may have a link or a media type too, but seldom both. An object that calls
    // itself an image and has a link is an image.
    let is_file = matches!(kind, "file" | "document");
    let has = |keys: &[&str]| keys.iter().any(|key| object.contains_key(*key));
    let is_linked = has(&["url"]) && (!is_file || has(&MEDIA_TYPES));
    let is_inside = object.get(kind).is_some_and(|content| content.is_object() || !is_file);
    let is_part = !WORDS.contains(&kind) || has(&CARRIERS) || is_linked || is_inside;
    if is_part { part_tokens(object, model) } else { None }
}

/// What a text file costs in a tool result of Bedrock or Gemini, whose parts have no `type`. Other files
/// there are recognised by their first bytes.
fn untyped_text_file_tokens(object: &Map<String, Value>, model: &Model) -> Option<u32> {
    let file =
        ["document", "inlineData", "inline_data"].iter().find_map(|key| object.get(*key)?.as_object())?;
    let is_part = object.len() == 1 && CARRIERS.iter().any(|key| file.contains_key(*key));
    let content = is_part.then(|| Content::of(file))?;
    let is_text_file = content.file.is_some() && content.class() == Some(Class::Text);
    is_text_file.then(|| content.tokens(Class::Text, model))
}

/// What a string costs if it is a base64 data URL or plain base64; `None` for text.
pub(super) fn string_tokens(text: &str, model: &Model) -> Option<u32> {
    let (class, file) = match Base64::of_data_url(text) {
        Some((media_type, file)) => (Class::of_media_type(media_type), file),
        None if text.len() < BLOB_CHARS_MIN || text.as_bytes()[..BLOB_LINE_MIN].contains(&b'\n') => {
            return None;
        }
        None => {
            let file = Base64::of(text).filter(|file| file.is_mixed())?;
            (type_of_content(file.0).map_or(Class::Other, Class::of_media_type), file)
        }
    };
    let bytes = Some(file.decoded_len());
    Some(Content { file: Some(file), bytes, ..Content::default() }.tokens(class, model))
}

/// What the fields of a binary part say about its content, at whatever depth providers put them.
#[derive(Default)]
struct Content<'a> {
    type_in_url: Option<&'a str>,
    type_in_field: Option<&'a str>,
    type_of_format: Option<&'a str>,
    /// The values of the name fields, in the order of [`NAME_FIELDS`].
    names: [Option<&'a str>; NAME_FIELDS.len()],
    file: Option<Base64<'a>>,
    bytes: Option<u64>,
    text_bytes: u64,
    /// Whether the part contains its file as text, and not in base64 or as a link.
    is_plain_text: bool,
    detail: Detail,
    width: Option<u32>,
    height: Option<u32>,
    size_in_name: Option<Size>,
    pages: Option<u64>,
    is_citable: bool,
}

impl<'a> Content<'a> {
    fn of(part: &'a Map<String, Value>) -> Content<'a> {
        let mut content = Content { is_citable: is_citable(part), ..Content::default() };
        part.iter().for_each(|(key, value)| content.look_at(key, value));
        content
    }

    /// The evidence for the file's media type. The name of a file that is not inline is ignored, since that
    /// file's size is unknown anyway.
    fn clues(&self) -> Clues<'a, 'a> {
        let declared = [self.type_in_url, self.type_in_field, self.type_of_format];
        Clues {
            base64: self.file.map(|file| file.0),
            declared: declared.into_iter().flatten().find(|it| !it.is_empty()).map(Cow::Borrowed),
            name: self.file.and(self.names.into_iter().flatten().next()),
            link: None,
        }
    }

    /// `None` if nothing shows the type of the file.
    fn class(&self) -> Option<Class> {
        // A vague type such as `image/*` still names a class.
        let clues = self.clues();
        let media_type = clues.media_type().or(clues.declared);
        media_type.as_deref().or(self.type_in_url).or(self.type_in_field).map(Class::of_media_type)
    }

    fn look_at(&mut self, key: &str, value: &'a Value) {
        match value {
            Value::String(_) if encrypted::is_encrypted(key) => {}
            Value::String(text) => self.look_at_text(key, text),
            Value::Number(number) if key == "width" => self.width = number.as_f64().map(|side| side as u32),
            Value::Number(number) if key == "height" => self.height = number.as_f64().map(|side| side as u32),
            Value::Number(number) if PAGES.contains(&key) => self.pages = number.as_u64(),
            Value::Object(fields) => fields.iter().for_each(|(key, value)| self.look_at(key, value)),
            Value::Array(items) => items.iter().for_each(|item| self.look_at(key, item)),
            _ => {}
        }
    }

    fn look_at_text(&mut self, key: &str, text: &'a str) {
        if let Some(rank) = NAME_FIELDS.iter().position(|field| *field == key) {
            self.names[rank].get_or_insert(text);
        }
        if let Some((media_type, file)) = Base64::of_data_url(text) {
            self.type_in_url.get_or_insert(media_type);
            self.take(file);
        } else if MEDIA_TYPES.contains(&key) {
            self.type_in_field = Some(text);
        } else if key == "format" {
            self.type_of_format = type_of_extension(text);
        } else if key == "type" && text == "text" {
            self.is_plain_text = true;
        } else if matches!(key, "detail" | "imageDetail") {
            self.detail = match text {
                "low" => Detail::Low,
                "high" => Detail::High,
                "original" => Detail::Original,
                _ => Detail::Auto,
            };
        } else if let Some(file) = Base64::of(text)
            && text.len() >= DECLARED_BLOB_CHARS_MIN
            && !matches!(key, "file_id" | "fileId" | "id")
            && (file.is_mixed() || !matches!(key, "text" | "content"))
        {
            self.take(file);
        } else if matches!(key, "data" | "text" | "content") || text.starts_with("data:") {
            self.text_bytes += text.len() as u64;
            self.is_plain_text |= key == "text" || text.starts_with("data:");
        } else {
            self.size_in_name = self.size_in_name.or_else(|| images::size_in_name(text));
        }
    }

    fn take(&mut self, file: Base64<'a>) {
        self.file = self.file.or(Some(file));
        self.bytes = Some(self.bytes.unwrap_or(0) + file.decoded_len());
    }

    fn tokens(&self, class: Class, model: &Model) -> u32 {
        let seconds = |bytes_per_second: u64, tokens_per_second: u64| match (
            self.file.and_then(mp4::seconds),
            self.bytes,
        ) {
            (Some(seconds), _) => seconds * tokens_per_second,
            (None, Some(bytes)) => (bytes * tokens_per_second).div_ceil(bytes_per_second),
            (None, None) => UNKNOWN_SECONDS * tokens_per_second,
        };
        let text = |bytes: u64| (bytes * u64::from(model.text_percent)).div_ceil(4 * 100);
        let tokens = match class {
            Class::Image => u64::from(model.image(self.size(), self.detail)),
            Class::Audio => seconds(AUDIO_BYTES_PER_SECOND, model.audio_tokens_per_second),
            Class::Video => seconds(VIDEO_BYTES_PER_SECOND, model.video_tokens_per_second),
            Class::Text if self.text_bytes > 0 => text(self.text_bytes),
            Class::Text => self.bytes.map_or(1_500, text),
            Class::Pdf => model.pdf(self.pages(), self.is_citable),
            Class::Other => self.bytes.map_or(1_500, |bytes| bytes.div_ceil(50)),
        };
        u32::try_from(tokens.max(1)).unwrap_or(u32::MAX)
    }

    /// The given size, else the one in the file itself, else the one in its name.
    fn size(&self) -> Option<Size> {
        let given = self.width.zip(self.height).and_then(images::plausible);
        given.or_else(|| images::size(self.file?)).or(self.size_in_name)
    }

    fn pages(&self) -> u64 {
        let given = self.pages.filter(|pages| *pages > 0);
        given.or_else(|| self.file.map(pdf::pages)).unwrap_or(1)
    }
}
