//! Finds the words of a search in stored messages, as substrings of their [folded](fold) text. So it needs no
//! index and no word boundaries, which Chinese and Japanese do not have.

mod fold;
pub(crate) mod rank;
mod repetitions;
mod terms;

use std::borrow::Cow;
use std::ops::Range;

use memchr::memmem::{self, Finder};
use serde::{Deserialize, Serialize};

use self::fold::{Folded, Markup, is_markup};
use crate::files::without_files;
use crate::json::fields::is_empty;
use crate::json::{Walk, fields_of, get_field, items, string, strings};
use crate::view::{View, plain_text};

/// Maximum number of terms of one search.
pub const TERMS_MAX: usize = 16;
/// The number of characters that a snippet has before its first match. `SNIPPET_CHARS` is the snippet's
/// length, unless that match needs more.
const LEAD_CHARS: usize = 40;
const SNIPPET_CHARS: usize = 160;
/// The maximum length of a snippet. A bound is needed because a match may contain any amount of whitespace.
const SNIPPET_CHARS_MAX: usize = 2_048;
/// A longer message is not folded as a whole, since it may hold a file.
const WHOLE_BYTES_MAX: usize = 64 << 10;

/// The quotes that delimit a phrase. They include typographic ones, since phones replace the quotes that
/// people type.
const QUOTES: [char; 4] = ['"', '“', '”', '„'];
/// The types of parts that contain what the user or the assistant said.
const TEXT_PARTS: [&str; 7] =
    ["text", "input_text", "output_text", "refusal", "guardContent", "citationsContent", "steering-message"];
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
pub struct Terms {
    finders: Vec<Finder<'static>>,
    /// Markup is kept only if the search itself contains markup, such as `**kwargs`.
    markup: Markup,
}

