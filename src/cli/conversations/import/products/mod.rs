//! Imports the exports of other chat products.
//!
//! [`archive`] finds the files that hold chats, and [`split`] reads them one chat at a time, so memory does
//! not grow with the export. A small reader for each product turns a chat into neutral [`message`]s, as its
//! owner saw them. [`load`](super::load) stores their tree. Everything that is left out is counted or
//! reported.

mod archive;
mod chatgpt;
mod claude;
mod json;
mod librechat;
mod markup;
mod message;
mod open_webui;
mod split;

use std::collections::HashSet;

use jiff::Timestamp;
use serde_json::{Value, json};

pub(super) use self::archive::Archive;
use self::archive::{File, Store};
use self::chatgpt::Library;
use self::json::Json;
pub(super) use self::markup::without_directives;
use self::message::Message;
use self::split::Chats;
use super::beginning::ConversationFields;
use super::destination::{Destination, Options};
use super::load::Load;
use super::owners::OneOwner;
use super::report::{Imported, LeftOut, Report, Stopped};
use super::tree::{Node, Tree};
use crate::cli::show::on_one_line;
use crate::formats::Format;
use crate::progress;

pub(super) const NAMES: &str = "ChatGPT, Claude, LibreChat and Open WebUI";
/// The prefix of the ID that Claude and LibreChat give as the parent of a first message.
const NO_PARENT: &str = "00000000-0000-";
const DETACHED: &str =
    "some messages have lost their parent, and are stored as versions of the first message";

/// What the readers find in a chat.
#[derive(Default)]
struct Chat {
    id: Option<String>,
    title: Option<String>,
    created_at: Option<Timestamp>,
    updated_at: Option<Timestamp>,
    nodes: Vec<Node<Message>>,
    /// The last message of the branch that its owner had open.
    leaf: Option<String>,
    is_archived: bool,
    is_pinned: bool,
    tags: Vec<String>,
    /// The ID of its folder or project. Exports do not have the names.
    folder: Option<String>,
}

impl Chat {
    /// Returns the conversation's metadata. Unset keys are omitted, so `not.metadata.archived=true` lists the
    /// chats that are not archived.
    fn metadata(&self, product: Product, owner: Option<String>) -> Value {
        let values = [
            ("imported_from", Some(json!(product.name()))),
            ("title", self.title.as_deref().map(Value::from)),
            ("imported_user", owner.map(Value::from)),
            ("archived", self.is_archived.then_some(json!(true))),
            ("pinned", self.is_pinned.then_some(json!(true))),
            ("tags", (!self.tags.is_empty()).then(|| json!(self.tags))),
            ("folder", self.folder.as_deref().map(Value::from)),
        ];
        values.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }

    /// Whether a message has lost its parent, and so would be mistaken for a version of the first message.
    /// Real versions of the first message have the same role, and name the same parent or none.
    fn has_detached_messages(&self) -> bool {
        let ids: HashSet<&str> = self.nodes.iter().map(|node| node.id.as_str()).collect();
        let parents: HashSet<&str> = self.nodes.iter().filter_map(|node| node.parent.as_deref()).collect();
        let mut beginnings = HashSet::new();
        for node in self.nodes.iter().filter(|node| node.message.is_some() || parents.contains(&*node.id)) {
            let parent = node.parent.as_deref().filter(|parent| !parent.starts_with(NO_PARENT));
            if parent.is_none_or(|parent| !ids.contains(parent)) {
                beginnings.insert((parent, node.message.as_ref().is_some_and(|it| !it.is_user())));
            }
        }
        beginnings.len() > 1
    }

    /// Keeps a failed reply as a blank version if the chat went on after it. Otherwise the next user message
    /// would take its place among the versions of the reply.
    fn keep_blank_versions(&mut self) {
        let parents_of = |is_user: bool| -> HashSet<String> {
            let has_role =
                |node: &&Node<Message>| node.message.as_ref().map(Message::is_user) == Some(is_user);
            self.nodes.iter().filter(has_role).filter_map(|node| node.parent.clone()).collect()
        };
        let answered = parents_of(false);
        let continued = parents_of(true);
        for node in &mut self.nodes {
            let is_version = node.parent.as_ref().is_some_and(|parent| answered.contains(parent));
            if node.message.is_none() && is_version && continued.contains(&node.id) {
                node.message = Some(Message::stopped(None));
            }
        }
    }
}

#[derive(Clone, Copy)]
enum Product {
    ChatGpt,
    Claude,
    LibreChat,
    OpenWebUi,
}

impl Product {
    /// Recognises the product by a chat's fields. The chat's JSON may be truncated.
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

