//! The tokens that each family of models puts around instructions, tools and messages. The values are
//! published, or fitted to recorded usage: see `docs/tokens.md`.

use super::spec::{Method, Version};

/// Assumed for a tool that a provider defines, if its size is unknown.
const UNKNOWN_TOOL_TOKENS: u64 = 500;

/// What a family of models adds to the content of a request, in its own tokens.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Framing {
    pub(super) family: Family,
    /// The tokens added once to each request.
    pub(super) request: u64,
    /// The tokens around a user or system message. `reply` is the same for a message of the model.
    pub(super) message: u64,
    pub(super) reply: u64,
    /// The tokens around a call. `argument` is added for each of its arguments, and `result` for its result.
    pub(super) call: u64,
    pub(super) argument: u64,
    pub(super) result: u64,
    /// The additional tokens for each result, if the model made several parallel calls.
    pub(super) parallel: u64,
    /// Whether the results of parallel calls are shown as JSON strings, with escapes.
    pub(super) quotes_parallel: bool,
    pub(super) reasoning: Reasoning,
    /// Whether only the names and values in calls and results are billed, without JSON's punctuation.
    pub(super) bills_words: bool,
}

/// A provider's models, with what they add to tools.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Family {
    /// GPT is shown tools as TypeScript, after a prompt that differs between OpenAI's two APIs.
    Gpt { chat_prompt: u64, responses_prompt: u64, web_search: u64 },
    /// Claude is shown tools as JSON, after a prompt that is longer if it must call a tool.
    Claude { prompt: u64, forced_prompt: u64 },
    /// Gemini is shown a tool's names and strings, in a syntax of its own.
    Gemini { syntax: Syntax, reasoning_on_vertex: Reasoning },
}

/// What Gemini adds for each element of a tool.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Syntax {
    pub(super) tool: u64,
    pub(super) description: u64,
    pub(super) property: u64,
    /// The tokens for each object nested in the parameters.
    pub(super) object: u64,
}

/// Which of its earlier reasoning a model is billed for again.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Reasoning {
    None,
    /// The reasoning since the last user message.
    OfTurn,
    All,
}

impl Framing {
    /// `name` is the model's name in lower case.
    pub(super) fn of(method: Method, name: &str) -> Framing {
        match method {
            Method::Claude(version) => Framing::claude(version, name),
            Method::Gemini(version) => Framing::gemini(version),
            Method::Tiktoken(_) | Method::NewestGpt | Method::Chars(_) => Framing::gpt(name),
        }
    }

    fn gpt(name: &str) -> Framing {
        let gpt_4 = Framing {
            family: Family::Gpt { chat_prompt: 15, responses_prompt: 11, web_search: 260 },
            request: 3,
            message: 4,
            reply: 4,
            call: 7,
            argument: 0,
            result: 6,
            parallel: 5,
            quotes_parallel: true,
            reasoning: Reasoning::OfTurn,
            bills_words: false,
        };
        let family = Family::Gpt { chat_prompt: 98, responses_prompt: 16, web_search: 4_380 };
        let gpt_5 = Framing {
            family,
            request: 2,
            reply: 6,
            call: 10,
            result: 9,
            parallel: 4,
            quotes_parallel: false,
            ..gpt_4
        };
        let minor = name.strip_prefix("gpt-5.").and_then(|rest| rest.bytes().next());
        if name.starts_with("gpt-6") || minor >= Some(b'6') {
            Framing { reasoning: Reasoning::All, ..gpt_5 }
        } else if ["gpt-5", "o1", "o3", "o4"].iter().any(|series| name.starts_with(series)) {
            gpt_5
        } else {
            gpt_4
        }
    }

    fn claude(version: Version, name: &str) -> Framing {
        let (prompt, forced_prompt) = match version {
            (..=3, _) if name.contains("haiku") => (264, 355),
            (..=3, _) | (4, ..=4) => (313, 315),
            (4, 5 | 6) => (496, 588),
            (4, 7) => (675, 804),
            _ if name.contains("sonnet") => (354, 474),
            _ => (290, 410),
        };
        let keeps_all = version >= (4, 6) || version == (4, 5) && name.contains("opus");
        Framing {
            family: Family::Claude { prompt, forced_prompt },
            request: 4,
            message: 3,
            reply: 3,
            call: 33,
            argument: 13,
            result: 12,
            parallel: 17,
            quotes_parallel: false,
            reasoning: if keeps_all { Reasoning::All } else { Reasoning::OfTurn },
            bills_words: false,
        }
    }

    fn gemini(version: Version) -> Framing {
        let ([tool, description, property, object], reasoning, reasoning_on_vertex) = match version {
            (..=1, _) | (2, ..=4) => ([0, 0, 0, 0], Reasoning::None, Reasoning::None),
            (2, _) => ([18, 0, 8, 35], Reasoning::None, Reasoning::OfTurn),
            (3, 0) => ([13, 5, 12, 7], Reasoning::OfTurn, Reasoning::None),
            _ => ([13, 5, 12, 7], Reasoning::OfTurn, Reasoning::OfTurn),
        };
        let syntax = Syntax { tool, description, property, object };
        let framing = Framing {
            family: Family::Gemini { syntax, reasoning_on_vertex },
            request: 0,
            message: 1,
            reply: 1,
            call: 6,
            argument: 0,
            result: 5,
            parallel: 0,
            quotes_parallel: false,
            reasoning,
            bills_words: false,
        };
        if version < (2, 5) { framing.on_vertex() } else { framing }
    }

    /// The framing on Vertex AI, which bills every Gemini version as Google's other API billed those before
    /// 2.5.
    pub(super) fn on_vertex(self) -> Framing {
        let Family::Gemini { reasoning_on_vertex: reasoning, .. } = self.family else { return self };
        Framing { call: 0, result: 0, reasoning, bills_words: true, ..self }
    }
}

impl Family {
    /// What a tool that the provider defines adds, by its type.
    pub(super) fn builtin_tool(self, kind: &str) -> u64 {
        let known: &[(&str, u64)] = match self {
            Family::Gpt { web_search, .. } => {
                &[("image_generation", 330), ("tool_search", 250), ("web_search", web_search)]
            }
            Family::Claude { .. } => &[
                ("advisor", 740),
                ("bash", 325),
                ("browser_toolset", 6_300),
                ("code_execution", 1_770),
                ("computer_toolset", 4_200),
                ("computer", 1_230),
                ("memory", 1_070),
                ("text_editor", 700),
                ("tool_search", 215),
                ("web_fetch", 525),
                ("web_search", 1_710),
            ],
            Family::Gemini { .. } => return 0,
        };
        known
            .iter()
            .find(|(prefix, _)| kind.starts_with(prefix))
            .map_or(UNKNOWN_TOOL_TOKENS, |(_, tokens)| *tokens)
    }
}