/// Where a text matches. Nodes exchange it, so the names must not change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Snippet {
    /// A part of the text around the first match.
    pub text: String,
    /// The ranges of the matches, in order and counted in characters of the snippet.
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
        let has_markup = Folded::of(search, Markup::Kept).into_iter().any(is_markup);
        let markup = if has_markup { Markup::Kept } else { Markup::Dropped };
        let pieces = search.split(QUOTES).enumerate();
        let terms =
            pieces.flat_map(
                |(at, piece)| if at % 2 == 0 { piece.split_whitespace().collect() } else { vec![piece] },
            );
        let finders = terms.map(|term| Finder::new(Folded::of(term, markup).trim_ascii()).into_owned());
        let finders: Vec<_> = finders.filter(|finder| !finder.needle().is_empty()).collect();
        (1..=TERMS_MAX).contains(&finders.len()).then_some(Terms { finders, markup })
    }

    /// Whether nothing was typed yet but spaces, quotes and characters that are ignored.
    pub fn is_blank(search: &str) -> bool {
        search.split(QUOTES).all(|piece| Folded::of(piece, Markup::Kept).trim_ascii().is_empty())
    }

    pub fn all(&self) -> TermSet {
        TermSet::MAX >> (TermSet::BITS as usize - self.finders.len())
    }

    /// Finds the terms in the part of a stored message that `view` shows. Searches only the texts of the user
    /// and the assistant, unless `in_all` is set. `None` unless `is_wanted` accepts the set of terms found.
    pub fn in_message(
        &self,
        body: &str,
        view: View,
        in_all: bool,
        is_wanted: impl Fn(TermSet) -> bool,
    ) -> Option<Match> {
        // This cheap check rules out nearly all messages, before their strings are decoded and the view is
        // applied.
        if !is_wanted(if in_all { self.anywhere_in(body) } else { self.in_chat_texts(body) }) {
            return None;
        }
        let shown = if in_all { view } else { View::Text }.message(body)?;
        let chat_json = chat_texts(&shown);
        let decoded = chat_json.iter().copied().filter_map(string);
        // Also search the joined text, as a page shows it. Claude begins a new part at each citation, in
        // mid-sentence.
        let joined = (chat_json.len() > 1).then(|| Cow::Owned(decoded.clone().collect()));
        let found = if in_all {
            let extra = fields_of(&shown).filter(|field| field.name.starts_with("reasoning"));
            let without_files = without_files(get_field(&shown, "parts")?);
            let all = [&*without_files].into_iter().chain(extra.map(|field| field.value));
            self.in_texts(all.flat_map(readable).flat_map(unwrapped).chain(joined))
        } else {
            self.in_texts(decoded.chain(joined))
        };
        found.filter(|found| is_wanted(found.terms))
    }

    /// Finds the terms in the string values of a conversation's metadata, and returns the snippet's key with
    /// the match. `is_searched` selects values, given each key and value.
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

    /// The terms in the text parts of a stored message, whatever its role.
    fn in_chat_texts(&self, body: &str) -> TermSet {
        let mut folded = Folded::new(self.markup, body.len());
        match plain_text(body) {
            Some(json) => folded.push_json(json),
            None => chat_texts(body).into_iter().for_each(|json| folded.push_json(json)),
        }
        self.within(&folded.bytes)
    }

    /// The terms that may occur in any string of a stored message. There may be false positives, but no false
    /// negatives.
    fn anywhere_in(&self, body: &str) -> TermSet {
        let has = |bytes: &[u8]| memmem::find(body.as_bytes(), bytes).is_some();
        // Assume a match for a long message, and for JSON inside a string, which is escaped twice.
        if body.len() > WHOLE_BYTES_MAX || (has(br"\\") && (has(b"\"{") || has(b"\"["))) {
            return self.all();
        }
        let mut folded = Folded::new(self.markup, body.len());
        folded.push_escaped(body);
        // A phrase may span text parts.
        let has_parts = plain_text(body).is_none() && chat_texts(body).len() > 1;
        let in_parts = if has_parts { self.in_chat_texts(body) } else { 0 };
        self.within(&folded.bytes) | in_parts
    }

    /// The snippet is from the first text that has the most terms.
    fn in_texts<'t>(&self, texts: impl Iterator<Item = Cow<'t, str>>) -> Option<Match> {
        let mut terms = 0;
        let mut best = (0, Cow::Borrowed(""));
        for text in texts {
            let own = self.within(&Folded::of(&text, self.markup));
            terms |= own;
            if own.count_ones() > best.0 {
                best = (own.count_ones(), text);
            }
        }
        (terms != 0).then(|| Match { terms, snippet: self.snippet(&best.1) })
    }

    fn within(&self, folded: &[u8]) -> TermSet {
        (0..).zip(&self.finders).map(|(bit, term)| TermSet::from(term.find(folded).is_some()) << bit).sum()
    }

    fn snippet(&self, text: &str) -> Snippet {
        let whole = Folded::of(text, self.markup);
        let places =
            self.finders.iter().filter_map(|term| term.find(&whole).map(|at| (at, at + term.needle().len())));
        let (start, end) = places.min().unwrap_or_default();
        let mut first = 0_usize;
        let mut after = 1;
        for ends in Folded::ends(text, self.markup).take_while(|ends| *ends <= end) {
            first += usize::from(ends <= start);
            after += 1;
        }
        let skipped = first.saturating_sub(LEAD_CHARS);
        let length = (after - skipped).clamp(SNIPPET_CHARS, SNIPPET_CHARS_MAX);
        let text: String = text.chars().skip(skipped).take(length).collect();

        let own = Folded::of(&text, self.markup);
        let ends = Vec::from_iter(Folded::ends(&text, self.markup));
        let places = self
            .finders
            .iter()
            .flat_map(|term| term.find_iter(&own).map(|at| (at, at + term.needle().len())));
        let up_to = |at: usize| ends.partition_point(|ends| *ends <= at);
        // A match may end within a character, such as ß, or before accents that belong to it.
        let in_chars = |(start, end)| up_to(start)..up_to(end).max(up_to(end - 1) + 1);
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

/// The texts of a stored message's text parts, as JSON. This runs for every scanned message, so it makes a
/// single pass.
fn chat_texts(body: &str) -> Vec<&str> {
    let mut walk = Walk::new(body);
    let mut texts = Vec::new();
    while walk.name().is_some_and(|name| name != "parts") {
        walk.value();
    }
    let has_parts = walk.enter(b'[');
    while has_parts && walk.has_item() && walk.enter(b'{') {
        add_texts(&mut walk, &mut texts);
    }
    texts
}

/// The texts of the text parts among `parts`, as JSON. For a message whose parts are already split.
pub(crate) fn texts_of<'a>(parts: &[&'a str]) -> Vec<&'a str> {
    let mut texts = Vec::new();
    for mut walk in parts.iter().map(|part| Walk::new(part)) {
        if walk.enter(b'{') {
            add_texts(&mut walk, &mut texts);
        }
    }
    texts
}

