//! Finds the parts of a message, wherever they are.

use std::borrow::Cow;

use super::members::{Sent, must_be};
use super::{Refused, string};
use crate::conversation::{MAX_PARTS, PartFacts, inspect_part};
use crate::formats::stored::{SentAs, is_call, kind};
use crate::formats::{bare, json, shape};

/// The JSON of a part, and what planning needs to know about it.
#[derive(Clone, Debug)]
pub struct Part<'a> {
    pub json: Cow<'a, str>,
    pub facts: PartFacts,
}

impl AsMut<PartFacts> for Part<'_> {
    fn as_mut(&mut self) -> &mut PartFacts {
        &mut self.facts
    }
}

/// The parts of a message, and how they were sent.
pub(super) struct Found<'a> {
    pub(super) parts: Vec<Part<'a>>,
    /// The list as it was sent, if it is stored unchanged.
    pub(super) json: Option<&'a str>,
    pub(super) sent_as: Option<SentAs>,
    /// See [`Message`](super::Message).
    pub(super) kept_by_first: Option<usize>,
    /// `content` or `tool_calls` as sent, if they did not become parts.
    pub(super) beside: Vec<&'a str>,
}

/// Finds the type for a part that has none.
type Namer = fn(&str) -> Option<&'static str>;

/// Members with which an assistant's message may say something without `content`.
const SAYING: [&str; 3] = ["function_call", "refusal", "audio"];

pub(super) fn find<'a>(sent: &Sent<'a>, role: &str) -> Result<Found<'a>, Refused> {
    if let Some(parts) = sent.parts {
        return in_parts(sent, parts, role);
    }
    if sent.sent_as.is_some() {
        return Err(must_be(".parts", "an array of objects, as it is given with `sent_as`"));
    }
    let mut found = with_calls(in_content(sent, role)?, sent)?;
    let has_content = sent.content.as_ref().is_some_and(|content| content.value != "null");
    if found.parts.is_empty()
        && !has_content
        && role == "assistant"
        && let Some(part) = said_beside(sent)
    {
        found.parts.push(one(part.into(), "", 0)?);
        found.sent_as = Some(SentAs::Beside);
    }
    Ok(found)
}

