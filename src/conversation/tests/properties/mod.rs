//! Applies random histories to a real conversation and to the simple model. Both must agree on every outcome,
//! and on everything that is read: see `reads`.

mod manifests;
mod reads;

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::{ProptestConfig, proptest};
use proptest::sample::select;

use super::super::*;
use super::generate::{Op, history, history_of_summaries};
use super::model::{Model, ModelEvent, ModelItem};
use super::{FIRST_VERSIONS, Harness, text, without_positions};
use crate::messages::side::Side;

/// Stands for the body of a request if one of its events was redacted.
const ANY_BODY: u8 = u8::MAX;

fn idempotency(key: Option<(u8, u8)>) -> Option<Idempotency> {
    // A digest of zeros is that of a request with a redacted message. No other request has it.
    key.map(|(key, body)| Idempotency { key: [key; 16], body: [body + 1; 16] })
}

/// A real conversation and its model. The model's versions count from 0, those of the conversation from
/// `first_version`.
struct Pair {
    first_version: u64,
    real: Harness,
    model: Model,
    keys: BTreeMap<u8, (u8, Written)>,
    tombstoned: bool,
    metadata: serde_json::Map<String, serde_json::Value>,
    /// For each version, the window that was planned while it was current.
    windows: Vec<WindowPlan>,
}

impl Pair {
    fn new(first_version: u64) -> Pair {
        Pair::begin(first_version, Harness::of_generation(first_version))
    }

    /// Begins a generation of the conversation, which does not exist.
    fn begin(first_version: u64, real: Harness) -> Pair {
        let mut pair = Pair {
            first_version,
            real,
            model: Model::default(),
            keys: BTreeMap::new(),
            tombstoned: false,
            metadata: serde_json::Map::new(),
            windows: Vec::new(),
        };
        assert_eq!(pair.real.apply(super::append(vec![text(1)])), Outcome::Rejected(Rejection::NotFound));
        let created = pair.real.apply(super::put());
        assert!(matches!(created, Outcome::Settled { created: true, changed: true, .. }));
        pair.model.items.push(ModelItem::Created(Settings::default()));
        pair.remember_window();
        pair
    }

    /// A version of the model, as the conversation counts it.
    fn outer(&self, version: u64) -> u64 {
        self.first_version + version
    }

    fn remember_window(&mut self) {
        let plan = self.real.window(&WindowQuery { explain: true, ..WindowQuery::default() }).unwrap();
        let plan = without_positions(plan);
        // Versions within a batch were never current. They get the window of the version after the batch.
        self.windows.resize(self.model.version() as usize, plan.clone());
        self.windows.push(plan);
    }

    fn run(&mut self, op: Op) {
        match op {
            Op::Wait { ms } => self.real.now_ms = self.real.now_ms.saturating_add_signed(ms),
            Op::Put { budget, ratio, policy, metadata } => self.put(budget, ratio, policy, metadata),
            Op::Patch(patch) => self.patch(patch, |patch| Action::PatchMetadata { patch }),
            Op::PatchUntouched(patch) => {
                let before = self.real.current().updated_at_ms();
                self.patch(patch, |patch| Action::PatchUntouched { patch });
                assert_eq!(self.real.current().updated_at_ms(), before);
            }
            // The model ignores it, since it must change nothing that the model has.
            Op::Retain(after_ms) => {
                let keys = after_ms.filter(|after_ms| *after_ms > 1).map(|_| "a".to_owned());
                let keys = crate::RetentionKeys::new(keys.into_iter().collect()).unwrap();
                let period = after_ms.map(|after_ms| crate::RetentionPeriod { after_ms, grace_ms: 7, keys });
                self.real.apply(Action::Retain(period));
            }
            Op::Append { messages, key, version_off_by } => self.append(messages, key, version_off_by),
            Op::Write { messages, key, version_off_by, patch, close } => {
                self.write(messages, key, version_off_by, patch, close);
            }
            Op::Rewind { to, once } => self.rewind(to, once),
            Op::Compact { from, to, replacement } => self.compact(from, to, replacement, None),
            Op::Summarise { from, to, replacement, read_ago } => {
                self.compact(from, to, replacement, Some(self.model.version().saturating_sub(read_ago)));
            }
            Op::Trim { archived, keep, upto } => self.trim(archived, keep, upto),
            Op::Redact { at } => self.redact(at),
            Op::RedactQuote { at, of, is_stale } => self.redact_quote(at, of, is_stale),
            Op::Rules(rules) => self.real.rules = rules,
            Op::Overflow { max_tokens } => self.overflow(max_tokens),
            Op::Tombstone => {
                let expected = Outcome::Tombstoned { changed: !self.tombstoned };
                assert_eq!(self.real.apply(Action::Tombstone), expected);
                if !self.tombstoned {
                    self.model.items.push(ModelItem::Tombstoned);
                }
                self.tombstoned = true;
            }
            Op::Erase => self.erase(),
        }
        self.check_current();
    }

