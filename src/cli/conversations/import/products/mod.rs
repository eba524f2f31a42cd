//! Imports the exports of other chat products.
//!
//! [`archive`] finds the files that hold chats, and [`split`] reads them one chat at a time, so memory does
//! not grow with the export. A small reader for each product turns a chat into neutral [`message`]s, as its
//! owner saw them. [`load`](super::load) stores their tree. Whatever does not arrive is counted or named.

mod archive;
mod chatgpt;
mod claude;
mod json;
mod librechat;
mod message;
mod open_webui;
mod split;

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::json;

pub(super) use self::archive::Archive;
use self::json::Json;
use self::message::{Attachment, Message};
use self::split::Chats;
use super::beginning::ConversationFields;
use super::load::{Load, Stopped};
use super::tree::{Node, Tree};
use super::{Naming, Summary};
use crate::cli::client::Client;
use crate::cli::progress;
use crate::cli::show::on_one_line;
use crate::conversation::ConversationId;
use crate::formats::Format;

pub(super) const NAMES: &str = "ChatGPT, Claude, LibreChat and Open WebUI";

/// How many things of each kind were left out.
#[derive(Default)]
pub(super) struct LeftOut(pub(super) BTreeMap<&'static str, u64>);

impl LeftOut {
    fn add(&mut self, kind: &'static str) {
        *self.0.entry(kind).or_default() += 1;
    }
}

/// What the readers find in a chat.
#[derive(Default)]
struct Chat {
    id: Option<String>,
    title: Option<String>,
    /// The ID of its owner in the product, if one export can have the chats of several.
    owner: Option<String>,
    created_at: Option<Timestamp>,
    updated_at: Option<Timestamp>,
    nodes: Vec<Node<Message>>,
    /// The last message of the branch that its owner had open.
    leaf: Option<String>,
}

#[derive(Clone, Copy)]
enum Product {
    ChatGpt,
    Claude,
    LibreChat,
    OpenWebUi,
}

impl Product {
    /// The chat may be cut off.
    fn of(chat: Json<'_>) -> Option<Product> {
        let is_librechat = || chat.get("conversationId").text().is_some();
        chat.fields().find_map(|(name, value)| match &*name {
            "mapping" if value.is_object() => Some(Product::ChatGpt),
            "chat_messages" if value.is_array() => Some(Product::Claude),
            "messages" | "messagesTree" if value.is_array() && is_librechat() => Some(Product::LibreChat),
            "chat" if value.is_object() => Some(Product::OpenWebUi),
            "history" if value.get("messages").is_object() => Some(Product::OpenWebUi),
            _ => None,
        })
    }

    fn name(self) -> &'static str {
        match self {
            Product::ChatGpt => "ChatGPT",
            Product::Claude => "Claude",
            Product::LibreChat => "LibreChat",
            Product::OpenWebUi => "Open WebUI",
        }
    }
}

/// Whether a file that begins like this holds chats of one of the products.
pub(super) fn is_export(beginning: &str) -> bool {
    chats_in(Json(beginning.trim_start_matches('\u{feff}').trim_start()))
        .any(|chat| Product::of(chat).is_some())
}

