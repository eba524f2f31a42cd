//! Turns the chunks of a reply into messages that can be appended, and into its report.

use std::collections::BTreeSet;
use std::slice;

use serde::de::IgnoredAny;

use super::cut::{cut, has_too_many_parts, prune, says_something};
use super::draft::{PARTS_MAX, PartialJson};
use super::report::{Failure, Finish, REPORT, Report, is_report};
use super::{Attempts, Progress, ReplyFormat, Signal};
use crate::Format;
use crate::intake::Message;
use crate::json::check::check_json;
use crate::json::fields::literal;
use crate::json::fields_of;
use crate::providers::{Response, continued_message, surviving_chunks};
use crate::request::out::Out;
use crate::stored::step::MODEL_OUTPUT;
use fastpaca_conversation::{MAX_PARTS, ToolRef};

const AI_SDK: ReplyFormat = ReplyFormat::Of(Format::AiSdk);

/// How a reply becomes messages.
///
/// A tool call is kept only if the provider finished it. An interrupted response also loses unsigned
/// reasoning that led to no call, since providers reject it.
#[derive(Clone, Copy, Debug)]
pub struct Assembly<'a> {
    pub format: ReplyFormat,
    /// The reply's id, for a message of the AI SDK whose stream names none.
    pub id: &'a str,
    /// The reply's status, unless that is `completed`. It becomes `metadata.interrupted`.
    pub interrupted: Option<&'a str>,
    /// A JSON object for each message. Its fields take precedence over those from the stream.
    pub metadata: Option<&'a str>,
    /// The stored form of the message that the reply continues, which the reply's first chunks rebuild. The
    /// assembled result either contains that whole message, or is empty.
    pub continued: Option<&'a str>,
    /// The maximum size of all messages together, in their stored form.
    pub max_bytes: usize,
    /// The maximum number of messages. Each response of the model becomes one message, or one per item or
    /// step.
    pub max_messages: usize,
}

/// What a reply adds up to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assembled {
    /// The messages, as a client would append them in [`ReplyFormat::of_messages`]. Empty if nothing is left.
    pub messages: Vec<String>,
    /// The state of the last response. Unless it is complete, the reply was assembled as interrupted, by
    /// default with the status `failed`.
    pub progress: Progress,
    /// Whether the messages were cut to fit. Their `metadata.interrupted` is then `too_large`.
    pub is_cut: bool,
    /// A JSON object of less than 64 KiB that sums up the reports of all responses.
    pub report: String,
}

/// What one response adds up to.
struct Output {
    drafts: Vec<PartialJson>,
    report: Report,
    /// The receipt of the response's request, as a JSON string.
    receipt: Option<String>,
    /// Whether this is the reply's last response, the only one that can have been interrupted.
    is_last: bool,
}

/// Why drafts do not become messages.
enum Unfit {
    /// The drafts are not valid messages of their format. Holds the reason.
    Invalid(String),
    /// Nothing is left of the drafts after cutting them to the size limit.
    TooLarge,
}

