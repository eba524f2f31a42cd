//! Replaces inline images and files with placeholders.
//!
//! Media is recognised by its base64 content, so parts of unknown types are covered too. A part that is a
//! file becomes a text part. Elsewhere only the base64 string is replaced.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{DEPTH_MAX, Patch};
use crate::files::files;
use crate::json::fields::{is_spelling, literal};
use crate::json::{fields_of, get_field, items, string};
use crate::reply::draft::field;
use crate::stored::kind;

/// Shorter base64 is not worth replacing, and may be an id.
const BASE64_BYTES_MIN: usize = 512;
/// Encoders that wrap base64 write lines of at least this length. A list of words has shorter ones.
const BASE64_LINE_MIN: usize = 60;
/// A PNG of one pixel, for fields in which a provider accepts only an image.
pub(crate) const BLANK_IMAGE: &str = "\"data:image/png;base64,\
    iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNkYPhfDwAChwGA60e6kgAAAABJRU5ErkJggg==\"";
/// Gemini's signature of a reply with a generated image contains that image, and is larger than this.
pub(crate) const IMAGE_SIGNATURE_BYTES_MIN: usize = 256 << 10;
/// The placeholder that Google accepts as a signature.
const NO_SIGNATURE: &str = r#""skip_thought_signature_validator""#;
/// Longest file name that a placeholder repeats.
const NAME_BYTES_MAX: usize = 256;

/// A stored message without its inline media, and the number of files that it had. `None` if it has none.
pub fn without_media(body: &str) -> Option<(String, usize)> {
    without_media_except(body, Links::Stay, |_| false)
}

/// Like [`without_media`], but attached text files stay.
pub(crate) fn without_binary_media(body: &str) -> Option<(String, usize)> {
    without_media_except(body, Links::Stay, is_text_file)
}

/// Like [`without_binary_media`], but also without links and IDs of files.
pub(crate) fn without_files(body: &str) -> Option<String> {
    without_media_except(body, Links::All, is_text_file).map(|(body, _)| body)
}

fn is_text_file(part: &str) -> bool {
    noun(&kind_of(part)).is_some() && files(part).any(|file| file.is_text())
}

fn without_media_except(body: &str, links: Links, stays: fn(&str) -> bool) -> Option<(String, usize)> {
    let mut finder = Finder { patch: Patch::new(body), links };
    for field in fields_of(body) {
        if field.name == "parts" {
            let approved = calls_with_approval(field.value);
            let parts = items(field.value).filter(|part| !may_run(part, &approved) && !stays(part));
            parts.for_each(|part| finder.item("parts", part, 0));
        } else {
            finder.value(&field.name, field.value, 0);
        }
    }
    let files = finder.patch.edits.len();
    (files > 0).then(|| (finder.patch.apply(), files))
}

/// The ids of the calls for which these parts of a `ModelMessage` ask for approval.
fn calls_with_approval(parts: &str) -> Vec<&str> {
    let requests = items(parts).filter(|part| kind(part) == "tool-approval-request");
    requests.filter_map(|request| get_field(request, "toolCallId")).collect()
}

/// Whether the AI SDK may yet run this part as a call. A file in its input must then stay.
fn may_run(part: &str, approved: &[&str]) -> bool {
    get_field(part, "state") == Some(r#""approval-responded""#)
        || kind(part) == "tool-call" && get_field(part, "toolCallId").is_some_and(|id| approved.contains(&id))
}

/// A part without its media, whether inline or linked: both take tokens.
pub(super) fn part_without_media(part: &str) -> String {
    let mut finder = Finder { patch: Patch::new(part), links: Links::WithTokens };
    finder.item("parts", part, 0);
    finder.patch.apply()
}

/// Any JSON with placeholders for its base64. `None` if it has none.
pub(crate) fn without_base64(json: &str) -> Option<String> {
    let mut finder = Finder { patch: Patch::new(json), links: Links::Stay };
    finder.value("", json, 0);
    (!finder.patch.edits.is_empty()).then(|| finder.patch.apply())
}

struct Finder<'a> {
    patch: Patch<'a>,
    links: Links,
}

