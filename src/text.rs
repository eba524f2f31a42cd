//! Text from and for people. Decodes files as people save them, in UTF-8 or UTF-16, with or without a
//! byte-order mark, and quotes text in messages.
//!
//! Code pages are not guessed, because a wrong guess would silently give wrong letters. Such a file is
//! rejected, and the error names the line.

use std::io::{self, Read, Write};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

use crate::formats::request::unmarked_utf16;

/// How many bytes at the start of a text [`Encoding::of`] reads.
pub(crate) const START_BYTES: usize = 64;

/// Why bytes are not text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotText {
    #[error(
        "line {line} is not UTF-8: save the file as UTF-8, or convert it (`iconv -f WINDOWS-1252 -t UTF-8`)"
    )]
    Utf8 { line: u64 },
    #[error("line {line} is no UTF-16, as the rest of the file is: it is damaged or cut off")]
    Utf16 { line: u64 },
}

/// The encoding of a text. `mark` is the length of its byte-order mark in bytes, 0 if it has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Utf8 { mark: usize },
    Utf16 { mark: usize, variant: &'static encoding_rs::Encoding },
}

impl Encoding {
    /// Detects the encoding from the start of a text.
    pub(crate) fn of(text: &[u8]) -> Encoding {
        // UTF-16 is recognised by the zeros in its high bytes. Those of accented letters, Greek, Cyrillic,
        // Hebrew and Arabic are 1 to 6, which text in UTF-8 does not have either, so they count as zeros.
        let start =
            Vec::from_iter(text.iter().take(START_BYTES).map(|&byte| if byte <= 6 { 0 } else { byte }));
        // Two such characters suffice, as in `{"`, since an Asian script after them has too few zeros.
        let first_two = start.get(..4).filter(|bytes| memchr::memchr_iter(0, bytes).count() == 2);
        let unmarked = || first_two.and_then(unmarked_utf16).or_else(|| unmarked_utf16(&start));
        match encoding_rs::Encoding::for_bom(text).or_else(|| Some((unmarked()?, 0))) {
            Some((variant, mark)) if variant != UTF_8 => Encoding::Utf16 { mark, variant },
            Some((_, mark)) => Encoding::Utf8 { mark },
            None => Encoding::Utf8 { mark: 0 },
        }
    }
}

/// Decodes a whole file. The result has no byte-order mark.
pub(crate) fn decode(mut bytes: Vec<u8>) -> Result<String, NotText> {
    match Encoding::of(&bytes) {
        Encoding::Utf8 { mark } => {
            bytes.drain(..mark);
            String::from_utf8(bytes).map_err(|error| {
                let whole = &error.as_bytes()[..error.utf8_error().valid_up_to()];
                NotText::Utf8 { line: 1 + memchr::memchr_iter(b'\n', whole).count() as u64 }
            })
        }
        Encoding::Utf16 { mark, variant } => {
            decode_utf16(&mut variant.new_decoder_without_bom_handling(), &bytes[mark..], true, &mut 1)
        }
    }
}

/// Converts CRLF and CR line ends to LF. For files with a syntax, never for the text of a message.
pub(crate) fn with_line_feeds(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Copies UTF-16 without a byte-order mark as UTF-8, in bounded memory.
pub(crate) fn copy_utf16(
    mut from: impl Read,
    variant: &'static encoding_rs::Encoding,
    to: &mut impl Write,
) -> io::Result<()> {
    const PIECE_BYTES: u64 = 64 << 10;
    let mut decoder = variant.new_decoder_without_bom_handling();
    let mut line = 1;
    loop {
        let mut piece = Vec::new();
        let is_last = from.by_ref().take(PIECE_BYTES).read_to_end(&mut piece)? == 0;
        let text = decode_utf16(&mut decoder, &piece, is_last, &mut line).map_err(io::Error::other)?;
        to.write_all(text.as_bytes())?;
        if is_last {
            return Ok(());
        }
    }
}

/// `line` is the number of the current line, and advances with the text.
fn decode_utf16(
    decoder: &mut Decoder,
    piece: &[u8],
    is_last: bool,
    line: &mut u64,
) -> Result<String, NotText> {
    let bytes_max = decoder.max_utf8_buffer_length_without_replacement(piece.len());
    let mut text = String::with_capacity(bytes_max.unwrap_or_default());
    let (result, _) = decoder.decode_to_string_without_replacement(piece, &mut text, is_last);
    *line += memchr::memchr_iter(b'\n', text.as_bytes()).count() as u64;
    if result == DecoderResult::InputEmpty { Ok(text) } else { Err(NotText::Utf16 { line: *line }) }
}

/// Makes untrusted text safe to print within a line: replaces control characters, line breaks, and characters
/// that change the direction of text.
pub(crate) fn on_one_line(text: &str) -> String {
    let is_odd = |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.chars().map(|c| if is_odd(c) { '\u{fffd}' } else { c }).collect()
}

/// Quotes a text if necessary, so that people can copy it into a shell as one argument.
pub(crate) fn argument(text: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "._:@+/-".contains(c);
    if text.chars().all(is_plain) { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "{\"a\": \"Zoë 🦙\"}\r\nb\n";

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn text_is_read_in_every_encoding_that_editors_and_shells_save() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(TEXT, u16::to_le_bytes),
            utf16(TEXT, u16::to_be_bytes),
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok(TEXT));
        }
        for text in [
            "Привет мир\r\n",
            "Über",
            "שלום",
            "Ёж идёт домой",
            "Są już",
            "Ζάκυνθος",
            "{\"名前\"は山田太郎です",
        ] {
            for unit in [u16::to_le_bytes, u16::to_be_bytes] {
                assert_eq!(decode(utf16(text, unit)).as_deref(), Ok(text));
            }
        }
        for short in ["", "a", "\u{feff}"] {
            assert_eq!(decode(short.into()).unwrap(), short.trim_start_matches('\u{feff}'));
        }
    }

    #[test]
    fn a_character_may_span_two_pieces_of_a_copy() {
        let text = format!("a{}", "🦙".repeat(20_000));
        let mut copy = Vec::new();
        copy_utf16(&utf16(&text, u16::to_be_bytes)[..], encoding_rs::UTF_16BE, &mut copy).unwrap();
        assert_eq!(copy, text.as_bytes());
    }

    #[test]
    fn invalid_text_is_rejected_with_its_line() {
        assert_eq!(decode(b"a\nZo\xeb\n".to_vec()), Err(NotText::Utf8 { line: 2 }));
        let mut cut = utf16("\u{feff}a\nb\nc", u16::to_le_bytes);
        cut.pop();
        assert_eq!(decode(cut), Err(NotText::Utf16 { line: 3 }));
        let half = [0xff, 0xfe, b'\n', 0, 0x3e, 0xd8, b'a', 0];
        assert_eq!(decode(half.to_vec()), Err(NotText::Utf16 { line: 2 }));
    }
}
