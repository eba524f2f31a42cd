//! Reads the chunks of Gemini's `streamGenerateContent`. Of several candidates, the first is the reply.
//!
//! Neighbouring texts of one kind are joined. A signed part stays apart, because Google checks the signature
//! against it. Names may be in the spelling of the Python SDK.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::json::fields::{content, is_empty, is_spelling};
use crate::json::{integer, items, string};
use crate::providers::{Response, Stream};
use crate::reply::Progress;
use crate::reply::attempts::{Cue, Effect};
use crate::reply::draft::{PARTS_MAX, PartialJson, concatenated, given, index, is_full};
use crate::reply::report::{Failure, Finish, Report, Usage, count};
use crate::reply::sources::{Passage, Source, Sources};

pub(super) const STREAM: Stream =
    Stream { cue, text_delta, assemble, event_name: None, ends_with_done: false };

/// Maximum number of steps in the path of a streamed argument.
const PATH_MAX: usize = 64;

fn get<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    given(json).find(|(field, _)| is_spelling(field, name)).map(|(_, value)| value)
}

fn candidate(chunk: &str) -> Option<&str> {
    first_of(get(chunk, "candidates")?)
}

fn first_of(candidates: &str) -> Option<&str> {
    items(candidates).find(|candidate| index(candidate, "index") == 0)
}

fn parts(chunk: &str) -> impl Iterator<Item = &str> {
    list(candidate(chunk).and_then(|candidate| get(candidate, "content")).unwrap_or_default(), "parts")
}

fn list<'a>(json: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    items(get(json, name).unwrap_or_default())
}

fn finish_reason(candidate: &str) -> Option<&str> {
    get(candidate, "finishReason").filter(|reason| *reason != r#""FINISH_REASON_UNSPECIFIED""#)
}

fn cue(chunk: &str) -> Cue<'_> {
    let mut cue = Cue { has_role: true, ..Cue::default() };
    let mut has_failed = false;
    for (name, value) in given(chunk) {
        match &*name {
            "responseId" | "response_id" => cue.id = Some(value),
            "promptFeedback" | "prompt_feedback" => has_failed |= get(value, "blockReason").is_some(),
            "error" => has_failed = true,
            "candidates" => {
                let first = first_of(value).unwrap_or_default();
                let mut fields = list(get(first, "content").unwrap_or_default(), "parts").flat_map(given);
                cue.effect =
                    if fields.any(|(_, value)| !is_empty(value)) { Effect::Output } else { Effect::Nothing };
                cue.progress = finish_reason(first).map(|_| Progress::Complete);
            }
            _ => {}
        }
    }
    Cue { progress: if has_failed { Some(Progress::Failed) } else { cue.progress }, ..cue }
}

fn text_delta(chunk: &str) -> Option<Cow<'_, str>> {
    let visible = parts(chunk).filter(|part| get(part, "thought") != Some("true"));
    Some(concatenated(visible.filter_map(|part| get(part, "text"))))
}

