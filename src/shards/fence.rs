//! Keeps a request away from a conversation that was created after the one that its client has seen.
//!
//! [`Shards::since`] returns a *fenced* handle. Every read and write through it is checked, so a handler
//! cannot forget one:
//!
//! - A write carries the version in its [`Guard`], and is checked when it is applied.
//! - A read is checked afterwards, against the replica that has served it. That suffices, because a
//!   conversation's first version only grows.
//!
//! Nodes of the last release cannot read such a guard. So until an upgrade is final, `since` and
//! `if_transcript` are checked by a read before the write. They never make the upgrade final.

use super::types::request::{ReadRequest, ReadResponse};
use super::{Consistency, ReadError, ReadOptions, Shards, StreamedVersion, Unavailable, WriteError};
use crate::conversation::{Action, ConversationId, Guard, MAX_TRANSCRIPT_AGE, Outcome, Rejection, is_note};
use crate::formats::stored::Stored;
use crate::store::GroupStore;

/// How often a write requires the version at which its transcript was read. The next attempt requires none,
/// so that a busy conversation cannot starve it.
const EXACT_ATTEMPTS_MAX: usize = 8;
/// How much of the history one read of a transcript's changes returns.
const PAGE_BYTES: u64 = 1 << 20;
/// No conversation reaches this version.
const NEVER: u64 = u64::MAX;

/// For each fenced conversation, a version that its generation must have had.
#[derive(Clone, Default)]
pub(super) struct Fences(Vec<(ConversationId, u64)>);

impl Fences {
    pub(super) fn of(&self, id: &ConversationId) -> Option<u64> {
        self.0.iter().filter(|(fenced, _)| fenced == id).map(|(_, version)| *version).min()
    }
}

/// Whether a replica has the generation that a fenced read asks for. True for other reads.
pub(super) fn holds(store: &GroupStore, id: &ConversationId, since: Option<u64>) -> Result<bool, ReadError> {
    let Some(version) = since else { return Ok(true) };
    Ok(store.read(id, |conversation, _| conversation.exists_since(version))? == Some(true))
}

impl Shards {
    /// Returns a handle whose reads and writes of `id` fail if that conversation is missing, or was created
    /// after `version`.
    pub fn since(&self, id: &ConversationId, version: u64) -> Shards {
        let mut fenced = self.clone();
        fenced.1.0.push((id.clone(), version));
        fenced
    }

    /// Fails with [`ReadError::ErasedSince`] if this handle's fence excludes the conversation now.
    pub async fn check_fence(&self, id: &ConversationId) -> Result<(), ReadError> {
        let Some(version) = self.1.of(id) else { return Ok(()) };
        // Boxed, because reads call this in turn.
        match Box::pin(Shards::of(self.0.clone()).describe(id, ReadOptions::default())).await? {
            Some(described) if described.first_version <= version => Ok(()),
            _ => Err(ReadError::ErasedSince),
        }
    }

    /// Like [`Self::check_fence`], but asks the leader only if a replica suggests a failure.
    pub(super) async fn check_fence_nearby(&self, id: &ConversationId) -> Result<(), ReadError> {
        if self.1.of(id).is_some() {
            let options = ReadOptions { consistency: Consistency::Local, min_version: None };
            Box::pin(self.version(id, options)).await?;
        }
        Ok(())
    }

    /// Checks `since` and `transcript` of a guard by reads, and proposes the command without them.
    pub(super) async fn propose_after_read(
        &self,
        id: &ConversationId,
        guard: Guard,
        action: Action,
    ) -> Result<Outcome, WriteError> {
        let fenced = self.since(id, guard.oldest_version().unwrap_or(NEVER));
        let older = Guard { since: None, transcript: None, ..guard };
        let mut attempts = 0..EXACT_ATTEMPTS_MAX;
        loop {
            let checked = match guard.transcript {
                Some(version) => fenced.read_transcript(id, version).await.map(Some),
                None => fenced.check_fence(id).await.map(|()| None),
            };
            let (version, moved_on) = match checked {
                Err(ReadError::ErasedSince) => return Ok(Outcome::Rejected(Rejection::ErasedSince)),
                Err(error) => return Err(Unavailable::Reported(error.to_string()).into()),
                Ok(None) => (None, None),
                Ok(Some(Ok(current))) => (attempts.next().and(Some(current)), None),
                // The command is still proposed, because a retry must get its first outcome.
                Ok(Some(Err(moved_on))) => (Some(NEVER), Some(moved_on)),
            };
            let is_repeatable = older.version.is_none() && version.is_some();
            let version = if moved_on.is_some() { version } else { older.version.or(version) };
            let outcome = self.submit(id, Guard { version, ..older.clone() }, action.clone()).await?;
            match (outcome, moved_on) {
                (Outcome::Rejected(Rejection::Conflict { .. }), Some(moved_on)) => {
                    return Ok(Outcome::Rejected(moved_on));
                }
                (Outcome::Rejected(Rejection::Conflict { .. }), None) if is_repeatable => {}
                (outcome, _) => return Ok(outcome),
            }
        }
    }

    /// Returns the current version, or the rejection if the transcript has changed since `version`. It uses
    /// only reads that the last release serves, which do not show a reply that has ended without output.
    async fn read_transcript(
        &self,
        id: &ConversationId,
        mut version: u64,
    ) -> Result<Result<u64, Rejection>, ReadError> {
        let current = self.version(id, ReadOptions::default()).await?.ok_or(ReadError::ErasedSince)?;
        let mut rewritten = current.checked_sub(version).is_none_or(|age| age > MAX_TRANSCRIPT_AGE);
        let mut has_grown = false;
        let has_current = ReadOptions { consistency: Consistency::Local, min_version: Some(current) };
        while version < current && !rewritten {
            let request = ReadRequest::Changes {
                after_version: version,
                limit_bytes: PAGE_BYTES,
                with_rewrites: false,
            };
            let Some(ReadResponse::Changes(page)) = self.ask(id, has_current, request).await? else {
                return Err(ReadError::ErasedSince);
            };
            for change in page.changes.iter().take_while(|change| change.version() <= current) {
                version = change.version();
                match change {
                    StreamedVersion::Event { event, .. } => {
                        let stored = str::from_utf8(&event.body).ok().and_then(Stored::read);
                        has_grown |= !stored.is_some_and(|stored| is_note(stored.parts));
                    }
                    StreamedVersion::Rewound { .. }
                    | StreamedVersion::Redacted { .. }
                    | StreamedVersion::Compaction { removed: true, .. } => rewritten = true,
                    _ => {}
                }
            }
        }
        Ok(if rewritten || has_grown { Err(Rejection::MovedOn { current, rewritten }) } else { Ok(current) })
    }
}
