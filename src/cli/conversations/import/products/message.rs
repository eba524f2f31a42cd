//! A message of any product, and the event that it becomes: a `UIMessage` of the AI SDK.
//!
//! That format holds a whole reply in one message, with its reasoning, tool calls and sources, as chat
//! products do. The server translates it for every provider.

use std::collections::HashSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::LeftOut;
use super::archive::Archive;
use super::json::Json;
use crate::cli::conversations::import::event::text_digest;
use crate::formats::files::media_type_of;

/// Maximum number of bytes of the attachments of one message. In base64 they fit a server's default limit,
/// with text.
const ATTACHED_BYTES_MAX: u64 = 5 << 20;
/// Maximum number of sources of one message. A server takes 1,024 parts.
const SOURCES_MAX: usize = 256;
const TOOL: &str = "dynamic-tool";
const STEP: &str = r#"{"type":"step-start"}"#;
const UNTYPED: &str = "application/octet-stream";
/// The types of files that all major providers accept.
const READ_BY_ALL: [&str; 5] = ["image/png", "image/jpeg", "image/gif", "image/webp", "application/pdf"];

pub(super) const UNKNOWN_PARTS: &str = "parts of an unknown type";
pub(super) const ERRORS: &str = "error notices";
pub(super) const SYSTEM_PROMPTS: &str = "system prompts";
pub(super) const STATUS_LINES: &str = "status lines, such as how long a model has thought";
pub(super) const RATINGS: &str = "ratings";
pub(super) const LABELS: &str = "labels, such as those of buttons and research tasks";
pub(super) const CITED_PASSAGES: &str = "cited passages of documents";
pub(super) const RESULTS_WITHOUT_CALL: &str = "tool results without a call";

pub(super) struct Message {
    role: &'static str,
    parts: Vec<Part>,
    pub(super) at: Option<Timestamp>,
    model: Option<String>,
}

#[derive(Clone)]
pub(super) enum Part {
    Text(String),
    Reasoning(String),
    /// `input` is valid JSON. `output` is `None` if the call has got no result.
    Tool {
        name: String,
        input: String,
        output: Option<String>,
    },
    Source {
        url: String,
        title: Option<String>,
    },
    File(Attachment),
    /// What the user has added while the reply was being written.
    Steering(String),
}

#[derive(Clone)]
pub(super) struct Attachment {
    pub(super) name: Option<String>,
    pub(super) media_type: Option<String>,
    pub(super) content: Content,
}

#[derive(Clone)]
pub(super) enum Content {
    /// The text that the product has extracted for its model.
    Text(String),
    DataUrl(String),
    /// An ID with which the file's name begins, if the export contains the file.
    Stored(String),
    Missing,
}

impl Content {
    /// Returns the first source that the product has recorded: a data URL, an extracted text, or a file ID.
    pub(super) fn of(url: Json<'_>, text: Json<'_>, id: Json<'_>) -> Content {
        let inline = url.text().filter(|url| url.starts_with("data:")).map(Content::DataUrl);
        let extracted = || text.text().map(Content::Text);
        inline.or_else(extracted).or_else(|| id.text().map(Content::Stored)).unwrap_or(Content::Missing)
    }
}

impl Part {
    /// `None` if the text is blank.
    pub(super) fn of(text: &str, part: fn(String) -> Part) -> Option<Part> {
        (!text.trim().is_empty()).then(|| part(text.to_owned()))
    }

    /// `input` may be an object, or a string that holds one.
    pub(super) fn tool(name: Option<String>, input: Json<'_>, output: Option<String>) -> Part {
        let input = match input.text() {
            Some(text) => match serde_json::from_str(&text) {
                Ok(Value::Object(_)) => text,
                _ => json!({"input": text}).to_string(),
            },
            None if input.is_object() => input.0.to_owned(),
            None => "{}".to_owned(),
        };
        Part::Tool { name: name.unwrap_or_else(|| "tool".to_owned()), input, output }
    }

