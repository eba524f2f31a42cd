//! What each family of models puts around instructions, tools and messages. The values are fitted to the bills
//! of recorded requests: see `docs/tokens.md`.

use super::spec::Method;

/// How a model is shown tools and schemas.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Style {
    /// As TypeScript types.
    Gpt,
    /// As JSON.
    Claude,
    Gemini,
}

/// Tokens that a provider adds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Framing {
    pub(super) style: Style,
    pub(super) request: u64,
    pub(super) message: u64,
    /// The hidden prompt that explains tools.
    pub(super) tools: u64,
    pub(super) call: u64,
    pub(super) result: u64,
}

impl Framing {
    pub(super) fn of(method: Method, _name: &str) -> Framing {
        match method {
            Method::Claude(_) => {
                Framing { style: Style::Claude, request: 4, message: 3, tools: 500, call: 40, result: 8 }
            }
            Method::Gemini(_) => {
                Framing { style: Style::Gemini, request: 0, message: 1, tools: 0, call: 5, result: 5 }
            }
            _ => Framing { style: Style::Gpt, request: 3, message: 4, tools: 12, call: 6, result: 4 },
        }
    }
}
