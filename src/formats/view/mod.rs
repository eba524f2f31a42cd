//! What a browser with a token sees of messages and chunks.
//!
//! The tables here are allowlists of fields and kinds, so anything that a provider adds stays hidden. Content
//! that the TypeScript package has stored only for the model is visible only in the view `all`.

use std::borrow::Cow;

use crate::Format;
use crate::json::fields::{is_empty, is_spelling, with_field};
use crate::json::{fields_of, get_field, items, string_len};
use crate::reduce::converted::WITHHELD;
use crate::reply::report::is_report;
use crate::reply::{ReplyFormat, Signal};
use crate::stored::date::is_date;
use crate::stored::{SentAs, Stored, kind};
use fastpaca_conversation::{REDACTED_PART, Speaker};

/// How much of a conversation a token may see. Nodes exchange it, so the names must not change.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, serde::Serialize, serde::Deserialize)]
pub enum View {
    /// The text, files and sources of user and assistant.
    Text,
    /// Also tool calls and results, reasoning, other parts, and the metadata of messages.
    Messages,
    All,
}

/// The fields that pass, separated by whitespace. `a.b` is the field `b` of the object `a`, or of each object
/// in the list `a`. A field without such children passes only if it is neither an object nor a list.
type Fields = &'static str;

/// The visible fields of a text part. A citation's quotation is left out, since it may come from a tool
/// result.
const TEXT: Fields = "type sent_type text refusal state
    citations.type citations.url citations.title citations.document_title
    citations.startIndex citations.endIndex citations.source.type citations.source.sourceType
    citations.source.id citations.source.url citations.source.title citations.source.mediaType
    annotations.type annotations.url annotations.title annotations.filename annotations.start_index
    annotations.end_index";

const FILE: Fields = "type url uri data filename title name mediaType mimeType detail image
    file_id file_url file_data image_url image_url.url image_url.detail document_url audio_url.url video_url.url
    file.file_id file.file_data file.filename input_audio.data input_audio.format data.type data.url data.data
    source.type source.media_type source.data source.url source.file_id source.content.type source.content.text
    inlineData.mimeType inlineData.data inlineData.displayName
    fileData.mimeType fileData.fileUri fileData.displayName
    image.format image.source.bytes image.source.s3Location.uri
    audio.format audio.source.bytes audio.source.s3Location.uri
    video.format video.source.bytes video.source.s3Location.uri
    document.format document.name document.source.bytes document.source.text document.source.s3Location.uri";

const SOURCE: Fields =
    "type sourceId url title mediaType filename source.sourceType source.id source.url source.title";

const STEERING: Fields = "type id parts.type parts.text parts.url parts.mediaType parts.filename";

/// The extra fields in the view `text`.
const EXTRA_TEXT: Fields = "id type status phase createdAt erased sent_format sent_as refusal
    annotations.type annotations.url_citation.url annotations.url_citation.title
    annotations.url_citation.start_index annotations.url_citation.end_index
    experimental_attachments.name experimental_attachments.contentType experimental_attachments.url";

/// The extra fields that the view `messages` adds. They are shown with all their content.
const EXTRA_MESSAGES: Fields = "content name tool_calls tool_call_id toolCallId tool_use_id call_id
    is_error function_call executed_tools toolInvocations annotations audio images
    reasoning reasoning_content reasoning_details";

/// The report of a reply in the view `text`.
const REPORT_TEXT: Fields =
    "finish_reason sources.url sources.title sources.citations.start sources.citations.end";

/// The fields of a report that the view `messages` adds. An error's message stays hidden, since it may quote
/// the system prompt or name the account. So do the model and the usage, which show what a reply cost.
const REPORT_MESSAGES: Fields = "provider_finish_reason sources.file_id error.type error.code";

/// The fields of a part in the view `text`. `None` if the part is hidden.
fn fields_of_part(kind: &str) -> Option<Fields> {
    Some(match kind {
        "text" | "input_text" | "output_text" | "refusal" => TEXT,
        "guardContent" => "type guardContent.text.text",
        "citationsContent" => {
            "type citationsContent.content.text citationsContent.citations.title
            citationsContent.citations.location.web.url"
        }
        "file" | "input_file" | "document" | "document_url" | "inlineData" | "fileData" => FILE,
        "image" | "image_url" | "input_image" | "audio" | "audio_url" | "input_audio" => FILE,
        "video" | "video_url" => FILE,
        "source" | "source-url" | "source-document" => SOURCE,
        "steering-message" => STEERING,
        "step-start" | REDACTED_PART => "type",
        _ => return None,
    })
}

