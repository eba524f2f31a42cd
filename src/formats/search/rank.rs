//! Ranks the passages of some texts by the words of a query, with BM25.
//!
//! A model that has lost a detail does not know the words in which it was said, so no word is required. Texts
//! are cut into *chunks*, and a passage is a chunk with its two neighbours. So a hit shows what surrounds the
//! words, also in a long output of a tool.

use std::mem;
use std::ops::Range;

use super::fold::{Folded, Markup};
use super::repetitions::repetitions_last;
use super::terms::{self, Script, Term, is_separator};

/// The maximum number of passages in a ranking.
const PASSAGES_MAX: usize = 256;
/// The size of a chunk, which is about 25 to 40 tokens in any script.
pub(super) const CHUNK_LETTERS: usize = 100;
/// A character that stands for a syllable costs a model about as much as this many letters.
const LETTERS_PER_SYLLABLE: usize = 3;
/// A text of at most this many chunks is short: a page with room to spare shows all of it.
const SHORT_CHUNKS_MAX: usize = 5;
/// BM25's `k1`: how soon more occurrences of a word stop raising the score. Passages are about equally long,
/// so the score ignores their length.
const SATURATION: f32 = 0.6;
/// A long text has many passages, so one of them often matches by chance. Their scores are divided by this
/// power of their number. A higher one starts to hide what is in the outputs of tools.
const LENGTH_POWER: f32 = 0.15;
/// The weight of an occurrence in a neighbouring chunk. It is below 1, so that the best passage has the words
/// in its middle.
const NEIGHBOUR_WEIGHT: f32 = 0.8;
/// The weight of a term that is not in a passage, but within `CONTEXT_CHUNKS` chunks of it. A paragraph often
/// names its subject only once.
const CONTEXT_WEIGHT: f32 = 0.15;
const CONTEXT_CHUNKS: usize = 5;
/// The share of its score that the end of a text passes on to the beginning of the next text. A reply often
/// shares no word with its question, and a result none with its call.
const ANSWER_SHARE: f32 = 0.6;
/// Each further passage of one text has its score multiplied by this again, so that no single file fills a
/// page.
const FURTHER_SHARE: f32 = 0.5;

/// A passage by the position of its text, and that of its middle chunk.
type Place = (usize, usize);

/// A part of a text.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Passage {
    /// The position of the text.
    pub(crate) text: usize,
    pub(crate) bytes: Range<usize>,
    /// What to show if there is room. In a short text, it adds the neighbouring chunks that no passage has.
    pub(crate) widened: Range<usize>,
}

/// A text to rank.
pub(crate) struct Text<'t> {
    pub(crate) text: &'t str,
    /// The factor for the scores of the text's passages.
    pub(crate) weight: f32,
    /// Whether the text may be a reply to the previous text.
    pub(crate) follows_previous: bool,
    /// Breaks ties between passages: the newer comes first. If the times are equal too, the later text comes
    /// first.
    pub(crate) written_at_ms: i64,
}