    fn overflow(&mut self, max_tokens: u64) {
        let outcome = self.real.apply(Action::Overflow { max_tokens });
        if self.tombstoned {
            return assert_eq!(outcome, Outcome::Rejected(Rejection::Tombstoned));
        }
        let is_retry = self.model.items.last() == Some(&ModelItem::Overflow(max_tokens));
        assert!(matches!(outcome, Outcome::Written(Written { deduped, .. }) if deduped == is_retry));
        self.model.items.extend((!is_retry).then_some(ModelItem::Overflow(max_tokens)));
    }

    /// Nothing of the old generation may show in the new one, whose versions begin above.
    fn erase(&mut self) {
        let erased = Outcome::Erased { index: self.real.index + 1 };
        assert_eq!(self.real.apply(Action::Erase), erased);
        assert_eq!(self.real.apply(Action::Erase), erased, "a retry gets the same outcome");
        let first_version = self.outer(self.model.version()) + 1;
        *self = Pair::begin(first_version, std::mem::replace(&mut self.real, Harness::new()));
    }

    /// The event keeps its seq, its token counts and its links.
    fn redact(&mut self, at: u64) {
        let seq = (at * (self.model.events.len() as u64 + 1)).div_ceil(1_000);
        let event = seq.checked_sub(1).and_then(|index| self.model.events.get_mut(index as usize));
        let Some(ModelEvent { message, .. }) = event else {
            let outcome = self.real.apply(Action::Redact {
                seq,
                placeholder: text(0),
                at_version: None,
                ends_summaries: false,
            });
            return assert!(
                matches!(outcome, Outcome::Rejected(Rejection::InvalidRange { .. })),
                "{outcome:?}"
            );
        };
        for part in &mut message.parts {
            let is_result = matches!(part.tool, ToolRef::Result(_));
            part.kind = PartKind::new(if is_result { "tool_result" } else { REDACTED_PART }).unwrap();
        }
        message.body = Bytes::from_static(b"(erased)");
        message.hints = Hints::NONE;
        let placeholder = NewMessage { token_count: 0, ..message.clone() };
        let ends_summaries = at.is_multiple_of(2);
        let outcome = self.real.apply(Action::Redact { seq, placeholder, at_version: None, ends_summaries });
        let ended = ends_summaries.then(|| self.model.end_summaries(seq, self.real.rules));
        self.model.items.push(ModelItem::Redacted(seq));
        self.forget_body(seq);
        let version = self.model.version();
        let mut summaries = self.model.summaries_at(version);
        summaries.retain(|(from, to, said)| (*from..=*to).contains(&seq) && !said.is_empty());
        let summaries = ended.unwrap_or_else(|| summaries.iter().map(|(from, to, _)| (*from, *to)).collect());
        let index = self.real.index;
        let version = self.outer(version);
        assert_eq!(outcome, Outcome::Redacted { index, version, summaries });
    }

    /// Only the event's body changes.
    fn redact_quote(&mut self, at: u64, of: u64, is_stale: bool) {
        let last_seq = self.model.events.len() as u64;
        let [seq, of_seq] = [at, of].map(|at| (at * (last_seq + 1)).div_ceil(1_000));
        let at_version = self.outer(self.model.version());
        let event = seq.checked_sub(1).and_then(|index| self.model.events.get(index as usize));
        let read =
            event.filter(|_| !is_stale).map_or(&b"(an older body)"[..], |event| &event.message.body[..]);
        let replaced = (read.len() as u32, crc32c::crc32c(read));
        let body = Bytes::from(format!("(without quotes at {at_version})"));
        let quote = RedactQuote { seq, of_seq, at_version, replaced, body: body.clone() };
        let outcome = self.real.apply(Action::RedactQuote(quote));
        if ![seq, of_seq].iter().all(|seq| (1..=last_seq).contains(seq)) {
            return assert!(
                matches!(outcome, Outcome::Rejected(Rejection::InvalidRange { .. })),
                "{outcome:?}"
            );
        }
        if is_stale {
            let conflict = Rejection::Conflict { expected: at_version, current: at_version };
            return assert_eq!(outcome, Outcome::Rejected(conflict));
        }
        self.model.events[seq as usize - 1].message.body = body;
        let summaries = self.model.end_summaries(seq, self.real.rules);
        self.model.items.push(ModelItem::RedactedQuote { seq, of_seq });
        self.forget_body(seq);
        assert_eq!(outcome, Outcome::Redacted { index: self.real.index, version: at_version + 1, summaries });
    }

