//! The messages that have joined from the [queue](super::queue), and that no reply has answered. A reply is
//! *due* while one of them is in the transcript.
//!
//! This state is updated with every version of the log. So it stays correct through rewinds, edits and
//! switches, and a restore arrives at the same state.

use super::queue::QueueChange;
use super::runs::ChangeKind;
use super::transcript::ChangedRange;
use crate::codec::{CodecError, Reader, Writer, read_list, write_list};
use crate::messages::side::Side;

/// Maximum number of forms that are kept. Beyond that, the oldest ones outside the transcript are forgotten.
const FORMS_MAX: usize = 1_024;

#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Unanswered {
    /// Oldest first.
    forms: Vec<Form>,
    /// The seq of the model's newest message. It is needed because a copy's relation is recorded only after
    /// all events of the write, which may include a reply.
    pub(crate) replied_seq: u64,
    pub(crate) phase: Phase,
}

/// One [form](super::identity) of a message.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Form {
    seq: u64,
    /// The seq with which the message has joined.
    joined_as: u64,
    is_in_transcript: bool,
}

/// The ordinals are persisted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Phase {
    #[default]
    Live = 0,
    /// The conversation is being restored. No reply is due yet, since the next piece of the restore may
    /// contain it.
    Restoring = 1,
    /// A join is being restored. The history does not record how many messages joined, so all user messages
    /// count until anything else is restored.
    RestoringJoin = 2,
}

impl Unanswered {
    pub(crate) fn is_due(&self) -> bool {
        self.phase == Phase::Live && self.forms.iter().any(|form| form.is_in_transcript)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.forms.is_empty() && self.phase != Phase::RestoringJoin
    }

    /// Adds a message that has joined as this event.
    pub(crate) fn add(&mut self, seq: u64) {
        self.push(Form { seq, joined_as: seq, is_in_transcript: true });
    }

    /// Notes a reply to the messages that are in the transcript.
    pub(crate) fn answer(&mut self) {
        self.forget(|form| form.is_in_transcript);
    }

    pub(crate) fn follow_event(&mut self, seq: u64, side: Option<Side>) {
        match side {
            None => {}
            Some(Side::User) if self.phase == Phase::RestoringJoin => self.add(seq),
            Some(Side::Assistant) => {
                self.end_join();
                self.replied_seq = seq;
                self.answer();
            }
            Some(Side::User | Side::Results | Side::System) => self.end_join(),
        }
    }

    pub(crate) fn follow_change(&mut self, change: &ChangeKind) {
        self.end_join();
        match (change.range(), change) {
            (Some(ChangedRange::Rewound((from_seq, _))), _) => {
                self.forms.iter_mut().for_each(|form| form.is_in_transcript &= form.seq < from_seq);
            }
            (Some(ChangedRange::Removed((from_seq, to_seq))), _) => {
                self.forget(|form| form.is_in_transcript && (from_seq..=to_seq).contains(&form.seq));
            }
            (_, ChangeKind::Queue(QueueChange::Answered)) => self.answer(),
            (_, ChangeKind::Redacted { seq }) => self.forms.retain(|form| form.seq != *seq),
            (_, ChangeKind::Related(relation)) if relation.repeats() => {
                let named = relation.of_seq..=relation.last_named();
                for old in self.forms.clone().into_iter().filter(|form| named.contains(&form.seq)) {
                    let seq = relation.from_seq + (old.seq - relation.of_seq);
                    self.push(Form { seq, is_in_transcript: true, ..old });
                }
                let replied_seq = self.replied_seq;
                self.forget(|form| form.is_in_transcript && form.seq < replied_seq);
            }
            _ => {}
        }
    }

    fn end_join(&mut self) {
        if self.phase == Phase::RestoringJoin {
            self.phase = Phase::Restoring;
        }
    }

    fn push(&mut self, form: Form) {
        if self.forms.len() >= FORMS_MAX {
            self.forms.remove(self.forms.iter().position(|old| !old.is_in_transcript).unwrap_or(0));
        }
        self.forms.push(form);
    }

    /// Forgets all forms of each message that has a form for which `is_meant` is true.
    fn forget(&mut self, is_meant: impl Fn(&Form) -> bool) {
        let messages =
            Vec::from_iter(self.forms.iter().filter(|form| is_meant(form)).map(|form| form.joined_as));
        self.forms.retain(|form| !messages.contains(&form.joined_as));
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of_val(&self.forms[..])
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        write_list(out, &self.forms, |out, form| {
            out.varint(form.seq);
            out.varint(form.joined_as);
            out.flag(form.is_in_transcript);
        });
        out.varint(self.replied_seq);
        out.u8(self.phase as u8);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Unanswered, CodecError> {
        let forms = read_list(input, |input| {
            Ok(Form { seq: input.varint()?, joined_as: input.varint()?, is_in_transcript: input.flag()? })
        })?;
        let replied_seq = input.varint()?;
        let ordinal = input.u8()?;
        let unknown = CodecError::UnknownOrdinal { what: "phase of a queue", value: ordinal.into() };
        let phases = [Phase::Live, Phase::Restoring, Phase::RestoringJoin];
        Ok(Unanswered { forms, replied_seq, phase: *phases.get(usize::from(ordinal)).ok_or(unknown)? })
    }
}