impl Assembly<'_> {
    /// Assembles a reply. The cost is linear in the size of its chunks.
    pub fn of<'c>(&self, chunks: impl IntoIterator<Item = &'c str>) -> Assembled {
        let chunks = self.known(chunks);
        let (responses, progress) = self.responses(&chunks, false);
        self.of_responses(&chunks, &responses, progress)
    }

    /// Assembles what a new attempt would keep of a reply whose writer is lost: the finished responses, and
    /// the calls of the AI SDK whose tool may have run.
    pub fn of_finished<'c>(&self, chunks: impl IntoIterator<Item = &'c str>) -> Assembled {
        let restart = Signal::Restart.to_chunk();
        let mut chunks: Vec<&str> = self.known(chunks);
        chunks.push(&restart);
        let (responses, _) = self.responses(&chunks, true);
        self.of_responses(&chunks, &responses, Progress::Complete)
    }

    /// Whether the last response has its last chunk. Never for `text` and `json`, which have no such chunk.
    pub fn is_complete<'c>(&self, chunks: impl IntoIterator<Item = &'c str>) -> bool {
        self.format.of_messages().is_some()
            && self.responses(&self.known(chunks), false).1 == Progress::Complete
    }

    fn known<'c>(&self, chunks: impl IntoIterator<Item = &'c str>) -> Vec<&'c str> {
        let is_known = |chunk: &&str| self.format.accepts(chunk) || Signal::parse(chunk).is_some();
        chunks.into_iter().map(str::trim_ascii).filter(is_known).collect()
    }

    fn of_responses(&self, chunks: &[&str], responses: &[Vec<&str>], mut progress: Progress) -> Assembled {
        let continued = if self.format == AI_SDK { self.continued.and_then(continued_message) } else { None };
        let stored = continued.as_deref().unwrap_or_default();

        let mut outputs = Vec::new();
        let mut total = Report::default();
        let mut invalid = None;
        let mut count = 0;
        let mut unread = chunks.iter();
        for (at, chunks) in responses.iter().enumerate() {
            let receipt = chunks.iter().find(|chunk| self.format.is_output(chunk));
            let receipt = receipt.and_then(|first| receipt_before(first, &mut unread));
            let is_last = at + 1 == responses.len();
            let is_interrupted = is_last && progress != Progress::Complete;
            let (drafts, report) = self.assemble(&Response { chunks, is_interrupted, stored }, &mut invalid);
            total.add(&report);
            if !drafts.is_empty() && count < PARTS_MAX {
                count += drafts.len();
                outputs.push(Output { drafts, report, receipt, is_last });
            }
        }
        let failure = self.failure(chunks, responses.last().map_or(&[], Vec::as_slice), progress);
        if let Some(failure) = failure.or(invalid.as_deref().map(invalid_message)) {
            let last = outputs.iter_mut().filter(|output| output.is_last).map(|output| &mut output.report);
            last.chain([&mut total]).for_each(|report| report.error = Some(failure.clone()));
        }
        if invalid.is_some() {
            progress = Progress::Failed;
        }

        let ended = |progress| {
            let interrupted = self.interrupted.or((progress != Progress::Complete).then_some("failed"));
            Assembly { interrupted, ..*self }
        };
        let fitted = ended(progress).fitted(outputs, stored, false).or_else(|unfit| {
            if let Unfit::Invalid(why) = &unfit {
                progress = Progress::Failed;
                total.error.get_or_insert_with(|| invalid_message(why));
            }
            // Do not fall back to the text alone, which would replace the continued message and lose its
            // other parts.
            if continued.is_some() {
                return Err(unfit);
            }
            let drafts = vec![self.text_alone(responses.iter().flatten().copied())];
            let output = Output { drafts, report: total.clone(), receipt: None, is_last: true };
            ended(progress).fitted(vec![output], "", matches!(unfit, Unfit::TooLarge))
        });
        let (messages, is_cut) =
            fitted.unwrap_or_else(|unfit| (Vec::new(), matches!(unfit, Unfit::TooLarge)));
        let report = total.to_json(is_cut || self.interrupted.is_some());
        Assembled { messages, progress, is_cut, report }
    }

    /// Returns the chunks of each response, without signals and replaced attempts, and the last response's
    /// progress. With `is_lost`, the last chunk is a restart that stands for another worker.
    fn responses<'c>(&self, chunks: &[&'c str], is_lost: bool) -> (Vec<Vec<&'c str>>, Progress) {
        let mut attempts = Attempts::new(self.format);
        let mut responses = Vec::new();
        let mut current = Vec::new();
        let mut begin = 0;
        for (chunk, number) in chunks.iter().zip(0..) {
            let Some(replaced) = attempts.boundary(number, chunk) else { continue };
            let replaced = replaced.start as usize..replaced.end as usize;
            current.extend(&chunks[begin..replaced.start]);
            begin = replaced.end;
            if self.format == AI_SDK {
                // All calls of the model are steps of one message.
                let keeps_started = is_lost && number + 1 == chunks.len() as u64;
                current.extend(surviving_chunks(&chunks[replaced], keeps_started));
            } else if !current.is_empty() {
                responses.push(std::mem::take(&mut current));
            }
        }
        current.extend(&chunks[begin..]);
        responses.push(current);
        responses.iter_mut().for_each(|chunks| chunks.retain(|chunk| Signal::parse(chunk).is_none()));
        (responses, attempts.progress())
    }

    /// The messages and the report of a response. If an invalid part is left out, `invalid` gets the reason.
    fn assemble(&self, response: &Response<'_>, invalid: &mut Option<String>) -> (Vec<PartialJson>, Report) {
        let mut report = Report::new(response.is_interrupted);
        let drafts = match self.format.of_messages() {
            Some(format) => (format.provider().stream.assemble)(response, &mut report),
            None => vec![self.text_alone(response.chunks.iter().copied())],
        };
        let mut kept = Vec::new();
        let mut waiting = BTreeSet::new();
        for mut draft in drafts {
            if !says_something(&mut draft) {
                continue;
            }
            let mut json = well_formed_json(&draft);
            match self.read(&json) {
                Ok(message) => track_calls(&message, &mut waiting),
                Err(_) => {
                    let why = prune(&mut draft, response.stored, |probe| {
                        self.read(&well_formed_json(probe)).map(drop)
                    });
                    *invalid = invalid.take().or(why);
                    json = well_formed_json(&draft);
                }
            }
            report.sources.add_message(&json);
            // As text, a message takes far less memory.
            kept.extend((!draft.is_absent()).then_some(PartialJson::Json(json)));
        }
        // Gemini and OpenAI Responses have no separate finish reason for tool calls.
        if report.finish_reason == Finish::Stop && !waiting.is_empty() {
            report.finish_reason = Finish::ToolCalls;
        }
        (kept, report)
    }

    /// Why the reply failed, if it did. What its writer reported takes precedence over the stream.
    fn failure(&self, chunks: &[&str], last_response: &[&str], progress: Progress) -> Option<Failure> {
        let has_failed = self.interrupted == Some("failed");
        let reported = |chunk: &&str| match Signal::parse(chunk)? {
            Signal::Error(json) => Some(Failure::reported(json)),
            Signal::Restart | Signal::Done | Signal::Receipt(_) => None,
        };
        let streamed = || {
            let mut errors = last_response.iter().copied().filter(|chunk| self.format.is_error(chunk));
            errors.find_map(Failure::read).unwrap_or_else(Failure::unexplained)
        };
        Some(match progress {
            Progress::Failed => chunks.iter().rev().find_map(reported).unwrap_or_else(streamed),
            Progress::Unfinished if has_failed || self.interrupted.is_none() => {
                Failure::new("incomplete_stream", "The stream ended before its last chunk.")
            }
            Progress::Complete if has_failed => Failure::unexplained(),
            Progress::Unfinished | Progress::Complete => return None,
        })
    }

    /// A message of the assistant that has only the text of these chunks.
    fn text_alone<'c>(&self, chunks: impl Iterator<Item = &'c str>) -> PartialJson {
        let mut text = PartialJson::of(r#""""#);
        chunks.filter_map(|chunk| self.format.text_delta(chunk)).for_each(|piece| text.append(&piece));
        PartialJson::Json(match self.format.of_messages() {
            Some(Format::Gemini) => format!(r#"{{"role":"model","parts":[{{"text":{text}}}]}}"#),
            Some(Format::GeminiInteractions) => {
                format!(r#"{{"type":"model_output","content":[{{"type":"text","text":{text}}}]}}"#)
            }
            Some(Format::Bedrock) => format!(r#"{{"role":"assistant","content":[{{"text":{text}}}]}}"#),
            Some(Format::AiSdk) => {
                format!(r#"{{"role":"assistant","parts":[{{"type":"text","text":{text}}}]}}"#)
            }
            _ => format!(r#"{{"role":"assistant","content":{text}}}"#),
        })
    }

    /// The messages within the limits, and whether they had to be cut. `stored` is the continued message.
    fn fitted(
        &self,
        mut outputs: Vec<Output>,
        stored: &str,
        mut is_cut: bool,
    ) -> Result<(Vec<String>, bool), Unfit> {
        let count = drop_empty(&mut outputs);
        if count > self.max_messages || drafts_of(&mut outputs).into_iter().any(has_too_many_parts) {
            let most = if count > 1 { self.max_messages.min(MAX_PARTS) } else { MAX_PARTS };
            cut(&mut drafts_of(&mut outputs), stored, most, |_| 1);
            is_cut = true;
        }
        let mut room = None;
        let mut is_abridged = false;
        while drop_empty(&mut outputs) > 0 || !is_cut {
            let messages: Vec<String> =
                outputs.iter().flat_map(|output| self.written(output, is_cut)).collect();
            let bytes = messages.iter().map(|message| self.read(message).map(|message| message.body_bytes()));
            let bytes = bytes.sum::<Result<usize, String>>().map_err(Unfit::Invalid)?;
            if bytes <= self.max_bytes {
                return Ok((messages, is_cut));
            } else if room == Some(0) {
                break;
            } else if !is_abridged {
                outputs.iter_mut().for_each(|output| output.report.abridge());
                is_abridged = true;
                continue;
            }
            // The stored form adds an overhead that is known only after writing, so shrink the room in
            // proportion.
            let shrunk =
                |room: usize| (room as u64 * self.max_bytes as u64 / bytes as u64 * 63 / 64) as usize;
            let room = room.insert(room.map_or(self.max_bytes, shrunk));
            if !cut(&mut drafts_of(&mut outputs), stored, *room, |part| part.to_string().len()) {
                // Only the continued message is left, so less room would change nothing.
                *room = 0;
            }
            is_cut = true;
        }
        Err(Unfit::TooLarge)
    }

    /// The position of the message that gets a response's report, which is usually the last one. But Google
    /// may list its searches after the answer, and the view `text` hides those steps with their metadata.
    fn position_of_report(&self, drafts: &[PartialJson]) -> usize {
        let has_steps = self.format == ReplyFormat::Of(Format::GeminiInteractions);
        let is_answer = |draft: &PartialJson| matches!(draft.kind(), MODEL_OUTPUT | "function_call");
        let answer = drafts.iter().rposition(|draft| has_steps && is_answer(draft));
        answer.unwrap_or(drafts.len().saturating_sub(1))
    }

    /// The messages of a response with their metadata. One of them has the report.
    fn written(&self, output: &Output, is_cut: bool) -> Vec<String> {
        let status = if is_cut { Some("too_large") } else { self.interrupted };
        let report_at = self.position_of_report(&output.drafts);
        let write = |(at, draft): (usize, &PartialJson)| {
            let mut message = draft.clone();
            if self.format == AI_SDK && !message.has("id") {
                message.set("id", &literal(self.id));
            }
            let is_taken = fields_of(message.get("metadata").unwrap_or_default())
                .any(|field| field.name == REPORT && !is_report(&field))
                || fields_of(self.metadata.unwrap_or_default()).any(|field| field.name == REPORT);
            for field in fields_of(self.metadata.unwrap_or_default()) {
                message.at("metadata").set(&field.name, field.value);
            }
            if let Some(receipt) = &output.receipt {
                message.at("metadata").at("window").set("receipt", receipt);
            }
            if let Some(status) = status {
                message.at("metadata").set("interrupted", &literal(status));
            }
            if at == report_at && !is_taken {
                let is_interrupted = is_cut || output.is_last && status.is_some();
                message.at("metadata").set(REPORT, &output.report.to_json(is_interrupted));
            }
            well_formed_json(&message)
        };
        output.drafts.iter().enumerate().map(write).collect()
    }

    /// Reads a message as an append would. The error says why that would be rejected.
    fn read<'m>(&self, message: &'m str) -> Result<Message<'m>, String> {
        check_json(message.as_bytes(), 0).map_err(|fault| fault.to_string())?;
        serde_json::from_str::<IgnoredAny>(message).map_err(|error| error.to_string())?;
        Message::read(message, self.format.of_messages()).map_err(|rejected| format!("message{rejected}"))
    }
}

/// Reads chunks up to the `first` one of a response, and returns the last receipt among them.
fn receipt_before(first: &str, unread: &mut slice::Iter<'_, &str>) -> Option<String> {
    let before = unread.take_while(|chunk| !std::ptr::eq(**chunk, first));
    let receipts = before.filter_map(|chunk| match Signal::parse(chunk)? {
        Signal::Receipt(json) => Some(json),
        _ => None,
    });
    receipts.last().map(str::to_owned)
}

fn invalid_message(why: &str) -> Failure {
    Failure::new("invalid_message", &format!("Invalid output was left out: {why}"))
}

/// Adds the calls of a message to those that are `waiting` for a result, and removes those that it resolves.
fn track_calls(message: &Message<'_>, waiting: &mut BTreeSet<Option<u64>>) {
    for part in &message.parts {
        match part.facts.tool {
            ToolRef::Call(id) => _ = waiting.insert(id),
            ToolRef::Result(id) => _ = waiting.remove(&id),
            ToolRef::None | ToolRef::Exchange(_) => {}
        }
    }
}

/// The JSON of a message, with lone surrogates replaced: a stream may break off within a surrogate pair.
fn well_formed_json(message: &PartialJson) -> String {
    let mut json = Out::appending_to(message.to_string().into_bytes());
    json.replace_lone_surrogates(0);
    json.split_off(0)
}

fn drafts_of(outputs: &mut [Output]) -> Vec<&mut PartialJson> {
    outputs.iter_mut().flat_map(|output| &mut output.drafts).collect()
}

/// Removes the messages that say nothing, and returns how many are left.
fn drop_empty(outputs: &mut [Output]) -> usize {
    outputs.iter_mut().for_each(|output| output.drafts.retain_mut(says_something));
    outputs.iter().map(|output| output.drafts.len()).sum()
}
