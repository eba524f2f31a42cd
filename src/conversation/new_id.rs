//! Restrictions on the ids of new conversations: no id that people, browsers or proxies could confuse with
//! another.
//!
//! They apply only when a conversation is created, so existing ids keep working. Similar-looking letters of
//! different scripts (homoglyphs) are not detected.

use unicode_normalization::is_nfc;
use unicode_properties::UnicodeEmoji;

use super::ConversationId;

const NON_JOINER: char = '\u{200c}';
const JOINER: char = '\u{200d}';
/// Variation selectors, which request the text form and the emoji form of the preceding character.
const SELECTORS: [char; 2] = ['\u{fe0e}', '\u{fe0f}'];
/// Puts a frame around a digit, as in the emoji for a key.
const KEYCAP: char = '\u{20e3}';
/// The first character of each of the [`FLAGS`].
const BLACK_FLAG: &str = "\u{1f3f4}";
/// The flags of England, Scotland and Wales. They differ only in invisible tag characters.
const FLAGS: [&str; 3] = [
    "\u{1f3f4}\u{e0067}\u{e0062}\u{e0065}\u{e006e}\u{e0067}\u{e007f}",
    "\u{1f3f4}\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
    "\u{1f3f4}\u{e0067}\u{e0062}\u{e0077}\u{e006c}\u{e0073}\u{e007f}",
];

/// Why an id is not allowed for a new conversation. The text follows "a conversation id". Characters are
/// given as code points, because they are invisible.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NewIdFault {
    #[error("must not be `.` or `..`, which browsers and proxies remove from paths")]
    Dots,
    #[error("must not begin or end with whitespace")]
    WhitespaceAtEnd,
    #[error("must not contain the whitespace character U+{0:04X}: the only one allowed is U+0020")]
    Whitespace(u32),
    #[error("must not contain U+{0:04X}, which cannot be seen there")]
    Invisible(u32),
    #[error("must be in Unicode's normal form C (NFC): its characters can be written in another way")]
    NotNormal,
}

impl ConversationId {
    /// Why no new conversation may have this id; `None` if one may.
    pub fn new_id_fault(&self) -> Option<NewIdFault> {
        let id = self.as_str();
        if matches!(id, "." | "..") {
            return Some(NewIdFault::Dots);
        }
        if id.starts_with(' ') || id.ends_with(' ') {
            return Some(NewIdFault::WhitespaceAtEnd);
        }
        if id.is_ascii() {
            return None;
        }
        let seen = FLAGS.iter().fold(id.to_owned(), |id, flag| id.replace(flag, BLACK_FLAG));
        let faults =
            seen.char_indices().filter_map(|(at, c)| fault(&seen[..at], c, &seen[at + c.len_utf8()..]));
        faults.chain((!is_nfc(id)).then_some(NewIdFault::NotNormal)).next()
    }
}

/// What is wrong with a character between these two texts.
fn fault(before: &str, c: char, after: &str) -> Option<NewIdFault> {
    let number = u32::from(c);
    if is_whitespace(c) && c != ' ' {
        return Some(NewIdFault::Whitespace(number));
    }
    let last = before.chars().next_back();
    let next = after.chars().next();
    let may_stand = match c {
        NON_JOINER => last.is_some_and(joins) && next.is_some_and(joins),
        JOINER => {
            let emoji = before.trim_end_matches(SELECTORS).chars().next_back();
            last.is_some_and(joins) && next.is_some_and(joins)
                || emoji.is_some_and(is_emoji) && next.is_some_and(is_emoji)
        }
        c if SELECTORS.contains(&c) => {
            last.is_some_and(|c| is_emoji(c) || c.is_emoji_char() && next == Some(KEYCAP))
        }
        c => !is_invisible(c),
    };
    (!may_stand).then_some(NewIdFault::Invisible(number))
}

/// Also counts U+2800, the blank Braille pattern.
fn is_whitespace(c: char) -> bool {
    c.is_whitespace() || c == '\u{2800}'
}

/// Excludes ASCII. Unicode lists digits as emoji, but they are emoji only with a [`KEYCAP`].
fn is_emoji(c: char) -> bool {
    !c.is_ascii() && c.is_emoji_char()
}

