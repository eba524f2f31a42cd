//! Counts tokens: what a message costs in a model's context window, and what each of its parts costs.
//!
//! The node that receives a message counts its tokens once, and the command carries the counts from then on.
//! Replicas never count. Text and JSON are counted in the form that a model sees, images and files by the
//! model's formula; the rules are in `docs/tokens.md`. Counting takes bounded memory and time linear in the
//! text.
//!
//! A window also estimates its whole request: `preamble` counts instructions, tools and schemas,
//! `billed_input` reads what the provider charged for an earlier request, and `recount` counts what has come
//! since.
//!
//! The counts are not exact for any one provider: delimiters and prices of images differ between models and
//! change over time. A client that knows better sends its own `token_count`.

mod billed_input;
mod bpe;
mod cheaper_files;
mod chunks;
mod encrypted;
mod first_rows;
mod framing;
mod images;
mod media;
mod models;
mod mp4;
mod pdf;
mod preamble;
mod recount;
mod schema;
mod search_widget;
mod spec;
mod visible;

use std::borrow::Cow;
use std::panic::catch_unwind;

use tiktoken_rs::tokenizer::Tokenizer;
use tiktoken_rs::{CoreBPE, bpe_for_tokenizer};

pub use billed_input::BilledInput;
pub(crate) use billed_input::usage;
pub use first_rows::LARGE_CSV_TOKENS;
use framing::Family;
use models::Model;
pub use preamble::Preamble;
pub use search_widget::may_have_search_widget;
use spec::Method;
pub use spec::{EstimatorError, EstimatorSpec};
use visible::Visible;

use crate::family::ThinkTags;
use crate::files::base64::Base64;
use crate::intake::Message;
use crate::others::Reference;
use crate::providers::ai_sdk::v4::Outside;
use crate::reduce::{END_TAG, is_reasoning, is_silent, without_reasoning};
use crate::stored::{Stored, extra_text};

/// Longer texts should be counted on a thread that may block. Counting this much takes 0.1 ms for English
/// prose, 0.5 ms for code or Chinese, and up to 5 ms for text made to be slow.
pub const LARGE_TEXT_BYTES: usize = 16 << 10;

/// Width and height of an image in base64. Only its header is decoded.
pub(crate) fn image_size(base64: &str) -> Option<(u32, u32)> {
    images::size(Base64(base64))
}

/// What every message costs besides its role and parts: the delimiters around it that a chat model sees.
pub const MESSAGE_OVERHEAD_TOKENS: u32 = 3;

/// The instructions that Claude is given if a document has citations enabled. Counted once per message.
const CITATIONS_TOKENS: u32 = 590;

/// A rough estimate for weights, which need not be exact.
const BYTES_PER_TOKEN: usize = 4;

/// Counts tokens. Clones share the vocabulary, which is loaded once for the process.
#[derive(Clone, Copy, PartialEq)]
pub struct Estimator {
    method: Loaded,
    model: Model,
}

#[derive(Clone, Copy)]
enum Loaded {
    Bpe(&'static bpe::Encoding),
    Tiktoken(&'static CoreBPE),
    Chars(u32),
}

impl PartialEq for Loaded {
    fn eq(&self, other: &Loaded) -> bool {
        match (*self, *other) {
            (Loaded::Bpe(one), Loaded::Bpe(other)) => std::ptr::eq(one, other),
            (Loaded::Tiktoken(one), Loaded::Tiktoken(other)) => std::ptr::eq(one, other),
            (Loaded::Chars(one), Loaded::Chars(other)) => one == other,
            _ => false,
        }
    }
}

/// The token counts of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Measured {
    pub total: u32,
    /// One count per part. They add up to `total` minus role and delimiters, or exactly to `total` if the
    /// client gave the count.
    pub parts: Vec<u32>,
}

/// Why an estimator could not be created.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Unknown(#[from] EstimatorError),
    #[error("the vocabulary of token estimator {0} cannot be loaded")]
    Vocabulary(EstimatorSpec),
}

