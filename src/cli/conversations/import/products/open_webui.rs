//! Reads a chat of Open WebUI's export.
//!
//! A reply has its reasoning and tool calls as items in `output`, or in older versions only as `<details>`
//! elements in its `content`.

use std::collections::{BTreeSet, HashMap, HashSet};

use serde_json::Value;

use jiff::Timestamp;

use super::json::Json;
use super::message::{
    Attachment, CITED_PASSAGES, Content, ERRORS, LABELS, Message, Part, RATINGS, RESULTS_WITHOUT_CALL,
    STATUS_LINES, SYSTEM_PROMPTS, UNKNOWN_PARTS, output_of,
};
use super::{Chat, LeftOut, Node};

pub(super) fn read(record: Json<'_>, left_out: &mut LeftOut) -> Result<Chat, String> {
    // The oldest exports have no record around the chat.
    let chat = Some(record.get("chat")).filter(|chat| chat.is_object()).unwrap_or(record);
    if chat.get("params.system").text().or_else(|| chat.get("system").text()).is_some() {
        left_out.add(SYSTEM_PROMPTS);
    }
    let id = record.get("id").text();
    let history = chat.get("history");
    let mut nodes = Vec::<Node<Message>>::new();
    // A message's `parentId` may be lost, while its parent still lists it in `childrenIds`.
    let mut ids = HashSet::new();
    let mut listed_by = HashMap::new();
    for (id, message) in history.get("messages").fields() {
        let children = message.get("childrenIds").items().filter_map(Json::text);
        listed_by.extend(children.filter(|child| *child != id).map(|child| (child, id.to_string())));
        ids.insert(id);
    }
    for (id, message) in history.get("messages").fields() {
        let named = message.get("parentId").text();
        let is_known = named.as_deref().is_some_and(|parent| ids.contains(parent));
        let parent = listed_by.remove(&*id).filter(|_| !is_known).or(named);
        nodes.push(Node {
            id: id.into_owned(),
            parent,
            message: read_message(message, message.get("timestamp").date()?, left_out),
        });
    }
    // Programs that use its API may write only the list of the open branch.
    if nodes.is_empty() {
        for (number, message) in chat.get("messages").items().enumerate() {
            let own_id = message.get("id").text().or_else(|| Some(format!("{}-{number}", id.as_ref()?)));
            let parent = nodes.last().map(|previous| previous.id.clone());
            nodes.push(Node {
                id: own_id.ok_or("it has no `id`")?,
                parent,
                message: read_message(message, message.get("timestamp").date()?, left_out),
            });
        }
    }
    count_unplaced(chat, &nodes, left_out);
    // Older versions have the tags in the chat, each as an object.
    let tags = record.get("meta.tags").items().chain(chat.get("tags").items());
    let tags = BTreeSet::from_iter(tags.filter_map(|tag| tag.text().or_else(|| tag.get("name").text())));
    Ok(Chat {
        id,
        title: record.get("title").text().or_else(|| chat.get("title").text()),
        created_at: record.get("created_at").date()?.or(chat.get("timestamp").date()?),
        updated_at: record.get("updated_at").date()?,
        nodes,
        leaf: history.get("currentId").text(),
        is_archived: record.get("archived").is_true(),
        is_pinned: record.get("pinned").is_true(),
        tags: tags.into_iter().collect(),
        folder: record.get("folder_id").text(),
    })
}

/// Counts as left out what appears only in the chat's own lists `messages` and `files`. These mostly repeat
/// the history and its attachments.
fn count_unplaced(chat: Json<'_>, nodes: &[Node<Message>], left_out: &mut LeftOut) {
    let ids: BTreeSet<&str> = nodes.iter().map(|node| node.id.as_str()).collect();
    let mut attached = BTreeSet::new();
    for message in chat.get("messages").items() {
        if message.get("id").text().is_some_and(|id| !ids.contains(id.as_str())) {
            left_out.add("messages that the history of their chat lacks");
        }
        attached.extend(message.get("files").items().map(|file| file.get("name").text()));
    }
    for (_, message) in chat.get("history.messages").fields() {
        attached.extend(message.get("files").items().map(|file| file.get("name").text()));
    }
    for file in chat.get("files").items() {
        if !attached.contains(&file.get("name").text()) {
            left_out.add("files of a chat that belong to no message");
        }
    }
}

