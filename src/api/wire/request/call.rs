//! The bodies that describe the call of a model: without its messages for `POST .../window` and
//! `POST .../compaction`, by its references for `POST .../others/expand`, and by its outcome for
//! `POST .../overflow` and `POST .../recovery`.

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::fields::{EXACT_MAX, KEY_BYTES_MAX, digest, flag, optional, parse_fields, positive};
use super::{ALONE, Expected};
use crate::api::error::ApiError;
use crate::api::wire::shape::{Items, List, must_be, string, whole_number};
use crate::conversation::Idempotency;
use crate::formats::fallback::{Attempt, Rejection};
use crate::formats::family::{Model, OldReasoning};
use crate::formats::receipt::RequestReceipt;
use crate::formats::receipt::overflow::Overflow;
use crate::tokens::{Estimator, Preamble};

#[derive(Default)]
pub(crate) struct ModelCall<'a> {
    pub model: Option<String>,
    pub family: Option<Model>,
    pub old_reasoning: Option<OldReasoning>,
    /// `None` if no model is named, or one without an estimator.
    pub estimator: Option<Estimator>,
    pub context_tokens: Option<u64>,
    pub output_tokens: Option<u64>,
    pub preamble: Preamble<'a>,
}

impl<'a> ModelCall<'a> {
    /// An empty body is allowed.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<ModelCall<'a>, ApiError> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            model: Option<&'a RawValue>,
            family: Option<&'a RawValue>,
            old_reasoning: Option<&'a RawValue>,
            context_tokens: Option<&'a RawValue>,
            output_tokens: Option<&'a RawValue>,
            instructions: Option<&'a RawValue>,
            tools: Option<&'a RawValue>,
            tool_choice: Option<&'a RawValue>,
            output_schema: Option<&'a RawValue>,
        }
        if bytes.trim_ascii().is_empty() {
            return Ok(ModelCall::default());
        }
        let (fields, _): (Fields<'a>, _) = parse_fields(bytes, ALONE)?;
        let model = optional(fields.model, "model", "a string", string)?.unwrap_or_default();
        let family = optional(fields.family, "family", "a string", string)?;
        let choice = |raw: &RawValue| {
            let word = string(raw)?;
            OldReasoning::CHOICES.into_iter().find(|(known, _)| *known == word).map(|(_, choice)| choice)
        };
        let context = |raw: &RawValue| positive(raw).filter(|tokens| *tokens <= EXACT_MAX);
        Ok(ModelCall {
            estimator: Estimator::parse(&model).ok(),
            model: Some(model.to_string()).filter(|model| !model.is_empty()),
            family: family.as_deref().map(Model::of_family).transpose().map_err(ApiError::InvalidRequest)?,
            old_reasoning: optional(fields.old_reasoning, "old_reasoning", "read or dropped", choice)?,
            context_tokens: optional(
                fields.context_tokens,
                "context_tokens",
                "a whole number from 1 to 2^53 - 1",
                context,
            )?,
            output_tokens: optional(fields.output_tokens, "output_tokens", "a whole number", whole_number)?,
            preamble: Preamble {
                instructions: fields.instructions.map(RawValue::get),
                tools: fields.tools.map(RawValue::get),
                tool_choice: fields.tool_choice.map(RawValue::get),
                output_schema: fields.output_schema.map(RawValue::get),
            },
        })
    }
}

/// The references to other chats that occur in a request for a model.
#[derive(ToSchema)]
pub(crate) struct References {
    /// The references. Each is the beginning of a result of the recall tool, up to the closing bracket.
    pub references: Vec<String>,
}

impl References {
    pub(crate) fn parse(bytes: &[u8]) -> Result<References, ApiError> {
        const REFERENCES_MAX: usize = 16_384;
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            references: Option<List<&'a RawValue, REFERENCES_MAX>>,
        }
        let (fields, _): (Fields<'_>, _) = parse_fields(bytes, ALONE)?;
        let wrong = || must_be("references", &format!("an array of at most {REFERENCES_MAX} strings"));
        let Items { kept, count } = fields.references.ok_or_else(wrong)?.expect("references")?;
        let references: Option<_> = kept.into_iter().map(|raw| Some(string(raw)?.into_owned())).collect();
        Ok(References { references: references.filter(|_| count <= REFERENCES_MAX).ok_or_else(wrong)? })
    }
}

/// `POST .../overflow`.
pub(crate) struct OverflowReport {
    pub receipt: RequestReceipt,
    /// `None` if the provider's error is about something else.
    pub overflow: Option<Overflow>,
    pub added_tokens: u32,
    pub expected: Expected,
}

