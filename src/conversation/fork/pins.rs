//! Pins say which forks still copy from a conversation.
//!
//! A pin begins before its fork is created, and ends when the fork has everything or is erased. Until then
//! the conversation stays, also if it is erased: it is *hidden*, so that only its forks still see it.
//!
//! Source and fork often belong to different groups, and to different nodes. If one of them is erased, only
//! the nodes of its own group wipe their files. So the other group never has its id. It knows the group and
//! the number of the pin instead, by which that group finds the conversation (see `due`).

use crate::commands::apply::{Applying, ChangeTo, Effects, Stopped};
use crate::commands::command::{Action, Command};
use crate::commands::outcome::{Outcome, Rejection};
use crate::encoding::codec::{CodecError, Reader, Writer};
use crate::fork::{ForkSource, SourceRef, Uncopied};
use crate::replies::state::Replies;
use crate::retention::erasure::{self, Erasure, Hidden};
use crate::{Conversation, ConversationId};

/// Most forks that copy from one conversation at the same time.
pub const MAX_PINS: usize = 64;

/// Says that a fork still copies from a conversation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ForkPin {
    pub fork: ForkRef,
    /// The last event that is copied.
    pub at_seq: u64,
    /// The Raft index of the entry that began the pin. If the fork is known by its id, the time in ms. Each
    /// request for a fork has a pin of its own, so none ends that of another.
    pub number: u64,
}

/// What a source knows its fork by.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ForkRef {
    /// Its id. No longer proposed, but found in data that nodes of protocol 4 wrote.
    Id(ConversationId),
    /// The group that the fork is in, or will be in.
    In(u16),
}

impl ForkRef {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        match self {
            ForkRef::Id(id) => out.bytes(id.as_str().as_bytes()),
            ForkRef::In(group) => {
                out.bytes(b"");
                out.raw(&group.to_le_bytes());
            }
        }
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<ForkRef, CodecError> {
        Ok(match input.id_unless_empty()? {
            Some(id) => ForkRef::Id(id),
            None => ForkRef::In(input.fixed_u16()?),
        })
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            ForkRef::Id(id) => id.as_str().len(),
            ForkRef::In(_) => 0,
        }
    }
}

impl ForkPin {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        self.fork.write_to(out);
        out.varint(self.at_seq);
        out.varint(self.number);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<ForkPin, CodecError> {
        Ok(ForkPin { fork: ForkRef::read_from(input)?, at_seq: input.varint()?, number: input.varint()? })
    }
}

impl Conversation {
    /// The forks that still copy from this conversation.
    pub fn pins(&self) -> &[ForkPin] {
        &self.generation.pins
    }

    /// What the fork of a pin knows this conversation by, whose id and group are given.
    pub fn source_of(&self, pin: &ForkPin, id: &ConversationId, group: u16) -> ForkSource {
        let reference = match pin.fork {
            ForkRef::Id(_) => SourceRef::Id { id: id.clone(), first_version: self.first_version() },
            ForkRef::In(_) => SourceRef::Pin { group, first_pin: self.generation.first_pin, pin: pin.number },
        };
        ForkSource { reference, at_seq: pin.at_seq }
    }

    /// Whether it is erased, and only stays for the forks that copy from it.
    pub fn is_hidden(&self) -> bool {
        self.generation.hidden.is_some()
    }

    /// The Raft index of the entry that has erased it, if it is hidden.
    pub fn hidden_by(&self) -> Option<u64> {
        self.generation.hidden.map(|hidden| hidden.index)
    }
}

