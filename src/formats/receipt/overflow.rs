//! Reads a provider's error that says that a request is too long, and derives how large it may be.
//!
//! Most providers have no code for this error, so it is recognised by its words. They come from the
//! providers' documentation and from public reports.

use crate::receipt::RequestReceipt;

/// Lowercase phrases that identify an overflow error.
const WORDINGS: [&str; 46] = [
    "prompt is too long",
    "prompt too long",
    "prompt_too_long",
    "input is too long",
    "exceed context limit",
    "context_length_exceeded",
    "context length exceeded",
    "context_window_exceeded",
    "contextwindowexceeded",
    "context window exceeds limit",
    "context size has been exceeded",
    "maximum context length",
    "maximum context size",
    "maximum model length",
    "maximum prompt length",
    "maximum allowed input length",
    "configured context size",
    "exceeds the context",
    "exceeds the available context size",
    "exceeds the maximum number of tokens",
    "exceeded model token limit",
    "tokens exceed the configured limit",
    "longer than the model's context length",
    "greater than the context length",
    "loaded with context length of only",
    "reduce the length of the messages",
    "reduce the input length",
    "too many input tokens",
    "too many tokens: ",
    "range of input length should be",
    "prompt exceeds max length",
    "prompt token count of",
    "more than max tokens allowed",
    "combined input and output tokens",
    "`max_new_tokens` must be <=",
    "tokens_limit_reached",
    "max_prompt_tokens_exceeded",
    "输入长度超过",
    "model's context length is only",
    "exceeds the maximum allowed length",
    "cannot truncate prompt with n_keep",
    "the input token count is",
    "input tokens exceeded",
    "number of input tokens exceeds",
    "total tokens exceeds the model",
    "prompt is longer than the context length",
];
/// Z.ai's error code for an overflow. Its message cannot be matched, because it depends on the account's
/// language.
const GLM_OVERFLOW: &str = "1261";
/// Phrases that precede the number of input tokens.
const BEFORE_INPUT: [&str; 17] = [
    "too long: ",
    "context limit: ",
    "resulted in ",
    "request has ",
    "prompt has ",
    "token count (",
    "token count of ",
    "request (",
    "input (",
    "input length ",
    "prompt contains ",
    "request contains ",
    "current length is ",
    "you passed ",
    "input length (",
    "n_keep (",
    "token count is ",
];
/// Phrases that precede the sum of input and output tokens.
const BEFORE_TOTAL: [&str; 4] = ["you requested ", "requested about ", "a total of ", "(requested: "];
/// Phrases that precede the number of requested output tokens. Those of `AFTER_OUTPUT` follow it.
const BEFORE_OUTPUT: [&str; 2] = [" + ", "is too large: "];
const AFTER_OUTPUT: [&str; 4] =
    [" output tokens", " in the output", " in the completion", " tokens for the completion"];
const BEFORE_LIMIT: [&str; 20] = [
    " > ",
    "limit is ",
    "length is ",
    "context size is ",
    "limit of ",
    "token limit: ",
    "length of only ",
    "context length of ",
    "allowed input length of ",
    "allowed (",
    "allowed ",
    "context size (",
    "context length (",
    "model with ",
    "should be [1, ",
    "length is only ",
    "allowed length (",
    "n_ctx (",
    "supports up to ",
    "model's max of ",
];

/// The context size divided by this stays free, as a margin for errors in the newest messages' token counts.
const MARGIN_SHARE: u64 = 20;
const OUTPUT_TOKENS_DEFAULT_MAX: u64 = 4_096;
/// The size of the smallest useful window.
const WINDOW_TOKENS_MIN: u64 = 128;

/// The tokens that stay free in a context of this size.
pub fn margin(context: u64) -> u64 {
    context / MARGIN_SHARE
}

/// The room for the output, unless the caller says otherwise.
pub fn default_output(context: u64) -> u64 {
    (context / 4).min(OUTPUT_TOKENS_DEFAULT_MAX)
}

/// Whether the error's first `code` that is a text has these digits, in JSON or as Python prints it. A later
/// one may be quoted from the request.
pub(crate) fn has_number_as_code(error: &str, digits: &str) -> bool {
    let pieces = error.split(['"', '\'']).map(|piece| piece.trim_matches(['\\', ' ']));
    let pieces = Vec::from_iter(pieces);
    pieces.windows(3).find(|field| field[..2] == ["code", ":"]).is_some_and(|field| field[2] == digits)
}

