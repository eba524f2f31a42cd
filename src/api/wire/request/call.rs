//! The body of `POST .../window` and `POST .../compaction`: the call of a model, without its messages.

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::{ALONE, EXACT_MAX, optional, optional_number, parse_fields, positive};
use crate::api::error::ApiError;
use crate::api::wire::shape::{must_be, string, whole_number};
use crate::formats::overflow::Overflow;
use crate::formats::receipt::RequestReceipt;
use crate::tokens::{Estimator, Preamble};

#[derive(Default)]
pub(crate) struct ModelCall<'a> {
    pub model: Option<String>,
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
        let context = |raw: &RawValue| positive(raw).filter(|tokens| *tokens <= EXACT_MAX);
        Ok(ModelCall {
            estimator: Estimator::parse(&model).ok(),
            model: Some(model.to_string()).filter(|model| !model.is_empty()),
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

/// `POST .../overflow`.
pub(crate) struct OverflowReport {
    pub receipt: RequestReceipt,
    /// `None` if the provider's error is about something else.
    pub overflow: Option<Overflow>,
    pub added_tokens: u32,
    pub if_version: Option<u64>,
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
        }
        let (fields, _): (Fields<'_>, _) = parse_fields(bytes, ALONE)?;
        let receipt = fields.receipt.and_then(string).and_then(|text| RequestReceipt::parse(&text));
        // Written again, an object has no escapes such as `\u003e`.
        let error = fields.error.and_then(|error| serde_json::from_str::<Value>(error.get()).ok());
        let read = error.map_or(Some(Overflow::default()), |error| Overflow::read(&error.to_string()));
        let given = |raw, name| optional(raw, name, "a whole number of at least 1", positive);
        let input = given(fields.input_tokens, "input_tokens")?;
        let context = given(fields.context_tokens, "context_tokens")?;
        Ok(OverflowReport {
            receipt: receipt
                .ok_or_else(|| must_be("receipt", "that of the window that the provider rejected"))?,
            added_tokens: optional(
                fields.added_tokens,
                "added_tokens",
                "a whole number below 2^32",
                |raw| whole_number(raw)?.try_into().ok(),
            )?
            .unwrap_or(0),
            if_version: optional_number(fields.if_version, "if_version")?,
            overflow: read.map(|read| Overflow {
                input_tokens: input.or(read.input_tokens),
                context_tokens: context.or(read.context_tokens),
            }),
        })
    }
}
