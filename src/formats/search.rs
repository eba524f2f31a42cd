//! Finds the words of a search in stored messages, as case-folded substrings. So it needs no index and no
//! word boundaries, which Chinese and Japanese do not have.

use std::borrow::Cow;
use std::ops::Range;

use memchr::memchr;
use memchr::memmem::Finder;
use serde::{Deserialize, Serialize};

use super::files::without_files;
use super::json::{fields_of, get_field, items, string, strings};
use super::stored::kind;
use super::view::View;

/// Most terms of one search.
pub const TERMS_MAX: usize = 16;
/// How many characters a snippet has before its first match, and in all unless that match is longer.
const LEAD_CHARS: usize = 40;
const SNIPPET_CHARS: usize = 160;

/// Phones replace the quotes that people type.
const QUOTES: [char; 4] = ['"', '“', '”', '„'];
/// Parts that are what the user or the assistant said.
const TEXT_PARTS: [&str; 6] =
    ["text", "input_text", "output_text", "refusal", "guardContent", "citationsContent"];
/// Fields whose values describe the structure of a message, or cannot be read by people.
const NOT_TEXT: [&str; 12] = [
    "type",
    "sent_type",
    "state",
    "status",
    "id",
    "call_id",
    "toolCallId",
    "tool_use_id",
    "toolUseId",
    "signature",
    "thoughtSignature",
    "encrypted_content",
];

/// Some terms of a search: one bit for each.
pub type TermSet = u16;

/// The words and phrases of a search.
pub struct Terms(Vec<Finder<'static>>);

/// Where a text matches. Nodes exchange it, so the names must not change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Snippet {
    /// A part of the text around the first match.
    pub text: String,
    /// In order, counted in characters of the snippet.
    pub matches: Vec<Range<usize>>,
}

/// The terms that occur in some texts.
pub struct Match {
    pub terms: TermSet,
    pub snippet: Snippet,
}

impl Terms {
    /// Splits at whitespace, except between double quotes. `None` without a term, or with too many.
    pub fn parse(search: &str) -> Option<Terms> {
        let pieces = search.split(QUOTES).enumerate();
        let terms = pieces.flat_map(|(at, piece)| {
            let words = piece.split_whitespace();
            if at % 2 == 0 {
                words.map(str::to_owned).collect()
            } else {
                vec![words.collect::<Vec<_>>().join(" ")]
            }
        });
        let terms = terms.map(|term| folded(&term)).filter(|term| !term.is_empty());
        let terms: Vec<_> = terms.map(|term| Finder::new(&term).into_owned()).collect();
        (1..=TERMS_MAX).contains(&terms.len()).then_some(Terms(terms))
    }

    /// Whether nothing was typed yet but spaces and quotes.
    pub fn is_blank(search: &str) -> bool {
        search.split(QUOTES).all(|piece| piece.trim().is_empty())
    }

    pub fn all(&self) -> TermSet {
        TermSet::MAX >> (TermSet::BITS as usize - self.0.len())
    }

    /// What a stored message has of the terms, as far as `view` shows it. Only what the user and the
    /// assistant said counts, unless `in_all`. `None` unless `is_wanted` accepts the terms that it has.
    pub fn in_message(
        &self,
        body: &str,
        view: View,
        in_all: bool,
        is_wanted: impl Fn(TermSet) -> bool,
    ) -> Option<Match> {
        // Nearly all messages end here, without being parsed. Tools escape twice, which this would miss.
        if !in_all && !is_wanted(self.within(&folded_json(body))) {
            return None;
        }
        let shown = if in_all { view } else { View::Text }.message(body)?;
        let parts = get_field(&shown, "parts")?;
        let found = if in_all {
            let extra = fields_of(&shown).filter(|field| field.name.starts_with("reasoning"));
            let without_files = without_files(parts);
            let all = [&*without_files].into_iter().chain(extra.map(|field| field.value));
            self.in_texts(all.flat_map(readable).flat_map(unwrapped))
        } else {
            let said = items(parts).filter(|part| TEXT_PARTS.contains(&&*kind(part))).flat_map(strings);
            let said = said.filter(|(name, _)| matches!(*name, "text" | "refusal"));
            self.in_texts(said.filter_map(|(_, value)| string(value)))
        };
        found.filter(|found| is_wanted(found.terms))
    }

    /// What the string values of a conversation's metadata have of the terms, and the key of the snippet.
    /// `is_searched` gets each key and value.
    pub fn in_metadata(
        &self,
        metadata: &str,
        is_searched: impl Fn(&str, &str) -> bool,
    ) -> Option<(String, Match)> {
        let found = fields_of(metadata).filter_map(|field| {
            let values = strings(field.value).filter_map(|(_, value)| string(value));
            let found = self.in_texts(values.filter(|value| is_searched(&field.name, value)))?;
            Some((field.name.into_owned(), found))
        });
        found.reduce(|(key, first), (_, next)| (key, Match { terms: first.terms | next.terms, ..first }))
    }

