//! Compares what is read of a conversation with the simple model: windows, changes and pages of events.

use super::Pair;
use crate::messages::kinds::is_signed;
use crate::testing::without_positions;
use crate::tests::model::{ModelEvent, ModelItem, ModelWindow, PartAt, Shown, kept_pairs};
use crate::*;

impl Pair {
    /// Checks the window as of a version against the model.
    pub(super) fn check_window(&self, version: u64, budget_tokens: Option<u64>) -> WindowPlan {
        let at_version = self.outer(version);
        let query = WindowQuery {
            budget_tokens,
            at_version: Some(at_version),
            explain: true,
            ..WindowQuery::default()
        };
        let plan = self.real.window(&query).unwrap();
        assert_eq!(plan.version, at_version);
        self.check_invariants(&plan, budget_tokens);
        self.compare(&plan, version, budget_tokens, false);
        let request = WindowQuery { for_request: true, ..query };
        let asked = self.real.window(&request).unwrap();
        self.compare(&asked, version, budget_tokens, true);
        // Other policies edit a finished round, which a late result may open again.
        let edits_none = matches!(
            self.model.settings_at(version).policy.strategy(),
            Strategy::LastN(_) | Strategy::Manual | Strategy::Auto(_)
        );
        if let Some(before) = version.checked_sub(1)
            && edits_none
        {
            let request = WindowQuery { at_version: Some(self.outer(before)), ..request };
            self.check_cut(&self.real.window(&request).unwrap(), &asked);
        }
        let query = WindowQuery { explain: false, ..query };
        let unexplained = WindowPlan { left_out: Vec::new(), ..plan.clone() };
        assert_eq!(self.real.window(&query).as_ref(), Ok(&unexplained));
        let live = plan.messages.iter().filter(|message| message.to_seq.is_none()).count() as u64;
        if self.is_modelled(version) {
            assert_eq!(self.real.window_of(&query, live).as_ref(), Ok(&unexplained));
            if let Some(max) = live.checked_sub(1) {
                assert_eq!(self.real.window_of(&query, max), Err(PlanError::TooManyMessages { max }));
            }
        }
        if budget_tokens.is_none() {
            let usage = plan_usage(self.real.current(), &self.real.id, &self.real.store, at_version);
            assert_eq!(usage, Ok((plan.used_tokens, plan.needs_compaction)));
        }
        plan
    }

    /// The model knows neither pinned messages nor `auto`. Such windows only have their invariants checked.
    fn is_modelled(&self, version: u64) -> bool {
        self.pinned_at(version).is_empty() && self.model.settings_at(version).policy.auto().is_none()
    }

    /// The events that were appended as pinned, and are in the transcript at a version.
    fn pinned_at(&self, version: u64) -> Vec<u64> {
        let is_pinned = |seq: &u64| self.model.events[*seq as usize - 1].message.hints.is_pinned;
        self.model.transcript_at(version).into_iter().filter(is_pinned).collect()
    }

    fn compare(&self, plan: &WindowPlan, version: u64, budget_tokens: Option<u64>, for_request: bool) {
        if !self.is_modelled(version) {
            return;
        }
        let shown = plan.messages.iter().map(shown).collect();
        let found = ModelWindow { used: plan.used_tokens, needs_compaction: plan.needs_compaction, shown };
        let expected = self.model.window(version, budget_tokens, for_request);
        let [found, expected] = [found, expected].map(|window| self.normalised(window));
        assert_eq!(found, expected, "version {version}, budget {budget_tokens:?}, request {for_request}");
    }

    /// Checks that a request begins with the whole of the one before, unless its cut says that it is newer.
    fn check_cut(&self, before: &WindowPlan, request: &WindowPlan) {
        let Some(cut) = request.cut.filter(|cut| cut.version <= before.version) else { return };
        // An open turn keeps the reasoning that it begins with. It may go when the turn ends.
        if before.messages.iter().any(|message| self.is_signed(message)) {
            return;
        }
        let reduced = |plan: &WindowPlan, message: &PlannedMessage| {
            [&plan.shortened, &plan.cleared].map(|all| Shortened::of_message(all, message).to_vec())
        };
        let plans = (before, request);
        let stays = |(before, now): (&PlannedMessage, &PlannedMessage)| {
            // A call that was waiting for its result may be shown as interrupted, which takes more tokens.
            let is_same = before.edit == now.edit && before.token_count <= now.token_count;
            before.seq == now.seq && is_same && reduced(plans.0, before) == reduced(plans.1, now)
        };
        let is_longer = before.messages.len() <= request.messages.len();
        let stay = before.messages.iter().zip(&request.messages).all(stays);
        assert!(is_longer && stay, "{cut:?} {before:#?} {request:#?}");
    }

