//! Rebuilds a fresh cluster from an archive: reads the conversations version by version, and sends commands
//! that write them again as they were. A conversation that cannot be restored does not stop the others.

use bytes::Bytes;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use sqlx::postgres::PgConnection;

use super::postgres::Postgres;
use super::read::{self, Archived, ArchivedErasure};
use crate::conversation::{
    Action, ChangeKind, Command, ConversationId, Expiry, Lookahead, RestoreEnd, Saved,
};
use crate::shards::{Piece, Pieces, StoredKind};

/// Versions read in one query.
const VERSIONS_AT_A_TIME: i64 = 1_000;

/// Why a conversation was not restored.
#[derive(Debug)]
pub enum RestoreError {
    /// The cause lies in this conversation. The restore continues with the next one.
    Rejected(String),
    /// The archive or the cluster does not respond. The restore stops.
    Fatal(String),
}

impl From<String> for RestoreError {
    fn from(why: String) -> RestoreError {
        RestoreError::Fatal(why)
    }
}

/// Receives the commands: a node of the fresh cluster.
pub trait Target: Send + Sync {
    /// Whether the cluster has no conversations yet.
    fn is_empty(&self) -> BoxFuture<'_, Result<bool, String>>;
    /// Replicates an encoded command. Returns the resulting version, or the current one if the conversation
    /// is already further.
    fn restore(&self, command: Bytes) -> BoxFuture<'_, Result<u64, RestoreError>>;
    /// Receives the archive's erasures, so that the erased data which the archive still has is not restored.
    fn take_erasures(&mut self, erasures: Vec<ArchivedErasure>) -> LocalBoxFuture<'_, Result<(), String>>;
    /// Whether the conversation was erased, and so must not be restored. Called once for each conversation.
    fn leaves_out(&mut self, id: &ConversationId, saved: &Saved) -> bool;
    /// The expiry that a conversation gets in the cluster. `None` if it has expired. Then it is not restored.
    fn renew(&self, expiry: Expiry) -> Option<Expiry>;
    /// Reports that a conversation is restored up to this version, and that no more versions follow.
    fn complete<'a>(&'a self, id: &'a ConversationId, version: u64) -> BoxFuture<'a, Result<(), String>>;
}

/// Number of restored conversations and versions.
#[derive(Debug, Default)]
pub struct Restored {
    /// The cluster that had archived them.
    pub cluster: u128,
    pub conversations: u64,
    pub versions: u64,
    /// Conversations that were not restored, because they have expired.
    pub expired: u64,
    /// Conversations that could not be restored, or only in part, each with the reason.
    pub failed: Vec<String>,
}

/// Restores everything that the archive holds of one cluster and that was not erased. Calls `progress` after
/// each conversation.
pub async fn restore(
    url: &str,
    cluster: Option<u128>,
    target: &mut dyn Target,
    progress: &mut (dyn FnMut(&Restored) + Send),
) -> Result<Restored, String> {
    if !target.is_empty().await? {
        return Err("the cluster holds conversations already: restore into an empty one".to_owned());
    }
    let postgres = Postgres::new(url, 1).map_err(|error| error.to_string())?;
    let mut connection = postgres.connection().await.map_err(|error| error.to_string())?;
    let cluster = read::cluster(&mut connection, cluster).await.map_err(|error| error.to_string())?;
    let erasures = read::erasures(&mut connection, cluster).await.map_err(|error| error.to_string())?;
    target.take_erasures(erasures).await?;
    let mut sum = Restored { cluster, ..Restored::default() };
    let mut after = String::new();
    loop {
        let page = read::conversations(&mut connection, cluster, &after).await;
        let page = page.map_err(|error| error.to_string())?;
        let Some(last) = page.last() else { return Ok(sum) };
        after = last.id.as_str().to_owned();
        for archived in &page {
            let rows = Rows { connection: &mut connection, cluster, archived, position: Position::default() };
            match one(rows, target, &mut sum).await {
                Ok(()) => {}
                Err(RestoreError::Rejected(why)) => sum.failed.push(format!("{}: {why}", archived.id)),
                Err(RestoreError::Fatal(why)) => return Err(format!("{}: {why}", archived.id)),
            }
            progress(&sum);
        }
    }
}

/// The erasures of a cluster that the archive remembers.
pub async fn erasures(url: &str, cluster: u128) -> Result<Vec<ArchivedErasure>, String> {
    let postgres = Postgres::new(url, 1).map_err(|error| error.to_string())?;
    let mut connection = postgres.connection().await.map_err(|error| error.to_string())?;
    read::erasures(&mut connection, cluster).await.map_err(|error| error.to_string())
}