impl OverflowReport {
    pub(crate) fn parse(bytes: &[u8]) -> Result<OverflowReport, ApiError> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            receipt: Option<&'a RawValue>,
            error: Option<&'a RawValue>,
            input_tokens: Option<&'a RawValue>,
            context_tokens: Option<&'a RawValue>,
            added_tokens: Option<&'a RawValue>,
            if_version: Option<&'a RawValue>,
            if_transcript: Option<&'a RawValue>,
        }
        let (fields, _): (Fields<'_>, _) = parse_fields(bytes, ALONE)?;
        let read = fields
            .error
            .map_or(Some(Overflow::default()), |error| Overflow::read_with_bytes(&error_text(error)));
        let given = |raw, name| optional(raw, name, "a whole number of at least 1", positive);
        let input = given(fields.input_tokens, "input_tokens")?;
        let context = given(fields.context_tokens, "context_tokens")?;
        Ok(OverflowReport {
            receipt: receipt(fields.receipt)?,
            added_tokens: added_tokens(fields.added_tokens)?,
            expected: Expected::read(fields.if_version, fields.if_transcript)?,
            overflow: read.map(|read| Overflow {
                input_tokens: input.or(read.input_tokens),
                context_tokens: context.or(read.context_tokens),
                ..read
            }),
        })
    }
}

/// `POST .../recovery`.
#[derive(Clone, Copy)]
pub(crate) struct RecoveryReport {
    pub receipt: RequestReceipt,
    pub attempt: Attempt,
    pub stage: CallStage,
    pub may_fall_back: bool,
    pub added_tokens: u32,
}

/// What a [`RecoveryReport`] says about its call.
#[derive(Clone, Copy)]
pub(crate) enum CallStage {
    /// The call is a probe that is about to be sent.
    Announced,
    Failed(Rejection),
    Succeeded,
}

impl RecoveryReport {
    /// Identifies the announcement of this probe, for a log that ends at `last_seq`. Another
    /// announcement of the same probe has the same key.
    pub(crate) fn announcement(&self, last_seq: u64, nonce: [u8; 16]) -> Idempotency {
        // The padding makes this key longer than any client's key, so that they cannot collide.
        let key = format!("probe {} {last_seq:KEY_BYTES_MAX$}", self.attempt.model);
        Idempotency { key: digest(key.as_bytes()), body: nonce }
    }

    /// Parses a report. Returns `None` if it is a reset.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Option<RecoveryReport>, ApiError> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            receipt: Option<&'a RawValue>,
            error: Option<&'a RawValue>,
            status: Option<&'a RawValue>,
            succeeded: Option<&'a RawValue>,
            announce: Option<&'a RawValue>,
            reset: Option<&'a RawValue>,
            fallback: Option<&'a RawValue>,
            added_tokens: Option<&'a RawValue>,
        }
        let (fields, _): (Fields<'_>, _) = parse_fields(bytes, ALONE)?;
        let status = optional(fields.status, "status", "an HTTP status", |raw| {
            u16::try_from(whole_number(raw)?).ok().filter(|status| (100..600).contains(status))
        })?;
        let has_failed = fields.error.is_some() || status.is_some();
        let (succeeded, announce) =
            (flag(fields.succeeded, "succeeded")?, flag(fields.announce, "announce")?);
        let stage = match (has_failed, succeeded, announce, flag(fields.reset, "reset")?) {
            (true, false, false, false) => CallStage::Failed(Rejection::classify(
                status,
                &fields.error.map(error_text).unwrap_or_default(),
            )),
            (false, true, false, false) => CallStage::Succeeded,
            (false, false, true, false) => CallStage::Announced,
            (false, false, false, true) => return Ok(None),
            _ => {
                let message = "Give either the provider's `error` and `status`, or `\"succeeded\": true`, or \
                               `\"announce\": true`, or `\"reset\": true`";
                return Err(ApiError::InvalidRequest(message.into()));
            }
        };
        let attempt = fields.receipt.and_then(string).and_then(|text| Attempt::in_receipt(&text));
        Ok(Some(RecoveryReport {
            receipt: receipt(fields.receipt)?,
            attempt: attempt.unwrap_or_default(),
            stage,
            may_fall_back: fields.fallback.is_none() || flag(fields.fallback, "fallback")?,
            added_tokens: added_tokens(fields.added_tokens)?,
        }))
    }
}

fn receipt(raw: Option<&RawValue>) -> Result<RequestReceipt, ApiError> {
    let receipt = raw.and_then(string).and_then(|text| RequestReceipt::parse(&text));
    receipt.ok_or_else(|| must_be("receipt", "that of the window that the provider rejected"))
}

fn added_tokens(raw: Option<&RawValue>) -> Result<u32, ApiError> {
    let tokens = |raw: &RawValue| u32::try_from(whole_number(raw)?).ok();
    Ok(optional(raw, "added_tokens", "a whole number below 2^32", tokens)?.unwrap_or(0))
}

/// Returns the error's JSON, serialised again to remove escapes such as `\u003e`.
fn error_text(error: &RawValue) -> String {
    serde_json::from_str::<Value>(error.get())
        .map_or_else(|_| error.get().to_owned(), |error| error.to_string())
}
