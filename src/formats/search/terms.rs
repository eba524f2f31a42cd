//! Turns a query into the terms that [`rank`](super::rank) looks for in folded text.
//!
//! The language is unknown, and a chat may have several. So the script of a word decides how its other forms
//! are found: by their common beginning in Latin script, and elsewhere by the runs of characters that they
//! share. The texts are never split into words, which keeps a search of megabytes fast.

use std::collections::BTreeSet;

use memchr::memmem::Finder;
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

use super::QUOTES;
use super::fold::{Folded, Markup};

/// The maximum number of terms of a query. Further terms are ignored.
const TERMS_MAX: usize = 128;
/// The weight of two adjacent words of the query that are adjacent in the text too.
const PAIR_WEIGHT: f32 = 0.7;
/// The weight of a stem outside the Latin script. It is lower because runs of the word's characters score
/// too.
const STEM_WEIGHT: f32 = 0.5;
/// A word's prefix of this length is a term too, since Turkish and Romanian have longer endings than [`stem`]
/// removes.
const BEGINNING_BYTES: usize = 5;
const BEGINNING_WEIGHT: f32 = 0.4;
/// The weight of a single syllabic character, which may be a whole word, but usually is not.
const SYLLABLE_WEIGHT: f32 = 0.3;
/// The longest ending that [`stem`] removes from most words.
const ENDING_BYTES_MAX: usize = 4;
/// A shorter word that ends with a digit is more likely a year or an amount than an ID.
const ID_BYTES_MIN: usize = 5;
/// Stop words. They are listed because a conversation may be too short to show that they are common.
const COMMON: &str = "a about an and are as at be by did do does for from had has have how i in is it me my of \
                      on or our that the their this to was we were what when where which who why with you your";

/// A stem, a run of characters, a phrase, or the stems of two words in a row.
pub(super) struct Term {
    first: Finder<'static>,
    second: Option<String>,
    /// Whether the term must end at a word boundary, so that an ID does not match a longer one.
    is_whole: bool,
    pub(super) weight: f32,
}

pub(super) fn of_query(query: &str) -> Vec<Term> {
    let fold = |text: &str| String::from_utf8_lossy(&Folded::of(text, Markup::Kept)).trim().to_owned();
    // The words of each token. A name such as `AgentSession` or `agent-session.ts` has several.
    let mut tokens: Vec<Vec<String>> = Vec::new();
    let mut phrases = Vec::new();
    for (at, piece) in query.split(QUOTES).enumerate() {
        let is_quoted = at % 2 == 1;
        phrases.extend(is_quoted.then(|| fold(piece)));
        for token in piece.split_whitespace().map(|token| token.trim_matches(is_separator)) {
            phrases.extend(token.contains(is_separator).then(|| fold(token)));
            let words = token.split(is_separator).flat_map(camel_case_words).map(fold);
            tokens.push(words.flat_map(|word| by_script(&word)).collect());
        }
    }
    let words: Vec<&str> = tokens.iter().flatten().map(String::as_str).collect();
    let has_rare = !words.iter().all(|word| is_common(word));
    let singles = words.iter().copied().filter(|word| !(has_rare && is_common(word)));
    let singles = singles.chain(phrases.iter().map(String::as_str));
    let ids = singles.clone().filter(|word| is_id(word));
    let of_names = tokens.iter().flat_map(|token| token.windows(2)).map(|pair| [&*pair[0], &*pair[1]]);
    let of_rare = words
        .windows(2)
        .map(|pair| [pair[0], pair[1]])
        .filter(|pair| !pair.iter().any(|word| is_common(word)));

    let stems = singles.map(|word| Term::new(stem(word), if word.is_ascii() { 1.0 } else { STEM_WEIGHT }));
    // `order7` also matches `order71`, so an ID gets a second term that scores only for an exact match.
    let ids = ids.map(|id| Term { is_whole: true, ..Term::new(id, 1.0) });
    let parts = words.iter().flat_map(|word| parts_of(word));
    let pairs = of_names.chain(of_rare).map(|[first, second]| Term {
        second: Some(stem(second).to_owned()),
        ..Term::new(stem(first), PAIR_WEIGHT)
    });
    let mut seen = BTreeSet::new();
    let is_new = |term: &Term| {
        let first = term.first.needle();
        !first.is_empty() && seen.insert((first.to_vec(), term.second.clone(), term.is_whole))
    };
    stems.chain(ids).chain(parts).chain(pairs).filter(is_new).take(TERMS_MAX).collect()
}

/// The parts of a word in one script by which its other forms are found.
fn parts_of(word: &str) -> Vec<Term> {
    let starts: Vec<usize> = word.char_indices().map(|(at, _)| at).chain([word.len()]).collect();
    let runs = |chars: usize, weight: f32| {
        starts.windows(chars + 1).take(TERMS_MAX).map(move |run| Term::new(&word[run[0]..run[chars]], weight))
    };
    match word.chars().next().map(Script::of) {
        Some(Script::Latin)
            if word.len() > BEGINNING_BYTES && word.bytes().all(|it| it.is_ascii_alphabetic()) =>
        {
            vec![Term::new(&word[..BEGINNING_BYTES], BEGINNING_WEIGHT)]
        }
        Some(Script::Latin) | None => Vec::new(),
        // A long word has more runs, so reduce the weight of each.
        Some(Script::Spaced) => runs(3, 1.0 / (starts.windows(4).len() as f32).sqrt()).collect(),
        Some(Script::Unspaced) => runs(3, STEM_WEIGHT).collect(),
        Some(Script::Syllabic) => runs(2, 1.0).chain(runs(1, SYLLABLE_WEIGHT)).collect(),
    }
}

