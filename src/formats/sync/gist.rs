//! Decides whether a message of a caller's history is a stored message.
//!
//! SDKs do not send a message back as they received it: fields come and go, reasoning is dropped, and a text
//! may be a string or a list. So messages are compared by their *gist*, which is what a model would be told.

use std::cmp::Ordering;

use fastpaca_conversation::Speaker;

use super::History;
use crate::intake::Message;
use crate::intake::event_id::own_id;
use crate::json::digest::{digest, of_array, of_string};
use crate::json::fields::{content, is_object, with_field};
use crate::json::{fields_of, get_field, items, string};
use crate::recall::HEADING;
use crate::recall::quotes::has_redacted_quote;
use crate::request::Shown;
use crate::request::block::{Block, Input, MessagePart, Output, Served};
use crate::request::media::Body;
use crate::request::read::{Content, Reader};
use crate::stored::original::Original;
use crate::stored::{Stored, kind, text_alone};

/// The content of a message, reduced to what is compared. The default is the gist of an invalid message,
/// which matches no other message.
#[derive(Default, Debug)]
pub(super) struct Gist {
    pub(super) id: Option<u64>,
    pub(super) speaker: Option<Speaker>,
    name: Option<u64>,
    pieces: Vec<Piece>,
    /// How far each tool call of a `UIMessage` has come.
    progress: Vec<Progress>,
    /// Whether the message has only `data-*` parts.
    pub(super) is_note: bool,
    pub(super) is_redacted: bool,
    /// The calls of a redacted message, whose placeholder keeps their IDs.
    redacted_calls: Vec<u64>,
    is_interrupted: bool,
    /// Whether the message is in a different format from the caller's.
    pub(super) is_foreign: bool,
    /// Whether the message is a system message that a loose history may have moved or dropped.
    is_movable: bool,
    /// Whether the message is only text, sent in no particular format. Every format can hold such a message.
    is_plain: bool,
}

/// One element of a gist. `call` is a digest of the call's ID, or of its tool's name if it has no ID.
#[derive(PartialEq, Debug)]
enum Piece {
    /// Adjacent texts are joined.
    Text(String),
    Call {
        call: u64,
        digest: u64,
    },
    /// A result, or the user's decision on a call.
    CallResult {
        call: u64,
        digest: u64,
    },
    Other(u64),
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    stage: Stage,
    digest: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Stage {
    Called,
    Decided,
    Running,
    Finished,
}

/// How a message of the caller relates to a stored one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Relation {
    /// The stored message, or an earlier state of it.
    Same,
    /// A later state: it has a new result or approval, or goes on after its calls.
    Advanced,
    /// The same calls with another result or decision.
    Contradicts,
    Different,
}

impl Gist {
    /// `json` is a message as a caller sends it.
    pub(super) fn of_sent(json: &str, history: History<'_>) -> Option<Gist> {
        let body = Message::read(json, Some(history.format)).ok()?.body();
        Gist::of(str::from_utf8(&body).ok()?, history)
    }

