//! Pages of the logs of conversations that are hosted here. A page is planned on the records first; then only
//! its message bodies are fetched.

use std::borrow::Cow;
use std::collections::BTreeSet;

use bytes::Bytes;

use crate::conversation::{
    ApplyContext, Conversation, ConversationId, EventRange, EventRef, Gaps, HistoryError, Location,
    Relations, Status, Transcript, Upcoming, changes_after, part_tokens, plan_events_without,
};
use crate::formats::intake::event_id::id_digest;
use crate::formats::json::fields_of;
use crate::formats::receipt::manifest::without_manifest;
use crate::formats::receipt::steps::without_records;
use crate::formats::stored::redacted::placeholder_for_lost;
use crate::shards::blocking::run_blocking;
use crate::shards::bodies::{BodyReader, next_batch};
use crate::shards::{
    ChangePage, EventPage, EventsQuery, FoundEvent, ReadError, Selection, StoredEvent, StreamedVersion,
};

/// Maximum number of changes in one page of a stream.
const CHANGES_PER_PAGE: usize = 256;
/// How many of the newest messages, and how many bytes of them, a read searches for an ID that was not
/// recorded.
const SCANNED_EVENTS: usize = 100_000;
const SCANNED_BYTES: u64 = 32 << 20;

/// A page whose events lack their bodies, and where these are.
pub(super) type PlannedPage = (EventPage, Vec<Location>);

pub(super) async fn events(
    bodies: BodyReader<'_>,
    query: &EventsQuery,
) -> Result<Option<EventPage>, ReadError> {
    let planned = bodies.store.read(bodies.id, |c, context| plan(c, bodies.id, context, query))?;
    let Some((mut page, locations)) = planned.transpose()?.flatten() else { return Ok(None) };
    if !query.as_placeholders {
        let wanted = Vec::from_iter(page.events.iter().map(|event| event.seq).zip(locations));
        let read = bodies.read(wanted.into_iter()).await?;
        page.events.iter_mut().zip(read).for_each(|(event, body)| fill(event, body, query.selection));
    }
    if query.tail_offset.is_some() {
        page.events.reverse();
    }
    Ok(Some(page))
}

/// Gives a planned event its body. In a shared version, patched metadata keys are omitted: the new value is
/// private, and the replaced or removed value must not reappear. A shared version also omits the record of
/// what the model was sent for a reply.
pub(super) fn fill(event: &mut StoredEvent, body: Bytes, selection: Option<Selection>) {
    let is_shared = matches!(selection, Some(Selection::SharedVersion(_)));
    let removals = [without_manifest, without_records].into_iter().filter(|_| is_shared);
    let body = removals.fold(body, |body, without| without(&body).map_or(body, Bytes::from));
    event.body = match event.patch.take_if(|_| is_shared) {
        Some(patch) => without_keys(&String::from_utf8_lossy(&body), &String::from_utf8_lossy(&patch)).into(),
        None => body,
    };
}

