//! Digests of the replicas here, to compare them with those of other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::conversation::ConversationId;
use crate::shards::blocking::run_blocking;
use crate::shards::routing::attempt::Deadline;
use crate::shards::routing::local::LocalReplica;
use crate::shards::routing::search::Search;
use crate::shards::{ReadError, Shards, Unavailable};
use crate::store::{ConversationDigest, ErasureDigests, GroupStore, StoreError};

/// Conversations in a page of digests.
const PAGE: usize = 128;
/// Records of erasures in a page.
const ERASURES_PAGE: usize = 4_096;

/// What to digest of a group. Nodes exchange it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DigestQuery {
    /// A page of the conversations that exist, hidden ones included.
    After(Option<ConversationId>),
    /// The conversations with these IDs, whether they exist or not.
    Ids(Vec<ConversationId>),
    /// A page of the erasures after a log index.
    ErasuresAfter(u64),
}

/// The digests of a [`DigestQuery`]. Nodes exchange it as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digests {
    pub(crate) conversations: BTreeMap<ConversationId, ConversationDigest>,
    /// The ID after which the next page begins. `None` after the last.
    pub(crate) next: Option<ConversationId>,
    pub(crate) erasures: Option<ErasureDigests>,
    /// How long it took to read the digests.
    pub(crate) work: Duration,
}

/// The state of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaDigest {
    pub group: u16,
    /// The log index of the state.
    pub applied: u64,
    /// Equal on replicas that applied the same entries.
    pub digest: u128,
}

impl Shards {
    /// Returns the digest of every replica here, except for those whose state keeps changing. Reads all of
    /// their state, for one caller at a time.
    ///
    /// # Errors
    /// While the node is recovering, and if its files cannot be read.
    pub async fn digests(&self) -> Result<Vec<ReplicaDigest>, ReadError> {
        let turn = self.state.digesting.clone().lock_owned().await;
        let hosted = self.attached()?.local.hosted();
        // The task goes on if the caller is cancelled, so it keeps the lock.
        let digest = move || {
            let _turn = turn;
            digest_all(&hosted).map_err(|error| ReadError::Internal(error.to_string()))
        };
        run_blocking(digest).await
    }

    /// Reads digests from the replica here, once it has applied every write that was acknowledged before.
    pub(crate) async fn conversation_digests(
        &self,
        group: u16,
        query: DigestQuery,
    ) -> Result<Digests, ReadError> {
        let attached = self.attached()?;
        let replica = attached.readable(group).ok_or(Unavailable::NotHosted)?;
        let deadline = Deadline::after(self.state.request_timeout);
        let mut search = Search::new(attached, group);
        while let Err(missed) = attached.refresh(&replica, &mut search, &deadline).await {
            if !search.wait_to_retry(missed.leader, &deadline).await {
                return Err(missed.why.into());
            }
        }
        let store = replica.store().clone();
        let digests = run_blocking(move || digest_some(&store, query)).await?;
        // The replica may have been replaced during the read. Its successor shares the same store, and begins
        // empty.
        let is_same = attached.readable(group).is_some_and(|now| now.id() == replica.id());
        if is_same { Ok(digests) } else { Err(Unavailable::NotHosted.into()) }
    }
}

fn digest_some(store: &GroupStore, query: DigestQuery) -> Result<Digests, StoreError> {
    let begun = Instant::now();
    let (ids, next) = match query {
        DigestQuery::ErasuresAfter(after) => {
            let erasures = Some(store.erasure_digests(after, ERASURES_PAGE)?);
            return Ok(Digests { erasures, work: begun.elapsed(), ..Digests::default() });
        }
        DigestQuery::Ids(ids) => (ids, None),
        DigestQuery::After(after) => {
            let ids = store.ids_after("", after.as_ref().map(ConversationId::as_str), PAGE)?;
            let next = ids.get(PAGE - 1).cloned();
            (ids, next)
        }
    };
    let digests = ids.into_iter().map(|id| store.conversation_digest(&id).map(|digest| (id, digest)));
    let conversations = digests.collect::<Result<_, _>>()?;
    Ok(Digests { conversations, next, erasures: None, work: begun.elapsed() })
}

fn digest_all(hosted: &[Arc<dyn LocalReplica>]) -> Result<Vec<ReplicaDigest>, StoreError> {
    let mut digests = Vec::with_capacity(hosted.len());
    for replica in hosted {
        if let Some((applied, digest)) = replica.store().logical_digest()? {
            digests.push(ReplicaDigest { group: replica.group(), applied, digest });
        }
    }
    Ok(digests)
}