/// A value is a chat or a list of them. Some tools wrap that list in an object.
fn chats_in(value: Json<'_>) -> impl Iterator<Item = Json<'_>> {
    let is_chat = Product::of(value).is_some();
    let list = Some(value)
        .filter(|_| !is_chat)
        .map(|value| if value.is_array() { value } else { value.get("conversations") });
    let list = list.filter(|list| list.is_array());
    list.into_iter().flat_map(Json::items).chain(list.is_none().then_some(value))
}

/// Imports all chats. One that cannot be read or stored is named, and does not keep the others out.
pub(super) async fn import(
    client: &Client,
    mut archive: Archive,
    naming: &Naming,
) -> Result<Summary, String> {
    let files = archive.files_with_chats()?;
    let bar = progress::bytes("importing", files.iter().map(|file| file.size).sum());
    let mut store = archive.store.clone();
    let library = chatgpt::library(&mut archive);
    let mut import = Import { client, naming, archive, library, summary: Summary::default() };
    for file in files {
        let at = |error: String| format!("{}: {error}", on_one_line(&file.name));
        let mut chats = Chats::of(bar.wrap_read(store.open(&file).map_err(|error| at(error.to_string()))?));
        while let Some((line, text)) =
            chats.next(&mut import.summary.left_out).map_err(|error| import.summary.so_far(at(error)))?
        {
            let place = at(format!("line {line}"));
            match text {
                Ok(text) => {
                    for chat in chats_in(Json(&text)) {
                        match import.chat(chat).await {
                            Ok(()) => {}
                            Err(Stopped::Unfit(why)) => {
                                bar.suspend(|| {
                                    import.summary.fail(&format!("{place}: {}", named(chat)), &why)
                                });
                            }
                            Err(Stopped::Failed(why)) => return Err(import.summary.so_far(why)),
                        }
                    }
                }
                Err(why) => bar.suspend(|| import.summary.fail(&format!("{place}: a chat"), &why)),
            }
        }
    }
    bar.finish_and_clear();
    import.archive.count_unused(&mut import.summary.left_out);
    Ok(import.summary)
}

/// Names a chat so that its owner can find it.
fn named(chat: Json<'_>) -> String {
    let name = ["title", "name", "id", "uuid"].iter().find_map(|name| chat.get(name).text());
    name.map_or_else(|| "a chat".to_owned(), |name| format!("the chat {name:?}"))
}

struct Import<'a> {
    client: &'a Client,
    naming: &'a Naming,
    archive: Archive,
    /// What ChatGPT has generated, by the ID of the message.
    library: BTreeMap<String, Vec<Attachment>>,
    summary: Summary,
}

impl Import<'_> {
    async fn chat(&mut self, json: Json<'_>) -> Result<(), Stopped> {
        let archive = &mut self.archive;
        let left_out = &mut self.summary.left_out;
        let product =
            Product::of(json).ok_or_else(|| Stopped::Unfit("it has no list of messages".to_owned()))?;
        let chat = match product {
            Product::ChatGpt => chatgpt::read(json, &self.library, left_out),
            Product::Claude => claude::read(json, left_out),
            Product::LibreChat => librechat::read(json, left_out),
            Product::OpenWebUi => open_webui::read(json, left_out),
        };
        let chat = chat.map_err(Stopped::Unfit)?;
        let tree =
            Tree::new(chat.nodes, chat.leaf.as_deref(), |message| message.at).map_err(Stopped::Unfit)?;
        let Some(first) = tree.messages.first() else {
            left_out.add("chats without messages");
            return Ok(());
        };
        tree.messages.iter().for_each(|placed| placed.message.claim_files(archive));

        let id = self.naming.id(chat.id.as_deref().unwrap_or(&first.id));
        ConversationId::parse(&id).map_err(|error| Stopped::Unfit(error.to_string()))?;
        let mut metadata = json!({"imported_from": product.name()});
        for (key, value) in [("title", chat.title), ("imported_user", chat.owner)] {
            if let Some(value) = value {
                metadata[key] = value.into();
            }
        }
        let dates = || tree.messages.iter().filter_map(|placed| placed.message.at);
        let [created_at, updated_at] = [chat.created_at.or(dates().min()), chat.updated_at.or(dates().max())]
            .map(|at| at.map(|at| at.to_string()));
        let described =
            json!({"metadata": metadata, "created_at": created_at, "updated_at": updated_at}).to_string();
        let fields = ConversationFields::read(&described).map_err(Stopped::Unfit)?;

        let load = Load::new(self.client, &id, &tree, Some(Format::AiSdk));
        let done = load
            .run(&fields, self.naming, |placed| placed.message.event(&placed.id, archive, left_out))
            .await?;
        self.summary.add(done);
        Ok(())
    }
}
