//! Cuts real text into the chats of an agent. No byte of the text is used twice.

use crate::Error;
use crate::text::Random;
use serde_json::{Value, json};
use std::ops::Range;
use std::path::Path;

/// The messages of a turn: the role, and the range of the text's bytes. Their mean is 2,000 bytes.
const TURN: [(&str, Range<u64>); 4] =
    [("user", 40..360), ("assistant", 40..160), ("tool", 400..10_000), ("assistant", 500..4_500)];
/// The place in a turn of the message that calls the tool.
const CALL: usize = 1;
pub(super) const MESSAGES: usize = 5 * TURN.len();
/// They take turns to own the chats.
pub(super) const USERS: u64 = 16;

/// Joins the files below a directory, in the order of their paths.
pub(super) fn read_text(dir: &Path) -> Result<String, Error> {
    if !dir.is_dir() {
        return Err(format!("{} is not a directory", dir.display()).into());
    }
    let paths = support::files::files(dir);
    let read = |path| std::fs::read_to_string(path).map_err(|error| format!("{path:?}: {error}").into());
    paths.iter().map(read).collect()
}

pub(super) struct Message<'a> {
    pub(super) role: &'static str,
    pub(super) content: &'a str,
    /// The fields that link a tool's call and its result.
    pub(super) tool: Option<Value>,
}

pub(super) struct Chats<'a> {
    /// The texts of all messages, chat by chat.
    texts: Vec<&'a str>,
}

impl<'a> Chats<'a> {
    /// Each chat is a consecutive piece of the text, and the chats are spread evenly over it. Their messages
    /// are `scale` times as long as usual.
    pub(super) fn cut(text: &'a str, count: u64, scale: usize) -> Result<Chats<'a>, Error> {
        let mut random = Random::new(0);
        let ranges = TURN.iter().cycle().take(count as usize * MESSAGES).map(|(_, range)| range);
        let sizes: Vec<usize> = ranges
            .map(|range| scale * (range.start + random.below(range.end - range.start)) as usize)
            .collect();
        let needed: usize = sizes.iter().sum();
        let spare = text.len().checked_sub(needed).ok_or_else(|| {
            format!("{count} conversations need {needed} bytes of text, and the files have {}", text.len())
        })?;
        let mut texts = Vec::new();
        let mut start = 0;
        for chat in sizes.chunks(MESSAGES) {
            for size in chat {
                texts.push(&text[text.floor_char_boundary(start)..text.floor_char_boundary(start + size)]);
                start += size;
            }
            start += spare / count as usize;
        }
        Ok(Chats { texts })
    }

    pub(super) fn count(&self) -> u64 {
        (self.texts.len() / MESSAGES) as u64
    }

    pub(super) fn text_bytes(&self) -> u64 {
        self.texts.iter().map(|text| text.len() as u64).sum()
    }

    pub(super) fn messages(&self, chat: u64) -> Vec<Message<'a>> {
        let message = |index: usize| {
            let turn = index / TURN.len();
            let place = index % TURN.len();
            let id = format!("call_{:08x}", Random::new(chat << 8 | turn as u64).below(u64::MAX));
            let role = TURN[place].0;
            let tool = if place == CALL {
                let function = json!({"name": "read", "arguments": format!(r#"{{"page":{turn}}}"#)});
                Some(json!({"tool_calls": [{"id": id, "type": "function", "function": function}]}))
            } else {
                (role == "tool").then(|| json!({"tool_call_id": id}))
            };
            Message { role, content: self.texts[chat as usize * MESSAGES + index], tool }
        };
        (0..MESSAGES).map(message).collect()
    }
}

pub(super) fn user_of(chat: u64) -> String {
    format!("u{}", chat % USERS)
}
