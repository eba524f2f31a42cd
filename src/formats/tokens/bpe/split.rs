//! Splits text into pieces, exactly as the published patterns of the encodings do. Byte pairs are merged only
//! within a piece.
//!
//! The patterns are matched by hand, with one function for each alternative and without backtracking, so that
//! no text takes more than a few looks at each character. Letters without case, and marks, match both as
//! capitals and as small letters.

use super::classes::{LOWER, NEWLINE, NUMBER, OTHER, PREFIX, SPACE, UPPER, class_at};

const LETTER: u8 = UPPER | LOWER;
/// Numbers are split into pieces of at most this many digits.
const DIGITS_MAX: usize = 3;

/// The end of the piece that begins at `at`, by the pattern of `o200k_base`. `at` must not be the end of the
/// text.
///
/// ```text
/// [^\r\n\p{L}\p{N}]?[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]*[\p{Ll}\p{Lm}\p{Lo}\p{M}]+(?i:'s|'t|'re|'ve|'m|'ll|'d)?
/// [^\r\n\p{L}\p{N}]?[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]+[\p{Ll}\p{Lm}\p{Lo}\p{M}]*(?i:'s|'t|'re|'ve|'m|'ll|'d)?
/// \p{N}{1,3}
///  ?[^\s\p{L}\p{N}]+[\r\n/]*
/// \s*[\r\n]+
/// \s+(?!\S)
/// \s+
/// ```
pub(super) fn o200k(text: &[u8], at: usize) -> usize {
    let (class, len) = class_at(text, at);
    if class & LETTER != 0 {
        return cased_word_end(text, at);
    }
    if class & NUMBER != 0 {
        return number_end(text, at);
    }
    let (next, _) = class_at(text, at + len);
    if class & PREFIX != 0 && next & LETTER != 0 {
        return cased_word_end(text, at + len);
    }
    if class & OTHER != 0 || (text[at] == b' ' && next & OTHER != 0) {
        let end = run_end(text, at + len, OTHER);
        return end + text[end..].iter().take_while(|byte| matches!(byte, b'\r' | b'\n' | b'/')).count();
    }
    space_end(text, at)
}

/// The end of the piece that begins at `at`, by the pattern of `cl100k_base`:
///
/// ```text
/// '(?i:[sdmt]|ll|ve|re)
/// [^\r\n\p{L}\p{N}]?+\p{L}++
/// \p{N}{1,3}+
///  ?[^\s\p{L}\p{N}]++[\r\n]*+
/// \s++$
/// \s*[\r\n]
/// \s+(?!\S)
/// \s
/// ```
pub(super) fn cl100k(text: &[u8], at: usize) -> usize {
    let contraction = contraction_len(text, at);
    if contraction > 0 {
        return at + contraction;
    }
    let is_letter = |class: u8| class & LETTER != 0 && class & OTHER == 0;
    let word_end = |mut at: usize| loop {
        match class_at(text, at) {
            (class, len) if is_letter(class) => at += len,
            _ => return at,
        }
    };
    let (class, len) = class_at(text, at);
    if is_letter(class) {
        return word_end(at);
    }
    if class & NUMBER != 0 {
        return number_end(text, at);
    }
    let (next, _) = class_at(text, at + len);
    if class & PREFIX != 0 && is_letter(next) {
        return word_end(at + len);
    }
    if class & OTHER != 0 || (text[at] == b' ' && next & OTHER != 0) {
        let end = run_end(text, at + len, OTHER);
        return end + text[end..].iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
    }
    if run_end(text, at, SPACE) == text.len() { text.len() } else { space_end(text, at) }
}

/// The end of a word: capitals, then small letters (at least one letter in all), then a contraction such as
/// `'s`.
fn cased_word_end(text: &[u8], start: usize) -> usize {
    let mut at = start;
    let mut caseless_end = None;
    let mut class;
    loop {
        let len;
        (class, len) = class_at(text, at);
        if class & UPPER == 0 {
            break;
        }
        at += len;
        if class & LOWER != 0 {
            caseless_end = Some(at);
        }
    }
    // If no small letter follows the capitals, the word ends after the last letter that also matches as a
    // small one.
    let end = if class & LOWER != 0 { run_end(text, at, LOWER) } else { caseless_end.unwrap_or(at) };
    end + contraction_len(text, end)
}