/// The provider's own figures for a request that it has rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Overflow {
    pub input_tokens: Option<u64>,
    pub context_tokens: Option<u64>,
    /// The output tokens that the request asked for, which may be more than its window had reserved.
    pub output_tokens: Option<u64>,
    /// Whether `context_tokens` is the account's limit of tokens per minute. `input_tokens` then includes all
    /// tokens that count towards that limit.
    pub is_per_minute: bool,
}

impl Overflow {
    /// `None` if the error is about something else.
    pub fn read(error: &str) -> Option<Overflow> {
        let error = error.to_ascii_lowercase();
        let is_other = |char: char| !matches!(char, '0'..='9' | ',');
        let number = |text: &str| text.replace(',', "").parse::<u32>().ok().filter(|number| *number > 0);
        let after = |words: &&str| {
            let mut rests = error.match_indices(words).map(|(at, _)| &error[at + words.len()..]);
            rests.find_map(|rest| number(rest.split(is_other).next()?))
        };
        let before = |words: &&str| {
            error.match_indices(words).find_map(|(at, _)| number(error[..at].rsplit(is_other).next()?))
        };
        // Treat a rate limit as an overflow if this request alone exceeds it, since waiting would not help.
        if error.contains("tokens per min")
            && !error.contains("output tokens per min")
            && let Some((limit, requested)) = after(&"limit ").zip(after(&"requested "))
            && requested > limit
        {
            let (input_tokens, context_tokens) = (Some(requested.into()), Some(limit.into()));
            return Some(Overflow { input_tokens, context_tokens, output_tokens: None, is_per_minute: true });
        }
        if !WORDINGS.iter().any(|words| error.contains(words)) && !has_number_as_code(&error, GLM_OVERFLOW) {
            return None;
        }
        let output = AFTER_OUTPUT.iter().find_map(before).or_else(|| BEFORE_OUTPUT.iter().find_map(after));
        let of_total = || BEFORE_TOTAL.iter().find_map(after)?.checked_sub(output.unwrap_or(0));
        let input = BEFORE_INPUT.iter().find_map(after).or_else(of_total).filter(|input| *input > 0);
        let [input, context_tokens, output_tokens] =
            [input, BEFORE_LIMIT.iter().find_map(after), output].map(|tokens| tokens.map(u64::from));
        // vLLM stops counting at the first token that does not fit.
        let is_counted = |input: &u64| {
            !error.contains("you passed ") || Some(input + output_tokens.unwrap_or(0) - 1) != context_tokens
        };
        Some(Overflow {
            input_tokens: input.filter(is_counted),
            context_tokens,
            output_tokens,
            is_per_minute: false,
        })
    }

    /// Like [`Self::read`], but also accepts an error about too many bytes. For a caller whose only remedy is
    /// a shorter request, which helps in both cases.
    pub fn read_with_bytes(error: &str) -> Option<Overflow> {
        Overflow::read(error).or_else(|| error.contains("request_too_large").then(Overflow::default))
    }

