//! Ranks the passages of some texts by the words of a query, with BM25.
//!
//! A model that has lost a detail does not know the words in which it was said, so no word is required. Texts
//! are cut into *chunks*, and a passage is a chunk with its two neighbours. So a hit shows what surrounds the
//! words, also in a long output of a tool.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use memchr::memmem::Finder;

use super::QUOTES;
use super::fold::{Folded, Markup};

/// Further words of a query are ignored.
const WORDS_MAX: usize = 32;
const CHUNK_BYTES: usize = 160;
/// BM25's `k1`: how soon more occurrences of a word stop raising the score. Passages are about equally long,
/// so the score ignores their length.
const SATURATION: f32 = 0.6;
/// What an occurrence in a neighbouring chunk counts, so that the best passage has the words in its middle.
const NEIGHBOUR_WEIGHT: f32 = 0.8;
/// The share of its score that the end of a text passes on to the beginning of the next. An answer often has
/// no word of its question, nor a result one of its call.
const ANSWER_SHARE: f32 = 0.6;
/// A conversation may be too short to show that these words are common.
const COMMON: &str = "a about an and are as at be by did do does for from had has have how i in is it me my of \
                      on or our that the their this to was we were what when where which who why with you your";

/// A part of a text.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Passage {
    /// The position of the text.
    pub(crate) text: usize,
    pub(crate) bytes: Range<usize>,
}

