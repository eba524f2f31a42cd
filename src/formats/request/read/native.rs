//! Decides whether a part is copied into the request, and removes from such a part what belongs only to a
//! response.

use std::borrow::Cow;

use super::Reader;
use super::media::kind_of_part;
use super::result_content::is_mcp;
use crate::Format;
use crate::json::fields::{Object, inner, literal, with_field};
use crate::json::get_field;
use crate::stored::LOADED_TOOLS;
use crate::stored::SentAs;
use crate::stored::bare::SENT_TYPE;
use crate::stored::required::is_complete;
use crate::stored::shape::{self, Shape};

impl<'a> Reader<'a> {
    /// Whether a part has the shape of the request's format.
    pub(super) fn is_native(&mut self, kind: &str, part: &Object<'a>) -> bool {
        let source = &mut self.source;
        let format = self.target.format;
        // Version 4 of the AI SDK has `args` and `result`, which later ones reject.
        if kind == "tool-call" && !part.has("input") || kind == "tool-result" && !part.has("output") {
            return false;
        }
        if kind == LOADED_TOOLS {
            source.loads_tools = source.sent_as == Some(SentAs::Beside) && self.target.loads_tools();
            return source.loads_tools;
        }
        // Releases up to 0.9.0 stored any object with a `type` and an `id` as an item.
        let id = || part.iter().find(|(name, _)| *name == "id").map(|(_, id)| id);
        let is_row = source.sent_as == Some(SentAs::Item) && !shape::can_be_item(kind, id());
        if is_row || !is_complete(format, kind, part) || is_mcp(format, kind, part) {
            return false;
        }
        // The format that was named for a result says nothing about the files that the tool has put into it.
        if kind_of_part(kind).is_some() && shape::of_part(kind, part).is_none() && source.is_result() {
            return false;
        }
        // A type of source that is new to this server may be Anthropic's, or another product's such as
        // Letta's. Inline data loses nothing by a translation.
        if format == Format::Anthropic
            && let Some(unknown) = unknown_source(kind, part)
            && (get_field(unknown, "data").is_some()
                || source.format().is_none() && source.shape().is_some_and(Shape::has_foreign_fields))
        {
            return false;
        }
        if let Some(sent) = source.format() {
            return sent == format;
        }
        match shape::of_part(kind, part) {
            // A cache breakpoint in an Anthropic message was not meant for a Chat Completions gateway.
            Some(_) if format == Format::OpenaiChat && kind == "text" && part.has("cache_control") => {
                source.shape().is_some_and(|shape| shape.admits(format))
            }
            Some(formats) => formats.admits(format),
            // Files in the shapes of other programs are translated, not copied.
            None if source.sent_as != Some(SentAs::Content) || kind_of_part(kind).is_some() => false,
            None => source.shape().and_then(Shape::origin) == Some(format),
        }
    }

    /// The JSON of a native part without what SDKs add to a response, which providers reject in a request.
    pub(super) fn for_request(&self, raw: &'a str, kind: &str, part: &Object<'a>) -> Cow<'a, str> {
        let format = self.target.format;
        let is_plain = |(name, value): (&str, &str)| name_in_request(format, kind, name, value) == Some(name);
        let field = |name: &str| part.any(&[name]);
        let mut raw = Cow::Borrowed(raw);
        if !part.iter().all(is_plain) {
            let kept = part.iter().filter_map(|(name, value)| {
                Some(format!("{}:{value}", literal(name_in_request(format, kind, name, value)?)))
            });
            raw = Cow::Owned(format!("{{{}}}", kept.collect::<Vec<_>>().join(",")));
        }
        // The server may have added a `type` to store the part. Restore the one that was sent, but keep an
        // added one for chat templates, which need it.
        if part.has(SENT_TYPE) && (field(SENT_TYPE).is_some() || !self.target.strict) {
            raw = Cow::Owned(with_field(&raw, &["type"], field(SENT_TYPE)));
        }
        let edit = match (format, kind) {
            (Format::OpenaiChat, "function") if raw.contains("\"parsed_arguments\"") => {
                Some((&["function", "parsed_arguments"][..], None))
            }
            // Mistral also accepts the URL alone, OpenAI does not.
            (Format::OpenaiChat, "image_url") => field(kind)
                .filter(|url| url.starts_with('"'))
                .map(|url| (&["image_url"][..], Some(format!(r#"{{"url":{url}}}"#)))),
            // In its tagged form, the AI SDK wants an instance of `URL`, which JSON cannot express.
            (Format::AiSdk, "file" | "reasoning-file") => match (field("providerReference"), field("data")) {
                (Some(reference), _) => Some((&["data"][..], Some(reference.to_owned()))),
                (_, Some(data)) if data.starts_with('{') => {
                    get_field(data, "url").map(|url| (&["data"][..], Some(url.to_owned())))
                }
                _ => None,
            },
            _ => None,
        };
        match edit {
            Some((path, value)) => Cow::Owned(with_field(&raw, path, value.as_deref())),
            None => raw,
        }
    }
}

/// The `source` of a file, if Anthropic is not known to have its type.
fn unknown_source<'a>(kind: &str, part: &Object<'a>) -> Option<&'a str> {
    let (_, source) = part.iter().find(|(name, _)| *name == "source" && kind_of_part(kind).is_some())?;
    let is_known =
        matches!(inner(get_field(source, "type")?), "base64" | "url" | "file" | "text" | "content");
    (!is_known).then_some(source)
}

/// The name under which a field of a native part goes into a request. `None` if it stays out.
fn name_in_request<'n>(format: Format, kind: &str, name: &'n str, value: &str) -> Option<&'n str> {
    match (format, name) {
        // OpenAI requires these fields in some items, even if they are `null`.
        (Format::OpenaiResponses, "result" | "outputs" | "code") => Some(name),
        (Format::AiSdk, "input") => Some(name),
        _ if value == "null" => None,
        (_, SENT_TYPE | "created_by" | "parsed" | "parsed_output" | "parsed_arguments") => None,
        // Python's SDKs append an underscore to names that are keywords.
        (_, "async_" | "from_") => name.strip_suffix('_'),
        // Rename the fields of a `UIMessage` to those of a `ModelMessage`.
        (Format::AiSdk, "providerMetadata" | "experimental_providerMetadata") => Some("providerOptions"),
        (Format::AiSdk, "url") if kind.ends_with("file") => Some("data"),
        (Format::AiSdk, "mimeType") => Some("mediaType"),
        (Format::AiSdk, "state" | "providerReference" | "citations") => None,
        _ => Some(name),
    }
}