    /// A new body changes the windows of older versions too, and what a repeated request must be like.
    fn forget_body(&mut self, seq: u64) {
        self.windows.iter_mut().for_each(|plan| plan.version = u64::MAX);
        let with_it = self.keys.values_mut().filter(|(_, written)| written.seqs.contains(&seq));
        with_it.for_each(|(body, _)| *body = ANY_BODY);
    }

    fn put(
        &mut self,
        token_budget: Option<u64>,
        trigger_ratio: Option<f64>,
        policy: Option<&'static str>,
        metadata: Option<&'static str>,
    ) {
        let policy = policy.map(|json| Policy::parse(Bytes::from_static(json.as_bytes())).unwrap());
        let action = Action::Put(Put {
            token_budget,
            trigger_ratio,
            policy: policy.clone(),
            metadata: metadata.map(Bytes::from_static_str),
            ..Put::default()
        });
        let outcome = self.real.apply(action);
        if self.tombstoned {
            return assert_eq!(outcome, Outcome::Rejected(Rejection::Tombstoned));
        }
        let current = self.model.settings_at(self.model.version());
        let settings = Settings {
            token_budget: token_budget.unwrap_or(current.token_budget),
            trigger_ratio: trigger_ratio.unwrap_or(current.trigger_ratio),
            policy: policy.unwrap_or(current.policy.clone()),
        };
        let metadata = metadata.map(|json| serde_json::from_str(json).unwrap());
        let metadata = metadata.unwrap_or(self.metadata.clone());
        if settings != *current {
            self.model.items.push(ModelItem::Settings(settings));
        } else if metadata != self.metadata {
            self.model.items.push(ModelItem::Metadata);
        }
        self.metadata = metadata;
        assert!(matches!(outcome, Outcome::Settled { created: false, .. }));
    }

    fn patch(&mut self, patch: &'static str, action: fn(Bytes) -> Action) {
        let outcome = self.real.apply(action(Bytes::from_static_str(patch)));
        if self.tombstoned {
            return assert_eq!(outcome, Outcome::Rejected(Rejection::Tombstoned));
        }
        self.merge(patch);
    }

    /// What a patch does to the model.
    fn merge(&mut self, patch: &'static str) {
        let before = self.metadata.clone();
        let patch: serde_json::Map<String, serde_json::Value> = serde_json::from_str(patch).unwrap();
        for (key, value) in patch {
            if value.is_null() {
                self.metadata.remove(&key);
            } else {
                self.metadata.insert(key, value);
            }
        }
        if before != self.metadata {
            self.model.items.push(ModelItem::Metadata);
        }
    }

    fn append(&mut self, messages: Vec<NewMessage>, key: Option<(u8, u8)>, version_off_by: Option<u64>) {
        let version = self.outer(self.model.version());
        let if_version = version_off_by.map(|off_by| version + off_by);
        let idempotency = idempotency(key);
        let outcome = self.real.apply(Action::Append { messages: messages.clone(), idempotency, if_version });
        if let Some(first) = self.applied_before(key) {
            let expected = match first {
                Ok(Written { seqs, token_counts, version, .. }) => Outcome::Appended {
                    first_seq: seqs[0],
                    last_seq: seqs[seqs.len() - 1],
                    version,
                    token_counts,
                    deduped: true,
                },
                Err(rejection) => Outcome::Rejected(rejection),
            };
            return assert_eq!(outcome, expected);
        }
        if self.tombstoned {
            return assert_eq!(outcome, Outcome::Rejected(Rejection::Tombstoned));
        }
        if let Some(expected) = if_version.filter(|expected| *expected != version) {
            return assert_eq!(
                outcome,
                Outcome::Rejected(Rejection::Conflict { expected, current: version })
            );
        }
        let written = self.add(&messages);
        let expected = Outcome::Appended {
            first_seq: written.seqs[0],
            last_seq: written.seqs[messages.len() - 1],
            version: version + messages.len() as u64,
            token_counts: written.token_counts.clone(),
            deduped: false,
        };
        assert_eq!(outcome, expected);
        self.remember(key, written);
    }