    /// The snippet is from the first text that has the most terms.
    fn in_texts<'t>(&self, texts: impl Iterator<Item = Cow<'t, str>>) -> Option<Match> {
        let (mut terms, mut best) = (0, (0, Cow::Borrowed("")));
        for text in texts {
            let own = self.within(&folded(&text));
            terms |= own;
            if own.count_ones() > best.0 {
                best = (own.count_ones(), text);
            }
        }
        (terms != 0).then(|| Match { terms, snippet: self.snippet(&best.1) })
    }

    fn within(&self, folded: &[u8]) -> TermSet {
        (0..).zip(&self.0).map(|(bit, term)| TermSet::from(term.find(folded).is_some()) << bit).sum()
    }

    fn snippet(&self, text: &str) -> Snippet {
        let whole = folded(text);
        let places =
            self.0.iter().filter_map(|term| term.find(&whole).map(|at| (at, at + term.needle().len())));
        let (start, end) = places.min().unwrap_or_default();
        let first = folded_ends(text).take_while(|ends| *ends <= start).count();
        let after = folded_ends(text).take_while(|ends| *ends < end).count() + 1;
        let skipped = first.saturating_sub(LEAD_CHARS);
        let text: String = text.chars().skip(skipped).take(SNIPPET_CHARS.max(after - skipped)).collect();

        let (own, ends): (_, Vec<usize>) = (folded(&text), folded_ends(&text).collect());
        let places =
            self.0.iter().flat_map(|term| term.find_iter(&own).map(|at| (at, at + term.needle().len())));
        let in_chars = |(start, end)| {
            ends.partition_point(|ends| *ends <= start)..ends.partition_point(|ends| *ends < end) + 1
        };
        let mut matches: Vec<Range<usize>> = places.map(in_chars).collect();
        matches.sort_unstable_by_key(|found| found.start);
        matches.dedup_by(|next, found| {
            let overlaps = next.start < found.end;
            found.end = if overlaps { found.end.max(next.end) } else { found.end };
            overlaps
        });
        Snippet { text, matches }
    }
}

/// The strings in some JSON that people could read.
fn readable(json: &str) -> impl Iterator<Item = Cow<'_, str>> {
    strings(json).filter(|(name, _)| !NOT_TEXT.contains(name)).filter_map(|(_, value)| string(value))
}

/// The arguments and results of tools are often JSON in a string. Then its own strings are the text.
fn unwrapped(text: Cow<'_, str>) -> Vec<Cow<'_, str>> {
    let is_json =
        text.starts_with(['{', '[']) && serde_json::from_str::<serde::de::IgnoredAny>(&text).is_ok();
    if !is_json {
        return vec![text];
    }
    let inner: Vec<_> =
        strings(&text).filter_map(|(_, value)| Some(string(value)?.into_owned().into())).collect();
    inner.into_iter().chain([text]).collect()
}

/// For each character of a text, where it ends once the text is folded.
fn folded_ends(text: &str) -> impl Iterator<Item = usize> {
    text.chars().scan((0, Vec::new()), |(end, own), character| {
        own.clear();
        fold_char(character, own);
        *end += own.len();
        Some(*end)
    })
}

fn folded(text: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    fold(text, &mut out);
    out
}

/// Folds JSON text with its escapes decoded. So it contains each of its strings, folded.
fn folded_json(mut json: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len());
    while let Some(at) = memchr(b'\\', json.as_bytes()) {
        fold(&json[..at], &mut out);
        json = &json[at..];
        let unit = |at: usize| u16::from_str_radix(json.get(at..at + 6)?.strip_prefix("\\u")?, 16).ok();
        let (character, len) = match (json.as_bytes().get(1), unit(0)) {
            (_, Some(first)) => match char::decode_utf16([first].into_iter().chain(unit(6))).next() {
                Some(Ok(character)) => (character, 6 * character.len_utf16()),
                _ => (char::REPLACEMENT_CHARACTER, 6),
            },
            (Some(b'n' | b'r' | b't' | b'f'), _) => (' ', 2),
            (Some(b'b'), _) => ('\u{8}', 2),
            (Some(other @ (b'"' | b'/' | b'\\')), _) => (char::from(*other), 2),
            _ => ('\\', 1),
        };
        fold_char(character, &mut out);
        json = &json[len..];
    }
    fold(json, &mut out);
    out
}

fn fold(mut text: &str, out: &mut Vec<u8>) {
    while !text.is_empty() {
        // Whole blocks are checked and folded with vector instructions.
        let bytes = text.as_bytes();
        let blocks = 16 * bytes.as_chunks::<16>().0.iter().take_while(|block| block.is_ascii()).count();
        let ascii = blocks + bytes[blocks..].iter().take_while(|byte| byte.is_ascii()).count();
        out.extend(bytes[..ascii].iter().map(|byte| fold_ascii(*byte)));
        let others = bytes[ascii..].iter().take_while(|byte| !byte.is_ascii()).count();
        text[ascii..ascii + others].chars().for_each(|character| fold_char(character, out));
        text = &text[ascii + others..];
    }
}

fn fold_ascii(byte: u8) -> u8 {
    if matches!(byte, b'\t'..=b'\r') { b' ' } else { byte.to_ascii_lowercase() }
}

