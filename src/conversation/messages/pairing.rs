//! Pairs each tool result with its call, which *resolves* the call. This happens once, when the result is
//! appended. The result stores how many messages back its call is, so that planning a window needs no search.
//!
//! - A result with an id belongs to the call with that id: an unresolved one if there is any, or else the
//!   newest. So one call may have several results.
//! - If no call has that id, the result resolves the next unresolved call without an id.
//! - A result without an id also resolves the next unresolved call without an id. If there is none, it
//!   resolves the next unresolved call of any kind.
//!
//! Each message of the user without tool parts begins an *exchange*. The next call is taken from the newest
//! exchange that has an unresolved one, and there it is the oldest. So a call that never gets a result does
//! not shift the later pairs:
//!
//! ```text
//! 1  user       a text
//! 2  assistant  call            never gets a result
//! 3  user       a text          begins a new exchange
//! 4  assistant  call
//! 5  tool       result          belongs to the call in 4, not the one in 2
//! ```
//!
//! A result finds no call if it comes more than [`PAIR_REACH`] messages later, or if [`MAX_PENDING_CALLS`]
//! newer calls are unresolved. It is then kept without one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::kinds::is_whole_exchange;
use super::message::{CallRef, MessageMeta, NewMessage, Parts, RoleKind, StoredPart, ToolLink};
use super::part::{PartKind, PartMeta, ToolRef};
use crate::codec::{CodecError, Reader, Writer};

/// How many messages after its call a result may come.
pub const PAIR_REACH: u64 = 16 * 1024;
/// Maximum number of unresolved calls that are remembered.
pub const MAX_PENDING_CALLS: usize = 128;
/// Maximum number of resolved calls that are remembered. Further results may name their ids.
const MAX_RESOLVED_CALLS: usize = 16;

/// The calls that later results may resolve.
///
/// - They are sorted by message, and within a message by part.
/// - Their exchange never decreases.
/// - After each message, at most [`MAX_PENDING_CALLS`] unresolved and [`MAX_RESOLVED_CALLS`] resolved ones
///   are left.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct RecentCalls {
    calls: Vec<RecentCall>,
    /// Number of the current exchange. It is counted only while calls are remembered.
    exchange: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct RecentCall {
    seq: u64,
    part: u32,
    exchange: u64,
    digest: Option<u64>,
    resolved: bool,
}

impl RecentCalls {
    /// Links the tool results in the message at `seq` to their calls, and remembers its own calls.
    pub(crate) fn link(&mut self, seq: u64, message: &NewMessage) -> Parts {
        let uses_tools = message.parts.iter().any(|part| part.tool != ToolRef::None);
        if !uses_tools {
            if message.role == RoleKind::User && !self.calls.is_empty() {
                self.exchange += 1;
            }
            if let [PartMeta { kind: PartKind::TEXT, .. }] = message.parts.as_slice() {
                return Parts::TEXT;
            }
        }
        let mut index = if uses_tools { CallIndex::of(&self.calls) } else { CallIndex::default() };
        let link = |(position, part): (usize, &PartMeta)| StoredPart {
            kind: part.kind.clone(),
            tokens: part.tokens,
            marker_tokens: part.marker_tokens,
            tool: self.link_part(&mut index, seq, position as u32, part.tool),
        };
        let parts = message.parts.iter().enumerate().map(link).collect();
        if uses_tools {
            self.forget(seq);
        }
        Parts::new(parts)
    }

    /// Like [`Self::link`], for a restored message whose `links` were recorded, one for each part.
    pub(crate) fn relink(&mut self, seq: u64, message: &NewMessage, links: &[ToolLink]) -> Parts {
        let uses_tools = links.iter().any(|link| *link != ToolLink::None);
        if !uses_tools && message.role == RoleKind::User && !self.calls.is_empty() {
            self.exchange += 1;
        }
        let mut parts = Vec::with_capacity(links.len());
        for (part, (meta, &tool)) in (0..).zip(message.parts.iter().zip(links)) {
            match tool {
                ToolLink::Call => {
                    let digest = match meta.tool {
                        ToolRef::Call(digest) | ToolRef::Exchange(digest) => digest,
                        ToolRef::Result(_) | ToolRef::None => None,
                    };
                    let resolved = matches!(meta.tool, ToolRef::Exchange(_));
                    self.calls.push(RecentCall { seq, part, exchange: self.exchange, digest, resolved });
                }
                ToolLink::Result(Some(call)) => self.mark_resolved(seq, call),
                ToolLink::Result(None) | ToolLink::None => {}
            }
            let PartMeta { tokens, marker_tokens, .. } = *meta;
            parts.push(StoredPart { kind: meta.kind.clone(), tokens, marker_tokens, tool });
        }
        if uses_tools {
            self.forget(seq);
        }
        Parts::new(parts)
    }

