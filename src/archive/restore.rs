//! Rebuilds a fresh cluster from an archive: reads the conversations version by version, and sends commands
//! that write them again as they were.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use sqlx::postgres::PgConnection;

use super::postgres::Postgres;
use super::read::{self, Archived, PendingErasure};
use crate::conversation::{Action, Command, ConversationId, IdDigest, RestoreEnd};
use crate::shards::{Pieces, StoredKind};

/// Versions read in one query.
const VERSIONS_AT_A_TIME: i64 = 1_000;

/// Receives the commands: a node of the fresh cluster.
pub trait Target: Send + Sync {
    /// Whether the cluster has no conversations yet.
    fn is_empty(&self) -> BoxFuture<'_, Result<bool, String>>;
    /// Replicates an encoded command. Returns the resulting version, or the current one if the conversation
    /// is already further.
    fn restore(&self, command: Bytes) -> BoxFuture<'_, Result<u64, String>>;
    /// Names something that was erased and that the archive still has in lower versions: a conversation or,
    /// if `seq` is not 0, what that event said. It must not come back.
    fn leave_out(&mut self, id: IdDigest, seq: u64, below_version: u64);
    /// Whether the conversation that was created at this version was erased. Then it is not restored.
    fn is_erased(&self, id: &ConversationId, first_version: u64) -> bool;
    /// A conversation is restored up to its last version.
    fn complete<'a>(&'a self, id: &'a ConversationId, version: u64) -> BoxFuture<'a, Result<(), String>>;
}

/// Number of restored conversations and versions.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    pub conversations: u64,
    pub versions: u64,
    /// Conversations that were not restored, because they were erased.
    pub left_out: u64,
}

/// Restores everything that the archive holds of one cluster and that was not erased. Calls `progress` after
/// each conversation.
pub async fn restore(
    url: &str,
    cluster: Option<u128>,
    target: &mut dyn Target,
    progress: &mut (dyn FnMut(Restored) + Send),
) -> Result<Restored, String> {
    if !target.is_empty().await? {
        return Err("the cluster holds conversations already: restore into an empty one".to_owned());
    }
    let postgres = Postgres::new(url, 1).map_err(|error| error.to_string())?;
    let mut connection = postgres.connection().await.map_err(|error| error.to_string())?;
    let cluster = read::cluster(&mut connection, cluster).await.map_err(|error| error.to_string())?;
    let erasing = read::erasing(&mut connection, cluster).await.map_err(|error| error.to_string())?;
    for PendingErasure { id, seq, below_version } in erasing {
        target.leave_out(id, seq, below_version);
    }
    let mut sum = Restored::default();
    let mut after = String::new();
    loop {
        let page = read::conversations(&mut connection, cluster, &after).await;
        let page = page.map_err(|error| error.to_string())?;
        let Some(last) = page.last() else { return Ok(sum) };
        after = last.id.as_str().to_owned();
        for archived in &page {
            match one(&mut connection, cluster, archived, target).await? {
                Some(versions) => {
                    sum.versions += versions;
                    sum.conversations += 1;
                }
                None => sum.left_out += 1,
            }
            progress(sum);
        }
    }
}

/// Restores one conversation and returns the number of its versions. `None` if it was erased.
async fn one(
    connection: &mut PgConnection,
    cluster: u128,
    archived: &Archived,
    target: &dyn Target,
) -> Result<Option<u64>, String> {
    let id = &archived.id;
    let (mut first, mut next, mut after_seq) = (None, 0, 0);
    loop {
        let rows = read::versions(connection, cluster, id, next, after_seq, VERSIONS_AT_A_TIME).await;
        let rows = rows.map_err(|error| error.to_string())?;
        let ends = (rows.len() as i64) < VERSIONS_AT_A_TIME;
        // The first row is the creation, whatever its number.
        let first_version = *first.get_or_insert(rows.first().map_or(0, |(version, _)| *version));
        next = next.max(first_version);
        if next == first_version && target.is_erased(id, first_version) {
            return Ok(None);
        }
        let mut pieces = Pieces::new(first_version, next);
        for (_, row) in rows {
            let row = row.map_err(|error| error.to_string())?;
            if row.version.digest() != row.digest {
                return Err(format!("{id}: version {} in the archive is damaged", row.version.version));
            }
            if row.version.version != next {
                return Err(format!("{id}: version {next} is not in the archive"));
            }
            if next == first_version && !matches!(row.version.kind, StoredKind::Created(_)) {
                return Err(format!("{id}: its creation is not in the archive"));
            }
            if let StoredKind::Event { seq, .. } = row.version.kind {
                after_seq = seq;
            }
            next += 1;
            pieces.add(row.version).map_err(|error| format!("{id}: {error}"))?;
        }
        let end = RestoreEnd { metadata: archived.metadata.clone(), updated_at_ms: archived.updated_at_ms };
        let mut pieces = pieces.finish(None, ends.then_some(end));
        if let Some(last) = pieces.last_mut().filter(|_| ends) {
            last.restore.expiry = archived.expiry;
        }
        for piece in pieces {
            let action = Action::Restore(piece.restore);
            let command = Command::new(id.clone(), archived.created_at_ms, action);
            let reached = target.restore(command.encode()).await?;
            if reached > next {
                return Err(format!("{id} is at version {reached} in the cluster, which was to be empty"));
            }
        }
        if ends {
            target.complete(id, next.saturating_sub(1)).await?;
            return Ok(Some(next - first_version));
        }
    }
}
