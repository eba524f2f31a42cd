//! Lists conversations of all groups. Every node lists the groups it hosts, and the parts are merged.
//!
//! Each group is consistent, but the groups are not read at one moment. A page only looks at a limited number
//! of conversations, so it may be empty and still have a cursor.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::merged_ids::{Found, MergedIds};
use super::newest;
use crate::conversation::{ConversationId, Description, PROTOCOL_22, QueueState, field_texts};
use crate::shards::blocking::run_blocking;
use crate::shards::routing::attached::Attached;
use crate::shards::routing::attempt::Deadline;
use crate::shards::routing::local::{Local, LocalReplica};
use crate::shards::routing::placement::{GROUPS, group_of};
use crate::shards::routing::route::{Route, RouteFacts, to_any_host};
use crate::shards::routing::search::Search;
use crate::shards::types::lists::ListShare;
use crate::shards::{
    Consistency, ListOrder, ListPage, ListPosition, ListQuery, ReadError, Shards, Unavailable,
};
use crate::store::{GroupStore, StoreError};

/// The most conversations that a node looks at for its part of a page.
pub(super) const SCANNED_MAX: usize = 2_000;
/// A node ends its part of a page once metadata and policies take more than this.
pub(super) const SHARE_BYTES_MAX: usize = 4 << 20;

/// Where to list groups, by the nodes that host them.
#[derive(Default)]
pub(super) struct Parts {
    pub here: Vec<u16>,
    pub elsewhere: BTreeMap<u128, Vec<u16>>,
    /// Groups without a host in reach.
    pub nowhere: Vec<u16>,
}

/// The parts of a page that could be collected in time.
struct Collected {
    shares: Vec<ListShare>,
    /// The groups that `shares` does not cover, and why.
    missed: Option<(Vec<u16>, ReadError)>,
}

impl Shards {
    /// Returns the conversations after the cursor that match the query, in the order that it names.
    pub async fn list(&self, query: ListQuery) -> Result<ListPage, ReadError> {
        if query.order == ListOrder::Oldest || query.queue == Some(QueueState::Failed) {
            self.check_known(PROTOCOL_22)?;
        }
        Ok(merge(self.shares((0..GROUPS).collect(), &query).await?, &query))
    }

    /// Lists what is left of a cluster that has lost nodes: the `current` groups as the query says, the
    /// `stale` ones without a leader, and no others. `sources` names the nodes to read stale groups from. Any
    /// reachable replica serves the other stale groups.
    pub async fn list_groups(
        &self,
        current: Vec<u16>,
        mut stale: Vec<u16>,
        sources: BTreeMap<u128, Vec<u16>>,
        query: ListQuery,
    ) -> Result<ListPage, ReadError> {
        let local = ListQuery { consistency: Consistency::Local, ..query.clone() };
        let mut shares = self.shares(current, &query).await?;
        let attached = self.attached()?;
        let deadline = Deadline::after(self.state.request_timeout);
        for (node, named) in sources {
            let groups: Vec<u16> = stale.extract_if(.., |group| named.contains(group)).collect();
            if node == attached.local.node_id() {
                shares.push(attached.list_here(&groups, &local, &deadline).await?);
            } else if !groups.is_empty() {
                shares.push(attached.list_at(node, &groups, &local, &deadline).await?);
            }
        }
        shares.extend(self.shares(stale, &local).await?);
        Ok(merge(shares, &query))
    }

    /// Lists as many of these groups as can be reached within `limit`. Also returns the others.
    pub(in crate::shards) async fn list_within(
        &self,
        limit: Duration,
        groups: Vec<u16>,
        query: &ListQuery,
    ) -> Result<(ListPage, Vec<u16>), ReadError> {
        let Collected { shares, missed } = self.collect(limit, groups, query).await?;
        Ok((merge(shares, query), missed.map(|(groups, _)| groups).unwrap_or_default()))
    }

    async fn shares(&self, groups: Vec<u16>, query: &ListQuery) -> Result<Vec<ListShare>, ReadError> {
        let Collected { shares, missed } = self.collect(self.state.request_timeout, groups, query).await?;
        missed.map_or(Ok(shares), |(_, why)| Err(why))
    }

