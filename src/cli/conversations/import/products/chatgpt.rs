//! Reads a chat of ChatGPT's `conversations.json`.
//!
//! `mapping` has a node for every step of a reply. The steps that ChatGPT shows above a reply (thoughts, code
//! and canvas documents) become its first parts. Those that it hides are left out.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::archive::Archive;
use super::json::Json;
use super::message::{Attachment, Content, Message, Part, UNKNOWN_PARTS, without_markers};
use super::{Chat, LeftOut, Node};

const LIBRARY_BYTES_MAX: u64 = 64 << 20;

/// A node of `mapping`, with what the owner saw of it.
struct Step<'a> {
    id: String,
    parent: Option<String>,
    message: Json<'a>,
    is_user: bool,
    parts: Vec<Part>,
}

impl Step<'_> {
    /// Whether it is a message in its own right.
    fn stands_alone(&self) -> bool {
        self.is_user || self.parts.iter().any(|part| matches!(part, Part::Text(_) | Part::File(_)))
    }
}

pub(super) fn read(
    chat: Json<'_>,
    library: &BTreeMap<String, Vec<Attachment>>,
    left_out: &mut LeftOut,
) -> Result<Chat, String> {
    let step = |(id, node): (std::borrow::Cow<'_, str>, _)| {
        let parent = Json::get(node, "parent").text();
        let message = Json::get(node, "message");
        Step {
            id: id.into_owned(),
            parent,
            message,
            is_user: message.get("author.role").word() == "user",
            parts: Vec::new(),
        }
    };
    let mut steps: Vec<Step<'_>> = chat.get("mapping").fields().map(step).collect();
    let by_id: HashMap<&str, usize> = steps.iter().enumerate().map(|(at, step)| (&*step.id, at)).collect();
    let parents = Vec::from_iter(steps.iter().map(|step| by_id.get(step.parent.as_deref()?).copied()));
    for (at, parent) in parents.iter().enumerate() {
        let previous = parent.map(|parent| steps[parent].message).unwrap_or_default();
        let step = &mut steps[at];
        step.parts = parts_of(step.message, previous, left_out)?;
        for file in library.get(&step.id).into_iter().flatten().filter(|_| !step.is_user) {
            attach(&mut step.parts, file.clone());
        }
    }

    let continued: HashSet<usize> =
        steps.iter().zip(&parents).filter(|(step, _)| !step.is_user).filter_map(|(_, at)| *at).collect();
    let node = |(at, step): (usize, &Step<'_>)| {
        let mut parts = Vec::new();
        // A reply that was stopped ends with a step.
        if step.stands_alone() || !continued.contains(&at) {
            let before =
                std::iter::successors(parents[at], |at| parents[*at]).take(steps.len()).map(|at| &steps[at]);
            let before = Vec::from_iter(before.take_while(|before| !step.is_user && !before.stands_alone()));
            parts.extend(before.into_iter().rev().chain([step]).flat_map(|step| step.parts.iter().cloned()));
        }
        let at = step.message.get("create_time").date();
        let model = step.message.get("metadata.model_slug");
        Node {
            id: step.id.clone(),
            parent: step.parent.clone(),
            message: Message::new(step.is_user, parts, at, model),
        }
    };
    Ok(Chat {
        id: chat.get("conversation_id").text().or_else(|| chat.get("id").text()),
        title: chat.get("title").text(),
        created_at: chat.get("create_time").date(),
        updated_at: chat.get("update_time").date(),
        nodes: steps.iter().enumerate().map(node).collect(),
        leaf: chat.get("current_node").text(),
        ..Chat::default()
    })
}