/// What a message without content says in other members, as a part. Windows leave out messages without parts.
fn said_beside(sent: &Sent<'_>) -> Option<String> {
    let object = |name| sent.beside(name).filter(|json| json.starts_with('{'));
    if let Some(call) = object("function_call") {
        return Some(format!(r#"{{"type":"function","function":{call}}}"#));
    }
    let transcript = object("audio").and_then(|audio| json::member(audio, "transcript"));
    let text =
        [sent.beside("refusal"), transcript].into_iter().flatten().find(|json| json.starts_with('"'))?;
    Some(format!(r#"{{"type":"text","text":{text}}}"#))
}

/// Adds the entries of `tool_calls` as parts.
fn with_calls<'a>(mut found: Found<'a>, sent: &Sent<'a>) -> Result<Found<'a>, Refused> {
    let Some(calls) = &sent.tool_calls else { return Ok(found) };
    if !calls.value.starts_with('[') && calls.value != "null" {
        return Err(must_be(".tool_calls", "an array"));
    }
    let before = found.parts.len();
    for (index, call) in json::items(calls.value).enumerate() {
        if before + index == MAX_PARTS {
            return Err(must_be(
                ".tool_calls",
                &format!("an array of at most {MAX_PARTS}, content included"),
            ));
        }
        let part = one(call.into(), ".tool_calls", index)?;
        if !is_call(&part.json) {
            let text = format!(".tool_calls[{index}].type must be \"function\" or \"custom\"");
            return Err(Refused(text));
        }
        found.parts.push(part);
    }
    if found.parts.len() > before {
        found.json = None;
    } else {
        found.beside.push(calls.text);
    }
    Ok(found)
}

fn in_content<'a>(sent: &Sent<'a>, role: &str) -> Result<Found<'a>, Refused> {
    let nothing =
        Found { parts: Vec::new(), json: None, sent_as: None, kept_by_first: None, beside: Vec::new() };
    let calls = sent.tool_calls.as_ref().is_some_and(|calls| json::items(calls.value).next().is_some());
    let Some(content) = &sent.content else {
        let says = |name| sent.beside(name).is_some_and(|json| json != "null");
        // Gemini answers without parts if it has nothing to say.
        let is_said = calls || role == "model" || SAYING.into_iter().any(says);
        return if is_said { Ok(nothing) } else { Err(must_be(".parts", "an array of objects")) };
    };
    match content.value.as_bytes()[0] {
        b'"' => {
            let json = [r#"{"type":"text","text":"#, content.value, "}"].concat();
            let parts = vec![Part { json: json.into(), facts: PartFacts::of_text(content.value) }];
            Ok(Found { parts, kept_by_first: Some(1), ..nothing })
        }
        b'[' => {
            let (parts, is_bare) = list(content.value, ".content", bare::bedrock)?;
            if let Some(last) = parts.last().filter(|last| !is_bare && is_call(&last.json)) {
                let (index, kind) = (parts.len() - 1, last.facts.kind.as_str());
                return Err(Refused(format!(
                    ".content[{index}] is a call ({kind}): it belongs into `tool_calls`"
                )));
            }
            if parts.is_empty() {
                return Ok(Found { beside: vec![content.text], ..nothing });
            }
            let sent_as = Some(if is_bare { SentAs::BareContent } else { SentAs::Content });
            Ok(Found { parts, json: (!is_bare).then_some(content.value), sent_as, ..nothing })
        }
        // `null`: the assistant said nothing, or only made calls.
        b'n' if calls || role == "assistant" => Ok(Found { beside: vec![content.text], ..nothing }),
        _ => Err(must_be(".content", "a string or an array")),
    }
}

fn in_parts<'a>(sent: &Sent<'a>, json: &'a str, role: &str) -> Result<Found<'a>, Refused> {
    if !json.starts_with('[') {
        return Err(must_be(".parts", "an array"));
    }
    let calls = sent.tool_calls.as_ref();
    if calls.is_some_and(|calls| json::items(calls.value).next().is_some()) {
        return Err(Refused(
            ".tool_calls must stand beside `content`: beside `parts` its entries are parts".into(),
        ));
    }
    let (mut parts, is_bare) = list(json, ".parts", bare::gemini)?;
    let mut json = (!is_bare).then_some(json);
    let mut sent_as = is_bare.then_some(SentAs::BareParts);
    if let Some(given) = sent.sent_as {
        let named = string(given).and_then(|name| SentAs::parse(&name)).filter(|_| !is_bare);
        let fits = |sent_as: &SentAs| is_consistent(*sent_as, &parts, role);
        let Some(named) = named.filter(fits) else {
            return Err(must_be(
                ".sent_as",
                "what the message was given with: it says how `parts` were sent",
            ));
        };
        if named.is_bare() && parts.iter().any(|part| !part.json.starts_with(r#"{"type":"#)) {
            parts.iter_mut().for_each(|part| part.json = type_first(&part.json).into());
            json = None;
        }
        sent_as = Some(named);
    }
    let content = sent.content.as_ref();
    let is_known = content.is_none_or(|content| content.value.starts_with(['"', 'n']));
    let kept_by_first = (json.is_some() && is_known).then_some(parts.len());
    let beside = content.into_iter().chain(calls).map(|member| member.text).collect();
    Ok(Found { parts, json, sent_as, kept_by_first, beside })
}

/// Whether these parts can have been sent as `sent_as` says.
fn is_consistent(sent_as: SentAs, parts: &[Part<'_>], role: &str) -> bool {
    let named_by = |name: Namer| {
        parts.iter().all(|part| {
            let (bare, kind) = bare::without_type(&part.json);
            name(&bare) == Some(&*kind)
        })
    };
    match sent_as {
        SentAs::Content => true,
        SentAs::Beside => role == "assistant" && parts.len() <= 1,
        SentAs::BareParts => named_by(bare::gemini),
        SentAs::BareContent => named_by(bare::bedrock),
        // A policy may have replaced the item by a text.
        SentAs::Item => match parts {
            [] => true,
            [item] => kind(&item.json) == "text" || shape::role_of_item(&kind(&item.json)) == role,
            _ => false,
        },
    }
}

fn type_first(part: &str) -> String {
    let (bare, kind) = bare::without_type(part);
    bare::with_type(&bare, &kind)
}

/// Reads the parts of a list. Also returns whether they were sent without a `type`.
fn list<'a>(json: &'a str, field: &str, name: Namer) -> Result<(Vec<Part<'a>>, bool), Refused> {
    let mut parts = Vec::new();
    let mut is_bare = false;
    for (index, item) in json::items(json).enumerate() {
        let part = match one(item.into(), field, index) {
            _ if index == MAX_PARTS => Err(Refused(String::new())),
            Err(_) if (index == 0 || is_bare) && kind(item).is_empty() && name(item).is_some() => {
                is_bare = true;
                one(bare::with_type(item, name(item).unwrap_or_default()).into(), field, index)
            }
            Ok(_) if is_bare => {
                Err(Refused(format!("{field}[{index}] must have no `type`, as those before it")))
            }
            part => part,
        };
        match part {
            Ok(part) => parts.push(part),
            Err(refused) => return Err(too_many(json, field).unwrap_or(refused)),
        }
    }
    Ok((parts, is_bare))
}

/// The refusal of a list that is too long. It takes precedence over any other mistake in the list.
fn too_many(json: &str, field: &str) -> Option<Refused> {
    let count = json::items(json).count();
    (count > MAX_PARTS).then(|| must_be(field, &format!("an array of at most {MAX_PARTS}, not {count}")))
}

pub(super) fn one<'a>(json: Cow<'a, str>, field: &str, index: usize) -> Result<Part<'a>, Refused> {
    let facts = inspect_part(&json).map_err(|error| match field {
        "" => Refused(format!(" {error}")),
        _ => Refused(format!("{field}[{index}] {error}")),
    })?;
    Ok(Part { json, facts })
}
