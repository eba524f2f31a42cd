//! Stands in for a model that streams a reply, with a chunk of OpenAI Chat Completions for each word.

use super::Way;
use super::history::{Reply, Turn};
use crate::replies::CHUNK_EVERY;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The fields that OpenAI repeats in every chunk. They are most of its size.
const HEAD: &str = concat!(
    r#""id":"chatcmpl-0123456789abcdefghijklmnopqrs","object":"chat.completion.chunk","created":1700000000,"#,
    r#""model":"gpt-4o-2024-08-06","service_tier":"default","system_fingerprint":"fp_0123456789""#
);
/// Models do not produce their chunks in step, so conversations begin at this many points of an interval.
const PHASES: u32 = 20;

pub(super) struct Stream {
    chunks: Vec<String>,
    taken: usize,
    /// When the next chunk is due.
    due: Instant,
    interval: Duration,
}

impl Stream {
    pub(super) fn start(turn: &Turn, way: Way, input_tokens: u64) -> Stream {
        let interval = if way == Way::Paced { CHUNK_EVERY } else { Duration::ZERO };
        let due = Instant::now() + interval * (turn.conversation as u32 % PHASES) / PHASES;
        Stream { chunks: chunks(&turn.reply, input_tokens), taken: 0, due, interval }
    }

    /// Waits for the next chunk, and returns all that are due. So a writer that falls behind sends batches.
    pub(super) async fn next(&mut self) -> Option<&[String]> {
        let first = self.taken;
        if first == self.chunks.len() {
            return None;
        }
        // Even a timer that is due waits for the next millisecond.
        if self.due > Instant::now() {
            sleep_until(self.due).await;
        }
        let now = Instant::now();
        while self.taken < self.chunks.len() && self.due <= now {
            self.taken += 1;
            self.due += self.interval;
        }
        Some(&self.chunks[first..self.taken])
    }
}

/// What the provider bills for a call.
pub(super) fn usage(input_tokens: u64) -> String {
    format!(r#"{{"prompt_tokens":{input_tokens},"completion_tokens":150}}"#)
}

fn chunks(reply: &Reply, input_tokens: u64) -> Vec<String> {
    let chunk = |delta: &str, finish_reason: &str| {
        let choice = format!(r#"{{"index":0,"delta":{{{delta}}},"finish_reason":{finish_reason}}}"#);
        format!(r#"{{{HEAD},"choices":[{choice}]}}"#)
    };
    let (opening, text, finish_reason) = match reply {
        Reply::Text(text) => (r#""content":"""#.to_owned(), *text, r#""stop""#),
        Reply::Call { id, arguments } => {
            let call = format!(r#""index":0,"id":"{id}","type":"function","function":{{"name":"search"}}"#);
            (format!(r#""tool_calls":[{{{call}}}]"#), arguments.as_str(), r#""tool_calls""#)
        }
    };
    let delta = |word| match reply {
        Reply::Text(_) => format!(r#""content":"{word}""#),
        Reply::Call { .. } => format!(r#""tool_calls":[{{"index":0,"function":{{"arguments":"{word}"}}}}]"#),
    };
    let mut chunks = vec![chunk(&format!(r#""role":"assistant",{opening}"#), "null")];
    chunks.extend(text.split_inclusive(' ').map(|word| chunk(&delta(word), "null")));
    chunks.push(chunk("", finish_reason));
    chunks.push(format!(r#"{{{HEAD},"choices":[],"usage":{}}}"#, usage(input_tokens)));
    chunks
}
