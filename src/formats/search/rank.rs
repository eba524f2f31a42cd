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

/// Further terms of a query are ignored, and so are further passages.
const TERMS_MAX: usize = 48;
const PASSAGES_MAX: usize = 256;
const CHUNK_BYTES: usize = 100;
/// BM25's `k1`: how soon more occurrences of a word stop raising the score. Passages are about equally long,
/// so the score ignores their length.
const SATURATION: f32 = 0.6;
/// A long text has many passages, so one of them often matches by chance. Their scores are divided by this
/// power of their number. A higher one starts to hide what is in the outputs of tools.
const LENGTH_POWER: f32 = 0.15;
/// What an occurrence in a neighbouring chunk counts, so that the best passage has the words in its middle.
const NEIGHBOUR_WEIGHT: f32 = 0.8;
/// What two words of the query add if they follow each other in the text too.
const PAIR_WEIGHT: f32 = 0.7;
/// The share of its score that the end of a text passes on to the beginning of the next. An answer often has
/// no word of its question, nor a result one of its call.
const ANSWER_SHARE: f32 = 0.6;
/// Each further passage of one text counts this much of the one before, so that no file fills a page.
const FURTHER_SHARE: f32 = 0.5;
/// The longest ending that [`stem`] removes from most words.
const ENDING_BYTES_MAX: usize = 4;
/// A shorter word that ends with a digit is more likely a year or an amount than an ID.
const ID_BYTES_MIN: usize = 5;
/// A conversation may be too short to show that these words are common.
const COMMON: &str = "a about an and are as at be by did do does for from had has have how i in is it me my of \
                      on or our that the their this to was we were what when where which who why with you your";

/// A passage by the position of its text, and that of its middle chunk.
type Place = (usize, usize);

/// A part of a text.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Passage {
    /// The position of the text.
    pub(crate) text: usize,
    pub(crate) bytes: Range<usize>,
}

/// The stem of a word, a phrase, or the stems of two words in a row.
struct Term {
    first: Finder<'static>,
    second: Option<String>,
    /// It matches no longer ID.
    is_whole: bool,
}

/// The terms of a query.
pub(crate) struct Query(Vec<Term>);

