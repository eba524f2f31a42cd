//! Keeps repeated text from filling a page of hits. Agents read a file many times, and scheduled runs repeat
//! their prompt.
//!
//! Similar words do not make a repetition: "allergic to peanuts" and "allergic to kiwi" are two facts. So a
//! passage that resembles better ones moves to the end only if one of them has its very words, or if many of
//! them come first.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::rank::{CHUNK_LETTERS, Passage, Text};
use super::terms::is_separator;

/// This many similar passages keep their ranks. More of them come from a template, as with a date or an order
/// number.
const VARIANTS_MAX: usize = 5;
/// Two copies of a long text may be cut into passages at different points. So a passage is looked for in a
/// better one, and within this many bytes around that.
const MARGIN_BYTES: usize = 6 * CHUNK_LETTERS;

/// `passages` begins with the best.
pub(super) fn repetitions_last(passages: impl Iterator<Item = Passage>, texts: &[Text<'_>]) -> Vec<Passage> {
    let passages = Vec::from_iter(passages);
    // For each triple, the positions of the passages that have it and keep their ranks.
    let mut owners = BTreeMap::<u64, Vec<usize>>::new();
    let mut is_new = |at: usize| {
        let Passage { text, bytes } = &passages[at];
        let own = wording(texts[*text].text, bytes.clone());
        let triples = triples(&own);
        let shared = Vec::from_iter(triples.iter().filter_map(|triple| owners.get(triple)));
        let resembles =
            |count: usize| 3 * shared.iter().filter(|of| of.len() >= count).count() > triples.len();
        let is_in_better = || {
            let similar = BTreeSet::from_iter(shared.iter().copied().flatten());
            similar.into_iter().any(|other| with_margins(&passages[*other], texts).contains(&own))
        };
        if resembles(VARIANTS_MAX) || resembles(1) && is_in_better() {
            return false;
        }
        triples.into_iter().for_each(|triple| owners.entry(triple).or_default().push(at));
        true
    };
    let (new, repeated): (Vec<_>, Vec<_>) = (0..passages.len()).partition(|at| is_new(*at));
    new.into_iter().chain(repeated).map(|at| passages[at].clone()).collect()
}

fn with_margins(Passage { text, bytes }: &Passage, texts: &[Text<'_>]) -> String {
    let text = texts[*text].text;
    let start = text.floor_char_boundary(bytes.start.saturating_sub(MARGIN_BYTES));
    wording(text, start..text.floor_char_boundary(bytes.end + MARGIN_BYTES))
}

/// A part of a text, with single spaces. Line breaks mark where the text begins and ends, so that a statement
/// is not taken for the beginning of a longer one.
fn wording(text: &str, bytes: Range<usize>) -> String {
    let [start, end] =
        [bytes.start == 0, bytes.end == text.len()].map(|is_edge| if is_edge { "\n" } else { "" });
    // The arguments of a call are JSON, in which the same text has escapes.
    let unescaped = text[bytes].replace("\\n", " ").replace("\\t", " ").replace("\\\"", "\"");
    [start, &Vec::from_iter(unescaped.split_whitespace()).join(" "), end].concat()
}

/// A digest of every three words in a row.
fn triples(text: &str) -> BTreeSet<u64> {
    let words = Vec::from_iter(text.split(is_separator).filter(|word| !word.is_empty()));
    let digest = |three: &[&str]| three.iter().fold(0, |seed, word| xxh3_64_with_seed(word.as_bytes(), seed));
    words.windows(3).map(digest).collect()
}