fn assemble(response: &Response<'_>, report: &mut Report) -> Vec<PartialJson> {
    describe(response.chunks, report);
    let mut all: Vec<PartialJson> = Vec::new();
    // `open` is a call whose arguments are still streaming. `may_grow` says that the last part is a text that
    // the next text may extend.
    let mut open = None::<PartialJson>;
    let mut may_grow = false;
    for part in response.chunks.iter().flat_map(|chunk| parts(chunk)) {
        let is_thought = get(part, "thought") == Some("true");
        let text =
            get(part, "text").filter(|_| given(part).all(|(name, _)| name == "text" || name == "thought"));
        let call = get(part, "functionCall");
        let continues = call.is_some_and(|call| get(call, "willContinue") == Some("true"));
        if is_full(all.len(), || text.is_some() && !is_thought) {
            continue;
        } else if let Some(call) =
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
            all.push(
                given(part)
                    .fold(PartialJson::Absent, |all, (name, value)| all.with(&name, PartialJson::of(value))),
            );
        }
        may_grow = text.is_some();
    }
    // A call arrives whole or is closed explicitly, so even an empty input is complete.
    if open.is_none() && !report.finish_reason.confirms_last_call(true) {
        let last = all.iter_mut().rfind(|part| part.get("text") != Some(r#""""#));
        if let Some(call) = last.filter(|part| part.has("functionCall") || part.has("function_call")) {
            *call = PartialJson::Absent;
        }
    }
    if response.is_interrupted {
        all.retain(|part| {
            !part.has("thought") || part.has("thoughtSignature") || part.has("thought_signature")
        });
    }
    vec![PartialJson::of(r#"{"role":"model"}"#).with("parts", PartialJson::List(all))]
}

/// Records the fields of the chunks other than their content.
fn describe(chunks: &[&str], report: &mut Report) {
    let newest_first = || chunks.iter().rev().copied();
    let ended = newest_first().filter_map(candidate).find(|candidate| finish_reason(candidate).is_some());
    let blocked = || newest_first().find_map(|chunk| get(get(chunk, "promptFeedback")?, "blockReason"));
    report.set_reason(ended.and_then(finish_reason).or_else(blocked));
    if report.finish_reason == Finish::Error {
        report.error = ended.and_then(|candidate| Failure::read(get(candidate, "finishMessage")?));
    }
    report.set_model(newest_first().find_map(|chunk| get(chunk, "modelVersion")));
    let mut usages = newest_first().filter_map(|chunk| get(chunk, "usageMetadata"));
    report.usage = usages.find(|usage| count(usage, "promptTokenCount").is_some()).map(Usage::read);
    add_sources(chunks, &mut report.sources);
}

/// Adds the sources of grounding, and those of recited passages.
fn add_sources(chunks: &[&str], sources: &mut Sources) {
    // `grounds` has the grounding chunks. `cited` pairs each source with the object that has its passage's
    // offsets.
    let mut grounds = Vec::new();
    let mut cited = Vec::new();
    for candidate in chunks.iter().filter_map(|chunk| candidate(chunk)) {
        let grounding = get(candidate, "groundingMetadata").unwrap_or_default();
        // Indexes of grounding chunks count across the stream, unless a chunk repeats the list from its
        // start.
        if list(grounding, "groundingChunks").next().is_some_and(|first| grounds.first() == Some(&first)) {
            grounds.clear();
        }
        grounds.extend(list(grounding, "groundingChunks").take(PARTS_MAX - grounds.len()));
        let supported = list(grounding, "groundingSupports").flat_map(|support| {
            let segment = get(support, "segment").unwrap_or_default();
            let indexes = list(support, "groundingChunkIndices").filter_map(integer::<usize>);
            indexes
                .filter_map(|at| Some(given(grounds.get(at)?).next()?.1))
                .map(move |source| (source, segment))
        });
        let recited = get(candidate, "citationMetadata").unwrap_or_default();
        let recited = list(recited, "citations").chain(list(recited, "citationSources")).map(|it| (it, it));
        cited.extend(supported.chain(recited).take(PARTS_MAX - cited.len()));
    }
    for source in grounds.iter().filter_map(|ground| Source::read(given(ground).next()?.1)) {
        sources.cite(&source, None);
    }
    let offsets = |segment| ["startIndex", "endIndex"].map(|name| count(segment, name).unwrap_or(0) as usize);
    let code_points = code_points_at(chunks, cited.iter().flat_map(|(_, segment)| offsets(*segment)));
    for (source, segment) in cited {
        let [start, end] = offsets(segment).map(|offset| code_points[&offset]);
        if let Some(source) = Source::read(source) {
            sources.cite(&source, (end > 0).then_some(Passage { start, end }));
        }
    }
}

/// Converts Google's byte offsets in the reply's text to offsets in code points.
fn code_points_at(chunks: &[&str], offsets: impl Iterator<Item = usize>) -> BTreeMap<usize, u32> {
    let mut found: BTreeMap<usize, u32> = offsets.map(|offset| (offset, 0)).collect();
    if !found.is_empty() {
        let pieces: Vec<_> = chunks.iter().filter_map(|chunk| text_delta(chunk)).collect();
        let text = concatenated(pieces.iter().map(|piece| &**piece));
        let text = content(&text).unwrap_or_default();
        let mut starts = text.char_indices().peekable();
        let mut passed = 0;
        for (offset, code_points) in &mut found {
            while starts.next_if(|(start, _)| start < offset).is_some() {
                passed += 1;
            }
            *code_points = passed;
        }
    }
    found
}

/// Adds a piece of a call whose arguments are streamed.
fn add_to_call(so_far: &mut PartialJson, part: &str, call: &str) {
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
fn add_argument(mut target: &mut PartialJson, piece: &str) -> Option<()> {
    let path = string(get(piece, "jsonPath")?)?;
    let mut rest = path.strip_prefix('$')?;
    for _ in 0..PATH_MAX {
        let step;
        if rest.is_empty() {
            let value = ["stringValue", "numberValue", "boolValue"].iter().find_map(|name| get(piece, name));
            target.append(value.unwrap_or("null"));
            break;
        } else if let Some(name) = rest.strip_prefix('.') {
            (step, rest) = name.split_at(name.find(['.', '[']).unwrap_or(name.len()));
            target = target.at(step);
        } else if let Some(quote) = ["'", "\""].into_iter().find(|quote| rest.get(1..2) == Some(quote)) {
            (step, rest) = rest.get(2..)?.split_once(&format!("{quote}]"))?;
            target = target.at(step);
        } else {
            (step, rest) = rest.strip_prefix('[')?.split_once(']')?;
            target = target.item(step.parse().ok()?);
        }
    }
    Some(())
}
