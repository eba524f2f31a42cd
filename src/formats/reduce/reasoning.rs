//! Removes the unsigned reasoning of a reply, for a model that [drops it](crate::family::OldReasoning).
//!
//! Servers return reasoning in extra fields, in parts, or in the text before `</think>`. A reply with
//! any signed or encrypted reasoning stays whole, because only its provider knows what that requires.

use std::borrow::Cow;

use fastpaca_conversation::Speaker;

use super::Patch;
use crate::family::ThinkTags;
use crate::json::fields::{is_blank, is_empty, is_spelling, literal};
use crate::json::{Field, fields_of, get_field, items, string, strings};
use crate::stored::{Stored, kind};

pub(crate) const END_TAG: &str = "</think>";
/// Extra fields with reasoning.
pub(crate) const FIELDS: [&str; 5] =
    ["reasoning", "reasoning_content", "reasoning_details", "thinking", "thinking_blocks"];
/// Fields with a signature or with encrypted reasoning, at any depth and in any spelling.
const ENCRYPTED: [&str; 7] = [
    "signature",
    "thoughtSignature",
    "encrypted_content",
    "reasoningEncryptedContent",
    "redactedContent",
    "redactedData",
    "data",
];

/// A stored reply without its reasoning. `None` if it has none, or must keep it.
pub fn without_reasoning(body: &str, think_tags: ThinkTags) -> Option<String> {
    let stored =
        Stored::read(body).filter(|it| Speaker::of(it.role.as_bytes()) == Some(Speaker::Assistant))?;
    let is_reasoning_field = |field: &Field<'_>| FIELDS.contains(&&*field.name);
    let (thoughts, mut parts): (Vec<&str>, Vec<&str>) =
        stored.parts.iter().partition(|part| is_reasoning(part));
    let fields =
        stored.extra_fields.iter().filter(|field| is_reasoning_field(field)).map(|field| field.value);
    let reasoning: Vec<&str> = fields.filter(|json| !is_empty(json)).chain(thoughts).collect();
    let tagged =
        first_text(&parts).filter(|at| think_tags == ThinkTags::Reasoning && parts[*at].contains("/think"));
    // If the reply has separate reasoning, a `</think>` in its text belongs to the answer. Without that
    // reasoning, the chat template would cut the answer at the tag, so keep it.
    if tagged.is_some_and(|at| text_of(parts[at]).and_then(string).is_some_and(|it| it.contains(END_TAG)))
        && !reasoning.is_empty()
    {
        return None;
    }
    let answer = tagged.and_then(|at| Some((at, after_think_block(parts[at])?)));
    if reasoning.is_empty() && answer.is_none() || reasoning.into_iter().any(is_encrypted) {
        return None;
    }
    if let Some((at, answer)) = &answer {
        parts[*at] = answer;
    }
    let kept = fields_of(body).filter(|field| !is_reasoning_field(field)).map(|field| match &*field.name {
        "parts" => Cow::Owned(format!(r#""parts":[{}]"#, parts.join(","))),
        _ => Cow::Borrowed(field.text),
    });
    Some(kept.collect::<Vec<_>>().join(","))
}

/// A stored reply without the `<think>` block that begins its text, and with all of its parts. `None` if it
/// has no such block.
pub fn without_think_block(body: &str) -> Option<String> {
    let parts: Vec<&str> = items(get_field(body, "parts")?).collect();
    let text = parts[first_text(&parts)?];
    let mut patch = Patch::new(body);
    patch.replace(text, after_think_block(text)?);
    Some(patch.apply())
}

/// Whether a stored message has any reasoning, signed or not.
pub(crate) fn has_reasoning(body: &[u8]) -> bool {
    str::from_utf8(body).ok().and_then(Stored::read).is_some_and(|stored| {
        let mut fields = stored.extra_fields.iter().filter(|field| FIELDS.contains(&&*field.name));
        stored.parts.iter().any(|part| is_reasoning(part)) || fields.any(|field| !is_empty(field.value))
    })
}

pub(crate) fn is_reasoning(part: &str) -> bool {
    matches!(&*kind(part), "reasoning" | "thinking" | "redacted_thinking" | "reasoningContent" | "thought")
}

/// Whether a model would read nothing of this part.
pub(crate) fn is_silent(part: &str) -> bool {
    kind(part) == "step-start" || text_of(part).is_some_and(is_blank)
}

/// Whether reasoning contains a signature or encrypted content. Values with spaces and empty values do not
/// count: Ollama has plain text in `encrypted_content`, and other servers leave such fields empty.
fn is_encrypted(json: &str) -> bool {
    strings(json).any(|(name, value)| {
        ENCRYPTED.iter().any(|known| is_spelling(name, known)) && !is_empty(value) && !value.contains(' ')
    })
}

fn text_of(part: &str) -> Option<&str> {
    let is_text = matches!(&*kind(part), "text" | "output_text");
    get_field(part, "text").filter(|text| is_text && text.starts_with('"'))
}

fn first_text(parts: &[&str]) -> Option<usize> {
    parts.iter().position(|part| text_of(part).is_some())
}

/// A text part without its leading `<think>` block. A block that is not closed may be all that the model has
/// said, so it stays. Many templates put the opening tag into the prompt, so the text may lack it.
fn after_think_block(part: &str) -> Option<String> {
    let json = text_of(part).filter(|json| json.contains("/think"))?;
    let text = string(json)?;
    let (thought, answer) = text.split_once(END_TAG)?;
    if thought.trim_start().find("<think>").is_some_and(|at| at > 0) {
        return None;
    }
    let mut patch = Patch::new(part);
    patch.replace(json, literal(answer.trim_start()));
    Some(patch.apply())
}
