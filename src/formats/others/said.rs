//! What the user or the assistant said in a message.
//!
//! Tool results and files are left out: they may carry injected instructions, and hold most of the bytes.
//! References store byte ranges of this text, so changing the rules here invalidates the references to the
//! affected messages.

use std::ops::Range;

use fastpaca_conversation::Speaker;
use serde::{Deserialize, Serialize};

use super::reference::{ChatKey, Hit};
use crate::json::string;
use crate::reduce::END_TAG;
use crate::search::texts_of;
use crate::stored::Stored;
use crate::stored::date::date;

/// The text of one message. Nodes exchange the types of this file, so their field names must not change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Said {
    pub seq: u64,
    pub is_user: bool,
    /// The message's own date, or else the time of its append.
    pub written_at_ms: i64,
    /// See [`Hit::check`].
    pub check: u16,
    pub text: String,
}

/// The part of a message that a hit names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Quote {
    pub is_user: bool,
    pub written_at_ms: i64,
    pub text: String,
    /// Whether the message continues after the quote.
    pub has_more: bool,
}

impl Said {
    /// `None` if the stored message is redacted, or has no text of the user or the assistant.
    pub fn read(seq: u64, body: &str, inserted_at_ms: u64) -> Option<Said> {
        let stored = Stored::read(body).filter(|stored| !stored.is_redacted)?;
        let is_user = match Speaker::of(stored.role.as_bytes())? {
            Speaker::User => true,
            Speaker::Assistant => false,
            Speaker::Tool | Speaker::System => return None,
        };
        let mut text = String::new();
        for part in texts_of(&stored.parts).into_iter().filter_map(string) {
            let part = if is_user { &*part } else { without_reasoning(&part) };
            // Claude begins a new part at each citation, in the middle of a sentence.
            let is_joined =
                text.is_empty() || text.ends_with(char::is_whitespace) || part.starts_with([' ', '.', ',']);
            text.extend([if is_joined { "" } else { "\n" }, part]);
        }
        let own_date = stored.created_at.and_then(date).map(|date| date.as_millisecond());
        let written_at_ms = own_date.unwrap_or(inserted_at_ms as i64);
        let check = (inserted_at_ms ^ text.len() as u64) as u16;
        (!text.trim().is_empty()).then_some(Said { seq, is_user, written_at_ms, check, text })
    }

    pub(super) fn hit(&self, chat: ChatKey, bytes: Range<usize>) -> Hit {
        Hit { chat, seq: self.seq, check: self.check, bytes }
    }

    /// `None` if the hit was found in another message.
    pub fn quote(&self, hit: &Hit) -> Option<Quote> {
        let text = self.text.get(hit.bytes.clone()).filter(|_| hit.check == self.check)?.to_owned();
        let has_more = hit.bytes.end < self.text.len();
        Some(Quote { is_user: self.is_user, written_at_ms: self.written_at_ms, text, has_more })
    }
}

fn without_reasoning(text: &str) -> &str {
    match text.split_once(END_TAG) {
        Some((_, answer)) => answer.trim_start(),
        // The reply was stopped while the model was thinking.
        None if text.trim_start().starts_with("<think>") => "",
        None => text,
    }
}