/// Restores one conversation, and counts it.
async fn one(mut rows: Rows<'_>, target: &mut dyn Target, sum: &mut Restored) -> Result<(), RestoreError> {
    let Archived { id, expiry, .. } = rows.archived;
    let first_page = rows.next_page().await;
    // Checked first, since an erasure that is under way may have deleted some of the rows.
    let first_version = rows.position.first_version.unwrap_or(0);
    let saved = Saved { first_version, identity: rows.archived.identity() };
    if !matches!(first_page, Err(RestoreError::Fatal(_))) && target.leaves_out(id, &saved) {
        return Ok(());
    }
    let expiry = expiry.map(|expiry| target.renew(expiry));
    if expiry == Some(None) {
        sum.expired += 1;
        return Ok(());
    }
    let mut reached = None;
    let sent = send(&mut rows, first_page?, expiry.flatten(), target, &mut reached).await;
    // Redactions also apply to a conversation that was restored only in part.
    if let (Some(version), Ok(()) | Err(RestoreError::Rejected(_))) = (reached, &sent) {
        target.complete(id, version).await?;
    }
    sent?;
    sum.conversations += 1;
    sum.versions += rows.position.next - first_version;
    Ok(())
}

/// Sends the first page and all that follow. `reached` is the version up to which the cluster has them.
async fn send(
    rows: &mut Rows<'_>,
    mut page: Vec<Piece>,
    expiry: Option<Expiry>,
    target: &dyn Target,
    reached: &mut Option<u64>,
) -> Result<(), RestoreError> {
    let Archived { id, created_at_ms, patches, .. } = rows.archived;
    let mut replay = rows.look_ahead(&page).await?.finish().unwrap_or_default();
    loop {
        for Piece { upto, mut restore, links, .. } in page {
            replay.complete(&mut restore, &links);
            if restore.end.is_some() {
                restore.expiry = expiry;
                restore.patches = patches.clone();
            }
            let command = Command::new(id.clone(), *created_at_ms, Action::Restore(restore));
            let version = target.restore(command.encode()).await?;
            if version != upto {
                return Err(
                    format!("it is at version {version} in the cluster, which was to be empty").into()
                );
            }
            *reached = Some(version);
        }
        if rows.position.is_at_end {
            return Ok(());
        }
        page = rows.next_page().await?;
    }
}

/// Reads the versions of one conversation, page by page.
struct Rows<'a> {
    connection: &'a mut PgConnection,
    cluster: u128,
    archived: &'a Archived,
    position: Position,
}

#[derive(Clone, Copy, Default)]
struct Position {
    /// The version of the creation, once it was read.
    first_version: Option<u64>,
    /// The next version to read.
    next: u64,
    /// The last event that was read.
    after_seq: u64,
    is_at_end: bool,
}

impl Rows<'_> {
    async fn next_page(&mut self) -> Result<Vec<Piece>, RestoreError> {
        use RestoreError::Rejected;
        let Archived { id, metadata, updated_at_ms, queued, .. } = self.archived;
        let at = &mut self.position;
        let rows =
            read::versions(self.connection, self.cluster, id, at.next, at.after_seq, VERSIONS_AT_A_TIME);
        let rows = rows.await.map_err(|error| error.to_string())?;
        at.is_at_end = (rows.len() as i64) < VERSIONS_AT_A_TIME;
        // The first row is the creation, whatever its number.
        let first_version = *at.first_version.get_or_insert(rows.first().map_or(0, |(version, _)| *version));
        at.next = at.next.max(first_version);
        let mut pieces = Pieces::new(first_version, at.next);
        for (_, row) in rows {
            let row = row.map_err(|error| Rejected(error.to_string()))?;
            if row.version.digest() != row.digest {
                return Err(Rejected(format!("version {} in the archive is damaged", row.version.version)));
            }
            if row.version.version != at.next {
                return Err(Rejected(format!("version {} is not in the archive", at.next)));
            }
            if at.next == first_version
                && !matches!(row.version.kind, StoredKind::Change(ChangeKind::Created(_)))
            {
                return Err(Rejected("its creation is not in the archive".to_owned()));
            }
            if let StoredKind::Event { seq, .. } = row.version.kind {
                at.after_seq = seq;
            }
            at.next += 1;
            pieces.add(row.version).map_err(Rejected)?;
        }
        let end = RestoreEnd { metadata: metadata.clone(), updated_at_ms: *updated_at_ms };
        let mut pieces = pieces.finish(None, at.is_at_end.then_some(end));
        if at.is_at_end {
            // An archive does not record which calls a queue has given up.
            Pieces::add_queued(&mut pieces, queued, 0);
        }
        Ok(pieces)
    }

    /// Reads as far as the lookahead needs, and returns to the position after `first_page`. Only the pages of
    /// long forks are read twice.
    async fn look_ahead(&mut self, first_page: &[Piece]) -> Result<Lookahead, RestoreError> {
        let created_at_ms = self.archived.created_at_ms;
        let position = self.position;
        let mut lookahead = Lookahead::default();
        first_page.iter().for_each(|piece| lookahead.read(created_at_ms, &piece.restore));
        while !lookahead.is_done() && !self.position.is_at_end {
            self.next_page().await?.iter().for_each(|piece| lookahead.read(created_at_ms, &piece.restore));
        }
        self.position = position;
        Ok(lookahead)
    }
}
