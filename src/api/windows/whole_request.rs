//! The budget of a whole request: what the instructions, tools and output leave for the window, and an
//! estimate of the billed input.

use crate::api::body_parser::{BodyParser, Counter};
use crate::api::error::ApiError;
use crate::api::transport::body::Received;
use crate::api::wire::request::ModelCall;
use crate::conversation::DEFAULT_TOKEN_BUDGET;
use crate::formats::Format;
use crate::formats::family::{Model, OldReasoning};
use crate::formats::json::items;
use crate::formats::receipt::overflow::{default_output, margin};
use crate::formats::request::Posted;
use crate::shards::{Forecast, Window, WindowMessage};
use crate::tokens::{BilledInput, Estimator};

/// Maximum number of bytes of messages that are counted again, on the thread of the request.
const RECOUNTED_BYTES_MAX: usize = 64 << 10;

/// How the context of a model is divided.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct WholeRequest {
    pub estimator: Estimator,
    pub family: Option<Model>,
    pub old_reasoning: Option<OldReasoning>,
    pub posted: Posted,
    /// Tokens of the instructions, tools and output schema.
    pub reserved_tokens: u64,
    /// Tokens that are left for the window.
    pub budget_tokens: u64,
    pub output_tokens: u64,
    /// The size of the model's context, if the call states it.
    pub context_tokens: Option<u64>,
    /// See [`Preamble::digest`](crate::tokens::Preamble::digest).
    pub preamble: Option<u64>,
    pub has_recall_tool: bool,
    /// Whether the call has tools. `None` if `tools` is absent or not a list: a caller that posts none may
    /// still have some.
    pub has_tools: Option<bool>,
}

impl WholeRequest {
    /// Parses the model call in `body` and counts its tokens. If the call states no context size, it is
    /// `asked`, or else the conversation's `budget`. The window's budget never exceeds `asked`. Also returns
    /// the model's name.
    ///
    /// The default budget is no model's context size. So with `messages_only`, the window gets all of it.
    pub(crate) async fn read(
        parser: &BodyParser,
        body: &Received,
        format: Option<Format>,
        budget: u64,
        asked: Option<u64>,
        messages_only: bool,
    ) -> Result<(WholeRequest, Option<String>), ApiError> {
        let read = move |bytes: &[u8], counter: &Counter<'_>| {
            let of_node = counter.may_count(bytes.len())?;
            let call = ModelCall::parse(bytes)?;
            let estimator = call.estimator.unwrap_or(of_node);
            let reserved_tokens = estimator.preamble(&call.preamble, format);
            let posted = Posted::of(&call.preamble);
            let context = call.context_tokens.or(asked).unwrap_or(budget);
            let output = call.output_tokens.unwrap_or(default_output(context));
            let margin = margin(context);
            let is_chosen = call.context_tokens.or(asked).is_some() || budget != DEFAULT_TOKEN_BUDGET;
            let budget_tokens = if messages_only && !is_chosen {
                budget
            } else {
                [output, reserved_tokens, margin].into_iter().fold(context, u64::saturating_sub)
            };
            if budget_tokens == 0 {
                let message = format!(
                    "A context of {context} tokens leaves no room for messages: the output takes {output}, \
                     instructions and tools take {reserved_tokens}, and {margin} stay free"
                );
                return Err(ApiError::InvalidRequest(message).into());
            }
            let budget_tokens = budget_tokens.min(asked.unwrap_or(u64::MAX));
            let whole = WholeRequest {
                estimator,
                family: call.family,
                old_reasoning: call.old_reasoning,
                posted,
                reserved_tokens,
                budget_tokens,
                output_tokens: output,
                context_tokens: call.context_tokens,
                preamble: call.preamble.digest(),
                has_recall_tool: call.preamble.has_recall_tool(),
                has_tools: call
                    .preamble
                    .tools
                    .filter(|tools| tools.starts_with('['))
                    .map(|tools| items(tools).next().is_some()),
            };
            Ok((whole, call.model))
        };
        parser.parse(body, read).await
    }

    /// Estimates the input tokens that the provider will bill for a request with this window.
    pub(crate) fn input_tokens(&self, window: &Window, format: Option<Format>) -> u64 {
        let Some(Forecast { learned, recount_from }) = window.forecast else {
            return self.reserved_tokens + window.used_tokens;
        };
        let newest =
            &window.messages[window.messages.partition_point(|message| message.seq < recount_from)..];
        let bodies: Vec<&str> =
            newest.iter().filter_map(|message| str::from_utf8(&message.body).ok()).collect();
        let stored = |message: &WindowMessage| u64::from(message.token_count);
        let stored: u64 = newest.iter().map(stored).sum();
        let is_small = bodies.iter().map(|body| body.len()).sum::<usize>() <= RECOUNTED_BYTES_MAX;
        let older = window.used_tokens - stored;
        let billed_input =
            learned.billed_seq.and_then(|_| bodies.iter().find_map(|body| BilledInput::of(body)));
        // The billed input of an earlier reply, adjusted for how the preamble and the older messages have
        // changed since.
        let billed = billed_input.map(|billed_input| {
            let billed = u64::from(billed_input.input_tokens) + self.reserved_tokens + older;
            let reserved_then = billed_input.reserved_tokens.unwrap_or(self.reserved_tokens);
            billed.saturating_sub(reserved_then + billed_input.window_tokens.unwrap_or(older))
        });
        let counted =
            if is_small { self.estimator.recount(&bodies, billed_input.is_some(), format) } else { stored };
        billed.unwrap_or(self.reserved_tokens + learned.surplus + older) + counted
    }
}