    /// Marks the call that a result at `seq` is linked to as resolved, if it is remembered.
    fn mark_resolved(&mut self, seq: u64, CallRef { back, part }: CallRef) {
        let of = (seq.saturating_sub(back.into()), part);
        if let Ok(at) = self.calls.binary_search_by_key(&of, |call| (call.seq, call.part)) {
            self.calls[at].resolved = true;
        }
    }

    fn link_part(&mut self, index: &mut CallIndex, seq: u64, part: u32, tool: ToolRef) -> ToolLink {
        match tool {
            ToolRef::None => ToolLink::None,
            ToolRef::Call(digest) => {
                self.push(index, RecentCall { seq, part, exchange: self.exchange, digest, resolved: false });
                ToolLink::Call
            }
            ToolRef::Result(Some(digest)) => {
                let call = index.named(digest).or_else(|| index.next_of(None));
                ToolLink::Result(call.and_then(|call| self.resolve(index, call, seq)))
            }
            ToolRef::Result(None) => {
                let call = index.next_of(None).or_else(|| index.next());
                ToolLink::Result(call.and_then(|call| self.resolve(index, call, seq)))
            }
            ToolRef::Exchange(digest) => {
                let call = digest.and_then(|digest| index.named(digest));
                if let Some(call) = call.and_then(|call| self.resolve(index, call, seq)) {
                    return ToolLink::Result(Some(call));
                }
                self.push(index, RecentCall { seq, part, exchange: self.exchange, digest, resolved: true });
                ToolLink::Call
            }
        }
    }

    fn push(&mut self, index: &mut CallIndex, call: RecentCall) {
        let follows = |last: &RecentCall| {
            (last.seq, last.part) < (call.seq, call.part) && last.exchange <= call.exchange
        };
        debug_assert!(self.calls.last().is_none_or(follows), "calls are sorted");
        index.add(self.calls.len(), &call);
        self.calls.push(call);
    }

    /// Marks the call as resolved. `None` if it is out of reach.
    fn resolve(&mut self, index: &mut CallIndex, at: usize, seq: u64) -> Option<CallRef> {
        let call = &mut self.calls[at];
        let back = seq - call.seq;
        if back > PAIR_REACH {
            return None;
        }
        index.remove_pending(at, call);
        call.resolved = true;
        Some(CallRef { back: back as u32, part: call.part })
    }

    /// Forgets calls that are out of reach or too many, after the message at `seq`. Of the resolved calls
    /// with one id, only the newest can get another result, so the others are forgotten too.
    pub(crate) fn forget(&mut self, seq: u64) {
        let mut ids = BTreeSet::new();
        let mut resolved = 0;
        let mut pending = 0;
        let mut newest_first = std::mem::take(&mut self.calls);
        newest_first.reverse();
        newest_first.retain(|call| {
            if seq - call.seq > PAIR_REACH {
                return false;
            }
            if !call.resolved {
                pending += 1;
                return pending <= MAX_PENDING_CALLS;
            }
            let may_be_asked_for = call.digest.is_some_and(|digest| ids.insert(digest));
            resolved += usize::from(may_be_asked_for);
            may_be_asked_for && resolved <= MAX_RESOLVED_CALLS
        });
        newest_first.reverse();
        self.calls = newest_first;
        if self.calls.is_empty() {
            *self = RecentCalls::default();
        }
    }

    /// Forgets the calls in messages after `seq`, which were rewound. Older ones stay as they are, also if
    /// their results were rewound: another result may name their ids.
    pub(crate) fn rewind_after(&mut self, seq: u64) {
        self.calls.retain(|call| call.seq <= seq);
        if self.calls.is_empty() {
            *self = RecentCalls::default();
        }
    }

    /// The seq, the part and the digest of each call that has an ID.
    pub(crate) fn ids(&self) -> impl Iterator<Item = (u64, u32, u64)> {
        self.calls.iter().filter_map(|call| Some((call.seq, call.part, call.digest?)))
    }

