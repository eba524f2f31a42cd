//! Finds the files that messages carry inline, as `data:` URLs or as base64, so that links can take their
//! place.
//!
//! Only the JSON string with the content is replaced. So a message keeps its shape in every format, and
//! putting the string back restores it byte for byte.

pub(crate) mod base64;
pub(crate) mod media_type;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128, xxh3_128_with_seed};

use self::base64::Base64;
use self::media_type::{Clues, extension_of_type, is_text_type, type_of_content, type_of_extension};
use crate::json::{Token, string, tokens};

/// Fields that may hold the content of a file.
const CONTENT: [&str; 12] = [
    "data",
    "url",
    "image_url",
    "bytes",
    "file_data",
    "file_url",
    "image",
    "base64",
    "document_url",
    "audio_url",
    "video_url",
    "result",
];
pub(crate) const MEDIA_TYPE: [&str; 4] = ["media_type", "mediaType", "mimeType", "mime_type"];
/// Fields with the name of a file, the best first.
pub(crate) const NAME: [&str; 5] = ["filename", "displayName", "display_name", "name", "title"];
/// Fields with the arguments of a tool call. Whatever they hold is the model's text.
const ARGUMENTS: [&str; 3] = ["input", "args", "arguments"];
/// How many leading bytes of a string are examined to decide whether it is a file.
const HEAD_BYTES: usize = 256;

/// A string in a field that may hold a file.
#[derive(Debug)]
pub struct Slot<'a> {
    /// The string's byte range in the JSON text, including its quotes.
    pub at: Range<usize>,
    pub json: &'a str,
    /// The media type declared in the slot's object, or else in the enclosing object.
    media_type: Option<Cow<'a, str>>,
    /// The file's name as a JSON string, from the slot's object or else the enclosing object.
    name: Option<&'a str>,
}

/// The content of a file.
#[derive(PartialEq, Eq, Debug)]
pub struct File {
    /// The media type in lowercase, without parameters.
    pub media_type: Option<String>,
    /// The file's name in its message. A name without an extension gets the extension of the media type.
    pub name: Option<String>,
    pub bytes: Vec<u8>,
}

/// What is known of an object while its fields are read.
#[derive(Default)]
struct Object<'a> {
    media_type: Option<Cow<'a, str>>,
    /// The values of the name fields, in the order of [`NAME`].
    names: [Option<&'a str>; NAME.len()],
    /// Whether the object's `type` is `text`. Anthropic puts a document's plain text in `data`, which is no
    /// file.
    is_text: bool,
    is_arguments: bool,
    /// The indexes of this object's slots. `nested` has those of the objects directly inside it.
    own: Vec<usize>,
    nested: Vec<usize>,
}

/// All slots of a stored message or of a request's body, in order.
pub fn slots(json: &str) -> Vec<Slot<'_>> {
    let mut slots = Vec::<Slot<'_>>::new();
    let mut open = Vec::<Object<'_>>::new();
    for (name, token) in tokens(json) {
        match (token, open.last_mut()) {
            (Token::Open, around) => {
                let is_arguments =
                    ARGUMENTS.contains(&name) || around.is_some_and(|around| around.is_arguments);
                open.push(Object { is_arguments, ..Object::default() });
            }
            (Token::String(at), Some(object)) if !object.is_arguments => {
                let json = &json[at.clone()];
                match name {
                    "type" => object.is_text = json == r#""text""#,
                    "format" if object.media_type.is_none() => {
                        object.media_type =
                            string(json).and_then(|name| type_of_extension(&name)).map(Cow::from);
                    }
                    _ if MEDIA_TYPE.contains(&name) => object.media_type = string(json),
                    _ if CONTENT.contains(&name) => {
                        object.own.push(slots.len());
                        slots.push(Slot { at, json, media_type: None, name: None });
                    }
                    _ => {
                        if let Some(rank) = NAME.iter().position(|known| *known == name) {
                            object.names[rank] = Some(json);
                        }
                    }
                }
            }
            (Token::String(_), _) => {}
            (Token::Close, _) => {
                let Some(Object { media_type, names, own, nested, is_text: false, .. }) = open.pop() else {
                    continue;
                };
                for at in own.iter().chain(&nested) {
                    slots[*at].media_type = slots[*at].media_type.take().or_else(|| media_type.clone());
                    slots[*at].name = slots[*at].name.or_else(|| names.into_iter().flatten().next());
                }
                open.last_mut().into_iter().for_each(|around| around.nested.extend(&own));
            }
        }
    }
    slots
}