    fn is_signed(&self, message: &PlannedMessage) -> bool {
        let said = &self.model.events[message.seq as usize - 1].message.parts;
        message.to_seq.is_none() && said.iter().any(|part| is_signed(&part.kind))
    }

    /// The window without edits of signed reasoning, which the model always keeps. Messages without edits
    /// have no `parts`.
    fn normalised(&self, mut window: ModelWindow) -> ModelWindow {
        for Shown { seq, to_seq, parts, .. } in &mut window.shown {
            if to_seq.is_none() {
                let said = &self.model.events[*seq as usize - 1].message.parts;
                let signed = said.iter().zip(&mut *parts).filter(|(part, _)| is_signed(&part.kind));
                signed.for_each(|(_, edit)| *edit = PartEdit::Keep);
            }
            if parts.iter().all(|edit| *edit == PartEdit::Keep) {
                parts.clear();
            }
        }
        window
    }

    /// Checks what holds for every window, without using the model's windows.
    fn check_invariants(&self, plan: &WindowPlan, budget_tokens: Option<u64>) {
        let version = plan.version - self.first_version;
        let settings = self.model.settings_at(version);
        let last_seq = self.model.last_seq_at(version);
        let total: u64 = plan.messages.iter().map(|message| u64::from(message.token_count)).sum();
        assert_eq!(plan.used_tokens, total);
        assert!(total <= budget_tokens.unwrap_or(settings.token_budget));
        assert!(plan.messages.is_sorted_by_key(|message| message.seq));
        self.check_coverage(plan, last_seq);
        if settings.policy.pairing() {
            self.check_pairs(plan, last_seq);
            for seq in self.pinned_at(version) {
                let parts = &self.model.events[seq as usize - 1].message.parts;
                let has_text = parts.iter().any(|part| part.kind == PartKind::TEXT);
                let is_shown = plan.messages.iter().any(|shown| shown.seq == seq && shown.to_seq.is_none());
                assert!(is_shown || !has_text || plan.over_budget.is_some(), "{seq} in {plan:#?}");
            }
        }
    }

    /// Every seq is exactly once in a summary, in the window or in `left_out`. Segments are in order and
    /// contain what is shown.
    fn check_coverage(&self, plan: &WindowPlan, last_seq: u64) {
        let mut times = vec![0; last_seq as usize + 1];
        for segment in &plan.segments {
            if let Segment::Summary { from_seq, to_seq } = segment {
                (*from_seq..=*to_seq).for_each(|seq| times[seq as usize] += 1);
            }
        }
        let live: Vec<u64> = plan
            .messages
            .iter()
            .filter(|message| message.to_seq.is_none())
            .map(|message| message.seq)
            .collect();
        // A summary may cover a pinned message.
        live.iter().for_each(|seq| {
            times[*seq as usize] += i32::from(!plan.pinned.contains(seq) || times[*seq as usize] == 0)
        });
        for left_out in &plan.left_out {
            for seq in left_out.from_seq..=left_out.to_seq {
                // A message that is left out in part is also shown.
                times[seq as usize] += i32::from(!live.contains(&seq));
            }
        }
        assert!(times[1..].iter().all(|times| *times == 1), "{plan:#?}");
        let mut end = 0;
        for segment in &plan.segments {
            let (Segment::Summary { from_seq, to_seq } | Segment::Live { from_seq, to_seq }) = segment;
            assert!((end < *from_seq || plan.pinned.contains(from_seq)) && from_seq <= to_seq);
            end = end.max(*to_seq);
        }
        for seq in live {
            let holds = |segment: &Segment| matches!(segment, Segment::Live { from_seq, to_seq } if (*from_seq..=*to_seq).contains(&seq));
            assert!(plan.segments.iter().any(holds));
        }
        let needless = |segment: &Segment| match segment {
            Segment::Live { from_seq, to_seq } => ![from_seq, to_seq].iter().all(|end| {
                plan.messages.iter().any(|message| message.to_seq.is_none() && message.seq == **end)
            }),
            Segment::Summary { .. } => false,
        };
        assert!(!plan.segments.iter().any(needless), "{:?}", plan.segments);
    }