/// Beyond Unicode's case folding, all kinds of whitespace are alike, and so are the dotted and the dotless i
/// of Turkish, and the two widths of Latin letters in Japanese and Chinese text.
fn fold_char(character: char, out: &mut Vec<u8>) {
    let mut push = |character: char| out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    match character {
        // Most characters of Chinese, Japanese and Korean. They have no case.
        '\u{3001}'..='\u{9fff}' | '\u{ac00}'..='\u{d7a3}' => push(character),
        '\0'..='\x7f' => push(fold_ascii(character as u8).into()),
        '！'..='～' => push(fold_ascii((character as u32 - '！' as u32) as u8 + b'!').into()),
        _ if character.is_whitespace() => push(' '),
        // By way of capitals, ß becomes ss, ς becomes σ and ı becomes i. İ leaves a combining dot.
        _ => {
            let capitals = character.to_lowercase().flat_map(char::to_uppercase);
            capitals.flat_map(char::to_lowercase).filter(|small| *small != '\u{307}').for_each(push);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn message(role: &str, parts: Value) -> String {
        format!(r#""role":"{role}","parts":{parts},"metadata":{{"note":"marker"}}"#)
    }

    /// The parts of the snippet that match, if the message has all terms.
    fn marked(search: &str, body: &str, view: View, in_all: bool) -> Option<Vec<String>> {
        let terms = Terms::parse(search).unwrap();
        let Snippet { text, matches } =
            terms.in_message(body, view, in_all, |has| has == terms.all())?.snippet;
        Some(matches.into_iter().map(|at| text.chars().skip(at.start).take(at.len()).collect()).collect())
    }

    /// JSON as Python writes it.
    fn escaped(json: &str) -> String {
        let unit = |unit: u16| {
            if unit < 128 { char::from(unit as u8).to_string() } else { format!("\\u{unit:04x}") }
        };
        json.encode_utf16().map(unit).collect()
    }

    #[test]
    fn words_of_many_scripts_are_found_in_any_case_and_escaping() {
        let cases: [(&str, &str, &[&str]); 10] = [
            ("部署", "如何部署到生产环境？", &["部署"]),
            ("ラーメン　東京", "東京でラーメンを食べた", &["東京", "ラーメン"]),
            ("STRASSE größe", "Die Straße hat GRÖSSE", &["Straße", "GRÖSSE"]),
            ("istanbul ışık", "İSTANBUL'da IŞIK", &["İSTANBUL", "IŞIK"]),
            ("ΟΔΟΣ", "οδος", &["οδος"]),
            ("api", "ＡＰＩを使う", &["ＡＰＩ"]),
            ("“two  words” 🦙", "🦙 two\nwords", &["🦙", "two\nwords"]),
            (r"c:\new a/b", r"C:\new and a/b", &[r"C:\new", "a/b"]),
            ("abc bcd", "abcd", &["abcd"]),
            ("\"open quote", "an open quote", &["open quote"]),
        ];
        for (search, text, expected) in cases {
            let body = message("user", json!([{"type": "text", "text": text}]));
            for body in [escaped(&body), body] {
                assert_eq!(marked(search, &body, View::All, false).unwrap(), expected, "{body}");
                assert_eq!(marked(&format!("absent {search}"), &body, View::All, false), None);
            }
        }
        assert!(
            ["", " \"\" ", &"a ".repeat(TERMS_MAX + 1)].iter().all(|search| Terms::parse(search).is_none())
        );
    }

    #[test]
    fn only_what_was_said_is_searched_by_default_and_never_what_the_view_hides() {
        let arguments = escaped(r#"{"city":"東京"}"#);
        let parts = json!([
            {"type": "text", "text": "visible"},
            {"type": "reasoning", "text": "thought"},
            {"type": "function", "id": "call", "function": {"name": "find", "arguments": arguments}},
            {"type": "file", "url": "data:image/png;base64,QUJDRA==", "filename": "photo.png"},
        ]);
        let (reply, system) =
            (message("assistant", parts), message("system", json!([{"type": "text", "text": "rule"}])));
        let finds = |search, view, in_all| {
            [&reply, &system].iter().any(|body| marked(search, body, view, in_all).is_some())
        };
        let words = ["visible", "photo", "thought", "東京", "rule", "QUJDRA", "marker", "assistant", "call"];
        for (view, in_all, count) in
            [(View::All, false, 1), (View::Text, true, 2), (View::Messages, true, 4), (View::All, true, 5)]
        {
            let found: Vec<_> = words.into_iter().filter(|word| finds(word, view, in_all)).collect();
            assert_eq!(found, words[..count], "{view:?} {in_all}");
        }
    }

    proptest! {
        #[test]
        fn every_substring_is_found_and_marked(before in "\\PC{0,300}", word in "[\\pL\\pN]{1,9}", after in "\\PC{0,300}") {
            let body = escaped(&message("user", json!([{"type": "text", "text": format!("{before}{word}{after}")}])));
            let marked = marked(&word, &body, View::Text, false).unwrap();
            prop_assert!(Finder::new(&folded(&word)).find(&folded(&marked[0])).is_some(), "{marked:?}");
        }
    }
}
