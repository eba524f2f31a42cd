//! Creates forks: conversations that begin as a copy of another one's first events.
//!
//! This takes three steps, whose size does not depend on the length of the source:
//! 1. The source lends its events to the fork, so that they stay also if it is erased.
//! 2. A host of the source says what the fork begins with.
//! 3. The fork is created.
//!
//! The leader of the source copies the rest later, and then ends the loan (see [`super::upkeep::copies`]).
//!
//! Neither of the two groups gets the id of the other conversation (see [`Borrower`]).

use std::time::Duration;

use tokio::time::Instant;

use super::routing::placement::group_of;
use super::types::question::{Answer, Question};
use super::{Consistency, ReadError, ReadOptions, Shards, Unanswered, WriteError};
use crate::conversation::{Action, Borrower, ConversationId, Guard, Lender, Loan, Outcome, Refusal};
use crate::peer::KNOWS_LOANS;
use crate::trace::{self, Kind};

/// Why there is no reply about a fork. Only [`WriteError::UnknownOutcome`] means that it may exist.
#[derive(Debug, thiserror::Error)]
pub enum ForkError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Counts a request for a fork as unfinished until this is dropped.
struct Forking<'a> {
    shards: &'a Shards,
    since: Instant,
}

impl Forking<'_> {
    fn begin(shards: &Shards) -> Forking<'_> {
        let since = Instant::now();
        shards.0.forking.lock().push(since);
        Forking { shards, since }
    }
}

impl Drop for Forking<'_> {
    fn drop(&mut self) {
        let mut forking = self.shards.0.forking.lock();
        if let Some(at) = forking.iter().position(|since| *since == self.since) {
            forking.swap_remove(at);
        }
    }
}

impl Shards {
    /// The age of the oldest unfinished request for a fork on this node. A pin that is older was not made by
    /// any of them.
    pub fn forking_for(&self) -> Duration {
        self.0.forking.lock().iter().min().map_or(Duration::ZERO, Instant::elapsed)
    }

    /// Creates `id` as a copy of the first `at_seq` events of `source`, if it is as `guard` requires it. The
    /// reply is that to a `Put`, or a refusal of one of the two conversations.
    ///
    /// Goes on if the caller gives up. Otherwise the source would wait for a fork that never comes.
    pub async fn fork(
        &self,
        id: &ConversationId,
        guard: Guard,
        source: &ConversationId,
        at_seq: u64,
    ) -> Result<Outcome, ForkError> {
        let (shards, id, source) = (self.clone(), id.clone(), source.clone());
        let forking = async move { shards.lend_and_begin(&id, guard, &source, at_seq).await };
        let span = trace::begin("fork", Kind::Internal);
        let forked = tokio::spawn(trace::within(span.as_ref(), forking)).await;
        // The task has panicked, which the log has.
        let broken_off = |_| Unanswered::Reported("the fork was broken off".into());
        forked.map_err(broken_off).map_err(WriteError::UnknownOutcome)?
    }

    async fn lend_and_begin(
        &self,
        id: &ConversationId,
        guard: Guard,
        source: &ConversationId,
        at_seq: u64,
    ) -> Result<Outcome, ForkError> {
        let _unfinished = Forking::begin(self);
        self.require_protocol(KNOWS_LOANS).await.map_err(WriteError::from)?;
        let fork = Borrower::In(group_of(id));
        let lent = self.propose(source, Action::Lend { fork: fork.clone(), at_seq }).await?;
        let Outcome::Lent { version, number, first_loan } = lent else { return Ok(lent) };
        let lender = Lender::Loan { group: group_of(source), first_loan, loan: number };
        let begun = self.begin_fork(id, guard, source, at_seq, version, lender).await;
        let needs_loan = match &begun {
            Ok(Outcome::Settled { created, .. }) => *created,
            Err(ForkError::Write(WriteError::UnknownOutcome(_))) => true,
            _ => false,
        };
        if !needs_loan {
            let loan = Loan { fork, at_seq, number };
            // If this fails, the leader of the source ends the loan after a while.
            let _ = self.propose_to(group_of(source), source, Action::Repay(loan)).await;
        }
        begun
    }

    /// `version` is that of the source when it lent its events. `lender` is what the fork knows it by.
    async fn begin_fork(
        &self,
        id: &ConversationId,
        guard: Guard,
        source: &ConversationId,
        at_seq: u64,
        version: u64,
        lender: Lender,
    ) -> Result<Outcome, ForkError> {
        let options = ReadOptions { consistency: Consistency::Local, min_version: Some(version) };
        let mut fork = match self.ask(source, options, Question::Fork { at_seq }).await? {
            Some(Answer::Fork(fork)) => fork,
            Some(_) => {
                return Err(ReadError::Internal("another node answered another question".into()).into());
            }
            None => return Ok(Outcome::Refused(Refusal::NotFound)),
        };
        // The host has done the same, but may have heard of an upgrade before this node.
        self.fit_to_cluster(&mut fork).await.map_err(WriteError::from)?;
        fork.source.lender = lender;
        match self.propose_if(id, guard, Action::Fork(fork)).await? {
            // It may be this fork all the same, from a time when forks knew their source by its id.
            Outcome::Refused(Refusal::ConversationExists) => {
                let question = Question::ForkOf { source: source.digest(), at_seq };
                Ok(match self.ask(id, ReadOptions::default(), question).await? {
                    Some(Answer::ForkOf(description)) => {
                        Outcome::Settled { created: false, changed: false, description }
                    }
                    _ => Outcome::Refused(Refusal::ConversationExists),
                })
            }
            reply => Ok(reply),
        }
    }
}
