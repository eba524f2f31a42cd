//! Decodes a file of text. Spreadsheets and older programs save other encodings than UTF-8.
//!
//! A byte-order mark or the zeros of UTF-16 decide first, then UTF-8, even if it is damaged, then the
//! declared charset. Only then is the encoding guessed.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, GBK, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

/// The detector is slow, so it reads only this much, from the first byte that is not ASCII.
const SAMPLE_BYTES: usize = 16 << 10;
const POUND: u8 = 0xa3;
const NO_BREAK_SPACE: &[u8] = &[0xa0];
/// Characters that often appear when another encoding is misread as UTF-8, and rarely in real text.
const RARE: [RangeInclusive<char>; 9] = [
    '\u{1b1}'..='\u{217}',
    '\u{21c}'..='\u{2ba}',
    '\u{328}'..='\u{385}',
    '\u{3cf}'..='\u{3ff}',
    '\u{460}'..='\u{5cf}',
    '\u{670}'..='\u{8ff}',
    '\u{1800}'..='\u{1dff}',
    '\u{3400}'..='\u{4dff}',
    '\u{a000}'..='\u{abff}',
];
/// UTF-16 without a byte-order mark has at least one zero byte in this many bytes.
const BYTES_PER_ZERO_MAX: usize = 16;
/// A file is binary if it has more than one control character in this many characters, and more than
/// `CONTROL_KINDS_MAX` distinct ones, which separators and padding cannot explain.
const CHARS_PER_CONTROL_MIN: usize = 20;
const CONTROL_KINDS_MAX: usize = 3;

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Decoded {
    pub(crate) text: String,
    /// Whether the file has exactly the bytes of `text`.
    pub(crate) is_utf8: bool,
    /// The name of the encoding, if it was guessed.
    pub(crate) guess: Option<&'static str>,
}

/// Decodes a text file. `None` if the bytes are not text in any encoding.
pub(crate) fn decode(bytes: Vec<u8>, charset: Option<&str>) -> Option<Decoded> {
    let declared = charset.and_then(|label| Encoding::for_label_no_replacement(label.as_bytes()));
    // UTF-16 and ISO-2022-JP may be valid UTF-8 too, but then have control characters.
    let utf16 = unmarked_utf16(unpadded(&bytes));
    let is_disguised = utf16.is_some()
        || declared.is_some_and(|it| !it.is_ascii_compatible()) && memchr::memchr2(0, 0x1b, &bytes).is_some();
    let bytes = match String::from_utf8(bytes) {
        Ok(text) if !is_disguised => return Some(Decoded { text, is_utf8: true, guess: None }),
        Ok(text) => text.into_bytes(),
        Err(error) => error.into_bytes(),
    };
    let (text, guess) = if let Some((encoding, mark)) = Encoding::for_bom(&bytes) {
        (encoding.decode_without_bom_handling(&bytes[mark..]).0, None)
    } else {
        let stated = declared.and_then(|it| it.decode_without_bom_handling_and_without_replacement(&bytes));
        // Text in the declared charset may look like UTF-8 by chance, so overriding the declaration takes
        // more evidence. The exception is Windows-1252, which programs declare blindly as `us-ascii` or
        // `iso-8859-1`.
        let is_disputed = stated.is_some() && declared != Some(WINDOWS_1252);
        let is_utf8 = !is_disguised && is_damaged_utf8(unpadded(&bytes), is_disputed);
        match stated {
            Some(text) if !is_utf8 => (text, None),
            _ => {
                let encoding = utf16.or(is_utf8.then_some(UTF_8)).unwrap_or_else(|| guess(unpadded(&bytes)));
                (encoding.decode_without_bom_handling(&bytes).0, Some(encoding.name()))
            }
        }
    };
    if is_text(&text) {
        return Some(Decoded { text: text.trim_end_matches('\0').to_owned(), is_utf8: false, guess });
    }
    String::from_utf8(bytes).ok().map(|text| Decoded { text, is_utf8: true, guess: None })
}

/// Strips the 0x00 or 0xff bytes that a crash or a device has left at the end of a file. A single such byte
/// is kept, since it may be part of the last character.
fn unpadded(bytes: &[u8]) -> &[u8] {
    let padding = bytes.iter().rev().take_while(|byte| matches!(byte, 0 | 0xff)).count();
    if padding > 1 { &bytes[..bytes.len() - padding] } else { bytes }
}

