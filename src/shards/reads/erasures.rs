//! Lists erasures, for backups that may still contain the erased data. The leader of a group is asked,
//! because it has applied everything that is known. Only a rescue asks all replicas, and uses the most
//! advanced one.

use futures_util::future::join_all;

use super::read::none;
use crate::conversation::ConversationId;
use crate::shards::blocking::run_blocking;
use crate::shards::routing::attached::Attached;
use crate::shards::routing::attempt::{Deadline, Missed};
use crate::shards::routing::local::LocalReplica;
use crate::shards::routing::placement::META_GROUP;
use crate::shards::routing::route::Route;
use crate::shards::routing::search::Search;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{Erased, ErasurePage, ErasuresQuery, IdUse, ReadError, ReadOptions, Shards, Unavailable};
use crate::store::{GroupStore, StoreError};

/// About how many erasures to look at for one page.
const PAGE: usize = 1_000;

impl Shards {
    /// Tells an import whether it would bring an erased conversation back.
    pub async fn id_use(&self, id: &ConversationId) -> Result<IdUse, ReadError> {
        match self.ask(id, ReadOptions::default(), ReadRequest::IdUse).await? {
            Some(ReadResponse::IdUse(found)) => Ok(found),
            other => none(other)?
                .ok_or_else(|| ReadError::Internal("another node sent nothing about an ID".into())),
        }
    }

    /// Returns a page of a group's erasures.
    pub async fn erasures(&self, query: ErasuresQuery) -> Result<ErasurePage, ReadError> {
        let attached = self.attached()?;
        if query.group >= META_GROUP {
            return Ok(ErasurePage::default());
        }
        let deadline = Deadline::after(self.state.request_timeout);
        let mut search = Search::new(attached, query.group);
        loop {
            let page = match search.leader() {
                _ if query.is_local => attached.erasures_of_best(query, &deadline).await,
                Route::Here => attached.erasures_here(query, &deadline).await,
                Route::To(node) => attached.links.erasures(node, query, deadline.left()).await,
                Route::Nowhere => Err(attached.why_no_leader(query.group).into()),
            };
            let Missed { why, leader } = match page {
                Ok(page) => return Ok(page),
                Err(missed) => missed,
            };
            attached.check_not_halted(query.group)?;
            if !search.wait_to_retry(leader, &deadline).await {
                return Err(why.into());
            }
        }
    }
}

impl Attached {
    /// Asks all reachable replicas, and returns the page of the one that has applied the most entries. In a
    /// tie, prefers a replica that has lost no entries.
    async fn erasures_of_best(
        &self,
        query: ErasuresQuery,
        deadline: &Deadline,
    ) -> Result<ErasurePage, Missed> {
        let here = self.local.node_id();
        let placement = self.placement();
        let others =
            placement.hosts(query.group).iter().filter(|node| **node != here && self.links.is_up(**node));
        // This node is last, so that it wins a tie.
        let pages = others.copied().chain([here]).map(async |node| {
            let page = match node == here {
                true => self.erasures_here(query, deadline).await,
                false => self.links.erasures(node, query, deadline.left()).await,
            };
            Some(ErasurePage { source: Some(node), ..page.ok()? })
        });
        let pages = join_all(pages).await.into_iter().flatten();
        let best = pages.max_by_key(|page| (page.applied_entries, !page.has_lost_entries));
        best.ok_or_else(|| Unavailable::NoHost.into())
    }

    /// Lists the erasures of the replica on this node.
    pub(in crate::shards) async fn erasures_here(
        &self,
        query: ErasuresQuery,
        deadline: &Deadline,
    ) -> Result<ErasurePage, Missed> {
        let replica = self.local.replica(query.group).ok_or(Unavailable::PeerNotHost)?;
        if query.is_local {
            self.readable(query.group).ok_or(Unavailable::PeerNotHost)?;
        } else {
            self.confirm_leader(&*replica, deadline).await?;
        }
        let page = run_blocking(move || page(&*replica, query)).await;
        page.map_err(|error| Unavailable::Reported(error.to_string()).into())
    }
}

pub(super) fn id_use(store: &GroupStore, id: &ConversationId) -> Result<IdUse, StoreError> {
    if store.read(id, |_, _| ())?.is_some() {
        return Ok(IdUse::Taken);
    }
    Ok(if store.was_erased_beyond(id, 0)? { IdUse::Erased } else { IdUse::Free })
}

fn page(replica: &dyn LocalReplica, query: ErasuresQuery) -> Result<ErasurePage, StoreError> {
    let store = replica.store();
    let records = store.erasures_from(query.after.saturating_add(1), PAGE)?;
    let erased = records.iter().filter(|(_, record)| !record.is_repeated_event());
    let erased = erased.map(|(_, record)| Erased::from(record));
    Ok(ErasurePage {
        next: records.last().map(|(at, _)| *at),
        erased: erased.collect(),
        forgotten_ms: store.done_erasures()?.forgotten_ms(),
        applied_entries: Some(store.applied().map_or(0, |at| at.index + 1)),
        has_lost_entries: replica.has_lost_entries(),
        source: None,
    })
}