    /// Adds messages to the model.
    fn add(&mut self, messages: &[NewMessage]) -> Written {
        let last_ms = self.model.events.last().map_or(0, |event| event.at_ms);
        let at_ms = self.real.current().updated_at_ms();
        assert!(at_ms >= last_ms && at_ms >= self.real.now_ms, "time never goes back");
        let mut seqs = Vec::new();
        for message in messages {
            self.model.events.push(ModelEvent { message: message.clone(), at_ms });
            seqs.push(self.model.events.len() as u64);
            self.model.items.push(ModelItem::Event(self.model.events.len() as u64));
        }
        Written {
            seqs,
            token_counts: messages.iter().map(|message| message.token_count).collect(),
            version: self.outer(self.model.version()),
            created: false,
            deduped: false,
        }
    }

    /// What the first request with this key has done, or why another one is rejected.
    fn applied_before(&self, key: Option<(u8, u8)>) -> Option<Result<Written, Rejection>> {
        let (key, body) = key?;
        let (first_body, first) = self.keys.get(&key)?;
        let is_same = [body, ANY_BODY].contains(first_body);
        Some(if is_same { Ok(first.clone()) } else { Err(Rejection::IdempotencyConflict) })
    }

    fn remember(&mut self, key: Option<(u8, u8)>, written: Written) {
        if let Some((key, body)) = key {
            self.keys.insert(key, (body, written));
        }
    }

    fn write(
        &mut self,
        messages: Vec<NewMessage>,
        key: Option<(u8, u8)>,
        version_off_by: Option<u64>,
        patch: Option<&'static str>,
        close: bool,
    ) {
        let current = self.outer(self.model.version());
        let version = version_off_by.map(|off_by| current + off_by);
        let write = Write {
            messages: messages.clone(),
            idempotency: idempotency(key),
            create: Some(Put { token_budget: Some(1), ..Put::default() }),
            metadata: patch.map(Bytes::from_static_str),
            close,
            ..Write::default()
        };
        let guard = Guard { version, ..Guard::default() };
        let outcome = self.real.apply_if(guard, Action::Write(Box::new(write)));
        if let Some(first) = self.applied_before(key) {
            let expected = match first {
                Ok(first) => Outcome::Written(Written { deduped: true, ..first }),
                Err(rejection) => Outcome::Rejected(rejection),
            };
            return assert_eq!(outcome, expected);
        }
        if self.tombstoned {
            return assert_eq!(outcome, Outcome::Rejected(Rejection::Tombstoned));
        }
        if let Some(expected) = version.filter(|expected| *expected != current) {
            return assert_eq!(outcome, Outcome::Rejected(Rejection::Conflict { expected, current }));
        }
        patch.into_iter().for_each(|patch| self.merge(patch));
        let mut written = self.add(&messages);
        if close {
            self.model.items.push(ModelItem::Tombstoned);
            self.tombstoned = true;
            written.version += 1;
        }
        assert_eq!(outcome, Outcome::Written(written.clone()));
        self.remember(key, written);
    }

