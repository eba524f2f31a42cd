//! Loans say which forks still copy from a conversation.
//!
//! A loan begins before its fork is created, and ends when the fork has everything or is erased. Until then
//! the conversation stays, also if it is erased: it is *hidden*, so that only its forks still see it.
//!
//! Source and fork often belong to different groups, and to different nodes. If one of them is erased, only
//! the nodes of its own group wipe their files. So the other group never has its id. It knows the group and
//! the number of the loan instead, by which that group finds the conversation (see `due`).

use crate::commands::apply::{Applying, ChangeTo, Effects, Stopped};
use crate::commands::command::{Action, Command};
use crate::commands::outcome::{Outcome, Refusal};
use crate::encoding::codec::{CodecError, Reader, Writer};
use crate::fork::{ForkSource, Lender, Uncopied};
use crate::replies::state::Replies;
use crate::retention::erasure::{self, Erasure, Hidden};
use crate::{Conversation, ConversationId};

/// Most forks that copy from one conversation at the same time.
pub const MAX_LOANS: usize = 64;

/// Says that a fork still copies from a conversation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Loan {
    pub fork: Borrower,
    /// The last event that is copied.
    pub at_seq: u64,
    /// The Raft index of the entry that began the loan. If the fork is known by its id, the time in ms. Each
    /// request for a fork has a loan of its own, so none ends that of another.
    pub number: u64,
}

/// What a source knows its fork by.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Borrower {
    /// Its id. No longer proposed, but found in data that nodes of protocol 4 wrote.
    Id(ConversationId),
    /// The group that the fork is in, or will be in.
    In(u16),
}

impl Borrower {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        match self {
            Borrower::Id(id) => out.bytes(id.as_str().as_bytes()),
            Borrower::In(group) => {
                out.bytes(b"");
                out.raw(&group.to_le_bytes());
            }
        }
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Borrower, CodecError> {
        Ok(match input.id_unless_empty()? {
            Some(id) => Borrower::Id(id),
            None => Borrower::In(input.fixed_u16()?),
        })
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Borrower::Id(id) => id.as_str().len(),
            Borrower::In(_) => 0,
        }
    }
}

impl Loan {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        self.fork.write_to(out);
        out.varint(self.at_seq);
        out.varint(self.number);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Loan, CodecError> {
        Ok(Loan { fork: Borrower::read_from(input)?, at_seq: input.varint()?, number: input.varint()? })
    }
}

impl Conversation {
    /// The forks that still copy from this conversation.
    pub fn loans(&self) -> &[Loan] {
        &self.life.loans
    }

    /// What the fork of a loan knows this conversation by, whose id and group are given.
    pub fn source_of(&self, loan: &Loan, id: &ConversationId, group: u16) -> ForkSource {
        let lender = match loan.fork {
            Borrower::Id(_) => Lender::Id { id: id.clone(), first_version: self.first_version() },
            Borrower::In(_) => Lender::Loan { group, first_loan: self.life.first_loan, loan: loan.number },
        };
        ForkSource { lender, at_seq: loan.at_seq }
    }

    /// Whether it is erased, and only stays for the forks that copy from it.
    pub fn is_hidden(&self) -> bool {
        self.life.hidden.is_some()
    }

    /// The Raft index of the entry that has erased it, if it is hidden.
    pub fn hidden_by(&self) -> Option<u64> {
        self.life.hidden.map(|hidden| hidden.index)
    }
}

