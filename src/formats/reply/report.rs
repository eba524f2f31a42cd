//! What happened to a response, in the same fields for all formats: why it ended, its model, usage and
//! sources, and its error. Messages have it as `metadata.reply`.
//!
//! Every field is bounded, so that a report stays below 64 KiB whatever a stream sends.

use serde::Serialize;
use serde_json::value::RawValue;

use super::draft::{field, given, kind};
use super::sources::Sources;
use crate::json::check::check_json;
use crate::json::fields::{content, inner, is_object, is_spelling, scalar};
use crate::json::{Field, integer, items};

/// The field of a message's metadata that has the report.
pub(crate) const REPORT: &str = "reply";

/// Longer names, codes and titles are shortened.
pub(super) const NAME_BYTES_MAX: usize = 200;
const ERROR_BYTES_MAX: usize = 1 << 10;
/// A larger object of a provider is left out.
const OBJECT_BYTES_MAX: usize = 4 << 10;
/// How many objects an error may be wrapped in.
const WRAPPERS_MAX: usize = 4;

/// Where usage objects have these counts.
const CACHE_READS: [&str; 7] = [
    "prompt_tokens_details.cached_tokens",
    "input_tokens_details.cached_tokens",
    "prompt_cache_hit_tokens",
    "cache_read_input_tokens",
    "cached_tokens",
    "cachedContentTokenCount",
    "total_cached_tokens",
];
const CACHE_WRITES: [&str; 2] =
    ["prompt_tokens_details.cache_write_tokens", "input_tokens_details.cache_write_tokens"];
const REASONING: [&str; 6] = [
    "completion_tokens_details.reasoning_tokens",
    "output_tokens_details.reasoning_tokens",
    "output_tokens_details.thinking_tokens",
    "output_token_details.reasoning",
    "details.reasoning_tokens",
    "reasoning_tokens",
];

/// Whether a field of a message's metadata is a report, and not an application's own field of that name.
pub(crate) fn is_report(metadata: &Field<'_>) -> bool {
    metadata.name == REPORT && field(metadata.value, &["finish_reason"]).is_some()
}

/// Why a response ended.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Finish {
    #[default]
    Stop,
    ToolCalls,
    Length,
    ContentFilter,
    Error,
    Interrupted,
    Other,
}

impl Finish {
    /// Parses any provider's finish reason, given as JSON. Gateways pass on other providers' values, so one
    /// table serves all formats.
    pub(crate) fn of(reason: &str) -> Finish {
        match &*inner(reason).to_ascii_lowercase().replace('-', "_") {
            "stop" | "end_turn" | "stop_sequence" | "completed" | "eos" | "eos_token" => Finish::Stop,
            "tool_calls" | "tool_call" | "tool_use" | "function_call" => Finish::ToolCalls,
            "length" | "model_length" | "max_tokens" | "max_output_tokens" => Finish::Length,
            "model_context_window_exceeded" | "continuation" => Finish::Length,
            "content_filter" | "content_filtered" | "guardrail_intervened" | "refusal" | "sensitive" => {
                Finish::ContentFilter
            }
            "safety" | "recitation" | "blocklist" | "prohibited_content" | "spii" | "model_armor" => {
                Finish::ContentFilter
            }
            "image_safety" | "image_recitation" | "image_prohibited_content" => Finish::ContentFilter,
            "error" | "failed" | "server_timeout" | "network_error" | "insufficient_system_resource" => {
                Finish::Error
            }
            "unexpected_tool_call" | "too_many_tool_calls" | "schema_enforcement_failed" => Finish::Error,
            other if other.starts_with("malformed_") => Finish::Error,
            _ => Finish::Other,
        }
    }

    /// Whether the model ended its output by itself.
    pub(crate) fn is_natural(self) -> bool {
        matches!(self, Finish::Stop | Finish::ToolCalls)
    }

    /// Whether a call at the very end of a response was finished, given that its input is valid JSON.
    ///
    /// Valid JSON alone proves nothing. A provider that truncates a call may close its brackets, and an input
    /// that is truncated before its first byte reads as `{}`.
    pub(crate) fn confirms_last_call(self, has_input: bool) -> bool {
        match self {
            Finish::Stop | Finish::ToolCalls => true,
            Finish::Interrupted | Finish::Other => has_input,
            Finish::Length | Finish::ContentFilter | Finish::Error => false,
        }
    }
}

#[derive(Clone, Default, Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) finish_reason: Finish,
    #[serde(skip_serializing_if = "Option::is_none")]
    provider_finish_reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    provider_finish_details: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) usage: Option<Usage>,
    #[serde(skip_serializing_if = "Sources::is_empty")]
    pub(crate) sources: Sources,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<Failure>,
}

impl Report {
    /// The report of a response whose provider has reported nothing yet.
    pub(super) fn new(is_interrupted: bool) -> Report {
        let finish_reason = if is_interrupted { Finish::Interrupted } else { Finish::Stop };
        Report { finish_reason, ..Report::default() }
    }