    /// The seqs of the unresolved calls of the current exchange, in order.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = u64> {
        self.calls.iter().filter(|call| !call.resolved && call.exchange == self.exchange).map(|call| call.seq)
    }

    /// The seqs of the unresolved calls of the exchange that has a call at `seq`.
    pub(crate) fn unresolved_beside(&self, seq: u64) -> impl Iterator<Item = u64> {
        let exchange = self.calls.iter().find(|call| call.seq == seq).map(|call| call.exchange);
        let unresolved =
            self.calls.iter().filter(move |call| !call.resolved && Some(call.exchange) == exchange);
        unresolved.map(|call| call.seq)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.calls.capacity() * size_of::<RecentCall>()
    }

    pub(crate) fn write(&self, out: &mut Writer) {
        out.count(self.calls.len());
        if self.calls.is_empty() {
            return;
        }
        out.varint(self.exchange);
        let mut before = 0;
        for call in &self.calls {
            out.varint(call.seq - before);
            out.varint(call.part.into());
            out.varint(self.exchange - call.exchange);
            out.u8(u8::from(call.resolved) | u8::from(call.digest.is_some()) << 1);
            if let Some(digest) = call.digest {
                out.fixed_u64(digest);
            }
            before = call.seq;
        }
    }

    /// Reads the calls. Checks that they are sorted and that none is after `last_seq`.
    pub(crate) fn read(input: &mut Reader, last_seq: u64) -> Result<RecentCalls, CodecError> {
        const INVALID: CodecError = CodecError::Invalid("recent calls");
        let count = input.count()?;
        if count > MAX_PENDING_CALLS + MAX_RESOLVED_CALLS {
            return Err(INVALID);
        }
        if count == 0 {
            return Ok(RecentCalls::default());
        }
        let exchange = input.varint()?;
        let mut calls = Vec::with_capacity(count);
        let mut seq = 0u64;
        let mut oldest = 0;
        for _ in 0..count {
            seq = seq.checked_add(input.varint()?).filter(|seq| *seq <= last_seq).ok_or(INVALID)?;
            let part = input.varint_u32()?;
            let of = exchange.checked_sub(input.varint()?).filter(|of| *of >= oldest).ok_or(INVALID)?;
            oldest = of;
            let flags = input.u8()?;
            if flags > 3 {
                return Err(INVALID);
            }
            let digest = if flags & 2 != 0 { Some(input.fixed_u64()?) } else { None };
            calls.push(RecentCall { seq, part, exchange: of, digest, resolved: flags & 1 != 0 });
        }
        Ok(RecentCalls { calls, exchange })
    }
}

impl MessageMeta {
    /// The seqs of the messages whose calls this one resolves, if it is at `seq`.
    pub(crate) fn calls_of_results(&self, seq: u64) -> impl Iterator<Item = u64> {
        self.parts.listed().unwrap_or_default().iter().filter_map(move |part| match part.tool {
            ToolLink::Result(call) => seq.checked_sub(call?.back.into()),
            ToolLink::Call | ToolLink::None => None,
        })
    }
}

/// Rebuilds the calls for a fork that ends in the middle of its source's log. The source's record has only
/// the calls at the end of the log.
impl RecentCalls {
    /// The calls among these messages that later results may resolve, as their links tell it. Their ids are
    /// missing: see [`Self::name`]. Calls that were rewound are left out.
    ///
    /// The source may have forgotten some of these calls: it forgets the oldest when too many follow. If the
    /// newer ones are rewound, the old ones stay forgotten in the source, but not in the fork.
    pub(crate) fn of_links(
        first_seq: u64,
        metas: &[MessageMeta],
        is_gap: impl Fn(u64) -> bool,
    ) -> RecentCalls {
        let mut recent = RecentCalls::default();
        for (seq, meta) in (first_seq..).zip(metas) {
            let parts = meta.parts.listed().unwrap_or_default();
            let uses_tools = parts.iter().any(|part| part.tool != ToolLink::None);
            if !uses_tools && meta.role == RoleKind::User && !recent.calls.is_empty() {
                recent.exchange += 1;
            }
            for (part, stored) in (0..).zip(parts) {
                match stored.tool {
                    ToolLink::Call => recent.calls.push(RecentCall {
                        seq,
                        part,
                        exchange: recent.exchange,
                        digest: None,
                        resolved: is_whole_exchange(&stored.kind),
                    }),
                    ToolLink::Result(Some(call)) => recent.mark_resolved(seq, call),
                    ToolLink::Result(None) | ToolLink::None => {}
                }
            }
        }
        recent.calls.retain(|call| !is_gap(call.seq));
        let mut resolved = 0;
        let mut pending = 0;
        recent.calls.reverse();
        recent.calls.retain(|call| {
            let (count, max) = if call.resolved {
                (&mut resolved, MAX_RESOLVED_CALLS)
            } else {
                (&mut pending, MAX_PENDING_CALLS)
            };
            *count += 1;
            *count <= max
        });
        recent.calls.reverse();
        recent
    }