    /// Collects the parts of a page from the nodes that host these groups.
    async fn collect(
        &self,
        limit: Duration,
        mut open: Vec<u16>,
        query: &ListQuery,
    ) -> Result<Collected, ReadError> {
        let attached = self.attached()?;
        if attached.local.is_alone_in(&open) {
            match attached.share(open.clone(), query).await {
                // The loop below retries.
                Err(ReadError::Unavailable(_)) => {}
                share => return Ok(Collected { shares: vec![share?], missed: None }),
            }
        }
        // With so many groups, one may be without a leader at any moment, so retry for 90% of the time. The
        // rest is for the last attempt.
        let deadline = Deadline::with_retries(limit, limit * 9 / 10);
        // Only used for its pauses. Hosts are chosen for all groups together.
        let mut search = Search::new(attached, 0);
        let mut shares = Vec::new();
        for attempt in 0.. {
            let mut missed = Unavailable::NoHostOfSome;
            let Parts { here, elsewhere, nowhere } = attached.parts(&open, attempt, query.order);
            open = nowhere;
            let listed_here = async {
                let share = attached.list_here(&here, query, &deadline).await;
                (here, share)
            };
            let elsewhere = elsewhere.into_iter().map(async |(node, groups)| {
                let share = attached.list_at(node, &groups, query, &deadline).await;
                (groups, share)
            });
            let (listed_here, elsewhere) = tokio::join!(listed_here, join_all(elsewhere));
            for (groups, result) in elsewhere.into_iter().chain([listed_here]) {
                match result {
                    Ok(share) => shares.push(share),
                    Err(ReadError::Unavailable(why)) => {
                        open.extend(groups);
                        missed = why;
                    }
                    Err(error) => return Err(error),
                }
            }
            if open.is_empty() {
                break;
            }
            let halted = open.iter().find_map(|group| attached.check_not_halted(*group).err());
            if halted.is_some() || !search.wait_to_retry(None, &deadline).await {
                return Ok(Collected { shares, missed: Some((open, halted.unwrap_or(missed).into())) });
            }
        }
        Ok(Collected { shares, missed: None })
    }
}

impl Attached {
    /// Decides where to list which groups.
    pub(super) fn parts(&self, groups: &[u16], attempt: usize, order: ListOrder) -> Parts {
        let placement = self.placement();
        let mut parts = Parts::default();
        // All groups of the node share the lists.
        let any = groups.iter().find_map(|group| self.local.replica(*group));
        let lists_here =
            order == ListOrder::Id || any.is_none_or(|replica| replica.store().lists().are_complete());
        for group in groups {
            let replica = self.readable(*group);
            let is_here = replica.is_some();
            let leaving = replica.filter(|replica| self.is_leaving(&**replica));
            if is_here && lists_here && leaving.is_none() {
                parts.here.push(*group);
                continue;
            }
            let hosts = placement.hosts(*group);
            // Another host of a moving group may still be empty, but its leader is not.
            let hint = leaving.and_then(|replica| replica.leader());
            let known = RouteFacts { here: self.local.node_id(), replica: None, hint, hosts, attempt };
            match to_any_host(&known, |node| self.links.is_up(node)) {
                Route::To(node) => parts.elsewhere.entry(node).or_default().push(*group),
                // The lists here may be complete soon.
                Route::Here | Route::Nowhere if is_here => parts.here.push(*group),
                Route::Here | Route::Nowhere => parts.nowhere.push(*group),
            }
        }
        parts
    }

    /// Lists groups that are hosted here.
    pub(in crate::shards) async fn list_here(
        &self,
        groups: &[u16],
        query: &ListQuery,
        deadline: &Deadline,
    ) -> Result<ListShare, ReadError> {
        if groups.is_empty() {
            return Ok(ListShare::default());
        }
        let replicas: Option<Vec<Arc<dyn LocalReplica>>> =
            groups.iter().map(|group| self.readable(*group)).collect();
        let replicas = replicas.ok_or(Unavailable::NotHosted)?;
        if query.consistency == Consistency::Linearizable {
            self.refresh_each(&replicas, deadline).await.map_err(|missed| missed.why)?;
        }
        self.share(groups.to_vec(), query).await
    }

    /// Lists groups whose state here is fresh enough.
    async fn share(&self, groups: Vec<u16>, query: &ListQuery) -> Result<ListShare, ReadError> {
        let local = self.local.clone();
        let query = query.clone();
        let share = move || match query.order {
            ListOrder::Id => share_by_id(&*local, &groups, &query),
            ListOrder::Updated | ListOrder::Created | ListOrder::Oldest => {
                newest::share(&*local, &groups, &query)
            }
        };
        run_blocking(share).await
    }