    fn rewind(&mut self, to: i64, once: bool) {
        let version = self.model.version();
        let last_seq = self.model.events.len() as u64;
        let scaled = u64::try_from(to).map(|to| (to * (last_seq + 1)).div_ceil(1_000));
        let to_seq = scaled.map_or(to, |seq| seq as i64);
        let key = (u128::MAX - u128::from(self.real.index)).to_le_bytes();
        let keyed = Action::rewind(to_seq, Some(Idempotency { key, body: key }));
        let outcome =
            self.real.apply(if once { keyed.clone() } else { Action::rewind(to_seq, None).of_protocol_6() });
        if once {
            assert_eq!(self.real.apply(keyed), outcome, "a retry gets the first outcome");
        }
        if self.tombstoned {
            return assert_eq!(outcome, Outcome::Rejected(Rejection::Tombstoned));
        }
        let transcript = self.model.transcript_at(version);
        let upto = scaled.unwrap_or_else(|_| {
            let first = transcript.len().checked_sub(to.unsigned_abs() as usize);
            first.map_or(0, |first| transcript[first] - 1)
        });
        let left = self.model.summaries_upto(version, upto);
        let around = left.iter().find(|(from, to, _)| *from <= upto && upto < *to);
        let covering = around.map(|(from, to, _)| (*from, *to));
        if upto > last_seq || covering.is_some() {
            let Outcome::Rejected(Rejection::InvalidRange { covering: found, .. }) = outcome else {
                panic!("{outcome:?}")
            };
            return assert_eq!(found, covering);
        }
        let taken: Vec<u64> = transcript.into_iter().filter(|seq| *seq > upto).collect();
        let newest = taken.last().copied();
        if let Some(to) = newest {
            self.model.items.push(ModelItem::Rewound { from: upto + 1, to });
        }
        let Outcome::Rewound { version, from_seq, to_seq, earlier } = outcome else { panic!("{outcome:?}") };
        assert_eq!(version, self.outer(self.model.version()));
        assert_eq!((from_seq, to_seq), (upto + 1, newest.unwrap_or(upto)));
        let is_earlier = |seq: &u64| earlier.iter().any(|(from, to)| (*from..=*to).contains(seq));
        let told: Vec<u64> = (from_seq..=to_seq).filter(|seq| !is_earlier(seq)).collect();
        assert_eq!(told, taken);
    }

    fn compact(
        &mut self,
        from: Option<u64>,
        to: Option<u64>,
        replacement: Vec<NewMessage>,
        read: Option<u64>,
    ) {
        let last_seq = self.model.events.len() as u64;
        let scaled = |bound: Option<u64>| bound.map(|bound| (bound * (last_seq + 1)).div_ceil(1_000));
        let range = CompactRange { from: scaled(from), to: scaled(to) };
        let said = replacement.clone();
        let if_version = None;
        let outcome = self.real.apply(match read.map(|read| self.outer(read)) {
            None => Action::summarise(range, said, if_version, None).of_protocol_6(),
            read_version => Action::summarise(range, said, if_version, read_version),
        });
        let read = read.unwrap_or(self.model.version());
        let from = range.from.unwrap_or(1);
        let to = range.to.unwrap_or(self.model.last_seq_at(read));
        let is_stale = self.model.items[read as usize + 1..].iter().any(|item| match *item {
            ModelItem::Compaction { from: f, to: t, .. } | ModelItem::Rewound { from: f, to: t } => {
                f <= to && from <= t
            }
            ModelItem::Redacted(seq) | ModelItem::RedactedQuote { seq, .. } => (from..=to).contains(&seq),
            _ => false,
        });
        let mut cut = self.model.summaries_at(self.model.version());
        cut.retain(|(f, t, _)| *f <= to && from <= *t && (*f < from || to < *t));
        // What was rewound is not cut. The range is widened by it.
        let (widening, cut): (Vec<_>, Vec<_>) = cut.into_iter().partition(|(.., said)| said.is_empty());
        if self.tombstoned {
            assert_eq!(outcome, Outcome::Rejected(Rejection::Tombstoned));
        } else if is_stale {
            assert_eq!(outcome, Outcome::Rejected(Rejection::StaleSummary));
        } else if from == 0 || from > to || to > last_seq {
            assert!(
                matches!(outcome, Outcome::Rejected(Rejection::InvalidRange { covering: None, .. })),
                "{outcome:?}"
            );
        } else if let Some((f, t, _)) = cut.first() {
            let Outcome::Rejected(Rejection::InvalidRange { covering, .. }) = outcome else {
                panic!("{outcome:?}")
            };
            assert_eq!(covering, Some((*f, *t)));
        } else {
            let from = widening.iter().map(|(f, ..)| *f).chain([from]).min().unwrap();
            let to = widening.iter().map(|(_, t, _)| *t).chain([to]).max().unwrap();
            if replacement.is_empty() && self.real.rules >= Rules::Protocol22 && self.is_task_of_summary(to) {
                self.model.items.push(ModelItem::LiftedSummaries { from: to + 1 });
            }
            self.model.items.push(ModelItem::Compaction { from, to, replacement });
            assert_eq!(outcome, Outcome::Compacted { version: self.outer(self.model.version()) });
        }
    }

