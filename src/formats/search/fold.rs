//! Folds text, so that what looks alike on a page is equal as bytes.
//!
//! Folding ignores case, accents, compatibility forms such as full-width letters, invisible characters, the
//! kind of apostrophe or dash, and the kind and amount of whitespace. It keeps marks that make another
//! letter, as those of Japanese, Thai and the Indic scripts do.
//!
//! [`Folded::push_slowly`] is the definition. A table of its results makes every script fast, and runs of
//! ASCII are folded with vector instructions.

use std::sync::LazyLock;

use unicode_normalization::char::{compose, decompose_compatible};

/// Bytes of ASCII that are folded at a time.
const BLOCK: usize = 16;
/// Folded bytes are collected on the stack, about this many at a time. Appending each to a `Vec` is slower.
const STAGED: usize = 512;
/// The table has the first two planes of Unicode, which hold all scripts. It takes 1 MiB.
const TABLE_CHARS: u32 = 0x2_0000;

/// A character's folded form: up to 7 bytes of UTF-8, with their number in the last byte.
type Entry = [u8; 8];
/// Marks a character whose folded form is too long for an entry, or depends on its neighbours or on the
/// search.
const NO_ENTRY: Entry = [u8::MAX; 8];

static TABLE: LazyLock<Vec<Entry>> = LazyLock::new(|| {
    let mut folded = Folded::new(Markup::Kept, 0);
    let mut entry = |character: char| {
        folded.bytes.clear();
        folded.push_slowly(character);
        let bytes = &folded.bytes;
        let mut entry = Entry::default();
        entry[..7].get_mut(..bytes.len())?.copy_from_slice(bytes);
        entry[7] = bytes.len() as u8;
        let text = str::from_utf8(bytes).ok()?;
        let needs_context =
            text.contains(' ') || text.starts_with(is_composing) || bytes.iter().copied().any(is_markup);
        (!needs_context).then_some(entry)
    };
    (0..TABLE_CHARS).map(|code| char::from_u32(code).and_then(&mut entry).unwrap_or(NO_ENTRY)).collect()
});

/// What becomes of the asterisks and backticks of Markdown, which a page does not show.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Markup {
    Dropped,
    Kept,
}

pub(super) fn is_markup(byte: u8) -> bool {
    (byte == b'*') | (byte == b'`')
}

/// Folded text, which grows at its end.
pub(super) struct Folded {
    pub(super) bytes: Vec<u8>,
    markup: Markup,
}

impl Folded {
    pub(super) fn new(markup: Markup, capacity: usize) -> Folded {
        Folded { bytes: Vec::with_capacity(capacity), markup }
    }

    pub(super) fn of(text: &str, markup: Markup) -> Vec<u8> {
        let mut folded = Folded::new(markup, text.len());
        folded.push(text, false);
        folded.bytes
    }

    /// For each character of a text, where it ends once the text is folded.
    pub(super) fn ends(text: &str, markup: Markup) -> impl Iterator<Item = usize> {
        let mut folded = Folded::new(markup, 0);
        text.chars().map(move |character| {
            match TABLE.get(character as usize).filter(|entry| **entry != NO_ENTRY) {
                Some(entry) => folded.bytes.extend_from_slice(&entry[..entry[7].into()]),
                None => folded.push_slowly(character),
            }
            folded.bytes.len()
        })
    }

    /// Appends the content of a JSON string.
    pub(super) fn push_json(&mut self, json: &str) {
        let content = json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        self.push_escaped(content.unwrap_or_default());
    }

    /// Appends text with JSON's escapes.
    pub(super) fn push_escaped(&mut self, json: &str) {
        self.push(json, true);
    }

    pub(super) fn push(&mut self, text: &str, is_json: bool) {
        let mut rest = text.as_bytes();
        let mut staged = [0; STAGED + BLOCK];
        while !rest.is_empty() {
            let (len, left) =
                fold_quickly(&mut rest, is_json, self.markup, self.ends_with_space(), &mut staged);
            self.bytes.extend_from_slice(&staged[..len]);
            if let Some(code) = left {
                self.push_slowly(char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER));
            }
        }
    }

    fn ends_with_space(&self) -> bool {
        self.bytes.last() == Some(&b' ')
    }

    #[cold]
    fn push_slowly(&mut self, character: char) {
        match character {
            '*' | '`' if self.markup == Markup::Dropped => {}
            '*' | '`' => self.bytes.push(character as u8),
            ' ' => self.push_as_typed(character),
            // Korean letters that stand alone, as in ㅋㅋ, must not join into syllables.
            '\u{3131}'..='\u{318e}' | '\u{2_0000}'..='\u{2_f7ff}' => self.push_utf8(character),
            _ if is_composing(character) => self.push_composing(character),
            '´' | '\u{1ffd}' => self.bytes.push(b'\''),
            _ => decompose_compatible(character, |part| {
                if is_composing(part) {
                    self.push_composing(part);
                } else if !is_ignored(part) {
                    // Converting to upper case and back turns ß into ss, ς into σ and ı into i.
                    let capitals = part.to_lowercase().flat_map(char::to_uppercase);
                    capitals.flat_map(char::to_lowercase).for_each(|small| self.push_as_typed(small));
                }
            }),
        }
    }

    /// Replaces a character that has no decomposition by what people type for it.
    fn push_as_typed(&mut self, character: char) {
        let typed = match character {
            '‘' | '’' | '‚' | '‛' | '′' | 'ʼ' | 'ʻ' => "'",
            '‐'..='―' | '−' => "-",
            'æ' => "ae",
            'œ' => "oe",
            'đ' | 'ð' => "d",
            'ħ' => "h",
            'ł' => "l",
            'ø' => "o",
            // Persian keyboards have other code points for these Arabic letters.
            'ک' => "ك",
            'ی' | 'ى' => "ي",
            _ if !character.is_whitespace() => return self.push_utf8(character),
            _ if self.ends_with_space() => "",
            _ => " ",
        };
        self.bytes.extend_from_slice(typed.as_bytes());
    }

    fn push_composing(&mut self, character: char) {
        if !compose_into(&mut self.bytes, character.into()) {
            self.push_utf8(character);
        }
    }

    fn push_utf8(&mut self, character: char) {
        let mut bytes = [0; 4];
        let end = self.bytes.len() + character.encode_utf8(&mut bytes).len();
        self.bytes.extend_from_slice(&bytes);
        self.bytes.truncate(end);
    }
}

