//! Recognises the messages that a caller still has from an earlier window, so that they are not read again.
//!
//! They are recognised by what the plan says about them, not by versions. So whatever changes a message, such
//! as a redaction or another edit by the policy, is noticed without being named here.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::conversation::{Edit, Location, PlannedMessage};
use crate::shards::{Skipped, Stretch, Window};

/// A digest of everything that a message of a window is made from. `None` for the messages of a summary,
/// which share one seq.
#[inline]
pub(super) fn fingerprint(message: &PlannedMessage) -> Option<u64> {
    let PlannedMessage { seq, to_seq, location, token_count, inserted_at_ms, ref edit } = *message;
    let [place, body] = words(location);
    // xxh3 takes up to 32 bytes in one step, and the fifth word as its seed.
    let bytes = [seq.to_le_bytes(), inserted_at_ms.to_le_bytes(), place.to_le_bytes(), body.to_le_bytes()];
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

fn sum(mut fingerprints: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    fingerprints.try_fold(0_u64, |sum, fingerprint| Some(sum.wrapping_add(fingerprint?)))
}

/// Removes the known stretches from the messages of a plan, and returns where they were. The first and
/// the last message stay.
pub(super) fn skip_known(
    messages: &mut Vec<PlannedMessage>,
    known: &[Stretch],
    fingerprint: impl Fn(&PlannedMessage) -> Option<u64>,
) -> Vec<Skipped> {
    let mut skipped = Vec::with_capacity(known.len());
    // The messages before `next` are dealt with. Those of them that stay are moved before `kept`.
    let (mut kept, mut next) = (0, 0);
    let mut keep = |messages: &mut [PlannedMessage], range: Range<usize>| {
        for position in range {
            messages.swap(kept, position);
            kept += 1;
        }
        kept
    };
    for (index, stretch) in known.iter().enumerate() {
        let start = next + messages[next..].partition_point(|message| message.seq < stretch.first_seq);
        let end = start + stretch.messages;
        let is_inside = 0 < start && end < messages.len();
        if is_inside && sum(messages[start..end].iter().map(&fingerprint)) == Some(stretch.fingerprint) {
            skipped.push(Skipped { before: keep(messages, next..start), known: index });
            next = end;
        }
    }
    if !skipped.is_empty() {
        let rest = next..messages.len();
        let kept = keep(messages, rest);
        messages.truncate(kept);
    }
    skipped
}

impl Window {
    /// What a later read knows these messages by. `None` if it could not recognise them.
    pub fn stretch(&self, positions: Range<usize>) -> Option<Stretch> {
        let fingerprint = sum(self.fingerprints.get(positions.clone())?.iter().copied())?;
        let messages = &self.messages[positions];
        let body_bytes = messages.iter().map(|message| message.body.len() as u64).sum();
        Some(Stretch { first_seq: messages.first()?.seq, messages: messages.len(), body_bytes, fingerprint })
    }
}