    /// The seqs of the messages with these calls, in order.
    pub(crate) fn messages(&self) -> Vec<u64> {
        let mut seqs: Vec<u64> = self.calls.iter().map(|call| call.seq).collect();
        seqs.dedup();
        seqs
    }

    /// Adds the ids of the calls in the message at `seq`, as it was appended.
    pub(crate) fn name(&mut self, seq: u64, message: &NewMessage) {
        for call in self.calls.iter_mut().filter(|call| call.seq == seq) {
            call.digest = match message.parts.get(call.part as usize).map(|part| part.tool) {
                Some(ToolRef::Call(digest) | ToolRef::Exchange(digest)) => digest,
                _ => None,
            };
        }
    }
}

/// Finds calls by id and by order while one message is linked. Without it, each part would search through all
/// calls, which takes quadratic time for a message with many parts.
#[derive(Default)]
struct CallIndex {
    /// Positions of unresolved calls. The newest exchange comes first, and within an exchange the oldest
    /// call.
    pending: BTreeSet<(Reverse<u64>, usize)>,
    /// The unresolved calls, sorted by id first.
    pending_by_id: BTreeSet<(Option<u64>, Reverse<u64>, usize)>,
    /// Position of the newest call for each id, resolved or not.
    newest: BTreeMap<u64, usize>,
}

impl CallIndex {
    fn of(calls: &[RecentCall]) -> CallIndex {
        let mut index = CallIndex::default();
        calls.iter().enumerate().for_each(|(at, call)| index.add(at, call));
        index
    }

    fn add(&mut self, at: usize, call: &RecentCall) {
        if !call.resolved {
            self.pending.insert((Reverse(call.exchange), at));
            self.pending_by_id.insert((call.digest, Reverse(call.exchange), at));
        }
        if let Some(digest) = call.digest {
            self.newest.insert(digest, at);
        }
    }

    fn remove_pending(&mut self, at: usize, call: &RecentCall) {
        self.pending.remove(&(Reverse(call.exchange), at));
        self.pending_by_id.remove(&(call.digest, Reverse(call.exchange), at));
    }

    /// The call with this id: the next unresolved one, or else the newest.
    fn named(&self, digest: u64) -> Option<usize> {
        self.next_of(Some(digest)).or_else(|| self.newest.get(&digest).copied())
    }

    /// The next unresolved call.
    fn next(&self) -> Option<usize> {
        self.pending.first().map(|(_, at)| *at)
    }