    /// A call is only shown with a result, and a result only with its call.
    fn check_pairs(&self, plan: &WindowPlan, last_seq: u64) {
        let log: Vec<NewMessage> =
            self.model.events[..last_seq as usize].iter().map(|event| event.message.clone()).collect();
        let shown: Vec<Shown> =
            plan.messages.iter().filter(|message| message.to_seq.is_none()).map(shown).collect();
        let present = |(seq, part): PartAt| {
            let message = shown.iter().find(|shown| shown.seq == seq);
            message.is_some_and(|shown| shown.parts.get(part).is_none_or(|edit| *edit == PartEdit::Keep))
        };
        let mut pairs = self.model.pairs_at(plan.version - self.first_version);
        let transcript = self.model.transcript_at(plan.version - self.first_version);
        pairs.retain(|(result, _)| transcript.binary_search(&result.0).is_ok());
        let is_redacted =
            |(seq, part): PartAt| log[seq as usize - 1].parts[part].kind.as_str() == REDACTED_PART;
        let orphans = pairs.iter().filter(|(result, call)| is_redacted(*call) && !is_redacted(*result));
        orphans.for_each(|(result, call)| assert!(!present(*result), "{result:?} of the redacted {call:?}"));
        pairs.retain(|(result, call)| !is_redacted(*result) && !is_redacted(*call));
        for (result, call) in &pairs {
            let is_whole =
                |(seq, part): PartAt| log[seq as usize - 1].parts[part].kind.as_str() == "tool-search";
            if present(*result) && !is_whole(*result) {
                assert!(present(*call), "result {result:?} without its call {call:?}");
            }
            let others = pairs.iter().filter(|(_, of)| of == call);
            if present(*call) && !is_whole(*call) {
                assert!(
                    others.into_iter().any(|(result, _)| present(*result)),
                    "call {call:?} without a result"
                );
            }
        }
        let whole: Vec<Shown> = log
            .iter()
            .zip(1..)
            .map(|(message, seq)| Shown {
                seq,
                to_seq: None,
                parts: vec![PartEdit::Keep; message.parts.len()],
                tokens: 0,
            })
            .collect();
        let count = pairs.len();
        debug_assert_eq!(kept_pairs(pairs, &whole).len(), count);
    }

    /// Checks reads of all past versions.
    pub(super) fn check_history(&self) {
        let version = self.model.version();
        for at in 0..=version {
            let at_version = Some(self.outer(at));
            let query = WindowQuery { at_version, explain: true, ..WindowQuery::default() };
            let plan = self.real.window(&query).unwrap();
            if Some(self.windows[at as usize].version) == at_version {
                assert_eq!(without_positions(plan), self.windows[at as usize]);
            }
        }
        let current = self.outer(version);
        let future = WindowQuery { at_version: Some(current + 1), ..WindowQuery::default() };
        let error = PlanError::VersionInFuture { requested: current + 1, current };
        assert_eq!(self.real.window(&future), Err(error));
        for budget in [0, 35, 150, 900, 100_000] {
            self.check_window(version, Some(budget));
            self.check_window(version / 2, Some(budget));
        }
        self.check_changes();
        self.check_pages();
        self.check_transcript();
    }

    /// Pages without rewound events, from the record in memory and from one that was just read.
    fn check_transcript(&self) {
        let id = &self.real.id;
        let store = &self.real.store;
        let decoded = Conversation::decode(self.real.current().encode()).unwrap();
        for (conversation, newest_first) in [(self.real.current(), false), (&decoded, true)] {
            let mut expected = self.model.transcript_at(self.model.version());
            if newest_first {
                expected.reverse();
            }
            let skipped = conversation.transcript_at(id, store, u64::MAX).unwrap().skipped;
            let all = EventRange {
                from_seq: 0,
                to_seq: u64::MAX,
                newest_first,
                limit: usize::MAX,
                limit_bytes: u64::MAX,
            };
            let page = plan_events_without(&skipped, conversation, id, store, &all).unwrap();
            assert_eq!(page.iter().map(|event| event.seq).collect::<Vec<_>>(), expected);
        }
    }