    /// The maximum size of the next request by the server's token counts, including instructions and tools.
    /// `added` is the number of tokens that the caller has added to the rejected window. `None` if the call
    /// asks for so much output that no window would fit.
    ///
    /// The excess may come from undercounted text, or from a fixed overhead of every request. Removing the
    /// whole excess from the window is enough in both cases. If the error has no figures, the window is
    /// halved.
    pub fn max_tokens(self, rejected: RequestReceipt, added: u64) -> Option<u64> {
        let window = u64::from(rejected.window.tokens) + added;
        let preamble = rejected.reserved.map_or(0, |reserved| reserved.preamble);
        let room = self.context_tokens.map(|context| {
            let output = rejected.reserved.map_or(default_output(context), |reserved| reserved.output);
            let output = if self.is_per_minute { 0 } else { output.max(self.output_tokens.unwrap_or(0)) };
            context.saturating_sub(output + margin(context))
        });
        // A per-minute figure includes the output. Whatever exceeds twice the window's count must be output.
        let needed = match self.input_tokens.filter(|_| self.is_per_minute) {
            Some(input) => Some(input.saturating_sub(2 * window)),
            None => self.output_tokens.map(|_| preamble),
        };
        if needed.zip(room).is_some_and(|(needed, room)| room < needed + WINDOW_TOKENS_MIN) {
            return None;
        }
        let kept = match (self.input_tokens, room) {
            (Some(input), Some(room)) if input > room => {
                // If the text was heavily undercounted, subtracting the excess would leave nothing. So keep
                // at least a quarter of the proportionally scaled window.
                let in_proportion = u128::from(window) * u128::from(room) / u128::from(input);
                window.saturating_sub(input - room).max(in_proportion as u64 / 4)
            }
            _ => window.min(room.map_or(window, |room| room.saturating_sub(preamble))) / 2,
        };
        Some(preamble + kept)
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
            ("the prompt is longer than the context length currently available to the model", None, None),
            (r#"{"error":{"code":"1261","message":"Prompt 超长"}}"#, None, None),
            ("Range of input length should be [1, 129024]", None, Some(129_024)),
            (
                "Your request exceeded model token limit: 131072 (requested: 140000)",
                Some(140_000),
                Some(131_072),
            ),
            ("prompt token count of 140000 exceeds the limit of 128000", Some(140_000), Some(128_000)),
            (
                "Input length 140000 exceeds the maximum allowed input length of 131040 tokens.",
                Some(140_000),
                Some(131_040),
            ),
            (
                "Please reduce the length of the messages. Current length is 9000 while limit is 8192",
                Some(9_000),
                Some(8_192),
            ),
            ("Cannot truncate prompt with n_keep (9000) >= n_ctx (8192)", Some(9_000), Some(8_192)),
            (
                "Input length (9000 tokens) exceeds the maximum allowed length (8192 tokens).",
                Some(9_000),
                Some(8_192),
            ),
            ("the input token count is 9000 but model only supports up to 8192.", Some(9_000), Some(8_192)),
            (
                "You passed 7193 input tokens and requested 1000 output tokens. However, the model's context \
                 length is only 8192 tokens, resulting in a maximum input length of 7192 tokens.",
                None,
                Some(8_192),
            ),
            ("total tokens exceeds the model's max of 8192", None, Some(8_192)),
            ("Input Tokens Exceeded: Number of input tokens exceeds maximum length.", None, None),
            (
                "Request too large for gpt-4o on tokens per min (TPM): Limit 30000, Requested 40000.",
                Some(40_000),
                Some(30_000),
            ),
            ("invalid params, context window exceeds limit", None, None),
            ("Prompt exceeds max length", None, None),
            ("prompt too long; exceeded max context length by 9000 tokens", None, None),
            ("tokens to keep from the initial prompt is greater than the context length", None, None),
            ("Your input exceeds the context window of this model.", None, None),
            ("ValidationException: Input is too long for requested model.", None, None),
        ] {
            let read = Overflow::read(error).unwrap();
            assert_eq!((read.input_tokens, read.context_tokens), (input_tokens, context_tokens), "{error}");
        }
        for other in [
            "Rate limit reached on tokens per minute (TPM): Limit 8000, Used 7000, Requested 2000.",
            "max_tokens: 100000 > 64000, which is the maximum allowed number of output tokens",
            "ThrottlingException: Too many tokens, please wait before trying again.",
            "The block is bound to a different conversation.",
        ] {
            assert_eq!(Overflow::read(other), None, "{other}");
        }
    }

    #[test]
    fn the_output_is_told_from_the_input() {
        let limit = "This model's maximum context length is 200000 tokens. However, you requested";
        for (error, input_tokens) in [
            (
                "input length and `max_tokens` exceed context limit: 140000 + 64000 > 200000".into(),
                Some(140_000),
            ),
            (
                format!("{limit} about 204000 tokens (140000 of text input, 64000 in the output)."),
                Some(140_000),
            ),
            (
                format!("{limit} 204000 tokens (140000 in the messages, 64000 in the completion)."),
                Some(140_000),
            ),
            // vLLM stops counting at the limit.
            (
                format!("{limit} 64000 output tokens and your prompt contains at least 136001 input tokens"),
                None,
            ),
        ] {
            let expected = Overflow {
                input_tokens,
                context_tokens: Some(200_000),
                output_tokens: Some(64_000),
                is_per_minute: false,
            };
            assert_eq!(Overflow::read(&error), Some(expected), "{error}");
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
            let overflow = Overflow { input_tokens, context_tokens, ..Overflow::default() };
            assert_eq!(overflow.max_tokens(rejected, 0), Some(max_tokens));
        }
    }

    #[test]
    fn no_limit_helps_if_the_output_takes_all_the_room() {
        let rejected = RequestReceipt::parse("0c1e09aa.40.9000.1000.16000").unwrap();
        for (error, max_tokens) in [
            ("exceed context limit: 10000 + 32000 > 32000", None),
            ("exceed context limit: 10000 + 24000 > 32000", Some(6_400)),
            ("tokens per min (TPM): Limit 8000, Requested 42000", None),
            ("tokens per min (TPM): Limit 8000, Requested 10000", Some(7_600)),
        ] {
            assert_eq!(Overflow::read(error).unwrap().max_tokens(rejected, 0), max_tokens, "{error}");
        }
    }
}
