//! The name of a token estimator: an OpenAI model or encoding, a Claude or Gemini model, or `chars:N`.
//!
//! This module only parses the name, so that a wrong one is reported while the configuration is read.
//! [`Estimator`](super::Estimator) loads the vocabulary and counts.

use std::fmt;
use std::str::FromStr;

use tiktoken_rs::tokenizer::{Tokenizer, get_tokenizer};

/// The numbers that `chars:N` accepts.
const CHARS_PER_TOKEN: std::ops::RangeInclusive<u32> = 1..=100;

/// The encodings by their published names.
const ENCODINGS: [(&str, Tokenizer); 7] = [
    ("o200k_harmony", Tokenizer::O200kHarmony),
    ("o200k_base", Tokenizer::O200kBase),
    ("cl100k_base", Tokenizer::Cl100kBase),
    ("p50k_base", Tokenizer::P50kBase),
    ("p50k_edit", Tokenizer::P50kEdit),
    ("r50k_base", Tokenizer::R50kBase),
    ("gpt2", Tokenizer::Gpt2),
];

/// Prefixes of OpenAI models that tiktoken-rs does not know. All of them use o200k_base.
const NEWER_MODELS: [&str; 6] = ["gpt-4.5", "gpt-6", "gpt-audio", "gpt-realtime", "o4", "computer-use"];

/// A valid token estimator, with the name as it was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EstimatorSpec {
    name: String,
    method: Method,
}

/// How tokens are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    /// With the byte-pair vocabulary of this encoding.
    Tiktoken(Tokenizer),
    /// Like the newest OpenAI models. Used for an OpenAI model whose name is not known.
    NewestGpt,
    /// One token per N characters, rounded up.
    Chars(u32),
    /// An estimate for the Claude model of this version.
    Claude(Version),
    /// An estimate for the Gemini model of this version.
    Gemini(Version),
}

/// Major and minor version. Later versions compare as greater.
pub(crate) type Version = (u32, u32);

/// Stands for the version of a model whose name has none, such as `gemini-flash-latest`.
const NEWEST: Version = (u32::MAX, 0);

/// The name is not a known estimator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown token estimator {name:?}: expected {}", EstimatorSpec::accepted())]
pub struct EstimatorError {
    pub name: String,
}

impl EstimatorSpec {
    /// One token per `per_token` characters.
    pub fn chars(per_token: u32) -> EstimatorSpec {
        let per_token = per_token.clamp(*CHARS_PER_TOKEN.start(), *CHARS_PER_TOKEN.end());
        EstimatorSpec { name: format!("chars:{per_token}"), method: Method::Chars(per_token) }
    }

    pub(crate) fn method(&self) -> Method {
        self.method
    }

    /// The model's name alone, in lower case: `gpt-4o-mini` for `tiktoken:ft:GPT-4o-mini:org`.
    pub(crate) fn model(&self) -> String {
        let name = self.name.to_ascii_lowercase();
        let model = name
            .split_once(':')
            .filter(|(provider, _)| is_openai(provider))
            .map_or(&*name, |(_, model)| model);
        let model = model.strip_prefix("ft:").map_or(model, |tuned| tuned.split(':').next().unwrap_or(tuned));
        bare(model).to_owned()
    }

    /// Describes the accepted names.
    pub fn accepted() -> String {
        let encodings: Vec<&str> = ENCODINGS.iter().map(|(name, _)| *name).collect();
        format!(
            "tiktoken:MODEL (an OpenAI model such as gpt-4o), tiktoken:ENCODING ({}), \
             anthropic:MODEL (such as claude-sonnet-5), gemini:MODEL (such as gemini-2.5-pro) \
             or chars:N ({} to {} characters per token)",
            encodings.join(", "),
            CHARS_PER_TOKEN.start(),
            CHARS_PER_TOKEN.end(),
        )
    }
}

impl FromStr for EstimatorSpec {
    type Err = EstimatorError;

    fn from_str(name: &str) -> Result<EstimatorSpec, EstimatorError> {
        match method(&name.to_ascii_lowercase()) {
            Some(method) => Ok(EstimatorSpec { name: name.to_owned(), method }),
            None => Err(EstimatorError { name: name.to_owned() }),
        }
    }
}

impl fmt::Display for EstimatorSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Parses a name in lower case. A model that is not known yet counts as its provider's newest.
fn method(name: &str) -> Option<Method> {
    match name.split_once(':') {
        Some((_, "")) => None,
        Some(("tiktoken", model)) => openai(model),
        Some(("openai", model)) => openai(model).or(Some(Method::NewestGpt)),
        Some(("anthropic" | "claude", model)) => Some(claude(model)),
        Some(("gemini" | "google", model)) => Some(gemini(model)),
        Some(("chars", n)) => n.parse().ok().filter(|n| CHARS_PER_TOKEN.contains(n)).map(Method::Chars),
        // Without a provider, the model's name tells whose it is.
        _ if name.ends_with('-') => None,
        _ if name.contains("claude-") => Some(claude(name)),
        _ if bare(name).starts_with("gemini-") => Some(gemini(name)),
        _ => openai(name),
    }
}

fn is_openai(provider: &str) -> bool {
    matches!(provider, "tiktoken" | "openai")
}

/// Removes the provider or folder that gateways put before a model's name.
fn bare(model: &str) -> &str {
    model.rsplit('/').next().unwrap_or(model)
}

fn openai(model: &str) -> Option<Method> {
    let model = bare(model);
    let encoding = ENCODINGS.iter().find(|(known, _)| *known == model).map(|(_, tokenizer)| *tokenizer);
    let newest = || NEWER_MODELS.iter().any(|known| model.starts_with(known)).then_some(Tokenizer::O200kBase);
    let is_of_series = model.starts_with("gpt-")
        || model.strip_prefix('o').is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()));
    // An underscore marks a misspelt encoding, such as `o200k_bas`.
    let unknown = (is_of_series && !model.contains('_')).then_some(Method::NewestGpt);
    encoding.or_else(|| get_tokenizer(model)).or_else(newest).map(Method::Tiktoken).or(unknown)
}

/// The version stands before or after the family, and there may be a date or a cloud's prefix and suffix:
/// `claude-3-5-sonnet-20241022`, `us.anthropic.claude-opus-4-7-v1:0`.
fn claude(model: &str) -> Method {
    Method::Claude(version(model.split_once("claude-").map_or(model, |(_, rest)| rest)))
}

fn gemini(model: &str) -> Method {
    Method::Gemini(version(bare(model)))
}

/// The first number of up to two digits is the major version, and another right after it the minor version.
/// Longer numbers are dates. What follows a colon is the revision of a cloud's deployment.
fn version(model: &str) -> Version {
    let number = |word: &str| word.parse::<u32>().ok().filter(|_| word.len() <= 2 && !word.starts_with('0'));
    let mut words = model.split(':').next().unwrap_or(model).split(['-', '.', '@']);
    words.find_map(number).map_or(NEWEST, |major| (major, words.next().and_then(number).unwrap_or(0)))
}
