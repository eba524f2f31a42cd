//! Gives stored messages back as they were sent.

use crate::Format;
use crate::json::fields_of;
use crate::stored::bare::{as_sent, without_type};
use crate::stored::shape::{Shape, is_item_alone};
use crate::stored::{EMPTY_METADATA, NO_METADATA, NULL_METADATA, SentAs, Stored, is_call, step, text_alone};

/// The message in the shape of `format`, as JSON. If it was sent in that shape, the result is what was sent,
/// with the same bytes every time. `None` if it does not have that shape, so that it must be translated.
///
/// A message that was sent in the server's own form fits every format that allows its parts. Metadata belongs
/// to the server and is left out, except in a `UIMessage` of the AI SDK, which has metadata of its own.
///
/// `body` is the stored form: the fields of an object without its braces. A policy may have removed some of
/// its parts.
pub fn original(body: &str, format: Format) -> Option<String> {
    Original::of(body, format).map(|original| original.message)
}

/// A message as [`original`] gives it, and what belongs to the server, as JSON.
pub struct Original<'a> {
    pub message: String,
    /// The metadata. `None` if `message` already includes it, or if there is none.
    pub metadata: Option<&'a str>,
    pub created_at: Option<&'a str>,
    /// Whether the message was redacted.
    pub is_redacted: bool,
}

