//! Creates forks: conversations that begin as a copy of another one's first events.
//!
//! This takes three steps, whose size does not depend on the length of the source:
//! 1. The fork pins the source's events, so that they stay even if the source is erased.
//! 2. A host of the source returns the fork's initial state.
//! 3. The fork is created.
//!
//! The leader of the source copies the rest later, and then releases the pin (see [`super::upkeep::copies`]).
//!
//! Neither of the two groups gets the id of the other conversation (see [`ForkRef`]).

use std::time::Duration;

use tokio::time::Instant;

use super::routing::placement::group_of;
use super::types::request::{ReadRequest, ReadResponse};
use super::{Consistency, ReadError, ReadOptions, Shards, UnknownOutcome, WriteError};
use crate::conversation::{Action, ConversationId, ForkPin, ForkRef, Guard, Outcome, Rejection, SourceRef};
use crate::trace::{self, Kind};

/// Why creating a fork failed. Only after [`WriteError::UnknownOutcome`] may the fork exist.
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
        shards.state.forking.lock().push(since);
        Forking { shards, since }
    }
}

impl Drop for Forking<'_> {
    fn drop(&mut self) {
        let mut forking = self.shards.state.forking.lock();
        if let Some(at) = forking.iter().position(|since| *since == self.since) {
            forking.swap_remove(at);
        }
    }
}

impl Shards {
    /// The age of the oldest unfinished request for a fork on this node. An older pin cannot belong to any of
    /// these requests.
    pub fn forking_for(&self) -> Duration {
        self.state.forking.lock().iter().min().map_or(Duration::ZERO, Instant::elapsed)
    }

    /// Creates `id` as a copy of the first `at_seq` events of `source`, if `id` meets the preconditions in
    /// `guard`. The outcome is that of a `Put`, or a rejection by the source or the fork.
    ///
    /// The work continues if the caller is cancelled. Otherwise the source would stay pinned for a fork that
    /// is never created.
    pub async fn fork(
        &self,
        id: &ConversationId,
        guard: Guard,
        source: &ConversationId,
        at_seq: u64,
    ) -> Result<Outcome, ForkError> {
        let shards = self.clone();
        let id = id.clone();
        let source = source.clone();
        let forking = async move { shards.pin_and_begin(&id, guard, &source, at_seq).await };
        let span = trace::begin("fork", Kind::Internal);
        let forked = tokio::spawn(trace::within(span.as_ref(), forking)).await;
        // The task has panicked, and the panic is already logged.
        let broken_off = |_| UnknownOutcome::Reported("the fork was broken off".into());
        forked.map_err(broken_off).map_err(WriteError::UnknownOutcome)?
    }

    async fn pin_and_begin(
        &self,
        id: &ConversationId,
        guard: Guard,
        source: &ConversationId,
        at_seq: u64,
    ) -> Result<Outcome, ForkError> {
        let _unfinished = Forking::begin(self);
        let fork = ForkRef::In(group_of(id));
        let pinned = self.propose(source, Action::Pin { fork: fork.clone(), at_seq }).await?;
        let Outcome::Pinned { version, number, first_pin } = pinned else { return Ok(pinned) };
        let reference = SourceRef::Pin { group: group_of(source), first_pin, pin: number };
        let begun = self.begin_fork(id, guard, source, at_seq, version, reference).await;
        let needs_pin = match &begun {
            Ok(Outcome::Settled { created, .. }) => *created,
            Err(ForkError::Write(WriteError::UnknownOutcome(_))) => true,
            _ => false,
        };
        if !needs_pin {
            let pin = ForkPin { fork, at_seq, number };
            // If this fails, the leader of the source releases the pin after a while.
            let _ = self.propose_to(group_of(source), source, Action::Unpin(pin)).await;
        }
        begun
    }

    /// `version` is that of the source when its events were pinned. `reference` is how the fork refers to the
    /// source.
    async fn begin_fork(
        &self,
        id: &ConversationId,
        guard: Guard,
        source: &ConversationId,
        at_seq: u64,
        version: u64,
        reference: SourceRef,
    ) -> Result<Outcome, ForkError> {
        let options = ReadOptions { consistency: Consistency::Local, min_version: Some(version) };
        let mut fork = match self.ask(source, options, ReadRequest::Fork { at_seq }).await? {
            Some(ReadResponse::Fork(fork)) => fork,
            Some(_) => {
                return Err(
                    ReadError::Internal("another node's response does not match the request".into()).into()
                );
            }
            None => return Ok(Outcome::Rejected(Rejection::NotFound)),
        };
        fork.source.reference = reference;
        match self.propose_if(id, guard, Action::Fork(fork)).await? {
            // The existing conversation may be this very fork, created when forks still referred to their
            // source by ID.
            Outcome::Rejected(Rejection::ConversationExists) => {
                let request = ReadRequest::ForkOf { source: source.digest(), at_seq };
                Ok(match self.ask(id, ReadOptions::default(), request).await? {
                    Some(ReadResponse::ForkOf(description)) => {
                        Outcome::Settled { created: false, changed: false, description }
                    }
                    _ => Outcome::Rejected(Rejection::ConversationExists),
                })
            }
            outcome => Ok(outcome),
        }
    }
}
