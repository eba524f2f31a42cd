//! Text from and for people. Decodes files as people save them, in UTF-8 or UTF-16, with or without a
//! byte-order mark, and quotes text in messages.
//!
//! Code pages are not guessed, because a wrong guess would silently give wrong letters. Such a file is
//! rejected, and the error names the line.

use std::io::{self, Read, Write};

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
    Utf16 { mark: usize, big_endian: bool },
}

impl Encoding {
    /// Detects the encoding from the first four bytes, or fewer if the text is shorter.
    pub(crate) fn of(start: &[u8]) -> Encoding {
        // In UTF-16, the high byte is 0 for ASCII, and up to 6 for Greek, Cyrillic, Hebrew and Arabic. Text
        // in UTF-8 has no such control characters.
        let letter = |high: u8, low: u8| match high {
            0 => low.is_ascii_graphic() || low.is_ascii_whitespace() || low >= 0xa0,
            _ => high <= 6,
        };
        match *start {
            [0xef, 0xbb, 0xbf, ..] => Encoding::Utf8 { mark: 3 },
            [0xff, 0xfe, ..] => Encoding::Utf16 { mark: 2, big_endian: false },
            [0xfe, 0xff, ..] => Encoding::Utf16 { mark: 2, big_endian: true },
            [a, b, c, d, ..] if letter(b, a) && letter(d, c) => {
                Encoding::Utf16 { mark: 0, big_endian: false }
            }
            [a, b, c, d, ..] if letter(a, b) && letter(c, d) => Encoding::Utf16 { mark: 0, big_endian: true },
            _ => Encoding::Utf8 { mark: 0 },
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
        Encoding::Utf16 { mark, big_endian } => decode_utf16(&bytes[mark..], big_endian, &mut 1),
    }
}

/// Converts CRLF and CR line ends to LF. For files with a syntax, never for the text of a message.
pub(crate) fn with_line_feeds(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Copies UTF-16 without a byte-order mark as UTF-8, in bounded memory.
pub(crate) fn copy_utf16(mut from: impl Read, big_endian: bool, to: &mut impl Write) -> io::Result<()> {
    const PIECE_BYTES: usize = 64 << 10;
    let mut line = 1;
    let mut piece = Vec::new();
    while from.by_ref().take(PIECE_BYTES as u64).read_to_end(&mut piece)? > 0 {
        // Complete a character whose first half ends the piece.
        let last_high_byte = piece.get(PIECE_BYTES - 1 - usize::from(big_endian));
        if matches!(last_high_byte, Some(0xd8..=0xdb)) {
            from.by_ref().take(2).read_to_end(&mut piece)?;
        }
        to.write_all(decode_utf16(&piece, big_endian, &mut line).map_err(io::Error::other)?.as_bytes())?;
        piece.clear();
    }
    Ok(())
}

/// `line` is the number of the current line, and advances with the text.
fn decode_utf16(bytes: &[u8], big_endian: bool, line: &mut u64) -> Result<String, NotText> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let unit =
        |pair: &[u8; 2]| if big_endian { u16::from_be_bytes(*pair) } else { u16::from_le_bytes(*pair) };
    let mut text = String::with_capacity(pairs.len());
    for letter in char::decode_utf16(pairs.iter().map(unit)) {
        let letter = letter.map_err(|_| NotText::Utf16 { line: *line })?;
        *line += u64::from(letter == '\n');
        text.push(letter);
    }
    if rest.is_empty() { Ok(text) } else { Err(NotText::Utf16 { line: *line }) }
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
        for text in ["Привет мир\r\n", "Über", "שלום"] {
            for unit in [u16::to_le_bytes, u16::to_be_bytes] {
                assert_eq!(decode(utf16(text, unit)).as_deref(), Ok(text));
            }
        }
        for short in ["", "a", "\u{feff}"] {
            assert_eq!(decode(short.into()).unwrap(), short.trim_start_matches('\u{feff}'));
        }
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
