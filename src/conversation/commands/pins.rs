//! Begins and ends [fork pins](crate::record::pins), and keeps an erased conversation while it has one.

use super::apply::{Applying, ChangeTo, Effects};
use super::command::{Action, Command};
use super::erase;
use super::outcome::Outcome;
use crate::Conversation;
use crate::record::generation::Hidden;
use crate::record::origin::Uncopied;
use crate::record::pins::{ForkPin, ForkRef, MAX_PINS};
use crate::record::rejection::{Rejection, Stopped};
use crate::replies::state::Replies;
use crate::retention::erasure::Erasure;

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
        let left = pins.len() as u32;
        let changed = pins.len() < before;
        if changed {
            self.conversation.changed_index = self.entry.index;
        }
        Effects { changed, ..Effects::of(Outcome::Unpinned { left }) }
    }
}

/// Handles the erasure of a conversation that forks still copy from, or that is itself a fork which is still
/// copying. Returns `None` if the command is to be applied as usual.
///
/// - The erasure only hides the conversation.
/// - While hidden, the conversation exists only for its forks and its source. Its id is not free yet.
/// - The conversation is removed when its last fork has copied everything. If it is itself a fork, its pin on
///   the source must end first.
pub(crate) fn stay_while_copied(
    conversation: &mut Conversation,
    entry: &Applying<'_>,
) -> Result<Option<Effects>, Stopped> {
    let Command { now_ms, action, .. } = entry.command;
    let is_fork = conversation.copied_from().is_some();
    let Some(hidden) = conversation.generation.hidden else {
        let is_erased = matches!(action, Action::Erase | Action::Expire)
            && entry.check_guard(Some(&*conversation)).is_ok();
        if !is_erased || !is_fork && conversation.pins().is_empty() {
            return Ok(None);
        }
        let effects = erase::erase(Some(&mut *conversation), entry)?;
        conversation.generation.hidden = Some(Hidden { index: entry.index, at_ms: *now_ms });
        // Forks copy only events.
        conversation.checkpoints = None;
        conversation.replies = Replies::default();
        conversation.queue = None;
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
        let effects = erase::erase(Some(conversation), entry)?;
        // Keep the index and time of the entry that hid the conversation, because the outcome of `Erase`
        // reported that index.
        let of_request = |erasure| Erasure { index: hidden.index, at_ms: hidden.at_ms, ..erasure };
        return Ok(Some(Effects { erased: effects.erased.map(of_request), outcome, ..effects }));
    }
    let rejection = match action {
        Action::Unpin(_) => return Ok(None),
        // A hidden fork keeps copying, because its own forks need all of it. Once it is complete, a `Fill` is
        // meant for a new fork with the same id.
        Action::Fill(_) if is_fork => return Ok(None),
        Action::Erase => return Ok(Some(Effects::of(Outcome::Erased { index: hidden.index }))),
        _ if action.contents().creates => Rejection::BeingCopied,
        _ => Rejection::NotFound,
    };
    entry.check_guard(None)?;
    Err(rejection.into())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::testing::{Harness, append, put, text};
    use crate::{ConversationId, Due, ForkSource, SourceRef};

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
        assert!(real.current().due().contains(&Due::Pinned));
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
        assert!(real.current().due().is_empty());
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
        let expected = [Due::Pinned, Due::Source { pin: first }, Due::Source { pin: second }];
        assert_eq!(real.current().due(), BTreeSet::from(expected));
        for pin in real.current().pins().to_vec() {
            let source = real.current().source_of(&pin, &real.id, 3);
            let reference = SourceRef::Pin { group: 3, first_pin, pin: pin.number };
            assert_eq!(source, ForkSource { reference, at_seq: 2 });
            real.apply(Action::Unpin(pin));
        }
        assert!(real.current().due().is_empty());
        assert_eq!(pin(&mut real).1, first, "it is still the same generation");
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
