//! The messages of the conversations, in the format of OpenAI Chat Completions. Every run sends the same.

use fastpaca::advise::trial::text::{Random, prose};
use std::sync::LazyLock;

/// Texts are cut from this. It is far larger than what gzip looks back on.
static CORPUS: LazyLock<String> = LazyLock::new(|| prose(&mut Random::new(0), 4 << 20));

/// Tool rounds between two messages of an agent's user.
const ROUNDS: u64 = 20;

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum History {
    /// User messages of 300 bytes and replies of 900
    Chat,
    /// After each user message, 20 tool calls with results of 150 bytes
    Agent,
}

impl History {
    pub(super) fn name(self) -> &'static str {
        match self {
            History::Chat => "chat",
            History::Agent => "agent",
        }
    }

    /// A number of turns that more than fills a window.
    pub(super) fn turns_beyond(self, tokens: u64) -> u64 {
        match self {
            History::Chat => tokens / 150,
            History::Agent => tokens / 40,
        }
    }

    /// What is appended before the model is called, and the model's reply. An agent calls the model after
    /// each tool result too, so most of its turns are a result and the next call.
    pub(super) fn turn(self, conversation: usize, turn: u64) -> [String; 2] {
        let mut random = Random::new(((conversation as u64) << 32) | turn);
        let mut text = |bytes: usize| {
            let start = random.below((CORPUS.len() - bytes) as u64) as usize;
            &CORPUS[start..start + bytes]
        };
        let rounds = if self == History::Agent { ROUNDS } else { 0 };
        let round = turn % (rounds + 1);
        let input = match round {
            0 => format!(r#"{{"role":"user","content":"{}"}}"#, text(300)),
            _ => format!(
                r#"{{"role":"tool","tool_call_id":"call_{:08}","content":"{}"}}"#,
                turn - 1,
                text(150)
            ),
        };
        if round == rounds {
            return [input, format!(r#"{{"role":"assistant","content":"{}"}}"#, text(900))];
        }
        let function = format!(r#"{{"name":"search","arguments":"{{\"query\":\"{}\"}}"}}"#, text(40));
        let call = format!(r#"{{"id":"call_{turn:08}","type":"function","function":{function}}}"#);
        [input, format!(r#"{{"role":"assistant","content":null,"tool_calls":[{call}]}}"#)]
    }
}
