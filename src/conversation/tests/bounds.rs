//! Tests how much history a window reads, and how much an edit or a switch copies.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;

use super::super::*;
use super::{Harness, append, edit_of, put, text};

/// A history that counts how many runs of messages are read.
struct Counting<'a> {
    history: &'a dyn History,
    event_runs: Cell<u64>,
}

impl History for Counting<'_> {
    fn event_run(&self, id: &ConversationId, first_seq: u64) -> Result<Arc<EventRun>, HistoryError> {
        self.event_runs.set(self.event_runs.get() + 1);
        self.history.event_run(id, first_seq)
    }

    fn change_run(&self, id: &ConversationId, number: u64) -> Result<Arc<ChangeRun>, HistoryError> {
        self.history.change_run(id, number)
    }

    /// Not counted, because a store keeps outlines in memory.
    fn outline(&self, id: &ConversationId, first_seq: u64, runs: u64) -> Result<Arc<Outline>, HistoryError> {
        self.history.outline(id, first_seq, runs)
    }
}

/// A conversation of `events` messages with one token each. Its policy keeps them all.
fn long_conversation(events: u64) -> Harness {
    let mut harness = Harness::new();
    harness.apply(put());
    let policy = Policy::parse(Bytes::from_static(br#"{"strategy":"manual"}"#)).unwrap();
    let token_budget = Some(1 << 53);
    harness.apply(Action::Put(Put { token_budget, policy: Some(policy), ..Put::default() }));
    for _ in 0..events / 1_000 {
        harness.apply(append(vec![text(1); 1_000]));
    }
    harness
}

fn runs_read(harness: &Harness, query: &WindowQuery, max: u64) -> (Result<WindowPlan, PlanError>, u64) {
    let counting = Counting { history: &harness.store, event_runs: Cell::new(0) };
    let plan = plan_window(harness.current(), &harness.id, &counting, query, max);
    (plan, counting.event_runs.get())
}

#[test]
fn a_window_of_too_many_messages_is_rejected_before_they_are_read() {
    let harness = long_conversation(20_000);
    let max = 1_280;
    let (plan, runs) = runs_read(&harness, &WindowQuery::default(), max);
    assert_eq!(plan, Err(PlanError::TooManyMessages { max }));
    assert!(runs <= max / EVENT_RUN + 1, "{runs} runs");
    let (plan, _) = runs_read(&harness, &WindowQuery::default(), 20_000);
    assert_eq!(plan.unwrap().used_tokens, 20_000);
}

/// If the budget does not suffice, the window needs compaction whatever the trigger ratio is. So planning can
/// stop early.
#[test]
fn a_small_budget_takes_few_messages_to_fill() {
    let harness = long_conversation(20_000);
    let query = WindowQuery { budget_tokens: Some(1_000), ..WindowQuery::default() };
    let (plan, runs) = runs_read(&harness, &query, 1_280);
    let plan = plan.unwrap();
    assert_eq!((plan.messages.len(), plan.needs_compaction), (1_000, true));
    // Messages are read once to select them, and again to put the window together.
    assert!(runs <= 2 * (1_000 / EVENT_RUN + 2), "{runs} runs");
}

/// An agent leaves thousands of such messages in a turn. Only the newest round is always read in full.
#[test]
fn messages_that_a_policy_skips_are_not_read() {
    let mut harness = Harness::new();
    harness.apply(put());
    let policy = Policy::parse(Bytes::from_static(br#"{"strategy":"skip_parts"}"#)).unwrap();
    harness.apply(Action::Put(Put { policy: Some(policy), ..Put::default() }));
    let mut skipped = text(1);
    skipped.parts[0].kind = PartKind::new("reasoning").unwrap();
    let user_message = NewMessage { role: RoleKind::User, ..text(1) };
    harness.apply(append(vec![user_message.clone()]));
    for _ in 0..20 {
        harness.apply(append(vec![skipped.clone(); 1_000]));
    }
    harness.apply(append(vec![text(1), user_message, text(1)]));
    let (plan, runs) = runs_read(&harness, &WindowQuery::default(), 1_280);
    assert_eq!(plan.unwrap().messages.len(), 4);
    assert!(runs <= 8, "{runs} runs");
}

#[test]
fn an_edit_or_a_switch_that_would_move_too_many_messages_is_rejected() {
    let mut harness = long_conversation(101_000);
    let switch = |to_seq| Action::Switch(Switch { to_seq, knows_revisions: true, ..Switch::default() });
    let edit = |seq| {
        let message = NewMessage { body: Bytes::from_static(b"another text"), ..text(1) };
        Action::Edit(Box::new(edit_of(seq, message)))
    };
    let is_too_many = |outcome| match outcome {
        Outcome::Rejected(Rejection::InvalidRange { message, .. }) => message.contains("at most 100000"),
        _ => false,
    };
    assert!(is_too_many(harness.apply(edit(1_000))));
    assert!(matches!(harness.apply(edit(1_001)), Outcome::Written(_)));
    harness.apply(Action::rewind(999, None));
    assert!(is_too_many(harness.apply(switch(1_001))));
    assert_eq!(harness.current().last_seq, 201_000);

    harness.rules = Rules::Protocol8;
    assert!(matches!(harness.apply(switch(1_001)), Outcome::Written(_)));
}