/// The vowels and final consonants of Korean syllables, and the voicing marks of Japanese. They are composed,
/// so that 하 does not match 한, nor か が.
fn is_composing(character: char) -> bool {
    matches!(character, '\u{1161}'..='\u{11c2}' | '\u{3099}' | '\u{309a}')
}

/// Joins a composing character with the last character of `folded`, if they form a syllable. The last
/// character and the syllable both take three bytes, so the syllable is written in place.
fn compose_into(folded: &mut [u8], code: u32) -> bool {
    let [.., a @ 0xe0..=0xef, b, c] = folded else { return false };
    let last = char::from_u32(u32::from(*a & 0xf) << 12 | u32::from(*b & 0x3f) << 6 | u32::from(*c & 0x3f));
    let pair = last.zip(char::from_u32(code).filter(|next| is_composing(*next)));
    let Some(syllable) = pair.and_then(|(last, next)| compose(last, next)) else { return false };
    let code = u32::from(syllable);
    [*a, *b, *c] = [0xe0 | (code >> 12) as u8, 0x80 | (code >> 6) as u8 & 0x3f, 0x80 | code as u8 & 0x3f];
    true
}

fn is_ignored(character: char) -> bool {
    matches!(character,
        // The accents of Latin, Greek and Cyrillic letters.
        '\u{300}'..='\u{36f}' | '\u{1ab0}'..='\u{1aff}' | '\u{1dc0}'..='\u{1dff}'
        // The vowel marks of Hebrew and Arabic, and the Arabic tatweel.
        | '\u{591}'..='\u{5bd}' | '\u{5bf}' | '\u{5c1}' | '\u{5c2}' | '\u{5c7}'
        | '\u{640}' | '\u{64b}'..='\u{65f}' | '\u{670}'
        // Soft hyphens, joiners, marks of direction and variation selectors.
        | '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}'
        | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{e_0100}'..='\u{e_01ef}')
}

/// Folds the beginning of valid UTF-8 until `out` is full, or a character has no entry. Returns the number
/// of bytes written, and the code point of that character.
fn fold_quickly(
    text: &mut &[u8],
    is_json: bool,
    markup: Markup,
    is_after_space: bool,
    out: &mut [u8; STAGED + BLOCK],
) -> (usize, Option<u32>) {
    let table = &TABLE[..];
    let mut rest = *text;
    let mut len = 0;
    let bits = |byte: u8, mask: u8, shift: u32| u32::from(byte & mask) << shift;
    let left = loop {
        if len > STAGED {
            break None;
        }
        let (code, size) = match *rest {
            [] => break None,
            [first @ ..0x80, ..] => {
                let (code, size) = if is_json && first == b'\\' { escaped(rest) } else { (first.into(), 1) };
                // Handle whitespace and markup here, since code and Markdown are full of both.
                if matches!(code, 0x09..=0x0d | 0x20) {
                    let is_repeated = if len == 0 { is_after_space } else { out[len - 1] == b' ' };
                    out[len] = b' ';
                    len += usize::from(!is_repeated);
                    rest = &rest[size..];
                    while let [b' ' | b'\t', after @ ..] = rest {
                        rest = after;
                    }
                    continue;
                }
                if is_markup(first) {
                    out[len] = first;
                    len += usize::from(markup == Markup::Kept);
                    rest = &rest[1..];
                    continue;
                }
                // Fold in blocks only if eight ASCII bytes follow. In other scripts, and in Latin text with
                // many accents, blocks would end too soon to pay off.
                let ahead = rest.first_chunk().map_or(0x80, |ahead| u64::from_ne_bytes(*ahead));
                if size == 1 && ahead & 0x8080_8080_8080_8080 == 0 {
                    let plain = fold_plain(rest, &mut out[len..]);
                    if plain > 0 {
                        len += plain;
                        rest = &rest[plain..];
                        continue;
                    }
                }
                (code, size)
            }
            [a @ ..0xe0, b, ..] => (bits(a, 0x1f, 6) | bits(b, 0x3f, 0), 2),
            [a @ ..0xf0, b, c, ..] => (bits(a, 0xf, 12) | bits(b, 0x3f, 6) | bits(c, 0x3f, 0), 3),
            [a, b, c, d, ..] => {
                (bits(a, 0x7, 18) | bits(b, 0x3f, 12) | bits(c, 0x3f, 6) | bits(d, 0x3f, 0), 4)
            }
            // Only an invalid escape can leave a part of a character.
            _ => (0, rest.len()),
        };
        rest = &rest[size..];
        let Some(entry) = table.get(code as usize).filter(|entry| **entry != NO_ENTRY) else {
            // In decomposed Korean, most characters take this path.
            if compose_into(&mut out[..len], code) {
                continue;
            }
            break Some(code);
        };
        // Copying a fixed number of bytes is faster than copying fewer.
        *out[len..].first_chunk_mut().expect("a block is spare") = *entry;
        len += usize::from(entry[7]);
    };
    *text = rest;
    (len, left)
}

/// Folds whole blocks of ASCII as far as they only need to become lowercase. Returns the number of bytes.
#[inline(always)]
fn fold_plain(text: &[u8], out: &mut [u8]) -> usize {
    let mut at = 0;
    while let (Some(bytes), Some(lowercase)) =
        (text[at..].first_chunk::<{ BLOCK + 1 }>(), out[at..].first_chunk_mut())
    {
        let mut folded = [0; BLOCK];
        let mut stops = [0; BLOCK];
        // Without branches, the compiler turns this loop into vector instructions.
        for n in 0..BLOCK {
            let is_special = (bytes[n].cast_signed() < 0x20) | (bytes[n] == b'\\') | is_markup(bytes[n]);
            stops[n] = u8::from(is_special | (bytes[n] == b' ') & (bytes[n + 1] == b' ')).wrapping_neg();
            folded[n] = bytes[n].to_ascii_lowercase();
        }
        *lowercase = folded;
        if stops != [0; BLOCK] {
            return at + u128::from_le_bytes(stops).trailing_zeros() as usize / 8;
        }
        at += BLOCK;
    }
    at
}

/// The code point of the JSON escape that begins a text, and its length in bytes.
#[inline(always)]
fn escaped(text: &[u8]) -> (u32, usize) {
    // Stored JSON is valid, so the digits are not checked.
    let unit = |text: &[u8]| match *text {
        [b'\\', b'u', a, b, c, d, ..] => {
            let digit = |digit: u8| u32::from((digit & 0xf) + 9 * (digit >> 6));
            Some(digit(a) << 12 | digit(b) << 8 | digit(c) << 4 | digit(d))
        }
        _ => None,
    };
    match (unit(text), text.get(1)) {
        (Some(high @ 0xd800..0xdc00), _) => {
            unit(&text[6..]).map_or((high, 6), |low| (0x1_0000 + ((high & 0x3ff) << 10 | low & 0x3ff), 12))
        }
        (Some(code), _) => (code, 6),
        (None, Some(b'n' | b'r' | b't' | b'f')) => (b' '.into(), 2),
        (None, Some(b'b')) => (8, 2),
        (None, Some(other @ ..0x80)) => (u32::from(*other), 2),
        (None, _) => (b'\\'.into(), 1),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use unicode_normalization::UnicodeNormalization;

    use super::*;

    const TEXT: &str = "([a-zA-Z ]{0,40}|[ \n\t\r\x0b\x0c*`\\\\\"]{1,3}|\\PC{1,4}|[가-힣か-ぽé]{1,4}){0,12}";

    proptest! {
        #[test]
        fn the_table_the_blocks_and_json_agree_with_the_definition(text in TEXT) {
            let mut defined = Folded::new(Markup::Kept, 0);
            text.chars().for_each(|character| defined.push_slowly(character));
            prop_assert_eq!(&Folded::of(&text, Markup::Kept), &defined.bytes);

            let dropped = Folded::of(&text, Markup::Dropped);
            prop_assert_eq!(&dropped, &Folded::of(&text.replace(['*', '`'], ""), Markup::Kept));
            let mut of_json = Folded::new(Markup::Dropped, 0);
            of_json.push_json(&serde_json::Value::from(text).to_string());
            prop_assert_eq!(of_json.bytes, dropped);
        }
    }

    #[test]
    fn decomposed_characters_fold_as_composed_ones() {
        for character in ('\0'..'\u{3_0000}').filter(|it| it.nfd().ne([*it])) {
            let forms = [String::from(character), character.nfd().collect()];
            let [composed, decomposed] = forms.map(|text| Folded::of(&text, Markup::Kept));
            assert_eq!(composed, decomposed, "{character:?}");
        }
    }
}
