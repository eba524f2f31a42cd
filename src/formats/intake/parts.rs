//! Finds the parts of a message, wherever they are.

use std::borrow::Cow;

use super::sent::{Sent, foreign, must_be};
use super::{Format, Rejected, string};
use crate::json;
use crate::json::fields::json_as_text;
use crate::stored::{LOADED_TOOLS, bare};
use crate::stored::{SentAs, is_call};
use fastpaca_conversation::{MAX_PARTS, PartFacts, inspect_part};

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
    /// How many of the parts a node of version 0.1.0 would keep. `None` if it would reject the message.
    pub(super) kept_by_first: Option<usize>,
    /// `content` or `tool_calls` as sent, if they did not become parts.
    pub(super) extra_fields: Vec<&'a str>,
}

/// The part of a system message of Anthropic that has no content, and only changes settings.
pub(crate) const CONFIG_ALONE: &str = r#"{"type":"output_config"}"#;

/// Finds the type for a part that has none.
type Namer = fn(&str) -> Cow<'_, str>;

pub(super) fn find<'a>(sent: &Sent<'a>, role: &str, format: Option<Format>) -> Result<Found<'a>, Rejected> {
    if let Some(parts) = sent.parts {
        return in_parts(sent, parts, format);
    }
    if sent.sent_as.is_some() {
        return Err(must_be(".parts", "an array of objects, as it is given with `sent_as`"));
    }
    // A `tool_calls` field identifies the format.
    let has_calls = sent.tool_calls.as_ref().is_some_and(|calls| json::items(calls.value).next().is_some());
    let mut found = with_calls(in_content(sent, has_calls.then_some(Format::OpenaiChat).or(format))?, sent)?;
    let has_content = sent.content.as_ref().is_some_and(|content| !matches!(content.value, "null" | "[]"));
    if !found.parts.is_empty() || has_content {
        return Ok(found);
    }
    if let Some(part) = part_from_extra_fields(sent, role) {
        found.parts.push(one(part.into(), "", 0)?);
        found.sent_as = Some(SentAs::Beside);
    } else if sent.content.is_none() && !matches!(role, "assistant" | "model") {
        // A model's reply may be empty. For any other role, the content is probably in a field that the
        // server does not read.
        return Err(must_be(".parts", "an array of objects"));
    }
    Ok(found)
}

