//! Decodes a file of text. Spreadsheets and older programs save other encodings than UTF-8.
//!
//! A byte-order mark decides first, then valid UTF-8, then the declared charset. Only then is the encoding
//! guessed.

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// The detector is slow, so it reads only this much, from the first byte that is not ASCII.
const SAMPLE_BYTES: usize = 16 << 10;
/// In UTF-16 without a byte-order mark, at least one of this many bytes is zero.
const BYTES_PER_ZERO_MAX: usize = 16;
/// A file is binary if more than one of this many characters is a control character.
const CHARS_PER_CONTROL_MIN: usize = 20;

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Decoded {
    pub(crate) text: String,
    /// Whether the file has exactly the bytes of `text`.
    pub(crate) is_utf8: bool,
    /// The name of the encoding, if it was guessed.
    pub(crate) guess: Option<&'static str>,
}

/// `None` if the bytes are text in no encoding.
pub(crate) fn decode(bytes: Vec<u8>, charset: Option<&str>) -> Option<Decoded> {
    let declared = charset.and_then(|label| Encoding::for_label_no_replacement(label.as_bytes()));
    // UTF-16 and ISO-2022-JP may be valid UTF-8 too, but then have control characters.
    let utf16 = unmarked_utf16(&bytes);
    let is_disguised = utf16.is_some()
        || declared.is_some_and(|it| !it.is_ascii_compatible()) && memchr::memchr2(0, 0x1b, &bytes).is_some();
    let bytes = match String::from_utf8(bytes) {
        Ok(text) if !is_disguised => return Some(Decoded { text, is_utf8: true, guess: None }),
        Ok(text) => text.into_bytes(),
        Err(error) => error.into_bytes(),
    };
    let stated = match Encoding::for_bom(&bytes) {
        Some((encoding, mark)) => Some(encoding.decode_without_bom_handling(&bytes[mark..]).0),
        None => declared.and_then(|it| it.decode_without_bom_handling_and_without_replacement(&bytes)),
    };
    let (text, guess) = stated.map_or_else(
        || {
            let encoding = utf16.unwrap_or_else(|| guess(&bytes));
            (encoding.decode_without_bom_handling(&bytes).0, Some(encoding.name()))
        },
        |text| (text, None),
    );
    if is_text(&text) {
        return Some(Decoded { text: text.into_owned(), is_utf8: false, guess });
    }
    String::from_utf8(bytes).ok().map(|text| Decoded { text, is_utf8: true, guess: None })
}

fn guess(bytes: &[u8]) -> &'static Encoding {
    // A log that was cut within a character is still UTF-8. Any other encoding would garble all of it.
    let letters: usize =
        bytes.utf8_chunks().map(|chunk| chunk.valid().chars().filter(|char| !char.is_ascii()).count()).sum();
    let errors = bytes.utf8_chunks().filter(|chunk| !chunk.invalid().is_empty()).count();
    if letters >= 2 * errors {
        return UTF_8;
    }
    let end = Encoding::ascii_valid_up_to(bytes) + SAMPLE_BYTES;
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(&bytes[..end.min(bytes.len())], end >= bytes.len());
    detector.guess(None, Utf8Detection::Deny)
}

/// In UTF-16, one byte of each digit, space and line break is zero.
fn unmarked_utf16(bytes: &[u8]) -> Option<&'static Encoding> {
    let mut zeros = [0, 0];
    memchr::memchr_iter(0, bytes).for_each(|at| zeros[at % 2] += 1);
    let [even, odd] = zeros;
    let (encoding, most, fewest) = if odd > even { (UTF_16LE, odd, even) } else { (UTF_16BE, even, odd) };
    (most > 4 * fewest && most * BYTES_PER_ZERO_MAX >= bytes.len()).then_some(encoding)
}

fn is_text(text: &str) -> bool {
    // Logs have escape sequences for colours.
    let is_binary = |char: &char| char.is_control() && !char.is_whitespace() && *char != '\x1b';
    text.chars().filter(is_binary).count() * CHARS_PER_CONTROL_MIN <= text.chars().count()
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
