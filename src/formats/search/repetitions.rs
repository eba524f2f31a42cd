//! Keeps repeated text from filling a page of hits. Agents read a file many times, and scheduled runs repeat
//! their prompt.
//!
//! A passage moves to the end if a better one has exactly the same words. Similar words do not make a
//! repetition: "allergic to peanuts" and "allergic to kiwi" are two facts. Such a *variant* only loses some
//! of its score, depending on how many words it shares with better variants. So each further run of a long
//! report ranks much lower, and each further short fact only a little.

use std::cell::{LazyCell, OnceCell};
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::rank::{CHUNK_LETTERS, Passage, Text};
use super::terms::is_separator;

/// The score of a variant is halved for every this many triples of words that it shares with better ones.
const TRIPLES_PER_HALVING: f32 = 50.0;
/// The number of variants that separates facts from a template, since people rarely state more facts in the
/// same words. Above it, scores fall faster, in proportion to the number of variants. Below it, as with four
/// drafts of a letter, they fall more slowly, but only by the square root, so that a week of daily reports
/// does not fill a page.
const FACTS_MAX: f32 = 30.0;
/// A variant with a smaller share of its score left counts as a repetition. This bounds the comparisons.
const SHARE_MIN: f32 = 0.02;
/// Two copies of a long text may be cut into passages at different points. So a passage is looked for in a
/// better one, and within this many bytes around that.
const MARGIN_BYTES: usize = 6 * CHUNK_LETTERS;

/// The text that a passage is part of.
#[derive(Clone, Copy)]
struct Source<'t> {
    text: &'t str,
    is_numbered: bool,
}

impl Source<'_> {
    /// Removes the number of a line, because each edit of a file shifts the numbers.
    fn unnumbered(self, line: &str) -> &str {
        if self.is_numbered { split_number(line).map_or(line, |(_, rest)| rest) } else { line }
    }
}

