//! Writes what the recall tool returns to a model: hits of a search in its conversation, or one message in
//! pages. It also writes the marker that stands for left-out messages, since that may name the tool.
//!
//! A message's text is the same as in a summary input. So it has no reasoning, metadata or parts for user
//! interfaces. The tool's own calls and results are left out, or each search would find the previous search.

pub mod quotes;

use std::collections::BTreeMap;
use std::ops::Range;

use fastpaca_conversation::{Location, Source, SourceKind, SummaryInputLimits};
use jiff::Timestamp;

use crate::json::fields::literal;
use crate::reduce::converted::ConvertedTools;
use crate::request::{SummaryInput, ToolPart};
use crate::search::rank::{Query, Text};
use crate::stored::Stored;
use crate::stored::date::date;

/// The name of the tool.
pub const TOOL: &str = "recall_conversation";
/// The first line of every result. It identifies the tool's results, so that searches skip them.
pub(crate) const HEADING: &str = "Recalled from this conversation:";
/// An application may wrap a result in JSON. The heading must begin within this many bytes.
const HEADING_OFFSET_MAX: usize = 40;
/// A hit in a call or its result quotes the beginning of the call, which usually has the path or the query.
/// The quote ends with the first argument that ends after `CALL_BYTES_MIN`, and has at most `CALL_BYTES_MAX`.
const CALL_BYTES_MIN: usize = 40;
const CALL_BYTES_MAX: usize = 150;
/// The format of dates. It includes the time, since an evening in America is already the next day in UTC.
pub(crate) const DATE: &str = "%a %Y-%m-%d %H:%M UTC";
/// Room for the heading and the last lines.
const FRAME_TOKENS: u64 = 90;

/// The stored form of the marker for omitted messages. Earlier requests contain it, so changing its text
/// invalidates their prompt caches and signed reasoning.
pub fn marker(names_tool: bool) -> String {
    let advice = if names_tool { format!(" The tool {TOOL} can search them.") } else { String::new() };
    let text = literal(&format!("[Earlier messages are omitted here.{advice}]"));
    format!(
        r#""role":"user","parts":[{{"type":"text","text":{text}}}],"metadata":{{"window":{{"omitted":true}}}}"#
    )
}

/// A message as a model may read it.
pub struct Recallable {
    seq: u64,
    written_at: Timestamp,
    text: String,
    /// The byte offset of each label in `text`, with the call or result that the label introduces.
    sections: Vec<(usize, Option<ToolPart>)>,
}

impl Recallable {
    /// `None` if a model is shown nothing of the message.
    pub fn read(
        seq: u64,
        body: &[u8],
        inserted_at_ms: u64,
        converted: &ConvertedTools,
    ) -> Option<Recallable> {
        let (text, tool_parts) = text_of(seq, body, converted).filter(|(text, _)| !text.is_empty())?;
        let labels = [0].into_iter().chain(text.match_indices("\n[").map(|(at, _)| at + 1));
        let sections = labels.zip(tool_parts).collect();
        let own_date = || date(Stored::read(str::from_utf8(body).ok()?)?.created_at?);
        let written_at = own_date().or_else(|| Timestamp::from_millisecond(inserted_at_ms as i64).ok());
        Some(Recallable { seq, written_at: written_at.unwrap_or_default(), text, sections })
    }

    /// Introduces a page that begins at this character.
    fn page_label(&self, offset: usize) -> String {
        let date = self.written_at.strftime(DATE);
        let length = self.text.chars().count();
        format!("\n\nseq {} ({date}), from offset {offset} of {length} characters:\n", self.seq)
    }

    /// Introduces a hit that begins at this byte.
    fn hit_label(&self, start: usize, context: &str) -> String {
        let date = self.written_at.strftime(DATE);
        let offset = self.text[..start].chars().count();
        format!("\n\nseq {} ({date}), offset {offset}{context}:\n", self.seq)
    }
}

