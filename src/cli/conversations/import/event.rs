//! The line of an event in an export: what it becomes in the new log, and how it is recognised there.

use xxhash_rust::xxh3::Xxh3;

use super::products::without_directives;
use crate::conversation::ToolRef;
use crate::formats::date::date;
use crate::formats::intake::{Digests, Message, Part};
use crate::formats::json::{get_field, items, string};

/// Adds the time at which an event was stored as its own date, unless it has one.
pub(super) fn dated(event: String) -> String {
    let stored_at = get_field(&event, "inserted_at").filter(|at| date(at).is_some());
    match (stored_at, get_field(&event, "created_at"), event.trim_end().strip_suffix('}')) {
        (Some(at), None, Some(fields)) => format!(r#"{fields},"created_at":{at}}}"#),
        _ => event,
    }
}

/// The ID of a message. The log has that of a Responses item in its only part.
pub(super) fn id_of(event: &str) -> Option<String> {
    let is_item = || get_field(event, "sent_as") == Some(r#""item""#);
    let in_item = || get_field(items(get_field(event, "parts").filter(|_| is_item())?).next()?, "id");
    string(get_field(event, "id").or_else(in_item)?).filter(|id| !id.is_empty()).map(String::from)
}

/// Equal for an event and its copies.
pub(in crate::cli::conversations) fn digest(event: &str) -> Option<[u8; 16]> {
    Some(Digests::of(&[Message::read(event.trim_ascii(), None).ok()?.undated()]).whole)
}

/// Tells whether the texts of a message were edited. Attachments do not count, because an export may lack
/// their files. Nor does the markup that imports of release 0.3.0 have kept.
pub(super) fn text_digest(texts: impl Iterator<Item = impl AsRef<str>>) -> u64 {
    let is_attachment =
        |text: &str| ["[file]", "[file: ", "[image]", "[image: "].iter().any(|it| text.starts_with(it));
    let mut hasher = Xxh3::new();
    for text in texts.filter(|text| !is_attachment(text.as_ref())) {
        hasher.update(without_directives(text.as_ref()).trim().as_bytes());
    }
    hasher.digest()
}

/// The [`text_digest`] of an event in any format.
pub(super) fn text_digest_of(event: &str) -> u64 {
    let body = Message::read(event.trim_ascii(), None).map(|message| message.body()).unwrap_or_default();
    let stored = format!("{{{}}}", String::from_utf8_lossy(&body));
    let parts = items(get_field(&stored, "parts").unwrap_or_default());
    let texts = parts.filter(|part| get_field(part, "type") != Some(r#""reasoning""#));
    text_digest(texts.filter_map(|part| string(get_field(part, "text")?)))
}

/// Whether an event has the result of a tool call.
pub(super) fn is_result(event: &str) -> bool {
    let is_result = |part: &mut Part<'_>| matches!(part.as_mut().tool, ToolRef::Result(_));
    Message::read(event.trim_ascii(), None).is_ok_and(|mut message| message.parts.iter_mut().any(is_result))
}

/// Whether an event of the log equals this one. Fields that the server adds are ignored, and so are dates:
/// those of the log may come from an earlier import. If one of them was redacted, only their roles and first
/// dates are left to compare.
pub(super) fn is_logged_as(event: &str, logged: &[u8]) -> bool {
    let Ok(logged) = std::str::from_utf8(logged) else { return false };
    let is_redacted = [event, logged].iter().any(|line| get_field(line, "erased") == Some("true"));
    let first_date =
        |line| ["created_at", "inserted_at"].iter().find_map(|name| date(get_field(line, name)?));
    if is_redacted && first_date(event).is_some_and(|at| Some(at) != first_date(logged)) {
        return false;
    }
    let (Ok(mut event), Ok(logged)) = (Message::read(event.trim_ascii(), None), Message::read(logged, None))
    else {
        return false;
    };
    if is_redacted {
        return event.role == logged.role;
    }
    event.token_count = event.token_count.or(logged.token_count);
    Digests::of(&[event.undated()]).whole == Digests::of(&[logged.undated()]).whole
}
