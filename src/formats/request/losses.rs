//! Finds the content of a window's messages that a request omits, for the request's
//! [`Manifest`](fastpaca_conversation::Manifest).

use fastpaca_conversation::{Fate, Reason, Reductions};

use super::arrange::{Arranged, TurnContent};
use super::read::Message;
use super::{Change, Note};
use crate::reduce::REASONING_FIELDS;

/// The seq of a message, and what became of it.
pub type Loss = (u64, Fate);

/// The messages that were read and have lost content, in order.
pub(super) fn find(notes: &[Note<'_>], messages: &[Message<'_>], arranged: &Arranged<'_>) -> Vec<Loss> {
    let mut losses = Vec::new();
    for notes in notes.chunk_by(|one, next| one.seq == next.seq) {
        let lost = notes.iter().fold(Reductions::NONE, |lost, note| lost.with(reductions(note)));
        losses.extend((lost != Reductions::NONE).then_some((notes[0].seq, Fate::Sent(lost))));
    }
    if losses.is_empty() {
        return losses;
    }
    let mut present = Vec::new();
    for turn in arranged.system.iter().chain(&arranged.turns).filter(|turn| !turn.is_empty()) {
        match &turn.content {
            TurnContent::Results(calls) => {
                present.extend(calls.iter().flat_map(|call| &call.result).map(|(at, _)| *at));
            }
            TurnContent::Text(_) | TurnContent::Pieces(_) => present.push(turn.at),
        }
    }
    let mut present = Vec::from_iter(present.into_iter().map(|at| messages[at].seq));
    present.sort_unstable();
    for (_, fate) in losses.iter_mut().filter(|(seq, _)| present.binary_search(seq).is_err()) {
        *fate = Fate::LeftOut(Reason::MessageSkipped);
    }
    losses
}

fn reductions(note: &Note<'_>) -> Reductions {
    match note.change {
        Change::ForeignField
        | Change::UnnamedField
        | Change::RejectedField
        | Change::NoLongerTheProviders
            if REASONING_FIELDS.contains(&&*note.subject) =>
        {
            Reductions::PARTS_SKIPPED
        }
        Change::UndecodableText | Change::UnsupportedMedia | Change::DisplacedMedia => {
            Reductions::FILES_REPLACED
        }
        Change::ForeignPart
        | Change::ForeignReasoning
        | Change::ForeignTool
        | Change::InterfacePart
        | Change::EmptyMessage
        | Change::Unplanned
        | Change::Unpaired
        | Change::UnsignedReasoning
        | Change::ReboundReasoning
        | Change::RepeatedResult => Reductions::PARTS_SKIPPED,
        _ => Reductions::NONE,
    }
}