impl ChangeTo<'_> {
    /// Pins the events up to `at_seq` for a fork.
    pub(crate) fn pin(&mut self, fork: &ForkRef, at_seq: u64) -> Result<Effects, Stopped> {
        let conversation = &mut *self.conversation;
        let last_seq = conversation.last_seq;
        if at_seq > last_seq {
            let message = format!("at_seq {at_seq} is beyond the last seq, {last_seq}");
            return Err(Rejection::InvalidRange { message, covering: None }.into());
        }
        let pins = &mut conversation.generation.pins;
        if pins.len() >= MAX_PINS {
            return Err(Rejection::TooManyPins.into());
        }
        let index = self.entry.index;
        let number = match fork {
            ForkRef::Id(_) => self.entry.command.now_ms,
            ForkRef::In(_) => index,
        };
        let mut pin = ForkPin { fork: fork.clone(), at_seq, number };
        let at = loop {
            match pins.binary_search(&pin) {
                Ok(_) => pin.number += 1,
                Err(at) => break at,
            }
        };
        let number = pin.number;
        pins.insert(at, pin);
        if matches!(fork, ForkRef::In(_)) && conversation.generation.first_pin == 0 {
            conversation.generation.first_pin = index;
        }
        conversation.changed_index = index;
        let outcome = Outcome::Pinned {
            version: conversation.version(),
            number,
            first_pin: conversation.generation.first_pin,
        };
        Ok(Effects { changed: true, ..Effects::of(outcome) })
    }

    /// Ends a pin. Changes nothing if it has ended already.
    pub(crate) fn unpin(&mut self, pin: &ForkPin) -> Effects {
        let pins = &mut self.conversation.generation.pins;
        let before = pins.len();
        pins.retain(|other| other != pin);
        let (left, changed) = (pins.len() as u32, pins.len() < before);
        if changed {
            self.conversation.changed_index = self.entry.index;
        }
        Effects { changed, ..Effects::of(Outcome::Unpinned { left }) }
    }
}

