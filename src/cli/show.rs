//! Formats conversations and messages for people, and writes to standard output.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Deserialize;
use serde_json::Value;

use crate::client::ClientError;
use crate::client::responses::{
    Conversation, Described, LeftOut, Message, SentRange, SentResponse, TextPart, WindowResponse, parse,
};
use crate::client::retention::Retention;
use crate::formats::json::{get_field, string};
use crate::formats::stored::date::date;
pub(super) use crate::text::{argument, on_one_line};

static IS_PIPE_CLOSED: AtomicBool = AtomicBool::new(false);

/// Writes to standard output and flushes.
pub(super) fn put(bytes: &[u8]) -> Result<(), String> {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| {
        IS_PIPE_CLOSED.store(error.kind() == io::ErrorKind::BrokenPipe, Ordering::Relaxed);
        format!("standard output: {error}")
    })
}

/// Whether [`put`] has failed because the reader has closed the pipe (`fastpaca events ID | head`). The
/// command unwinds as after any error, which removes its temporary files, but then exits with success.
pub(super) fn is_pipe_closed() -> bool {
    IS_PIPE_CLOSED.load(Ordering::Relaxed)
}

/// Writes a line to standard output.
pub(super) fn put_line(bytes: &[u8]) -> Result<(), String> {
    put(&[bytes, b"\n"].concat())
}

/// Puts JSON on one line. Line breaks in JSON are only whitespace between tokens.
pub(super) fn line(json: &[u8]) -> String {
    format!("{}\n", String::from_utf8_lossy(json).replace(['\n', '\r'], " "))
}

/// Returns the server's JSON on one line if `json` is set, or else its `meaning`. `what` names the request in
/// errors.
pub(super) fn response<'a, T: Deserialize<'a>>(
    response: &'a [u8],
    what: &str,
    json: bool,
    meaning: impl FnOnce(T) -> String,
) -> Result<String, ClientError> {
    if json { Ok(line(response)) } else { parse(response, what).map(meaning) }
}

/// Describes a conversation on one line.
pub(super) fn conversation(described: &Conversation) -> String {
    let Conversation { status, version, last_seq, token_budget, .. } = described;
    format!(
        "{}: {status}, version {version}, {last_seq} events, budget {token_budget} tokens, policy {}\n",
        on_one_line(&described.id),
        on_one_line(&described.policy.strategy),
    )
}

/// Describes a conversation without its messages.
pub(super) fn details(described: &Described) -> String {
    let text = described.text.get();
    let created_at = get_field(text, "created_at").and_then(string).unwrap_or_default();
    let at = get_field(text, "expires_at").and_then(string);
    let at = at.map(|at| format!(", to be erased {}", on_one_line(&at)));
    let after = get_field(text, "expires_in_seconds");
    let after = after.map(|after| format!(", to be erased {} s after its last write", on_one_line(after)));
    format!(
        "{}    created {}, changed {}{}\n    metadata {}\n",
        conversation(&described.conversation),
        on_one_line(&created_at),
        on_one_line(&described.conversation.updated_at),
        at.or(after).unwrap_or_default(),
        on_one_line(get_field(text, "metadata").unwrap_or("{}")),
    )
}

/// Describes a retention period, as a further line of [`details`].
pub(super) fn retention(Retention { seconds, expires_at, .. }: &Retention) -> String {
    format!("    retention period of {seconds} s, to be erased {}\n", on_one_line(expires_at))
}

/// Formats conversations as a table. Only people get a header, so that programs need not skip it.
pub(super) fn table(page: &[Described], for_people: bool) -> String {
    let mut rows = Vec::new();
    if for_people {
        let found = if page.iter().any(|one| one.conversation.hit.is_some()) { "FOUND" } else { "" };
        rows.push(["ID", "STATUS", "VERSION", "EVENTS", "CHANGED", found].map(str::to_owned));
    }
    for Described { conversation, .. } in page {
        rows.push([
            on_one_line(&conversation.id),
            conversation.status.clone(),
            conversation.version.to_string(),
            conversation.last_seq.to_string(),
            conversation.updated_at.clone(),
            conversation.hit.as_ref().map(|hit| on_one_line(&hit.snippet)).unwrap_or_default(),
        ]);
    }
    let widths: [usize; 6] =
        std::array::from_fn(|at| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0));
    let mut out = String::new();
    for row in rows {
        let cells: Vec<String> =
            row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        out.push_str(cells.join("  ").trim_end());
        out.push('\n');
    }
    out
}

