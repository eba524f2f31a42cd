//! The paths that stand for the files of messages: `/v1/conversations/ID/events/SEQ/files/DIGEST`.
//!
//! The digest is that of the file's content. So a link never leads to another file, even after the ID of its
//! conversation was reused.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::api::access::Signer;
use crate::conversation::ConversationId;
use crate::formats::files::{Slot, files_by_digest, replaced};
use crate::formats::json::string;

const CONVERSATIONS: &str = "/v1/conversations/";
/// All but the characters that URLs never escape.
pub(crate) const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
/// No link is longer, even with the longest ID and a server's address before it.
const LINK_BYTES_MAX: usize = 4 << 10;

/// Makes links to the files of one conversation.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct FileLinks {
    pub id: ConversationId,
    pub signer: Option<Signer>,
}

impl FileLinks {
    /// A stored message with links instead of its files.
    pub(crate) fn put_into<'a>(&self, seq: u64, body: &'a str) -> Cow<'a, str> {
        let link = |(digest, file): (u128, Slot<'_>)| {
            let path = path_of(&self.id, seq, digest);
            let query = self.signer.as_ref().map(|signer| signer.query(&path)).unwrap_or_default();
            (file.at, format!(r#""{path}{query}""#))
        };
        replaced(body, files_by_digest(body).map(link))
    }
}

/// The file that a link stands for.
pub(crate) struct LinkedFile {
    pub id: ConversationId,
    pub seq: u64,
    pub digest: u128,
    /// Has the signature, if there is one.
    pub query: String,
}

impl LinkedFile {
    /// Parses the link in a slot. `None` if the slot has no link. A page may have prefixed the server's
    /// address.
    pub(crate) fn of(slot: &Slot<'_>) -> Option<LinkedFile> {
        let link = string(Some(slot.json).filter(|json| json.len() <= LINK_BYTES_MAX)?)?;
        let (path, query) = link.split_once('?').unwrap_or((&link, ""));
        let (_, path) = path.rsplit_once(CONVERSATIONS)?;
        let [id, "events", seq, "files", digest] = path.split('/').collect::<Vec<_>>()[..] else {
            return None;
        };
        let id = ConversationId::parse(&percent_decode_str(id).decode_utf8().ok()?).ok()?;
        Some(LinkedFile {
            id,
            seq: seq.parse().ok()?,
            digest: parse_digest(digest)?,
            query: query.to_owned(),
        })
    }

    pub(crate) fn path(&self) -> String {
        path_of(&self.id, self.seq, self.digest)
    }
}

fn path_of(id: &ConversationId, seq: u64, digest: u128) -> String {
    let id = utf8_percent_encode(id.as_str(), ENCODED);
    format!("{CONVERSATIONS}{id}/events/{seq}/files/{digest:032x}")
}

pub(crate) fn parse_digest(text: &str) -> Option<u128> {
    if text.len() == 32 { u128::from_str_radix(text, 16).ok() } else { None }
}