/// What the owner saw of a message. `previous` is the one before it.
fn parts_of(message: Json<'_>, previous: Json<'_>, left_out: &mut LeftOut) -> Result<Vec<Part>, String> {
    let content = message.get("content");
    let metadata = message.get("metadata");
    let role = message.get("author.role").word();
    let kind = content.get("content_type").word();
    let is_hidden =
        metadata.get("is_visually_hidden_from_conversation").is_true() || kind.ends_with("_editable_context");
    let is_to_user = matches!(message.get("recipient").word(), "" | "all");
    let mut parts = Vec::new();
    match role {
        _ if message.is_missing() => return Ok(parts),
        "" => return Err("a message has no `author.role`, as those of ChatGPT have".to_owned()),
        // The call is shown with its result.
        "assistant" if shown_tool(message).is_some() => return Ok(parts),
        "tool" if shown_tool(previous).is_some() => {
            let text = |message: Json<'_>| text_of(message).text().unwrap_or_default();
            parts.push(Part::tool(shown_tool(previous), text_of(previous), Some(text(message))));
            let charts = metadata.get("aggregate_result.messages").items().map(|it| it.get("image_url"));
            parts.extend(charts.filter_map(image).map(Part::File));
        }
        "tool" if !is_hidden && !is_search(message.get("author.name").word()) => {
            parts.extend(
                content.get("parts").items().filter_map(|it| image(it.get("asset_pointer"))).map(Part::File),
            );
        }
        "user" | "assistant" if !is_hidden && is_to_user => {
            return Ok(spoken(content, metadata, role == "user", left_out));
        }
        _ => {}
    }
    let is_blank =
        content.get("parts").is_array() && content.get("parts").items().all(|part| part.0 == r#""""#);
    if parts.is_empty() && !is_blank {
        left_out.add("hidden messages, such as custom instructions, memories and searches");
    }
    Ok(parts)
}

/// The images in the results of these tools are pages that the model has read.
fn is_search(tool: &str) -> bool {
    ["browser", "web", "file_search", "myfiles_browser", "computer"]
        .contains(&tool.split('.').next().unwrap_or(tool))
}

/// The tool that a message calls, if ChatGPT shows such calls.
fn shown_tool(message: Json<'_>) -> Option<String> {
    let tool = message.get("recipient").word();
    (tool.starts_with("python") || tool.starts_with("canmore.")).then(|| tool.replace('.', "_"))
}

fn text_of(message: Json<'_>) -> Json<'_> {
    message.get("content.parts").items().next().unwrap_or_else(|| message.get("content.text"))
}

/// The parts of what the user or the assistant has said to the other.
fn spoken(content: Json<'_>, metadata: Json<'_>, is_user: bool, left_out: &mut LeftOut) -> Vec<Part> {
    let text = |text: Json<'_>| {
        text.text().map(|text| Part::Text(if is_user { text } else { cited(text, metadata) }))
    };
    let mut parts = Vec::new();
    for file in metadata.get("attachments").items() {
        let media_type = file.get("mime_type").text().or_else(|| file.get("mimeType").text());
        let content = file.get("id").text().map_or(Content::Missing, Content::Stored);
        parts.push(Part::File(Attachment { name: file.get("name").text(), media_type, content }));
    }
    match content.get("content_type").word() {
        "thoughts" => {
            let thoughts = content.get("thoughts").items();
            let texts =
                thoughts.filter_map(|it| it.get("content").text().or_else(|| it.get("summary").text()));
            parts.extend(texts.map(Part::Reasoning));
        }
        // It only says how long the model has thought.
        "reasoning_recap" => {}
        _ if content.get("parts").is_array() => {
            for part in content.get("parts").items() {
                match part.get("content_type").word() {
                    "" if !part.is_object() => parts.extend(text(part)),
                    "audio_transcription" => parts.extend(text(part.get("text"))),
                    "image_asset_pointer" => {
                        image(part.get("asset_pointer")).into_iter().for_each(|it| attach(&mut parts, it))
                    }
                    kind if kind.ends_with("_asset_pointer") => left_out.add("recordings of voice chats"),
                    _ => left_out.add(UNKNOWN_PARTS),
                }
            }
        }
        _ if content.get("text").is_missing() => left_out.add(UNKNOWN_PARTS),
        _ => parts.extend(text(content.get("text"))),
    }
    let older = metadata.get("citations").items().map(|citation| citation.get("metadata"));
    let newer =
        metadata.get("content_references").items().flat_map(|reference| reference.get("items").items());
    parts.extend(older.chain(newer).filter_map(|page| Part::source(page.get("url"), page.get("title"))));
    parts
}

/// An image by its pointer, such as `sediment://file_1`.
fn image(pointer: Json<'_>) -> Option<Attachment> {
    let content = Content::Stored(pointer.text()?.rsplit('/').next()?.to_owned());
    Some(Attachment { name: None, media_type: Some("image".to_owned()), content })
}

/// Adds a file, unless the message has named it in another way.
fn attach(parts: &mut Vec<Part>, file: Attachment) {
    let is_same = |part: &Part| match (part, &file.content) {
        (Part::File(Attachment { content: Content::Stored(one), .. }), Content::Stored(other)) => {
            one == other
        }
        _ => false,
    };
    if !parts.iter().any(is_same) {
        parts.push(Part::File(file));
    }
}

/// Replaces the markers in a reply by the Markdown that ChatGPT has for them, and removes the others.
fn cited(mut text: String, metadata: Json<'_>) -> String {
    for reference in metadata.get("content_references").items() {
        let marker = reference.get("matched_text").text().filter(|it| it.starts_with(['\u{e200}', '【']));
        if let Some((marker, markdown)) = marker.zip(reference.get("alt").text()) {
            text = text.replacen(&marker, &markdown, 1);
        }
    }
    // Older markers look like `【3†source】`. Without the dagger, these brackets are punctuation.
    let mut pieces = text.split('【');
    let mut kept = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_once('】') {
            Some((marker, rest)) if marker.contains('†') => kept += rest,
            _ => kept.extend(["【", piece]),
        }
    }
    without_markers(&kept)
}

/// The images and documents that ChatGPT has generated, by the ID of their message. Newer exports list them
/// only in this file.
pub(super) fn library(archive: &mut Archive) -> BTreeMap<String, Vec<Attachment>> {
    let file = archive.find("library_files.json").filter(|file| file.size <= LIBRARY_BYTES_MAX);
    let bytes = file.and_then(|file| archive.read(&file).ok()).unwrap_or_default();
    let mut library = BTreeMap::<_, Vec<_>>::new();
    for file in Json(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}')).items() {
        let is_generated = !file.get("image_gen_generation_id").is_missing()
            || file.get("library_artifact_type").word() == "report";
        if let (true, Some(message), Some(id)) =
            (is_generated, file.get("origination_message_id").text(), file.get("file_id").text())
        {
            let name = file.get("file_name").text();
            let media_type = file.get("mime_type").text();
            library.entry(message).or_default().push(Attachment {
                name,
                media_type,
                content: Content::Stored(id),
            });
        }
    }
    library
}