fn read_message(message: Json<'_>, at: Option<Timestamp>, left_out: &mut LeftOut) -> Option<Message> {
    let role = message.get("role").word();
    let content = message.get("content");
    if !matches!(role, "user" | "assistant") {
        left_out.add(if role == "system" { SYSTEM_PROMPTS } else { "messages with an unknown role" });
        return None;
    }
    let mut parts = Vec::from_iter(message.get("files").items().map(file));
    for execution in message.get("code_executions").items() {
        let result = execution.get("result");
        let texts = Vec::from_iter(["output", "error"].iter().filter_map(|name| result.get(name).text()));
        let output = (!texts.is_empty()).then(|| texts.join("\n\n"));
        if execution.get("name").text().is_some() {
            left_out.add(LABELS);
        }
        parts.push(Part::tool(Some("code_interpreter".to_owned()), execution.get("code"), output));
        parts.extend(result.get("files").items().map(file));
    }
    let content = output_of(content);
    let output = message.get("output");
    if role == "user" {
        parts.extend(Part::of(&content, Part::Text));
    } else if is_current(output, &content) {
        read_output(output, &mut parts, left_out);
    } else {
        read_content(&content, &mut parts);
    }
    // The reply that Open WebUI has merged from those of several models.
    parts.extend(message.get("merged.content").text().map(Part::Text));
    for source in message.get("sources").items().chain(message.get("citations").items()) {
        let pages = source.get("metadata").items();
        parts.extend(pages.filter_map(|page| Part::source(page.get("source"), page.get("title"))));
        source.get("document").items().for_each(|_| left_out.add(CITED_PASSAGES));
    }
    count_extras(message, left_out);
    Message::new(role == "user", parts, at, message.get("model"))
}

/// Counts as left out the extras that Open WebUI keeps alongside a message, for which no part type exists.
fn count_extras(message: Json<'_>, left_out: &mut LeftOut) {
    let error = message.get("error");
    if error.is_object() || error.is_true() || error.text().is_some() {
        left_out.add(ERRORS);
    }
    if message.get("annotation").is_object() {
        left_out.add(RATINGS);
    }
    if message.get("originalContent").text().is_some() {
        left_out.add("texts from before an edit");
    }
    let lists =
        [("embeds", "embedded pages"), ("followUps", "suggested questions"), ("statusHistory", STATUS_LINES)];
    for (name, kind) in lists {
        message.get(name).items().for_each(|_| left_out.add(kind));
    }
    // Products that are derived from Open WebUI keep a reply in lists of their own.
    if message.get("content").text().is_none() {
        let blocks = message.get("content_blocks").items().chain(message.get("content_list").items());
        blocks.for_each(|_| left_out.add(UNKNOWN_PARTS));
    }
}

fn file(file: Json<'_>) -> Part {
    let content = Content::of(file.get("url"), file.get("file.data.content"), file.get("id"));
    let media_type =
        ["content_type", "file.meta.content_type", "type"].iter().find_map(|path| file.get(path).text());
    Part::File(Attachment { name: file.get("name").text(), media_type, content })
}

/// Whether `output` is what the owner saw. An edit of a reply may have changed only its `content`.
fn is_current(output: Json<'_>, content: &str) -> bool {
    let mut written = Vec::new();
    read_content(content, &mut written);
    let words = |text: &str| text.split_whitespace().collect::<String>();
    let written: String = written
        .iter()
        .filter_map(|part| if let Part::Text(text) = part { Some(words(text)) } else { None })
        .collect();
    let messages = output.items().filter(|item| item.get("type").word() == "message");
    let generated: String = messages.map(|item| words(&output_of(item.get("content")))).collect();
    output.items().next().is_some() && (written.is_empty() || written == generated)
}

