//! Makes room in a manifest whose window has left out many reasoning items.
//!
//! In OpenAI Responses, reasoning is a message of its own, so each omitted item takes two stretches. These
//! stretches are *folded* into the sent ones, and only a digest of their positions remains. To unfold them,
//! the reader searches the log for messages that contain only reasoning. If their positions have another
//! digest, the fate of the stretches is unknown.

use super::Reason;
use super::manifest::{Fate, Manifest, Reductions, Stretch, check};
use super::prefix::Digest;
use crate::messages::kinds::{is_reasoning, is_silent};
use crate::messages::message::{MessageMeta, StoredPart};
use crate::record::history::Log;
use crate::record::runs::HistoryError;

const SKIPPED: Fate = Fate::LeftOut(Reason::MessageSkipped);
/// Maximum number of ranges that folded stretches may stand for.
const RANGES_MAX: usize = 1 << 16;

/// A digest of where skipped and sent messages alternate. Replies store it, so it must never change.
#[derive(Default)]
struct Positions {
    digest: Digest,
    is_skipped: bool,
}

impl Positions {
    fn add(&mut self, seq: u64, is_skipped: bool) {
        if std::mem::replace(&mut self.is_skipped, is_skipped) != is_skipped {
            self.digest.add(seq);
        }
    }

    fn finish(self) -> u32 {
        check(self.digest, 0)
    }
}

/// Folds these stretches, of which the first begins at `seq`. Also returns the digest.
pub fn folded(stretches: &[Stretch], mut seq: u64) -> (Vec<Stretch>, u32) {
    let mut positions = Positions::default();
    let mut folded = Manifest::default();
    let mut reductions = Reductions::NONE;
    for &Stretch { len, mut fate } in stretches {
        if let Fate::Sent(own) = fate {
            reductions = own;
        }
        if matches!(fate, Fate::Sent(_) | SKIPPED) {
            positions.add(seq, fate == SKIPPED);
            fate = Fate::Sent(reductions.with(Reductions::FOLDED));
        }
        folded.push(len, fate);
        seq += len;
    }
    (folded.stretches, positions.finish())
}

/// Splits folded ranges back into sent and skipped ranges. `ranges` must be in order and without gaps.
pub(super) fn unfolded(
    ranges: Vec<(u64, u64, Fate)>,
    digest: Option<u32>,
    log: Log<'_>,
) -> Result<Vec<(u64, u64, Fate)>, HistoryError> {
    let (folded, mut ranges): (Vec<_>, Vec<_>) = ranges.into_iter().partition(|(.., fate)| fate.is_folded());
    let mut positions = Positions::default();
    let mut divided = Vec::<(u64, u64, Fate)>::new();
    for &(from_seq, to_seq, fate) in &folded {
        let Fate::Sent(Reductions(bits)) = fate else { continue };
        let visit = |seq, meta: &MessageMeta| {
            let is_skipped = has_only_reasoning(meta);
            positions.add(seq, is_skipped);
            let fate =
                if is_skipped { SKIPPED } else { Fate::Sent(Reductions(bits & !Reductions::FOLDED.0)) };
            if let Some(last) = divided.last_mut().filter(|last| last.1 + 1 == seq && last.2 == fate) {
                last.1 = seq;
            } else if divided.len() < RANGES_MAX {
                divided.push((seq, seq, fate));
            }
        };
        match log.events().walk(from_seq..=to_seq, |_| false, visit) {
            Err(HistoryError::NotCopied) => {}
            walked => walked?,
        }
    }
    let events = |ranges: &[(u64, u64, Fate)]| ranges.iter().map(|(from, to, _)| to + 1 - from).sum::<u64>();
    if Some(positions.finish()) == digest && events(&divided) == events(&folded) {
        ranges.extend(divided);
    } else {
        ranges.extend(folded.into_iter().map(|(from_seq, to_seq, _)| (from_seq, to_seq, Fate::Unknown)));
    }
    Ok(ranges)
}

/// Whether a message has only reasoning and parts that no model is shown. So this is also true of a note.
fn has_only_reasoning(meta: &MessageMeta) -> bool {
    let is_unread = |part: &StoredPart| is_reasoning(&part.kind) || is_silent(&part.kind);
    meta.parts.listed().is_some_and(|parts| parts.iter().all(is_unread))
}