    /// The next unresolved call with this id, or without an id if `digest` is `None`.
    fn next_of(&self, digest: Option<u64>) -> Option<usize> {
        let mut from = self.pending_by_id.range((digest, Reverse(u64::MAX), 0)..);
        from.next().filter(|(found, ..)| *found == digest).map(|(.., at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn message(tools: &[ToolRef]) -> NewMessage {
        let part = |&tool| PartMeta { kind: PartKind::Known(1), tokens: 1, marker_tokens: 1, tool };
        let parts = tools.iter().map(part).collect();
        NewMessage {
            body: bytes::Bytes::new(),
            token_count: 1,
            role: RoleKind::Other,
            parts,
            hints: Default::default(),
        }
    }

    /// The call of the result at `seq`: how many messages back it is, and which part.
    fn call_of(calls: &mut RecentCalls, seq: u64, result: ToolRef) -> Option<(u32, u32)> {
        let padding = ToolRef::None;
        let parts = calls.link(seq, &message(&[padding, result]));
        match parts.listed().unwrap()[1].tool {
            ToolLink::Result(call) => call.map(|call| (call.back, call.part)),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_result_finds_its_call_within_reach() {
        for (distance, found) in [(PAIR_REACH, Some((PAIR_REACH as u32, 0))), (PAIR_REACH + 1, None)] {
            let mut calls = RecentCalls::default();
            calls.link(5, &message(&[ToolRef::Call(Some(1))]));
            assert_eq!(call_of(&mut calls, 5 + distance, ToolRef::Result(Some(1))), found);
        }
    }

    #[test]
    fn the_newest_unresolved_calls_are_remembered() {
        let mut calls = RecentCalls::default();
        for seq in 1..=MAX_PENDING_CALLS as u64 + 1 {
            calls.link(seq, &message(&[ToolRef::Call(Some(seq))]));
        }
        assert_eq!(call_of(&mut calls, 500, ToolRef::Result(Some(1))), None);
        assert_eq!(call_of(&mut calls, 501, ToolRef::Result(Some(2))), Some((499, 0)));
    }

    #[test]
    fn several_results_may_name_one_call() {
        let mut calls = RecentCalls::default();
        calls.link(1, &message(&[ToolRef::Call(Some(9)), ToolRef::Call(Some(8))]));
        for seq in 2..50 {
            assert_eq!(call_of(&mut calls, seq, ToolRef::Result(Some(8))), Some((seq as u32 - 1, 1)));
        }
        assert_eq!(call_of(&mut calls, 50, ToolRef::Result(Some(9))), Some((49, 0)));
    }

    /// The same links, found by a simple search through all calls for every part.
    fn link_by_scanning(recent: &mut RecentCalls, seq: u64, tools: &[ToolRef]) -> Vec<ToolLink> {
        fn next(calls: &[RecentCall], wanted: impl Fn(&RecentCall) -> bool) -> Option<usize> {
            let pending = |call: &RecentCall| !call.resolved && wanted(call);
            let newest = calls.iter().rfind(|call| pending(call))?.exchange;
            calls.iter().position(|call| call.exchange == newest && pending(call))
        }
        let named = |calls: &[RecentCall], digest| {
            let same = |call: &RecentCall| call.digest == Some(digest);
            next(calls, same).or_else(|| calls.iter().rposition(same))
        };
        let unnamed = |call: &RecentCall| call.digest.is_none();
        let mut links = Vec::new();
        for (part, tool) in (0..).zip(tools) {
            let calls = &mut recent.calls;
            let found = match *tool {
                ToolRef::None | ToolRef::Call(_) => None,
                ToolRef::Result(Some(digest)) => named(calls, digest).or_else(|| next(calls, unnamed)),
                ToolRef::Result(None) => next(calls, unnamed).or_else(|| next(calls, |_| true)),
                ToolRef::Exchange(digest) => digest.and_then(|digest| named(calls, digest)),
            };
            let found = found.filter(|at| seq - calls[*at].seq <= PAIR_REACH);
            let paired = found.map(|at| {
                calls[at].resolved = true;
                CallRef { back: (seq - calls[at].seq) as u32, part: calls[at].part }
            });
            links.push(match *tool {
                ToolRef::None => ToolLink::None,
                ToolRef::Call(digest) | ToolRef::Exchange(digest) if paired.is_none() => {
                    let resolved = matches!(tool, ToolRef::Exchange(_));
                    calls.push(RecentCall { seq, part, exchange: recent.exchange, digest, resolved });
                    ToolLink::Call
                }
                _ => ToolLink::Result(paired),
            });
        }
        recent.forget(seq);
        links
    }

    fn tool() -> impl Strategy<Value = ToolRef> {
        let id = prop_oneof![1 => Just(None), 2 => (0..4u64).prop_map(Some), 1 => (0..300u64).prop_map(Some)];
        (id, 0..10u8).prop_map(|(id, which)| match which {
            0 => ToolRef::None,
            1..6 => ToolRef::Call(id),
            6..9 => ToolRef::Result(id),
            _ => ToolRef::Exchange(id),
        })
    }

    proptest! {
        #[test]
        fn links_are_the_same_as_by_a_simple_search(
            messages in vec(
                (prop_oneof![9 => 1..3u64, 1 => PAIR_REACH - 2..PAIR_REACH + 2],
                 prop_oneof![8 => vec(tool(), 0..6), 1 => vec(tool(), 0..400)]),
                0..40,
            ),
        ) {
            let mut linked = RecentCalls::default();
            let mut scanned = RecentCalls::default();
            let mut seq = 0;
            for (gap, tools) in messages {
                seq += gap;
                let message = NewMessage { role: RoleKind::User, ..message(&tools) };
                let parts = linked.link(seq, &message);
                if tools.iter().all(|tool| *tool == ToolRef::None) {
                    scanned.link(seq, &message);
                } else {
                    let links: Vec<_> = parts.listed().unwrap().iter().map(|part| part.tool).collect();
                    prop_assert_eq!(links, link_by_scanning(&mut scanned, seq, &tools));
                }
                prop_assert_eq!(&linked, &scanned);
            }
        }
    }

    #[test]
    fn nothing_is_remembered_without_tools() {
        let mut calls = RecentCalls::default();
        calls.link(1, &message(&[ToolRef::None]));
        assert_eq!(calls, RecentCalls::default());
        calls.link(2, &message(&[ToolRef::Call(None)]));
        assert_eq!(call_of(&mut calls, 3, ToolRef::Result(None)), Some((1, 0)));
        assert_eq!(calls, RecentCalls::default());
    }
}