/// Whether letters of this script change their shape at a joiner: those that are written joined, such as
/// Arabic and Mongolian, and those with a virama, such as Devanagari and Khmer.
fn joins(c: char) -> bool {
    matches!(c,
        '\u{620}'..='\u{dff}'
        | '\u{f00}'..='\u{109f}'
        | '\u{1700}'..='\u{18af}'
        | '\u{1a20}'..='\u{1bff}'
        | '\u{a800}'..='\u{abff}'
        | '\u{10a00}'..='\u{11fff}'
        | '\u{1e900}'..='\u{1e95f}'
    )
}

/// Characters that shape or order the text around them: Unicode's `Default_Ignorable_Code_Point`, and the
/// marks of annotations (U+FFF9 to U+FFFB).
fn is_invisible(c: char) -> bool {
    matches!(c,
        '\u{ad}'
        | '\u{34f}'
        | '\u{61c}'
        | '\u{115f}'..='\u{1160}'
        | '\u{17b4}'..='\u{17b5}'
        | '\u{180b}'..='\u{180f}'
        | '\u{200b}'..='\u{200f}'
        | '\u{202a}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}'
        | '\u{3164}'
        | '\u{fe00}'..='\u{fe0f}'
        | '\u{feff}'
        | '\u{ffa0}'
        | '\u{fff0}'..='\u{fffb}'
        | '\u{1bca0}'..='\u{1bca3}'
        | '\u{1d173}'..='\u{1d17a}'
        | '\u{e0000}'..='\u{e0fff}'
    )
}

#[cfg(test)]
mod tests {
    use super::NewIdFault::{Dots, Invisible, NotNormal, Whitespace, WhitespaceAtEnd};
    use super::*;

    fn fault(id: &str) -> Option<NewIdFault> {
        ConversationId::parse(id).unwrap().new_id_fault()
    }

    #[test]
    fn names_that_people_use_are_allowed() {
        for id in [
            "whatsapp:+4915112345678",
            "users/7",
            "C02/19.1",
            "...",
            "../a",
            "a b",
            "100 % \"sure\"?",
            "Zoë",
            "会话-1",
            "שלום",
            // Persian, Bengali and Sinhala need joiners.
            "می\u{200c}خواهم",
            "র\u{200d}্যাব",
            "ශ්\u{200d}රී",
            "👨\u{200d}👩\u{200d}👧",
            "👩🏽\u{200d}🚀",
            "❤\u{fe0f}\u{200d}🔥",
            "☎\u{fe0e}",
            "1\u{fe0f}\u{20e3}",
            "🇩🇪",
            "🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f} 2:0",
            "🏴\u{200d}☠\u{fe0f}",
        ] {
            assert_eq!(fault(id), None, "{id:?}");
        }
    }

    #[test]
    fn names_that_pass_for_others_are_rejected() {
        for (id, expected) in [
            (".", Dots),
            ("..", Dots),
            (" a", WhitespaceAtEnd),
            ("a ", WhitespaceAtEnd),
            (" ", WhitespaceAtEnd),
            ("a\u{a0}b", Whitespace(0xa0)),
            ("a\u{3000}", Whitespace(0x3000)),
            ("a\u{2028}b", Whitespace(0x2028)),
            ("a\u{2800}", Whitespace(0x2800)),
            ("a\u{200b}b", Invisible(0x200b)),
            ("\u{feff}a", Invisible(0xfeff)),
            ("a\u{ad}b", Invisible(0xad)),
            ("\u{202e}txt.exe", Invisible(0x202e)),
            ("a\u{2066}b\u{2069}", Invisible(0x2066)),
            ("a\u{e0041}", Invisible(0xe0041)),
            ("🏴\u{e0067}\u{e0062}\u{e007f}", Invisible(0xe0067)),
            // Joiners where they join nothing.
            ("a\u{200d}b", Invisible(0x200d)),
            ("می\u{200c}", Invisible(0x200c)),
            ("👨\u{200d}", Invisible(0x200d)),
            ("a\u{fe0f}", Invisible(0xfe0f)),
            ("1\u{fe0f}", Invisible(0xfe0f)),
            ("a\u{fe0f}\u{20e3}", Invisible(0xfe0f)),
            ("Zoe\u{308}", NotNormal),
            ("\u{212b}", NotNormal),
        ] {
            assert_eq!(fault(id), Some(expected), "{id:?}");
        }
        let text = Invisible(0x200b).to_string();
        assert_eq!(text, "must not contain U+200B, which cannot be seen there");
    }
}