    /// `body` is a message in the stored form.
    pub(super) fn of(body: &str, History { format, is_loose, .. }: History<'_>) -> Option<Gist> {
        let stored = Stored::read(body)?;
        let shown = Shown { seq: 1, to_seq: None, body: body.as_bytes() };
        let (message, content) = Reader::new(format.into(), 0).next(&shown).ok()?;
        let data = || stored.parts.iter().filter(|part| kind(part).starts_with("data-"));
        let is_assistant = message.speaker == Speaker::Assistant;
        let redacted_parts = stored.parts.iter().filter(|_| stored.is_redacted).map(|part| &**part);
        let call_id = |part: &str| Some(of_string(&string(get_field(part, "toolCallId")?)?));
        let mut gist = Gist {
            id: own_id(&stored).map(|id| of_string(&id)),
            speaker: Some(message.speaker),
            name: stored.extra_field("name").and_then(string).map(|name| of_string(&name)),
            pieces: Vec::new(),
            progress: stored
                .parts
                .iter()
                .filter(|_| is_assistant)
                .filter_map(|part| progress(part, is_loose))
                .collect(),
            is_note: !stored.is_redacted && !stored.parts.is_empty() && data().count() == stored.parts.len(),
            is_redacted: stored.is_redacted,
            redacted_calls: redacted_parts.filter_map(call_id).collect(),
            is_interrupted: get_field(stored.metadata, "interrupted").is_some(),
            is_foreign: Original::of(body, format).is_none(),
            is_movable: is_loose && message.speaker == Speaker::System,
            is_plain: stored.sent_as.is_none() && stored.parts.iter().all(|part| text_alone(part).is_some()),
        };
        match content {
            Content::Text(text) => gist.add_text(str::from_utf8(text).ok()?),
            Content::Pieces(parts) => parts.iter().for_each(|part| gist.add(part, is_assistant, is_loose)),
        }
        if is_loose {
            gist.pieces.retain_mut(|piece| {
                let Piece::Text(text) = piece else { return true };
                *text = text.trim().to_owned();
                !text.is_empty()
            });
        }
        // The data parts of a reply change while it streams. A user message's data parts are what the user
        // chose.
        if gist.is_note || !is_assistant && !gist.is_redacted {
            gist.pieces.extend(data().map(|part| Piece::Other(digest(part))));
        }
        // Some providers give results the role of the user.
        if !gist.pieces.is_empty() && gist.results().count() == gist.pieces.len() {
            gist.speaker = Some(Speaker::Tool);
        }
        Some(gist)
    }

    fn add_text(&mut self, json: &str) {
        let text = content(json).unwrap_or_default();
        match self.pieces.last_mut() {
            Some(Piece::Text(before)) => before.push_str(&text),
            _ => self.pieces.push(Piece::Text(text.into_owned())),
        }
    }

    fn add(&mut self, part: &MessagePart<'_>, is_assistant: bool, is_loose: bool) {
        if is_assistant && !part.is_output() {
            return;
        }
        let has_progress = self.has_progress();
        self.pieces.push(match &part.block {
            Block::Text(text) => return self.add_text(text),
            Block::Media(_) => Piece::Other(content_digest(part, is_loose)),
            Block::Call(call) => {
                let input = match &call.input {
                    Input::Json(json) => json.as_ref(),
                    Input::Encoded(json) | Input::Free(json) => *json,
                };
                return self.add_call(call.id.as_deref(), &call.name, input);
            }
            Block::Served(Served::Call(id)) if has_progress => return self.add_call(Some(id), "", ""),
            Block::Permission { id, .. } if !has_progress => return self.add_call(Some(id), "", ""),
            // The assistant's other output is optional, or is compared through `progress`.
            _ if is_assistant => return,
            Block::ToolResult(result) => Piece::CallResult {
                call: of_string(result.id.as_deref().or(result.name.as_deref()).unwrap_or_default()),
                digest: match &result.output {
                    _ if is_loose || is_recalled(&part.raw) => 0,
                    Output::Text(json) => value_digest(json),
                    Output::Json(json) => value_digest(json),
                    Output::Pieces(parts) if parts.len() == 1 => content_digest(&parts[0], false),
                    Output::Pieces(parts) => of_array(parts.iter().map(|part| content_digest(part, false))),
                },
            },
            Block::Permitted { id } => Piece::CallResult { call: of_string(id), digest: digest(&part.raw) },
            // Ignore cache breakpoints, which callers move with every turn.
            Block::Opaque if kind(&part.raw) != "cachePoint" => Piece::Other(digest(&part.raw)),
            _ => return,
        });
    }

    fn add_call(&mut self, id: Option<&str>, name: &str, input: &str) {
        let whole = || of_array([of_string(name), value_digest(input)].into_iter());
        let digest = if self.progress.is_empty() { whole() } else { 0 };
        self.pieces.push(Piece::Call { call: of_string(id.unwrap_or(name)), digest });
    }

    /// Whether it is a `UIMessage` with tool calls, whose later revisions have their results.
    pub(super) fn has_progress(&self) -> bool {
        !self.progress.is_empty()
    }

