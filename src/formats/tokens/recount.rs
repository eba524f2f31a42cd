//! Counts the newest messages of a request as its provider frames them.
//!
//! A stored count must be valid at any position in a request. Here the position is known, which determines
//! the reasoning that the model is shown again. The messages are read as for a request, so content that a
//! request omits is not counted.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde_json::Value;

use super::framing::{Family, Reasoning};
use super::search_widget::without_widget;
use super::visible::{Visible, take_binaries};
use super::{CITATIONS_TOKENS, Estimator, billed_input};
use crate::Format;
use crate::json::fields::{content, inner, literal};
use crate::json::{fields_of, strings};
use crate::others::Reference;
use crate::reply::draft::field;
use crate::reply::report::Usage;
use crate::request::Shown;
use crate::request::block::{Block, Call, Input, MessagePart, Output, Thought};
use crate::request::read::{Content, Reader, Speaker};
use crate::stored::bare;
use crate::stored::callers::Caller;
use crate::stored::shape::Shape;
use crate::stored::{Stored, kind};

/// Types of parts that load a deferred tool.
const LOADERS: [&str; 3] = ["tool_reference", "tool_search_output", "additional_tools"];
/// The tokens assumed for each loaded tool. OpenAI introduces the tool, and Claude adds its definition, which
/// is unknown here.
const LOADED_TOOL_TOKENS: u64 = 60;

/// The tokens of one or more messages.
#[derive(Clone, Copy, Default)]
struct Tally {
    /// The tokens that the model wrote, other than reasoning. The billed output can replace this count.
    written: u64,
    /// `None` if the request has none of the model's reasoning.
    reasoning: Option<u64>,
    other: u64,
    calls: u64,
    /// Whether its results are shown as JSON strings.
    quotes_results: bool,
}

/// The content of a stored message that a request contains.
struct Message<'a> {
    body: &'a str,
    speaker: Speaker,
    fields: Cow<'a, str>,
    parts: Vec<MessagePart<'a>>,
}

impl<'a> Message<'a> {
    /// Reads a stored message for `format`, or for the message's own format if that is `None`.
    fn read(body: &'a str, format: Option<Format>) -> Option<Message<'a>> {
        let own = || Stored::read(body).and_then(|stored| stored.sent_format.or(Shape::of(&stored).only()));
        let mut reader =
            Reader::new(format.or_else(own).unwrap_or(Format::OpenaiChat).into(), 0).with_times(true);
        let (message, content) = reader.next(&Shown { seq: 1, to_seq: None, body: body.as_bytes() }).ok()?;
        let parts = match content {
            Content::Text(text) => vec![MessagePart::made(Block::Text(String::from_utf8_lossy(text)))],
            Content::Pieces(parts) => parts,
        };
        Some(Message { body, speaker: message.speaker, fields: message.fields, parts })
    }

    fn has_result(&self) -> bool {
        self.parts.iter().any(|part| matches!(part.block, Block::ToolResult(_)))
    }
}

impl Estimator {
    /// What these consecutive stored messages add to the input of a request that ends with them. With
    /// `follows_billed`, they begin with a billed reply, and the result is what is added to its billed input.
    pub fn recount(&self, messages: &[&str], follows_billed: bool, format: Option<Format>) -> u64 {
        let mut messages: Vec<_> = messages.iter().filter_map(|body| Message::read(body, format)).collect();
        drop_results_for_code(&mut messages);
        let is_billed = |message: &&Message<'_>| follows_billed && message.speaker == Speaker::Assistant;
        let reply = || messages.iter().take_while(is_billed).map(|message| message.body);
        let usages = reply()
            .filter_map(Stored::read)
            .map(|it| billed_input::usage(it.metadata, it.extra_fields.into_iter()));
        let usage = usages.flatten().last().unwrap_or_default();
        let mut estimator = *self;
        if is_of_vertex(usage) {
            estimator.model.framing = self.model.framing.on_vertex();
        }
        estimator.request(&messages, Usage::counts(usage), reply().map(str::len).sum())
    }

