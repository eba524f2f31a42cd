//! Reads the events of Gemini's Interactions API. Each step becomes a message.
//!
//! A step begins with `step.start`, grows by `step.delta` and ends with `step.stop`. The events name it by
//! its `index`. A thought's signature is its last delta.
//!
//! A long response has *checkpoints*. If the connection ends at one, Google's SDK resumes there, and the
//! stream goes on with another `interaction.created`. The indices then begin again.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::json::fields::inner;
use crate::json::items;
use crate::providers::{Response, Stream};
use crate::reply::Progress;
use crate::reply::attempts::{Cue, Effect};
use crate::reply::draft::{PartialJson, concatenated, field, given, index, is_full, kind};
use crate::reply::report::{Finish, Report, Usage};
use crate::stored::step::{MODEL_OUTPUT, USER_INPUT};

pub(super) const STREAM: Stream =
    Stream { cue, text_delta, assemble, event_name: Some("event_type"), ends_with_done: true };

fn event(chunk: &str) -> &str {
    inner(field(chunk, &["event_type"]).unwrap_or_default())
}

/// The status of the interaction as JSON, in the events that have one.
fn status(chunk: &str) -> Option<&str> {
    field(chunk, &["interaction", "status"]).or_else(|| field(chunk, &["status"]))
}

fn cue(chunk: &str) -> Cue<'_> {
    let has_token = || !inner(field(chunk, &["continuation_token"]).unwrap_or_default()).is_empty();
    let (effect, progress) = match event(chunk) {
        "interaction.created" => (Effect::Start, None),
        "step.start" | "step.delta" | "step.stop" => (Effect::Output, None),
        _ if status(chunk) == Some(r#""failed""#) => (Effect::Nothing, Some(Progress::Failed)),
        "interaction.completed" => (Effect::Nothing, Some(Progress::Complete)),
        "interaction.status_update" if has_token() => (Effect::Checkpoint, None),
        _ => (Effect::Nothing, field(chunk, &["error"]).map(|_| Progress::Failed)),
    };
    Cue { effect, progress, ..Cue::default() }
}

fn text_delta(chunk: &str) -> Option<Cow<'_, str>> {
    let text = |content| field(content, &["text"]).filter(|_| kind(content) == "text");
    match event(chunk) {
        "step.delta" => text(field(chunk, &["delta"])?).map(Cow::Borrowed),
        "step.start" => {
            let output = field(chunk, &["step"]).filter(|step| kind(step) == MODEL_OUTPUT)?;
            Some(concatenated(items(field(output, &["content"])?).filter_map(text)))
        }
        _ => None,
    }
}

#[derive(Default)]
struct Step {
    draft: PartialJson,
    /// The text of a call's arguments so far. It replaces the placeholder in the step's first event.
    arguments: PartialJson,
    is_stopped: bool,
}

