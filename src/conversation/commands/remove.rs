//! Removes events from the transcript without separating a tool call from its results.

use super::apply::{ChangeTo, Effects};
use crate::messages::message::RoleKind;
use crate::messages::pairing::PAIR_REACH;
use crate::messages::side::user_speaks;
use crate::record::rejection::{Rejection, Stopped};
use crate::record::runs::{CompactRange, Summary};
use crate::record::state::Counted;

/// Most scans for calls and results that widen the range. Real rounds need two or three.
const SCANS_MAX: usize = 8;

impl ChangeTo<'_> {
    /// An empty compaction of the smallest range that has these events, and only whole rounds. Rejects if
    /// that would take along what the user said.
    pub(crate) fn remove_rounds(&mut self, from_seq: u64, to_seq: u64) -> Result<Effects, Stopped> {
        self.may_write(None)?;
        self.has_event(from_seq)?;
        self.has_event(to_seq)?;
        let transcript = self.log().transcript()?;
        let mut events = self.log().events();
        let invalid = |message| Err(Rejection::InvalidRange { message, covering: None }.into());
        let mut range = (from_seq, to_seq);
        let mut scanned = (0, 0);
        for _ in 0..SCANS_MAX {
            if range == scanned {
                break;
            }
            scanned = range;
            for seq in transcript.after(range.0 - 1) {
                if seq > range.1 + PAIR_REACH {
                    break;
                }
                for call in events.get(seq)?.calls_of_results(seq).filter(|call| transcript.contains(*call)) {
                    if [call, seq].iter().any(|it| (range.0..=range.1).contains(it)) {
                        range = (range.0.min(call), range.1.max(seq));
                    }
                }
            }
        }
        let (from, to) = range;
        if range != scanned {
            return invalid(format!("the rounds from {from} to {to} overlap with further ones"));
        }
        let removed = transcript.after(range.0 - 1).take_while(|seq| *seq <= range.1);
        for seq in removed.filter(|seq| !(from_seq..=to_seq).contains(seq)) {
            let meta = events.get(seq)?;
            if meta.parts.listed().map_or(meta.role == RoleKind::User, |parts| user_speaks(meta.role, parts))
            {
                return invalid(format!(
                    "the round from {from} to {to} has words of the user in event {seq}"
                ));
            }
        }
        let is_cut = |it: &&Summary| {
            !it.is_rewound()
                && it.from_seq <= to
                && from <= it.to_seq
                && (it.from_seq < from || to < it.to_seq)
        };
        if let Some(&Summary { from_seq, to_seq, .. }) = self.conversation.summaries.iter().find(is_cut) {
            let message = format!(
                "the summary of {from_seq} to {to_seq} may repeat the message: edit the message first, which ends \
                 that summary, or remove the whole range"
            );
            return Err(Rejection::InvalidRange { message, covering: Some((from_seq, to_seq)) }.into());
        }
        let range = CompactRange { from: Some(from), to: Some(to) };
        self.compact(range, &[], None, None, Counted::Summaries)
    }
}
