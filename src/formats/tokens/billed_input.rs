//! Finds what a provider billed for the request that produced a reply.

use fastpaca_conversation::{Receipt, Speaker};

use crate::json::{Field, items};
use crate::receipt;
use crate::reply::draft::field;
use crate::reply::report::{REPORT, Usage, count};
use crate::stored::{Stored, kind};

/// An upper bound on a plausible billed input.
const INPUT_TOKENS_MAX: u64 = 100_000_000;

/// The input of the one request that produced a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BilledInput {
    /// All input, including what was read from a cache or written to it.
    pub input_tokens: u32,
    /// The tokens reserved for the request's preamble, if the reply records them.
    pub reserved_tokens: Option<u64>,
    /// The token count of the request's window, if the reply has a receipt.
    pub window_tokens: Option<u64>,
}

impl BilledInput {
    /// The billed input of a stored message. `None` if it has no usage, or one that covers more than one
    /// request.
    pub fn of(body: &str) -> Option<BilledInput> {
        let Stored { role, metadata, extra_fields, parts, .. } = Stored::read(body)?;
        BilledInput::read(&role, metadata, extra_fields.into_iter(), parts.into_iter())
    }

    pub(crate) fn read<'a>(
        role: &str,
        metadata: &'a str,
        extra_fields: impl Iterator<Item = Field<'a>>,
        parts: impl Iterator<Item = &'a str>,
    ) -> Option<BilledInput> {
        if Speaker::of(role.as_bytes()) != Some(Speaker::Assistant) {
            return None;
        }
        let window = field(metadata, &["window"]).unwrap_or_default();
        let tokens = count(window, "billed_tokens").or_else(|| {
            let usage = usage(metadata, extra_fields)?;
            // Google reports the first request's input separately if it has continued a response.
            count(of_provider(usage), "initial_input_tokens").or_else(|| {
                Usage::counts(usage).input_tokens.filter(|_| !is_sum(usage) && is_one_step(parts))
            })
        });
        let input_tokens = tokens.filter(|tokens| (1..=INPUT_TOKENS_MAX).contains(tokens))? as u32;
        let receipt = receipt::in_metadata(metadata).filter(|receipt| receipt.window != Receipt::FOREIGN);
        let reserved =
            receipt.and_then(|of| Some(of.reserved?.preamble)).or_else(|| count(window, "reserved_tokens"));
        Some(BilledInput {
            input_tokens,
            reserved_tokens: reserved.filter(|tokens| *tokens <= INPUT_TOKENS_MAX),
            window_tokens: receipt.map(|receipt| receipt.window.tokens.into()),
        })
    }
}

/// The usage object of a message.
pub(crate) fn usage<'a>(
    metadata: &'a str,
    mut extra_fields: impl Iterator<Item = Field<'a>>,
) -> Option<&'a str> {
    let own = || extra_fields.find(|field| field.name == "usage").map(|field| field.value);
    field(metadata, &[REPORT, "usage"]).or_else(|| field(metadata, &["usage"])).or_else(own)
}

/// The provider's own object in the usage of a report. Any other usage is returned as it is.
fn of_provider(usage: &str) -> &str {
    field(usage, &["provider"]).filter(|own| own.starts_with('{')).unwrap_or(usage)
}

/// Whether a usage says that the model read its input more than once.
fn is_sum(usage: &str) -> bool {
    let usage = of_provider(usage);
    let exceeds = |path, most| count(usage, path).is_some_and(|count| count > most);
    let tools = [
        "server_tool_use.web_search_requests",
        "server_tool_use.web_fetch_requests",
        "toolUsePromptTokenCount",
        "total_tool_use_tokens",
        "num_server_side_tools_used",
    ];
    exceeds("requests", 1)
        || tools.into_iter().any(|path| exceeds(path, 0))
        || items(field(usage, &["grounding_tool_count"]).unwrap_or_default()).next().is_some()
        || items(field(usage, &["iterations"]).unwrap_or_default()).nth(1).is_some()
}

/// Whether the parts are the output of one call, in which the provider ran no tools.
fn is_one_step<'a>(mut parts: impl Iterator<Item = &'a str>) -> bool {
    let mut steps = 0;
    parts.all(|part| {
        let kind = kind(part);
        steps += usize::from(kind == "step-start");
        steps <= 1 && !shows_provider_tool(&kind, part)
    })
}

fn shows_provider_tool(kind: &str, part: &str) -> bool {
    match kind {
        "server_tool_use" | "mcp_tool_use" | "server_tool_call" | "compaction" | "source-url" => true,
        "executableCode" | "toolCall" | "web_search_call" | "file_search_call" | "mcp_call" => true,
        "code_interpreter_call" | "image_generation_call" => true,
        "toolUse" => field(part, &["toolUse", "type"]) == Some(r#""server_tool_use""#),
        // In OpenAI Responses, the calls are other messages. Only searches and containers leave annotations.
        "output_text" => items(field(part, &["annotations"]).unwrap_or_default()).next().is_some(),
        _ => kind.ends_with("_tool_result") || field(part, &["providerExecuted"]) == Some("true"),
    }
}