/// Which media that a link or an ID refers to are replaced, in addition to inline media.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Links {
    Stay,
    /// Images, and parts that are files.
    WithTokens,
    All,
}

impl<'a> Finder<'a> {
    /// Visits an item of the list with this name, such as a part, or the content of a tool result.
    fn item(&mut self, list: &str, item: &'a str, depth: usize) {
        if !item.starts_with('{') {
            return self.value("", item, depth);
        }
        let before = self.patch.edits.len();
        let kind = kind(item);
        self.value("", item, depth);
        if let Some(signature) = get_field(item, "signature").filter(|_| kind == "thought") {
            self.value("thoughtSignature", signature, depth);
        }
        let named = kind_of(item);
        let Some(noun) = noun(&named) else { return };
        // Calls, results, citations and tools keep their type, even if it has a word such as `video`.
        if get_field(item, "call_id").is_some() || matches!(list, "annotations" | "tools") {
            if self.patch.edits.len() > before
                && kind == "video_read_call_output"
                && let Some(clip) = get_field(item, "output")
            {
                // OpenAI accepts a text in place of the whole clip, but not in place of a frame.
                self.patch.edits.truncate(before);
                self.patch.replace(clip, literal(&placeholder(noun, "")));
            }
            return;
        }
        let is_linked = match self.links {
            Links::Stay => false,
            Links::WithTokens => noun == "image" || depth == 0,
            Links::All => true,
        };
        // Gemini allows no text among the files of a function response.
        let stays_a_file = kind.is_empty() && is_spelling(&named, "inlineData");
        if stays_a_file || self.patch.edits.len() == before && !is_linked {
            return;
        }
        self.patch.edits.truncate(before);
        let opening = match &*kind {
            "" => r#""text""#,
            // The outputs of OpenAI's code interpreter are images or logs.
            "image" if list == "outputs" => r#""type":"logs","logs""#,
            kind if kind.starts_with("input_") && get_field(item, kind).is_none() => {
                r#""type":"input_text","text""#
            }
            _ => r#""type":"text","text""#,
        };
        let breakpoint = fields_of(item).find(|field| field.name == "cache_control");
        let breakpoint = breakpoint.map(|field| format!(",{}", field.text)).unwrap_or_default();
        let text = literal(&placeholder(noun, item));
        self.patch.replace(item, format!("{{{opening}:{text}{breakpoint}}}"));
    }

    fn value(&mut self, name: &str, value: &'a str, depth: usize) {
        if value.len() >= IMAGE_SIGNATURE_BYTES_MIN && is_spelling(name, "thoughtSignature") {
            return self.patch.replace(value, NO_SIGNATURE.to_owned());
        }
        if value.len() < BASE64_BYTES_MIN && self.links == Links::Stay
            || depth > DEPTH_MAX
            || is_encrypted(name)
        {
            return;
        }
        match value.as_bytes().first() {
            Some(b'"') if name != "text" && is_base64(name, value) => {
                self.patch.replace(value, literal(&placeholder("file", "")));
            }
            Some(b'[') => items(value).for_each(|item| self.item(name, item, depth + 1)),
            Some(b'{') => self.object(name, value, depth),
            _ => {}
        }
    }