    pub(super) fn source(url: Json<'_>, title: Json<'_>) -> Option<Part> {
        let url = url.text().filter(|url| url.starts_with("https://") || url.starts_with("http://"))?;
        Some(Part::Source { url, title: title.text() })
    }
}

/// The result of a tool as text. It may be a string, a list of texts, or any other value.
pub(super) fn output_of(output: Json<'_>) -> String {
    let texts: Option<Vec<String>> = output.items().map(|item| item.get("text").text()).collect();
    match texts {
        Some(texts) if output.is_array() => texts.join("\n\n"),
        _ if output.0.starts_with('"') || output.is_missing() => output.text().unwrap_or_default(),
        _ => output.0.to_owned(),
    }
}

impl Message {
    /// `None` if it has no parts.
    pub(super) fn new(
        is_user: bool,
        parts: Vec<Part>,
        at: Option<Timestamp>,
        model: Json<'_>,
    ) -> Option<Message> {
        let (role, model) = if is_user { ("user", None) } else { ("assistant", model.text()) };
        (!parts.is_empty()).then_some(Message { role, parts, at, model })
    }

    /// A reply that was stopped before it showed anything. It still counts among the versions.
    pub(super) fn stopped(at: Option<Timestamp>) -> Message {
        Message { role: "assistant", parts: Vec::new(), at, model: None }
    }

    pub(super) fn is_user(&self) -> bool {
        self.role == "user"
    }

    pub(super) fn text_digest(&self) -> u64 {
        text_digest(
            self.parts.iter().filter_map(|part| if let Part::Text(text) = part { Some(text) } else { None }),
        )
    }

    /// Notes which files of the export are its attachments.
    pub(super) fn claim_files(&self, archive: &mut Archive) {
        for part in &self.parts {
            if let Part::File(Attachment { content: Content::Stored(id), .. }) = part {
                archive.find(id);
            }
        }
    }

    /// Returns the message as an event. Attachments are read only now, since a whole chat's may not fit in
    /// memory.
    pub(super) fn event(&self, id: &str, archive: &mut Archive, left_out: &mut LeftOut) -> String {
        let mut parts = Vec::new();
        let mut sources = HashSet::new();
        let mut room = ATTACHED_BYTES_MAX;
        let mut follows_tool = false;
        for (number, part) in self.parts.iter().enumerate() {
            // Begin a new step after a tool call, or the model would read the next part as preceding the
            // tool's result.
            if std::mem::replace(&mut follows_tool, matches!(part, Part::Tool { .. })) && !follows_tool {
                parts.push(STEP.to_owned());
            }
            let json = match part {
                Part::Text(text) => text_part(text),
                Part::Reasoning(text) => json!({"type": "reasoning", "text": text}),
                Part::Tool { name, input, output } => {
                    let mut call = match output {
                        Some(output) => json!({"type": TOOL, "state": "output-available", "output": output}),
                        None => json!({"type": TOOL, "state": "output-error", "errorText": "Interrupted"}),
                    };
                    call["toolName"] = name.as_str().into();
                    // Products repeat the IDs of calls, or record none.
                    call["toolCallId"] = format!("{id}-{number}").into();
                    parts.push(with_field(&call, "input", input));
                    continue;
                }
                Part::Source { url, .. } if !sources.insert(url) => continue,
                Part::Source { .. } if sources.len() > SOURCES_MAX => {
                    left_out.add("sources beyond the first 256 of a message");
                    continue;
                }
                Part::Source { url, title } => with_some(
                    json!({"type": "source-url", "sourceId": url, "url": url}),
                    "title",
                    title.clone(),
                ),
                Part::File(attachment) => {
                    let attached = attachment.parts(archive, &mut room).unwrap_or_else(|why| {
                        left_out.add(why);
                        vec![text_part(&attachment.label())]
                    });
                    parts.extend(attached.iter().map(Value::to_string));
                    continue;
                }
                Part::Steering(text) => {
                    json!({"type": "steering-message", "id": format!("{id}-{number}"), "parts": [text_part(text)]})
                }
            };
            parts.push(json.to_string());
        }
        if parts.is_empty() {
            parts.push(STEP.to_owned());
        }
        let event = with_some(
            json!({"id": id, "role": self.role}),
            "created_at",
            self.at.map(|at| format!("{at:.3}")),
        );
        let event = with_some(event, "metadata", self.model.as_ref().map(|model| json!({"model": model})));
        with_field(&event, "parts", &format!("[{}]", parts.join(",")))
    }
}

