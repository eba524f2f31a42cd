//! The preconditions of a write. They are checked when the command is applied, so of several concurrent
//! writes with the same precondition, only the first succeeds.

use xxhash_rust::xxh3::xxh3_64;

use super::apply::Applying;
use super::replies::turns::IfReplying;
use crate::Conversation;
use crate::codec::{CodecError, Reader, Writer};
use crate::record::description::Description;
use crate::record::history::Log;
use crate::record::rejection::{Rejection, Stopped};

/// A version of a conversation, as a client has seen it.
///
/// After an erasure, the id's next conversation has higher versions. But after data was lost, or a backup was
/// restored, a version may come again with other contents. Then only `generation` tells the two apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Revision {
    pub version: u64,
    /// A hash of the times at which the conversation was created and last changed.
    pub generation: u32,
}

impl Revision {
    fn new(version: u64, created_at_ms: u64, updated_at_ms: u64) -> Revision {
        let times = [created_at_ms, updated_at_ms].map(u64::to_le_bytes);
        Revision { version, generation: xxh3_64(times.as_flattened()) as u32 }
    }
}

impl From<&Description> for Revision {
    fn from(description: &Description) -> Revision {
        Revision::new(description.version, description.created_at_ms, description.updated_at_ms)
    }
}

impl From<&Conversation> for Revision {
    fn from(conversation: &Conversation) -> Revision {
        Revision::new(conversation.version(), conversation.created_at_ms, conversation.updated_at_ms)
    }
}

/// The revisions that a condition names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Revisions {
    /// Whatever revision the conversation has, as long as it exists.
    Any,
    These(Vec<Revision>),
}

impl Revisions {
    /// Whether `current` is one of these revisions. `current` is `None` if the conversation does not exist.
    fn contain(&self, current: Option<Revision>) -> bool {
        match (self, current) {
            (_, None) => false,
            (Revisions::Any, Some(_)) => true,
            (Revisions::These(revisions), Some(current)) => revisions.contains(&current),
        }
    }
}

/// What must hold for the conversation when a command is applied. Every field that is set must hold.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Guard {
    /// The conversation is at this version (`if_version`).
    pub version: Option<u64>,
    /// The conversation is at one of these revisions (`If-Match`).
    pub one_of: Option<Revisions>,
    /// The conversation is at none of these revisions (`If-None-Match`).
    pub none_of: Option<Revisions>,
    /// What a new turn does while a reply is open.
    pub if_replying: IfReplying,
    /// The version at which the command's first attempt passed its checks, before it stopped the open
    /// replies. See `replies::turns`.
    pub stopped_at: Option<u64>,
    /// The conversation has not been erased since this version (`since`).
    pub since: Option<u64>,
    /// The transcript has not [changed](super::moved_on) since this version (`if_transcript`). Implies
    /// `since`.
    pub transcript: Option<u64>,
}

impl Guard {
    /// Whether it requires nothing.
    pub fn is_empty(&self) -> bool {
        *self == Guard::default()
    }

    /// Rejects unless the conversation is at an allowed revision. `current` is `None` if the conversation
    /// does not exist. Does not check the `version` field.
    pub fn check_revision(&self, current: Option<Revision>) -> Result<(), Rejection> {
        let holds = self.one_of.as_ref().is_none_or(|required| required.contain(current))
            && !self.none_of.as_ref().is_some_and(|excluded| excluded.contain(current));
        let version = current.map(|revision| revision.version);
        if holds { Ok(()) } else { Err(Rejection::PreconditionFailed { current: version }) }
    }

    /// The version that the conversation's generation must have had, if the guard names one.
    fn oldest_version(&self) -> Option<u64> {
        self.since.into_iter().chain(self.transcript).min()
    }

    /// Rejects a command for an earlier generation. Unlike the other preconditions, this one also applies to
    /// a retry, and to a command that would change nothing.
    pub(crate) fn check_generation(&self, conversation: Option<&Conversation>) -> Result<(), Rejection> {
        match self.oldest_version() {
            Some(version) if !conversation.is_some_and(|it| it.exists_since(version)) => {
                Err(Rejection::ErasedSince)
            }
            _ => Ok(()),
        }
    }