    fn check_changes(&self) {
        let conversation = self.real.current();
        let id = &self.real.id;
        let store = &self.real.store;
        let version = self.model.version();
        let of_earlier_generation = changes_after(conversation, id, store, 0, 1_000_000, u64::MAX).unwrap();
        assert_eq!(
            of_earlier_generation.len() as u64,
            version,
            "the cursor of an earlier generation reads everything"
        );
        for (after, limit) in [(0, 1_000_000), (0, 7), (version / 2, 50), (version, 5), (version + 9, 5)] {
            let cursor = self.outer(after);
            let items = changes_after(conversation, id, store, cursor, limit, u64::MAX).unwrap();
            assert_eq!(items.len() as u64, version.saturating_sub(after).min(limit as u64));
            for (item, expected) in items.iter().zip(after + 1..) {
                assert_eq!(item.version(), self.outer(expected));
                let same = match (&self.model.items[expected as usize], *item) {
                    (ModelItem::Event(seq), StreamedVersion::Event { event, .. }) => {
                        self.same_event(*seq, &event)
                    }
                    (
                        ModelItem::Compaction { from, to, .. },
                        StreamedVersion::Compaction { from_seq, to_seq, .. },
                    ) => (*from, *to) == (from_seq, to_seq),
                    (ModelItem::Rewound { from, to }, StreamedVersion::Rewound { from_seq, to_seq, .. }) => {
                        (*from, *to) == (from_seq, to_seq)
                    }
                    (
                        ModelItem::Redacted(redacted) | ModelItem::RedactedQuote { of_seq: redacted, .. },
                        StreamedVersion::Redacted { seq, .. },
                    ) => *redacted == seq,
                    (
                        ModelItem::Settings(_)
                        | ModelItem::Metadata
                        | ModelItem::EndedSummary
                        | ModelItem::LiftedSummaries { .. }
                        | ModelItem::Overflow(_),
                        StreamedVersion::Settings { .. },
                    )
                    | (ModelItem::Tombstoned, StreamedVersion::Tombstoned { .. }) => true,
                    _ => false,
                };
                assert!(same, "{item:?}");
            }
        }
    }

    fn same_event(&self, seq: u64, event: &EventRef) -> bool {
        let ModelEvent { message, at_ms } = &self.model.events[seq as usize - 1];
        event.seq == seq
            && event.location.crc == crc32c::crc32c(&message.body)
            && event.token_count == message.token_count
            && event.inserted_at_ms == *at_ms
    }

    fn check_pages(&self) {
        let last_seq = self.model.events.len() as u64;
        let middle = last_seq / 2;
        for (from_seq, to_seq) in [(0, u64::MAX), (middle, middle + 3), (last_seq + 1, u64::MAX), (5, 2)] {
            for newest_first in [false, true] {
                let range =
                    EventRange { from_seq, to_seq, newest_first, limit: 1_000_000, limit_bytes: u64::MAX };
                let mut expected: Vec<u64> =
                    (1..=last_seq).filter(|s| (from_seq..=to_seq).contains(s)).collect();
                if newest_first {
                    expected.reverse();
                }
                let page = plan_events(self.real.current(), &self.real.id, &self.real.store, &range).unwrap();
                assert_eq!(page.iter().map(|event| event.seq).collect::<Vec<_>>(), expected);
                assert!(page.iter().all(|event| self.same_event(event.seq, event)));
                let short = EventRange { limit: 3, ..range };
                let page = plan_events(self.real.current(), &self.real.id, &self.real.store, &short).unwrap();
                assert_eq!(page.len(), expected.len().min(3));
                let narrow = EventRange { limit_bytes: 0, ..range };
                let page =
                    plan_events(self.real.current(), &self.real.id, &self.real.store, &narrow).unwrap();
                assert!(
                    page.len() == expected.len() || page[1..].iter().all(|event| event.location.len == 0)
                );
            }
        }
    }
}

/// For messages without edits, `parts` is empty.
fn shown(message: &PlannedMessage) -> Shown {
    let parts = match &message.edit {
        Edit::Whole | Edit::Marker => Vec::new(),
        Edit::Parts { parts, .. } => parts.to_vec(),
    };
    Shown { seq: message.seq, to_seq: message.to_seq, parts, tokens: message.token_count.into() }
}