    fn object(&mut self, name: &str, object: &'a str, depth: usize) {
        let before = self.patch.edits.len();
        let kind = kind(object);
        if is_encrypted(&kind) {
            return;
        }
        fields_of(object).for_each(|field| self.value(&field.name, field.value, depth + 1));
        if self.patch.edits.len() == before {
            return;
        }
        // Providers expect base64 in these fields, and reject a text placeholder.
        let text = placeholder("file", object);
        let valid = match (name, &*kind) {
            (_, "computer_screenshot") => {
                format!(r#"{{"type":"computer_screenshot","image_url":{BLANK_IMAGE}}}"#)
            }
            ("source", "base64") => {
                format!(r#"{{"type":"text","media_type":"text/plain","data":{}}}"#, literal(&text))
            }
            (name, _) if is_spelling(name, "inlineData") => {
                let named = fields_of(object).find(|field| field.name.starts_with("display"));
                let named = named.map(|field| format!(",{}", field.text)).unwrap_or_default();
                format!(r#"{{"mimeType":"text/plain","data":"{}"{named}}}"#, STANDARD.encode(text))
            }
            _ => return,
        };
        self.patch.edits.truncate(before);
        self.patch.replace(object, valid);
    }
}

/// The type of a part. Bedrock and Gemini name it by the only field. A guarded image of Bedrock is an image.
fn kind_of(part: &str) -> Cow<'_, str> {
    let kind = kind(part);
    let bare = fields_of(part).next().filter(|first| kind.is_empty() && first.value.starts_with('{'));
    let kind = bare.map_or(kind, |first| first.name);
    let guards_image = kind == "guardContent" && field(part, &["guardContent", "image"]).is_some();
    if guards_image { Cow::Borrowed("image") } else { kind }
}

/// What a placeholder calls a part of this type. `None` if such a part is not a file.
fn noun(kind: &str) -> Option<&'static str> {
    // After these prefixes comes a name that the application chose.
    if ["tool-", "data-", "source-", "file_search"].iter().any(|prefix| kind.starts_with(prefix)) {
        return None;
    }
    kind.split(['_', '-']).find_map(|word| match word {
        "image" => Some("image"),
        "audio" => Some("audio"),
        "video" => Some("video"),
        "file" | "document" | "media" | "inline" | "inlineData" => Some("file"),
        _ => None,
    })
}

/// `[image omitted]` or `[file omitted: report.pdf]`.
fn placeholder(noun: &str, part: &str) -> String {
    let nested =
        fields_of(part).filter(|field| field.value.starts_with('{')).flat_map(|field| fields_of(field.value));
    let mut noun = noun;
    let mut name = String::new();
    for field in fields_of(part).chain(nested).filter(|field| field.value.len() <= NAME_BYTES_MAX) {
        let Some(text) = string(field.value) else { continue };
        match &*field.name {
            "filename" | "title" | "name" | "displayName" | "display_name" => name = format!(": {text}"),
            "mediaType" | "media_type" | "mimeType" | "mime_type" => {
                noun = text.split('/').next().and_then(self::noun).unwrap_or(noun);
            }
            _ => {}
        }
    }
    format!("[{noun} omitted{name}]")
}

/// Whether a field or type with this name holds content that a provider has signed or encrypted. It looks
/// like a file, but must go back unchanged.
fn is_encrypted(name: &str) -> bool {
    ["ignature", "ncrypted", "redacted", "fingerprint"].iter().any(|word| name.contains(word))
}

/// Whether a JSON string is a base64 data URL, or base64 itself.
fn is_base64(name: &str, json: &str) -> bool {
    if json.len() < BASE64_BYTES_MIN {
        return false;
    }
    let text = &json.as_bytes()[1..json.len() - 1];
    let has =
        |within: usize, needle: &str| memchr::memmem::find(&text[..within], needle.as_bytes()).is_some();
    if text.starts_with(b"data:") {
        return has(BASE64_BYTES_MIN / 2, ";base64,");
    }
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/-_=\\".contains(byte);
    let is_mixed = [u8::is_ascii_uppercase, u8::is_ascii_lowercase, u8::is_ascii_digit]
        .iter()
        .all(|is| text.iter().any(is));
    (is_mixed || matches!(name, "data" | "bytes"))
        && !has(BASE64_LINE_MIN, "\\n")
        && text.iter().all(is_digit)
}
