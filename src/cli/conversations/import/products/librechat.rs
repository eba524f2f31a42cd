//! Reads the JSON export of a chat of LibreChat, with or without its options for branches and nesting.
//!
//! The file does not say which branch was open. LibreChat opens the newest version of each message.

use super::json::Json;
use super::markup::without_markers;
use super::message::{
    Attachment, Content, ERRORS, Message, Part, RATINGS, SYSTEM_PROMPTS, UNKNOWN_PARTS, output_of,
};
use super::{Chat, LeftOut, Node};
use crate::formats::json::Walk;

pub(super) fn read(chat: Json<'_>, left_out: &mut LeftOut) -> Result<Chat, String> {
    if chat.get("options.promptPrefix").text().is_some() {
        left_out.add(SYSTEM_PROMPTS);
    }
    let tree = chat.get("messagesTree");
    let mut nodes = Vec::new();
    let mut dates = Vec::new();
    flatten(if tree.is_array() { tree } else { chat.get("messages") }, |position, message| {
        // Include each message's `updatedAt`, because an edit in place changes no other date.
        dates.extend([message.get("updatedAt").date(), message.get("createdAt").date()]);
        nodes.push((position, node(message, left_out)));
    });
    nodes.sort_by_key(|(position, _)| *position);
    // The export has the fields of the conversation in `options`.
    let field = |name: &str| {
        Some(chat.get(name)).filter(|it| !it.is_missing()).unwrap_or(chat.get("options").get(name))
    };
    Ok(Chat {
        id: chat.get("conversationId").text(),
        title: chat.get("title").text(),
        nodes: nodes.into_iter().map(|(_, node)| node).collect::<Result<_, _>>()?,
        updated_at: dates.into_iter().try_fold(None, |newest, date| date.map(|date| date.max(newest)))?,
        is_archived: field("isArchived").is_true(),
        is_pinned: field("pinned").is_true(),
        tags: field("tags").items().filter_map(Json::text).collect(),
        ..Chat::default()
    })
}

/// Visits each message without its `children`, with its position in the file. A chat is nested as deep as it
/// is long, so this takes one pass and no recursion.
fn flatten(list: Json<'_>, mut visit: impl FnMut(usize, Json<'_>)) {
    let mut walk = Walk::new(list.0);
    let mut open = Vec::<(usize, Vec<&str>)>::new();
    walk.enter(b'[');
    loop {
        if walk.has_item() {
            if !walk.enter(b'{') {
                walk.value();
                continue;
            }
            open.push((walk.next_start(), Vec::new()));
        }
        // Either a message has begun, or the children of one have ended.
        let Some((position, mut fields)) = open.pop() else { return };
        loop {
            let start = walk.next_start();
            match walk.name() {
                Some(name) if name == "children" && walk.enter(b'[') => {
                    open.push((position, fields));
                    break;
                }
                Some(_) => {
                    walk.value();
                    fields.push(walk.since(start));
                }
                None => {
                    visit(position, Json(&format!("{{{}}}", fields.join(","))));
                    break;
                }
            }
        }
    }
}

fn node(message: Json<'_>, left_out: &mut LeftOut) -> Result<Node<Message>, String> {
    let id =
        message.get("messageId").text().ok_or("a message has no `messageId`, as those of LibreChat have")?;
    let is_user = message.get("isCreatedByUser").is_true();
    let text = |text: Json<'_>| {
        string_or_value(text).map(|text| Part::Text(if is_user { text } else { cited(text) }))
    };
    let mut parts = Vec::from_iter(message.get("files").items().map(file));
    let files = parts.len();
    for part in message.get("content").items().filter(|part| !part.is_missing()) {
        match part.get("type").word() {
            "text" => parts.extend(text(part.get("text"))),
            "think" => parts.extend(string_or_value(part.get("think")).map(Part::Reasoning)),
            "steer" => parts.extend(string_or_value(part.get("steer")).map(Part::Steering)),
            "tool_call" => parts.push(tool(part.get("tool_call"))),
            "image_file" => parts.push(file(part.get("image_file"))),
            "image_url" => {
                let content = Content::of(part.get("image_url.url"), Json::default(), Json::default());
                parts.push(Part::File(Attachment {
                    name: None,
                    media_type: Some("image".to_owned()),
                    content,
                }));
            }
            "error" => left_out.add(ERRORS),
            // This part only names the agent that continues.
            "agent_update" => {}
            _ => left_out.add(UNKNOWN_PARTS),
        }
    }
    if parts.len() == files && message.get("error").is_true() && !is_user {
        left_out.add(ERRORS);
    } else if parts.len() == files {
        parts.extend(text(message.get("text")));
    }
    if message.get("feedback").is_object() {
        left_out.add(RATINGS);
    }
    for attachment in message.get("attachments").items() {
        let pages = attachment.get("web_search.organic").items();
        parts.extend(pages.filter_map(|page| Part::source(page.get("link"), page.get("title"))));
        parts.extend(attachment.get("filename").text().map(|_| file(attachment)));
    }
    let parent = message.get("parentMessageId").text();
    let at = message.get("createdAt").date()?;
    Ok(Node { id, parent, message: Message::new(is_user, parts, at, message.get("model")) })
}

fn string_or_value(text: Json<'_>) -> Option<String> {
    text.text().or_else(|| text.get("value").text())
}

/// Removes citation markers, including those whose characters a model has written as escapes.
fn cited(mut text: String) -> String {
    if text.contains(r"\ue202turn") {
        for mark in '\u{e200}'..='\u{e206}' {
            text = text.replace(&format!(r"\u{:x}", u32::from(mark)), &mark.to_string());
        }
    }
    without_markers(&text)
}

/// Converts a tool call. Agents store its fields at the top level, and OpenAI's assistants under its type.
fn tool(call: Json<'_>) -> Part {
    let kind = call.get("type");
    let call = Some(call.get(kind.word())).filter(|typed| typed.is_object()).unwrap_or(call);
    let first = |names: &[&str]| names.iter().map(|name| call.get(name)).find(|value| !value.is_missing());
    let input = first(&["args", "arguments", "input"]);
    let output = first(&["output", "outputs"]);
    Part::tool(
        call.get("name").text().or_else(|| kind.text()),
        input.unwrap_or_default(),
        output.map(output_of),
    )
}

fn file(file: Json<'_>) -> Part {
    let content = Content::of(file.get("filepath"), file.get("text"), file.get("file_id"));
    Part::File(Attachment { name: file.get("filename").text(), media_type: file.get("type").text(), content })
}
