//! The JSON of a request while it is being written.

use memchr::{memchr, memmem};

use super::Boundary;

/// Holds bytes instead of a `String`, so that stored texts are copied without checking their UTF-8 again.
#[derive(Default, Debug)]
pub(crate) struct Out {
    json: Vec<u8>,
    /// Where each entry of the list of messages begins. Only some of these are real boundaries.
    starts: Vec<Boundary>,
}

impl Out {
    pub(crate) fn appending_to(written: Vec<u8>) -> Out {
        Out { json: written, starts: Vec::new() }
    }

    /// Records that the next entry of the list of messages comes from the message at position `at`.
    #[inline]
    pub(crate) fn start(&mut self, at: usize) {
        self.starts.push(Boundary { before: at, offset: self.json.len() });
    }

    pub(super) fn take_starts(&mut self) -> Vec<Boundary> {
        std::mem::take(&mut self.starts)
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.json
    }

    #[inline]
    pub(crate) fn push(&mut self, byte: u8) {
        self.json.push(byte);
    }

    pub(crate) fn pop(&mut self) {
        self.json.pop();
    }

    #[inline]
    pub(crate) fn push_str(&mut self, json: &str) {
        self.json.extend_from_slice(json.as_bytes());
    }

    /// Copies a text as it is stored, with its quotes.
    #[inline]
    pub(crate) fn push_text(&mut self, text: &[u8]) {
        self.json.extend_from_slice(text);
    }

    /// Removes and returns what was written after the first `len` bytes.
    pub(crate) fn split_off(&mut self, len: usize) -> String {
        String::from_utf8_lossy(&self.json.split_off(len)).into_owned()
    }

    pub(crate) fn len(&self) -> usize {
        self.json.len()
    }

    /// Writes a comma, unless this is the first entry of a list or an object.
    #[inline]
    pub(crate) fn comma(&mut self) {
        if !matches!(self.json.last(), Some(b'[' | b'{')) {
            self.json.push(b',');
        }
    }

    /// Replaces each unpaired surrogate from offset `at` on with the replacement character. Such an escape is
    /// valid JSON but not valid text, and providers and their SDKs reject it.
    pub(crate) fn replace_lone_surrogates(&mut self, mut at: usize) {
        let json = &mut self.json;
        // Most texts have no escapes, and a search for one byte finds that out faster.
        let Some(first) = memchr(b'\\', &json[at..]) else { return };
        at += first;
        let escape = memmem::Finder::new("\\u");
        while let Some(found) = escape.find(&json[at..]) {
            at += found;
            if is_escaped(json, at) {
                at += 2;
                continue;
            }
            at += match (surrogate(json, at), surrogate(json, at + 6)) {
                (None, _) => 2,
                (Some(Half::First), Some(Half::Second)) => 12,
                (Some(_), _) => {
                    json[at + 2..at + 6].copy_from_slice(b"fffd");
                    6
                }
            };
        }
    }
}

/// Whether the byte at `at` is escaped by a backslash.
fn is_escaped(json: &[u8], at: usize) -> bool {
    json[..at].iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1
}

enum Half {
    First,
    Second,
}

/// Which half of a surrogate pair is written as an escape at `at`, if any.
fn surrogate(json: &[u8], at: usize) -> Option<Half> {
    let digits = json.get(at..at + 6)?.strip_prefix(b"\\u")?;
    match u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()? {
        0xd800..0xdc00 => Some(Half::First),
        0xdc00..0xe000 => Some(Half::Second),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halves_of_surrogate_pairs_are_replaced() {
        let json = r#"\ud800["\ud83d\ude00 \\ud800 \ud800\ud83d\ude00 \udc00 é\n\u00e9\ud8"]"#;
        let mut out = Out::appending_to(json.into());
        out.replace_lone_surrogates(6);
        let expected = r#"\ud800["\ud83d\ude00 \\ud800 \ufffd\ud83d\ude00 \ufffd é\n\u00e9\ud8"]"#;
        assert_eq!(out.finish(), expected.as_bytes());
    }
}