/// Whether a file is UTF-8 with some damage: its valid non-ASCII characters outweigh its errors. Fewer valid
/// characters suffice if none is [`RARE`]. More are needed if the file declares another charset
/// (`is_disputed`).
fn is_damaged_utf8(bytes: &[u8], is_disputed: bool) -> bool {
    let (mut letters, mut errors, mut letters_before_errors) = (0, 0, 0);
    let mut has_rare = false;
    let mut end: &[u8] = &[];
    for chunk in bytes.utf8_chunks() {
        end = chunk.invalid();
        letters += chunk.valid().chars().filter(|char| !char.is_ascii()).count();
        has_rare = has_rare || chunk.valid().contains(is_rare);
        errors += usize::from(!end.is_empty());
        letters_before_errors +=
            usize::from(!end.is_empty() && chunk.valid().ends_with(|char: char| !char.is_ascii()));
    }
    let is_cut = str::from_utf8(end).is_err_and(|error| error.error_len().is_none());
    let inner_errors = errors - usize::from(is_cut);
    // In a word of another encoding, errors alternate with characters that are valid by chance.
    let by_chance = if inner_errors > 1 { letters_before_errors } else { 0 };
    let (of_any, of_telling) = if is_disputed { (8, 2) } else { (2, 1) };
    letters >= of_any * errors.max(1)
        || !has_rare && letters >= by_chance + (of_telling * inner_errors).max(1)
}

fn is_rare(char: char) -> bool {
    !char.is_ascii() && RARE.iter().any(|range| range.contains(&char))
}

/// Guesses the encoding. The detector mistakes symbols for letters of other encodings, such as `£` for the
/// Polish `Ł`. So a file counts as Windows-1252 if it is detected as such once its symbols are blanked.
fn guess(bytes: &[u8]) -> &'static Encoding {
    let without_symbols = (0..bytes.len()).map(|at| if is_symbol(bytes, at) { b' ' } else { bytes[at] });
    let without_symbols = Vec::from_iter(without_symbols);
    if without_symbols.is_ascii() || detect(&without_symbols) == WINDOWS_1252 {
        return WINDOWS_1252;
    }
    let detected = detect(bytes);
    let loses_pounds = detected.decode_without_bom_handling(&[POUND]).0 != "£";
    if loses_pounds && is_mostly_pounds(bytes) { WINDOWS_1252 } else { detected }
}

/// Whether the pound signs of prices such as `£3` are at least a third of the non-ASCII bytes. That is the
/// share in a range such as `£1–£2`.
fn is_mostly_pounds(bytes: &[u8]) -> bool {
    let is_price = |at: &usize| is_symbol(bytes, *at) && bytes.get(at + 1).is_some_and(u8::is_ascii_digit);
    let prices = memchr::memchr_iter(POUND, bytes).filter(is_price).count();
    // A word such as `Ława` shows that `Ł1` is no price.
    let begins_word = |at| !is_symbol(bytes, at) && matches!(bytes.get(at + 1), Some(b'a'..=b'z' | 0xe0..));
    prices > 1
        && 3 * prices >= bytes.iter().filter(|byte| !byte.is_ascii()).count()
        && !memchr::memchr_iter(POUND, bytes).any(begins_word)
}

fn detect(bytes: &[u8]) -> &'static Encoding {
    let run = |bytes: &[u8]| {
        let end = Encoding::ascii_valid_up_to(bytes) + SAMPLE_BYTES;
        let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
        detector.feed(&bytes[..end.min(bytes.len())], end >= bytes.len());
        detector.guess(None, Utf8Detection::Deny)
    };
    // The detector rules out an encoding in which the last character is truncated. Short files need that
    // evidence, so a file counts as truncated only if its earlier lines are detected as a multi-byte
    // encoding.
    let may_be_cut = bytes.last().is_some_and(|byte| !byte.is_ascii());
    let lines_end = memchr::memrchr(b'\n', bytes).filter(|_| may_be_cut);
    let is_cut = |encoding: &&'static Encoding| {
        let text = encoding.decode_without_bom_handling(bytes).0;
        // Exclude GBK, in which the words of nearly any alphabet are valid.
        !encoding.is_single_byte()
            && *encoding != GBK
            && text.strip_suffix('\u{fffd}').is_some_and(|it| !it.contains('\u{fffd}'))
    };
    lines_end.map(|end| run(&bytes[..=end])).filter(is_cut).unwrap_or_else(|| run(bytes))
}

/// Whether this byte is a symbol in Windows-1252, and stands where other encodings rarely have a letter.
fn is_symbol(bytes: &[u8], at: usize) -> bool {
    if bytes[at].is_ascii() {
        return false;
    }
    let (before, after) = (&bytes[..at], &bytes[at + 1..]);
    let previous = before.strip_suffix(NO_BREAK_SPACE).unwrap_or(before).last().unwrap_or(&b'\n');
    let after = after.strip_prefix(NO_BREAK_SPACE).unwrap_or(after);
    let next = after.first().unwrap_or(&b'\n');
    let follows_letter = previous.is_ascii_alphabetic();
    let letters = &after[..after.iter().take_while(|byte| byte.is_ascii_alphabetic()).count()];
    let fits = match bytes[at] {
        // `k€` and `m²`
        0x80 | 0xb2 => letters.is_empty(),
        // `Acme®`, but not `Ž`
        0xae => follows_letter && letters.is_empty(),
        // `m³` and `10³`, but not `zł`
        0xb3 => (*previous == b'm' || previous.is_ascii_digit()) && letters.is_empty(),
        _ if follows_letter || *next == b'.' && may_precede_initial(before) => false,
        // `°C` and `£bn`, but not `Łuk`
        0xb0 | POUND => letters.len() <= 1 || letters.ends_with(b"n") && letters.len() == 2,
        // `µmol`
        0xb5 => letters.len() <= 3,
        // Quotes and dashes. Before a byte from `@` on, they begin a character of Shift_JIS.
        0x85 | 0x91..=0x97 => *next < b'@',
        0xa0..=0xbf | 0xd7 | 0xf7 => letters.is_empty(),
        _ => false,
    };
    fits && previous.is_ascii() && after.get(letters.len()).is_none_or(u8::is_ascii)
}

