//! Restores each conversation of a backup in memory, and notes what a real restore must know before it writes
//! the conversation's first piece.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;

use super::erased::Verdict;
use crate::backup::Invalid;
use crate::backup::expiries::Expiries;
use crate::conversation::{Action, Command, DryRun, FrameLocation, Lookahead, Replay, Restore, Saved};
use crate::shards::{Excerpt, RestoringCommand};

/// The findings about a backup's conversations. An ordinary conversation takes no memory here once it has
/// been read.
pub(crate) struct Survey {
    expiries: Expiries,
    current: Current,
    /// Conversations that a cluster would reject, each with the reason.
    pub(crate) rejected: BTreeMap<String, String>,
    pub(crate) expired: HashSet<String>,
    /// The verdict on each conversation that an erasure applies to, or nearly does.
    pub(crate) verdicts: HashMap<String, Verdict>,
    /// The replay state of each fork that has inherited rewound ranges.
    pub(crate) replays: HashMap<String, Replay>,
}

/// The conversation whose excerpts are being read.
#[derive(Default)]
struct Current {
    dry_run: DryRun,
    lookahead: Lookahead,
    saved: Saved,
    /// This replay lacks a fork's inherited ranges. They affect how tool results are paired, but not what is
    /// accepted.
    replay: Replay,
}

impl Survey {
    pub(crate) fn new(expiries: Expiries) -> Survey {
        let (current, rejected, expired, verdicts, replays) = Default::default();
        Survey { expiries, current, rejected, expired, verdicts, replays }
    }

    /// Reads the next excerpt, which a [`Walk`](super::walk::Walk) has checked. Describes the conversation if
    /// it ends there.
    pub(crate) fn take(&mut self, Excerpt { id, commands, next }: &Excerpt) -> Option<Saved> {
        if !self.rejected.contains_key(id)
            && let Err(Invalid(why)) = commands.iter().try_for_each(|stored| self.current.apply(stored))
        {
            self.rejected.insert(id.clone(), why);
        }
        if next.is_some() {
            return None;
        }
        let Current { dry_run, lookahead, saved, .. } = std::mem::take(&mut self.current);
        if dry_run.expiry().is_some_and(|expiry| self.expiries.is_over(expiry)) {
            self.expired.insert(id.clone());
        }
        self.replays.extend(lookahead.finish().map(|replay| (id.clone(), replay)));
        Some(saved)
    }
}

impl Current {
    fn apply(&mut self, stored: &RestoringCommand) -> Result<(), Invalid> {
        let command = edited(stored, |created_at_ms, piece| {
            self.lookahead.read(created_at_ms, piece);
            self.saved.read(created_at_ms, piece);
            self.replay.complete(piece, &stored.links);
        })?;
        match self.dry_run.apply(command).map_err(Invalid)? {
            version if version == stored.upto => Ok(()),
            version => Err(Invalid(format!("a piece ends at version {version} instead of {}", stored.upto))),
        }
    }
}

/// The command to send for a stored one. `edit` gets the time of the conversation's creation, and the piece.
pub(crate) fn edited(
    stored: &RestoringCommand,
    edit: impl FnOnce(u64, &mut Restore),
) -> Result<Bytes, Invalid> {
    let decoded = Command::decode(stored.command.clone(), FrameLocation::default());
    let (mut command, _) = decoded.map_err(Invalid::because)?;
    if let Action::Restore(piece) = &mut command.action {
        edit(command.now_ms, piece);
    }
    Ok(command.encode())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::conversation::{ChangeKind, ConversationId, RestoredVersion};

    /// A conversation without events, and with these versions after its creation.
    fn excerpt(id: &str, more: &[RestoredVersion]) -> Excerpt {
        let versions = [&[RestoredVersion::Change(ChangeKind::Created(Arc::default()))], more].concat();
        let action = Action::Restore(Restore { versions, ..Restore::default() });
        let command = Command::new(ConversationId::parse(id).unwrap(), 5, action).encode();
        let upto = more.len() as u64;
        let links = Vec::new();
        let command =
            RestoringCommand { after: None, upto, digest: (0, 0), keys: 0, command, first_version: 0, links };
        Excerpt { id: id.to_owned(), commands: vec![command], next: None }
    }

    #[test]
    fn only_the_conversation_that_a_cluster_would_reject_is_named() {
        let mut survey = Survey::new(Expiries { restart: false });
        survey.take(&excerpt("a", &[RestoredVersion::Change(ChangeKind::Metadata)]));
        survey.take(&excerpt("b", &[RestoredVersion::Change(ChangeKind::Redacted { seq: 1 })]));
        survey.take(&excerpt("c", &[]));
        assert_eq!(survey.rejected, BTreeMap::from([("b".to_owned(), "there is no event 1".to_owned())]));
    }
}