    /// `usage` and `reply_bytes` are those of the reply with which the messages begin.
    fn request(&self, messages: &[Message<'_>], mut usage: Usage, reply_bytes: usize) -> u64 {
        let framing = &self.model.framing;
        let is_gpt = matches!(framing.family, Family::Gpt { .. });
        // A reply may have several items. A user text after results begins a new turn only with OpenAI.
        let runs = messages.chunk_by(|one, next| match (one.speaker, next.speaker) {
            (Speaker::Assistant, other) | (other, Speaker::Assistant) => other == Speaker::Assistant,
            _ => !is_gpt,
        });
        let begins_turn = |run: &[Message<'_>]| {
            run.iter().any(|it| it.speaker == Speaker::User) && !run.iter().any(Message::has_result)
        };
        let turn = runs.clone().enumerate().filter(|(_, run)| begins_turn(run)).last().map(|(at, _)| at);
        let mut quotes_results = false;
        let tokens = |(at, run): (usize, &[Message<'_>])| {
            let mut tally = Tally { quotes_results, ..Tally::default() };
            run.iter().for_each(|message| self.add(message, &mut tally));
            if run[0].speaker == Speaker::Assistant {
                quotes_results = framing.quotes_parallel && tally.calls > 1;
            }
            let is_shown = match framing.reasoning {
                Reasoning::None => false,
                Reasoning::OfTurn => Some(at) > turn,
                Reasoning::All => true,
            };
            let parallel = if tally.calls > 1 { tally.calls * framing.parallel } else { 0 };
            self.output(&tally, is_shown, &std::mem::take(&mut usage), reply_bytes) + parallel + tally.other
        };
        runs.enumerate().map(tokens).sum()
    }

    /// What the model's output costs as input: what was billed for it, where that is more exact than a count.
    fn output(&self, tally: &Tally, is_shown: bool, usage: &Usage, reply_bytes: usize) -> u64 {
        let framing = &self.model.framing;
        let shown = if is_shown { tally.reasoning } else { None };
        let without_reasoning =
            usage.output_tokens.map(|all| all.saturating_sub(usage.reasoning_tokens.unwrap_or(0)));
        let billed = match framing.family {
            // Only Gemini does not bill the delimiter of a reply as output.
            Family::Gemini { .. } => shown
                .and(usage.output_tokens)
                .or(without_reasoning)
                .map(|it| it.saturating_add(framing.reply)),
            _ if shown.is_some() => usage.output_tokens,
            // Use the count for GPT: its text is counted exactly, and it reports reasoning only in steps of
            // 64.
            Family::Gpt { .. } => None,
            _ => without_reasoning.filter(|_| tally.reasoning.is_none() || usage.reasoning_tokens.is_some()),
        };
        // Bound the billed output, since the reply may have been cut, or its usage may be wrong. Even
        // encrypted reasoning takes at least a byte per token.
        let most = tally.written * 2 + shown.map_or(0, |_| reply_bytes as u64);
        billed.map_or(tally.written + shown.unwrap_or(0), |tokens| tokens.clamp(tally.written * 3 / 4, most))
    }

    fn add(&self, Message { speaker, fields, parts, .. }: &Message<'_>, tally: &mut Tally) {
        let framing = &self.model.framing;
        let mut visible_tokens = None;
        for part in parts {
            match &part.block {
                Block::Call(call) => self.add_call(call, &part.raw, tally),
                Block::ToolResult(result) => {
                    tally.other += framing.result + self.result(&result.output, tally.quotes_results)
                }
                Block::Thought(Thought::Lost) | Block::Step | Block::Steering | Block::Removed => {}
                // Gemini reads the summary of its thoughts like any text.
                Block::Thought(_) if matches!(framing.family, Family::Gemini { .. }) => {
                    let summary = if framing.bills_words { None } else { field(&part.raw, &["text"]) };
                    tally.other += summary.map_or(0, |text| self.literal(text));
                    // In the Interactions API, a thought has the signature that a call otherwise has.
                    if field(&part.raw, &["signature"]).is_some() {
                        *tally.reasoning.get_or_insert(0) += self.part(part);
                    }
                }
                Block::Thought(_) => *tally.reasoning.get_or_insert(0) += self.part(part),
                _ => *visible_tokens.get_or_insert(0) += self.part(part),
            }
        }
        let types = parts.iter().flat_map(|part| strings(&part.raw)).filter(|(name, _)| *name == "type");
        tally.other +=
            types.filter(|(_, kind)| LOADERS.contains(&inner(kind))).count() as u64 * LOADED_TOOL_TOKENS;
        if parts.iter().any(|part| has_citations(&part.raw)) {
            tally.other += u64::from(CITATIONS_TOKENS);
        }
        for field in fields_of(fields) {
            match &*field.name {
                "name" if *speaker != Speaker::Tool => tally.other += 1 + self.literal(field.value),
                "reasoning" | "reasoning_content" => {
                    *tally.reasoning.get_or_insert(0) += self.literal(field.value)
                }
                "reasoning_details" => _ = tally.reasoning.get_or_insert(0),
                _ => {}
            }
        }
        match visible_tokens {
            Some(tokens) if *speaker == Speaker::Assistant => tally.written += framing.reply + tokens,
            Some(tokens) => tally.other += framing.message + tokens,
            None => {}
        }
    }

    fn add_call(&self, call: &Call<'_>, json: &str, tally: &mut Tally) {
        let framing = &self.model.framing;
        let (input, tokens) = match &call.input {
            Input::Json(json) => (Cow::Borrowed(&**json), self.json(json)),
            Input::Encoded(text) | Input::Free(text) => {
                (content(text).unwrap_or_default(), self.literal(text))
            }
        };
        let name = self.count_closely(&call.name);
        let arguments = if input.starts_with('{') { fields_of(&input).count() as u64 } else { 1 };
        tally.calls += 1;
        tally.written += framing.call + name + arguments * framing.argument + tokens;
        if !matches!(framing.family, Family::Claude { .. }) {
            // The result repeats the tool's name.
            tally.other += name;
        }
        let signature = Visible::of(json, &self.model).other_tokens;
        if signature > 0 {
            *tally.reasoning.get_or_insert(0) += u64::from(signature);
        }
    }

    fn result(&self, output: &Output<'_>, is_quoted: bool) -> u64 {
        let reference = match output {
            Output::Text(json) => Reference::in_output(json),
            Output::Json(json) => Reference::in_output(json),
            Output::Pieces(parts) => parts.first().and_then(|part| match &part.block {
                Block::Text(json) => Reference::in_output(json),
                _ => None,
            }),
        };
        let stored = match output {
            Output::Text(text) if is_quoted => {
                self.count_closely(inner(&literal(&content(text).unwrap_or_default())))
            }
            Output::Text(text) => self.literal(text),
            Output::Json(json) => self.json(json),
            Output::Pieces(parts) => parts.iter().map(|part| self.part(part)).sum(),
        };
        stored + u64::from(self.count_expansion(reference))
    }

    fn part(&self, part: &MessagePart<'_>) -> u64 {
        if let Block::Text(text) = &part.block {
            return self.literal(text);
        }
        // Inside a result, the parts of Gemini and Bedrock have no type.
        let typed = kind(&part.raw).is_empty().then(|| bare::with_type(&part.raw, &bare::bedrock(&part.raw)));
        let json = without_widget(typed.as_deref().unwrap_or(&part.raw));
        let Visible { text, other_tokens, .. } = Visible::of(&json, &self.model);
        self.count_closely(&text) + u64::from(other_tokens)
    }

    /// A model is shown JSON without the whitespace and escapes that its sender chose, and files as files.
    fn json(&self, json: &str) -> u64 {
        let Ok(mut value) = serde_json::from_str::<Value>(json) else { return self.count_closely(json) };
        let files = u64::from(take_binaries(&mut value, &self.model));
        files
            + if self.model.framing.bills_words {
                self.words(&value)
            } else {
                self.count_closely(&value.to_string())
            }
    }

    fn words(&self, value: &Value) -> u64 {
        match value {
            Value::String(text) => self.count_closely(text),
            Value::Array(items) => items.iter().map(|item| self.words(item)).sum(),
            Value::Object(fields) => {
                fields.iter().map(|(key, value)| self.count_closely(key) + self.words(value)).sum()
            }
            _ => 1,
        }
    }

    fn literal(&self, json: &str) -> u64 {
        self.count_closely(&content(json).unwrap_or_default())
    }
}

/// Empties the results that go to the provider's [code](crate::stored::callers), and not to the model.
fn drop_results_for_code(messages: &mut [Message<'_>]) {
    let mut calls = BTreeSet::new();
    for part in messages.iter_mut().flat_map(|message| &mut message.parts) {
        match &mut part.block {
            Block::Call(call) if part.is_native && Caller::of(&part.raw).is_some() => {
                calls.extend(call.id.clone());
            }
            Block::ToolResult(result) if result.id.as_ref().is_some_and(|id| calls.contains(id)) => {
                result.output = Output::Pieces(Vec::new());
            }
            _ => {}
        }
    }
}

/// Whether a part has a document or a search result with citations enabled.
fn has_citations(part: &str) -> bool {
    let is_enabled = |json: Value| json.to_string().contains(r#""citations":{"enabled":true}"#);
    part.contains(r#""citations""#) && serde_json::from_str(part).is_ok_and(is_enabled)
}

fn is_of_vertex(usage: &str) -> bool {
    let usage = field(usage, &["provider"]).unwrap_or(usage);
    ["trafficType", "traffic_type"].iter().any(|name| field(usage, &[name]).is_some())
}
