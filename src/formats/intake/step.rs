//! Recognises a [step](crate::stored::step) of Gemini's Interactions API, and gives it the stored form.

use fastpaca_conversation::ToolRef;

use super::parts::{self, Found};
use super::role::Role;
use super::sent::{Sent, foreign};
use super::{Format, Message, Rejected};
use crate::stored::step::{BuiltIn, MODEL_OUTPUT, SYSTEM_INPUT, USER_INPUT, built_in};
use crate::stored::{SentAs, bare, shape};

const FORMAT: Format = Format::GeminiInteractions;

impl Sent<'_> {
    /// Whether this is a step. If the client names no format, only known steps are recognised.
    pub(super) fn is_step(&self, format: Option<Format>) -> bool {
        let has = |name| self.extra_field(name).is_some_and(|value| value != "null");
        let kind = self.kind();
        if self.has_role() || self.parts.is_some() || self.sent_as.is_some() || kind.is_empty() {
            return false;
        } else if format.is_some() {
            return format == Some(FORMAT) && shape::can_be_item(&kind, self.extra_field("id"));
        }
        match (&*kind, built_in(&kind)) {
            (USER_INPUT | MODEL_OUTPUT | SYSTEM_INPUT, _) => true,
            ("thought", _) => has("signature") || has("summary"),
            // OpenAI has items of these three types too.
            ("function_call", _) => {
                let has_object = self.extra_field("arguments").is_some_and(|json| json.starts_with('{'));
                has("id") && has_object && !has("call_id")
            }
            ("file_search_call" | "tool_search_call", _) => has("signature"),
            ("function_result", _) | (_, Some(BuiltIn::Result)) => has("call_id"),
            (_, Some(BuiltIn::Call)) => has("id"),
            (_, None) => false,
        }
    }
}

impl<'a> Message<'a> {
    pub(super) fn of_step(json: &'a str, sent: &Sent<'a>) -> Result<Message<'a>, Rejected> {
        let kind = sent.kind();
        let sent_role = match &*kind {
            SYSTEM_INPUT => Role::SYSTEM,
            "function_result" => Role::TOOL,
            "text" | "image" | "audio" | "video" | "document" => {
                return Err(Rejected(" is content, not a step: put it into a `user_input` step".to_owned()));
            }
            "function_call" if sent.extra_field("call_id").is_some() => {
                return Err(foreign("call_id", FORMAT));
            }
            kind if kind == "message" || shape::is_item(kind) && !kind.ends_with("_call") => {
                return Err(foreign("type", FORMAT));
            }
            kind if kind.ends_with("_input") => Role::USER,
            _ => Role::ASSISTANT,
        };
        // Windows leave out a message without parts, but a `system_input` may do no more than add a tool.
        let has_content = sent.content.as_ref().is_some_and(|it| !matches!(it.value, "null" | "[]"));
        let found = match &*kind {
            USER_INPUT | MODEL_OUTPUT => content(sent)?,
            SYSTEM_INPUT if has_content => content(sent)?,
            _ => whole(json, sent)?,
        };
        Ok(Message {
            role: sent_role.stored(),
            parts: found.parts,
            token_count: None,
            part_tokens: Vec::new(),
            event_id: None,
            sent_role,
            parts_json: found.json,
            metadata: sent.metadata()?,
            extra_fields: found.extra_fields,
            sent_as: found.sent_as,
            sent_format: None,
            kept_by_first: None,
        })
    }
}

/// The parts of a step that holds texts and files.
fn content<'a>(sent: &Sent<'a>) -> Result<Found<'a>, Rejected> {
    let mut found = parts::in_content(sent, Some(FORMAT))?;
    let is_missing = sent.content.is_none() && sent.kind() == USER_INPUT;
    if is_missing || found.sent_as == Some(SentAs::Beside) {
        return Err(Rejected(".content must be a string, or an array of texts and files".to_owned()));
    }
    if let Some(index) = found.parts.iter().position(|part| shape::is_foreign_part(&part.json, FORMAT)) {
        return Err(foreign(&format!("content[{index}]"), FORMAT));
    }
    let others = sent.extra_fields.iter().filter(|field| field.name != "type");
    found.extra_fields.extend(others.map(|field| field.text));
    Ok(Found { sent_as: Some(SentAs::StepContent), ..found })
}

/// A step as the only part of its message.
fn whole<'a>(json: &'a str, sent: &Sent<'a>) -> Result<Found<'a>, Rejected> {
    let mut step = parts::one(sent.item(json), "", 0)?;
    // Another provider may pair parts of this type with calls or results, as OpenAI does `tool_search_call`.
    if step.facts.tool != ToolRef::None && !matches!(&*sent.kind(), "function_call" | "function_result") {
        step = parts::one(bare::retyped(&step.json, "step").into(), "", 0)?;
    }
    Ok(Found {
        parts: vec![step],
        json: None,
        sent_as: Some(SentAs::Step),
        kept_by_first: None,
        extra_fields: sent.date().into_iter().collect(),
    })
}
