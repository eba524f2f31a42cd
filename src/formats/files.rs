//! Finds the files that messages carry inline, as `data:` URLs or as base64, so that links can take their
//! place.
//!
//! Only the JSON string with the content is replaced. So a message keeps its shape in every format, and
//! putting the string back restores it byte for byte.

use std::borrow::Cow;
use std::ops::Range;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::json::{Token, string, tokens};
use super::request::media::type_of_extension;
use super::tokens::base64::Base64;
use super::tokens::type_of_content;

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
const MEDIA_TYPE: [&str; 4] = ["media_type", "mediaType", "mimeType", "mime_type"];
/// Fields with the arguments of a tool call. Whatever they hold is the model's text.
const ARGUMENTS: [&str; 3] = ["input", "args", "arguments"];
/// How much of a string tells whether it is a file.
const HEAD_BYTES: usize = 256;

/// A string in a field that may hold a file.
#[derive(Debug)]
pub struct Slot<'a> {
    /// Where it is in the JSON text, with its quotes.
    pub at: Range<usize>,
    pub json: &'a str,
    /// As its object or the one around that declares it.
    media_type: Option<Cow<'a, str>>,
}

/// What is known of an object while its fields are read.
#[derive(Default)]
struct Object<'a> {
    media_type: Option<Cow<'a, str>>,
    /// Anthropic has the text of a document in `data`.
    is_text: bool,
    is_arguments: bool,
    /// Positions in the list of slots: its own, and those of the objects directly in it.
    own: Vec<usize>,
    nested: Vec<usize>,
}

/// All slots of a stored message or of a request's body, in order.
pub fn slots(json: &str) -> Vec<Slot<'_>> {
    let (mut slots, mut open) = (Vec::<Slot<'_>>::new(), Vec::<Object<'_>>::new());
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
                        slots.push(Slot { at, json, media_type: None });
                    }
                    _ => {}
                }
            }
            (Token::String(_), _) => {}
            (Token::Close, _) => {
                let Some(Object { media_type, own, nested, is_text: false, .. }) = open.pop() else {
                    continue;
                };
                for at in own.iter().chain(&nested) {
                    slots[*at].media_type = slots[*at].media_type.take().or_else(|| media_type.clone());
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

/// The text with other JSON in some of its slots, which must be in order.
pub fn replaced<'a>(
    json: &'a str,
    with: impl Iterator<Item = (Range<usize>, impl AsRef<str>)>,
) -> Cow<'a, str> {
    let (mut out, mut end) = (String::new(), 0);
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

    /// Names the file within its message. Nobody can guess it without knowing the content.
    pub fn digest(&self) -> u128 {
        let media_type = self.media_type.as_deref().unwrap_or_default();
        xxh3_128_with_seed(self.json.as_bytes(), xxh3_64(media_type.as_bytes()))
    }

    /// The media type, if it is known, and the bytes of a file.
    pub fn decode(&self) -> (Option<String>, Vec<u8>) {
        let text = string(self.json).unwrap_or_default();
        let (in_url, base64) = Base64::of_data_url(&text).unwrap_or(("", Base64(&text)));
        let declared = Some(in_url).filter(|in_url| !in_url.is_empty()).or(self.media_type.as_deref());
        let mut bytes = Vec::with_capacity(base64.decoded_len() as usize);
        base64.pieces(text.len() + 3, 0, |piece| bytes.extend_from_slice(piece));
        (type_of_content(base64.0).or(declared).map(str::to_ascii_lowercase), bytes)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_files_of_every_format_are_found() {
        let (data, url) = ("aGk/Pz8=", "data:text/csv;charset=utf-8;base64,aGk/Pz8=");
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
                let found: Vec<_> = files(&body).map(|file| file.decode()).collect();
                assert_eq!(found, [(Some("text/csv".to_owned()), b"hi???".to_vec())], "{body}");
                let (file, short) = (files(&body).next().unwrap(), without_files(&body));
                assert_eq!(
                    replaced(&short, slots(&short).into_iter().map(|slot| (slot.at, file.json))),
                    body
                );
            }
        }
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