fn read_output(output: Json<'_>, parts: &mut Vec<Part>, left_out: &mut LeftOut) {
    let is_result = |item: &Json<'_>| item.get("type").word() == "function_call_output";
    let mut results =
        Vec::from_iter(output.items().filter(is_result).map(|item| (item.get("call_id").0, item)));
    for item in output.items().filter(|item| !is_result(item)) {
        match item.get("type").word() {
            "message" => parts.extend(Part::of(&output_of(item.get("content")), Part::Text)),
            "reasoning" => {
                let mut texts = ["content", "summary"].iter().map(|name| output_of(item.get(name)));
                parts.extend(texts.find_map(|it| Part::of(&it, Part::Reasoning)));
            }
            "function_call" => {
                let result = results
                    .iter()
                    .position(|(id, _)| *id == item.get("call_id").0)
                    .map(|at| results.remove(at).1);
                let output = result.map(|result| output_of(result.get("output")));
                parts.push(Part::tool(item.get("name").text(), item.get("arguments"), output));
                parts.extend(result.unwrap_or_default().get("files").items().map(file));
            }
            "open_webui:code_interpreter" => {
                parts.push(Part::tool(
                    Some("code_interpreter".to_owned()),
                    item.get("code"),
                    Some(output_of(item.get("output"))),
                ));
            }
            _ => left_out.add(UNKNOWN_PARTS),
        }
    }
    results.iter().for_each(|_| left_out.add(RESULTS_WITHOUT_CALL));
}

/// Splits a reply at the elements that Open WebUI has put into it. Other `<details>` are the model's text.
fn read_content(content: &str, parts: &mut Vec<Part>) {
    let mut text_start = 0;
    for (start, _) in content.match_indices(r#"<details type=""#) {
        if start >= text_start
            && let Some((part, rest)) = element(&content[start..])
        {
            parts.extend(Part::of(content[text_start..start].trim(), Part::Text));
            parts.extend(part);
            text_start = content.len() - rest.len();
        }
    }
    let rest = &content[text_start..];
    parts.extend(Part::of(if text_start == 0 { rest } else { rest.trim() }, Part::Text));
}

/// Reads the element with which `html` begins, and returns what follows it.
fn element(html: &str) -> Option<(Option<Part>, &str)> {
    let attribute = |tag: &str, name: &str| {
        Some(unescaped(tag.split_once(&format!(r#" {name}=""#))?.1.split_once('"')?.0))
    };
    let (tag, rest) = html.split_once('>')?;
    let kind = attribute(tag, "type")
        .filter(|kind| matches!(&**kind, "reasoning" | "tool_calls" | "code_interpreter"))?;
    let (body, rest) = rest.split_once("</details>").unwrap_or((rest, ""));
    let body = unescaped(body.split_once("</summary>").map_or(body, |(_, body)| body).trim());
    // These attributes hold JSON, mostly a string.
    let result = |name| attribute(tag, name).map(|json| Json(&json).text().unwrap_or(json));
    let part = match &*kind {
        "reasoning" => {
            let lines =
                body.lines().map(|line| line.strip_prefix("> ").or(line.strip_prefix('>')).unwrap_or(line));
            Part::of(&Vec::from_iter(lines).join("\n"), Part::Reasoning)
        }
        "tool_calls" => {
            let input = Value::from(result("arguments")).to_string();
            let output =
                result("result").or_else(|| (!body.is_empty()).then(|| Json(&body).text().unwrap_or(body)));
            Some(Part::tool(attribute(tag, "name"), Json(&input), output))
        }
        _ => Some(Part::tool(Some(kind), Json(&Value::from(body).to_string()), result("output"))),
    };
    Some((part, rest))
}

/// Undoes Python's `html.escape`.
fn unescaped(html: &str) -> String {
    let escapes = [("&quot;", "\""), ("&#x27;", "'"), ("&lt;", "<"), ("&gt;", ">"), ("&amp;", "&")];
    escapes.iter().fold(html.to_owned(), |text, (escape, letter)| text.replace(escape, letter))
}
