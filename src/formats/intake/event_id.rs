//! The ID that a message's SDK has given it, and a digest of the message's content.
//!
//! Both are kept in the log and in the archive, so they must never change.

use std::borrow::Cow;

use crate::json::digest::{digest, of_array, of_object, of_string};
use crate::json::{fields_of, get_field, string};
use crate::receipt;
use crate::reply::report::is_report;
use crate::stored::date::is_left_out_of_digests;
use crate::stored::timed;
use crate::stored::{SentAs, Stored, kind};
use fastpaca_conversation::EventId;

/// Placeholders that SDKs send if they have no ID: the AI SDK without `generateMessageId`, and the OpenAI
/// Agents SDK.
const PLACEHOLDERS: [&str; 2] = ["", "__fake_id__"];

/// The digests of a message's id and of its content. `None` if it has no id of its own.
pub(crate) fn event_id(stored: &Stored<'_>) -> Option<EventId> {
    own_id(stored).map(|id| EventId::new(&id, content(stored)))
}

/// The digest of a stored message's ID, if it has one.
pub fn id_digest(body: &[u8]) -> Option<u64> {
    own_id(&Stored::read(str::from_utf8(body).ok()?)?).map(|id| EventId::digest(&id))
}

pub(crate) fn own_id<'a>(stored: &Stored<'a>) -> Option<Cow<'a, str>> {
    let id = match (stored.sent_as, stored.parts.as_slice()) {
        // The `id` of an `item_reference` belongs to the item that it refers to.
        (Some(SentAs::Item), [item]) if kind(item) != "item_reference" => get_field(item, "id"),
        (Some(SentAs::Item), _) => None,
        _ => stored.extra_field("id"),
    };
    id.and_then(string).filter(|id| !PLACEHOLDERS.contains(&&**id))
}

/// The digest of the message as one object. It does not depend on which field held the parts, nor on the data
/// that the server owns: the token count, a date in the usual forms, the reply's report, the receipt and the
/// `timed` flag.
fn content(stored: &Stored<'_>) -> u64 {
    let parts = of_array(stored.sent_parts().iter().map(|part| digest(part)));
    let metadata = timed::without_flag(receipt::removed_from(stored.metadata));
    let metadata = fields_of(&metadata).filter(|field| !is_report(field));
    let metadata = of_object(metadata.map(|field| (of_string(&field.name), digest(field.value))));
    let own = [("role", of_string(&stored.role)), ("parts", parts), ("metadata", metadata)].into_iter();
    let extra_fields = stored.extra_fields.iter().map(|field| (&*field.name, digest(field.value)));
    let date = stored.created_at.filter(|date| !is_left_out_of_digests(date));
    let date = date.map(|date| ("created_at", digest(date)));
    of_object(own.chain(extra_fields).chain(date).map(|(name, value)| (of_string(name), value)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Format;
    use crate::intake::Message;

    fn sent(json: &str, format: Option<Format>) -> Option<EventId> {
        Message::read(json, format).unwrap_or_else(|rejected| panic!("{rejected}: {json}")).event_id
    }

    #[test]
    fn dates_that_released_versions_took_for_fields_stay_in_the_digest() {
        let with = |date: &str| {
            sent(&format!(r#"{{"id":"m","role":"user","parts":[]{date}}}"#), Some(Format::AiSdk))
        };
        assert_eq!(with(r#","created_at":"2029-05-11T08:00:01Z""#), with(""));
        assert_ne!(with(r#","created_at":"2029-05-11T08:00:01""#), with(""));
        assert_ne!(with(r#","created_at":1873180801000"#), with(""));
    }

    #[test]
    fn messages_of_every_format_may_have_an_id() {
        for (format, json, id) in [
            (Format::AiSdk, r#"{"id":"m1","role":"user","parts":[{"type":"text","text":"a"}]}"#, Some("m1")),
            (Format::AiSdk, r#"{"id":"","role":"user","parts":[{"type":"text","text":"a"}]}"#, None),
            (Format::AiSdk, r#"{"role":"user","content":"a"}"#, None),
            (
                Format::OpenaiResponses,
                r#"{"type":"message","id":"msg_1","role":"assistant","content":[{"type":"output_text","text":"a"}]}"#,
                Some("msg_1"),
            ),
            (Format::OpenaiResponses, r#"{"type":"reasoning","id":"rs_1","summary":[]}"#, Some("rs_1")),
            (Format::OpenaiResponses, r#"{"type":"reasoning","id":"__fake_id__","summary":[]}"#, None),
            (Format::OpenaiResponses, r#"{"type":"item_reference","id":"rs_1"}"#, None),
            (Format::OpenaiResponses, r#"{"type":"function_call_output","call_id":"c","output":"1"}"#, None),
            (
                Format::Anthropic,
                r#"{"id":"msg_01","type":"message","role":"assistant","content":[{"type":"text","text":"a"}]}"#,
                Some("msg_01"),
            ),
        ] {
            let found = sent(json, Some(format)).map(|own| own.id);
            assert_eq!(found, id.map(EventId::digest), "{json}");
            assert_eq!(sent(json, None), None, "only ids sent with `format` are unique");
        }
    }

    #[test]
    fn the_same_message_may_be_written_in_another_way() {
        let read = |json: &str| sent(json, Some(Format::AiSdk)).expect("it has an id");
        let first = r#"{"id":"m1","role":"user","metadata":{"n":1.50},"parts":[{"type":"text","text":"é"}]}"#;
        let again = r#"{ "role":"user", "parts": [{"text":"\u00e9","type":"text"}], "token_count":7,
            "created_at":1873180801, "metadata":{"n":1.5}, "id":"m1" }"#;
        assert_eq!(read(first), read(again));
        for (from, to) in
            [("user", "assistant"), ("é", "e"), ("1.50", "1.51"), ("\"m1\",", "\"m1\",\"createdAt\":1,")]
        {
            let other = read(&first.replace(from, to));
            assert_eq!(other.id, read(first).id);
            assert_ne!(other.content, read(first).content, "{to}");
        }
        let plain = r#"{"id":"m1","role":"user","parts":[]}"#;
        for metadata in ["{}", "null"] {
            let given = plain.replace("\"parts\"", &format!("\"metadata\":{metadata},\"parts\""));
            assert_eq!(read(&given), read(plain));
        }
    }

    #[test]
    fn the_report_of_a_reply_is_no_content() {
        let with = |metadata: &str| {
            sent(
                &format!(r#"{{"id":"m","role":"assistant","parts":[],"metadata":{metadata}}}"#),
                Some(Format::AiSdk),
            )
        };
        assert_eq!(with(r#"{"reply":{"finish_reason":"stop"}}"#), with("null"));
        assert_eq!(with(r#"{"reply":{"finish_reason":"length"},"by":7}"#), with(r#"{"by":7}"#));
        for own in [r#"{"reply":"finish_reason"}"#, r#"{"reply":{"to":1}}"#, r#"{"finish_reason":"stop"}"#] {
            assert_ne!(with(own), with("null"), "{own}");
        }
    }

    /// Logs and archives of every later version have these.
    #[test]
    fn golden_digests() {
        let own =
            sent(r#"{"id":"m1","role":"user","parts":[{"type":"text","text":"a"}]}"#, Some(Format::AiSdk));
        assert_eq!(u128::from_be_bytes(own.unwrap().to_bytes()), 0xf4edaab5e5c1529d0c6bff2af03f3a1a);
    }
}
