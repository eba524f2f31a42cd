//! The character classes that the encodings' patterns use. `build.rs` generates the table for all of Unicode.

/// The class of characters that match as capitals: letters of upper, title or no case, and marks.
pub(super) const UPPER: u8 = 1;
/// The class of characters that match as small letters: letters of lower or no case, and marks.
pub(super) const LOWER: u8 = 2;
pub(super) const NUMBER: u8 = 4;
pub(super) const SPACE: u8 = 8;
/// `\r` and `\n`. They are also [`SPACE`].
pub(super) const NEWLINE: u8 = 16;
/// Neither whitespace nor letter nor number. Marks are included.
pub(super) const OTHER: u8 = 32;
/// The class of characters that may precede the first letter of a word.
pub(super) const PREFIX: u8 = 64;

const BLOCK_CHARS: usize = 256;
const BLOCKS: usize = 0x11_0000 / BLOCK_CHARS;

static TABLE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/classes"));

/// Class and length in bytes of the character at `at`; both are 0 beyond the end.
#[inline]
pub(super) fn class_at(text: &[u8], at: usize) -> (u8, usize) {
    let Some(&first) = text.get(at) else { return (0, 0) };
    if first < 0x80 {
        return (TABLE[BLOCKS + usize::from(first)], 1);
    }
    let (char, len) = decode(text, at, first);
    let block = TABLE.get(char / BLOCK_CHARS).map_or(0, |block| usize::from(*block));
    (TABLE[BLOCKS + block * BLOCK_CHARS + char % BLOCK_CHARS], len)
}

/// The code point and length in bytes of the character at `at`, whose `first` byte is not ASCII. The text
/// must be valid UTF-8, which is not checked again.
#[inline]
pub(super) fn decode(text: &[u8], at: usize, first: u8) -> (usize, usize) {
    let bits = |n: usize| text.get(at + n).map_or(0, |byte| usize::from(byte & 0x3f));
    let first = usize::from(first);
    match first {
        0xc0..=0xdf => ((first & 0x1f) << 6 | bits(1), 2),
        0xe0..=0xef => ((first & 0x0f) << 12 | bits(1) << 6 | bits(2), 3),
        _ => ((first & 0x07) << 18 | bits(1) << 12 | bits(2) << 6 | bits(3), 4),
    }
}
