//! What a message keeps when it is edited in place.
//!
//! - It keeps its ID, date and metadata, unless the edit has its own date or metadata. The flags
//!   `window.pinned` and `window.timed` stay even then, unless that metadata sets them.
//! - It keeps its role, and its tool calls and results. Arguments and results may change, but a call that
//!   waits in a `UIMessage` and an approval may not: the tool could run again, or without approval.

use std::borrow::Cow;

use fastpaca_conversation::{Speaker, ToolRef};

use crate::Format;
use crate::intake::Message;
use crate::intake::event_id::own_id;
use crate::intake::hints::is_pinned;
use crate::json::digest::digest;
use crate::json::fields::with_field;
use crate::json::{fields_of, get_field};
use crate::stored::Stored;
use crate::stored::timed::is_timed;

/// Keys of a message's metadata in which the server and the adapters describe its content.
pub const RESERVED_KEYS: [&str; 5] = ["reply", "interrupted", "langchain", "openai_agents", "pydantic_ai"];

/// The message `sent` with the fields that it takes over from the stored message `old`.
pub fn completed<'a>(sent: &'a str, format: Option<Format>, old: &Stored<'_>) -> Cow<'a, str> {
    // A `UIMessage` is valid only once it has its ID.
    let Ok(message) = Message::read(sent, format).or_else(|_| Message::read(sent, None)) else {
        return sent.into();
    };
    let is_absent = |name| get_field(sent, name).is_none_or(|value| value == "null");
    let metadata = fields_of(old.metadata).filter(|key| !RESERVED_KEYS.contains(&&*key.name));
    let metadata = metadata.map(|key| key.text).collect::<Vec<_>>().join(",");
    let metadata = match get_field(sent, "metadata").filter(|_| !is_absent("metadata")) {
        Some(own) => Some(with_flags(own, old.metadata)),
        None => (!metadata.is_empty()).then(|| format!("{{{metadata}}}")),
    };
    let id = own_id(old).filter(|_| id_of(&message).is_none());
    let kept = [
        ("id", id.map(|id| serde_json::Value::from(id).to_string())),
        ("created_at", old.created_at.filter(|_| is_absent("created_at")).map(str::to_owned)),
        ("metadata", metadata),
    ];
    let kept = Vec::from_iter(kept.into_iter().filter_map(|(name, value)| Some((name, value?))));
    let own = fields_of(sent).filter(|field| kept.iter().all(|(name, _)| field.name != *name));
    let added = kept.iter().map(|(name, value)| Cow::Owned(format!(r#""{name}":{value}"#)));
    let fields = Vec::from_iter(own.map(|field| Cow::Borrowed(field.text)).chain(added));
    format!("{{{}}}", fields.join(",")).into()
}

/// Returns the metadata of an edit, with each flag of the `old` metadata that the edit does not set itself.
fn with_flags(own: &str, old: &str) -> String {
    let is_set = |flag| get_field(own, "window").is_some_and(|window| get_field(window, flag).is_some());
    let mut metadata = own.to_owned();
    for (flag, was_on) in [("pinned", is_pinned(old)), ("timed", is_timed(old))] {
        if was_on && own.starts_with('{') && !is_set(flag) {
            metadata = with_field(&metadata, &["window", flag], Some("true"));
        }
    }
    metadata
}

/// Names the protected property that an edit from `old` to `new` would change. `None` if the edit is allowed.
pub fn lost(old: &Message<'_>, new: &Message<'_>) -> Option<&'static str> {
    let speaker = |message: &Message<'_>| Speaker::of(message.role.trim().as_bytes());
    if old.role.trim() != new.role.trim() && (speaker(old).is_none() || speaker(old) != speaker(new)) {
        Some("role")
    } else if id_of(old) != id_of(new) {
        Some("ID")
    } else if tools(old) != tools(new) {
        Some("tool calls and results, with their IDs and order")
    } else if decisions(old) != decisions(new) {
        Some("approvals, and the calls that wait for a result")
    } else {
        None
    }
}

fn id_of(message: &Message<'_>) -> Option<String> {
    let body = message.body();
    own_id(&Stored::read(str::from_utf8(&body).ok()?)?).map(Cow::into_owned)
}

/// Lists the tool calls and results of a message. Adjacent parts of one result count once, since an edit may
/// change their number.
fn tools(message: &Message<'_>) -> Vec<ToolRef> {
    let tools = message.parts.iter().map(|part| part.facts.tool);
    let mut tools = Vec::from_iter(tools.filter(|tool| *tool != ToolRef::None));
    tools.dedup_by(|next, tool| next == tool && matches!(tool, ToolRef::Result(Some(_))));
    tools
}

/// The digests of the parts that decide whether a tool runs: approvals and pending calls.
fn decisions(message: &Message<'_>) -> Vec<u64> {
    let parts = message.parts.iter().filter(|part| part.facts.kind.decides_a_call());
    parts.map(|part| digest(&part.json)).collect()
}