/// Makes a part from the extra fields of a message without content. Otherwise windows would leave the message
/// out.
fn part_from_extra_fields(sent: &Sent<'_>, role: &str) -> Option<String> {
    let object = |name| sent.extra_field(name).filter(|json| json.starts_with('{'));
    let text = match role {
        "system" if object("output_config").is_some() => return Some(CONFIG_ALONE.to_owned()),
        "system" => {
            let tools = sent.extra_field("tools").filter(|json| json.starts_with('['))?;
            return Some(format!(r#"{{"type":"{LOADED_TOOLS}","tools":{tools}}}"#));
        }
        "tool" | "function" if sent.content.is_some() => "\"\"",
        "assistant" => {
            if let Some(call) = object("function_call") {
                return Some(format!(r#"{{"type":"function","function":{call}}}"#));
            }
            let transcript = object("audio").and_then(|audio| json::get_field(audio, "transcript"));
            [sent.extra_field("refusal"), transcript]
                .into_iter()
                .flatten()
                .find(|json| json.starts_with('"'))?
        }
        _ => return None,
    };
    Some(text_part(text))
}

fn text_part(text: &str) -> String {
    [r#"{"type":"text","text":"#, text, "}"].concat()
}

/// Adds the entries of `tool_calls` as parts.
fn with_calls<'a>(mut found: Found<'a>, sent: &Sent<'a>) -> Result<Found<'a>, Rejected> {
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
        let is_usual = is_call(call) || !call.starts_with('{');
        let call = if is_usual { call.into() } else { bare::retyped(call, "function").into() };
        found.parts.push(one(call, ".tool_calls", index)?);
    }
    if found.parts.len() > before {
        found.json = None;
    } else {
        found.extra_fields.push(calls.text);
    }
    Ok(found)
}

pub(super) fn in_content<'a>(sent: &Sent<'a>, format: Option<Format>) -> Result<Found<'a>, Rejected> {
    let nothing =
        Found { parts: Vec::new(), json: None, sent_as: None, kept_by_first: None, extra_fields: Vec::new() };
    let Some(content) = &sent.content else { return Ok(nothing) };
    let text = |text: &str| vec![Part { json: text_part(text).into(), facts: PartFacts::of_text(text) }];
    match content.value.as_bytes()[0] {
        b'"' => Ok(Found { parts: text(content.value), kept_by_first: Some(1), ..nothing }),
        b'[' => {
            let (parts, is_bare) = list(content.value, Format::Bedrock, format)?;
            if let Some(last) = parts.last().filter(|last| !is_bare && is_call(&last.json)) {
                let index = parts.len() - 1;
                let kind = last.facts.kind.as_str();
                return Err(Rejected(format!(
                    ".content[{index}] is a call ({kind}): it belongs into `tool_calls`"
                )));
            }
            if parts.is_empty() {
                return Ok(Found { extra_fields: vec![content.text], ..nothing });
            }
            let sent_as = Some(if is_bare { SentAs::BareContent } else { SentAs::Content });
            Ok(Found { json: unchanged(content.value, &parts), parts, sent_as, ..nothing })
        }
        b'n' => Ok(Found { extra_fields: vec![content.text], ..nothing }),
        // Structured output that a server has parsed, or the value that a tool returned. Models read its
        // JSON.
        _ => {
            let parts = text(&json_as_text(content.value));
            Ok(Found { parts, sent_as: Some(SentAs::Beside), extra_fields: vec![content.text], ..nothing })
        }
    }
}

/// The list as it was sent, if none of its parts had to be changed.
fn unchanged<'a>(list: &'a str, parts: &[Part<'_>]) -> Option<&'a str> {
    parts.iter().all(|part| matches!(part.json, Cow::Borrowed(_))).then_some(list)
}

fn in_parts<'a>(sent: &Sent<'a>, json: &'a str, format: Option<Format>) -> Result<Found<'a>, Rejected> {
    if !json.starts_with('[') {
        return Err(must_be(".parts", "an array"));
    }
    let calls = sent.tool_calls.as_ref();
    if calls.is_some_and(|calls| json::items(calls.value).next().is_some()) {
        return Err(Rejected(
            ".tool_calls must be sent with `content`: with `parts`, send its entries as parts".into(),
        ));
    }
    let (mut parts, is_bare) = list(json, Format::Gemini, format)?;
    let mut json = unchanged(json, &parts);
    let mut sent_as = is_bare.then_some(SentAs::BareParts);
    if let Some(given) = sent.sent_as {
        let named = if is_bare { None } else { string(given).and_then(|name| SentAs::parse(&name)) };
        let fits = |sent_as: &SentAs| is_consistent(*sent_as, &parts);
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
    let is_untyped = |format| matches!(format, Format::Gemini | Format::Bedrock);
    if let Some(format) = format.filter(|format| !parts.is_empty() && is_untyped(*format))
        && !sent_as.is_some_and(SentAs::is_bare)
    {
        return Err(foreign("parts[0]", format));
    }
    let content = sent.content.as_ref();
    let is_known = content.is_none_or(|content| content.value.starts_with(['"', 'n']));
    let kept_by_first = (json.is_some() && is_known).then_some(parts.len());
    let extra_fields = content.into_iter().chain(calls).map(|field| field.text).collect();
    Ok(Found { parts, json, sent_as, kept_by_first, extra_fields })
}

/// Whether these parts can have been sent as `sent_as` says.
fn is_consistent(sent_as: SentAs, parts: &[Part<'_>]) -> bool {
    let named_by = |name: Namer| {
        parts.iter().all(|part| {
            let (bare, kind) = bare::without_type(&part.json);
            name(&bare) == kind
        })
    };
    match sent_as {
        SentAs::Content | SentAs::StepContent | SentAs::Beside => true,
        SentAs::BareParts => named_by(bare::gemini),
        SentAs::BareContent => named_by(bare::bedrock),
        SentAs::Item | SentAs::Step => parts.len() <= 1,
    }
}

fn type_first(part: &str) -> String {
    let (bare, kind) = bare::without_type(part);
    bare::with_type(&bare, &kind)
}

/// Reads the parts of a list. `untyped` is the format that has parts without a `type` in this field. Also
/// returns whether the list is of that format.
fn list(json: &str, untyped: Format, format: Option<Format>) -> Result<(Vec<Part<'_>>, bool), Rejected> {
    let (field, name): (_, Namer) =
        if untyped == Format::Gemini { (".parts", bare::gemini) } else { (".content", bare::bedrock) };
    let is_named = format == Some(untyped);
    let mut parts = Vec::new();
    let mut is_bare = false;
    for (index, item) in json::items(json).enumerate() {
        let has_no_type = || item.starts_with('{') && json::get_field(item, "type").is_none();
        // An empty object shows no format.
        let may_be_bare = || is_bare || index == 0 && (is_named || format.is_none() && item != "{}");
        let part = match one(item.into(), field, index) {
            _ if index == MAX_PARTS => Err(Rejected(String::new())),
            Err(_) if may_be_bare() && has_no_type() => {
                is_bare = true;
                one(bare::with_type(item, &name(item)).into(), field, index)
            }
            Err(_) if format.is_some() && has_no_type() && name(item) == "text" => {
                one(bare::retyped(item, "text").into(), field, index)
            }
            Ok(_) if is_bare => {
                Err(Rejected(format!("{field}[{index}] must have no `type`, as those before it")))
            }
            Ok(_) if is_named && untyped == Format::Bedrock => Err(foreign("content[0]", untyped)),
            part => part,
        };
        match part {
            Ok(part) => parts.push(part),
            Err(rejected) => return Err(too_many(json, field).unwrap_or(rejected)),
        }
    }
    Ok((parts, is_bare))
}

/// The error for a list that is too long. It takes precedence over any other mistake in the list.
fn too_many(json: &str, field: &str) -> Option<Rejected> {
    let count = json::items(json).count();
    (count > MAX_PARTS).then(|| must_be(field, &format!("an array of at most {MAX_PARTS}, not {count}")))
}

pub(super) fn one<'a>(json: Cow<'a, str>, field: &str, index: usize) -> Result<Part<'a>, Rejected> {
    let facts = inspect_part(&json).map_err(|error| match field {
        "" => Rejected(format!(" {error}")),
        _ => Rejected(format!("{field}[{index}] {error}")),
    })?;
    Ok(Part { json, facts })
}
