//! Reads a provider's error that says that a request is too long, and derives how large it may be.
//!
//! Most providers have no code for this error, so it is recognised by its words. They come from the
//! providers' documentation and from public reports.

use crate::receipt::RequestReceipt;

/// One of these occurs in the error, in lower case.
const WORDINGS: [&str; 14] = [
    "prompt is too long",
    "input is too long",
    "exceed context limit",
    "context_length_exceeded",
    "maximum context length",
    "maximum prompt length",
    "exceeds the context window",
    "tokens exceed the configured limit",
    "exceeds the maximum number of tokens",
    "exceeds the available context size",
    "longer than the model's context length",
    "reduce the length of the messages",
    "too many input tokens",
    "contextwindowexceeded",
];
/// The words before the size of the request, and before the limit.
const BEFORE_INPUT: [&str; 11] = [
    "too long: ",
    "context limit: ",
    "resulted in ",
    "request has ",
    "you requested ",
    "requested about ",
    "token count (",
    "request (",
    "input (",
    "prompt contains ",
    "request contains ",
];
const BEFORE_LIMIT: [&str; 8] = [
    " > ",
    "length is ",
    "limit of ",
    "allowed (",
    "allowed ",
    "context size (",
    "context length (",
    "model with ",
];

/// One part in this many of the context stays free, for the error of the newest messages' counts.
const MARGIN_SHARE: u64 = 20;
const OUTPUT_TOKENS_DEFAULT_MAX: u64 = 4_096;

/// The tokens that stay free in a context of this size.
pub fn margin(context: u64) -> u64 {
    context / MARGIN_SHARE
}

/// The room for the output, unless the caller says otherwise.
pub fn default_output(context: u64) -> u64 {
    (context / 4).min(OUTPUT_TOKENS_DEFAULT_MAX)
}

/// The provider's own figures for a request that it has rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Overflow {
    pub input_tokens: Option<u64>,
    pub context_tokens: Option<u64>,
}

impl Overflow {
    /// `None` if the error is about something else.
    pub fn read(error: &str) -> Option<Overflow> {
        let error = error.to_ascii_lowercase();
        let number_after = |words: &&str| {
            error.match_indices(words).find_map(|(at, _)| {
                let rest =
                    error[at + words.len()..].chars().take_while(|char| matches!(char, '0'..='9' | ','));
                rest.filter(char::is_ascii_digit)
                    .collect::<String>()
                    .parse::<u32>()
                    .ok()
                    .filter(|number| *number > 0)
            })
        };
        WORDINGS.iter().any(|words| error.contains(words)).then(|| Overflow {
            input_tokens: BEFORE_INPUT.iter().find_map(number_after).map(u64::from),
            context_tokens: BEFORE_LIMIT.iter().find_map(number_after).map(u64::from),
        })
    }

    /// Most tokens that the request may have by our counts, with its instructions and tools. The caller has
    /// `added` this many to those of its receipt.
    ///
    /// The excess may be in the text, or in something that every request has. Removing all of it from the
    /// window is enough in both cases. Without figures, the window is halved.
    pub fn max_tokens(self, rejected: RequestReceipt, added: u64) -> u64 {
        let window = u64::from(rejected.window.tokens) + added;
        let preamble = rejected.reserved.map_or(0, |reserved| reserved.preamble);
        let room = self.context_tokens.map(|context| {
            let output = rejected.reserved.map_or(default_output(context), |reserved| reserved.output);
            context.saturating_sub(output + margin(context))
        });
        let kept = match (self.input_tokens, room) {
            (Some(input), Some(room)) if input > room => {
                // If the text alone was undercounted that much, removing the excess would leave nothing.
                let in_proportion = u128::from(window) * u128::from(room) / u128::from(input);
                window.saturating_sub(input - room).max(in_proportion as u64 / 4)
            }
            _ => window.min(room.map_or(window, |room| room.saturating_sub(preamble))) / 2,
        };
        preamble + kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_providers_errors_give_their_figures() {
        for (error, input_tokens, context_tokens) in [
            ("prompt is too long: 213462 tokens > 200000 maximum", Some(213_462), Some(200_000)),
            (
                "input length and `max_tokens` exceed context limit: 188240 + 21333 > 200000",
                Some(188_240),
                Some(200_000),
            ),
            (
                "Error code: 400 - This model's maximum context length is 128000 tokens. However, your messages \
                 resulted in 130,012 tokens.",
                Some(130_012),
                Some(128_000),
            ),
            (
                "Input tokens exceed the configured limit of 272000 tokens. Your messages resulted in 300123 tokens.",
                Some(300_123),
                Some(272_000),
            ),
            (
                "The input token count (1200293) exceeds the maximum number of tokens allowed (1048576).",
                Some(1_200_293),
                Some(1_048_576),
            ),
            (
                "request (5010 tokens) exceeds the available context size (2048 tokens)",
                Some(5_010),
                Some(2_048),
            ),
            (
                "Prompt contains 40000 tokens, too large for model with 32768 maximum context length",
                Some(40_000),
                Some(32_768),
            ),
            ("Your input exceeds the context window of this model.", None, None),
            ("ValidationException: Input is too long for requested model.", None, None),
        ] {
            assert_eq!(Overflow::read(error), Some(Overflow { input_tokens, context_tokens }), "{error}");
        }
        for other in [
            "Request too large for gpt-4o on tokens per min (TPM): Limit 30000, Requested 40000.",
            "max_tokens: 100000 > 64000, which is the maximum allowed number of output tokens",
            "The block is bound to a different conversation.",
        ] {
            assert_eq!(Overflow::read(other), None, "{other}");
        }
    }

    #[test]
    fn the_limit_removes_the_whole_excess() {
        let rejected = RequestReceipt::parse("0c1e09aa.40.26000.1000.2000").unwrap();
        for (input_tokens, context_tokens, max_tokens) in [
            // 28,400 tokens are left for the input.
            (Some(35_000), Some(32_000), 27_000 - 6_600),
            (Some(104_000), Some(32_000), 1_000 + 7_100 / 4),
            (None, None, 1_000 + 13_000),
            (None, Some(10_000), 1_000 + 6_500 / 2),
            (Some(9), Some(32_000), 1_000 + 13_000),
        ] {
            assert_eq!(Overflow { input_tokens, context_tokens }.max_tokens(rejected, 0), max_tokens);
        }
    }
}
