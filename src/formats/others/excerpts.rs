//! Writes the text that a model reads in place of a reference.
//!
//! ```text
//! Excerpts of the user's other chats:
//!
//! [Chat of Tue 2026-10-06 09:30 UTC, at=458567424000017.4.208]
//! [user] My passport expires in May.
//! [assistant] …so renew it before you apply for the visa.
//! ```
//!
//! Earlier requests contain this text, so changing its format invalidates their prompt caches and signed
//! reasoning. When a hit becomes unavailable, the text grows by no more than the lines that report the loss.

use std::fmt::Write;

use jiff::Timestamp;

use super::page::Place;
use super::reference::Hit;
use super::said::Quote;
use crate::recall::DATE;

const HEADING: &str = "Excerpts of the user's other chats:";
const GONE: &str = "[no longer available]";
const UNREACHABLE: &str = "[not available at the moment]";
/// The tokens reserved for the [`GONE`] and [`UNREACHABLE`] lines.
pub(super) const LOSS_TOKENS: u64 = 16;
/// Hits of a chat share a heading while their seqs and times are at most this far apart.
const SEQ_GAP_MAX: u64 = 4;
const TIME_GAP_MS_MAX: u64 = 3_600_000;
/// The `at` position in a heading points to the start of the message, unless the hit is at least this many
/// bytes into the message.
const FAR_BYTES: usize = 2_000;

/// The result of looking up a hit in its chat.
#[derive(Clone, Debug)]
pub enum Source {
    Found(Quote),
    Gone,
    Unreachable,
}

/// The excerpts for `hits`, with one of `sources` for each. The chat with the best hit comes first, and its
/// hits are in the order in which they were said. Without hits, the text only says why there are none.
pub fn excerpts(hits: &[Hit], sources: &[Source]) -> String {
    let mut ordered = Vec::from_iter(hits.iter().zip(sources));
    ordered.sort_by_cached_key(|(hit, _)| {
        (hits.iter().position(|best| best.chat == hit.chat), hit.seq, hit.bytes.start)
    });
    let mut text = String::new();
    let is_near = |(one, _): &(&Hit, _), (next, _): &(&Hit, _)| {
        one.chat == next.chat && next.seq - one.seq <= SEQ_GAP_MAX
    };
    for neighbours in ordered.chunk_by(is_near) {
        write_neighbours(&mut text, neighbours);
    }
    let mut lines = if text.is_empty() { Vec::new() } else { vec![format!("{HEADING}{text}")] };
    lines.extend(sources.iter().any(|it| matches!(it, Source::Gone)).then(|| GONE.into()));
    lines.extend(sources.iter().any(|it| matches!(it, Source::Unreachable)).then(|| UNREACHABLE.into()));
    lines.join("\n\n")
}

fn write_neighbours(text: &mut String, neighbours: &[(&Hit, &Source)]) {
    let found = neighbours.iter().filter_map(|(hit, source)| match source {
        Source::Found(quote) => Some((*hit, quote)),
        Source::Gone | Source::Unreachable => None,
    });
    let found = Vec::from_iter(found);
    let continues = |(one, _): &(&Hit, _), (next, _): &(&Hit, _)| {
        one.seq == next.seq && one.bytes.end == next.bytes.start
    };
    let mut headed_at = None;
    for passage in found.chunk_by(continues) {
        let ((hit, first), (_, last)) = (passage[0], passage[passage.len() - 1]);
        if headed_at.is_none_or(|at| first.written_at_ms.abs_diff(at) > TIME_GAP_MS_MAX) {
            headed_at = Some(first.written_at_ms);
            let date = Timestamp::from_millisecond(first.written_at_ms).unwrap_or_default().strftime(DATE);
            let byte = if hit.bytes.start < FAR_BYTES { 0 } else { hit.bytes.start };
            _ = write!(text, "\n\n[Chat of {date}, at={}]", Place::new(hit.chat, hit.seq, hit.check, byte));
        }
        let speaker = if first.is_user { "user" } else { "assistant" };
        let before = if hit.bytes.start > 0 { "…" } else { "" };
        let after = if last.has_more { "…" } else { "" };
        let said = String::from_iter(passage.iter().map(|(_, quote)| &*quote.text));
        // Only labels begin a line with a bracket, so no message can pose as another speaker's.
        let said = said.trim().replace("\n[", "\n [").replace("\r[", "\r [");
        _ = write!(text, "\n[{speaker}] {before}{said}{after}");
    }
}
