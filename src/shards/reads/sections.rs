//! Finds the sections of the caller's last response in the plan of a new window, so that their messages are
//! not read again. `api/windows/mod.rs` has a worked example.
//!
//! A section is recognised by a fingerprint of what the plan says about its messages, not by a version. So
//! redactions, rewinds and edits by the policy need no code to invalidate it. It includes where the bodies
//! are in the journal, so a section is only reused while the same replica serves the reads.

use std::ops::Range;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::conversation::{Edit, Location, PlannedMessage};
use crate::formats::request::{Gap, Section};
use crate::shards::{Reused, SectionKey, Window};

/// A digest of everything that a message of a window is made from. `None` for the messages of a summary,
/// which share one seq.
#[inline]
pub(super) fn fingerprint(message: &PlannedMessage) -> Option<u64> {
    let PlannedMessage { seq, to_seq, location, token_count, inserted_at_ms, ref edit } = *message;
    let [address, body] = words(location);
    // xxh3 takes up to 32 bytes in one step, and the fifth word as its seed.
    let bytes = [seq.to_le_bytes(), inserted_at_ms.to_le_bytes(), address.to_le_bytes(), body.to_le_bytes()];
    let mut digest = xxh3_64_with_seed(bytes.as_flattened(), token_count.into());
    if let Edit::Parts { parts, calls } = edit {
        let calls = calls.iter().flat_map(|call| words(call.location).into_iter().chain([call.part.into()]));
        for word in parts.iter().map(|part| *part as u64).chain(calls) {
            digest = xxh3_64_with_seed(&word.to_le_bytes(), digest);
        }
    }
    to_seq.is_none().then_some(digest)
}

fn words(Location { segment, offset, len, crc }: Location) -> [u64; 2] {
    [u64::from(segment) << 32 | u64::from(offset), u64::from(len) << 32 | u64::from(crc)]
}

/// The fingerprint of a section. `None` if one of its messages has none.
fn sum(mut fingerprints: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    fingerprints.try_fold(0_u64, |sum, fingerprint| Some(sum.wrapping_add(fingerprint?)))
}

/// Removes the messages of each unchanged section from a plan's `messages`, and returns the gaps that this
/// leaves. The first and the last message always stay, because a gap must lie between two messages.
pub(super) fn leave_gaps(
    messages: &mut Vec<PlannedMessage>,
    sections: &[SectionKey],
    fingerprint: impl Fn(&PlannedMessage) -> Option<u64>,
) -> Vec<Reused> {
    let mut gaps = Vec::with_capacity(sections.len());
    // Compacts the list in place: `..kept` holds the messages that stay, and `next..` is not yet visited.
    let mut kept = 0;
    let mut next = 0;
    let mut keep = |messages: &mut [PlannedMessage], range: Range<usize>| {
        for position in range {
            messages.swap(kept, position);
            kept += 1;
        }
        kept
    };
    for (position, section) in sections.iter().enumerate() {
        let start = next + messages[next..].partition_point(|message| message.seq < section.first_seq);
        let end = start.saturating_add(section.message_count);
        let is_inside = 0 < start && end < messages.len();
        if is_inside && sum(messages[start..end].iter().map(&fingerprint)) == Some(section.fingerprint) {
            let before = keep(messages, next..start);
            gaps.push(Reused { before, section: position });
            next = end;
        }
    }
    if !gaps.is_empty() {
        let rest = next..messages.len();
        let kept = keep(messages, rest);
        messages.truncate(kept);
    }
    gaps
}

impl Window {
    /// Returns a gap for each of the caller's `sections` that the window reuses. `None` if the window refers
    /// to a section that is not in `sections`.
    pub fn gaps(&self, sections: &[Arc<Section>]) -> Option<Vec<Gap>> {
        let gap = |reused: &Reused| {
            Some(Gap { before: reused.before, section: sections.get(reused.section)?.clone() })
        };
        self.reused.iter().map(gap).collect()
    }

    /// Keeps the messages at these positions out of reusable sections, so that later reads fetch them again.
    pub fn keep_out_of_sections(&mut self, positions: &[usize]) {
        for at in positions {
            if let Some(fingerprint) = self.fingerprints.get_mut(*at) {
                *fingerprint = None;
            }
        }
    }

    /// The section of the messages at these positions, still without its JSON. `None` if there are no such
    /// messages, or a later read could not recognise them.
    pub fn section(&self, positions: Range<usize>) -> Option<Section> {
        let fingerprint = sum(self.fingerprints.get(positions.clone())?.iter().copied())?;
        let messages = &self.messages[positions];
        Some(Section {
            first_seq: messages.first()?.seq,
            last_seq: messages.last()?.seq,
            message_count: messages.len(),
            body_bytes: messages.iter().map(|message| message.body.len() as u64).sum(),
            fingerprint,
            ..Section::default()
        })
    }
}