impl Estimator {
    /// Loads the vocabulary on first use.
    pub fn new(spec: &EstimatorSpec) -> Result<Estimator, LoadError> {
        let method = match spec.method() {
            Method::Chars(per_token) => Loaded::Chars(per_token),
            Method::NewestGpt | Method::Claude(_) | Method::Gemini(_) => Loaded::Bpe(&bpe::O200K),
            Method::Tiktoken(Tokenizer::O200kBase | Tokenizer::O200kHarmony) => Loaded::Bpe(&bpe::O200K),
            Method::Tiktoken(Tokenizer::Cl100kBase) => Loaded::Bpe(&bpe::CL100K),
            Method::Tiktoken(encoding) => {
                let bpe = catch_unwind(|| bpe_for_tokenizer(encoding).ok()).ok().flatten();
                Loaded::Tiktoken(bpe.ok_or_else(|| LoadError::Vocabulary(spec.clone()))?)
            }
        };
        Ok(Estimator { method, model: Model::of(spec.method(), &spec.model()) })
    }

    /// The estimator with this name; see [`EstimatorSpec`].
    pub fn parse(name: &str) -> Result<Estimator, LoadError> {
        Estimator::new(&name.parse()?)
    }

    /// Counts as OpenAI's newest models do. Its vocabulary is built in.
    pub(crate) fn newest_gpt() -> Estimator {
        Estimator { method: Loaded::Bpe(&bpe::O200K), model: Model::of(Method::NewestGpt, "") }
    }

    /// How many more tokens a model gets in place of a reference to other chats.
    fn count_expansion(&self, reference: Option<Reference>) -> u32 {
        reference.map_or(0, |reference| {
            let expanded = match self.method {
                Loaded::Chars(_) => reference.tokens,
                method if method == Loaded::Bpe(&bpe::O200K) => reference.tokens,
                // An older encoding needs up to 50% more tokens for Chinese, and one for two bytes of Hindi.
                _ => (reference.tokens * 3 / 2).max(reference.bytes() as u32 / 2),
            };
            let expanded = (expanded * self.model.text_percent).div_ceil(100);
            expanded.saturating_sub(self.count(&reference.to_string()))
        })
    }

    /// Tokens of a text.
    pub fn count(&self, text: &str) -> u32 {
        u32::try_from(self.hundredths(text).div_ceil(100)).unwrap_or(u32::MAX)
    }

    /// Tokens of a text, closer to the billed input than [`Self::count`]. That method cannot be improved,
    /// because its results are stored.
    fn count_closely(&self, text: &str) -> u64 {
        let is_gemini = matches!(self.model.framing.family, Family::Gemini { .. });
        self.hundredths(text) / 100 + if is_gemini { split_by_gemini(text) } else { 0 }
    }

    fn hundredths(&self, text: &str) -> u64 {
        let tokens = match self.method {
            Loaded::Bpe(encoding) => encoding.count(text),
            Loaded::Tiktoken(bpe) => chunks::count(bpe, text),
            Loaded::Chars(per_token) => text.chars().count().div_ceil(per_token as usize),
        };
        tokens as u64 * u64::from(self.model.text_percent)
    }

    /// Counts the tokens of a message. Each part is the JSON of an object. If the client gave the total
    /// (`given`), it is kept, and split over the parts by their rough size without running the tokenizer.
    pub fn measure(&self, role: &str, parts: &[&str], given: Option<u32>) -> Measured {
        if let Some(total) = given {
            return Measured { total, parts: self.spread(total, parts) };
        }
        let mut overhead = MESSAGE_OVERHEAD_TOKENS;
        let count = |part: &&str| {
            let visible = Visible::of(part, &self.model);
            if visible.is_citable {
                overhead = MESSAGE_OVERHEAD_TOKENS + CITATIONS_TOKENS;
            }
            let expansion = self.count_expansion(Reference::in_part(role, part));
            self.count(&visible.text).saturating_add(visible.other_tokens).saturating_add(expansion)
        };
        let parts: Vec<u32> = parts.iter().map(count).collect();
        let framing = overhead.saturating_add(self.count(role));
        let total = parts.iter().fold(framing, |sum, part| sum.saturating_add(*part));
        Measured { total, parts }
    }

    /// Counts a stored message as an append without a `token_count` would. `None` if it was redacted.
    pub fn measure_stored(&self, body: &str) -> Option<Measured> {
        let stored = Stored::read(body).filter(|stored| !stored.is_redacted)?;
        let measured = self.measure(&stored.role, &stored.parts, None);
        let extra = extra_text(stored.extra_fields.iter().map(|field| field.text), stored.sent_as);
        let extra = extra.chain(stored.time_line().map(Cow::Owned));
        let total = extra.map(|text| self.count(&text)).fold(measured.total, u32::saturating_add);
        Some(Measured {
            total: total.saturating_add(self.count_outside(Outside::of_stored(&stored))),
            ..measured
        })
    }