impl ChangeTo<'_> {
    /// Lends the events up to `at_seq` to a fork.
    pub(crate) fn lend(&mut self, fork: &Borrower, at_seq: u64) -> Result<Effects, Stopped> {
        let conversation = &mut *self.conversation;
        let last_seq = conversation.last_seq;
        if at_seq > last_seq {
            let message = format!("at_seq {at_seq} is beyond the last seq, {last_seq}");
            return Err(Refusal::InvalidRange { message, covering: None }.into());
        }
        let loans = &mut conversation.life.loans;
        if loans.len() >= MAX_LOANS {
            return Err(Refusal::TooManyLoans.into());
        }
        let index = self.entry.index;
        let number = match fork {
            Borrower::Id(_) => self.entry.command.now_ms,
            Borrower::In(_) => index,
        };
        let mut loan = Loan { fork: fork.clone(), at_seq, number };
        let at = loop {
            match loans.binary_search(&loan) {
                Ok(_) => loan.number += 1,
                Err(at) => break at,
            }
        };
        let number = loan.number;
        loans.insert(at, loan);
        if matches!(fork, Borrower::In(_)) && conversation.life.first_loan == 0 {
            conversation.life.first_loan = index;
        }
        conversation.changed_index = index;
        let reply = Outcome::Lent {
            version: conversation.version(),
            number,
            first_loan: conversation.life.first_loan,
        };
        Ok(Effects { changed: true, ..Effects::reply(reply) })
    }

    /// Ends a loan. Changes nothing if it has ended already.
    pub(crate) fn repay(&mut self, loan: &Loan) -> Effects {
        let loans = &mut self.conversation.life.loans;
        let before = loans.len();
        loans.retain(|other| other != loan);
        let (left, changed) = (loans.len() as u32, loans.len() < before);
        if changed {
            self.conversation.changed_index = self.entry.index;
        }
        Effects { changed, ..Effects::reply(Outcome::Repaid { left }) }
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
    let Some(hidden) = conversation.life.hidden else {
        let is_erased =
            matches!(action, Action::Erase | Action::Expire) && guard.check(Some(&*conversation)).is_ok();
        if !is_erased || !is_fork && conversation.loans().is_empty() {
            return Ok(None);
        }
        let effects = erasure::erase(Some(&mut *conversation), entry)?;
        conversation.life.hidden = Some(Hidden { index: entry.index, at_ms: *now_ms });
        // Forks copy only events.
        conversation.replies = Replies::default();
        conversation.changed_index = entry.index;
        return Ok(Some(Effects { hidden: effects.erased, erased: None, ..effects }));
    };
    let last_reply = match (action, conversation.loans()) {
        (Action::Repay(loan), [last]) if last == loan && !is_fork => Some(Outcome::Repaid { left: 0 }),
        (Action::Fill(fill), []) if conversation.is_fork_of(&fill.source) => {
            Some(Outcome::Filled(Uncopied::NOTHING))
        }
        _ => None,
    };
    if let Some(reply) = last_reply {
        let effects = erasure::erase(Some(conversation), entry)?;
        // The answer to `Erase` has named the entry that hid the conversation.
        let of_request = |erasure| Erasure { index: hidden.index, at_ms: hidden.at_ms, ..erasure };
        return Ok(Some(Effects { erased: effects.erased.map(of_request), reply, ..effects }));
    }
    let refusal = match action {
        Action::Repay(_) => return Ok(None),
        // Its own forks need all of it. Once it is complete, a `Fill` is meant for a new fork by the same id.
        Action::Fill(_) if is_fork => return Ok(None),
        Action::Erase => return Ok(Some(Effects::reply(Outcome::Erased { index: hidden.index }))),
        Action::Put(_) | Action::Restore(_) | Action::Fork(_) => Refusal::BeingCopied,
        Action::Write(write) if write.create.is_some() => Refusal::BeingCopied,
        _ => Refusal::NotFound,
    };
    guard.check(None)?;
    Err(refusal.into())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::testing::{Harness, append, put, text};
    use crate::{AT_ONCE, place_of_fork, place_of_source};

    fn id(name: &str) -> ConversationId {
        ConversationId::parse(name).unwrap()
    }

    fn lend(real: &mut Harness, fork: &str, at_seq: u64) -> Outcome {
        real.apply(Action::Lend { fork: Borrower::Id(id(fork)), at_seq })
    }

    /// A conversation with three events, lent to these forks.
    fn lent_to(forks: &[&str]) -> Harness {
        let mut real = Harness::new();
        real.apply(put());
        real.apply(append((0..3).map(text).collect()));
        for fork in forks {
            let number = real.now_ms;
            assert_eq!(lend(&mut real, fork, 2), Outcome::Lent { version: 3, number, first_loan: 0 });
        }
        real
    }

    #[test]
    fn no_loan_ends_another_one() {
        let mut real = lent_to(&["b", "a"]);
        assert!(real.current().due_times().contains(&AT_ONCE));
        let number = real.now_ms + 1;
        assert_eq!(lend(&mut real, "a", 2), Outcome::Lent { version: 3, number, first_loan: 0 });
        let loans = real.current().loans().to_vec();
        let forks: Vec<_> = loans.iter().map(|loan| loan.fork.clone()).collect();
        assert_eq!(forks, ["a", "a", "b"].map(|fork| Borrower::Id(id(fork))));
        assert_eq!(real.apply(Action::Repay(loans[0].clone())), Outcome::Repaid { left: 2 });
        assert_eq!(real.apply(Action::Repay(loans[0].clone())), Outcome::Repaid { left: 2 });
        assert_eq!(real.current().loans(), &loans[1..]);
        assert_eq!(real.apply(Action::Repay(loans[2].clone())), Outcome::Repaid { left: 1 });
        assert_eq!(real.apply(Action::Repay(loans[1].clone())), Outcome::Repaid { left: 0 });
        assert!(real.current().due_times().is_empty());
        assert_eq!(real.current().version(), 3, "loans are no part of the history");
    }

    #[test]
    fn source_and_fork_are_found_by_their_loan() {
        let mut real = lent_to(&[]);
        let lend = |real: &mut Harness| {
            let reply = real.apply(Action::Lend { fork: Borrower::In(7), at_seq: 2 });
            let Outcome::Lent { version: 3, number, first_loan } = reply else { panic!("{reply:?}") };
            assert_eq!(number, real.index);
            (number, first_loan)
        };
        let (first, _) = lend(&mut real);
        let (second, first_loan) = lend(&mut real);
        assert_eq!(first_loan, first);
        let places = [AT_ONCE, place_of_source(first), place_of_source(second)];
        assert_eq!(real.current().due_times(), BTreeSet::from(places));
        for loan in real.current().loans().to_vec() {
            let source = real.current().source_of(&loan, &real.id, 3);
            let lender = Lender::Loan { group: 3, first_loan, loan: loan.number };
            assert_eq!(source, ForkSource { lender, at_seq: 2 });
            real.apply(Action::Repay(loan));
        }
        assert!(real.current().due_times().is_empty());
        assert_eq!(lend(&mut real).1, first, "it is still the same life");
        assert!(place_of_fork(0, second) > place_of_source(second));
    }

    #[test]
    fn only_so_much_is_lent() {
        let mut real = lent_to(&[]);
        let beyond = lend(&mut real, "a", 4);
        assert!(matches!(beyond, Outcome::Refused(Refusal::InvalidRange { .. })), "{beyond:?}");
        for n in 0..MAX_LOANS {
            assert!(matches!(lend(&mut real, &format!("fork-{n}"), 3), Outcome::Lent { .. }));
        }
        assert_eq!(lend(&mut real, "one-more", 3), Outcome::Refused(Refusal::TooManyLoans));
    }

    #[test]
    fn an_erased_conversation_stays_for_its_forks_alone() {
        let mut real = lent_to(&["a", "b"]);
        let loans = real.current().loans().to_vec();
        let index = real.index + 1;
        assert_eq!(real.apply(Action::Erase), Outcome::Erased { index });
        assert!(real.current().is_hidden());
        assert_eq!(real.apply(Action::Erase), Outcome::Erased { index }, "it is the same erasure");
        assert_eq!(real.apply(put()), Outcome::Refused(Refusal::BeingCopied));
        assert_eq!(real.apply(append(vec![text(1)])), Outcome::Refused(Refusal::NotFound));
        assert_eq!(lend(&mut real, "c", 1), Outcome::Refused(Refusal::NotFound));
        assert_eq!(real.apply(Action::Repay(loans[0].clone())), Outcome::Repaid { left: 1 });
        assert!(real.current().is_hidden());
        assert_eq!(real.apply(Action::Repay(loans[1].clone())), Outcome::Repaid { left: 0 });
        assert!(real.conversation.is_none());
        assert_eq!(real.apply(Action::Erase), Outcome::Erased { index }, "it is still the same erasure");
        let created = real.apply(put());
        assert!(matches!(created, Outcome::Settled { created: true, .. }), "{created:?}");
    }
}
