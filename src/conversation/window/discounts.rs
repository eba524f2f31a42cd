//! The messages that cost a selection less than their stored counts: pinned ones, which are paid for already,
//! and those whose tool results a cut has cleared.

use super::Shortened;
use super::oversized::{PART_TOKENS_MIN, is_result};
use super::pinned::Pinned;
use crate::messages::message::{MessageMeta, StoredPart};

/// Smaller results stay whole, since clearing them would save too little.
const CLEARED_ABOVE: u32 = 2 * PART_TOKENS_MIN;

#[derive(Clone, Copy)]
pub(super) struct Discounts<'a> {
    pub(super) pinned: &'a Pinned,
    /// Before this seq, large results keep only their first and last words.
    pub(super) cleared_before: u64,
}

impl Discounts<'_> {
    #[inline]
    pub(super) fn tokens(&self, seq: u64, meta: &MessageMeta) -> u32 {
        if self.pinned.contains(seq) {
            0
        } else if seq < self.cleared_before {
            meta.token_count.saturating_sub(saved_by_clearing(meta))
        } else {
            meta.token_count
        }
    }

    /// The tokens that clearing saves in one part of the message at `seq`.
    pub(super) fn saved(&self, seq: u64, part: &StoredPart) -> u32 {
        if seq < self.cleared_before && !self.pinned.contains(seq) { saved_of(part) } else { 0 }
    }

    /// The cleared results of the message at `seq`.
    pub(super) fn cleared(&self, seq: u64, meta: &MessageMeta) -> impl Iterator<Item = Shortened> {
        let parts = (0..).zip(meta.parts.listed().unwrap_or_default());
        let cleared = parts.filter(move |(_, stored)| self.saved(seq, stored) > 0);
        cleared.filter_map(move |(part, stored)| Shortened::cleared(seq, part, stored.tokens))
    }
}

impl Shortened {
    /// A result of `whole` tokens once it is cleared. `None` if it stays whole.
    pub fn cleared(seq: u64, part: u32, whole: u32) -> Option<Shortened> {
        (whole > CLEARED_ABOVE).then_some(Shortened { seq, part, tokens: PART_TOKENS_MIN, whole })
    }
}

pub(super) fn saved_by_clearing(meta: &MessageMeta) -> u32 {
    meta.parts.listed().unwrap_or_default().iter().map(saved_of).fold(0, u32::saturating_add)
}

/// The tokens that clearing would save in a part.
fn saved_of(part: &StoredPart) -> u32 {
    if part.tokens > CLEARED_ABOVE && is_result(part) { part.tokens - PART_TOKENS_MIN } else { 0 }
}
