//! Reads a chat of Claude's `conversations.json`.
//!
//! `chat_messages` lists the messages of all branches. Their `text` has the thinking too, and a notice in
//! place of each tool call, so it is used only if there are no blocks in `content`.

use super::json::Json;
use super::message::{
    Attachment, Content, LABELS, Message, Part, RESULTS_WITHOUT_CALL, STATUS_LINES, UNKNOWN_PARTS, output_of,
};
use super::{Chat, LeftOut, Node};

pub(super) fn read(chat: Json<'_>, left_out: &mut LeftOut) -> Result<Chat, String> {
    if chat.get("summary").text().is_some() {
        left_out.add("summaries of chats");
    }
    let mut nodes = Vec::<Node<Message>>::new();
    let mut newest = (None, None);
    let id = chat.get("uuid").text();
    for (number, message) in chat.get("chat_messages").items().enumerate() {
        let is_user = match message.get("sender").word() {
            "human" => true,
            "assistant" => false,
            _ => {
                return Err(format!("the `sender` of message {} is neither human nor assistant", number + 1));
            }
        };
        let own_id = message.get("uuid").text().or_else(|| Some(format!("{}-{number}", id.as_ref()?)));
        let own_id = own_id.ok_or("it has no `uuid`")?;
        // Older exports name no parents.
        let parent = match message.get("parent_message_uuid") {
            Json("") => nodes.last().map(|previous| previous.id.clone()),
            parent => parent.text(),
        };
        let at = message.get("created_at").date()?;
        if at >= newest.0 {
            newest = (at, Some(own_id.clone()));
        }
        let message = Message::new(is_user, parts_of(message, left_out), at, message.get("model"));
        nodes.push(Node { id: own_id, parent, message });
    }
    Ok(Chat {
        id,
        title: chat.get("name").text(),
        created_at: chat.get("created_at").date()?,
        updated_at: chat.get("updated_at").date()?,
        leaf: chat.get("current_leaf_message_uuid").text().or(newest.1.filter(|_| has_branches(&nodes))),
        nodes,
        is_pinned: chat.get("is_starred").is_true(),
        folder: chat.get("project_uuid").text().or_else(|| chat.get("project.uuid").text()),
        ..Chat::default()
    })
}

/// Whether the chat has branches. If not, its last message is the leaf, whatever its date.
fn has_branches(nodes: &[Node<Message>]) -> bool {
    nodes.windows(2).any(|pair| pair[1].parent.as_ref() != Some(&pair[0].id))
}

fn parts_of(message: Json<'_>, left_out: &mut LeftOut) -> Vec<Part> {
    let attachments = Vec::from_iter(message.get("attachments").items());
    // `files` may list the attachments again, without their text.
    let is_other =
        |file: &Json<'_>| attachments.iter().all(|it| it.get("file_name").0 != file.get("file_name").0);
    let file = |file: Json<'_>| {
        let content = Content::of(Json::default(), file.get("extracted_content"), file.get("file_uuid"));
        Part::File(Attachment {
            name: file.get("file_name").text(),
            media_type: file.get("file_kind").text(),
            content,
        })
    };
    let files = attachments.iter().copied().chain(message.get("files").items().filter(is_other));
    let mut parts = Vec::from_iter(files.map(file));

    let files = parts.len();
    let mut sources = Vec::new();
    // The calls that have no result yet, each with its ID and its position.
    let mut open = Vec::new();
    let content = message.get("content");
    for block in content.items() {
        if block.get("message").text().is_some() || block.get("display_content").is_object() {
            left_out.add(STATUS_LINES);
        }
        if block.get("title").text().is_some() {
            left_out.add(LABELS);
        }
        match block.get("type").word() {
            "text" | "voice_note" => {
                add_text(block.get("text"), message, &mut parts);
                let citations = block.get("citations").items().flat_map(|it| [it, it.get("details")]);
                sources.extend(citations.filter_map(|page| Part::source(page.get("url"), page.get("title"))));
            }
            "thinking" => {
                parts.extend(block.get("thinking").text().map(Part::Reasoning));
                block.get("summaries").items().for_each(|_| left_out.add(STATUS_LINES));
            }
            "tool_use" => {
                open.push((block.get("id").text(), parts.len()));
                parts.push(Part::tool(block.get("name").text(), block.get("input"), None));
            }
            "tool_result" => {
                let id = block.get("tool_use_id").text();
                let call = open.iter().position(|(call, _)| *call == id).or((!open.is_empty()).then_some(0));
                match call.map(|call| &mut parts[open.remove(call).1]) {
                    Some(Part::Tool { output, .. }) => *output = Some(output_of(block.get("content"))),
                    _ => left_out.add(RESULTS_WITHOUT_CALL),
                }
                let pages = block.get("content").items();
                sources.extend(pages.filter_map(|page| Part::source(page.get("url"), page.get("title"))));
            }
            // Bookkeeping that is not shown.
            "token_budget" => {}
            _ => left_out.add(UNKNOWN_PARTS),
        }
    }
    if parts.len() == files {
        // Converters may write a string in place of the blocks.
        let text = Some(message.get("text")).filter(|text| text.text().is_some()).unwrap_or(content);
        add_text(text, message, &mut parts);
        if content.is_object() || content.text().is_some() && content.text() != text.text() {
            left_out.add(UNKNOWN_PARTS);
        }
    }
    parts.extend(sources);
    parts
}

/// Adds a text's parts. Replies from 2024 contain their reasoning in the text, between tags that Claude hid.
fn add_text(text: Json<'_>, message: Json<'_>, parts: &mut Vec<Part>) {
    let text = text.text().unwrap_or_default();
    let is_reply = message.get("sender").word() == "assistant";
    let mut rest = text.as_str();
    while is_reply
        && let Some((before, inner)) = rest.split_once("<antThinking>")
        && let Some((thinking, after)) = inner.split_once("</antThinking>")
    {
        parts.extend(
            [Part::of(before, Part::Text), Part::of(thinking, Part::Reasoning)].into_iter().flatten(),
        );
        rest = after;
    }
    parts.extend(Part::of(rest, Part::Text));
}