    /// Lists groups that another node hosts.
    async fn list_at(
        &self,
        node: u128,
        groups: &[u16],
        query: &ListQuery,
        deadline: &Deadline,
    ) -> Result<ListShare, ReadError> {
        let _permit = self.call_limits.acquire_read(deadline).await?;
        self.metrics().forwarded_requests_total.inc();
        let result = self.links.list(node, groups, query, deadline.left()).await;
        if result.is_err() {
            self.metrics().forward_failures_total.inc();
        }
        result?
    }
}

/// The part of a page that comes from some groups, in the order of ids.
fn share_by_id(local: &dyn Local, groups: &[u16], query: &ListQuery) -> Result<ListShare, ReadError> {
    let replicas = groups.iter().map(|group| local.replica(*group));
    let stores = replicas.map(|replica| Some(replica?.store().clone())).collect::<Option<Vec<_>>>();
    let stores = stores.ok_or(Unavailable::NotHosted)?;
    match few_ids(&stores, query)? {
        Some(ids) => share_of(ids.into_iter().map(Ok), query),
        None => share_of(MergedIds::of(&stores, query)?, query),
    }
}

/// Describes the conversations that match, until the page is full or has looked at enough of them.
fn share_of<'a>(
    ids: impl Iterator<Item = Result<Found<'a>, StoreError>>,
    query: &ListQuery,
) -> Result<ListShare, ReadError> {
    let mut share = ListShare::default();
    let mut bytes = 0;
    let mut last = None;
    for (looked, found) in ids.enumerate() {
        if share.conversations.len() == query.limit || bytes > SHARE_BYTES_MAX || looked == SCANNED_MAX {
            share.upto = last.map(|id| ListPosition::new(0, id));
            break;
        }
        let (id, store) = found?;
        last = Some(id.clone());
        let Some(description) = store.peek(&id, |conversation, _| conversation.describe_in_list())? else {
            continue;
        };
        if matches(query, &description) {
            bytes += description.metadata.len() + description.policy.len();
            share.conversations.push((id, description));
        }
    }
    Ok(share)
}

/// Returns the IDs after the cursor of all conversations that can match. `None` unless the store's lists can
/// supply these IDs and there are few of them.
fn few_ids<'a>(
    stores: &'a [Arc<GroupStore>],
    query: &ListQuery,
) -> Result<Option<Vec<Found<'a>>>, ReadError> {
    let Some(any) = stores.first() else { return Ok(None) };
    let Some(positions) = newest::few(any.lists(), query)? else { return Ok(None) };
    let stores: BTreeMap<u16, &Arc<GroupStore>> = stores.iter().map(|store| (store.group(), store)).collect();
    let ids = positions.iter().map(ListPosition::id);
    let ids = ids.filter(|id| has_prefix(query, id) && query.cursor.as_ref().is_none_or(|at| *id > at.id()));
    let mut found: Vec<Found<'_>> =
        ids.filter_map(|id| Some((id.clone(), *stores.get(&group_of(id))?))).collect();
    found.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    Ok(Some(found))
}

/// Merges the parts, up to the first position at which one of them ends.
fn merge(shares: Vec<ListShare>, query: &ListQuery) -> ListPage {
    let order = query.order;
    let position = |(id, description): &(ConversationId, Description)| order.position_of(id, description);
    let upto = shares.iter().filter_map(|share| share.upto.clone()).min();
    let mut conversations: Vec<_> = shares.into_iter().flat_map(|share| share.conversations).collect();
    if let Some(upto) = &upto {
        conversations.retain(|conversation| position(conversation) <= *upto);
    }
    conversations.sort_by_cached_key(position);
    let is_cut = conversations.len() > query.limit;
    conversations.truncate(query.limit);
    let last = if is_cut { conversations.last().map(position) } else { None };
    ListPage { order, conversations, next_cursor: last.or(upto) }
}

pub(super) fn has_prefix(query: &ListQuery, id: &ConversationId) -> bool {
    query.prefix.as_ref().is_none_or(|prefix| id.as_str().starts_with(prefix))
}

/// Whether a conversation has the status, the queue and the metadata that the query names.
pub(super) fn matches(query: &ListQuery, description: &Description) -> bool {
    if query.status.is_some_and(|status| status != description.status) {
        return false;
    }
    if query.queue.is_some() && query.queue != description.queue {
        return false;
    }
    let filters = || query.metadata.iter().chain(&query.not_metadata);
    if filters().next().is_none() {
        return true;
    }
    let found = field_texts(&description.metadata, filters().map(|(key, _)| key.as_str()));
    let has = found.iter().zip(filters()).map(|(texts, (_, value))| texts.iter().any(|text| text == value));
    has.enumerate().all(|(at, has)| has == (at < query.metadata.len()))
}
