//! Computes the digest of what a request appends. It tells a repeated request from a different one with the
//! same idempotency key. Digests are stored, so they must never change.

use std::borrow::Cow;

use sha2::{Digest, Sha256};

use super::{EMPTY_METADATA, Message, NO_METADATA, NULL_METADATA};
use crate::receipt;
use crate::stored::timed;

/// Delimits the fields that only some messages have. The value cannot be mistaken for the length of a text,
/// because no text is that long.
const DELIMITER: u64 = u64::MAX;

impl Message<'_> {
    /// Whether release 0.1.0 kept the whole message. Its digest then has nothing that was added since.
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

/// The digest of the messages in one request, as they were sent.
pub fn digest_of(messages: &[Message<'_>]) -> [u8; 16] {
    let mut hash = Sha256::new();
    for message in &*without_dates_of_timed(messages) {
        let metadata = match message.metadata {
            EMPTY_METADATA | NULL_METADATA => NO_METADATA.into(),
            given => timed::without_flag(receipt::removed_from(given)),
        };
        text(&mut hash, |piece| piece(message.sent_role.json));
        text(&mut hash, |piece| message.write_parts(piece));
        text(&mut hash, |piece| piece(&metadata));
        hash.update(message.token_count.map_or(u64::MAX, u64::from).to_le_bytes());
        if !message.is_plain() {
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