impl<'a> Original<'a> {
    /// `None` if the message does not have this format.
    pub fn of(body: &'a str, format: Format) -> Option<Original<'a>> {
        let stored = Stored::read(body)?;
        if !stored.sent_format.map_or_else(|| Shape::of(&stored).fits(format), |sent| sent == format) {
            return None;
        }
        let is_ui = format == Format::AiSdk && stored.sent_as.is_none() && stored.extra_field("id").is_some();
        let is_hidden = |json: &&str| !is_ui && fields_of(json).next().is_some();
        Some(Original {
            message: match stored.parts.as_slice() {
                _ if stored.sent_as.is_some_and(SentAs::is_step) => step::original(&stored),
                [item] if is_item_alone(&stored) => as_sent(item).into_owned(),
                _ => message(&stored, format, is_ui, body.len()),
            },
            metadata: Some(stored.metadata).filter(is_hidden),
            created_at: stored.created_at,
            is_redacted: stored.is_redacted,
        })
    }
}

/// Writes a message that is not an OpenAI Responses item. `room` is its approximate size in bytes.
fn message(stored: &Stored<'_>, format: Format, is_ui: bool, room: usize) -> String {
    let mut out = String::with_capacity(room + 16);
    out.push_str(r#"{"role":"#);
    out.push_str(stored.role_json);
    let untyped = stored.parts.iter().map(|part| without_type(part).0);
    let mut has_content = false;
    let mut calls = &[][..];
    match (format, stored.sent_as) {
        _ if is_ui => {
            write_list(&mut out, "parts", stored.sent_parts().iter().map(|part| as_sent(part)));
            let metadata = match stored.metadata {
                NO_METADATA => None,
                EMPTY_METADATA => Some("{}"),
                NULL_METADATA => Some("null"),
                given => Some(given),
            };
            write_field(&mut out, "metadata", metadata);
        }
        (Format::Gemini, _) => write_list(&mut out, "parts", untyped),
        (_, Some(SentAs::BareContent)) => write_list(&mut out, "content", untyped),
        (_, Some(SentAs::Beside)) => calls = stored.parts.get(1..).unwrap_or_default(),
        _ => {
            let count = stored.parts.iter().rev().take_while(|part| is_call(part)).count();
            let content;
            (content, calls) = stored.parts.split_at(stored.parts.len() - count);
            has_content = write_content(&mut out, stored, content);
        }
    }
    if !calls.is_empty() {
        write_list(&mut out, "tool_calls", calls.iter().map(|call| as_sent(call)));
    }
    for field in &stored.extra_fields {
        let is_written = match &*field.name {
            "content" => has_content,
            "tool_calls" => !calls.is_empty(),
            _ => false,
        };
        if !is_written {
            [",", field.text].into_iter().for_each(|piece| out.push_str(piece));
        }
    }
    out.push('}');
    out
}

/// Writes these parts as `content`. Returns false if the message has none.
fn write_content(out: &mut String, stored: &Stored<'_>, content: &[&str]) -> bool {
    match content {
        // If there are neither parts nor extra fields, an empty list keeps the message valid.
        [] if !stored.parts.is_empty() || !stored.extra_fields.is_empty() => return false,
        [text] if stored.sent_as != Some(SentAs::Content) && text_alone(text).is_some() => {
            write_field(out, "content", text_alone(text));
        }
        _ => write_list(out, "content", content.iter().map(|part| as_sent(part))),
    }
    true
}

fn write_field(out: &mut String, name: &str, json: Option<&str>) {
    let Some(json) = json else { return };
    [",\"", name, "\":", json].into_iter().for_each(|piece| out.push_str(piece));
}

fn write_list<P: AsRef<str>>(out: &mut String, name: &str, parts: impl IntoIterator<Item = P>) {
    [",\"", name, "\":["].into_iter().for_each(|piece| out.push_str(piece));
    for (index, part) in parts.into_iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        out.push_str(part.as_ref());
    }
    out.push(']');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_the_servers_own_form_are_of_every_format_that_admits_them() {
        let text = r#""role":"user","parts":[{"type":"text","text":"x"}],"metadata":{"by":7}"#;
        let two =
            r#""role":"user","parts":[{"type":"text","text":"x"},{"type":"text","text":"y"}],"metadata":{}"#;
        let call = r#""role":"assistant","parts":[{"type":"function_call","call_id":"c"}],"metadata":{}"#;
        let listed = r#"{"role":"user","content":[{"type":"text","text":"x"},{"type":"text","text":"y"}]}"#;
        for (format, of_text, of_two, of_call) in [
            (Format::OpenaiChat, true, true, None),
            (Format::OpenaiResponses, true, false, Some(r#"{"type":"function_call","call_id":"c"}"#)),
            (Format::Anthropic, true, true, None),
            (Format::Gemini, false, false, None),
            (Format::Bedrock, false, false, None),
            (Format::AiSdk, true, true, None),
        ] {
            let expected = of_text.then_some(r#"{"role":"user","content":"x"}"#);
            assert_eq!(original(text, format).as_deref(), expected, "{format:?}");
            assert_eq!(original(two, format).as_deref(), of_two.then_some(listed), "{format:?}");
            assert_eq!(original(call, format).as_deref(), of_call, "{format:?}");
        }
        assert_eq!(Original::of(text, Format::Anthropic).unwrap().metadata, Some(r#"{"by":7}"#));
        let of_interface = format!(r#"{text},"id":"m1""#);
        let formats = Format::ALL.into_iter().filter(|format| original(&of_interface, *format).is_some());
        assert_eq!(formats.collect::<Vec<_>>(), [Format::AiSdk]);
        assert_eq!(original("", Format::AiSdk), None);
        assert_eq!(original(r#""role":"user""#, Format::AiSdk), None);
    }

    /// A policy replaces calls by texts and removes results.
    #[test]
    fn edited_messages_keep_their_format() {
        let marker = r#"{"type":"text","text":"[tool call: stock]"}"#;
        for (format, left, extra_fields, expected) in [
            (
                Format::OpenaiChat,
                marker.to_owned(),
                r#","content":null"#,
                r#"{"role":"assistant","content":"[tool call: stock]"}"#,
            ),
            (
                Format::OpenaiChat,
                format!(r#"{{"type":"text","text":"a"}},{marker}"#),
                "",
                r#"{"role":"assistant","content":[{"type":"text","text":"a"},{"type":"text","text":"[tool call: stock]"}]}"#,
            ),
            (
                Format::Gemini,
                marker.to_owned(),
                r#","sent_as":"bare_parts""#,
                r#"{"role":"assistant","parts":[{"text":"[tool call: stock]"}]}"#,
            ),
            (
                Format::OpenaiResponses,
                marker.to_owned(),
                r#","sent_as":"item""#,
                r#"{"role":"assistant","content":"[tool call: stock]"}"#,
            ),
            (
                Format::Anthropic,
                String::new(),
                r#","sent_as":"content""#,
                r#"{"role":"assistant","content":[]}"#,
            ),
        ] {
            let body = format!(r#""role":"assistant","parts":[{left}],"metadata":{{}}{extra_fields}"#);
            let body = if format == Format::Gemini { body.replace("assistant", "model") } else { body };
            let given = original(&body, format).map(|given| given.replace("\"model\"", "\"assistant\""));
            assert_eq!(given.as_deref(), Some(expected), "{body}");
        }
    }
}