    /// Takes the provider's finish reason, as JSON.
    pub(crate) fn set_reason(&mut self, reason: Option<&str>) {
        if let Some((json, name)) = reason.and_then(|json| Some((json, shortened(json, NAME_BYTES_MAX)?))) {
            self.finish_reason = Finish::of(json);
            self.provider_finish_reason = Some(name);
        }
    }

    /// Takes the object in which the provider explains its finish reason. A refusal may leave no message that
    /// could hold it.
    pub(crate) fn set_details(&mut self, details: Option<&str>) {
        self.provider_finish_details = details.and_then(provider_object);
    }

    /// Takes the name of the model, as JSON.
    pub(crate) fn set_model(&mut self, model: Option<&str>) {
        self.model = model.and_then(|json| shortened(json, NAME_BYTES_MAX)).or(self.model.take());
    }

    /// Adds the report of the reply's next response. Usage and sources accumulate, and the other fields take
    /// the later response's values.
    pub(super) fn add(&mut self, next: &Report) {
        self.finish_reason = next.finish_reason;
        self.provider_finish_reason.clone_from(&next.provider_finish_reason);
        self.provider_finish_details.clone_from(&next.provider_finish_details);
        self.error.clone_from(&next.error);
        self.model = next.model.clone().or(self.model.take());
        self.usage = match (self.usage.take(), &next.usage) {
            (Some(sum), Some(more)) => Some(sum.plus(more)),
            (sum, more) => sum.or_else(|| more.clone()),
        };
        self.sources.append(&next.sources);
    }

    /// Leaves out what may be large, to make room for the message.
    pub(super) fn abridge(&mut self) {
        self.sources = Sources::default();
        self.provider_finish_details = None;
        self.usage.iter_mut().for_each(|usage| usage.provider = None);
    }

    /// The report as JSON. An error or an interruption overrides what the provider gave as the reason.
    pub(super) fn to_json(&self, is_interrupted: bool) -> String {
        let mut report = self.clone();
        match self.finish_reason {
            Finish::Error => _ = report.error.get_or_insert_with(Failure::unexplained),
            Finish::ContentFilter if self.error.is_some() => {}
            _ if self.error.is_some() => report.finish_reason = Finish::Error,
            _ if is_interrupted => report.finish_reason = Finish::Interrupted,
            _ => {}
        }
        serde_json::to_string(&report).expect("a report has only strings as keys")
    }
}

/// Token counts. One that the provider did not report is absent.
#[derive(Clone, Default, Debug, Serialize)]
pub(crate) struct Usage {
    /// All input, including what was read from a cache or written to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) input_tokens: Option<u64>,
    /// All output, including reasoning.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) output_tokens: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cache_read_tokens: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cache_write_tokens: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reasoning_tokens: Option<u64>,
    /// The provider's original usage object. `None` in a sum of several usages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) provider: Option<Box<RawValue>>,
}

impl Usage {
    /// Reads the usage object of a provider, and keeps it.
    pub(crate) fn read(json: &str) -> Usage {
        let provider = provider_object(json);
        // Claude's compaction is billed, but is not in the totals.
        let iterations = items(field(json, &["iterations"]).unwrap_or_default());
        let compactions = iterations.filter(|it| kind(it) == "compaction").map(Usage::counts);
        Usage { provider, ..compactions.fold(Usage::counts(json), |sum, more| sum.plus(&more)) }
    }

    /// Reads the counts of any provider or framework. Gateways mix their names, so there is one reader.
    pub(crate) fn counts(json: &str) -> Usage {
        let first = |paths: &[&str]| paths.iter().find_map(|path| count(json, path));
        let prompt = first(&["prompt_tokens"]);
        let thoughts = first(&["thoughtsTokenCount", "total_thought_tokens"]);
        let visible = first(&["candidatesTokenCount", "total_output_tokens"]);
        let of_tools = first(&["toolUsePromptTokenCount", "total_tool_use_tokens"]);
        // Anthropic and Bedrock report cached tokens separately from the other input, under these names.
        let read = first(&["cache_read_input_tokens"]);
        let written = first(&["cache_creation_input_tokens", "cacheWriteInputTokens"]);
        let input = first(&["input_tokens", "inputTokens.total", "request_tokens"])
            .or_else(|| first(&["promptTokenCount", "total_input_tokens"]));
        let output = first(&["output_tokens", "completion_tokens", "outputTokens.total", "response_tokens"]);
        // xAI and Google count reasoning only in the total.
        let rest = prompt.and_then(|prompt| first(&["total_tokens"])?.checked_sub(prompt));
        Usage {
            input_tokens: prompt.or_else(|| sum([input, read, written, of_tools])),
            output_tokens: output.max(rest).or_else(|| sum([visible, thoughts])),
            cache_read_tokens: first(&CACHE_READS),
            cache_write_tokens: first(&CACHE_WRITES).or(written),
            reasoning_tokens: first(&REASONING).or(thoughts),
            provider: None,
        }
    }

