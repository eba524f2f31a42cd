//! Pages of the logs of conversations that are hosted here. A page is planned on the records first; then only
//! its message bodies are fetched.

use std::sync::Arc;

use crate::conversation::{
    ConversationId, Description, EventRange, EventRef, HistoryError, RewoundSet, changes_after, part_tokens,
    plan_events_without,
};
use crate::shards::blocking::run_blocking;
use crate::shards::bodies::BodyReader;
use crate::shards::{ChangePage, EventPage, EventsQuery, FoundEvent, ReadError, StoredEvent};
use crate::store::GroupStore;

/// Most changes in one page of a stream.
const CHANGES_PER_PAGE: usize = 256;

pub(super) async fn events(
    bodies: BodyReader<'_>,
    query: &EventsQuery,
) -> Result<Option<EventPage>, ReadError> {
    let planned = bodies.store.read(bodies.id, |c, history| {
        let rewound = c.rewound(bodies.id, history)?;
        let skipped = if query.skip_rewound { rewound } else { &RewoundSet::NONE };
        let range = resolve(query, c.last_seq(), skipped);
        let metas = plan_events_without(skipped, c, bodies.id, history, &range)?;
        let has_more = metas.last().is_some_and(|last| match range.newest_first {
            true => skipped.at_or_before(last.seq - 1) >= range.from_seq,
            false => skipped.at_or_after(last.seq + 1) <= range.to_seq,
        });
        let is_rewound: Vec<bool> = metas.iter().map(|meta| rewound.contains(meta.seq)).collect();
        let counts = part_tokens(c, bodies.id, history, if query.with_part_tokens { &metas } else { &[] })?;
        Ok::<_, HistoryError>((metas, is_rewound, counts, has_more, c.describe()))
    })?;
    let Some(planned) = planned else { return Ok(None) };
    let (metas, is_rewound, counts, has_more, Description { version, last_seq, status, first_version, .. }) =
        planned?;
    let mut events = stored_events(bodies, metas).await?;
    events.iter_mut().zip(is_rewound).for_each(|(event, rewound)| event.rewound = rewound);
    events.iter_mut().zip(counts).for_each(|(event, counts)| event.part_tokens = counts);
    if query.tail_offset.is_some() {
        events.reverse();
    }
    Ok(Some(EventPage { events, has_more, version, last_seq, status, first_version }))
}

pub(super) async fn changes(
    bodies: BodyReader<'_>,
    after_version: u64,
    limit_bytes: u64,
) -> Result<Option<ChangePage>, ReadError> {
    let planned = bodies.store.read(bodies.id, |c, history| {
        let items = changes_after(c, bodies.id, history, after_version, CHANGES_PER_PAGE, limit_bytes)?;
        Ok::<_, HistoryError>((items, c.version(), c.status(), c.first_version()))
    })?;
    let Some(planned) = planned else { return Ok(None) };
    let (items, version, status, first_version) = planned?;
    let events = items.iter().filter_map(|item| item.event().copied());
    let mut events = stored_events(bodies, events.collect()).await?.into_iter();
    let mut with_body = |_| events.next().expect("one event was read for each planned one");
    let changes = items.into_iter().map(|item| item.map(&mut with_body)).collect();
    Ok(Some(ChangePage { changes, version, status, first_version }))
}

/// Finds an event by the digest of its own id. The ids of a long conversation take a while to read, so this
/// runs on the blocking pool.
pub(super) async fn find(
    store: &Arc<GroupStore>,
    id: &ConversationId,
    event_id: u64,
) -> Result<Option<FoundEvent>, ReadError> {
    let (store, id) = (store.clone(), id.clone());
    let found = run_blocking(move || store.find_event(&id, event_id)).await?;
    Ok(found.map(|(mut seqs, version)| FoundEvent { seq: seqs.pop(), earlier: seqs, version }))
}

async fn stored_events(bodies: BodyReader<'_>, metas: Vec<EventRef>) -> Result<Vec<StoredEvent>, ReadError> {
    let bodies = bodies.read(metas.iter().map(|meta| (meta.seq, meta.location))).await?;
    let events = metas.into_iter().zip(bodies).map(|(meta, body)| StoredEvent {
        seq: meta.seq,
        body,
        token_count: meta.token_count,
        inserted_at_ms: meta.inserted_at_ms,
        rewound: false,
        part_tokens: Vec::new(),
    });
    Ok(events.collect())
}

/// The range of seqs that a query means, in a log of `last_seq` events. The `skipped` ones do not count.
fn resolve(query: &EventsQuery, last_seq: u64, skipped: &RewoundSet) -> EventRange {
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
        let range = resolve(&query, last_seq, &RewoundSet::NONE);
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