/// Applies what is different for a conversation that is erased while forks copy from it, or while it is
/// copied itself. Returns `None` if the command is applied as to any other conversation.
///
/// - The erasure only hides the conversation.
/// - In between, it exists only for its forks and its source. Its id is not free yet.
/// - It is removed when its last fork has everything. If it is itself a fork, its source has to learn first
///   that it needs nothing more.
pub(crate) fn stay_while_copied(
    conversation: &mut Conversation,
    entry: &Applying<'_>,
) -> Result<Option<Effects>, Stopped> {
    let Command { now_ms, guard, action, .. } = entry.command;
    let is_fork = conversation.copied_from().is_some();
    let Some(hidden) = conversation.generation.hidden else {
        let is_erased =
            matches!(action, Action::Erase | Action::Expire) && guard.check(Some(&*conversation)).is_ok();
        if !is_erased || !is_fork && conversation.pins().is_empty() {
            return Ok(None);
        }
        let effects = erasure::erase(Some(&mut *conversation), entry)?;
        conversation.generation.hidden = Some(Hidden { index: entry.index, at_ms: *now_ms });
        // Forks copy only events.
        conversation.replies = Replies::default();
        conversation.changed_index = entry.index;
        return Ok(Some(Effects { hidden: effects.erased, erased: None, ..effects }));
    };
    let last_outcome = match (action, conversation.pins()) {
        (Action::Unpin(pin), [last]) if last == pin && !is_fork => Some(Outcome::Unpinned { left: 0 }),
        (Action::Fill(fill), []) if conversation.is_fork_of(&fill.source) => {
            Some(Outcome::Filled(Uncopied::NOTHING))
        }
        _ => None,
    };
    if let Some(outcome) = last_outcome {
        let effects = erasure::erase(Some(conversation), entry)?;
        // The outcome of `Erase` has named the entry that hid the conversation.
        let of_request = |erasure| Erasure { index: hidden.index, at_ms: hidden.at_ms, ..erasure };
        return Ok(Some(Effects { erased: effects.erased.map(of_request), outcome, ..effects }));
    }
    let rejection = match action {
        Action::Unpin(_) => return Ok(None),
        // Its own forks need all of it. Once it is complete, a `Fill` is meant for a new fork by the same id.
        Action::Fill(_) if is_fork => return Ok(None),
        Action::Erase => return Ok(Some(Effects::of(Outcome::Erased { index: hidden.index }))),
        Action::Put(_) | Action::Restore(_) | Action::Fork(_) => Rejection::BeingCopied,
        Action::Write(write) if write.create.is_some() => Rejection::BeingCopied,
        _ => Rejection::NotFound,
    };
    guard.check(None)?;
    Err(rejection.into())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::testing::{Harness, append, put, text};
    use crate::{IMMEDIATELY, fork_lookup_key, source_lookup_key};

    fn id(name: &str) -> ConversationId {
        ConversationId::parse(name).unwrap()
    }

    fn pin(real: &mut Harness, fork: &str, at_seq: u64) -> Outcome {
        real.apply(Action::Pin { fork: ForkRef::Id(id(fork)), at_seq })
    }

    /// A conversation with three events, pinned by these forks.
    fn pinned_by(forks: &[&str]) -> Harness {
        let mut real = Harness::new();
        real.apply(put());
        real.apply(append((0..3).map(text).collect()));
        for fork in forks {
            let number = real.now_ms;
            assert_eq!(pin(&mut real, fork, 2), Outcome::Pinned { version: 3, number, first_pin: 0 });
        }
        real
    }

    #[test]
    fn no_pin_ends_another_one() {
        let mut real = pinned_by(&["b", "a"]);
        assert!(real.current().due_times().contains(&IMMEDIATELY));
        let number = real.now_ms + 1;
        assert_eq!(pin(&mut real, "a", 2), Outcome::Pinned { version: 3, number, first_pin: 0 });
        let pins = real.current().pins().to_vec();
        let forks: Vec<_> = pins.iter().map(|pin| pin.fork.clone()).collect();
        assert_eq!(forks, ["a", "a", "b"].map(|fork| ForkRef::Id(id(fork))));
        assert_eq!(real.apply(Action::Unpin(pins[0].clone())), Outcome::Unpinned { left: 2 });
        assert_eq!(real.apply(Action::Unpin(pins[0].clone())), Outcome::Unpinned { left: 2 });
        assert_eq!(real.current().pins(), &pins[1..]);
        assert_eq!(real.apply(Action::Unpin(pins[2].clone())), Outcome::Unpinned { left: 1 });
        assert_eq!(real.apply(Action::Unpin(pins[1].clone())), Outcome::Unpinned { left: 0 });
        assert!(real.current().due_times().is_empty());
        assert_eq!(real.current().version(), 3, "pins are no part of the history");
    }

    #[test]
    fn source_and_fork_are_found_by_their_pin() {
        let mut real = pinned_by(&[]);
        let pin = |real: &mut Harness| {
            let outcome = real.apply(Action::Pin { fork: ForkRef::In(7), at_seq: 2 });
            let Outcome::Pinned { version: 3, number, first_pin } = outcome else { panic!("{outcome:?}") };
            assert_eq!(number, real.index);
            (number, first_pin)
        };
        let (first, _) = pin(&mut real);
        let (second, first_pin) = pin(&mut real);
        assert_eq!(first_pin, first);
        let expected = [IMMEDIATELY, source_lookup_key(first), source_lookup_key(second)];
        assert_eq!(real.current().due_times(), BTreeSet::from(expected));
        for pin in real.current().pins().to_vec() {
            let source = real.current().source_of(&pin, &real.id, 3);
            let reference = SourceRef::Pin { group: 3, first_pin, pin: pin.number };
            assert_eq!(source, ForkSource { reference, at_seq: 2 });
            real.apply(Action::Unpin(pin));
        }
        assert!(real.current().due_times().is_empty());
        assert_eq!(pin(&mut real).1, first, "it is still the same generation");
        assert!(fork_lookup_key(0, second) > source_lookup_key(second));
    }

    #[test]
    fn only_so_much_is_pinned() {
        let mut real = pinned_by(&[]);
        let beyond = pin(&mut real, "a", 4);
        assert!(matches!(beyond, Outcome::Rejected(Rejection::InvalidRange { .. })), "{beyond:?}");
        for n in 0..MAX_PINS {
            assert!(matches!(pin(&mut real, &format!("fork-{n}"), 3), Outcome::Pinned { .. }));
        }
        assert_eq!(pin(&mut real, "one-more", 3), Outcome::Rejected(Rejection::TooManyPins));
    }

    #[test]
    fn an_erased_conversation_stays_for_its_forks_alone() {
        let mut real = pinned_by(&["a", "b"]);
        let pins = real.current().pins().to_vec();
        let index = real.index + 1;
        assert_eq!(real.apply(Action::Erase), Outcome::Erased { index });
        assert!(real.current().is_hidden());
        assert_eq!(real.apply(Action::Erase), Outcome::Erased { index }, "it is the same erasure");
        assert_eq!(real.apply(put()), Outcome::Rejected(Rejection::BeingCopied));
        assert_eq!(real.apply(append(vec![text(1)])), Outcome::Rejected(Rejection::NotFound));
        assert_eq!(pin(&mut real, "c", 1), Outcome::Rejected(Rejection::NotFound));
        assert_eq!(real.apply(Action::Unpin(pins[0].clone())), Outcome::Unpinned { left: 1 });
        assert!(real.current().is_hidden());
        assert_eq!(real.apply(Action::Unpin(pins[1].clone())), Outcome::Unpinned { left: 0 });
        assert!(real.conversation.is_none());
        assert_eq!(real.apply(Action::Erase), Outcome::Erased { index }, "it is still the same erasure");
        let created = real.apply(put());
        assert!(matches!(created, Outcome::Settled { created: true, .. }), "{created:?}");
    }
}
