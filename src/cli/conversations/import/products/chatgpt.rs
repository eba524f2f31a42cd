//! Reads a chat of ChatGPT's `conversations.json`.
//!
//! `mapping` has a node for every step of a reply. The steps that ChatGPT shows above a reply (thoughts,
//! code, canvas documents, and calls of plugins and image tools) become its first parts. Those that it hides
//! are left out.

use std::collections::{BTreeMap, HashMap, HashSet};

use jiff::Timestamp;

use super::archive::Archive;
use super::json::Json;
use super::markup::{IMAGE_FETCH, without_directives, without_markers};
use super::message::{
    Attachment, CITED_PASSAGES, Content, LABELS, Message, Part, STATUS_LINES, UNKNOWN_PARTS,
};
use super::{Chat, LeftOut, Node};

const LIBRARY_BYTES_MAX: u64 = 64 << 20;
const WIDGETS: &str = "images from the web, maps and other widgets";
/// The widgets that show more than their Markdown has, such as prices and addresses.
const CARDS: [&str; 6] =
    ["businesses_map", "image_v2", "nav_list", "navigation", "product_entity", "products"];

/// A node of `mapping`, with what the owner saw of it.
struct Step<'a> {
    id: String,
    parent: Option<String>,
    message: Json<'a>,
    is_user: bool,
    parts: Vec<Part>,
}

impl Step<'_> {
    /// Whether the step becomes a message itself, instead of contributing parts to a later one.
    fn stands_alone(&self) -> bool {
        self.is_user || self.parts.iter().any(|part| matches!(part, Part::Text(_) | Part::File(_)))
    }
}

pub(super) fn read(chat: Json<'_>, library: &Library, left_out: &mut LeftOut) -> Result<Chat, String> {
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
    let mut children = vec![Vec::new(); steps.len()];
    for (at, parent) in parents.iter().enumerate() {
        parent.iter().for_each(|parent| children[*parent].push(at));
    }
    // A reply that was stopped ends with a step. If it went on in the background, the rest is another branch.
    let is_last = Vec::from_iter(
        children.iter().map(|next| next.is_empty() || next.iter().any(|child| steps[*child].is_user)),
    );
    for (at, parent) in parents.iter().enumerate() {
        let has_result = !is_last[at]
            && children[at].iter().any(|child| steps[*child].message.get("author.role").word() == "tool");
        let previous = parent.map(|parent| steps[parent].message).unwrap_or_default();
        let step = &mut steps[at];
        step.parts = parts_of(step.message, previous, has_result, left_out)?;
        for file in library.by_message.get(&step.id).into_iter().flatten().filter(|_| !step.is_user) {
            attach(&mut step.parts, file.clone());
        }
    }

    let ends_message = |at: usize| is_last[at] || steps[at].stands_alone();
    let node = |(at, step): (usize, &Step<'_>)| {
        let created_at = step.message.get("create_time").date()?;
        let mut message = None;
        if ends_message(at) {
            let ancestors = || std::iter::successors(parents[at], |at| parents[*at]).take(steps.len());
            let before = Vec::from_iter(ancestors().take_while(|at| !step.is_user && !ends_message(*at)));
            let parts = before.iter().rev().chain([&at]).flat_map(|at| steps[*at].parts.iter().cloned());
            let start = ancestors().nth(before.len()).filter(|start| steps[*start].is_user);
            let is_version =
                start.is_some_and(|start| before.iter().chain([&start]).any(|at| children[*at].len() > 1));
            message = Message::new(
                step.is_user,
                parts.collect(),
                created_at,
                step.message.get("metadata.model_slug"),
            )
            .or_else(|| (is_version && !step.is_user).then(|| Message::stopped(created_at)));
        }
        Ok(Node { id: step.id.clone(), parent: step.parent.clone(), message })
    };
    let mut read = Chat {
        id: chat.get("conversation_id").text().or_else(|| chat.get("id").text()),
        title: chat.get("title").text(),
        created_at: chat.get("create_time").date()?,
        updated_at: chat.get("update_time").date()?,
        nodes: steps.iter().enumerate().map(node).collect::<Result<_, String>>()?,
        leaf: chat.get("current_node").text(),
        is_archived: chat.get("is_archived").is_true(),
        is_pinned: chat.get("is_starred").is_true() || !chat.get("pinned_time").is_missing(),
        // Other IDs in this field are those of custom GPTs.
        folder: chat.get("gizmo_id").text().filter(|id| id.starts_with("g-p-")),
        ..Chat::default()
    };
    let unanswered = (0..steps.len())
        .filter(|at| steps[*at].is_user && children[*at].iter().all(|child| steps[*child].is_user));
    library.add_omitted(&mut read, unanswered.collect(), left_out);
    Ok(read)
}

