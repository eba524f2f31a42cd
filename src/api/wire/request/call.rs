//! The body of `POST .../window` and `POST .../compaction`: the call of a model, without its messages.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{ALONE, EXACT_MAX, optional, parse_fields, positive};
use crate::api::error::ApiError;
use crate::api::wire::shape::{string, whole_number};
use crate::formats::request::Recipient;
use crate::tokens::{Estimator, Preamble};

#[derive(Default)]
pub(crate) struct ModelCall<'a> {
    /// `None` if no model is named, or one without an estimator.
    pub estimator: Option<Estimator>,
    pub recipient: Recipient,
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
            recipient: Recipient::named(&model),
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