/// Whether an initial such as `Ł.` could follow these bytes. An initial begins a field or follows a name,
/// unlike the symbol in `in £.`
fn may_precede_initial(before: &[u8]) -> bool {
    match before {
        [words @ .., b' '] => {
            let word = words.iter().rev().take_while(|byte| byte.is_ascii_alphabetic());
            word.last().is_some_and(u8::is_ascii_uppercase)
        }
        _ => !before.last().is_some_and(u8::is_ascii_digit),
    }
}

/// Detects UTF-16 without a byte-order mark, in which one byte of each digit, space and line break is zero.
pub fn unmarked_utf16(bytes: &[u8]) -> Option<&'static Encoding> {
    let mut zeros = [0, 0];
    memchr::memchr_iter(0, bytes).for_each(|at| zeros[at % 2] += 1);
    let [even, odd] = zeros;
    let (encoding, most, fewest) = if odd > even { (UTF_16LE, odd, even) } else { (UTF_16BE, even, odd) };
    // Zeros also separate the names in the output of `find -print0`.
    let is_name =
        |item: &[u8]| item.len() != 1 && str::from_utf8(item).is_ok_and(|it| !it.contains(is_control));
    let is_list = || bytes.split(|byte| *byte == 0).all(is_name);
    (most > 4 * fewest && most * BYTES_PER_ZERO_MAX >= bytes.len() && !is_list()).then_some(encoding)
}

fn is_text(text: &str) -> bool {
    let controls = || text.chars().filter(|char| is_control(*char));
    controls().count() * CHARS_PER_CONTROL_MIN <= text.chars().count()
        || BTreeSet::from_iter(controls()).len() <= CONTROL_KINDS_MAX
}

/// Whether a character suggests binary data. ESC does not, since logs use it for colours.
fn is_control(char: char) -> bool {
    char.is_control() && !char.is_whitespace() && char != '\x1b'
}

#[cfg(test)]
mod tests {
    use encoding_rs::{EUC_KR, GBK, ISO_2022_JP, SHIFT_JIS, WINDOWS_1251, WINDOWS_1252};

    use super::*;

    const JAPANESE: &str = "商品名,在庫数\r\nりんご,12\r\n";

    fn read(bytes: impl Into<Vec<u8>>, charset: Option<&str>) -> Option<(String, Option<&'static str>)> {
        decode(bytes.into(), charset).map(|decoded| (decoded.text, decoded.guess))
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn a_mark_comes_before_utf8_and_utf8_before_the_declared_charset() {
        let stated = Some((JAPANESE.to_owned(), None));
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            assert_eq!(read(utf16(&format!("\u{feff}{JAPANESE}"), bytes), Some("latin1")), stated);
        }
        for charset in ["shift_jis", "utf-16"] {
            assert_eq!(read(JAPANESE, Some(charset)), stated);
        }
        for encoding in [SHIFT_JIS, ISO_2022_JP] {
            assert_eq!(read(encoding.encode(JAPANESE).0, Some(encoding.name())), stated);
        }
    }

    #[test]
    fn an_encoding_that_is_not_declared_correctly_is_guessed() {
        for (encoding, text) in [
            (SHIFT_JIS, JAPANESE),
            (GBK, "商品名称,库存数量,说明\n苹果,12,这个星期的订单还没有发货\n"),
            (EUC_KR, "상품명,재고 수량\n사과,12\n"),
            (WINDOWS_1251, "Товар;Остаток на складе\n"),
            (WINDOWS_1252, "Größe;Stück\n"),
        ] {
            for charset in [None, Some("utf-8"), Some("unknown")] {
                assert_eq!(
                    read(encoding.encode(text).0, charset),
                    Some((text.into(), Some(encoding.name())))
                );
            }
        }
        for text in [JAPANESE, "item,count\n"] {
            assert_eq!(read(utf16(text, u16::to_le_bytes), None), Some((text.into(), Some("UTF-16LE"))));
        }
    }

    #[test]
    fn damaged_utf8_stays_readable_and_binary_content_is_no_text() {
        let cut = &"在庫があります".as_bytes()[..20];
        assert_eq!(read(cut, None), Some(("在庫がありま\u{fffd}".into(), Some("UTF-8"))));
        for text in ["", "\u{feff}marked", "a\0b\0\0c"] {
            assert!(decode(text.into(), None).is_some_and(|decoded| decoded.is_utf8 && decoded.text == text));
        }
        assert_eq!(read(Vec::from_iter(0..=255), None), None);
    }
}