/// Reads the fields of a part, and adds its texts if it is one of the [`TEXT_PARTS`] and not reasoning.
fn add_texts<'a>(walk: &mut Walk<'a>, texts: &mut Vec<&'a str>) {
    let before = texts.len();
    let (mut is_text, mut is_thought) = (false, false);
    while let Some(name) = walk.name() {
        let value = walk.value();
        let text_of = |object| get_field(object, "text");
        match &*name {
            "type" => is_text = string(value).is_some_and(|kind| TEXT_PARTS.contains(&&*kind)),
            // Gemini marks reasoning with this field.
            "thought" => is_thought = !is_empty(value),
            "text" | "refusal" => texts.push(value),
            "guardContent" => texts.extend(text_of(value).and_then(text_of)),
            "parts" => texts.extend(items(value).filter_map(text_of)),
            "citationsContent" => {
                texts.extend(get_field(value, "content").into_iter().flat_map(items).filter_map(text_of));
            }
            _ => {}
        }
    }
    if !is_text || is_thought {
        texts.truncate(before);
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
        let cases: [(&str, &str, &[&str]); _] = [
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
            ("sao lodz viet", "São Łódź Việt", &["São", "Łódź", "Việt"]),
            (
                "résumés 회의",
                "re\u{301}sume\u{301}s \u{1112}\u{116c}\u{110b}\u{1174}",
                &["re\u{301}sume\u{301}s", "\u{1112}\u{116c}\u{110b}\u{1174}"],
            ),
            ("ガス", "ｶﾞｽ", &["ｶﾞｽ"]),
            ("ㅋㅋ", "ㅋㅋㅠㅠ", &["ㅋㅋ"]),
            ("еще كتب", "ЕЩЁ كَتَب", &["ЕЩЁ", "كَتَب"]),
            ("doesn't 9-5 office", "doesn’t 9–5 of\u{ad}ﬁce", &["doesn’t", "9–5", "of\u{ad}ﬁce"]),
            ("\"is ninety days\"", "It is\n\n  **ninety** `days`.", &["is\n\n  **ninety** `days`"]),
            ("**kwargs", "kwargs or **kwargs", &["**kwargs"]),
        ];
        for (search, text, expected) in cases {
            let body = message("user", json!([{"type": "text", "text": text}]));
            for body in [escaped(&body), body] {
                assert_eq!(marked(search, &body, View::All, false).unwrap(), expected, "{body}");
                assert_eq!(marked(search, &body, View::All, true).unwrap(), expected, "{body}");
                assert_eq!(marked(&format!("absent {search}"), &body, View::All, false), None);
            }
        }
        assert!(
            ["", " \"\" ", &"a ".repeat(TERMS_MAX + 1)].iter().all(|search| Terms::parse(search).is_none())
        );
    }

    #[test]
    fn marks_that_make_another_letter_count() {
        for (search, text) in [("하", "한"), ("か", "が"), ("か", "か\u{3099}"), ("कम", "काम"), ("a*b", "ab")]
        {
            let body = message("user", json!([{"type": "text", "text": text}]));
            assert_eq!(marked(search, &body, View::All, false), None, "{search}");
        }
    }

    #[test]
    fn a_phrase_may_span_the_parts_of_a_cited_reply() {
        let text = |text| json!({"type": "text", "text": text});
        let quoted = json!([{"sourceContent": [{"text": "quoted"}]}]);
        let cited = json!({"citations": quoted, "content": [{"text": "ninety"}]});
        for middle in [text("ninety"), json!({"type": "citationsContent", "citationsContent": cited})] {
            let source = json!({"type": "source-url", "url": "https://example.com"});
            let body = message("assistant", json!([text("It is "), middle, source, text(" days.")]));
            for in_all in [false, true] {
                let found = marked("\"is ninety days\"", &body, View::All, in_all);
                assert_eq!(found.unwrap(), ["is ninety days"]);
            }
            assert_eq!(marked("quoted", &body, View::All, false), None);
        }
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
        let reply = message("assistant", parts);
        let system = message("system", json!([{"type": "text", "text": "rule"}]));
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
        fn every_substring_is_found_and_marked(before in "\\PC{0,300}", word in "[[\\pL\\pN]--[\\p{Lm}\\p{Hangul}\\p{Arabic}]]{1,9}", after in "\\PC{0,300}") {
            let body = escaped(&message("user", json!([{"type": "text", "text": format!("{before}{word}.{after}")}])));
            let marked = marked(&word, &body, View::Text, false).unwrap();
            let [word, first] = [&word, &marked[0]].map(|text| Folded::of(text, Markup::Kept));
            prop_assert!(Finder::new(&word).find(&first).is_some(), "{marked:?}");
        }
    }
}