impl Term {
    fn new(text: &str, weight: f32) -> Term {
        Term { first: Finder::new(text).into_owned(), second: None, is_whole: false, weight }
    }

    /// Where a folded text has the term.
    pub(super) fn find_in(&self, text: &[u8]) -> impl Iterator<Item = usize> {
        self.first.find_iter(text).filter(|at| self.is_at(text, *at))
    }

    /// Whether the term matches at `at`, where its first bytes were found. A short word must begin a word, or
    /// `port` would be found in `report`. A very short one must be the whole word or its plural.
    fn is_at(&self, text: &[u8], at: usize) -> bool {
        let first = self.first.needle();
        let end = at + first.len();
        let is_in_word = |at: usize| text.get(at).is_some_and(u8::is_ascii_alphanumeric);
        if let Some(second) = &self.second {
            let ending = (end..end + ENDING_BYTES_MAX).take_while(|at| is_in_word(*at)).count();
            let last = end + ending + usize::from(!is_in_word(end + ending));
            return (end..=last)
                .any(|at| text.get(at..).is_some_and(|rest| rest.starts_with(second.as_bytes())));
        }
        if self.is_whole {
            return !is_in_word(end);
        }
        let follows_escape = text[..at].ends_with(br"\n") || text[..at].ends_with(br"\t");
        let begins = at == 0 || !is_in_word(at - 1) || follows_escape;
        let ends = !is_in_word(end) || text[end] == b's' && !is_in_word(end + 1);
        !first.is_ascii() || first.len() >= 6 || begins && (first.len() >= 4 || ends)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Script {
    /// Latin letters and digits. Folding has removed the accents.
    Latin,
    /// Other letters, with spaces between words: Cyrillic, Greek, Arabic, Hebrew and the scripts of India.
    Spaced,
    /// Letters without spaces: Thai, Lao, Tibetan, Burmese and Khmer.
    Unspaced,
    /// A character for each syllable: Ethiopic, Chinese, Japanese and Korean. Emoji are among them.
    Syllabic,
}

impl Script {
    pub(super) fn of(char: char) -> Script {
        match char {
            ..'\u{370}' => Script::Latin,
            '\u{e00}'..='\u{109f}' | '\u{1780}'..='\u{17ff}' => Script::Unspaced,
            '\u{1200}'..='\u{139f}' | '\u{2e80}'.. => Script::Syllabic,
            _ => Script::Spaced,
        }
    }
}

/// Splits a word where its script changes, as in `iPhoneの`.
fn by_script(word: &str) -> Vec<String> {
    let chars: Vec<char> = word.chars().collect();
    chars.chunk_by(|one, next| Script::of(*one) == Script::of(*next)).map(String::from_iter).collect()
}

/// Whitespace, and the punctuation of any script.
pub(super) fn is_separator(char: char) -> bool {
    if char.is_ascii() {
        return char.is_ascii_punctuation() || char.is_whitespace();
    }
    char.is_whitespace() || char.general_category_group() == GeneralCategoryGroup::Punctuation
}

fn is_id(word: &str) -> bool {
    word.len() >= ID_BYTES_MIN && word.ends_with(|last: char| last.is_ascii_digit())
}

fn is_common(word: &str) -> bool {
    COMMON.split_whitespace().any(|common| common == word)
}

/// `AgentSession` has two words. `iPhone` has one, and so has an ID with digits.
fn camel_case_words(name: &str) -> Vec<&str> {
    let bytes = name.as_bytes();
    let is_name = bytes.iter().all(u8::is_ascii_alphabetic);
    let is_start =
        |at: &usize| is_name && bytes[*at].is_ascii_uppercase() && bytes[at - 1].is_ascii_lowercase();
    let starts: Vec<usize> =
        [0].into_iter().chain((2..bytes.len()).filter(is_start)).chain([bytes.len()]).collect();
    starts.windows(2).map(|pair| &name[pair[0]..pair[1]]).collect()
}

/// The beginning that the forms of a word share. Cutting long words short serves most languages.
fn stem(word: &str) -> &str {
    if !word.chars().all(char::is_alphabetic) {
        return word;
    }
    let without = |ending: &&str| word.strip_suffix(*ending).filter(|rest| rest.len() >= 4);
    let word = ["ing", "ies", "ed", "es", "e", "y"].iter().find_map(without).unwrap_or(word);
    let word = word.strip_suffix('s').filter(|rest| rest.len() >= 3 && !rest.ends_with('s')).unwrap_or(word);
    let length = word.chars().count();
    let kept = length.saturating_sub(3).max(6);
    word.char_indices().nth(kept).map_or(word, |(end, _)| &word[..end])
}