/// Returns the parts of a message that its owner saw. `previous` is its parent, and `has_result` is true if a
/// tool's message follows it.
fn parts_of(
    message: Json<'_>,
    previous: Json<'_>,
    has_result: bool,
    left_out: &mut LeftOut,
) -> Result<Vec<Part>, String> {
    let content = message.get("content");
    let metadata = message.get("metadata");
    let role = message.get("author.role").word();
    let kind = content.get("content_type").word();
    let is_hidden =
        metadata.get("is_visually_hidden_from_conversation").is_true() || kind.ends_with("_editable_context");
    let is_to_user = matches!(message.get("recipient").word(), "" | "all");
    count_extras(metadata, left_out);
    let mut parts = Vec::new();
    match role {
        _ if message.is_missing() => return Ok(parts),
        "" => return Err("a message has no `author.role`, as those of ChatGPT have".to_owned()),
        // The call is shown with its result, unless it was stopped before that.
        "assistant" if shown_tool(message).is_some() => {
            parts.extend((!has_result).then(|| Part::tool(shown_tool(message), text_of(message), None)));
            return Ok(parts);
        }
        // The first reasoning models wrote their thoughts as a tool.
        "tool"
            if !is_hidden
                && shown_tool(previous).is_none()
                && metadata.get("finished_text").text().is_some() =>
        {
            parts.extend(text_of(message).text().map(Part::Reasoning));
        }
        "tool" => {
            let is_shown = shown_tool(previous).is_some();
            let output = result_of(content);
            parts.extend(is_shown.then(|| Part::tool(shown_tool(previous), text_of(previous), Some(output))));
            if is_shown || !is_hidden && !is_hidden_tool(message.get("author.name").word()) {
                let charts = metadata.get("aggregate_result.messages").items().map(|it| it.get("image_url"));
                let images = content.get("parts").items().map(|it| it.get("asset_pointer"));
                parts.extend(charts.chain(images).filter_map(image).map(Part::File));
            }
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

/// Counts as left out the extras that ChatGPT shows alongside a message, for which no part type exists.
fn count_extras(metadata: Json<'_>, left_out: &mut LeftOut) {
    // One pass, because search results make the metadata much longer than the message.
    for (name, value) in metadata.fields() {
        let has_text = || value.text().is_some();
        match &*name {
            "finished_text" | "image_gen_title" | "searched_display_string" if has_text() => {
                left_out.add(STATUS_LINES);
            }
            "async_task_status_messages" if value.is_object() => left_out.add(STATUS_LINES),
            "async_task_title" | "skip_reasoning_title" if has_text() => left_out.add(LABELS),
            "canvas" if value.get("title").text().is_some() => left_out.add(LABELS),
            "targeted_reply" if has_text() => left_out.add("quotes above user messages"),
            "ada_visualizations" | "image_results" => value.items().for_each(|_| left_out.add(WIDGETS)),
            "aggregate_result" => {
                let outputs = value.get("jupyter_messages").items();
                let pages = outputs.filter_map(|output| output.get("content.data.text/markdown").text());
                pages.for_each(|_| left_out.add(WIDGETS));
            }
            "search_result_groups" => {
                let entries = value.items().flat_map(|group| group.get("entries").items());
                entries.for_each(|_| left_out.add("results of web searches"));
            }
            _ => {}
        }
    }
}

/// ChatGPT does not show what these tools get and return. The images in their results are pages that the
/// model has read.
fn is_hidden_tool(tool: &str) -> bool {
    ["browser", "web", "file_search", "myfiles_browser", "computer", "research_kickoff_tool"]
        .contains(&tool.split('.').next().unwrap_or(tool))
}

/// The tool that a message calls, if ChatGPT shows such calls: code, and functions such as `dalle.text2im`.
fn shown_tool(message: Json<'_>) -> Option<String> {
    let tool = message.get("recipient").word();
    (tool.starts_with("python") || tool.contains('.') && !is_hidden_tool(tool))
        .then(|| tool.replace('.', "_"))
}

fn text_of(message: Json<'_>) -> Json<'_> {
    message.get("content.parts").items().next().unwrap_or_else(|| message.get("content.text"))
}

/// All texts that a tool has returned.
fn result_of(content: Json<'_>) -> String {
    let values = content.get("parts").items().chain([content.get("text"), content.get("result")]);
    Vec::from_iter(values.filter_map(Json::text)).join("\n\n")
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
        "thoughts" => parts.extend(content.get("thoughts").items().filter_map(thought).map(Part::Reasoning)),
        "reasoning_recap" => left_out.add(STATUS_LINES),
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
    if !is_user {
        count_widgets(metadata, left_out);
    }
    for page in cited_pages(metadata) {
        parts.extend(Part::source(page.get("url"), page.get("title")));
        if page.get("snippet").text().is_some() || page.get("text").text().is_some() {
            left_out.add(CITED_PASSAGES);
        }
        // `attribution` is the name of the cited page's site.
        if page.get("attribution").text().is_some() {
            left_out.add(LABELS);
        }
    }
    parts
}

/// The pages and files that a reply cites, or lists as its sources. Some appear more than once.
fn cited_pages(metadata: Json<'_>) -> Vec<Json<'_>> {
    let mut pages = Vec::from_iter(metadata.get("citations").items().map(|it| it.get("metadata")));
    for reference in metadata.get("content_references").items() {
        if matches!(reference.get("type").word(), "webpage" | "webpage_extended" | "file") {
            pages.push(reference);
        }
        for list in ["items", "fallback_items", "sources"] {
            for page in reference.get(list).items() {
                pages.push(page);
                pages.extend(page.get("supporting_websites").items());
            }
        }
    }
    pages
}

/// ChatGPT shows the summary of a thought as its heading.
fn thought(thought: Json<'_>) -> Option<String> {
    match (thought.get("summary").text(), thought.get("content").text()) {
        (Some(heading), Some(text)) => Some(format!("**{heading}**\n\n{text}")),
        (heading, text) => text.or(heading),
    }
}

/// Counts what a reply showed, and what has no complete form in Markdown.
fn count_widgets(metadata: Json<'_>, left_out: &mut LeftOut) {
    for reference in metadata.get("content_references").items() {
        let kind = reference.get("type").word();
        let marker = reference.get("matched_text").text().unwrap_or_default();
        let is_citation =
            kind == "hidden" || kind.contains("webpage") || marker.starts_with("\u{e200}entity");
        let is_widget = marker.starts_with(IMAGE_FETCH) || marker.starts_with('\u{e200}') && !is_citation;
        if CARDS.contains(&kind) || is_widget && reference.get("alt").text().is_none() {
            left_out.add(WIDGETS);
        }
    }
}

/// An image by its pointer, such as `sediment://file_1`.
fn image(pointer: Json<'_>) -> Option<Attachment> {
    let content = Content::Stored(pointer.text()?.rsplit('/').next()?.to_owned());
    Some(Attachment { name: None, media_type: Some("image".to_owned()), content })
}

/// Adds a file, unless the message already has an attachment with the same ID.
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
    without_directives(&without_markers(&kept)).into_owned()
}

/// The images and documents that ChatGPT has generated. Newer exports list them only in a file of their own.
#[derive(Default)]
pub(super) struct Library {
    by_message: BTreeMap<String, Vec<Attachment>>,
    /// The IDs of these messages, each with its time, by the ID of their chat.
    by_chat: BTreeMap<String, BTreeMap<String, Option<Timestamp>>>,
}

impl Library {
    pub(super) fn of(archive: &mut Archive) -> Library {
        let file = archive.find("library_files.json").filter(|file| file.size <= LIBRARY_BYTES_MAX);
        let bytes = file.and_then(|file| archive.read(&file).ok()).unwrap_or_default();
        let mut library = Library::default();
        for file in Json(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}')).items() {
            let is_generated = !file.get("image_gen_generation_id").is_missing()
                || file.get("library_artifact_type").word() == "report";
            let message = file.get("origination_message_id").text().filter(|_| is_generated);
            let Some((message, id)) = message.zip(file.get("file_id").text()) else { continue };
            if let Some(chat) = file.get("origination_thread_id").text() {
                library
                    .by_chat
                    .entry(chat)
                    .or_default()
                    .insert(message.clone(), file.get("created_at").date().unwrap_or_default());
            }
            library.by_message.entry(message).or_default().push(Attachment {
                name: file.get("file_name").text(),
                media_type: file.get("mime_type").text(),
                content: Content::Stored(id),
            });
        }
        library
    }

    /// Adds the replies that showed generated files, but that the export omits. Each is attached to a user
    /// message without a reply: the last one before it in time, or else the first. `unanswered` lists the
    /// nodes of those user messages.
    fn add_omitted(&self, chat: &mut Chat, mut unanswered: Vec<usize>, left_out: &mut LeftOut) {
        let Some(messages) = chat.id.as_ref().and_then(|id| self.by_chat.get(id)) else { return };
        let ids: HashSet<&String> = chat.nodes.iter().map(|node| &node.id).collect();
        let mut omitted = Vec::from_iter(messages.iter().filter(|(id, _)| !ids.contains(id)));
        omitted.sort_by_key(|(_, at)| **at);
        let time_of =
            |chat: &Chat, node: usize| chat.nodes[node].message.as_ref().and_then(|message| message.at);
        unanswered.sort_by_key(|node| time_of(chat, *node));
        for (id, at) in omitted {
            if unanswered.is_empty() {
                left_out.add("generated files whose messages the export lacks");
                continue;
            }
            let before = unanswered.iter().rposition(|node| at.is_some() && time_of(chat, *node) <= *at);
            let question = Some(chat.nodes[unanswered.remove(before.unwrap_or(0))].id.clone());
            let followers = chat.nodes.iter_mut().map(|node| &mut node.parent).chain([&mut chat.leaf]);
            followers.filter(|named| **named == question).for_each(|named| *named = Some(id.clone()));
            let files = self.by_message[id].iter().cloned().map(Part::File).collect();
            let message = Message::new(false, files, *at, Json::default());
            chat.nodes.push(Node { id: id.clone(), parent: question, message });
        }
    }
}
