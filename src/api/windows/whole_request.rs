//! The budget of a whole request: what the instructions, tools and output leave for the window, and an
//! estimate of what the provider will bill.

use crate::api::body_parser::{BodyParser, Counter};
use crate::api::error::ApiError;
use crate::api::transport::body::Received;
use crate::api::wire::request::ModelCall;
use crate::formats::Format;
use crate::formats::request::{Posted, Recipient};
use crate::shards::{Forecast, Window, WindowMessage};
use crate::tokens::{Bill, Estimator};

/// One part in this many of the context stays free, for the error of the newest messages' counts.
const MARGIN_SHARE: u64 = 20;
/// Unless the caller says otherwise, the output gets a quarter of the context, and at most this.
const OUTPUT_TOKENS_DEFAULT_MAX: u64 = 4_096;
/// Most bytes of messages that are counted again, on the thread of the request.
const RECOUNTED_BYTES_MAX: usize = 64 << 10;

/// How the context of a model is divided.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct WholeRequest {
    pub estimator: Estimator,
    pub recipient: Recipient,
    pub posted: Posted,
    /// Tokens of the instructions, tools and output schema.
    pub reserved_tokens: u64,
    /// Tokens that are left for the window.
    pub budget_tokens: u64,
}

impl WholeRequest {
    /// Reads and counts the call in a `body`. The `budget` of the conversation is the context if the call
    /// states none. The window gets no more than the client has `asked` for.
    pub(crate) async fn read(
        parser: &BodyParser,
        body: &Received,
        format: Option<Format>,
        budget: u64,
        asked: Option<u64>,
    ) -> Result<WholeRequest, ApiError> {
        let read = move |bytes: &[u8], counter: &Counter<'_>| {
            let of_node = counter.may_count(bytes.len())?;
            let call = ModelCall::parse(bytes)?;
            let estimator = call.estimator.unwrap_or(of_node);
            let reserved_tokens = estimator.preamble(&call.preamble, format);
            let posted = Posted::of(&call.preamble);
            let context = call.context_tokens.or(asked).unwrap_or(budget);
            let output = call.output_tokens.unwrap_or((context / 4).min(OUTPUT_TOKENS_DEFAULT_MAX));
            let margin = context / MARGIN_SHARE;
            let budget_tokens =
                [output, reserved_tokens, margin].into_iter().fold(context, u64::saturating_sub);
            if budget_tokens == 0 {
                let message = format!(
                    "A context of {context} tokens leaves no room for messages: the output takes {output}, \
                     instructions and tools take {reserved_tokens}, and {margin} stay free"
                );
                return Err(ApiError::InvalidRequest(message).into());
            }
            let budget_tokens = budget_tokens.min(asked.unwrap_or(u64::MAX));
            Ok(WholeRequest { estimator, recipient: call.recipient, posted, reserved_tokens, budget_tokens })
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
        let bill = learned.billed_seq.and_then(|_| bodies.iter().find_map(|body| Bill::of(body)));
        let counted = if is_small { self.estimator.recount(&bodies, bill.is_some(), format) } else { stored };
        let Some(Bill { input_tokens, reserved_tokens: reserved_then }) = bill else {
            return self.reserved_tokens + learned.surplus + window.used_tokens - stored + counted;
        };
        let billed_now = u64::from(input_tokens) + self.reserved_tokens;
        billed_now.saturating_sub(reserved_then.unwrap_or(self.reserved_tokens)) + counted
    }
}