    /// Counts what a model is shown of the extra fields of a new message.
    pub fn count_extra_fields(&self, message: &Message<'_>) -> u32 {
        let texts =
            message.extra_text().chain(message.time_line().map(Cow::Owned)).map(|text| self.count(&text));
        texts.fold(self.count_outside(message.outside()), u32::saturating_add)
    }

    fn count_outside(&self, outside: Option<Outside<'_>>) -> u32 {
        let count = |part: String| {
            let visible = Visible::of(&part, &self.model);
            self.count(&visible.text).saturating_add(visible.other_tokens)
        };
        outside.into_iter().flat_map(Outside::as_parts).map(count).fold(0, u32::saturating_add)
    }

    /// Counts a stored reply [without its reasoning](without_reasoning), given its `whole` count by any
    /// estimator. Parts of reasoning count 0, and so does a reply that has nothing else. `None` if nothing is
    /// removed.
    pub fn measure_without_reasoning(
        &self,
        body: &str,
        whole: u32,
        think_tags: ThinkTags,
    ) -> Option<Measured> {
        let shown = without_reasoning(body, think_tags)?;
        let own_whole = self.measure_stored(body)?.total.max(1);
        // Scale up to `whole`, since the estimator that counted it may know the model better.
        let scaled =
            |tokens: u32| (u64::from(tokens) * u64::from(whole.max(own_whole)) / u64::from(own_whole)) as u32;
        let Measured { total, parts } = self.measure_stored(&shown)?;
        let mut kept = parts.into_iter();
        let count = |part: &&str| if is_reasoning(part) { 0 } else { kept.next().map_or(0, scaled) };
        let parts = Stored::read(body)?.parts.iter().map(count).collect();
        let is_left = !Stored::read(&shown)?.parts.into_iter().all(is_silent);
        Some(Measured { total: if is_left { scaled(total) } else { 0 }, parts })
    }

    /// Splits `total` over the parts. The shares add up to `total`.
    fn spread(&self, total: u32, parts: &[&str]) -> Vec<u32> {
        if let [_] = parts {
            return vec![total];
        }
        let weights: Vec<u64> = parts.iter().map(|part| self.weight(part)).collect();
        let all: u64 = weights.iter().sum();
        let mut before = 0u64;
        let mut given = 0u32;
        let share = |weight: u64| {
            before += weight;
            let until = (u128::from(total) * u128::from(before) / u128::from(all)) as u32;
            let share = until - given;
            given = until;
            share
        };
        weights.into_iter().map(share).collect()
    }

    /// The relative size of a part. It is at least 1, so that every part counts and the weights never add up
    /// to 0.
    fn weight(&self, json: &str) -> u64 {
        let Visible { text, other_tokens, .. } = Visible::of(json, &self.model);
        1 + (text.len() / BYTES_PER_TOKEN) as u64 + u64::from(other_tokens)
    }
}

/// A rough count of what any model reads of a stored message: its texts, calls and results, without reasoning
/// and files.
pub fn text_tokens(body: &str) -> u64 {
    let parts = Stored::read(body).map(|stored| stored.parts).unwrap_or_default();
    let model = Model::of(Method::NewestGpt, "");
    let texts =
        parts.into_iter().filter(|part| !is_reasoning(part)).map(|part| Visible::of(part, &model).text);
    let answers = texts.map(|text| text.rsplit(END_TAG).next().map_or(0, str::len));
    (answers.sum::<usize>() / BYTES_PER_TOKEN) as u64
}

/// How many more tokens Gemini needs for a text than GPT-4o. Gemini has one token for each digit and
/// underscore, whereas GPT-4o joins up to three digits, and an underscore with the next word.
fn split_by_gemini(text: &str) -> u64 {
    let numbers = text.as_bytes().split(|byte| !byte.is_ascii_digit());
    let digits: usize = numbers.map(|number| number.len() - number.len().div_ceil(3)).sum();
    let joined = text.as_bytes().windows(2).filter(|pair| pair[0] == b'_' && pair[1].is_ascii_alphabetic());
    (digits + joined.count()) as u64
}

#[cfg(test)]
mod tests;