    /// Messages that say the same have the same digest.
    pub(super) fn digest(&self) -> u64 {
        of_array(self.pieces.iter().map(|piece| match piece {
            Piece::Text(text) => of_string(text),
            Piece::Call { digest, call } | Piece::CallResult { digest, call } => digest ^ call,
            Piece::Other(digest) => *digest,
        }))
    }

    pub(super) fn calls(&self) -> impl Iterator<Item = u64> {
        self.pieces
            .iter()
            .filter_map(|piece| if let Piece::Call { call, .. } = piece { Some(*call) } else { None })
    }

    /// The calls of other messages for which it has a result or a decision.
    pub(super) fn results(&self) -> impl Iterator<Item = u64> {
        self.pieces
            .iter()
            .filter_map(|piece| if let Piece::CallResult { call, .. } = piece { Some(*call) } else { None })
    }

    pub(super) fn is_result(&self) -> bool {
        self.speaker == Some(Speaker::Tool)
    }

    pub(super) fn begins_turn(&self) -> bool {
        self.speaker == Some(Speaker::User) && !self.is_note && self.results().next().is_none()
    }

    /// Whether a history may lack this stored message and still equal the transcript.
    pub(super) fn is_optional(&self) -> bool {
        self.says_nothing() || self.is_movable || self.is_foreign && !self.is_plain
    }

    pub(super) fn says_nothing(&self) -> bool {
        self.is_note || self.is_redacted || self.pieces.is_empty()
    }

    /// Whether it is a message of the model that has nothing to compare, as after a stop during reasoning.
    pub(super) fn is_silent_reply(&self) -> bool {
        self.speaker == Some(Speaker::Assistant) && self.pieces.is_empty() && !self.is_redacted
    }

    pub(super) fn has_call_of(&self, redacted: &Gist) -> bool {
        self.calls().any(|call| redacted.redacted_calls.contains(&call))
    }

    pub(super) fn has_id_of(&self, other: &Gist) -> bool {
        self.id.is_some() && self.id == other.id
    }

    pub(super) fn relation_to(&self, stored: &Gist) -> Relation {
        let differ = |one: Option<u64>, other: Option<u64>| one.zip(other).is_some_and(|(a, b)| a != b);
        if stored.is_redacted && self.has_id_of(stored) {
            return Relation::Same;
        }
        if self.speaker != stored.speaker || differ(self.id, stored.id) || differ(self.name, stored.name) {
            return Relation::Different;
        }
        if stored.is_redacted {
            return Relation::Same;
        }
        // The caller may have seen more or less of a reply than was kept, and a `UIMessage` grows after
        // calls.
        let may_grow = |shorter: &Gist| match shorter.pieces.as_slice() {
            [] => stored.is_interrupted && self.has_id_of(stored),
            _ => stored.is_interrupted || !shorter.progress.is_empty(),
        };
        let mut is_advanced = match self.length_beside(stored) {
            Some(Ordering::Equal) => false,
            Some(Ordering::Less) if may_grow(self) => false,
            Some(Ordering::Greater) if may_grow(stored) => !stored.is_interrupted,
            _ => return Relation::Different,
        };
        for (own, known) in self.progress.iter().zip(&stored.progress) {
            if own.stage == known.stage && own.digest != known.digest {
                return if own.stage == Stage::Called { Relation::Different } else { Relation::Contradicts };
            }
            is_advanced |= own.stage > known.stage;
        }
        if is_advanced { Relation::Advanced } else { Relation::Same }
    }

    /// Compares the lengths of two messages, if one is a prefix of the other.
    fn length_beside(&self, other: &Gist) -> Option<Ordering> {
        let begins = |whole: &[Piece], start: &[Piece]| match (start.split_last(), whole.get(..start.len())) {
            (Some((Piece::Text(last), before)), Some([whole_before @ .., Piece::Text(whole_last)])) => {
                before == whole_before && whole_last.starts_with(last)
            }
            _ => whole.starts_with(start),
        };
        match (begins(&self.pieces, &other.pieces), begins(&other.pieces, &self.pieces)) {
            (true, true) => Some(Ordering::Equal),
            (true, false) => Some(Ordering::Greater),
            (false, true) => Some(Ordering::Less),
            (false, false) => None,
        }
    }
}