    /// Whether a summary begins directly after this event, and the user speaks in it. The model does not know
    /// who speaks.
    fn is_task_of_summary(&self, seq: u64) -> bool {
        let summaries = self.model.summaries_at(self.model.version());
        summaries.iter().any(|(from, _, said)| *from == seq + 1 && !said.is_empty())
            && self.real.log().events().get(seq).unwrap().side() == Some(Side::User)
    }

    /// Trimming must follow its rules whatever is asked for. The model does not know trimming, so all reads
    /// must stay the same.
    fn trim(&mut self, archived: u64, keep: u64, upto: u64) {
        let version = self.model.version();
        let last_seq = self.model.events.len() as u64;
        let watermark = self.outer(version * archived / 1_000);
        let conversation = self.real.conversation.as_mut().unwrap();
        self.real.index += 1;
        conversation.mark_archived(self.real.index, watermark);
        let archived_version = conversation.archived_version().unwrap() - self.first_version;
        let archived_seq = self.model.last_seq_at(archived_version);
        let before = conversation.trimmed_seq();
        let upto = last_seq * upto / 1_000;
        let trimmed = self.real.trim(keep, upto);
        let frontier = self.real.current().trimmed_seq();
        assert_eq!(frontier, before + trimmed);
        if trimmed == 0 {
            return;
        }
        assert!(frontier <= upto.min(archived_seq).min(last_seq.saturating_sub(keep)));
        let window = self.check_window(version, None);
        let shown = |message: &&PlannedMessage| message.to_seq.is_some() || message.seq > before;
        let with_body = window.messages.iter().filter(|message| message.edit != Edit::Marker);
        assert!(with_body.filter(shown).all(|message| message.location.is_local()));
    }

    /// Checks the current state and the current window.
    fn check_current(&mut self) {
        let conversation = self.real.current();
        assert_eq!(conversation.version(), self.outer(self.model.version()));
        assert_eq!(conversation.last_seq(), self.model.events.len() as u64);
        assert_eq!(conversation.status() == Status::Tombstoned, self.tombstoned);
        let metadata: serde_json::Value = serde_json::from_slice(conversation.metadata()).unwrap();
        assert_eq!(metadata, serde_json::Value::Object(self.metadata.clone()));
        if self.windows.len() as u64 == self.model.version() + 1 {
            return;
        }
        self.check_window(self.model.version(), None);
        self.remember_window();
    }
}

trait FromStaticStr {
    fn from_static_str(text: &'static str) -> Bytes;
}

impl FromStaticStr for Bytes {
    fn from_static_str(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn agrees_with_the_naive_model(first_version in select(&FIRST_VERSIONS[..]), ops in history()) {
        let mut pair = Pair::new(first_version);
        for op in ops {
            pair.run(op);
        }
        pair.check_history();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn removals_and_redactions_reach_the_summaries_of_the_model(ops in history_of_summaries()) {
        let mut pair = Pair::new(FIRST_VERSIONS[1]);
        for op in ops {
            pair.run(op);
        }
        pair.check_history();
    }
}

/// More changes than random histories have: many full runs with messages in between.
#[test]
fn versions_are_found_among_many_full_changes() {
    let mut pair = Pair::new(FIRST_VERSIONS[1]);
    for n in 0..900u64 {
        pair.run(match n % 9 {
            0 => Op::Append { messages: vec![text(5); 3], key: None, version_off_by: None },
            1 => Op::Put { budget: Some(100 + n), ratio: None, policy: None, metadata: None },
            2 if n > 500 => {
                Op::Compact { from: Some(n - 100), to: Some(n - 100), replacement: vec![text(2)] }
            }
            _ => Op::Patch(if n % 2 == 0 { r#"{"a":2}"# } else { r#"{"a":null}"# }),
        });
    }
    assert!(pair.real.current().full_change_runs() > 5);
    pair.check_history();
    for after in 0..pair.model.version() {
        let conversation = pair.real.current();
        let id = &pair.real.id;
        let store = &pair.real.store;
        let items = changes_after(conversation, id, store, pair.outer(after), 2, u64::MAX).unwrap();
        assert_eq!(items[0].version(), pair.outer(after + 1));
        let event = items[0].event().is_some();
        assert_eq!(event, matches!(pair.model.items[after as usize + 1], ModelItem::Event(_)));
    }
}