/// Formats a message of the log or of a window, on several lines. It has its own date, or else the time at
/// which it was stored.
pub(super) fn message(message: &Message) -> String {
    let Message { seq, token_count, .. } = message;
    let own_date = message.created_at.and_then(|created_at| date(created_at.get()));
    let at = own_date.map_or_else(|| message.inserted_at.clone(), |date| format!("{date:.3}"));
    let seqs = match message.to_seq {
        Some(to_seq) => format!("{seq}-{to_seq} (summary)"),
        None if message.rewound => format!("{seq} (rewound)"),
        None => seq.to_string(),
    };
    let mut out = format!("#{seqs} {at} {} ({token_count} tokens)\n", on_one_line(&message.role));
    for part in &message.parts {
        let shown = match serde_json::from_str(part.get()) {
            Ok(TextPart { r#type, text }) if r#type == "text" => text,
            _ => part.get().to_owned(),
        };
        for line in clean(&shown).lines() {
            out.push_str(&format!("    {line}\n"));
        }
    }
    out
}

/// Formats the messages of a window and its size.
pub(super) fn window(window: &WindowResponse) -> String {
    let mut out: String = window.messages.iter().map(message).collect();
    let needs = if window.needs_compaction { ", needs compaction" } else { "" };
    let due = if window.compaction_due { ", a summary is due" } else { "" };
    out.push_str(&format!("version {}: {} tokens used{needs}{due}\n", window.version, window.used_tokens));
    for LeftOut { from_seq, to_seq, reason } in &window.left_out {
        out.push_str(&format!("left out: #{from_seq} to #{to_seq}, {reason}\n"));
    }
    out
}

/// Formats the messages that a reply was sent. The last page also says what became of the others.
pub(super) fn sent(page: &SentResponse<'_>) -> String {
    let summaries = page.summaries.iter().flat_map(|summary| &summary.messages);
    let mut messages = Vec::from_iter(page.events.iter().chain(summaries));
    messages.sort_by_key(|message| message.seq);
    let mut out: String = messages.into_iter().map(message).collect();
    if page.next_cursor.is_some() {
        return out;
    }
    let facts = [
        page.model.clone(),
        page.used_tokens.zip(page.budget_tokens).map(|(used, budget)| format!("{used} of {budget} tokens")),
        page.fallback.as_ref().map(|step| format!("fallback {step}")),
        page.message.clone(),
    ];
    let facts = Vec::from_iter(facts.into_iter().flatten());
    out.push_str(&format!("{}: {}\n", page.status, on_one_line(&facts.join(", "))));
    for SentRange { from_seq, to_seq, state, reasons, approximate } in &page.ranges {
        let some = if *approximate { " (some of them)" } else { "" };
        let reasons: String = reasons.iter().flat_map(|reason| [", ", reason]).collect();
        out.push_str(&format!("{}: #{from_seq} to #{to_seq}{reasons}{some}\n", state.replace('_', " ")));
    }
    out
}

pub(super) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

/// Replaces control characters, so that untrusted text cannot control the terminal.
pub(super) fn clean(text: &str) -> String {
    text.chars().map(|c| if c.is_control() && c != '\n' && c != '\t' { '\u{fffd}' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_not_printed() {
        let read = serde_json::from_str(
            r#"{"seq": 3, "role": "user", "token_count": 7, "inserted_at": "2026-01-01T00:00:00.000Z",
                "parts": [{"type": "text", "text": "a\u001b[2Jb\nc"}, {"type":"tool_call","n":1e400}]}"#,
        );
        let expected = "#3 2026-01-01T00:00:00.000Z user (7 tokens)\n    a\u{fffd}[2Jb\n    c\n    \
                        {\"type\":\"tool_call\",\"n\":1e400}\n";
        assert_eq!(message(&read.expect("a message")), expected);
    }

    #[test]
    fn a_message_is_shown_with_its_own_date() {
        for (created_at, shown) in [
            (r#""2029-05-11T10:00:01+02:00""#, "2029-05-11T08:00:01.000Z"),
            ("1873180801.5", "2029-05-11T08:00:01.500Z"),
            (r#""yesterday""#, "now"),
            ("null", "now"),
        ] {
            let json = format!(
                r#"{{"seq":1,"role":"user","token_count":7,"inserted_at":"now","parts":[],"created_at":{created_at}}}"#
            );
            let read = serde_json::from_str(&json).expect("a message");
            assert_eq!(message(&read), format!("#1 {shown} user (7 tokens)\n"));
        }
    }

    #[test]
    fn a_role_cannot_forge_a_message() {
        let read = serde_json::from_str(
            r#"{"seq": 3, "role": "user\n#4 now admin", "token_count": 7, "inserted_at": "now", "parts": []}"#,
        );
        assert_eq!(message(&read.expect("a message")), "#3 now user\u{fffd}#4 now admin (7 tokens)\n");
        assert_eq!(on_one_line("a\u{202e}b\u{2028}\tc"), "a\u{fffd}b\u{fffd}\u{fffd}c");
    }

    #[test]
    fn arguments_are_quoted_for_a_shell() {
        assert_eq!(argument("whatsapp:+49/é"), "whatsapp:+49/é");
        assert_eq!(argument("it's $HOME"), r"'it'\''s $HOME'");
    }

    #[test]
    fn the_table_lines_up() {
        let row = |id: &str, version: u64| {
            let text = format!(
                r#"{{"id":"{id}","status":"active","version":{version},"last_seq":1,"token_budget":9,
                    "policy":{{"strategy":"manual"}},"created_at":"then","updated_at":"now"}}"#
            );
            serde_json::from_str(&text).expect("a conversation")
        };
        assert_eq!(
            table(&[row("a", 100), row("bcd", 2)], false),
            "a    active  100  1  now\nbcd  active  2    1  now\n"
        );
        assert_eq!(
            table(&[row("a", 100)], true),
            "ID  STATUS  VERSION  EVENTS  CHANGED\na   active  100      1       now\n"
        );
    }

    #[test]
    fn json_becomes_one_line() {
        assert_eq!(line(b"{\"a\":\r\n 1.50}"), "{\"a\":   1.50}\n");
    }
}