/// The slots that hold a file.
pub fn files(json: &str) -> impl Iterator<Item = Slot<'_>> {
    slots(json).into_iter().filter(Slot::is_file)
}

/// The files, each with the digest that identifies it within its message. The digest cannot be guessed
/// without knowing the content.
pub fn files_by_digest(json: &str) -> impl Iterator<Item = (u128, Slot<'_>)> {
    let mut first_names = BTreeMap::new();
    files(json).map(move |file| {
        let media_type = file.media_type.as_deref().unwrap_or_default();
        let mut digest = xxh3_128_with_seed(file.json.as_bytes(), xxh3_64(media_type.as_bytes()));
        // The same content under a second name is a separate download, so it needs its own digest.
        if *first_names.entry(digest).or_insert(file.name) != file.name {
            digest ^= xxh3_128(file.name.unwrap_or_default().as_bytes());
        }
        (digest, file)
    })
}

/// The file of a stored message that has this digest.
pub fn find_file(json: &str, digest: u128) -> Option<Slot<'_>> {
    files_by_digest(json).find_map(|(own, file)| (own == digest).then_some(file))
}

/// Replaces the given byte ranges of a JSON text with other JSON. The ranges must be in order.
pub fn replaced<'a>(
    json: &'a str,
    with: impl Iterator<Item = (Range<usize>, impl AsRef<str>)>,
) -> Cow<'a, str> {
    let mut out = String::new();
    let mut end = 0;
    for (at, other) in with {
        out.extend([&json[end..at.start], other.as_ref()]);
        end = at.end;
    }
    if end == 0 { Cow::Borrowed(json) } else { Cow::Owned(out + &json[end..]) }
}

