//! Writes what the recall tool returns to a model: hits of a search in its conversation, or one message in
//! pages. It also writes the marker that stands for left-out messages, since that may name the tool.
//!
//! The text of a message is the one that a summariser gets. So it has no reasoning, metadata or parts for
//! user interfaces. The tool's own calls and results are left out, or each search would find the last one.

use fastpaca_conversation::{Location, Source, SourceKind, SummaryInputLimits};

use crate::fields::literal;
use crate::request::SummaryInput;
use crate::search::Terms;
use crate::view::View;

/// The name of the tool.
pub const TOOL: &str = "recall_conversation";
/// Every result begins with this, and is recognised by it.
const HEADING: &str = "Recalled from this conversation:";
/// An application may wrap a result in JSON. The heading must begin within this many bytes.
const HEADING_OFFSET_MAX: usize = 40;
/// Most excerpts of one message, and what each shows before and after a word that was searched for.
const EXCERPTS_MAX: usize = 3;
const BYTES_BEFORE: usize = 160;
const BYTES_AFTER: usize = 320;
/// Room for the heading and the last lines.
const FRAME_TOKENS: u64 = 90;

/// The stored form of a marker. Requests that have been answered contain it, so a change of its text
/// invalidates their prompt caches and signed reasoning.
pub fn marker(names_tool: bool) -> String {
    let advice = if names_tool { format!(" The tool {TOOL} can search them.") } else { String::new() };
    let text = literal(&format!("[Earlier messages are omitted here.{advice}]"));
    format!(
        r#""role":"user","parts":[{{"type":"text","text":{text}}}],"metadata":{{"window":{{"omitted":true}}}}"#
    )
}

/// A result of the tool while it is written.
pub struct Recalled<C> {
    text: String,
    tokens_left: u64,
    count: C,
    hits: usize,
}

impl<C: Fn(&str) -> u64> Recalled<C> {
    pub fn new(max_tokens: u64, count: C) -> Recalled<C> {
        let tokens_left = max_tokens.saturating_sub(FRAME_TOKENS);
        Recalled { text: HEADING.to_owned(), tokens_left, count, hits: 0 }
    }

    /// Adds a message if its text has all terms of the search. Returns false if there is no room for it.
    pub fn add_hit(&mut self, seq: u64, body: &[u8], search: &str, terms: &Terms) -> bool {
        let text = text_of(seq, body);
        let plain =
            format!(r#""role":"user","parts":[{{"type":"text","text":{}}}],"metadata":{{}}"#, literal(&text));
        let Some(found) = terms.in_message(&plain, View::All, true, |has| has == terms.all()) else {
            return true;
        };
        let mut excerpts = excerpts(&text, search);
        if excerpts.is_empty() {
            // The search has matched another spelling.
            excerpts.push((0, &found.snippet.text));
        }
        let length = text.chars().count();
        let labelled = |(offset, excerpt)| {
            format!("\n\nseq {seq}, from offset {offset} of {length} characters:\n{excerpt}")
        };
        let hit: String = excerpts.into_iter().map(labelled).collect();
        let fitting = self.fitting(&hit);
        if fitting.len() < hit.len() && self.hits > 0 {
            return false;
        }
        self.tokens_left = self.tokens_left.saturating_sub((self.count)(fitting));
        self.text.push_str(fitting);
        self.hits += 1;
        true
    }

    /// Ends a search. It has not looked at the messages `before` this seq.
    pub fn end_search(mut self, before: Option<u64>, has_skipped_trimmed: bool) -> String {
        self.text.push_str(match self.hits {
            0 => "\n\nNo message has all of these words.",
            _ => "\n\nTo read more of a message, pass its seq and an offset.",
        });
        self.text.extend(before.map(|seq| format!(" To search older messages, add before={seq}.")));
        self.text.extend(
            has_skipped_trimmed.then_some(" Archived messages were not searched, but can be read by seq."),
        );
        self.text
    }

    /// One page of a message, from the character at `offset` on. `body` is `None` if there is no such
    /// message.
    pub fn page(self, seq: u64, body: Option<&[u8]>, offset: usize) -> String {
        let text = body.map(|body| text_of(seq, body)).unwrap_or_default();
        let length = text.chars().count();
        let Some((start, _)) = text.char_indices().nth(offset) else {
            return match length {
                0 => format!("{HEADING}\n\nThere is nothing to read at seq {seq}."),
                _ => format!("{HEADING}\n\nThe message at seq {seq} has only {length} characters."),
            };
        };
        let page = self.fitting(&text[start..]);
        let next = offset + page.chars().count();
        let more =
            if next < length { format!("\n\nTo continue, pass offset={next}.") } else { String::new() };
        format!("{HEADING}\n\nseq {seq}, from offset {offset} of {length} characters:\n{page}{more}")
    }

    /// The result of a call that has neither a search nor a seq.
    pub fn usage(self) -> String {
        format!("{HEADING}\n\nPass a query of a few words to search, or the seq of a message to read it.")
    }

    /// The longest beginning of a text for which there is room, roughly.
    fn fitting<'t>(&self, text: &'t str) -> &'t str {
        let mut bytes = self.tokens_left.saturating_mul(8);
        loop {
            let kept = &text[..text.floor_char_boundary(usize::try_from(bytes).unwrap_or(usize::MAX))];
            match (self.count)(kept) {
                tokens if tokens <= self.tokens_left => return kept,
                tokens => bytes = kept.len() as u64 * self.tokens_left / tokens * 19 / 20,
            }
        }
    }
}

/// The passages around the rarest word of a search, each with its offset in characters.
fn excerpts<'t>(text: &'t str, search: &str) -> Vec<(usize, &'t str)> {
    let lower = text.to_ascii_lowercase();
    let search = search.to_ascii_lowercase();
    let words = search.split_whitespace().map(|word| word.trim_matches('"'));
    let counted = words.map(|word| (lower.matches(word).count(), word)).filter(|(count, _)| *count > 0);
    let Some((_, rarest)) = counted.min() else { return Vec::new() };
    let mut excerpts = Vec::new();
    let mut end = 0;
    while excerpts.len() < EXCERPTS_MAX
        && let Some(at) = lower[end..].find(rarest).map(|at| end + at).filter(|at| *at < text.len())
    {
        let start = text.ceil_char_boundary(at.saturating_sub(BYTES_BEFORE).max(end));
        end = text.floor_char_boundary(at + BYTES_AFTER);
        excerpts.push((text[..start].chars().count(), &text[start..end]));
    }
    excerpts
}

/// Empty if a model is shown nothing of the message.
fn text_of(seq: u64, body: &[u8]) -> String {
    let unlimited = u64::from(u32::MAX);
    let mut summary_input =
        SummaryInput::new(SummaryInputLimits { whole: unlimited, tool: unlimited, task: 0 }, |_| 0);
    let source = Source { seq, location: Location::default(), kind: SourceKind::Message };
    if summary_input.add(&source, body).is_err() {
        return String::new();
    }
    summary_input.retain(|label, text| {
        let beginning = &text[..text.floor_char_boundary(HEADING_OFFSET_MAX + HEADING.len())];
        !label.ends_with(TOOL) && !beginning.contains(HEADING)
    });
    summary_input.finish()
}
