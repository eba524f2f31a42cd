//! Reads the chunks of Gemini's `streamGenerateContent`. Of several candidates, the first is the reply.
//!
//! Neighbouring texts of one kind are joined. A signed part stays apart, because Google checks the signature
//! against it. Names may be in the spelling of the Python SDK.

use std::borrow::Cow;

use crate::formats::fields::is_spelling;
use crate::formats::json::{items, string};
use crate::formats::providers::Stream;
use crate::formats::reply::Progress;
use crate::formats::reply::draft::{Draft, PARTS_MAX, concatenated, given, index};

pub(super) const STREAM: Stream = Stream {
    begins_anew: |_| false,
    progress,
    text_delta,
    assemble,
    names_events: false,
    ends_with_done: false,
};

/// Most steps in the path of a streamed argument.
const PATH_MAX: usize = 64;

fn get<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    given(json).find(|(field, _)| is_spelling(field, name)).map(|(_, value)| value)
}

fn candidate(chunk: &str) -> Option<&str> {
    items(get(chunk, "candidates")?).find(|candidate| index(candidate, "index") == 0)
}

fn parts(chunk: &str) -> impl Iterator<Item = &str> {
    items(candidate(chunk).and_then(|candidate| get(get(candidate, "content")?, "parts")).unwrap_or_default())
}

fn progress(chunk: &str) -> Option<Progress> {
    let blocked = get(chunk, "promptFeedback").and_then(|feedback| get(feedback, "blockReason"));
    if get(chunk, "error").or(blocked).is_some() {
        return Some(Progress::Failed);
    }
    let reason = get(candidate(chunk)?, "finishReason")?;
    (reason != r#""FINISH_REASON_UNSPECIFIED""#).then_some(Progress::Complete)
}

fn text_delta(chunk: &str) -> Option<Cow<'_, str>> {
    let said = parts(chunk).filter(|part| get(part, "thought") != Some("true"));
    Some(concatenated(said.filter_map(|part| get(part, "text"))))
}

fn assemble(chunks: &[&str], is_interrupted: bool) -> Vec<Draft> {
    let mut all: Vec<Draft> = Vec::new();
    // A call whose arguments are still coming, and whether the last part is a text that may grow.
    let (mut open, mut may_grow) = (None::<Draft>, false);
    for part in chunks.iter().flat_map(|chunk| parts(chunk)) {
        let is_thought = get(part, "thought") == Some("true");
        let text =
            get(part, "text").filter(|_| given(part).all(|(name, _)| name == "text" || name == "thought"));
        let call = get(part, "functionCall");
        let continues = call.is_some_and(|call| get(call, "willContinue") == Some("true"));
        if let Some(call) =
            call.filter(|call| continues || open.is_some() || get(call, "partialArgs").is_some())
        {
            add_to_call(open.get_or_insert_default(), part, call);
            all.extend(open.take_if(|_| !continues));
        } else if text == Some(r#""""#) || given(part).next().is_none() {
            continue;
        } else if let (Some(text), Some(last)) = (text, all.last_mut())
            && may_grow
            && last.has("thought") == is_thought
        {
            last.at("text").append(text);
        } else {
            all.push(given(part).fold(Draft::Absent, |all, (name, value)| all.with(&name, Draft::of(value))));
        }
        may_grow = text.is_some();
        if all.len() > PARTS_MAX {
            break;
        }
    }
    if is_interrupted {
        all.retain(|part| {
            !part.has("thought") || part.has("thoughtSignature") || part.has("thought_signature")
        });
    } else {
        all.extend(open);
    }
    vec![Draft::of(r#"{"role":"model"}"#).with("parts", Draft::List(all))]
}

/// Adds a piece of a call whose arguments are streamed.
fn add_to_call(so_far: &mut Draft, part: &str, call: &str) {
    for (name, value) in given(call).filter(|(name, _)| !is_spelling(name, "willContinue")) {
        let so_far = so_far.at("functionCall");
        if is_spelling(&name, "partialArgs") {
            items(value).for_each(|piece| _ = add_argument(so_far.at("args"), piece));
        } else {
            so_far.set(&name, value);
        }
    }
    given(part)
        .filter(|(name, _)| !is_spelling(name, "functionCall"))
        .for_each(|(name, value)| so_far.set(&name, value));
}

/// Sets or continues the value at a path such as `$.stops[0]['first name']`.
fn add_argument(mut place: &mut Draft, piece: &str) -> Option<()> {
    let path = string(get(piece, "jsonPath")?)?;
    let mut rest = path.strip_prefix('$')?;
    for _ in 0..PATH_MAX {
        let step;
        if rest.is_empty() {
            let value = ["stringValue", "numberValue", "boolValue"].iter().find_map(|name| get(piece, name));
            place.append(value.unwrap_or("null"));
            break;
        } else if let Some(name) = rest.strip_prefix('.') {
            (step, rest) = name.split_at(name.find(['.', '[']).unwrap_or(name.len()));
            place = place.at(step);
        } else if let Some(quote) = ["'", "\""].into_iter().find(|quote| rest.get(1..2) == Some(quote)) {
            (step, rest) = rest.get(2..)?.split_once(&format!("{quote}]"))?;
            place = place.at(step);
        } else {
            (step, rest) = rest.strip_prefix('[')?.split_once(']')?;
            place = place.item(step.parse().ok()?);
        }
    }
    Some(())
}