    /// Checks `version`, `one_of` and `none_of`.
    fn check_version(&self, conversation: Option<&Conversation>) -> Result<(), Rejection> {
        let current = conversation.map(Revision::from);
        self.check_revision(current)?;
        match (self.version, current) {
            (Some(_), None) => Err(Rejection::NotFound),
            (Some(expected), Some(Revision { version: current, .. })) if expected != current => {
                Err(Rejection::Conflict { expected, current })
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        // Later fields share the flag of the version, so that guards without them keep their encoding.
        let flag = |version: Option<u64>, flag| if version.is_some() { flag } else { 0 };
        let later = flag(self.stopped_at, HAS_STOPPED)
            | flag(self.since, HAS_SINCE)
            | flag(self.transcript, HAS_TRANSCRIPT);
        out.u8(later | (self.if_replying as u8) << 1 | u8::from(self.version.is_some()));
        let versions = [self.version, self.stopped_at, self.since, self.transcript];
        versions.into_iter().flatten().for_each(|version| out.varint(version));
        write_revisions(out, self.one_of.as_ref());
        write_revisions(out, self.none_of.as_ref());
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Guard, CodecError> {
        let flags = input.u8()?;
        Ok(Guard {
            if_replying: match (flags & !(HAS_STOPPED | HAS_SINCE | HAS_TRANSCRIPT)) >> 1 {
                0 => IfReplying::Reject,
                1 => IfReplying::Stop,
                2 => IfReplying::Proceed,
                3 => IfReplying::Beside,
                _ => return Err(CodecError::Invalid("flag")),
            },
            version: (flags & 1 != 0).then(|| input.varint()).transpose()?,
            stopped_at: (flags & HAS_STOPPED != 0).then(|| input.varint()).transpose()?,
            since: (flags & HAS_SINCE != 0).then(|| input.varint()).transpose()?,
            transcript: (flags & HAS_TRANSCRIPT != 0).then(|| input.varint()).transpose()?,
            one_of: read_revisions(input)?,
            none_of: read_revisions(input)?,
        })
    }
}

impl Applying<'_> {
    /// Rejects the command unless its preconditions hold. Its generation was checked before.
    pub(crate) fn check_guard(&self, conversation: Option<&Conversation>) -> Result<(), Stopped> {
        let guard = &self.command.guard;
        // Nearly all commands require nothing, and the hash of a revision takes time.
        if guard.is_empty() {
            return Ok(());
        }
        if guard.stopped_at.zip(conversation).is_some_and(|(at, it)| it.only_replies_ended_since(at)) {
            return Ok(());
        }
        guard.check_version(conversation)?;
        let Some((version, conversation)) = guard.transcript.zip(conversation) else { return Ok(()) };
        Log::new(conversation, &self.command.id, self.outside).check_transcript(version, guard.stopped_at)
    }
}

const HAS_STOPPED: u8 = 1 << 3;
/// This flag and the next were added in peer protocol 21.
const HAS_SINCE: u8 = 1 << 4;
const HAS_TRANSCRIPT: u8 = 1 << 5;

const NOT_NAMED: u8 = 0;
const ANY: u8 = 1;
const THESE: u8 = 2;

/// Fewest bytes of an encoded revision.
const MIN_REVISION_BYTES: usize = 5;

fn write_revisions(out: &mut Writer, revisions: Option<&Revisions>) {
    match revisions {
        None => out.u8(NOT_NAMED),
        Some(Revisions::Any) => out.u8(ANY),
        Some(Revisions::These(revisions)) => {
            out.u8(THESE);
            out.count(revisions.len());
            for Revision { version, generation } in revisions {
                out.varint(*version);
                out.fixed_u32(*generation);
            }
        }
    }
}

fn read_revisions(input: &mut Reader) -> Result<Option<Revisions>, CodecError> {
    match input.u8()? {
        NOT_NAMED => Ok(None),
        ANY => Ok(Some(Revisions::Any)),
        THESE => {
            let count = input.count()?;
            let mut revisions = Vec::with_capacity(input.plausible(count, MIN_REVISION_BYTES));
            for _ in 0..count {
                revisions.push(Revision { version: input.varint()?, generation: input.fixed_u32()? });
            }
            Ok(Some(Revisions::These(revisions)))
        }
        other => Err(CodecError::UnknownOrdinal { what: "revisions", value: other.into() }),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::testing::{Harness, append, put, text};
    use crate::{Action, Outcome, Put};

    fn version(version: u64) -> Guard {
        Guard { version: Some(version), ..Guard::default() }
    }

    fn matches(revisions: Revisions) -> Guard {
        Guard { one_of: Some(revisions), ..Guard::default() }
    }

    fn differs(revisions: Revisions) -> Guard {
        Guard { none_of: Some(revisions), ..Guard::default() }
    }

    fn budget(tokens: u64) -> Action {
        Action::Put(Put { token_budget: Some(tokens), ..Put::default() })
    }

    fn failed(current: Option<u64>) -> Outcome {
        Outcome::Rejected(Rejection::PreconditionFailed { current })
    }

    #[test]
    fn only_one_of_several_creations_is_applied() {
        for first_version in [0, 1_000] {
            let mut real = Harness::of_generation(first_version);
            assert_eq!(real.apply_if(matches(Revisions::Any), budget(1)), failed(None));
            assert_eq!(
                real.apply_if(version(first_version), budget(1)),
                Outcome::Rejected(Rejection::NotFound)
            );
            let created = real.apply_if(differs(Revisions::Any), budget(2));
            assert!(matches!(created, Outcome::Settled { created: true, .. }), "{created:?}");
            for tokens in 3..6 {
                let late = real.apply_if(differs(Revisions::Any), budget(tokens));
                assert_eq!(late, failed(Some(first_version)));
            }
            assert_eq!(real.current().settings().token_budget, 2);
        }
    }

    #[test]
    fn a_write_for_an_earlier_revision_is_rejected() {
        for first_version in [0, 1_000] {
            let mut real = Harness::of_generation(first_version);
            real.apply(put());
            let seen = Revision::from(real.current());
            assert_eq!(seen, Revision::from(&real.current().describe()));
            assert_eq!(seen.version, first_version);
            let these = |revision| Revisions::These(vec![Revision { version: 77, generation: 1 }, revision]);
            let settled =
                |outcome: Outcome| assert!(matches!(outcome, Outcome::Settled { .. }), "{outcome:?}");
            settled(real.apply_if(matches(these(seen)), budget(1)));
            assert_eq!(real.apply_if(matches(these(seen)), budget(2)), failed(Some(first_version + 1)));
            settled(real.apply_if(differs(these(seen)), budget(3)));
            let now = Revision::from(real.current());
            let other_generation = Revision { generation: now.generation ^ 1, ..now };
            assert_eq!(
                real.apply_if(matches(these(other_generation)), Action::Tombstone),
                failed(Some(now.version))
            );
            assert_eq!(real.apply_if(differs(these(now)), Action::Tombstone), failed(Some(now.version)));

            let patch = || Action::PatchMetadata { patch: Bytes::from_static(br#"{"a":1}"#) };
            settled(real.apply_if(version(now.version), patch()));
            let current = now.version + 1;
            let conflict = Outcome::Rejected(Rejection::Conflict { expected: now.version, current });
            assert_eq!(real.apply_if(version(now.version), patch()), conflict);
            assert_eq!(real.apply_if(version(now.version), Action::Tombstone), conflict);
            assert_eq!(real.apply_if(version(now.version), append(vec![text(1)])), conflict);
            let deleted = real.apply_if(version(current), Action::Tombstone);
            assert_eq!(deleted, Outcome::Tombstoned { changed: true });
        }
    }
}