/// The length of a contraction at `at`: `'s`, `'t`, `'re`, `'ve`, `'m`, `'ll` or `'d` in any case. 0 if there
/// is none.
fn contraction_len(text: &[u8], at: usize) -> usize {
    if text.get(at) != Some(&b'\'') {
        return 0;
    }
    let letter = |n: usize| text.get(at + n).map_or(0, u8::to_ascii_lowercase);
    match (letter(1), letter(2)) {
        (b's' | b't' | b'm' | b'd', _) => 2,
        (b'r' | b'v', b'e') | (b'l', b'l') => 3,
        // The long s (`ſ`) matches `s` when case is ignored.
        (0xc5, 0xbf) => 3,
        _ => 0,
    }
}

fn number_end(text: &[u8], start: usize) -> usize {
    (0..DIGITS_MAX).fold(start, |at, _| match class_at(text, at) {
        (class, len) if class & NUMBER != 0 => at + len,
        _ => at,
    })
}

/// The end of whitespace. It ends after its last line break. Without one, its last character is left to the
/// word that follows, unless it is the only one.
fn space_end(text: &[u8], start: usize) -> usize {
    let mut at = start;
    let mut last = start;
    let mut newline_end = None;
    loop {
        let (class, len) = class_at(text, at);
        if class & SPACE == 0 {
            break;
        }
        last = at;
        at += len;
        if class & NEWLINE != 0 {
            newline_end = Some(at);
        }
    }
    match newline_end {
        Some(end) => end,
        None if at == text.len() || last == start => at,
        None => last,
    }
}

/// The end of a run of characters that each have one of the classes in `of`.
#[inline]
fn run_end(text: &[u8], mut at: usize, of: u8) -> usize {
    loop {
        match class_at(text, at) {
            (class, len) if class & of != 0 => at += len,
            _ => return at,
        }
    }
}

/// The fast path for most words: an ASCII character that may precede small letters, then 1 to 6 small ASCII
/// letters, then an ASCII character that is part of no word. Returns the end of the piece, which is the same
/// for both patterns, and its bytes as one number. After `None`, the full pattern must find the end.
#[inline]
pub(super) fn short_word(text: &[u8], at: usize) -> Option<(usize, u64)> {
    const EACH: u64 = 0x0101_0101_0101_0101;
    const TOP: u64 = 0x80 * EACH;
    let eight = u64::from_le_bytes(*text.get(at..)?.first_chunk()?);
    // The top bit of each byte is 0 before the addition. The sum sets it for letters from `a` on, or for
    // characters after `z`, and never carries into the next byte.
    let low = eight & !TOP;
    let from_a = low + (0x80 - u64::from(b'a')) * EACH;
    let after_z = low + (0x7f - u64::from(b'z')) * EACH;
    let small = from_a & !after_z & !eight & TOP;
    let len = ((!small & TOP & !0x80).trailing_zeros() / 8) as usize;
    if !(2..8).contains(&len)
        || !BEGINS_WORD[(eight & 0xff) as usize]
        || !ENDS_WORD[(eight >> (8 * len) & 0xff) as usize]
    {
        return None;
    }
    Some((at + len, eight & (u64::MAX >> (64 - 8 * len))))
}

/// ASCII characters that may stand before the small letters of a word.
static BEGINS_WORD: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < 128 {
        let char = byte as u8;
        table[byte] = !matches!(char, b'\r' | b'\n' | b'\'' | b'0'..=b'9');
        byte += 1;
    }
    table
};

/// ASCII characters that cannot continue a word.
static ENDS_WORD: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < 128 {
        let char = byte as u8;
        table[byte] = !char.is_ascii_alphabetic() && char != b'\'';
        byte += 1;
    }
    table
};
