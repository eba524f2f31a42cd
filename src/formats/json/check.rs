//! Checks a JSON text before anything interprets it.
//!
//! Message bodies are stored as they were received, and passed to other programs later. So they must be text
//! that every JSON reader accepts: UTF-8, not nested too deeply for readers that recurse, and without escapes
//! that name half of a UTF-16 pair, which no Unicode string can hold. The check takes one pass, without
//! recursion or allocation. It does not check the grammar: whatever reads the text afterwards does that.

/// Deepest nesting of arrays and objects in stored JSON: a message, or metadata. Responses wrap it in up to
/// three more levels, and common readers stop at 128.
pub const KEPT_DEPTH_MAX: usize = 125;

/// Why a text is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TextFault {
    #[error("The body is not UTF-8 (byte {0})")]
    NotUtf8(usize),
    #[error("The body is nested deeper than {depth_max} levels (byte {at})")]
    TooDeep { depth_max: usize, at: usize },
    #[error("The escape {escape} at byte {at} is half of a surrogate pair")]
    LoneSurrogate { escape: String, at: usize },
}

/// Runs the checks that the module describes. `wraps` is the number of levels that the body may have around
/// the stored JSON. Returns the text and its nesting depth.
pub fn check_json(bytes: &[u8], wraps: usize) -> Result<(&str, usize), TextFault> {
    let depth_max = KEPT_DEPTH_MAX + wraps;
    let text = std::str::from_utf8(bytes).map_err(|error| TextFault::NotUtf8(error.valid_up_to()))?;
    let mut depth = 0_usize;
    let mut deepest = 0;
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        match byte {
            b'{' | b'[' => {
                depth += 1;
                if depth > deepest {
                    deepest = depth;
                    if deepest > depth_max {
                        return Err(TextFault::TooDeep { depth_max, at });
                    }
                }
            }
            b'}' | b']' => depth = depth.saturating_sub(1),
            b'"' => at = skip_string(text, at + 1)?,
            _ => {}
        }
        at += 1;
    }
    Ok((text, deepest))
}

/// Returns the position of the closing quote, or the end of the text. `at` is the byte after the opening
/// quote.
fn skip_string(text: &str, mut at: usize) -> Result<usize, TextFault> {
    let bytes = text.as_bytes();
    while let Some(found) = memchr::memchr2(b'"', b'\\', &bytes[at..]) {
        at += found;
        if bytes[at] == b'"' {
            return Ok(at);
        }
        at = match bytes.get(at + 1) {
            Some(b'u') => skip_unicode_escape(text, at)?,
            _ => (at + 2).min(bytes.len()),
        };
    }
    Ok(bytes.len())
}

/// Returns the position after the `\uXXXX` escape at `at`, or after both escapes of a surrogate pair.
fn skip_unicode_escape(text: &str, at: usize) -> Result<usize, TextFault> {
    let lone = || TextFault::LoneSurrogate { escape: text[at..at + 6].to_owned(), at };
    match unicode_escape(text, at) {
        Some(0xd800..=0xdbff) => match unicode_escape(text, at + 6) {
            Some(0xdc00..=0xdfff) => Ok(at + 12),
            _ => Err(lone()),
        },
        Some(0xdc00..=0xdfff) => Err(lone()),
        Some(_) => Ok(at + 6),
        // This is not an escape at all. The grammar check rejects it.
        None => Ok(at + 2),
    }
}

fn unicode_escape(text: &str, at: usize) -> Option<u16> {
    let digits = text.get(at..at + 6)?.strip_prefix("\\u")?;
    if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    u16::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn nested(depth: usize) -> String {
        format!("{}{}", "[".repeat(depth), "]".repeat(depth))
    }

    #[test]
    fn depth_is_bounded_without_recursion() {
        for wraps in 0..3 {
            let depth_max = KEPT_DEPTH_MAX + wraps;
            let deepest = nested(depth_max);
            assert_eq!(check_json(deepest.as_bytes(), wraps), Ok((deepest.as_str(), depth_max)));
            let rejected = Err(TextFault::TooDeep { depth_max, at: depth_max });
            assert_eq!(check_json(nested(depth_max + 1).as_bytes(), wraps), rejected);
            assert_eq!(check_json(nested(100_000).as_bytes(), wraps), rejected);
        }
        let in_string = format!("{{\"a\":\"{}\"}}", "[".repeat(1_000));
        assert_eq!(check_json(in_string.as_bytes(), 0), Ok((in_string.as_str(), 1)));
        let wide = format!("[{}]", vec!["[]"; 1_000].join(","));
        assert_eq!(check_json(wide.as_bytes(), 0), Ok((wide.as_str(), 2)));
    }

    #[test]
    fn half_a_surrogate_pair_is_named() {
        for good in [r#""\ud83d\ude00""#, r#""\u00e9""#, r#""\\ud83d""#, r#""\\\\ud83d x""#, r#""a\nb""#] {
            assert_eq!(check_json(good.as_bytes(), 0), Ok((good, 0)));
        }
        for (bad, escape) in [
            (r#""\ud83d""#, r"\ud83d"),
            (r#""\uDE00""#, r"\uDE00"),
            (r#"{"a":"x\ud83d\u0041"}"#, r"\ud83d"),
            (r#"["\ud83d\ud83d\ude00"]"#, r"\ud83d"),
            (r#"{"\udc00":1}"#, r"\udc00"),
        ] {
            let Err(TextFault::LoneSurrogate { escape: found, .. }) = check_json(bad.as_bytes(), 0) else {
                panic!("{bad} passed");
            };
            assert_eq!(found, escape);
        }
    }

    proptest! {
        #[test]
        fn no_bytes_cause_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = check_json(&bytes, 0);
        }

        #[test]
        fn no_quoting_causes_a_panic(text in r#"[\[\]{}"\\uda0-9 ]{0,60}"#) {
            let _ = check_json(text.as_bytes(), 0);
        }

        /// The check rejects no text that a reader accepts, and rejects every lone surrogate that a reader
        /// would fail on.
        #[test]
        fn agrees_with_a_reader(text in r#""([ab"\\/]|\\\\|\\"|\\u[dD][89cCdD][0-9]{2}|\\u00[0-9]{2}){0,8}""#) {
            let read = serde_json::from_str::<String>(&text).is_ok();
            let grammar = serde_json::from_str::<&serde_json::value::RawValue>(&text).is_ok();
            let checked = check_json(text.as_bytes(), 0).is_ok();
            prop_assert!(!read || checked, "rejected a good text");
            prop_assert!(!(grammar && !read && checked), "passed a text with half a pair");
        }
    }
}