pub(crate) fn without_files(json: &str) -> Cow<'_, str> {
    replaced(json, files(json).map(|file| (file.at, r#""""#)))
}

impl Slot<'_> {
    fn is_file(&self) -> bool {
        let head = &self.json[1..self.json.floor_char_boundary(HEAD_BYTES)];
        // Some encoders escape slashes, and break the lines of base64.
        let head = head.trim_end_matches('"').replace('\\', "");
        let is_typed = self.media_type.is_some() || type_of_content(&head).is_some();
        Base64::of_data_url(&head).is_some() || is_typed && !head.is_empty() && Base64::of(&head).is_some()
    }

    /// The media type declared in the slot's object or its `data:` URL. Empty if there is none.
    pub(crate) fn declared_type(&self) -> &str {
        let in_url = || self.json.strip_prefix("\"data:")?.split(';').next();
        self.media_type.as_deref().or_else(in_url).unwrap_or_default()
    }

    /// Whether requests treat this file as a text file.
    pub(crate) fn is_text(&self) -> bool {
        let content = &self.json[1..];
        let (in_url, Base64(base64)) = Base64::of_data_url(content).unwrap_or(("", Base64(content)));
        // The URL is still JSON, in which some encoders escape slashes.
        let in_url = Some(in_url.replace('\\', "").into()).filter(|_| !in_url.is_empty());
        let declared = in_url.or_else(|| self.media_type.clone());
        let name = self.name.and_then(string);
        let clues = Clues { base64: Some(base64), declared, name: name.as_deref(), link: None };
        clues.media_type().is_some_and(|media_type| is_text_type(&media_type))
    }

    pub fn decode(&self) -> File {
        let text = string(self.json).unwrap_or_default();
        let (in_url, base64) = Base64::of_data_url(&text).unwrap_or(("", Base64(&text)));
        let declared = Some(in_url).filter(|in_url| !in_url.is_empty()).or(self.media_type.as_deref());
        let mut bytes = Vec::with_capacity(base64.decoded_len() as usize);
        base64.pieces(text.len() + 3, 0, |piece| bytes.extend_from_slice(piece));
        let media_type = type_of_content(base64.0).or(declared).and_then(|it| it.split(';').next());
        let media_type = media_type.map(str::to_ascii_lowercase);
        let name = self.name.and_then(string).filter(|name| !name.trim().is_empty()).map(|name| {
            match media_type.as_deref().and_then(extension_of_type) {
                Some(extension) if !name.contains('.') => {
                    format!("{name}.{}", extension.replace("three_", "3"))
                }
                _ => name.into_owned(),
            }
        });
        File { media_type, name, bytes }
    }
}

/// The media type of a file: what its first bytes show, or else the `declared` one, or else by its name.
pub fn media_type_of<'a>(base64: &str, declared: Option<&'a str>, name: &str) -> Option<&'a str> {
    type_of_content(base64).or(declared).or_else(|| type_of_extension(name.rsplit_once('.')?.1))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_files_of_every_format_are_found() {
        let data = "aGk/Pz8=";
        let url = "data:text/csv;charset=utf-8;base64,aGk/Pz8=";
        let parts = [
            json!({"type": "image_url", "image_url": {"url": url}}),
            json!({"type": "file", "file": {"file_data": url, "filename": "a.csv"}}),
            json!({"type": "input_image", "image_url": url}),
            json!({"type": "file", "url": url, "mediaType": "image/png"}),
            json!({"type": "file", "data": {"type": "data", "data": data}, "mediaType": "text/csv"}),
            json!({"type": "inlineData", "inlineData": {"data": "aGk_Pz8", "mimeType": "TEXT/csv"}}),
            json!({"type": "document", "document": {"source": {"bytes": "aGk/\nPz8="}, "format": "csv"}}),
            json!({"type": "tool_result", "content": [{"source": {"media_type": "text/csv", "data": data}}]}),
        ];
        for part in parts {
            let body = format!(r#""role":"user","parts":[{part}],"metadata":{{}}"#);
            for body in [body.replace('/', "\\/"), body] {
                let found: Vec<_> = files(&body)
                    .map(|file| file.decode())
                    .map(|file| (file.media_type, file.bytes))
                    .collect();
                assert_eq!(found, [(Some("text/csv".to_owned()), b"hi???".to_vec())], "{body}");
                let file = files(&body).next().unwrap();
                let short = without_files(&body);
                assert_eq!(
                    replaced(&short, slots(&short).into_iter().map(|slot| (slot.at, file.json))),
                    body
                );
            }
        }
    }

    #[test]
    fn each_file_has_its_own_name() {
        let data = "aGk=";
        let url = "data:text/csv;base64,aGk=";
        let parts = json!([
            {"type": "file", "url": url, "title": "Sales", "filename": "a.csv"},
            {"type": "file", "file": {"file_data": url, "filename": "b.csv"}},
            {"type": "document", "source": {"media_type": "text/csv", "data": data}, "title": "Title"},
            {"document": {"source": {"bytes": data}, "format": "csv", "name": "d"}},
            {"inlineData": {"data": data, "mimeType": "text/csv", "displayName": "e.tsv"}},
            {"type": "file", "url": url},
        ]);
        let body = format!(r#""role":"user","name":"Ada","parts":{parts}"#);
        let names = files_by_digest(&body).map(|(digest, _)| find_file(&body, digest).unwrap().decode().name);
        let names = Vec::from_iter(names.map(Option::unwrap_or_default));
        assert_eq!(names, ["a.csv", "b.csv", "Title.csv", "d.csv", "e.tsv", ""]);
    }

    #[test]
    fn text_and_links_are_no_files() {
        let url = "data:image/png;base64,aGk=";
        let parts = json!([
            {"type": "text", "text": url},
            {"type": "file", "mediaType": "image/png", "url": "https://example.com/a.png"},
            {"type": "document", "source": {"type": "text", "media_type": "text/plain", "data": "Hello"}},
            {"type": "redacted_thinking", "data": "aGk="},
            {"type": "tool_use", "input": {"all": [{"url": url}]}},
        ]);
        assert_eq!(files(&parts.to_string()).count(), 0);
    }
}
