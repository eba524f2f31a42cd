//! The line of an event in an export: what it becomes in the new log, and how it is recognised there.

use std::borrow::Cow;

use jiff::Timestamp;
use xxhash_rust::xxh3::Xxh3;

use super::dates;
use super::products::without_directives;
use crate::cli::conversations::batches::{Batch, Batches};
use crate::cli::input::Line;
use crate::conversation::ToolRef;
use crate::formats::intake::{Message, Part, digest_of};
use crate::formats::json::{fields_of, get_field, items, string};
use crate::formats::recall::quotes::has_redacted_quote;
use crate::formats::stored::date::date;

/// The fields that may have the date of an event, the best first.
const DATE_FIELDS: [&str; 2] = ["created_at", "inserted_at"];

/// Which dates a release converts. Idempotency keys cover the converted lines, so a command that repeats the
/// run of an earlier release must convert as that release did.
#[derive(Clone, Copy)]
pub(in crate::cli::conversations) enum Conversion {
    /// `import` up to release 0.7.0, and `append` up to 0.8.0.
    Nothing,
    /// Up to release 0.9.0.
    SnakeCase,
    AnyCase,
}

impl Conversion {
    pub(in crate::cli::conversations) const EARLIER: [Conversion; 2] =
        [Conversion::Nothing, Conversion::SnakeCase];

    /// Returns an event with its date in a spelling that the server reads. Fails if the date is unreadable.
    pub(in crate::cli::conversations) fn apply(self, event: &str) -> Result<Cow<'_, str>, String> {
        match self {
            Conversion::Nothing => Ok(event.into()),
            Conversion::AnyCase if date_field(event).is_none() => with_camel_case_date(event),
            Conversion::SnakeCase | Conversion::AnyCase => with_snake_case_date(event),
        }
    }

    /// Returns the first batch that this conversion makes differently from the current one. If the server
    /// knows that batch, a release with this conversion has sent the lines.
    pub(in crate::cli::conversations) fn first_own_batch(
        self,
        mut next_line: impl FnMut() -> Result<Option<Line>, String>,
        converted: impl Fn(&Line, Conversion) -> Result<Line, String>,
    ) -> Result<Option<Batch>, String> {
        let mut batches = Batches::after(0);
        let mut differs = false;
        while let Some(line) = next_line()? {
            let sent = converted(&line, self)?;
            if let Some(full) = batches.add(&sent).filter(|_| differs) {
                return Ok(Some(full));
            }
            differs |= converted(&line, Conversion::AnyCase)?.text != sent.text;
        }
        Ok(batches.end().filter(|_| differs))
    }
}

/// Adds the date in `createdAt`, as Prisma and Drizzle name it. That field stays, since it belongs to a
/// `UIMessage` of AI SDK 4, and earlier imports have stored it.
fn with_camel_case_date(event: &str) -> Result<Cow<'_, str>, String> {
    Ok(match &*dates::normalised(get_field(event, "createdAt").unwrap_or_default())? {
        "null" => event.into(),
        at => with_date(event, at).into(),
    })
}

fn with_snake_case_date(event: &str) -> Result<Cow<'_, str>, String> {
    let Some(given) = date_field(event) else { return Ok(event.into()) };
    match dates::normalised(given) {
        Ok(normalised) if normalised == given => Ok(event.into()),
        // Keep an exported line as it is: the server stores any value of `created_at`, and an export must
        // import unchanged.
        _ if is_exported(event) => Ok(event.into()),
        normalised => Ok(with_date(event, &normalised?).into()),
    }
}

fn with_date(event: &str, at: &str) -> String {
    format!(r#"{{{},"created_at":{at}}}"#, fields_without_date(event))
}

/// Whether `fastpaca export` wrote this line.
fn is_exported(event: &str) -> bool {
    ["seq", "parts", "token_count", "inserted_at"].iter().all(|name| get_field(event, name).is_some())
}

fn fields_without_date(object: &str) -> String {
    let others = fields_of(object).filter(|field| field.name != "created_at");
    Vec::from_iter(others.map(|field| field.text)).join(",")
}

/// Returns an event without `created_at`, whatever its value. Imports up to release 0.7.0 stored an unknown
/// spelling as an ordinary field, which for an item of OpenAI Responses is in its only part.
fn without_date(event: &str) -> String {
    let undated = |object| format!("{{{}}}", fields_without_date(object));
    match item_of(event) {
        Some(item) => undated(event).replacen(item, &undated(item), 1),
        None => undated(event),
    }
}

/// The only part of a logged item of OpenAI Responses.
fn item_of(event: &str) -> Option<&str> {
    get_field(event, "sent_as").filter(|sent_as| *sent_as == r#""item""#)?;
    items(get_field(event, "parts")?).next()
}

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
    let in_item = || get_field(item_of(event)?, "id");
    string(get_field(event, "id").or_else(in_item)?).filter(|id| !id.is_empty()).map(String::from)
}

/// Returns a digest that is equal for an event and its copies.
pub(in crate::cli::conversations) fn digest(event: &str) -> Option<[u8; 16]> {
    Some(digest_of(&[Message::read(event.trim_ascii(), None).ok()?.undated()]))
}

/// Returns a digest that changes if a message's texts are edited. It ignores attachments, because an export
/// may omit their files, and the markup that imports of release 0.3.0 kept.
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

/// How an event of a file compares with one of the log.
pub(super) enum Comparison {
    Equal,
    Different,
    /// One of them was redacted, and their dates differ. But a redaction drops an [unread](has_unread_date)
    /// date, so they may be the same message.
    OtherDate,
}

/// Compares an event with one of the log. Fields that the server adds are ignored, and so are dates: those of
/// the log may come from an earlier import. If one of them was redacted, only their roles and first dates are
/// left to compare.
pub(super) fn compared_with(event: &str, logged: &str) -> Comparison {
    let has_lost_text =
        |line: &str| get_field(line, "erased") == Some("true") || has_redacted_quote(line.as_bytes());
    let is_redacted = has_lost_text(event) || has_lost_text(logged);
    let has_other_date = is_redacted && first_date(event).is_some_and(|at| Some(at) != first_date(logged));
    let (event, logged) = (without_date(event.trim_ascii()), without_date(logged));
    let (Ok(mut event), Ok(logged)) = (Message::read(&event, None), Message::read(&logged, None)) else {
        return Comparison::Different;
    };
    event.token_count = event.token_count.or(logged.token_count);
    let is_alike = if is_redacted { event.role.trim() == logged.role.trim() } else { event.is_like(logged) };
    match (is_alike, has_other_date) {
        (false, _) => Comparison::Different,
        (true, true) => Comparison::OtherDate,
        (true, false) => Comparison::Equal,
    }
}

fn first_date(event: &str) -> Option<Timestamp> {
    DATE_FIELDS.iter().find_map(|name| dates::read(get_field(event, name)?).ok()?)
}

/// Whether an event has a date that the server cannot read. Imports up to release 0.7.0 stored it unchanged.
pub(super) fn has_unread_date(event: &str) -> bool {
    date_field(event).is_some_and(|given| given != "null" && date(given).is_none())
}

fn date_field(event: &str) -> Option<&str> {
    DATE_FIELDS.iter().find_map(|name| get_field(event, name))
}