    fn plus(&self, other: &Usage) -> Usage {
        Usage {
            input_tokens: sum([self.input_tokens, other.input_tokens]),
            output_tokens: sum([self.output_tokens, other.output_tokens]),
            cache_read_tokens: sum([self.cache_read_tokens, other.cache_read_tokens]),
            cache_write_tokens: sum([self.cache_write_tokens, other.cache_write_tokens]),
            reasoning_tokens: sum([self.reasoning_tokens, other.reasoning_tokens]),
            provider: None,
        }
    }
}

/// An object of the provider, as a report keeps it. `None` if it is too large or invalid.
fn provider_object(json: &str) -> Option<Box<RawValue>> {
    let fits = json.len() <= OBJECT_BYTES_MAX && is_object(json) && check_json(json.as_bytes(), 0).is_ok();
    // Remove line breaks, because a reply's outcome, which includes its report, is sent on one line.
    fits.then(|| RawValue::from_string(json.replace(['\r', '\n'], " ")).ok()).flatten()
}

/// The number at a path such as `details.cached_tokens`, in either of Google's spellings.
pub(crate) fn count(json: &str, path: &str) -> Option<u64> {
    let step = |json, name| given(json).find(|(field, _)| is_spelling(field, name)).map(|(_, value)| value);
    path.split('.').try_fold(json, step).and_then(integer)
}

/// The sum of the counts that are known. `None` if none is.
fn sum(counts: impl IntoIterator<Item = Option<u64>>) -> Option<u64> {
    counts.into_iter().flatten().reduce(u64::saturating_add)
}

/// Why a reply failed.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Failure {
    message: String,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<String>,
}

impl Failure {
    /// A failure that the server has found itself.
    pub(super) fn new(kind: &str, message: &str) -> Failure {
        Failure { message: within(message, ERROR_BYTES_MAX), kind: Some(kind.to_owned()), code: None }
    }

    pub(super) fn unexplained() -> Failure {
        Failure { message: "The model call failed without a message.".to_owned(), kind: None, code: None }
    }

    /// Parses an error: a string, an error object of any provider, or a chunk that contains one. `None` if it
    /// has no message, type or code.
    pub(crate) fn read(json: &str) -> Option<Failure> {
        let mut error = items(json).next().unwrap_or(json);
        let mut exception = None;
        for _ in 0..WRAPPERS_MAX {
            let wrapped = |names: &dyn Fn(&str) -> bool| {
                given(error).find(|(name, value)| names(name) && value.starts_with(['{', '[']))
            };
            let is_wrapper = |name: &str| {
                ["response", "choices", "promptFeedback"].iter().any(|known| is_spelling(name, known))
                    || name.ends_with("Exception")
            };
            let found = wrapped(&|name| name == "error").or_else(|| wrapped(&is_wrapper));
            let Some((name, value)) = found else { break };
            exception = name.ends_with("Exception").then(|| within(&name, NAME_BYTES_MAX));
            error = items(value).next().unwrap_or(value);
        }
        let values = |names: &'static [&str]| {
            names.iter().filter_map(|name| Some(given(error).find(|(field, _)| is_spelling(field, name))?.1))
        };
        let message = values(&["message", "errorText", "blockReasonMessage", "detail", "error"])
            .chain([error])
            .find_map(|json| shortened(json, ERROR_BYTES_MAX));
        // These values are types of chunks, and say nothing about the error.
        let is_vague = |kind: &str| {
            ["error", "failed", "finish"].iter().any(|end| inner(kind).rsplit('.').next() == Some(end))
        };
        let kinds = values(&["type", "status", "blockReason"]).filter(|kind| !is_vague(kind));
        let kind = kinds.filter_map(|json| shortened(json, NAME_BYTES_MAX)).next().or(exception);
        let code = values(&["code"]).find_map(scalar).map(|code| within(&code, NAME_BYTES_MAX));
        let message = message.or_else(|| kind.clone()).or_else(|| code.clone())?;
        Some(Failure { message, kind, code })
    }

    /// Reads what a writer reported. An object of an unknown shape becomes the message.
    pub(super) fn reported(json: &str) -> Failure {
        Failure::read(json).unwrap_or_else(|| match given(json).next() {
            Some(_) => Failure { message: within(json, ERROR_BYTES_MAX), kind: None, code: None },
            None => Failure::unexplained(),
        })
    }
}

/// The beginning of a JSON string's content. `None` if it is empty, or no string.
pub(super) fn shortened(json: &str, bytes_max: usize) -> Option<String> {
    content(json).filter(|text| !text.is_empty()).map(|text| within(&text, bytes_max))
}

fn within(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].to_owned()
}
