//! Converts values between the types of this node and those sent between nodes.

use super::wire::{
    ChangePage, Cut, Description, DigestPage, Event, EventPage, EventsAsked, LeftOut, OverBudget, Reason,
    Segment, Status, Window, WindowAsked, WindowMessage, WindowNote,
};
use crate::conversation as domain;
use crate::shards;

/// Implements both conversions between two structs with the same fields.
macro_rules! same_members {
    ($($here:path, $wire:ident { $($member:ident),+ };)+) => {$(
        impl From<$here> for $wire {
            fn from(value: $here) -> Self {
                Self { $($member: value.$member.into()),+ }
            }
        }
        impl From<$wire> for $here {
            fn from(value: $wire) -> Self {
                Self { $($member: value.$member.into()),+ }
            }
        }
    )+};
}

macro_rules! same_variants {
    ($($here:path, $wire:ident { $($variant:ident),+ };)+) => {$(
        impl From<$here> for $wire {
            fn from(value: $here) -> Self {
                use $here as Here;
                match value { $(Here::$variant => Self::$variant),+ }
            }
        }
        impl From<$wire> for $here {
            fn from(value: $wire) -> Self {
                match value { $($wire::$variant => Self::$variant),+ }
            }
        }
    )+};
}

same_members! {
    domain::Description, Description {
        token_budget, trigger_ratio, policy, metadata, status, version, last_seq, created_at_ms, updated_at_ms,
        first_version, expires_at_ms, expires_after_ms
    };
    domain::LeftOut, LeftOut { from_seq, to_seq, reason };
    domain::WindowQuery, WindowAsked { budget_tokens, at_version, explain, for_request };
    domain::OverBudget, OverBudget { seq, token_count, budget_tokens };
    domain::Cut, Cut { seq, version, rebound };
    shards::WindowMessage, WindowMessage { seq, to_seq, body, token_count, inserted_at_ms };
    shards::WindowNote, WindowNote { seq, text };
    shards::StoredEvent, Event { seq, body, token_count, inserted_at_ms, taken_back };
}

same_variants! {
    domain::Status, Status { Active, Tombstoned };
    domain::Reason, Reason {
        OverLimit, OverMaxTokens, OverBudget, ExceedsBudget, MessageSkipped, PartsSkipped, ResultCompacted,
        TakenBack
    };
}

fn all<A, B: From<A>>(values: Vec<A>) -> Vec<B> {
    values.into_iter().map(B::from).collect()
}

impl From<domain::Segment> for Segment {
    fn from(segment: domain::Segment) -> Self {
        match segment {
            domain::Segment::Summary { from_seq, to_seq } => Self { is_summary: true, from_seq, to_seq },
            domain::Segment::Live { from_seq, to_seq } => Self { is_summary: false, from_seq, to_seq },
        }
    }
}

impl From<Segment> for domain::Segment {
    fn from(Segment { is_summary, from_seq, to_seq }: Segment) -> Self {
        if is_summary {
            domain::Segment::Summary { from_seq, to_seq }
        } else {
            domain::Segment::Live { from_seq, to_seq }
        }
    }
}

impl From<shards::Window> for Window {
    fn from(window: shards::Window) -> Self {
        Self {
            version: window.version,
            used_tokens: window.used_tokens,
            needs_compaction: window.needs_compaction,
            compaction_due: window.compaction_due,
            over_budget: window.over_budget.map(Into::into),
            cut: window.cut.map(Into::into),
            cut_to: window.cut_to,
            segments: all(window.segments),
            messages: all(window.messages),
            left_out: all(window.left_out),
            summaries_left_out: window.summaries_left_out,
            notes: all(window.notes),
        }
    }
}

impl From<Window> for shards::Window {
    fn from(window: Window) -> Self {
        Self {
            version: window.version,
            used_tokens: window.used_tokens,
            needs_compaction: window.needs_compaction,
            compaction_due: window.compaction_due,
            over_budget: window.over_budget.map(Into::into),
            cut: window.cut.map(Into::into),
            cut_to: window.cut_to,
            segments: all(window.segments),
            messages: all(window.messages),
            left_out: all(window.left_out),
            summaries_left_out: window.summaries_left_out,
            skipped: Vec::new(),
            fingerprints: Vec::new(),
            notes: all(window.notes),
        }
    }
}

impl From<shards::EventPage> for EventPage {
    fn from(page: shards::EventPage) -> Self {
        let shards::EventPage { events, has_more, version, last_seq, status, first_version } = page;
        Self { events: all(events), has_more, version, last_seq, status: status.into(), first_version }
    }
}

impl From<EventPage> for shards::EventPage {
    fn from(page: EventPage) -> Self {
        let EventPage { events, has_more, version, last_seq, status, first_version } = page;
        Self { events: all(events), has_more, version, last_seq, status: status.into(), first_version }
    }
}

impl From<shards::DigestPage> for DigestPage {
    fn from(page: shards::DigestPage) -> Self {
        let shards::DigestPage { first_version, version, archived_version, digests } = page;
        let digests = digests.iter().map(|digest| ((digest >> 64) as u64, *digest as u64)).collect();
        Self { version, archived_version, digests, first_version }
    }
}

impl From<DigestPage> for shards::DigestPage {
    fn from(page: DigestPage) -> Self {
        let digest = |(high, low)| u128::from(high) << 64 | u128::from(low);
        let DigestPage { version, archived_version, digests, first_version } = page;
        let digests = digests.into_iter().map(|(high, low): (u64, u64)| digest((high, low))).collect();
        Self { first_version, version, archived_version, digests }
    }
}

impl From<shards::ChangePage> for ChangePage {
    fn from(page: shards::ChangePage) -> Self {
        let shards::ChangePage { changes, version, status, first_version } = page;
        let changes = changes.into_iter().map(|change| change.map(Into::into)).collect();
        Self { changes, version, status: status.into(), first_version }
    }
}

impl From<ChangePage> for shards::ChangePage {
    fn from(page: ChangePage) -> Self {
        let ChangePage { changes, version, status, first_version } = page;
        let changes = changes.into_iter().map(|change| change.map(Into::into)).collect();
        Self { changes, version, status: status.into(), first_version }
    }
}

impl From<&shards::EventsQuery> for EventsAsked {
    fn from(query: &shards::EventsQuery) -> Self {
        let shards::EventsQuery {
            from_seq,
            to_seq,
            cursor,
            order,
            tail_offset,
            skip_taken_back,
            limit,
            limit_bytes,
        } = *query;
        let descending = order == shards::Order::Descending;
        Self {
            from_seq,
            to_seq,
            cursor,
            descending,
            tail_offset,
            skip_taken_back,
            limit: limit as u64,
            limit_bytes,
        }
    }
}

impl From<EventsAsked> for shards::EventsQuery {
    fn from(asked: EventsAsked) -> Self {
        let EventsAsked {
            from_seq,
            to_seq,
            cursor,
            descending,
            tail_offset,
            skip_taken_back,
            limit,
            limit_bytes,
        } = asked;
        let order = if descending { shards::Order::Descending } else { shards::Order::Ascending };
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        Self { from_seq, to_seq, cursor, order, tail_offset, skip_taken_back, limit, limit_bytes }
    }
}
