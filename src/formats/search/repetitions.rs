//! Keeps repeated text from filling a page of hits. Agents read a file many times, and scheduled runs repeat
//! their prompt.
//!
//! Similar words do not make a repetition: "allergic to peanuts" and "allergic to kiwi" are two facts. So a
//! passage that resembles better ones moves to the end only if one of them has its very words, or if many of
//! them come first.

use std::cell::LazyCell;
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::rank::{CHUNK_LETTERS, Passage, Text};
use super::terms::is_separator;

/// This many similar passages keep their ranks. More of them come from a template, as with a date or an order
/// number.
const VARIANTS_MAX: usize = 5;
/// More of them stay if they have no number, and fit into this many bytes. Replies echo a user's statements.
const VARIANTS_BYTES: usize = 800;
/// Two copies of a long text may be cut into passages at different points. So a passage is looked for in a
/// better one, and within this many bytes around that.
const MARGIN_BYTES: usize = 6 * CHUNK_LETTERS;

/// `passages` begins with the best.
pub(super) fn repetitions_last(passages: impl Iterator<Item = Passage>, texts: &[Text<'_>]) -> Vec<Passage> {
    let passages = Vec::from_iter(passages);
    let triples = Vec::from_iter(passages.iter().map(|it| triples(&texts[it.text].text[it.bytes.clone()])));
    let (shared, shared_count) = shared(&triples);
    // For each shared triple, the positions of the passages that have it and keep their ranks.
    let mut owners = vec![Vec::<usize>::new(); shared_count];
    let mut widened = vec![None; passages.len()];
    let mut is_new = |at: usize| {
        let resembles = |shared: usize| 3 * shared > triples[at].len();
        let better = || shared[at].iter().map(|triple| &owners[*triple]);
        let variants_max = variants_max(&texts[passages[at].text].text[passages[at].bytes.clone()]);
        if resembles(better().filter(|variants| variants.len() >= variants_max).count()) {
            return false;
        }
        let mut shared_with = vec![0; at];
        better().flatten().for_each(|other| shared_with[*other] += 1);
        let own = LazyCell::new(|| wording(texts[passages[at].text].text, passages[at].bytes.clone()));
        for other in (0..at).filter(|other| resembles(shared_with[*other])) {
            if widened[other].get_or_insert_with(|| with_margins(&passages[other], texts)).contains(&*own) {
                return false;
            }
        }
        shared[at].iter().for_each(|triple| owners[*triple].push(at));
        true
    };
    let (new, repeated): (Vec<_>, Vec<_>) = (0..passages.len()).partition(|at| is_new(*at));
    new.into_iter().chain(repeated).map(|at| passages[at].clone()).collect()
}

fn variants_max(passage: &str) -> usize {
    if passage.bytes().any(|byte| byte.is_ascii_digit()) {
        VARIANTS_MAX
    } else {
        VARIANTS_MAX.max(VARIANTS_BYTES / passage.len().max(1))
    }
}

/// Numbers the triples that several passages have. Returns the numbers of each passage, and how many there
/// are in all. Most triples occur once, so a map of all would double the time of a search.
fn shared(triples: &[Vec<u64>]) -> (Vec<Vec<usize>>, usize) {
    let all = triples.iter().enumerate().flat_map(|(at, own)| own.iter().map(move |triple| (*triple, at)));
    let mut all = Vec::from_iter(all);
    all.sort_unstable_by_key(|(triple, _)| *triple);
    let (mut numbers, mut count) = (vec![Vec::new(); triples.len()], 0);
    for equal in all.chunk_by(|one, other| one.0 == other.0).filter(|equal| equal.len() > 1) {
        equal.iter().for_each(|(_, at)| numbers[*at].push(count));
        count += 1;
    }
    (numbers, count)
}

fn with_margins(Passage { text, bytes }: &Passage, texts: &[Text<'_>]) -> String {
    let text = texts[*text].text;
    let start = text.floor_char_boundary(bytes.start.saturating_sub(MARGIN_BYTES));
    wording(text, start..text.floor_char_boundary(bytes.end + MARGIN_BYTES))
}

/// A part of a text, with single spaces and without line numbers. Line breaks mark where the text begins and
/// ends, so that a statement is not taken for the beginning of a longer one.
fn wording(text: &str, bytes: Range<usize>) -> String {
    let [start, end] =
        [bytes.start == 0, bytes.end == text.len()].map(|is_edge| if is_edge { "\n" } else { "" });
    // The arguments of a call are JSON, in which the same text has escapes.
    let unescaped = text[bytes].replace("\\n", "\n").replace("\\t", "\t").replace("\\\"", "\"");
    // The part may end between a line's number and its separator.
    let is_cut_off = |char: char| end.is_empty() && (char.is_ascii_digit() || char == ' ');
    let words =
        unescaped.trim_end_matches(is_cut_off).lines().flat_map(|line| unnumbered(line).split_whitespace());
    [start, &Vec::from_iter(words).join(" "), end].concat()
}

/// Tools number the lines of a file, and each edit shifts the numbers.
fn unnumbered(line: &str) -> &str {
    let rest = line.trim_start_matches(|char: char| char.is_ascii_digit() || char == ' ');
    ["\t", "\\t", "→", "|", ": "].iter().find_map(|separator| rest.strip_prefix(separator)).unwrap_or(line)
}

/// A digest of every three words in a row, each once.
fn triples(text: &str) -> Vec<u64> {
    let lines = text.split("\\n").flat_map(str::lines).map(unnumbered);
    let between_escapes = lines.flat_map(|line| line.split("\\t"));
    let words = between_escapes.flat_map(|piece| piece.split(is_separator)).filter(|word| !word.is_empty());
    let words = Vec::from_iter(words.map(|word| xxh3_64(word.as_bytes())));
    let digest = |three: &[u64]| three.iter().fold(0_u64, |digest, word| digest.rotate_left(1) ^ word);
    let mut triples = Vec::from_iter(words.windows(3).map(digest));
    triples.sort_unstable();
    triples.dedup();
    triples
}
