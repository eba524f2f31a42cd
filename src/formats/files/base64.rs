//! Base64 text in JSON: recognises it, and reads some of its bytes without decoding the rest.

/// Base64 text of binary content, from a data URL or on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Base64<'a>(pub(crate) &'a str);

impl<'a> Base64<'a> {
    /// `None` if the text has other characters than the standard and URL-safe alphabets and line breaks.
    pub(crate) fn of(text: &'a str) -> Option<Base64<'a>> {
        let allowed = |b: u8| {
            b.is_ascii_alphanumeric() || matches!(b, b'+' | b'/' | b'-' | b'_' | b'=' | b'\r' | b'\n')
        };
        text.bytes().all(allowed).then_some(Base64(text))
    }

    /// Media type and content of a `data:` URL. `None` without `;base64`: then the URL contains text.
    pub(crate) fn of_data_url(url: &'a str) -> Option<(&'a str, Base64<'a>)> {
        let scheme = url.get(..5).filter(|scheme| scheme.eq_ignore_ascii_case("data:"))?;
        let (head, content) = url[scheme.len()..].split_once(',')?;
        let media_type = head.strip_suffix(";base64")?;
        Some((media_type.split(';').next().unwrap_or_default(), Base64(content)))
    }

    /// Whether the text has upper case, lower case and digits. Base64 of binary content soon has all three; a
    /// long hexadecimal number or word does not.
    pub(crate) fn is_mixed(self) -> bool {
        let any = |is: fn(&u8) -> bool| self.0.as_bytes().iter().any(is);
        any(u8::is_ascii_uppercase) && any(u8::is_ascii_lowercase) && any(u8::is_ascii_digit)
    }

    pub(crate) fn decoded_len(self) -> u64 {
        self.0.trim_end_matches('=').len() as u64 * 3 / 4
    }

    pub(crate) fn decoded(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.pieces(isize::MAX as usize, 0, |piece| bytes.extend_from_slice(piece));
        bytes
    }

    /// `N` bytes from offset `at` on. `None` beyond the end, and if line breaks or other characters there
    /// make the offset uncertain.
    pub(crate) fn bytes<const N: usize>(self, at: usize) -> Option<[u8; N]> {
        let mut bytes = [0; N];
        for (position, byte) in (at..).zip(&mut bytes) {
            let first = position / 3 * 4 + position % 3;
            let [left, right] = *self.0.as_bytes().get(first..)?.first_chunk()?;
            let both = u16::from(digit(left)?) << 6 | u16::from(digit(right)?);
            *byte = (both >> (4 - 2 * (position % 3))) as u8;
        }
        Some(bytes)
    }

    /// Decodes up to `max` bytes and passes them to `look` in pieces. Each piece begins with the last
    /// `overlap` bytes of the piece before.
    pub(crate) fn pieces(self, max: usize, overlap: usize, mut look: impl FnMut(&[u8])) {
        const PIECE_BYTES: usize = 16 << 10;
        let mut bits = 0u32;
        let mut held = 0;
        let mut piece = Vec::with_capacity(PIECE_BYTES + overlap);
        let digits = self.0.bytes().filter_map(digit);
        for digit in digits.take(max / 3 * 4) {
            bits = bits << 6 | u32::from(digit);
            held += 6;
            if held >= 8 {
                held -= 8;
                piece.push((bits >> held) as u8);
            }
            if piece.len() == PIECE_BYTES + overlap {
                look(&piece);
                piece.drain(..PIECE_BYTES);
            }
        }
        look(&piece);
    }
}

#[inline]
fn digit(char: u8) -> Option<u8> {
    /// Marks characters that are not base64 digits.
    const NONE: u8 = 0xff;
    const DIGITS: [u8; 256] = {
        let mut table = [NONE; 256];
        let alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
        let mut digit = 0;
        while digit < 64 {
            table[alphabet[digit] as usize] = digit as u8;
            digit += 1;
        }
        table[b'-' as usize] = 62;
        table[b'_' as usize] = 63;
        table
    };
    Some(DIGITS[usize::from(char)]).filter(|digit| *digit != NONE)
}

/// Encodes with the standard alphabet and padding.
#[cfg(test)]
pub(crate) fn encode(bytes: &[u8]) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for three in bytes.chunks(3) {
        let bits = three.iter().chain(&[0, 0]).take(3).fold(0, |bits, byte| bits << 8 | usize::from(*byte));
        for position in 0..4 {
            let digit = char::from(ALPHABET[bits >> (18 - 6 * position) & 63]);
            text.push(if position <= three.len() { digit } else { '=' });
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bytes_come_back_from_any_position(bytes in prop::collection::vec(any::<u8>(), 0..90), at in 0usize..90) {
            let text = encode(&bytes);
            let file = Base64::of(&text).expect("base64");
            let expected = bytes.get(at..at + 4).map(|four| [four[0], four[1], four[2], four[3]]);
            prop_assert_eq!(file.bytes::<4>(at).filter(|_| at + 4 <= bytes.len()), expected);
            prop_assert_eq!(file.decoded(), bytes);
        }
    }
}