/// Ranks passages again, given their scores. `scored` begins with the best.
pub(super) fn repetitions_last(
    scored: impl Iterator<Item = (Passage, f32)>,
    texts: &[Text<'_>],
) -> Vec<Passage> {
    let (passages, scores): (Vec<Passage>, Vec<f32>) = scored.unzip();
    let numbered = vec![OnceCell::new(); texts.len()];
    let source = |passage: &Passage| {
        let text = texts[passage.text].text;
        Source { text, is_numbered: *numbered[passage.text].get_or_init(|| has_line_numbers(text)) }
    };
    let triples = Vec::from_iter(passages.iter().map(|it| triples(source(it), it.bytes.clone())));
    let (shared, occurrences) = shared(&triples);
    // For each shared triple, the positions of the passages that contain it and are not repetitions.
    let mut owners = vec![Vec::<usize>::new(); occurrences.len()];
    let mut widened = vec![None; passages.len()];
    let mut share_of_score = |at: usize| {
        let mut shared_with = vec![0; at];
        shared[at].iter().flat_map(|triple| &owners[*triple]).for_each(|other| shared_with[*other] += 1);
        let mut variants = (0..at).filter(|other| 3 * shared_with[*other] > triples[at].len());
        let repeated: usize = variants.clone().map(|other| shared_with[other]).sum();
        let all_occurrences: usize = shared[at].iter().map(|triple| occurrences[*triple]).sum();
        let family_size = all_occurrences as f32 / shared[at].len().max(1) as f32;
        let relative_size = family_size / FACTS_MAX;
        let weight = relative_size.max(relative_size.sqrt());
        let share = 0.5_f32.powf(weight * repeated as f32 / TRIPLES_PER_HALVING);
        let own = LazyCell::new(|| wording(source(&passages[at]), passages[at].bytes.clone()));
        let has_same_words = |other: usize| {
            let passage = &passages[other];
            widened[other]
                .get_or_insert_with(|| with_margins(source(passage), &passage.bytes))
                .contains(&*own)
        };
        if share < SHARE_MIN || variants.any(has_same_words) {
            return 0.0;
        }
        shared[at].iter().for_each(|triple| owners[*triple].push(at));
        share
    };
    let mut ranked =
        Vec::from_iter(scores.iter().enumerate().map(|(at, score)| (at, score * share_of_score(at))));
    ranked.sort_by(|(_, one), (_, other)| other.total_cmp(one));
    ranked.into_iter().map(|(at, _)| passages[at].clone()).collect()
}

/// Assigns a number to each triple that occurs in several passages. Returns each passage's triple numbers,
/// and how often each triple occurs. Most triples occur once, so a map of all triples would double the time
/// of a search.
fn shared(triples: &[Vec<u64>]) -> (Vec<Vec<usize>>, Vec<usize>) {
    let all = triples.iter().enumerate().flat_map(|(at, own)| own.iter().map(move |triple| (*triple, at)));
    let mut all = Vec::from_iter(all);
    all.sort_unstable_by_key(|(triple, _)| *triple);
    let (mut numbers, mut occurrences) = (vec![Vec::new(); triples.len()], Vec::new());
    for equal in all.chunk_by(|one, other| one.0 == other.0).filter(|equal| equal.len() > 1) {
        equal.iter().for_each(|(_, at)| numbers[*at].push(occurrences.len()));
        occurrences.push(equal.len());
    }
    (numbers, occurrences)
}

fn with_margins(source: Source<'_>, bytes: &Range<usize>) -> String {
    let text = source.text;
    let start = text.floor_char_boundary(bytes.start.saturating_sub(MARGIN_BYTES));
    wording(source, start..text.floor_char_boundary(bytes.end + MARGIN_BYTES))
}

/// A part of a text, with single spaces and without line numbers. Line breaks mark where the text begins and
/// ends, so that a statement is not taken for the beginning of a longer one.
fn wording(source: Source<'_>, bytes: Range<usize>) -> String {
    let text = source.text;
    let [start, end] =
        [bytes.start == 0, bytes.end == text.len()].map(|is_edge| if is_edge { "\n" } else { "" });
    // The arguments of a call are JSON, in which the same text has escapes.
    let unescaped = text[bytes].replace("\\n", "\n").replace("\\t", "\t").replace("\\\"", "\"");
    // The part may end between a line's number and its separator.
    let is_cut_off = |char: char| end.is_empty() && (char.is_ascii_digit() || char == ' ');
    let words = unescaped
        .trim_end_matches(is_cut_off)
        .lines()
        .flat_map(|line| source.unnumbered(line).split_whitespace());
    [start, &Vec::from_iter(words).join(" "), end].concat()
}

/// Whether a tool has numbered the lines of a text. Two consecutive numbers are required, so the year in
/// "2023: moved to Oslo" is not a line number.
fn has_line_numbers(text: &str) -> bool {
    let numbers = lines(text).filter_map(|line| split_number(line)?.0.trim().parse::<u32>().ok());
    numbers.clone().zip(numbers.skip(1)).any(|(number, next)| number.checked_add(1) == Some(next))
}

/// Splits a line into the number at its beginning and the text after the separator. The number is empty if a
/// passage begins with the separator.
fn split_number(line: &str) -> Option<(&str, &str)> {
    let rest = line.trim_start_matches(|char: char| char.is_ascii_digit() || char == ' ');
    let text = ["\t", "\\t", "→", "|", ": "].iter().find_map(|separator| rest.strip_prefix(separator))?;
    Some((&line[..line.len() - rest.len()], text))
}

/// The lines of a text, whose line breaks may be escaped as in JSON.
fn lines(text: &str) -> impl Iterator<Item = &str> + Clone {
    text.split("\\n").flat_map(str::lines)
}

/// A digest of every three words in a row, each once.
fn triples(source: Source<'_>, bytes: Range<usize>) -> Vec<u64> {
    let lines = lines(&source.text[bytes]).map(|line| source.unnumbered(line));
    let between_escapes = lines.flat_map(|line| line.split("\\t"));
    let words = between_escapes.flat_map(|piece| piece.split(is_separator)).filter(|word| !word.is_empty());
    let words = Vec::from_iter(words.map(|word| xxh3_64(word.as_bytes())));
    let digest = |three: &[u64]| three.iter().fold(0_u64, |digest, word| digest.rotate_left(1) ^ word);
    let mut triples = Vec::from_iter(words.windows(3).map(digest));
    triples.sort_unstable();
    triples.dedup();
    triples
}
