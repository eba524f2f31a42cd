//! The text of a receipt, which a client gets with a window and stores with the reply.
//!
//! The text is the window's digest in hexadecimal and its sizes in decimal, separated by dots:
//! `5c1e09aa.12.840`. A window for a whole request adds the tokens reserved for the instructions and tools,
//! and for the output. The [manifest](crate::receipt::manifest) follows. After a rejection, the receipt ends
//! with an [`Attempt`](crate::fallback::Attempt). Messages store this text, so its spelling must never
//! change.

pub mod manifest;
pub mod overflow;
pub mod steps;
pub mod unread;

use std::borrow::Cow;
use std::fmt;

use fastpaca_conversation::{Receipt, inspect_part};

use crate::fallback::SEPARATOR;
use crate::json::fields::with_field;
use crate::json::{get_field, string};
use crate::stored::Stored;

/// The field of a chunk with which a writer records the request of a streamed reply.
const CHUNK_FIELD: &str = "fastpaca_receipt";
/// The maximum length of a receipt.
const BYTES_MAX: usize = 106 + manifest::BYTES_MAX;

/// All that a receipt says about a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestReceipt {
    pub window: Receipt,
    pub reserved: Option<Reserved>,
}

/// The tokens that a whole request has set aside.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Reserved {
    pub preamble: u64,
    pub output: u64,
}

impl RequestReceipt {
    pub fn parse(text: &str) -> Option<RequestReceipt> {
        let number = |text: &str| text.parse::<u64>().ok().filter(|number| *number < 1 << 56);
        let text = text.split_once([manifest::START, SEPARATOR]).map_or(text, |(text, _)| text);
        let fields: Vec<&str> = text.splitn(6, '.').collect();
        let ([prefix, messages, tokens], reserved) = fields.split_first_chunk()?;
        let prefix =
            u32::from_str_radix(prefix, 16).ok().filter(|digest| *digest > 0 && prefix.len() == 8)?;
        let reserved = match reserved {
            [] => None,
            [preamble, output] => Some(Reserved { preamble: number(preamble)?, output: number(output)? }),
            _ => return None,
        };
        let window = Receipt { prefix, tokens: tokens.parse().ok()?, messages: messages.parse().ok()? };
        Some(RequestReceipt { window, reserved })
    }
}

impl fmt::Display for RequestReceipt {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Receipt { prefix, tokens, messages } = self.window;
        write!(out, "{prefix:08x}.{messages}.{tokens}")?;
        self.reserved.map_or(Ok(()), |Reserved { preamble, output }| write!(out, ".{preamble}.{output}"))
    }
}

/// The receipt in the metadata of a message. A text that cannot be parsed counts as the receipt of a request
/// that this server has not made.
pub(crate) fn in_metadata(metadata: &str) -> Option<RequestReceipt> {
    let text = text_in(metadata)?;
    Some(RequestReceipt::parse(&text).unwrap_or(RequestReceipt { window: Receipt::FOREIGN, reserved: None }))
}

pub(crate) fn text_in(metadata: &str) -> Option<Cow<'_, str>> {
    string(get_field(get_field(metadata, "window")?, "receipt")?)
}

/// The metadata without the receipt and its `reserved_tokens`. Neither may affect a message's identity, since
/// a job that stores its reply again may no longer have them.
pub(crate) fn removed_from(metadata: &str) -> Cow<'_, str> {
    let window = get_field(metadata, "window").filter(|window| get_field(window, "receipt").is_some());
    let Some(window) = window else { return metadata.into() };
    let window = with_field(&with_field(window, &["receipt"], None), &["reserved_tokens"], None);
    with_field(metadata, &["window"], Some(&*window).filter(|window| *window != "{}")).into()
}

/// Prepares a stored message for another conversation, whose requests differ from the one that produced it. A
/// message with signed reasoning or an OpenAI item ID gets a receipt that matches no request.
pub fn without_request(body: &str) -> Cow<'_, str> {
    let is_signed = |part: &&str| inspect_part(part).is_ok_and(|facts| facts.kind.is_signed());
    if !names_an_item(body) && !Stored::read(body).is_some_and(|stored| stored.parts.iter().any(is_signed)) {
        return body.into();
    }
    let message = as_foreign(body);
    message[1..message.len() - 1].to_owned().into()
}

/// Whether a message, as sent or as stored, has the ID of an item that OpenAI has a copy of.
pub(crate) fn names_an_item(message: &str) -> bool {
    let has_own_id = get_field(message, "id").is_some_and(|id| id.starts_with("\"msg_"));
    has_own_id && get_field(message, "role") == Some(r#""assistant""#) || message.contains("\"itemId\"")
}

/// Returns the message as an object with the receipt `foreign`, which marks a message that is no longer what
/// its provider returned.
pub(crate) fn as_foreign(message: &str) -> String {
    with_field(message, &["metadata", "window", "receipt"], Some(r#""foreign""#))
}

/// Whether a stored message has the receipt of [`as_foreign`].
pub(crate) fn is_foreign(body: &[u8]) -> bool {
    memchr::memmem::find(body, br#""receipt":"foreign""#).is_some()
}

/// Whether a receipt, as a JSON string, is short enough to be stored.
pub fn is_storable(json: &str) -> bool {
    json.starts_with('"') && json.len() <= BYTES_MAX
}

/// A message with this receipt, which is a JSON string. A message that has its own keeps it.
pub fn with_receipt<'m>(message: &'m str, json: &str) -> Cow<'m, str> {
    if !message.starts_with('{') || get_field(message, "metadata").and_then(text_in).is_some() {
        return message.into();
    }
    with_field(message, &["metadata", "window", "receipt"], Some(json)).into()
}

/// The receipt in a reply's chunk, as a JSON string. `None` if the chunk is not a receipt.
pub fn in_chunk(chunk: &[u8]) -> Option<&str> {
    let fields = chunk.trim_ascii().strip_prefix(b"{")?.trim_ascii_start();
    fields.strip_prefix(b"\"")?.strip_prefix(CHUNK_FIELD.as_bytes())?;
    let receipt = get_field(str::from_utf8(fields).ok()?, CHUNK_FIELD);
    receipt.filter(|json| is_storable(json))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipts_keep_their_spelling() {
        let window = Receipt { prefix: 0x0c1e_09aa, tokens: 840, messages: 12.try_into().unwrap() };
        let whole = Some(Reserved { preamble: 310, output: 4_096 });
        for (reserved, text) in [(None, "0c1e09aa.12.840"), (whole, "0c1e09aa.12.840.310.4096")] {
            assert_eq!(RequestReceipt { window, reserved }.to_string(), text);
            assert_eq!(RequestReceipt::parse(text), Some(RequestReceipt { window, reserved }));
            assert_eq!(RequestReceipt::parse(&format!("{text}~clean.0.0.9f3a")), RequestReceipt::parse(text));
        }
        for other in ["", "changed", "1.2.3", "00000000.1.1", "0c1e09aa.0.840", "0c1e09aa.12.840.310"] {
            let metadata = format!(r#"{{"window":{{"receipt":"{other}"}}}}"#);
            assert_eq!(in_metadata(&metadata).unwrap().window, Receipt::FOREIGN, "{other}");
        }
    }
}