/// The words and phrases of a query.
pub(crate) struct Words(Vec<Finder<'static>>);

impl Words {
    pub(crate) fn parse(query: &str) -> Words {
        let folded = String::from_utf8_lossy(&Folded::of(query, Markup::Kept)).into_owned();
        let mut words: Vec<&str> = Vec::new();
        for (at, piece) in folded.split(QUOTES).enumerate() {
            let is_quoted = at % 2 == 1;
            words.extend(is_quoted.then_some(piece.trim()));
            for token in piece.split_whitespace().map(|token| token.trim_matches(is_separator)) {
                // A path or an ID counts as a whole too.
                words.extend(token.contains(is_separator).then_some(token));
                words.extend(token.split(is_separator).flat_map(without_spaces_as_pairs));
            }
        }
        words.retain(|word| !word.is_empty());
        let is_common = |word: &&str| COMMON.split_whitespace().any(|common| common == *word);
        if !words.iter().all(is_common) {
            words.retain(|word| !is_common(word));
        }
        let mut seen = BTreeSet::new();
        let stems = words.into_iter().map(stem).filter(|stem| seen.insert(*stem)).take(WORDS_MAX);
        Words(stems.map(|stem| Finder::new(stem).into_owned()).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The passages that have any of the words or follow them, the best first. None overlaps another. `texts`
    /// are in the order in which they were written, and the newer wins a tie.
    pub(crate) fn rank(&self, texts: &[&str]) -> Vec<Passage> {
        let chunks: Vec<Vec<usize>> = texts.iter().map(|text| chunk_ends(text)).collect();
        // For each word: its weighted occurrences by passage, which is named by its text and middle chunk.
        let mut counts = vec![BTreeMap::<(usize, usize), f32>::new(); self.0.len()];
        for (at, (text, ends)) in texts.iter().zip(&chunks).enumerate() {
            let mut folded = Folded::new(Markup::Kept, text.len());
            let mut folded_ends = Vec::with_capacity(ends.len());
            for chunk in 0..ends.len() {
                folded.push(&text[span(ends, chunk..chunk + 1)], false);
                folded_ends.push(folded.bytes.len());
            }
            for (word, counts) in self.0.iter().zip(&mut counts) {
                for offset in occurrences(word, &folded.bytes) {
                    let chunk = folded_ends.partition_point(|end| *end <= offset);
                    for middle in around(chunk, ends.len()) {
                        let weight = if middle == chunk { 1.0 } else { NEIGHBOUR_WEIGHT };
                        *counts.entry((at, middle)).or_default() += weight;
                    }
                }
            }
        }
        let passages: usize = chunks.iter().map(Vec::len).sum();
        let mut scores = BTreeMap::<(usize, usize), f32>::new();
        for counts in &counts {
            let rarity = ((passages as f32 + 1.0) / (counts.len() as f32 + 0.5)).ln();
            for (passage, count) in counts {
                *scores.entry(*passage).or_default() += rarity * count / (count + SATURATION);
            }
        }
        // Backwards, so that no text passes on what it has inherited.
        for at in (1..texts.len()).rev() {
            if let Some(&score) = scores.get(&(at - 1, chunks[at - 1].len() - 1)) {
                let beginning = scores.entry((at, usize::from(chunks[at].len() > 1))).or_default();
                *beginning = beginning.max(ANSWER_SHARE * score);
            }
        }
        let mut ranked: Vec<_> = scores.into_iter().rev().collect();
        ranked.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        let mut shown = BTreeSet::new();
        let passage = |((text, middle), _): ((usize, usize), f32)| {
            if shown.contains(&(text, middle)) {
                return None;
            }
            let new: Vec<_> =
                around(middle, chunks[text].len()).filter(|at| shown.insert((text, *at))).collect();
            Some(Passage { text, bytes: span(&chunks[text], *new.first()?..*new.last()? + 1) })
        };
        ranked.into_iter().filter_map(passage).collect()
    }
}

fn is_separator(char: char) -> bool {
    char.is_ascii_punctuation() || char.is_whitespace() || "、。，！？…«»¿¡".contains(char)
}

/// Chinese, Japanese and Thai have no spaces between words, so each pair of characters stands for one.
fn without_spaces_as_pairs(word: &str) -> Vec<&str> {
    let is_unspaced = |char| matches!(char, '\u{e00}'..='\u{eff}' | '\u{3040}'..='\u{9fff}');
    if !word.contains(is_unspaced) {
        return vec![word];
    }
    let starts: Vec<usize> = word.char_indices().map(|(at, _)| at).chain([word.len()]).collect();
    let pairs = starts.windows(starts.len().min(3)).map(|pair| &word[pair[0]..pair[pair.len() - 1]]);
    let others = word.split(is_unspaced);
    pairs.filter(|pair| pair.chars().all(is_unspaced)).chain(others).collect()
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

/// Where a folded text has a word. A short one must begin a word, or `port` would be found in `report`, and a
/// very short one must be the whole word or its plural.
fn occurrences<'a>(word: &'a Finder<'static>, text: &'a [u8]) -> impl Iterator<Item = usize> {
    let needle = word.needle();
    let is_in_word = |at: usize| text.get(at).is_some_and(u8::is_ascii_alphanumeric);
    word.find_iter(text).filter(move |&at| {
        let end = at + needle.len();
        let begins = at == 0 || !is_in_word(at - 1);
        let ends = !is_in_word(end) || text[end] == b's' && !is_in_word(end + 1);
        !needle.is_ascii() || needle.len() >= 6 || begins && (needle.len() >= 4 || ends)
    })
}

/// Where the chunks of a text end: after whitespace if possible. There is at least one.
fn chunk_ends(text: &str) -> Vec<usize> {
    let mut ends = Vec::with_capacity(text.len() / CHUNK_BYTES + 1);
    let mut start = 0;
    while text.len() - start > CHUNK_BYTES {
        let longest = &text[start..text.floor_char_boundary(start + CHUNK_BYTES)];
        let late = |at: &usize| *at >= CHUNK_BYTES / 2;
        let last = longest.rfind([' ', '\n']).filter(late).or_else(|| longest.rfind(',').filter(late));
        start += last.map_or(longest.len(), |at| at + 1);
        ends.push(start);
    }
    ends.push(text.len());
    ends
}

/// A chunk and its neighbours, among `count` chunks.
fn around(chunk: usize, count: usize) -> Range<usize> {
    chunk.saturating_sub(1)..count.min(chunk + 2)
}

/// The bytes of these chunks.
fn span(ends: &[usize], chunks: Range<usize>) -> Range<usize> {
    chunks.start.checked_sub(1).map_or(0, |before| ends[before])..ends[chunks.end - 1]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranked<'t>(query: &str, texts: &[&'t str]) -> Vec<&'t str> {
        Words::parse(query).rank(texts).into_iter().map(|hit| &texts[hit.text][hit.bytes]).collect()
    }

    #[test]
    fn a_models_own_words_find_the_message() {
        let wanted = "The staging database listens on port 6543.";
        let mut texts = vec![wanted, "Noted.", "The report is important."];
        texts.extend(["What is the next step of the plan?", "Which database does it use?"].repeat(20));
        for query in [
            "staging database port number",
            "Which port does the staging database use?",
            "staging db OR postgres OR port",
            "STAGED ports",
            "\"listens on\"",
        ] {
            assert_eq!(ranked(query, &texts)[0], wanted, "{query}");
        }
        assert_eq!(ranked("port", &texts), [wanted, "Noted."]);
        assert!(ranked("otter", &texts).is_empty() && Words::parse(" ?! \"\"").is_empty());
    }

    #[test]
    fn words_are_found_without_spaces_and_answers_by_their_question() {
        let texts = ["明天去上海", "数据库的端口是6543", "What is your dog called?", "Biscuit."];
        assert_eq!(ranked("数据库端口号", &texts)[0], texts[1]);
        assert_eq!(ranked("name of the dogs", &texts), &texts[2..]);
    }

    #[test]
    fn a_passage_of_a_long_text_has_the_words_in_its_middle() {
        let text = format!("{0}the invoice is R-77 {0}", "wörd ".repeat(300));
        let best = ranked("invoice", &[&text])[0];
        assert!(best.contains("wörd the invoice is R-77 wörd") && best.len() <= 3 * CHUNK_BYTES, "{best}");
    }
}