impl Attachment {
    /// Converts the attachment to parts, and subtracts its size from `room`. An error names the category
    /// under which the omitted attachment is counted.
    ///
    /// Only images and PDFs become file parts, because the AI SDK's providers throw on other types. A text
    /// file becomes a text part, which summaries, recall and search read too. Any other file is kept only for
    /// display.
    fn parts(&self, archive: &mut Archive, room: &mut u64) -> Result<Vec<Value>, &'static str> {
        const MISSING: &str = "attachments that the export lacks";
        const UNREADABLE: &str = "attachments that cannot be read";
        let mut take = |bytes: u64| {
            *room = room.checked_sub(bytes).ok_or("attachments beyond 5 MiB in one message")?;
            Ok::<(), &'static str>(())
        };
        let labelled = |text: &str| vec![text_part(&format!("{}\n{text}", self.label()))];
        let (bytes, declared, name) = match &self.content {
            Content::Missing => return Err(MISSING),
            Content::Text(text) => return take(text.len() as u64).map(|()| labelled(text)),
            Content::DataUrl(url) => {
                take(url.len() as u64 / 4 * 3)?;
                let (head, data) = url["data:".len()..].split_once(";base64,").ok_or(UNREADABLE)?;
                (STANDARD.decode(data).map_err(|_| UNREADABLE)?, head.split(';').next(), String::new())
            }
            Content::Stored(id) => {
                let file = archive.find(id).ok_or(MISSING)?;
                take(file.size)?;
                (archive.read(&file).map_err(|_| UNREADABLE)?, self.media_type.as_deref(), file.name)
            }
        };
        let base64 = STANDARD.encode(&bytes);
        let declared = declared.filter(|declared| declared.contains('/') && !declared.ends_with('*'));
        let media_type =
            media_type_of(&base64, declared, self.name.as_deref().unwrap_or(&name)).unwrap_or(UNTYPED);
        let file = json!({"mediaType": media_type, "url": format!("data:{media_type};base64,{base64}")});
        let file = with_some(file, "filename", self.name.clone());
        Ok(match str::from_utf8(&bytes) {
            _ if READ_BY_ALL.contains(&media_type) => vec![with_some(file, "type", Some("file"))],
            Ok(text) if !text.contains('\0') => labelled(text),
            _ => vec![text_part(&self.label()), json!({"type": "data-file", "data": file})],
        })
    }

    /// Returns a label such as `[file: NAME]`, in the style of the placeholders in model requests.
    fn label(&self) -> String {
        let kind =
            if self.media_type.as_ref().is_some_and(|it| it.starts_with("image")) { "image" } else { "file" };
        self.name.as_ref().map_or_else(|| format!("[{kind}]"), |name| format!("[{kind}: {name}]"))
    }
}

fn text_part(text: &str) -> Value {
    json!({"type": "text", "text": text})
}

fn with_some(mut object: Value, name: &str, value: Option<impl Into<Value>>) -> Value {
    if let Some(value) = value {
        object[name] = value.into();
    }
    object
}

/// Adds a field that is JSON already, so that its numbers stay as they are.
fn with_field(object: &Value, name: &str, json: &str) -> String {
    let object = object.to_string();
    format!(r#"{},"{name}":{json}}}"#, &object[..object.len() - 1])
}