/// The fields of an AI SDK chunk in the view `text`. `None` if the chunk is hidden.
fn fields_of_chunk(kind: &str) -> Option<Fields> {
    Some(match kind {
        "start" => "type messageId",
        "finish" => "type finishReason",
        "start-step" | "finish-step" | "reset-step" | "abort" => "type",
        "text-start" | "text-delta" | "text-end" => "type id delta",
        "file" => "type url mediaType filename",
        "steering-message" => STEERING,
        "source-url" | "source-document" => SOURCE,
        _ => return None,
    })
}

impl View {
    /// The name in a token's claim `see`.
    pub fn name(self) -> &'static str {
        match self {
            View::Text => "text",
            View::Messages => "messages",
            View::All => "all",
        }
    }

    pub fn parse(name: &str) -> Option<View> {
        [View::Text, View::Messages, View::All].into_iter().find(|view| view.name() == name)
    }

    /// What is visible of a stored message, again in the stored form. `None` if its event is hidden.
    pub fn message(self, body: &str) -> Option<Cow<'_, str>> {
        if self == View::All || plain_text(body).is_some() {
            return Some(Cow::Borrowed(body));
        }
        let stored = Stored::read(body)?;
        match Speaker::of(stored.role.as_bytes())? {
            Speaker::User | Speaker::Assistant => {}
            Speaker::Tool if self == View::Messages => {}
            Speaker::Tool | Speaker::System => return None,
        }
        let mut shown = Vec::new();
        for field in fields_of(body) {
            let name = &*field.name;
            let value = match (self, name) {
                (_, "role") => Some(field.value.into()),
                (View::Messages, "parts") => Some(parts_for_people(&stored.parts, field.value)),
                (View::Messages, _) if EXTRA_MESSAGES.split_ascii_whitespace().any(|shown| shown == name) => {
                    Some(field.value.into())
                }
                (_, "parts") => Some(visible_parts(&stored.parts)?.into()),
                (_, "metadata") => Some(self.metadata(field.value).into()),
                // The first part repeats a field that this view hides, so show the part as ordinary content.
                (View::Text, "sent_as" | "refusal") if stored.sent_as == Some(SentAs::Beside) => None,
                _ if is_date(&field) => Some(field.value.into()),
                _ => picked(field.value, &below(EXTRA_TEXT.split_ascii_whitespace(), name)),
            };
            shown.extend(
                value.map(|value| [&field.text[..field.text.len() - field.value.len()], &value].concat()),
            );
        }
        Some(Cow::Owned(shown.join(",")))
    }

    /// What is visible of a message's metadata.
    fn metadata(self, metadata: &str) -> String {
        if self == View::Messages
            && !fields_of(metadata).any(|field| is_report(&field) || field.name == "window")
        {
            return metadata.to_owned();
        }
        let shown = fields_of(metadata).filter_map(|field| {
            let value = match self {
                _ if is_report(&field) => self.report(field.value),
                View::Text => picked(field.value, &below(["interrupted"].into_iter(), &field.name))?,
                // The other fields of `window` reveal what the request cost.
                View::Messages if field.name == "window" => picked(field.value, &["pinned", "timed"])?,
                View::Messages | View::All => field.value.into(),
            };
            Some([&field.text[..field.text.len() - field.value.len()], &value].concat())
        });
        format!("{{{}}}", shown.collect::<Vec<_>>().join(","))
    }

    /// What is visible of the report of a reply, which is a JSON object.
    pub fn report(self, report: &str) -> Cow<'_, str> {
        let fields: &[Fields] = match self {
            View::Text => &[REPORT_TEXT],
            View::Messages => &[REPORT_TEXT, REPORT_MESSAGES],
            View::All => return Cow::Borrowed(report),
        };
        let paths: Vec<&str> = fields.iter().flat_map(|fields| fields.split_ascii_whitespace()).collect();
        picked(report, &paths).unwrap_or(Cow::Borrowed("{}"))
    }

    /// What is visible of a chunk, in the format that [`View::format`] gives. `None` if it is hidden.
    pub fn chunk(self, format: ReplyFormat, chunk: &str) -> Option<Cow<'_, str>> {
        match (self, format) {
            _ if chunk.is_empty() || Signal::parse(chunk).is_some() => None,
            (View::All, _) => Some(Cow::Borrowed(chunk)),
            (View::Messages, ReplyFormat::Of(Format::AiSdk)) => Some(without_model_output(chunk)),
            (View::Text, ReplyFormat::Of(Format::AiSdk)) => match &*kind(chunk) {
                // The page must learn that the reply has failed, but not why.
                "error" => Some(Cow::Borrowed(r#"{"type":"error","errorText":"An error occurred."}"#)),
                kind => with_only(chunk.trim_ascii(), fields_of_chunk(kind)?),
            },
            // Show only the text, since providers' chunks may repeat the instructions.
            _ => format.text_delta(chunk),
        }
    }

    /// The format in which the chunks of a reply are seen.
    pub fn format(self, format: ReplyFormat) -> ReplyFormat {
        match format {
            ReplyFormat::Of(provider) if self != View::All && provider != Format::AiSdk => ReplyFormat::Text,
            _ => format,
        }
    }
}