impl Query {
    pub(crate) fn parse(query: &str) -> Query {
        let fold = |text: &str| String::from_utf8_lossy(&Folded::of(text, Markup::Kept)).trim().to_owned();
        // The words of each token. A name such as `AgentSession` or `agent-session.ts` has several.
        let mut tokens: Vec<Vec<String>> = Vec::new();
        let mut phrases = Vec::new();
        for (at, piece) in query.split(QUOTES).enumerate() {
            let is_quoted = at % 2 == 1;
            phrases.extend(is_quoted.then(|| fold(piece)));
            for token in piece.split_whitespace().map(|token| token.trim_matches(is_separator)) {
                phrases.extend(token.contains(is_separator).then(|| fold(token)));
                let words = token.split(is_separator).flat_map(camel_case_words);
                tokens.push(words.flat_map(without_spaces_as_pairs).map(fold).collect());
            }
        }
        let words: Vec<&str> = tokens.iter().flatten().map(String::as_str).collect();
        let has_rare = !words.iter().all(|word| is_common(word) || word.is_empty());
        let singles = words.iter().copied().filter(|word| !(has_rare && is_common(word)));
        let singles = singles.chain(phrases.iter().map(String::as_str)).map(|word| (stem(word), None));
        let of_names = tokens.iter().flat_map(|token| token.windows(2)).map(|pair| [&*pair[0], &*pair[1]]);
        let of_rare = words
            .windows(2)
            .map(|pair| [pair[0], pair[1]])
            .filter(|pair| !pair.iter().any(|word| is_common(word)));
        let pairs = of_names.chain(of_rare).map(|[first, second]| (stem(first), Some(stem(second))));

        let mut seen = BTreeSet::new();
        let terms = singles
            .chain(pairs)
            .filter(|term| !term.0.is_empty() && term.1 != Some("") && seen.insert(*term));
        let terms: Vec<_> = terms.take(TERMS_MAX).collect();
        let term = |&(first, second): &(&str, Option<&str>), is_whole| Term {
            first: Finder::new(first).into_owned(),
            second: second.map(str::to_owned),
            is_whole,
        };
        // `order7` also finds `order71`, so such an ID counts once more where it is whole.
        let is_id =
            |word: &str| word.len() >= ID_BYTES_MIN && word.ends_with(|last: char| last.is_ascii_digit());
        let ids = terms.iter().filter(|(first, second)| second.is_none() && is_id(first));
        Query(terms.iter().map(|it| term(it, false)).chain(ids.map(|it| term(it, true))).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The passages that have any of the words or follow them, the best first. None overlaps another. `texts`
    /// are in the order in which they were written, and the newer wins a tie.
    pub(crate) fn rank(&self, texts: &[&str]) -> Vec<Passage> {
        let chunks: Vec<Vec<usize>> = texts.iter().map(|text| chunk_ends(text)).collect();
        let mut places: Vec<(Place, f32)> = self.scores(texts, &chunks).into_iter().rev().collect();
        places.sort_by(|(_, one), (_, other)| other.total_cmp(one));

        let mut shown = BTreeSet::new();
        let mut shares = vec![1.0; texts.len()];
        let passage = |((text, middle), score): (Place, f32)| {
            if shown.contains(&(text, middle)) {
                return None;
            }
            let new: Vec<_> =
                around(middle, chunks[text].len()).filter(|at| shown.insert((text, *at))).collect();
            let bytes = span(&chunks[text], *new.first()?..*new.last()? + 1);
            let score = score * shares[text];
            shares[text] *= FURTHER_SHARE;
            Some((Passage { text, bytes }, score))
        };
        let mut passages: Vec<(Passage, f32)> = places.into_iter().filter_map(passage).collect();
        passages.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        repetitions_last(passages.into_iter().take(PASSAGES_MAX).map(|(passage, _)| passage), texts)
    }

    /// `chunks` has the ends of each text's chunks.
    fn scores(&self, texts: &[&str], chunks: &[Vec<usize>]) -> BTreeMap<Place, f32> {
        // The weighted occurrences of each term.
        let mut counts = vec![BTreeMap::<Place, f32>::new(); self.0.len()];
        for (at, (text, ends)) in texts.iter().zip(chunks).enumerate() {
            let mut folded = Folded::new(Markup::Kept, text.len());
            let mut folded_ends = Vec::with_capacity(ends.len());
            for chunk in 0..ends.len() {
                folded.push(&text[span(ends, chunk..chunk + 1)], false);
                folded_ends.push(folded.bytes.len());
            }
            for (term, counts) in self.0.iter().zip(&mut counts) {
                for offset in term.first.find_iter(&folded.bytes).filter(|at| term.is_at(&folded.bytes, *at))
                {
                    let chunk = folded_ends.partition_point(|end| *end <= offset);
                    for middle in around(chunk, ends.len()) {
                        let weight = if middle == chunk { 1.0 } else { NEIGHBOUR_WEIGHT };
                        *counts.entry((at, middle)).or_default() += weight;
                    }
                }
            }
        }
        let passages: usize = chunks.iter().map(Vec::len).sum();
        let mut scores = BTreeMap::<Place, f32>::new();
        for (term, counts) in self.0.iter().zip(&counts) {
            let rarity = ((passages as f32 + 1.0) / (counts.len() as f32 + 0.5)).ln();
            let weight = if term.second.is_some() { PAIR_WEIGHT } else { 1.0 };
            for (place, count) in counts {
                *scores.entry(*place).or_default() += weight * rarity * count / (count + SATURATION);
            }
        }
        for ((text, _), score) in &mut scores {
            *score /= (chunks[*text].len() as f32 / 3.0).max(1.0).powf(LENGTH_POWER);
        }
        // Backwards, so that no text passes on what it has inherited.
        for at in (1..texts.len()).rev() {
            if let Some(&score) = scores.get(&(at - 1, chunks[at - 1].len() - 1)) {
                let beginning = scores.entry((at, usize::from(chunks[at].len() > 1))).or_default();
                *beginning = beginning.max(ANSWER_SHARE * score);
            }
        }
        scores
    }
}

impl Term {
    /// Whether a folded text has the term, given that it has its first bytes here. A short word must begin a
    /// word, or `port` would be found in `report`, and a very short one must be the whole word or its plural.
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

/// Moves a passage to the end if better ones have over a third of its text. Agents read files repeatedly.
fn repetitions_last(passages: impl Iterator<Item = Passage>, texts: &[&str]) -> Vec<Passage> {
    let mut seen = BTreeSet::new();
    let (mut new, repeated): (Vec<_>, Vec<_>) = passages.partition(|passage| {
        // The arguments of a call are JSON, in which the same text has escapes.
        let lines = texts[passage.text][passage.bytes.clone()].split("\\n");
        let words = lines.flat_map(|line| line.split("\\t")).flat_map(|piece| piece.split(is_separator));
        let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
        let triples: BTreeSet<[&str; 3]> =
            words.windows(3).map(|three| [three[0], three[1], three[2]]).collect();
        let is_new = 3 * triples.intersection(&seen).count() <= triples.len();
        if is_new {
            seen.extend(triples);
        }
        is_new
    });
    new.extend(repeated);
    new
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
        Query::parse(query).rank(texts).into_iter().map(|hit| &texts[hit.text][hit.bytes]).collect()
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
        assert!(ranked("otter", &texts).is_empty() && Query::parse(" ?! \"\"").is_empty());
    }

    #[test]
    fn words_are_found_without_spaces_and_answers_by_their_question() {
        let texts = ["明天去上海", "数据库的端口是6543", "What is your dog called?", "Biscuit."];
        assert_eq!(ranked("数据库端口号", &texts)[0], texts[1]);
        assert_eq!(ranked("name of the dogs", &texts), &texts[2..]);
    }

    #[test]
    fn a_name_is_found_in_another_spelling_and_repetitions_come_last() {
        let file = "The class is in core/agent-session.ts now.";
        let texts =
            ["The session of the agent has ended.", "-", file, "-", file, "-", "Watch it on YouTube."];
        let hits = ranked("AgentSession", &texts);
        let at = |text| hits.iter().rposition(|hit| *hit == text).unwrap();
        assert!(hits[0] == file && at(texts[0]) < at(file), "{hits:?}");
        assert_eq!(ranked("YouTube", &texts), [texts[6]]);
    }

    #[test]
    fn escapes_in_the_arguments_of_a_call_separate_words() {
        let file = "red port\nblue port\n\tgreen port";
        let call = r"red port\nblue port\n\tgreen port";
        assert_eq!(ranked("blue", &[call]), [call]);
        let hits = ranked("port", &["The port is open.", "-", file, "-", call]);
        assert_eq!((hits[0], hits.last()), (call, Some(&file)));
    }

    #[test]
    fn a_short_message_ranks_above_a_long_one_that_repeats_its_words() {
        let long = format!("{0}Given a budget, keep to that budget. {0}", "word ".repeat(400));
        let texts = ["My budget is 300 euros.", &long, "-"];
        assert_eq!(ranked("budget", &texts)[0], texts[0]);
    }

    #[test]
    fn a_whole_id_ranks_above_the_longer_ones_that_begin_with_it() {
        let long = format!("{0}order7 was paid. {0}", "word ".repeat(400));
        let texts = [&long, "-", "order71, order72 and order73 are open.", "-"];
        assert!(ranked("order7", &texts)[0].contains("was paid"));
        assert_eq!(ranked("order7", &texts[2..])[0], texts[2]);
    }

    #[test]
    fn a_passage_of_a_long_text_has_the_words_in_its_middle() {
        let text = format!("{0}the invoice is R-77 {0}", "wörd ".repeat(300));
        let best = ranked("invoice", &[&text])[0];
        assert!(best.contains("wörd the invoice is R-77 wörd") && best.len() <= 3 * CHUNK_BYTES, "{best}");
    }
}