/// Maps each section of a call or result to the beginning of that call's text. The key is the position of the
/// section's message, and the section's byte offset.
fn calls_of(messages: &[Recallable]) -> BTreeMap<(usize, usize), &str> {
    let mut by_id = BTreeMap::new();
    let mut by_section = BTreeMap::new();
    for (at, Recallable { text, sections, .. }) in messages.iter().enumerate() {
        for (index, (start, tool)) in sections.iter().enumerate() {
            let Some(ToolPart::Call(id) | ToolPart::Result(id)) = tool else { continue };
            if matches!(tool, Some(ToolPart::Call(_))) {
                let end = sections.get(index + 1).map_or(text.len(), |(next, _)| *next);
                by_id.insert(
                    id,
                    text[*start..text.floor_char_boundary(end.min(start + CALL_BYTES_MAX))].trim_end(),
                );
            }
            by_section.extend(by_id.get(id).map(|call| ((at, *start), *call)));
        }
    }
    by_section
}

/// Names the call that a hit in this section belongs to, unless the hit itself begins with the call.
fn context(section: &(usize, Option<ToolPart>), hit_start: usize, call: &str) -> String {
    let call = call.trim_start_matches("[assistant calls ").replacen(']', "", 1).replace('\n', " ");
    let argument_end = call.match_indices("\",").map(|(at, _)| at + 1).find(|end| *end > CALL_BYTES_MIN);
    let call = &call[..argument_end.unwrap_or(call.len())];
    match section {
        (_, Some(ToolPart::Result(_))) => format!(", result of {call}"),
        (start, _) if *start < hit_start => format!(", call of {call}"),
        _ => String::new(),
    }
}

/// Whether a query has a word to search for.
pub fn has_words(query: &str) -> bool {
    !Query::parse(query).is_empty()
}

/// The part of a transcript that a search has read.
#[derive(Default)]
pub struct Searched {
    /// The messages, newest first.
    pub messages: Vec<Recallable>,
    /// The search has not looked at the messages before this seq.
    pub before: Option<u64>,
    pub has_skipped_trimmed: bool,
    pub has_skipped_damaged: bool,
}

/// A result of the tool while it is written.
pub struct Recalled<C> {
    tokens_left: u64,
    count: C,
}

impl<C: Fn(&str) -> u64> Recalled<C> {
    pub fn new(max_tokens: u64, count: C) -> Recalled<C> {
        Recalled { tokens_left: max_tokens.saturating_sub(FRAME_TOKENS), count }
    }

    /// The passages that suit a query best, after the first `offset` of them, as far as there is room.
    pub fn search(mut self, query: &str, mut searched: Searched, offset: usize) -> String {
        searched.messages.reverse();
        let texts = Vec::from_iter(searched.messages.iter().map(|message| Text::plain(&message.text)));
        let passages = Query::parse(query).rank(&texts);
        let calls = calls_of(&searched.messages);
        let hit = |text: usize, bytes: &Range<usize>| {
            let message = &searched.messages[text];
            let section = message.sections.iter().rfind(|(section, _)| *section <= bytes.start);
            let context = section
                .and_then(|section| Some(context(section, bytes.start, calls.get(&(text, section.0))?)));
            message.hit_label(bytes.start, &context.unwrap_or_default())
                + message.text[bytes.clone()].trim_end()
        };

        let mut hits = Vec::new();
        for passage in passages.iter().skip(offset) {
            let hit = hit(passage.text, &passage.bytes);
            let fitting = self.fitting(&hit);
            if fitting.len() < hit.len() && !hits.is_empty() {
                break;
            }
            self.tokens_left = self.tokens_left.saturating_sub((self.count)(fitting));
            hits.push(fitting.to_owned());
        }
        // Only the room that is left widens hits, so that none displaces another.
        let narrow = hits.iter_mut().zip(passages.iter().skip(offset));
        for (shown, passage) in narrow.filter(|(_, passage)| passage.widened != passage.bytes) {
            let widened = hit(passage.text, &passage.widened);
            let room = self.tokens_left + (self.count)(shown);
            let Some(left) = room.checked_sub((self.count)(&widened)) else { break };
            self.tokens_left = left;
            *shown = widened;
        }
        let next = offset + hits.len();
        let mut result = HEADING.to_owned() + &hits.concat();
        result.push_str(match (next > offset, offset) {
            (true, _) => "\n\nTo read more of a message, pass its seq and an offset.",
            (false, 0) => "\n\nNo message has any of these words.",
            (false, _) => "\n\nThere are no more hits.",
        });
        result.extend((next < passages.len()).then(|| format!(" For more hits, add offset={next}.")));
        result.extend(searched.before.map(|seq| format!(" To search older messages, add before={seq}.")));
        let trimmed = " Archived messages were not searched, but can be read by seq.";
        result.extend(searched.has_skipped_trimmed.then_some(trimmed));
        result.extend(searched.has_skipped_damaged.then_some(" Damaged messages were not searched."));
        result
    }