/// Merges two states of a `UIMessage`: takes the longer one, with each call in its most advanced state. Each
/// argument is a JSON object with its gist.
pub(super) fn merged(sent: (&str, &Gist), stored: (&str, &Gist)) -> String {
    let is_sent_longer = sent.1.length_beside(stored.1) == Some(Ordering::Greater);
    let (longer, shorter) = if is_sent_longer { (sent.0, stored.0) } else { (stored.0, sent.0) };
    let parts = |message| items(get_field(message, "parts").unwrap_or_default());
    let mut others = parts(shorter).filter_map(|part| Some((part, progress(part, false)?)));
    let furthest = |part| {
        let Some((own, (other_part, other))) =
            progress(part, false).and_then(|own| Some((own, others.next()?)))
        else {
            return part;
        };
        if other.stage > own.stage || has_redacted_quote(other_part.as_bytes()) { other_part } else { part }
    };
    let parts: Vec<&str> = parts(longer).map(furthest).collect();
    with_field(longer, &["parts"], Some(&format!("[{}]", parts.join(","))))
}

/// Whether the bytes alone show that `sent` is the `stored` message. Most are recognised this way, without
/// making a gist.
pub(super) fn is_verbatim(sent: &str, stored: &str) -> bool {
    let mut role = "";
    let mut content = "";
    let mut others = Vec::new();
    for field in fields_of(sent) {
        match &*field.name {
            "role" => role = field.value,
            "content" | "parts" => content = field.value,
            "metadata" | "created_at" | "token_count" => {}
            _ => others.push(field),
        }
    }
    let (open, close) =
        if content.starts_with('"') { (r#"[{"type":"text","text":"#, "}]") } else { ("", "") };
    let start = [r#""role":"#, role, r#","parts":"#, open, content, close, r#","metadata":"#];
    start.into_iter().try_fold(stored, |rest, piece| rest.strip_prefix(piece)).is_some_and(|rest| {
        let rest = &stored[stored.len() - rest.len() - r#""metadata":"#.len()..];
        others.iter().all(|field| field.value == "null" || get_field(rest, &field.name) == Some(field.value))
    })
}

/// `None` unless the part is a whole tool call of a `UIMessage`.
fn progress(part: &str, is_loose: bool) -> Option<Progress> {
    let field = |name| get_field(part, name);
    let state = field("state").filter(|_| field("toolCallId").is_some())?;
    let approved = || get_field(field("approval")?, "approved");
    let (stage, outcome) = match &*string(state)? {
        "input-streaming" => return None,
        "input-available" | "approval-requested" => (Stage::Called, None),
        "approval-responded" => (Stage::Decided, approved()),
        _ if field("preliminary") == Some("true") => (Stage::Running, None),
        _ if is_loose || is_recalled(part) => (Stage::Finished, None),
        _ => (Stage::Finished, field("errorText").or_else(|| field("output"))),
    };
    let values = [field("input"), outcome].map(|json| digest(json.unwrap_or("null")));
    Some(Progress { stage, digest: of_array(values.into_iter()) })
}

/// Whether a result is the recall tool's. Its text is not compared, because a redaction may have replaced it.
fn is_recalled(result: &str) -> bool {
    result.contains(HEADING)
}

/// The digest of arguments or a result, which is the same whether a format has the object or its JSON text.
fn value_digest(json: &str) -> u64 {
    match content(json) {
        Some(text) if is_object(&text) => digest(&text),
        _ => digest(json),
    }
}

/// The digest of a text or a file.
fn content_digest(part: &MessagePart<'_>, is_loose: bool) -> u64 {
    match &part.block {
        Block::Text(json) => value_digest(json),
        Block::Media(media) => match &media.body {
            // Ignore the query string, which has the signature of a signed URL.
            Body::Url(url) if is_loose => of_string(url.split('?').next().unwrap_or_default()),
            Body::Base64(text) | Body::Url(text) => of_string(text),
            Body::Text(json) => digest(json),
            Body::Stored => digest(&with_field(&part.raw, &["cache_control"], None)),
        },
        _ => digest(&part.raw),
    }
}
