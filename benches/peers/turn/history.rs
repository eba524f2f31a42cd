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

/// What is appended before the model is called, and the model's reply. An agent calls the model after each
/// tool result too, so most of its turns are a result and the next call.
pub(super) struct Turn {
    pub(super) conversation: u64,
    pub(super) input: String,
    pub(super) reply: Reply,
}

pub(super) enum Reply {
    Text(&'static str),
    /// The `arguments` are escaped for a JSON string.
    Call {
        id: String,
        arguments: String,
    },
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

    /// The number of messages that have about this size together.
    pub(super) fn messages_in(self, bytes: usize) -> usize {
        let sample: Vec<String> = (0..=ROUNDS).flat_map(|turn| self.turn(0, turn).messages()).collect();
        bytes * sample.len() / sample.concat().len()
    }

    pub(super) fn turn(self, conversation: u64, turn: u64) -> Turn {
        let mut random = Random::new((conversation << 32) | turn);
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
        let reply = if round == rounds {
            Reply::Text(text(900))
        } else {
            let arguments = format!(r#"{{\"query\":\"{}\"}}"#, text(40));
            Reply::Call { id: format!("call_{turn:08}"), arguments }
        };
        Turn { conversation, input, reply }
    }
}

impl Turn {
    pub(super) fn messages(self) -> [String; 2] {
        [self.input, self.reply.message()]
    }
}

impl Reply {
    pub(super) fn message(&self) -> String {
        format!("{{{}}}", self.fields())
    }

    /// The message without its braces, so that more fields can follow.
    pub(super) fn fields(&self) -> String {
        match self {
            Reply::Text(text) => format!(r#""role":"assistant","content":"{text}""#),
            Reply::Call { id, arguments } => {
                let function = format!(r#"{{"name":"search","arguments":"{arguments}"}}"#);
                let call = format!(r#"{{"id":"{id}","type":"function","function":{function}}}"#);
                format!(r#""role":"assistant","content":null,"tool_calls":[{call}]"#)
            }
        }
    }
}