/// The text of a message, as JSON, if the message is a single text of the user or the assistant, as most are.
pub(super) fn plain_text(body: &str) -> Option<&str> {
    let rest = [r#""role":"user""#, r#""role":"assistant""#].iter().find_map(|role| body.strip_prefix(role));
    let text = rest.and_then(|rest| rest.strip_prefix(r#","parts":[{"type":"text","text":"#));
    let text = text.and_then(|rest| rest.strip_suffix(r#"}],"metadata":{}"#));
    text.filter(|text| text.starts_with('"') && string_len(text.as_bytes()) == Some(text.len()))
}

/// Whether `convertDataPart` has made this part, for the model, from the data part before it.
fn is_converted(part: &str) -> bool {
    get_field(part, "converted") == Some("true") && matches!(&*kind(part), "text" | "file")
}

/// A tool part or chunk without the text that `toModelOutput` has made of its output. A placeholder stays in
/// `modelOutput`, because without that field, the model of a guest's copy would read the raw output.
fn without_model_output(object: &str) -> Cow<'_, str> {
    let metadata = get_field(object.trim_ascii(), "toolMetadata");
    let Some(metadata) = metadata.filter(|metadata| get_field(metadata, "modelOutput").is_some()) else {
        return object.into();
    };
    let withheld = with_field(metadata, &["modelOutput"], Some(WITHHELD));
    with_field(object.trim_ascii(), &["toolMetadata"], Some(&withheld)).into()
}

/// The list of parts in the view `messages`. `list` is their JSON.
fn parts_for_people<'a>(parts: &[&str], list: &'a str) -> Cow<'a, str> {
    if !list.contains(r#""converted""#) && !list.contains(r#""modelOutput""#) {
        return list.into();
    }
    let shown = parts.iter().filter(|part| !is_converted(part)).map(|part| without_model_output(part));
    format!("[{}]", shown.collect::<Vec<_>>().join(",")).into()
}

/// The list of parts in the view `text`. `None` if none of them shows anything.
fn visible_parts(parts: &[&str]) -> Option<String> {
    let mut shown = Vec::new();
    let mut shows_something = false;
    for part in parts {
        let kind = kind(part);
        // Gemini marks reasoning with `thought`, on texts and images alike.
        let is_thought = fields_of(part).any(|field| field.name == "thought" && !is_empty(field.value));
        if let Some(fields) = fields_of_part(&kind)
            && !is_thought
            && !is_converted(part)
        {
            shows_something |= kind != "step-start" && get_field(part, "text") != Some(r#""""#);
            shown.extend(with_only(part, fields));
        }
    }
    shows_something.then(|| format!("[{}]", shown.join(",")))
}

fn with_only<'a>(object: &'a str, fields: Fields) -> Option<Cow<'a, str>> {
    picked(object, &fields.split_ascii_whitespace().collect::<Vec<_>>())
}

/// Keeps only the allowed `paths` of a value. An empty path stands for the value itself.
fn picked<'a>(json: &'a str, paths: &[&str]) -> Option<Cow<'a, str>> {
    let has_children = || paths.iter().any(|path| !path.is_empty());
    match json.as_bytes().first()? {
        b'{' if has_children() => {
            let shown = fields_of(json).filter_map(|field| {
                let value = picked(field.value, &below(paths.iter().copied(), &field.name))?;
                Some([&field.text[..field.text.len() - field.value.len()], &value].concat())
            });
            Some(format!("{{{}}}", shown.collect::<Vec<_>>().join(",")).into())
        }
        b'[' if has_children() => {
            let shown =
                items(json).filter(|item| item.starts_with('{')).filter_map(|item| picked(item, paths));
            Some(format!("[{}]", shown.collect::<Vec<_>>().join(",")).into())
        }
        b'{' | b'[' => None,
        _ => paths.contains(&"").then_some(Cow::Borrowed(json)),
    }
}

/// The remainders of the paths that begin with the field `name`.
fn below<'p>(paths: impl Iterator<Item = &'p str>, name: &str) -> Vec<&'p str> {
    let steps = paths.filter(|path| !path.is_empty()).map(|path| path.split_once('.').unwrap_or((path, "")));
    steps.filter(|(first, _)| is_spelling(first, name)).map(|(_, rest)| rest).collect()
}

#[cfg(test)]
mod tests;
