//! Computes digests of what a request appends. They tell a repeated request from a different one with the
//! same idempotency key.

use std::borrow::Cow;

use sha2::{Digest, Sha256};

use super::{EMPTY_METADATA, Message, NO_METADATA, NULL_METADATA};
use crate::receipt;
use crate::stored::timed;

/// Digests of the messages in one request, as they were sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Digests {
    /// Covers every field.
    pub whole: [u8; 16],
    /// Covers only what a node of version 0.1.0 keeps: role, parts, metadata and token count. `None` if that
    /// is everything, or if such a node would reject one of the messages.
    pub by_first: Option<[u8; 16]>,
}

/// Delimits the fields that only some messages have. The value cannot be mistaken for the length of a text,
/// because no text is that long.
const DELIMITER: u64 = u64::MAX;

impl Digests {
    pub fn of(messages: &[Message<'_>]) -> Digests {
        let messages = &*without_dates_of_timed(messages);
        let by_first = messages.iter().any(|message| !message.is_plain())
            && messages.iter().all(|message| message.kept_by_first.is_some());
        Digests { whole: digest(messages, true), by_first: by_first.then(|| digest(messages, false)) }
    }
}

impl Message<'_> {
    /// Whether a node of version 0.1.0 would keep the whole message.
    fn is_plain(&self) -> bool {
        self.kept_by_first == Some(self.parts.len()) && self.extra_fields.is_empty() && self.sent_as.is_none()
    }
}

/// Removes the date of each timed message, because a client that retries a request dates the message again.
fn without_dates_of_timed<'m, 'a>(messages: &'m [Message<'a>]) -> Cow<'m, [Message<'a>]> {
    let mut undated = Cow::Borrowed(messages);
    for (at, message) in messages.iter().enumerate() {
        if timed::is_timed(message.metadata) {
            undated.to_mut()[at] = message.clone().undated();
        }
    }
    undated
}

fn digest(messages: &[Message<'_>], whole: bool) -> [u8; 16] {
    let mut hash = Sha256::new();
    for message in messages {
        let parts = match message.kept_by_first {
            Some(parts) if !whole => parts,
            _ => message.parts.len(),
        };
        let metadata = match message.metadata {
            EMPTY_METADATA | NULL_METADATA => NO_METADATA.into(),
            given => timed::without_flag(receipt::removed_from(given)),
        };
        text(&mut hash, |piece| piece(message.sent_role.json));
        text(&mut hash, |piece| message.write_parts(parts, piece));
        text(&mut hash, |piece| piece(&metadata));
        hash.update(message.token_count.map_or(u64::MAX, u64::from).to_le_bytes());
        if whole && !message.is_plain() {
            hash.update(DELIMITER.to_le_bytes());
            text(&mut hash, |piece| piece(message.sent_as.map_or("", |sent_as| sent_as.name())));
            message.extra_fields.iter().for_each(|field| text(&mut hash, |piece| piece(field)));
            hash.update(DELIMITER.to_le_bytes());
        }
    }
    let mut digest = [0; 16];
    digest.copy_from_slice(&hash.finalize()[..16]);
    digest
}

/// Adds a text to the digest, after its length. `write` hands out the text in pieces.
fn text(hash: &mut Sha256, write: impl Fn(&mut dyn FnMut(&str))) {
    let mut len = 0;
    write(&mut |piece| len += piece.len() as u64);
    hash.update(len.to_le_bytes());
    write(&mut |piece| hash.update(piece));
}
