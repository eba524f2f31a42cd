//! When a conversation needs attention without a request, and how a group finds it by a loan.
//!
//! The store keeps a list of these times, so that the leader of a group finds what is due without looking at
//! every conversation. The record tells what has to be done then.
//!
//! The same list also finds the source and the fork of a loan that has no ids (see `loans`). Each has a place
//! in the list: a number larger than any time.

use std::collections::BTreeSet;

use crate::Conversation;
use crate::fork::loans::Borrower;

/// The time of what is to be done at once. It comes before all others.
pub const AT_ONCE: u64 = 0;
/// All times are below this number. The places of loans begin here.
pub const TIMES_END: u64 = 1 << 63;
/// A conversation with replies has this place plus the time at which they need attention, or this very place
/// while one is open. It is above the places of loans.
pub const REPLIES_DUE: u64 = TIMES_END | 1 << 62;
/// The lowest bits of a place are the number of the loan. The bits above are for the source's group.
const LOAN_BITS: u32 = 52;

/// Where a group finds the source of one of its loans.
pub fn place_of_source(loan: u64) -> u64 {
    TIMES_END | loan
}

/// Where a group finds the fork of a loan. `group` is that of the source.
pub fn place_of_fork(group: u16, loan: u64) -> u64 {
    TIMES_END | (u64::from(group) + 1) << LOAN_BITS | loan
}

impl Conversation {
    /// The times in ms since 1970 at which the conversation needs attention: [`AT_ONCE`] while forks copy
    /// from it or it is hidden, and when it ends. The places of its loans and its replies follow. Most
    /// conversations have none of all this.
    pub fn due_times(&self) -> BTreeSet<u64> {
        let lends = (self.is_hidden() || !self.life.loans.is_empty()).then_some(AT_ONCE);
        // A hidden conversation has ended already.
        let ends = self.due_ms().filter(|_| !self.is_hidden()).map(|due_ms| due_ms.max(AT_ONCE + 1));
        let unnamed = self.life.loans.iter().filter(|loan| matches!(loan.fork, Borrower::In(_)));
        let as_source = unnamed.map(|loan| place_of_source(loan.number));
        let as_fork = self.borrowed_under().map(|(group, loan)| place_of_fork(group, loan));
        let replies = self.replies.due_ms().map(|due_ms| REPLIES_DUE.saturating_add(due_ms));
        lends.into_iter().chain(ends).chain(as_source).chain(as_fork).chain(replies).collect()
    }
}
