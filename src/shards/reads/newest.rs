//! Finds conversations by the lists of the store: the newest ones, and those with an indexed value of
//! metadata. Reads no others.

use std::cmp::Reverse;
use std::sync::Arc;

use super::list::{SCANNED_MAX, SHARE_BYTES_MAX, has_prefix, matches};
use crate::conversation::ConversationId;
use crate::shards::routing::local::{Local, LocalReplica};
use crate::shards::routing::placement::{GROUPS, group_of};
use crate::shards::types::lists::ListShare;
use crate::shards::{ListOrder, ListPosition, ListQuery, ReadError, Unavailable};
use crate::store::{Label, Lists, StoreError};

/// Maximum number of attempts to read a page, which is read again if a conversation on it changed meanwhile.
/// After the last attempt, such a conversation is read by its ID.
const ATTEMPTS_MAX: usize = 4;

/// The part of a page that comes from some groups. The merge of all parts sorts it.
pub(super) fn share(local: &dyn Local, groups: &[u16], query: &ListQuery) -> Result<ListShare, ReadError> {
    for _ in 1..ATTEMPTS_MAX {
        let (share, moved) = attempt(local, groups, query)?;
        if moved.is_empty() {
            return Ok(share);
        }
    }
    let (mut share, moved) = attempt(local, groups, query)?;
    for id in moved {
        let group = replica(local, group_of(&id))?;
        let current = group.store().peek(&id, |conversation, _| conversation.describe_in_list())?;
        let Some(description) = current.filter(|description| matches(query, description)) else { continue };
        let position = query.order.position_of(&id, &description);
        let is_after_cursor = query.cursor.as_ref().is_none_or(|cursor| position > *cursor);
        if is_after_cursor && share.conversations.iter().all(|(listed, _)| *listed != id) {
            share.conversations.push((id, description));
        }
    }
    Ok(share)
}

/// Reads a page once. Also returns the conversations that were omitted because they had moved in the list.
fn attempt(
    local: &dyn Local,
    groups: &[u16],
    query: &ListQuery,
) -> Result<(ListShare, Vec<ConversationId>), ReadError> {
    let mut share = ListShare::default();
    let Some(any) = groups.first() else { return Ok((share, Vec::new())) };
    let any = replica(local, *any)?;
    let lists = any.store().lists();
    let mut labels = labels(lists, query);
    if query.order == ListOrder::Created {
        labels.iter_mut().for_each(|label| *label = label.by_creation());
    }
    let is_listed = table(groups);
    let mut last = query.cursor.clone();
    let mut bytes = 0;
    let mut looked = 0;
    let mut moved = Vec::new();
    // Reading one position more than the limit shows whether there is a next page.
    let mut wanted = query.limit.saturating_add(1).min(SCANNED_MAX);
    loop {
        let (label, positions) = shortest(lists, &labels, last.as_ref(), wanted)?;
        let is_end = positions.len() < wanted;
        for position in positions {
            if share.conversations.len() == query.limit || bytes > SHARE_BYTES_MAX || looked == SCANNED_MAX {
                share.upto = last;
                return Ok((share, moved));
            }
            looked += 1;
            let group = group_of(position.id());
            if is_listed[usize::from(group)] && has_prefix(query, position.id()) {
                match replica(local, group)?.store().describe_at(label, &position)? {
                    Some(description) if matches(query, &description) => {
                        bytes += description.metadata.len() + description.policy.len();
                        share.conversations.push((position.id().clone(), description));
                    }
                    Some(_) => {}
                    None => moved.push(position.id().clone()),
                }
            }
            last = Some(position);
        }
        if is_end {
            return Ok((share, moved));
        }
        // Most of what was looked at did not match.
        wanted = (wanted * 4).min(SCANNED_MAX);
    }
}

/// Returns the positions of all conversations of the node that can match. `None` unless the query filters by
/// an indexed value that few conversations have.
pub(super) fn few(lists: &Lists, query: &ListQuery) -> Result<Option<Vec<ListPosition>>, ReadError> {
    let labels = labels(lists, query);
    if labels == [Label::ALL] {
        return Ok(None);
    }
    match shortest(lists, &labels, None, SCANNED_MAX) {
        Ok((_, positions)) => Ok(Some(positions).filter(|positions| positions.len() < SCANNED_MAX)),
        // The records can be read without lists.
        Err(StoreError::IncompleteLists) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The labels of the lists that each contain every conversation that matches the query.
fn labels(lists: &Lists, query: &ListQuery) -> Vec<Label> {
    // No other list has this order.
    if query.order == ListOrder::Oldest {
        return vec![Label::DUE];
    }
    let indexed = query.metadata.iter().filter_map(|(key, text)| lists.label(key, text));
    let of_queues = query.queue.filter(|_| query.order == ListOrder::Updated).map(Label::of_queue);
    let labels: Vec<Label> = indexed.chain(of_queues).collect();
    if labels.is_empty() { vec![Label::ALL] } else { labels }
}

/// Reads the next part of several lists, and returns the positions of the one that ends first or reaches
/// furthest. Any of them will do: they have the same order, and each contains every match.
fn shortest(
    lists: &Lists,
    labels: &[Label],
    after: Option<&ListPosition>,
    limit: usize,
) -> Result<(Label, Vec<ListPosition>), StoreError> {
    let read = labels.iter().map(|label| Ok((*label, lists.positions(*label, after, limit)?)));
    let read = read.collect::<Result<Vec<_>, StoreError>>()?;
    let shortest =
        read.into_iter().max_by_key(|(_, positions)| (Reverse(positions.len()), positions.last().cloned()));
    Ok(shortest.unwrap_or((Label::ALL, Vec::new())))
}

fn replica(local: &dyn Local, group: u16) -> Result<Arc<dyn LocalReplica>, Unavailable> {
    local.replica(group).ok_or(Unavailable::NotHosted)
}

/// A lookup table by group number, which is true for each of `groups`.
fn table(groups: &[u16]) -> [bool; GROUPS as usize] {
    let mut table = [false; GROUPS as usize];
    groups.iter().for_each(|group| table[usize::from(*group)] = true);
    table
}
