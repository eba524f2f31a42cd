//! Finds the results of the [recall tool](crate::recall) that quote a redacted message.
//!
//! A result names the seq of each message that it quotes, so no text is compared. A hit in a tool's result
//! also quotes the beginning of that tool's call.

use std::collections::BTreeSet;

use fastpaca_conversation::{Speaker, ToolRef, inspect_part};
use memchr::memmem;

use crate::json::{get_field, strings};
use crate::recall::HEADING;
use crate::stored::Stored;
use crate::stored::redacted::is_redacted;

/// The JSON string that replaces a result in a message whose other parts stay. It begins with the heading, so
/// searches and syncs still recognise the result.
const REDACTED_QUOTE: &str = r#""Recalled from this conversation: erased""#;

/// Whether a message, or a part of one, has lost a result of the recall tool in a redaction.
pub fn has_redacted_quote(json: &[u8]) -> bool {
    memmem::find(json, REDACTED_QUOTE.as_bytes()).is_some()
}

/// Whether a redaction has replaced a stored message, or a quote in it.
pub fn is_changed_by_redaction(body: &[u8]) -> bool {
    is_redacted(body) || has_redacted_quote(body)
}

/// How much of a message is recalled text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Quoting {
    /// The message has only results of the recall tool.
    Whole,
    /// It has other parts too, such as the model's text or another tool's result.
    InPart,
}

/// Reads a log in order, and remembers its redacted messages.
#[derive(Default)]
pub struct Quotes {
    redacted: BTreeSet<u64>,
    /// The IDs of the redacted tool calls, as JSON.
    calls: Vec<String>,
    /// The seqs of their results.
    results: BTreeSet<u64>,
}

impl Quotes {
    /// Reads the next message. Returns `None` unless it has a result that quotes a redacted message.
    pub fn read(&mut self, seq: u64, body: &[u8]) -> Option<Quoting> {
        let body = str::from_utf8(body).ok()?;
        if is_redacted(body.as_bytes()) {
            self.redacted.insert(seq);
            let ids = Stored::read(body)?.parts.into_iter().filter_map(|part| get_field(part, "toolCallId"));
            self.calls.extend(ids.filter(|id| id.starts_with('"')).map(str::to_owned));
            return None;
        }
        if self.calls.iter().any(|id| body.contains(id)) {
            self.results.insert(seq);
        }
        if !body.contains(HEADING) {
            return None;
        }
        let stored = Stored::read(body)?;
        let recalled = recall_results(&stored);
        let quoting = if recalled.len() == stored.parts.len() { Quoting::Whole } else { Quoting::InPart };
        recalled.iter().any(|part| self.are_in(part)).then_some(quoting)
    }

    /// Returns a message without the results that quote a redacted message, or `None` if it has none. Only
    /// strings are replaced, so each part keeps the shape that its format requires.
    pub fn removed_from(&self, body: &[u8]) -> Option<String> {
        let body = str::from_utf8(body).ok()?;
        let stored = Stored::read(body)?;
        let in_results = recall_results(&stored).into_iter().flat_map(strings);
        // The AI SDK adapter may store what the model has read of a result in the metadata.
        let in_metadata = strings(stored.metadata).filter(|(_, text)| text.contains(HEADING));
        let quotes = in_results.chain(in_metadata).filter(|(_, text)| self.are_in(text));
        let without = quotes.fold(body.to_owned(), |body, (_, quote)| body.replace(quote, REDACTED_QUOTE));
        (without != body).then_some(without)
    }

    /// Looks for labels such as `seq 3 (Tue 2026-10-06 09:30 UTC), offset 0, result of read_file`.
    fn are_in(&self, result: &str) -> bool {
        result.split("seq ").skip(1).any(|label| {
            let Some((Ok(seq), rest)) = label.split_once(" (").map(|(seq, rest)| (seq.parse(), rest)) else {
                return false;
            };
            let names_call = || rest.split("\\n").next().is_some_and(|line| line.contains(", result of "));
            self.redacted.contains(&seq) || self.results.contains(&seq) && names_call()
        })
    }
}

/// The parts of a message that are results of the recall tool.
fn recall_results<'s>(stored: &'s Stored<'_>) -> Vec<&'s str> {
    let is_of_tool = Speaker::of(stored.role.as_bytes()) == Some(Speaker::Tool);
    let is_result = |part: &str| {
        is_of_tool
            || inspect_part(part).is_ok_and(|it| matches!(it.tool, ToolRef::Result(_) | ToolRef::Exchange(_)))
    };
    stored.parts.iter().map(|part| &**part).filter(|part| part.contains(HEADING) && is_result(part)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::recall::{Recallable, Recalled, Searched};
    use crate::reduce::converted::ConvertedTools;
    use crate::stored::redacted::placeholder;

    fn body(role: &str, parts: Value) -> String {
        format!(r#""role":"{role}","parts":{parts},"metadata":{{}}"#)
    }

    fn text(text: &str) -> Value {
        json!({"type": "text", "text": text})
    }

    fn result(id: &str, content: &str) -> Value {
        json!({"type": "tool_result", "tool_use_id": id, "content": content})
    }

    /// Searches a log, redacts its first message, and reads the message that `make` builds from the result.
    fn after_redaction(log: &[String], query: &str, make: impl Fn(&str) -> String) -> Option<Quoting> {
        let read = |(seq, body): (u64, &String)| {
            Recallable::read(seq, body.as_bytes(), 0, &ConvertedTools::default())
        };
        let mut messages = Vec::from_iter((1..).zip(log).filter_map(read));
        messages.reverse();
        let searched = Searched { messages, ..Searched::default() };
        let recalled = Recalled::new(2_000, |text: &str| text.len() as u64 / 4).search(query, searched, 0);
        let mut quotes = Quotes::default();
        assert_eq!(quotes.read(1, &placeholder(&log[0]).unwrap().body), None);
        (2..).zip(&log[1..]).for_each(|(seq, body)| assert_eq!(quotes.read(seq, body.as_bytes()), None));
        quotes.read(99, make(&recalled).as_bytes())
    }

    #[test]
    fn only_a_tools_result_that_names_a_redacted_message_quotes_it() {
        let log =
            [body("user", json!([text("Passport X1234567")])), body("user", json!([text("Window seat")]))];
        let check = |query, make: &dyn Fn(&str) -> String| after_redaction(&log, query, make);
        let alone = |it: &str| body("user", json!([result("c", it)]));
        assert_eq!(check("passport", &alone), Some(Quoting::Whole));
        assert_eq!(check("seat", &alone), None);
        let wrapped = |it: &str| body("tool", json!([text(&json!({"text": it}).to_string())]));
        assert_eq!(check("passport", &wrapped), Some(Quoting::Whole));
        let beside_another = |it: &str| body("user", json!([result("c", it), result("d", "Sunny")]));
        assert_eq!(check("passport", &beside_another), Some(Quoting::InPart));
        assert_eq!(check("passport", &|it| body("assistant", json!([text(it)]))), None);
    }

    #[test]
    fn a_hit_in_a_result_quotes_its_call() {
        let call = json!({"type": "tool_use", "id": "c", "name": "check", "input": {"passport": "X1234567"}});
        let log = [body("assistant", json!([call])), body("user", json!([result("c", "Valid until May")]))];
        let make = |it: &str| {
            assert!(it.contains("X1234567"), "{it}");
            body("user", json!([result("r", it)]))
        };
        assert_eq!(after_redaction(&log, "valid", make), Some(Quoting::Whole));
    }
}