/// A stored message whose metadata lacks the keys of `patch`.
fn without_keys(body: &str, patch: &str) -> String {
    let patched: BTreeSet<_> = fields_of(patch).map(|key| key.name).collect();
    let fields = fields_of(body).map(|field| {
        if field.name != "metadata" {
            return Cow::Borrowed(field.text);
        }
        let kept = fields_of(field.value).filter(|key| !patched.contains(&key.name)).map(|key| key.text);
        Cow::Owned(format!(r#""metadata":{{{}}}"#, kept.collect::<Vec<_>>().join(",")))
    });
    fields.collect::<Vec<_>>().join(",")
}

/// Plans a page of events. `None` if the query is for a version that is no longer shared.
pub(super) fn plan(
    c: &Conversation,
    id: &ConversationId,
    context: &dyn ApplyContext,
    query: &EventsQuery,
) -> Result<Option<PlannedPage>, HistoryError> {
    let current = c.transcript_at(id, context, c.version())?;
    let relations = c.relations(id, context)?;
    let lists_versions = query.with_versions && !query.only_originals;
    let needs_tree = lists_versions
        || query.with_other_texts
        || matches!(query.selection, Some(Selection::Branch(_) | Selection::AllVersions));
    let tree = needs_tree.then(|| c.tree(id, context)).transpose()?;
    let mut version = c.version();
    let mut last_seq = c.last_seq();
    let branch = match (query.selection, &tree) {
        (Some(Selection::SharedVersion(at)), _) if !c.has_version(at) || c.status() != Status::Active => {
            return Ok(None);
        }
        (Some(Selection::SharedVersion(at)), _) => {
            let branch = c.transcript_at(id, context, at)?;
            version = at;
            last_seq = branch.last_seq;
            Some(branch)
        }
        (Some(Selection::Branch(seq)), Some(tree)) if (1..=last_seq).contains(&seq) => {
            Some(tree.branch(tree.later_revision(seq)?.unwrap_or(seq)))
        }
        (Some(Selection::AllVersions), Some(tree)) => Some(tree.all_versions()?),
        (Some(_), _) => Some(Transcript::default()),
        (None, _) => None,
    };
    let (skipped, end) = match &branch {
        Some(branch) => (&*branch.skipped, branch.last_seq),
        None => (if query.skip_rewound { &*current.skipped } else { const { &Gaps::NONE } }, last_seq),
    };
    let follows_copies = query.cursor_follows_copies && query.skip_rewound && branch.is_none();
    let old_seq =
        query.cursor.filter(|seq| follows_copies && c.has_relations() && current.skipped.contains(*seq));
    let cursor = old_seq.filter(|_| query.descending).map(|seq| relations.position_in(seq, &current));
    let cursor = cursor.or(query.cursor);
    let known = old_seq.filter(|_| !query.descending).map(|seq| c.skipped_after(id, context, seq));
    let known = known.transpose()?;
    let skipped = known.as_ref().unwrap_or(skipped);
    let range = resolve(&EventsQuery { cursor, search: None, ..*query }, end, skipped);
    let metas = plan_events_without(skipped, c, id, context, &range)?;
    let has_more = metas.last().is_some_and(|last| match range.newest_first {
        true => skipped.at_or_before(last.seq - 1) >= range.from_seq,
        false => skipped.at_or_after(last.seq + 1) <= range.to_seq,
    });

    // The next page must not begin with the copies that this one has left out.
    let passed_seq = known
        .as_ref()
        .zip(metas.last())
        .map(|(known, last)| current.last_upto(range.to_seq.min(known.at_or_after(last.seq + 1) - 1)));

    let mut events: Vec<StoredEvent> = metas.iter().map(|meta| without_body(c, relations, meta)).collect();
    let is_shared = matches!(query.selection, Some(Selection::SharedVersion(_)));
    for event in &mut events {
        // A shared version shows nothing that happened later. A copy of the log gets patches with the edits.
        event.rewound = !is_shared && !current.contains(event.seq);
        event.patch.take_if(|_| !is_shared && query.with_part_tokens);
    }
    mark_removed(c, id, context, events.iter_mut())?;
    if query.as_placeholders {
        let messages = c.messages(id, context, metas.iter().map(|meta| meta.seq))?;
        for (event, message) in events.iter_mut().zip(&messages) {
            event.body =
                placeholder_for_lost(message).map(|placeholder| placeholder.body).unwrap_or_default();
        }
    }
    if query.with_part_tokens {
        let counts = part_tokens(c, id, context, &metas)?;
        events.iter_mut().zip(counts).for_each(|(event, counts)| event.part_tokens = counts);
    }
    if let Some(tree) = &tree
        && query.with_other_texts
    {
        for event in &mut events {
            event.other_texts.extend(tree.other_texts(event.seq)?);
        }
    }
    if query.with_versions {
        for (event, meta) in events.iter_mut().zip(&metas) {
            event.copy_of = Some(relations.original(event.seq)).filter(|original| *original != event.seq);
            event.is_trimmed = !meta.location.is_local();
        }
    }
    if let Some(tree) = tree
        && lists_versions
    {
        let versions = tree.versions(metas.iter().map(|meta| meta.seq))?;
        for (event, versions) in events.iter_mut().zip(versions) {
            event.versions = versions;
            if branch.is_none() && event.seq == current.last_upto(last_seq) {
                event.next_versions = tree.versions_after(event.seq)?;
            }
        }
    }
    let closed = query.with_closed_calls.then(|| c.closed_calls(id, context, version)).transpose()?;
    let page = EventPage {
        events,
        has_more,
        version,
        last_seq,
        status: c.status(),
        first_version: c.first_version(),
        scan: None,
        passed_seq,
        closed_calls: closed.unwrap_or_default().calls,
    };
    Ok(Some((page, metas.iter().map(|meta| meta.location).collect())))
}

/// Sets [`StoredEvent::is_removed`]. Only events outside the transcript need the tree for that.
fn mark_removed<'e>(
    c: &Conversation,
    id: &ConversationId,
    context: &dyn ApplyContext,
    events: impl Iterator<Item = &'e mut StoredEvent>,
) -> Result<(), HistoryError> {
    let current = c.transcript_at(id, context, c.version())?;
    let mut outside = events.filter(|event| !current.contains(event.seq)).peekable();
    if outside.peek().is_some() {
        let tree = c.tree(id, context)?;
        outside.for_each(|event| event.is_removed = tree.is_removed(event.seq));
    }
    Ok(())
}

pub(super) fn without_body(c: &Conversation, relations: &Relations, meta: &EventRef) -> StoredEvent {
    let EventRef { seq, token_count, inserted_at_ms, .. } = *meta;
    let patch = c.patches().get(relations.original(seq)).cloned();
    StoredEvent { seq, token_count, inserted_at_ms, patch, ..StoredEvent::default() }
}

pub(super) async fn changes(
    bodies: BodyReader<'_>,
    after_version: u64,
    limit_bytes: u64,
    with_rewrites: bool,
) -> Result<Option<ChangePage>, ReadError> {
    let planned = bodies.store.read(bodies.id, |c, history| {
        let upcoming = match with_rewrites {
            true => c.upcoming(bodies.id, history, after_version, CHANGES_PER_PAGE)?,
            false => Upcoming::Versions(CHANGES_PER_PAGE),
        };
        let mut page = ChangePage {
            changes: Vec::new(),
            rewrite: None,
            version: c.version(),
            status: c.status(),
            first_version: c.first_version(),
        };
        let mut wanted = Vec::new();
        match upcoming {
            Upcoming::Rewrite(rewrite) => page.rewrite = Some(rewrite),
            Upcoming::Versions(limit) => {
                let items = changes_after(c, bodies.id, history, after_version, limit, limit_bytes)?;
                wanted.extend(items.iter().filter_map(|item| item.event()).map(|at| (at.seq, at.location)));
                let relations = c.relations(bodies.id, history)?;
                let items = items.into_iter().map(|item| item.map(|meta| without_body(c, relations, &meta)));
                page.changes.extend(items);
                let events = page.changes.iter_mut().filter_map(|change| match change {
                    StreamedVersion::Event { event, .. } | StreamedVersion::Patched { event, .. } => {
                        Some(event)
                    }
                    _ => None,
                });
                mark_removed(c, bodies.id, history, events)?;
            }
        }
        Ok::<_, HistoryError>((page, wanted))
    })?;
    let Some((page, wanted)) = planned.transpose()? else { return Ok(None) };
    let mut bodies = bodies.read(wanted.into_iter()).await?.into_iter();
    let mut with_body =
        |event| StoredEvent { body: bodies.next().expect("one body was read for each event"), ..event };
    let changes = page.changes.into_iter().map(|item| item.map(&mut with_body)).collect();
    Ok(Some(ChangePage { changes, ..page }))
}

/// Finds an event by the digest of its own id. The ids of a long conversation take a while to read, so this
/// runs on the blocking pool.
pub(super) async fn find(
    bodies: BodyReader<'_>,
    event_id: u64,
    is_exhaustive: bool,
) -> Result<Option<FoundEvent>, ReadError> {
    let store = bodies.store.clone();
    let id = bodies.id.clone();
    let found = run_blocking(move || store.find_event(&id, event_id)).await?;
    let Some((mut seqs, version)) = found else { return Ok(None) };
    if seqs.is_empty() || is_exhaustive {
        seqs.extend(find_in_bodies(bodies, event_id, version, is_exhaustive).await?);
        seqs.sort_unstable();
        seqs.dedup();
    }
    Ok(Some(FoundEvent { seq: seqs.pop(), earlier: seqs, version }))
}

/// The events up to a version whose ID was not recorded, because they were appended without their format.
async fn find_in_bodies(
    bodies: BodyReader<'_>,
    event_id: u64,
    version: u64,
    is_exhaustive: bool,
) -> Result<Vec<u64>, ReadError> {
    let store = bodies.store.clone();
    let id = bodies.id.clone();
    let (limit, limit_bytes) =
        if is_exhaustive { (usize::MAX, u64::MAX) } else { (SCANNED_EVENTS, SCANNED_BYTES) };
    let plan = move || store.read(&id, |c, ids| c.events_without_id(&id, ids, limit, limit_bytes));
    let unnamed = run_blocking(plan).await?.transpose()?.unwrap_or_default();
    let mut unread = &unnamed[..];
    let mut originals = Vec::new();
    while !unread.is_empty() {
        let batch = next_batch(&mut unread, |event| event.location);
        let wanted = Vec::from_iter(batch.iter().map(|event| (event.seq, event.location)));
        let read = if is_exhaustive {
            unless_lost(&bodies, &wanted).await?
        } else {
            bodies.clone().read(wanted.into_iter()).await?
        };
        let found = batch.iter().zip(read).filter(|(_, body)| id_digest(body) == Some(event_id));
        originals.extend(found.map(|(event, _)| event.seq));
        tokio::task::yield_now().await;
    }
    if originals.is_empty() {
        return Ok(originals);
    }
    let seqs = bodies.store.read(bodies.id, |c, history| {
        let last_seq = c.transcript_at(bodies.id, history, version)?.last_seq;
        let instances = c.relations(bodies.id, history)?.instances_of(originals);
        Ok::<_, HistoryError>(instances.into_iter().filter(|seq| *seq <= last_seq).collect::<Vec<_>>())
    })?;
    Ok(seqs.transpose()?.unwrap_or_default())
}

/// Reads bodies, and returns an empty one for a body that no replica and no archive has. So a lost body does
/// not block the redaction of the other messages.
async fn unless_lost(bodies: &BodyReader<'_>, wanted: &[(u64, Location)]) -> Result<Vec<Bytes>, ReadError> {
    let mut read = Vec::with_capacity(wanted.len());
    // Split a batch that fails in halves, until the lost body is isolated.
    let mut batches = vec![wanted];
    while let Some(batch) = batches.pop() {
        match bodies.clone().try_read(batch).await {
            Err(ReadError::Lost(_)) if batch.len() == 1 => read.push(Bytes::new()),
            Err(ReadError::Lost(_)) => {
                let (first, second) = batch.split_at(batch.len() / 2);
                batches.extend([second, first]);
            }
            found => read.extend(found?.into_iter().map(Option::unwrap_or_default)),
        }
    }
    Ok(read)
}

/// The range of seqs that a query means, in a log of `last_seq` events. The `skipped` ones do not count.
fn resolve(query: &EventsQuery, last_seq: u64, skipped: &Gaps) -> EventRange {
    let mut range = EventRange {
        from_seq: 1,
        to_seq: query.to_seq.unwrap_or(last_seq).min(last_seq),
        newest_first: query.descending,
        limit: query.limit,
        limit_bytes: query.limit_bytes,
    };
    if let Some(offset) = query.tail_offset {
        range.to_seq = skipped.before_newest(offset, last_seq);
        // If this page is cut short, it must keep its newest events. Otherwise there would be a gap after it.
        range.newest_first = true;
        return range;
    }
    range.from_seq = match query.from_seq {
        Some(negative) if negative < 0 => skipped.before_newest(negative.unsigned_abs(), last_seq) + 1,
        Some(from) => from.unsigned_abs().max(1),
        None => 1,
    };
    match (query.cursor, query.descending) {
        (Some(cursor), false) => range.from_seq = range.from_seq.max(cursor.saturating_add(1)),
        (Some(cursor), true) => range.to_seq = range.to_seq.min(cursor.saturating_sub(1)),
        (None, _) => {}
    }
    range
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query() -> EventsQuery {
        EventsQuery { limit: 100, limit_bytes: 1 << 20, ..EventsQuery::default() }
    }

    fn resolved(query: EventsQuery, last_seq: u64) -> (u64, u64, bool) {
        let range = resolve(&query, last_seq, &Gaps::NONE);
        (range.from_seq, range.to_seq, range.newest_first)
    }

    #[test]
    fn queries_resolve_to_inclusive_ranges() {
        assert_eq!(resolved(query(), 10), (1, 10, false));
        assert_eq!(resolved(EventsQuery { from_seq: Some(-3), ..query() }, 10), (8, 10, false));
        assert_eq!(resolved(EventsQuery { from_seq: Some(-30), ..query() }, 10), (1, 10, false));
        assert_eq!(resolved(EventsQuery { cursor: Some(4), ..query() }, 10), (5, 10, false));
        assert_eq!(resolved(EventsQuery { cursor: Some(99), ..query() }, 10), (100, 10, false));
        let desc = EventsQuery { cursor: Some(4), descending: true, ..query() };
        assert_eq!(resolved(desc, 10), (1, 3, true));
        let tail = |offset, limit| EventsQuery { tail_offset: Some(offset), limit, ..query() };
        assert_eq!(resolved(tail(0, 4), 10), (1, 10, true));
        assert_eq!(resolved(tail(8, 4), 10), (1, 2, true));
        assert_eq!(resolved(tail(10, 4), 10), (1, 0, true));
        assert_eq!(resolved(query(), 0), (1, 0, false));
    }
}