impl<'t> Text<'t> {
    /// A message of a single conversation. Such messages have equal weight, and are given in chronological
    /// order.
    pub(crate) fn plain(text: &'t str) -> Text<'t> {
        Text { text, weight: 1.0, follows_previous: true, written_at_ms: 0 }
    }
}

/// The terms of a query.
pub(crate) struct Query(Vec<Term>);

impl Query {
    pub(crate) fn parse(query: &str) -> Query {
        Query(terms::of_query(query))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The passages that have any of the words or follow them, the best first. None overlaps another.
    pub(crate) fn rank(&self, texts: &[Text<'_>]) -> Vec<Passage> {
        let chunks: Vec<Vec<usize>> = texts.iter().map(|it| chunk_ends(it.text)).collect();
        let mut places: Vec<(Place, f32)> = self.scores(texts, &chunks).into_iter().rev().collect();
        let best_first = |(one, one_score): (usize, f32), (other, other_score): (usize, f32)| {
            other_score.total_cmp(&one_score).then(texts[other].written_at_ms.cmp(&texts[one].written_at_ms))
        };
        places.sort_by(|((one, _), score), ((other, _), other_score)| {
            best_first((*one, *score), (*other, *other_score))
        });

        let mut shown = Vec::from_iter(chunks.iter().map(|ends| vec![false; ends.len()]));
        let mut shares = vec![1.0; texts.len()];
        let passage = |((text, middle), score): (Place, f32)| {
            if shown[text][middle] {
                return None;
            }
            let is_new = |at: &usize| !mem::replace(&mut shown[text][*at], true);
            let new = Vec::from_iter(around(middle, 1, chunks[text].len()).filter(is_new));
            let bytes = span(&chunks[text], *new.first()?..*new.last()? + 1);
            let score = score * shares[text];
            shares[text] *= FURTHER_SHARE;
            Some((Passage { text, widened: bytes.clone(), bytes }, score))
        };
        let mut passages: Vec<(Passage, f32)> = places.into_iter().filter_map(passage).collect();
        passages.sort_by(|(one, score), (other, other_score)| {
            best_first((one.text, *score), (other.text, *other_score))
        });
        let mut passages = repetitions_last(passages.into_iter().take(PASSAGES_MAX), texts);
        for passage in passages.iter_mut().filter(|it| chunks[it.text].len() <= SHORT_CHUNKS_MAX) {
            widen(&mut passage.widened, &chunks[passage.text], &mut shown[passage.text]);
        }
        passages
    }

    /// The passages that score, in order. `chunks` has the ends of each text's chunks.
    fn scores(&self, texts: &[Text<'_>], chunks: &[Vec<usize>]) -> Vec<(Place, f32)> {
        let (folded, places) = fold(texts, chunks);
        // For each passage: the score of its own words, and the score that nearby words add.
        let mut sums = vec![(0.0, 0.0); places.len()];
        let mut found = vec![Found::default(); places.len()];
        for term in &self.0 {
            let mut at = 0;
            for offset in term.find_in(&folded) {
                at += places[at..].iter().take_while(|(_, end)| *end <= offset).count();
                let ((text, chunk), _) = places[at];
                for middle in around(chunk, CONTEXT_CHUNKS, chunks[text].len()) {
                    found[at + middle - chunk].add(middle.abs_diff(chunk));
                }
            }
            let passages = found.iter().filter(|found| found.count > 0.0).count();
            let weight = term.weight * ((places.len() as f32 + 1.0) / (passages as f32 + 0.5)).ln();
            for ((own, near), Found { count, is_near }) in
                sums.iter_mut().zip(found.iter_mut().map(mem::take))
            {
                *own += weight * count / (count + SATURATION);
                if is_near && count == 0.0 {
                    *near += weight * CONTEXT_WEIGHT;
                }
            }
        }
        let score = |(((text, _), _), (own, near)): (&(Place, usize), (f32, f32))| match own > 0.0 {
            true => (own + near) / (chunks[*text].len() as f32 / 3.0).max(1.0).powf(LENGTH_POWER),
            false => 0.0,
        };
        let mut scores = Vec::from_iter(places.iter().zip(sums).map(score));
        // Iterate backwards, so that a text passes on only its own score, not an inherited one.
        for (at, &((text, chunk), _)) in places.iter().enumerate().skip(1).rev() {
            if chunk == 0 && texts[text].follows_previous {
                let beginning = at + usize::from(chunks[text].len() > 1);
                scores[beginning] = scores[beginning].max(ANSWER_SHARE * scores[at - 1]);
            }
        }
        let hits = places.into_iter().zip(scores).filter(|(_, score)| *score > 0.0);
        hits.map(|((place, _), score)| (place, score * texts[place.0].weight)).collect()
    }
}

/// The occurrences of one term in and near a passage.
#[derive(Clone, Copy, Default)]
struct Found {
    /// The number of occurrences in the passage, weighted by their distance from its middle.
    count: f32,
    is_near: bool,
}

impl Found {
    /// Adds an occurrence that is this many chunks from the middle of the passage.
    fn add(&mut self, distance: usize) {
        match distance {
            0 => self.count += 1.0,
            1 => self.count += NEIGHBOUR_WEIGHT,
            _ => self.is_near = true,
        }
    }
}

/// All texts as one folded text, and where each chunk ends in it.
fn fold(texts: &[Text<'_>], chunks: &[Vec<usize>]) -> (Vec<u8>, Vec<(Place, usize)>) {
    let mut folded = Folded::new(Markup::Kept, texts.iter().map(|it| it.text.len() + 2).sum());
    let mut places = Vec::new();
    for (at, (Text { text, .. }, ends)) in texts.iter().zip(chunks).enumerate() {
        for chunk in 0..ends.len() {
            folded.push(&text[span(ends, chunk..chunk + 1)], false);
            places.push(((at, chunk), folded.bytes.len()));
        }
        // No term has these bytes, so neither a term nor a pair continues in the next text.
        folded.bytes.extend([0xff; 2]);
    }
    (folded.bytes, places)
}

/// Where the chunks of a text end: after a word if possible. There is at least one.
fn chunk_ends(text: &str) -> Vec<usize> {
    let mut ends = Vec::with_capacity(text.len() / CHUNK_LETTERS + 1);
    let mut start = 0;
    while let Some(longest) = longest_chunk(&text[start..]) {
        let late = |at: &usize| *at >= longest.len() / 2;
        let after = |ends: fn(char) -> bool| {
            longest.rfind(ends).filter(late).map(|at| longest.ceil_char_boundary(at + 1))
        };
        let space = after(|char| matches!(char, ' ' | '\n'));
        let clause = || after(|char| char == ',' || !char.is_ascii() && is_separator(char));
        start += space.or_else(clause).unwrap_or(longest.len());
        ends.push(start);
    }
    ends.push(text.len());
    ends
}

/// `None` if all of the text fits into one chunk.
fn longest_chunk(text: &str) -> Option<&str> {
    // Most text is ASCII, whose characters need not be decoded.
    if text.get(..=CHUNK_LETTERS).is_some_and(str::is_ascii) {
        return Some(&text[..CHUNK_LETTERS]);
    }
    let mut letters = 0;
    let exceeds = |(_, char): &(usize, char)| {
        letters += if Script::of(*char) == Script::Syllabic { LETTERS_PER_SYLLABLE } else { 1 };
        letters > CHUNK_LETTERS
    };
    text.char_indices().find(exceeds).map(|(end, _)| &text[..end])
}

/// A chunk and this many neighbours on each side, among `count` chunks.
fn around(chunk: usize, neighbours: usize, count: usize) -> Range<usize> {
    chunk.saturating_sub(neighbours)..count.min(chunk + neighbours + 1)
}

/// Extends `bytes` over the neighbouring chunks that are not `shown`, and marks these as shown.
fn widen(bytes: &mut Range<usize>, ends: &[usize], shown: &mut [bool]) {
    let mut first = ends.partition_point(|end| *end <= bytes.start);
    let mut last = ends.partition_point(|end| *end < bytes.end);
    let mut claim = |chunk: usize| shown.get_mut(chunk).is_some_and(|it| !mem::replace(it, true));
    while first > 0 && claim(first - 1) {
        first -= 1;
    }
    while claim(last + 1) {
        last += 1;
    }
    *bytes = span(ends, first..last + 1);
}

/// The bytes of these chunks.
fn span(ends: &[usize], chunks: Range<usize>) -> Range<usize> {
    chunks.start.checked_sub(1).map_or(0, |before| ends[before])..ends[chunks.end - 1]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranked<'t>(query: &str, texts: &[&'t str]) -> Vec<&'t str> {
        let plain = Vec::from_iter(texts.iter().map(|text| Text::plain(text)));
        Query::parse(query).rank(&plain).into_iter().map(|hit| &texts[hit.text][hit.bytes]).collect()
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
    fn other_forms_of_a_word_are_found_in_every_script() {
        let pairs = [
            ("Где кошка?", "Нашу кошку зовут Мурка."),
            ("أين المفتاح؟", "وضعت مفتاحي تحت السجادة."),
            ("चाबी।", "चाबियाँ दराज़ में हैं"),
            ("Πού είναι το διαβατήριο;", "Η λήξη του διαβατηρίου μου."),
            ("Anahtarlarımızdan", "Anahtar çekmecede."),
            ("개가", "우리 개는 세 살이다."),
            ("猫的名字", "我家有只猫。"),
            ("รหัสผ่านคืออะไร", "ฉันเปลี่ยนรหัสผ่านแล้ว"),
        ];
        let texts: Vec<&str> = pairs.iter().map(|(_, text)| *text).collect();
        for (query, text) in pairs {
            assert_eq!(ranked(query, &texts).first(), Some(&text), "{query}");
        }
    }

    #[test]
    fn passages_cost_about_the_same_in_every_script() {
        for (word, chars) in [("word ", 300), ("речь ", 300), ("ภาษา", 300), ("语言", 99)] {
            let text = format!("{0}77 {0}", word.repeat(200));
            let length = ranked("77", &[&text])[0].chars().count();
            assert!(length.abs_diff(chars) <= chars / 4, "{word}: {length}");
        }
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
    fn statements_that_differ_in_a_fact_are_no_repetitions() {
        for facts in [
            &["peanuts", "kiwi", "shellfish", "penicillin", "latex", "sesame", "eggs", "milk"][..],
            &["E102", "E110", "E120", "E122", "E124", "E129", "E211", "E621"],
            &["kiwi", "kiwi no longer"],
            &["2 drugs", "20 drugs"],
            &["blood of type A+", "blood of type A-"],
        ] {
            let facts =
                Vec::from_iter(facts.iter().map(|it| format!("My daughter Ella is allergic to {it}")));
            let mut texts = Vec::from_iter(facts.iter().flat_map(|fact| [fact.as_str(), "-", fact, "-"]));
            texts.push("A present for my daughter");
            let hits = ranked("daughter allergic", &texts);
            let newest_first = Vec::from_iter(facts.iter().rev());
            assert_eq!(hits[..facts.len()], newest_first[..]);
            assert_eq!(
                Vec::from_iter(hits.iter().filter(|hit| **hit != "-"))[facts.len()],
                &texts[texts.len() - 1]
            );
        }
    }

    #[test]
    fn a_few_drafts_rank_above_passages_with_one_word_of_the_query() {
        let drafts = [12000, 12450, 12900, 13350].map(|price| {
            format!(
                "Dear Ms Hartwig, thank you for your enquiry. We are pleased to offer the kitchen renovation at a \
                 price of {price} euros, including materials, delivery and the disposal of the old units. Work \
                 will take about two weeks. This quote is valid for thirty days."
            )
        });
        let things = "tiles socket drawer hinge window plumber handle cupboard sink oven".split(' ');
        let mentions =
            |thing| ["kitchen", "price", "quote"].map(|word| format!("The {thing} and the {word}"));
        let others = Vec::from_iter(things.flat_map(mentions));
        let texts = Vec::from_iter(drafts.iter().chain(&others).flat_map(|text| [text.as_str(), "-"]));
        let hits = ranked("kitchen quote price", &texts);
        assert!(hits[..drafts.len()].iter().all(|hit| hit.contains("euros")), "{hits:?}");
    }

    #[test]
    fn a_year_at_the_beginning_of_a_line_is_no_line_number() {
        let facts = ["2021: we won the league title", "2023: we won the league title"];
        let hits = ranked("league title", &[facts[0], "-", facts[1], "-", "The title of the book"]);
        assert_eq!(hits[..2], [facts[1], facts[0]]);
    }

    #[test]
    fn neither_runs_of_a_template_nor_reads_of_a_file_fill_a_page() {
        let wanted = "Who pays the invoice?";
        let lines = String::from_iter((0..40).map(|line| format!("let value{line} = read(input{line});\n")));
        let file = format!("{lines}let total = invoice(overdue);\n{}", lines.replace("value", "other"));
        let runs = Vec::from_iter((0..120).map(|day| format!("List each overdue invoice on day {day}.")));
        let advice = "The oldest has been open for weeks, so a reminder would be appropriate if nobody has spoken \
                      to the customer yet. Everything else is within the usual terms.";
        let reports = Vec::from_iter(runs.iter().map(|run| format!("{run} {advice}")));
        let reads = Vec::from_iter((0..120).map(|skipped| file[7 * skipped..].to_owned()));
        let numbered = |separator: &str| {
            let from = |first| {
                (first..).zip(file.lines()).map(|(number, line)| format!("{number:4}{separator}{line}\n"))
            };
            Vec::from_iter((1..120).map(|first: u32| String::from_iter(from(first))))
        };
        let shifted = ["\t", "→", " | ", ": "].map(|separator| (numbered(separator), 1));
        for (repeated, before_max) in [(runs, 5), (reports, 1), (reads, 1)].into_iter().chain(shifted) {
            let texts =
                Vec::from_iter([wanted].into_iter().chain(repeated.iter().flat_map(|text| ["", text, ""])));
            let hits = ranked("overdue invoice", &texts);
            let before = hits.iter().take_while(|hit| **hit != wanted).filter(|hit| hit.contains("overdue"));
            assert_eq!(before.count(), before_max);
        }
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
    fn the_widened_passages_of_a_short_text_have_each_of_its_words_once() {
        for (words, found_at) in [(50, [0, 0]), (90, [0, 0]), (90, [89, 89]), (90, [45, 45]), (90, [0, 89])] {
            let word = |at| if found_at.contains(&at) { "rent " } else { "word " };
            let text = String::from_iter((0..words).map(word));
            let mut passages = Query::parse("rent").rank(&[Text::plain(&text)]);
            passages.sort_by_key(|passage| passage.bytes.start);
            assert_eq!(String::from_iter(passages.into_iter().map(|it| &text[it.widened])), text);
        }
        let long = format!("rent {}", "word ".repeat(200));
        assert!(Query::parse("rent").rank(&[Text::plain(&long)]).iter().all(|it| it.widened == it.bytes));
    }

    #[test]
    fn a_passage_of_a_long_text_has_the_words_in_its_middle() {
        let text = format!("{0}the invoice is R-77 {0}", "wörd ".repeat(300));
        let best = ranked("invoice", &[&text])[0];
        assert!(
            best.contains("wörd the invoice is R-77 wörd") && best.chars().count() <= 3 * CHUNK_LETTERS,
            "{best}"
        );
    }
}