    /// One page of the message at `seq`, from the character at `offset` on.
    pub fn page(self, seq: u64, message: Option<Recallable>, offset: usize) -> String {
        let Some(message) = message else {
            return format!("{HEADING}\n\nThere is nothing to read at seq {seq}.");
        };
        let length = message.text.chars().count();
        let Some((start, _)) = message.text.char_indices().nth(offset) else {
            return format!("{HEADING}\n\nThe message at seq {seq} has only {length} characters.");
        };
        let page = self.fitting(&message.text[start..]);
        let next = offset + page.chars().count();
        let more =
            if next < length { format!("\n\nTo continue, pass offset={next}.") } else { String::new() };
        format!("{HEADING}{}{page}{more}", message.page_label(offset))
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

/// Returns a message's text, and the call or result that each of its labels introduces. The text is empty if
/// a model is shown nothing of the message.
fn text_of(seq: u64, body: &[u8], converted: &ConvertedTools) -> Option<(String, Vec<Option<ToolPart>>)> {
    let unlimited = u64::from(u32::MAX);
    let limits = SummaryInputLimits { whole: unlimited, tool: unlimited, task: 0 };
    let mut summary_input = SummaryInput::new(limits, |_| 0, converted.clone()).without_times();
    let source = Source { seq, location: Location::default(), kind: SourceKind::Message };
    summary_input.add(&source, body).ok()?;
    summary_input.retain(|label, text| {
        let beginning = &text[..text.floor_char_boundary(HEADING_OFFSET_MAX + HEADING.len())];
        !label.ends_with(TOOL) && !beginning.contains(HEADING)
    });
    let tool_parts = summary_input.tool_parts();
    Some((summary_input.finish(), tool_parts))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_message_is_whole_unless_that_displaces_a_hit() {
        let search = |max_tokens| {
            let message = |seq: u64| {
                let told =
                    format!("Landlord {seq} called. {}I get 1,340 euros.", format!("w{seq} ").repeat(80));
                let body =
                    format!(r#""role":"user","parts":[{{"type":"text","text":"{told}"}}],"metadata":{{}}"#);
                Recallable::read(seq, body.as_bytes(), 0, &ConvertedTools::default()).unwrap()
            };
            let searched = Searched { messages: vec![message(2), message(1)], ..Searched::default() };
            let page =
                Recalled::new(max_tokens, |text: &str| text.len() as u64 / 4).search("landlord", searched, 0);
            (page.matches("Landlord").count(), page.matches("1,340").count())
        };
        let mut pages = Vec::from_iter((FRAME_TOKENS + 60..FRAME_TOKENS + 300).map(search));
        pages.dedup();
        assert_eq!(pages, [(1, 0), (1, 1), (2, 0), (2, 1), (2, 2)]);
    }
}