    /// The ID of a chat's owner in the product, if one export can have the chats of several.
    fn owner(self, chat: Json<'_>) -> Option<String> {
        match self {
            Product::Claude => chat.get("account.uuid").text(),
            Product::OpenWebUi => chat.get("user_id").text(),
            Product::ChatGpt | Product::LibreChat => None,
        }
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

/// Imports all chats. A chat that cannot be read or stored is reported, and the others are still imported.
pub(super) async fn import(destination: &Destination<'_>, mut archive: Archive) -> Result<Report, String> {
    let files = archive.files_with_chats()?;
    if destination.options.user.is_some() {
        check_one_owner(&mut archive.store, &files).map_err(|why| format!("{why}. Nothing was imported"))?;
    }
    let bar = progress::bytes("importing", files.iter().map(|file| file.size).sum());
    let mut store = archive.store.clone();
    let library = Library::of(&mut archive);
    let mut import = Import { destination, archive, library, report: Report::default() };
    for file in files {
        let at = |error: String| format!("{}: {error}", on_one_line(&file.name));
        let mut chats = Chats::of(bar.wrap_read(store.open(&file).map_err(|error| at(error.to_string()))?));
        while let Some((line, text)) =
            chats.next(&mut import.report.left_out).map_err(|error| import.report.so_far(at(error)))?
        {
            let place = at(format!("line {line}"));
            let text = match text {
                Ok(text) => text,
                Err(why) => {
                    bar.suspend(|| import.report.add(&format!("{place}: a chat"), Err(Stopped::Unfit(why))))?;
                    continue;
                }
            };
            for chat in chats_in(Json(&text)) {
                if let Some(result) = import.chat(chat).await.transpose() {
                    let name = named(chat, import.destination.options);
                    bar.suspend(|| import.report.add(&format!("{place}: {name}"), result))?;
                }
            }
        }
    }
    bar.finish_and_clear();
    import.archive.count_unused(&mut import.report.left_out);
    Ok(import.report)
}

/// Fails if the chats have several owners. What cannot be read is left to the import, which reports it.
fn check_one_owner(store: &mut Store, files: &[File]) -> Result<(), String> {
    let mut owner = OneOwner::default();
    for file in files {
        let Ok(mut chats) = store.open(file).map(Chats::of) else { continue };
        while let Ok(Some((_, text))) = chats.next(&mut LeftOut::default()) {
            for chat in text.iter().flat_map(|text| chats_in(Json(text))) {
                owner.check(Product::of(chat).and_then(|product| product.owner(chat)))?;
            }
        }
    }
    Ok(())
}

/// Names a chat by its title, and by the ID that the other commands take.
fn named(chat: Json<'_>, options: &Options) -> String {
    let first = |names: &[&str]| names.iter().find_map(|name| chat.get(name).text());
    let id = first(&["conversation_id", "id", "uuid", "conversationId"]).map(|id| options.id(&id));
    match (first(&["title", "name"]), id) {
        (Some(title), Some(id)) => format!("the chat {title:?} ({id})"),
        (Some(name), None) | (None, Some(name)) => format!("the chat {name:?}"),
        (None, None) => "a chat".to_owned(),
    }
}

struct Import<'a, 'd> {
    destination: &'a Destination<'d>,
    archive: Archive,
    library: Library,
    report: Report,
}

impl Import<'_, '_> {
    /// Imports one chat. Returns `None` if it has no messages.
    async fn chat(&mut self, json: Json<'_>) -> Result<Option<Imported>, Stopped> {
        let archive = &mut self.archive;
        let left_out = &mut self.report.left_out;
        let product =
            Product::of(json).ok_or_else(|| Stopped::Unfit("it has no list of messages".to_owned()))?;
        let chat = match product {
            Product::ChatGpt => chatgpt::read(json, &self.library, left_out),
            Product::Claude => claude::read(json, left_out),
            Product::LibreChat => librechat::read(json, left_out),
            Product::OpenWebUi => open_webui::read(json, left_out),
        };
        let mut chat = chat.map_err(Stopped::Unfit)?;
        chat.keep_blank_versions();
        let detached = chat.has_detached_messages().then_some(DETACHED);
        let metadata = chat.metadata(product, product.owner(json));
        let tree =
            Tree::new(chat.nodes, chat.leaf.as_deref(), |message| message.at).map_err(Stopped::Unfit)?;
        let Some(first) = tree.messages.first() else {
            left_out.add("chats without messages");
            return Ok(None);
        };
        tree.messages.iter().for_each(|placed| placed.message.claim_files(archive));

        let dates = || tree.messages.iter().filter_map(|placed| placed.message.at);
        let created_at = chat.created_at.or(dates().min()).map(|at| at.to_string());
        let updated_at = chat.updated_at.or(dates().max()).map(|at| at.to_string());
        let described =
            json!({"metadata": metadata, "created_at": created_at, "updated_at": updated_at}).to_string();
        let fields = ConversationFields::read(&described).map_err(Stopped::Unfit)?;

        let id = self.destination.options.id(chat.id.as_deref().unwrap_or(&first.id));
        let existing = self.destination.find(&id).await?;
        let load = Load::new(self.destination, &id, &tree, Some(Format::AiSdk), Message::text_digest);
        let done = load.run(existing, &fields, |placed| placed.message.event(&placed.id, archive, left_out));
        let done = done.await?;
        Ok(Some(Imported { unfinished: done.unfinished.or(detached), ..done }))
    }
}