fn assemble(response: &Response<'_>, report: &mut Report) -> Vec<PartialJson> {
    let mut steps = Vec::<Step>::new();
    let mut positions = BTreeMap::new();
    for chunk in response.chunks {
        let event = event(chunk);
        let at = index(chunk, "index");
        let is_text = || text_delta(chunk).is_some();
        if event == "interaction.created" {
            positions.clear();
        }
        let begun = match event {
            "step.start" => field(chunk, &["step"]).map(PartialJson::of),
            // The stream was resumed after the step's first event, or has no room for that step.
            "step.delta" if !positions.contains_key(&at) && is_text() => {
                Some(PartialJson::of(r#"{"type":"model_output"}"#))
            }
            _ => None,
        };
        if let Some(draft) = begun.filter(|_| !is_full(steps.len(), is_text)) {
            positions.insert(at, steps.len());
            steps.push(Step { draft, ..Step::default() });
        }
        match (event, positions.get(&at).map(|position| &mut steps[*position])) {
            ("step.delta", Some(step)) => step.add(field(chunk, &["delta"]).unwrap_or_default()),
            ("step.stop", Some(step)) => step.is_stopped = true,
            ("interaction.created" | "interaction.completed", _) => describe(event, chunk, report),
            _ => {}
        }
    }
    // A step that is followed by another one was not cut off.
    let last = steps.len().saturating_sub(1);
    let finished = steps.into_iter().enumerate();
    finished.filter_map(|(at, step)| step.finish(report.finish_reason, at == last)).collect()
}

/// Notes what an event says about the whole interaction.
fn describe(event: &str, chunk: &str, report: &mut Report) {
    report.set_model(field(chunk, &["interaction", "model"]));
    if event == "interaction.completed" {
        report.usage = field(chunk, &["interaction", "usage"]).map(Usage::read);
        let status = status(chunk).filter(|status| *status != r#""in_progress""#);
        report.set_reason(status);
        report.finish_reason = match status.map(inner) {
            Some("requires_action") => Finish::ToolCalls,
            Some("incomplete" | "requires_continuation" | "budget_exceeded") => Finish::Length,
            _ => report.finish_reason,
        };
    }
}

impl Step {
    fn add(&mut self, delta: &str) {
        let get = |name| field(delta, &[name]);
        match (&*kind(delta), self.draft.kind()) {
            ("arguments_delta", _) => get("arguments").into_iter().for_each(|it| self.arguments.append(it)),
            ("thought_summary", _) => {
                get("content").into_iter().for_each(|it| add_content(self.draft.at("summary"), it));
            }
            ("thought_signature", _) => self.draft.copy(delta, &["signature"]),
            (annotation @ ("text_annotation_delta" | "image_annotation_delta"), MODEL_OUTPUT) => {
                let mut content = self.draft.at("content").list().iter_mut();
                let annotated = content.rfind(|it| annotation.starts_with(it.kind()));
                if let Some((annotated, more)) = annotated.zip(get("annotations")) {
                    annotated.at("annotations").append(more);
                }
            }
            ("text" | "image" | "audio" | "video" | "document", MODEL_OUTPUT) => {
                add_content(self.draft.at("content"), delta);
            }
            // The delta of a tool has the type of its step, and more of its fields.
            (delta_kind, step_kind) if delta_kind == step_kind => {
                given(delta).for_each(|(name, value)| self.draft.set(&name, value));
            }
            _ => {}
        }
    }

    fn finish(mut self, ending: Finish, is_last: bool) -> Option<PartialJson> {
        let is_whole = self.is_stopped || ending.is_natural();
        let stays = match self.draft.kind() {
            MODEL_OUTPUT => true,
            // Google repeats the input if it is asked to.
            USER_INPUT | "" => false,
            // The provider rejects an unsigned thought, so half a thought is of no use.
            "thought" => is_whole || self.draft.has("signature"),
            "function_call" => {
                if self.arguments.is_absent() {
                    self.arguments = self.draft.at("arguments").clone();
                }
                let arguments = self.arguments.whole_input()?;
                let is_confirmed = !is_last || ending.confirms_last_call(!arguments.is_empty());
                *self.draft.at("arguments") = arguments;
                is_whole && is_confirmed
            }
            _ => is_whole,
        };
        stays.then_some(self.draft)
    }
}

/// Adds a text or a file to a list of content. Text and sound arrive in pieces, which are joined.
fn add_content(content: &mut PartialJson, more: &str) {
    let content = content.list();
    let more_kind = kind(more);
    let is_alike = |last: &&mut PartialJson| {
        last.kind() == more_kind && last.get("mime_type") == field(more, &["mime_type"])
    };
    let has_room = !is_full(content.len(), || more_kind == "text");
    match (content.last_mut().filter(is_alike), field(more, &["text"]), field(more, &["data"])) {
        (Some(last), Some(text), _) => last.at("text").append(text),
        (Some(last), _, Some(data)) if more_kind == "audio" => last.at("data").append_base64(data),
        _ if has_room => {
            let fields = given(more).map(|(name, value)| (name, PartialJson::of(value)));
            content.push(fields.fold(PartialJson::Absent, |all, (name, value)| all.with(&name, value)));
        }
        _ => {}
    }
}
