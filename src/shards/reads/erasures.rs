//! Lists what was erased, for backups that may still have it. The leader of a group is asked, because it has
//! applied everything that is known. Only a rescue asks another replica.

use crate::shards::blocking::run_blocking;
use crate::shards::routing::attached::Attached;
use crate::shards::routing::attempt::{Deadline, Missed};
use crate::shards::routing::placement::META_GROUP;
use crate::shards::routing::route::Route;
use crate::shards::routing::search::Search;
use crate::shards::{Erased, ErasurePage, ErasuresQuery, ReadError, Shards, Unavailable};
use crate::store::{GroupStore, StoreError};

/// About how many erasures to look at for one page.
const PAGE: usize = 1_000;

impl Shards {
    /// A part of what was erased in a group.
    pub async fn erasures(&self, query: ErasuresQuery) -> Result<ErasurePage, ReadError> {
        let attached = self.attached()?;
        if query.group >= META_GROUP {
            return Ok(ErasurePage::default());
        }
        let deadline = Deadline::after(self.0.request_timeout);
        let mut search = Search::new(attached, query.group);
        loop {
            let route = match query.is_local {
                false => search.leader(),
                true if attached.readable(query.group).is_some() => Route::Here,
                true => search.host(),
            };
            let page = match route {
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
        let page = run_blocking(move || page(replica.store(), query)).await;
        page.map_err(|error| Unavailable::Reported(error.to_string()).into())
    }
}

fn page(store: &GroupStore, query: ErasuresQuery) -> Result<ErasurePage, StoreError> {
    let ErasuresQuery { after, since_ms, .. } = query;
    let records = store.erasures_from(after.saturating_add(1), PAGE)?;
    let erased = records.iter().filter(|(_, record)| !record.is_repeated_event());
    let erased = erased.map(|(_, record)| Erased::from(record));
    Ok(ErasurePage {
        next: records.last().map(|(at, _)| *at),
        erased: erased.filter(|erased| erased.at_ms >= since_ms).collect(),
        forgotten_ms: store.done_erasures()?.forgotten_ms(),
        applied_entries: Some(store.applied().map_or(0, |at| at.index + 1)),
    })
}
