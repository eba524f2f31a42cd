//! Tests which signed reasoning a request keeps, against a provider that compares whole prefixes.

use std::collections::HashMap;

use super::super::*;
use super::stable_prefix::{begun, spoken};
use super::{Harness, append, edit_of, text};
use crate::shared_testing::Rng;

const POLICIES: [&str; 4] =
    [r#"{"strategy":"auto"}"#, "{}", r#"{"config":{"cut_to":0.5}}"#, r#"{"strategy":"strip_tool_results"}"#];

/// A message as a provider sees it, without its reasoning: its body, its edits, and how it is shortened.
type Seen = (u32, Vec<PartEdit>, Vec<(u32, u32)>);

/// The preamble of a reply, the messages before it, and the last of them with reasoning.
type Binding = (Option<u64>, Vec<Seen>, Option<u32>);

struct Chat {
    real: Harness,
    rng: Rng,
    query: WindowQuery,
    has_receipts: bool,
    /// By the checksum of a reply with reasoning.
    bound_to: HashMap<u32, Binding>,
    bodies: u64,
    /// How much reasoning all requests have sent, and how much their messages had.
    sent: usize,
    stored: usize,
}

impl Chat {
    fn new(policy: &'static str, seed: u64, has_receipts: bool) -> Chat {
        let reasoning = Some(ReasoningRule::Bound);
        let query = WindowQuery { for_request: true, reasoning, ..WindowQuery::default() };
        let real = begun(policy);
        let rng = Rng::new(seed);
        let bound_to = HashMap::new();
        Chat { real, rng, query, has_receipts, bound_to, bodies: 0, sent: 0, stored: 0 }
    }

    /// Gives a message a body of its own.
    fn unique(&mut self, message: NewMessage) -> NewMessage {
        self.bodies += 1;
        NewMessage { body: self.bodies.to_string().into(), ..message }
    }

    fn add(&mut self, message: NewMessage) {
        let message = self.unique(message);
        self.real.apply(append(vec![message]));
    }

    /// Checks a request as Claude does. Returns its messages, and the last one with reasoning.
    fn check(&mut self, plan: &WindowPlan) -> (Vec<Seen>, Option<u32>) {
        let mut seen = Vec::new();
        let mut previous = None;
        for message in &plan.messages {
            let crc = message.location.crc;
            let mut edits =
                if let Edit::Parts { parts, .. } = &message.edit { parts.to_vec() } else { Vec::new() };
            if let Some((preamble, prefix, before)) = self.bound_to.get(&crc) {
                self.stored += 1;
                if edits.first() != Some(&PartEdit::Drop) {
                    assert!(
                        (*preamble, prefix) == (self.query.preamble, &seen),
                        "{} in {plan:#?}",
                        message.seq
                    );
                    assert!(
                        previous.is_none() || previous == *before,
                        "a gap before {} in {plan:#?}",
                        message.seq
                    );
                    previous = Some(crc);
                    self.sent += 1;
                }
                edits = edits.into_iter().skip(1).collect();
            }
            edits.retain(|edit| *edit != PartEdit::Keep);
            let shortened =
                [&plan.shortened, &plan.cleared].map(|all| Shortened::of_message(all, message)).concat();
            seen.push((crc, edits, shortened.iter().map(|part| (part.part, part.tokens)).collect()));
        }
        (seen, previous)
    }

    /// Calls the model. `meanwhile` happens before its reply is stored.
    fn reply(&mut self, reply: NewMessage, meanwhile: fn(&mut Chat)) {
        let plan = self.real.window(&self.query).unwrap();
        let (seen, previous) = self.check(&plan);
        meanwhile(self);
        let mut reply = self.unique(reply);
        reply.parts.insert(0, spoken(RoleKind::Other, "thinking", ToolRef::None, 30).parts.remove(0));
        reply.token_count += 30;
        reply.hints.receipt = if self.has_receipts { plan.receipt } else { None };
        self.bound_to.insert(crc32c::crc32c(&reply.body), (self.query.preamble, seen, previous));
        self.real.apply(append(vec![reply]));
    }

    fn turn(&mut self, meanwhile: fn(&mut Chat)) {
        self.add(spoken(RoleKind::User, "text", ToolRef::None, 40));
        for _ in 0..self.rng.below(3) {
            let id = Some(self.bodies);
            let tokens = 30 + self.rng.below(900) as u32;
            self.reply(spoken(RoleKind::Other, "tool_use", ToolRef::Call(id), 30), meanwhile);
            self.add(spoken(RoleKind::User, "tool_result", ToolRef::Result(id), tokens));
        }
        self.reply(text(100), meanwhile);
    }

    /// Sometimes stores the summary that is due.
    fn summarise(&mut self) {
        let Harness { id, store, .. } = &self.real;
        let plan = plan_compaction(self.real.current(), id, store, &CompactionQuery::default()).unwrap();
        if let Some(plan) = plan
            && self.rng.below(4) == 0
        {
            let range = CompactRange { from: Some(plan.from_seq), to: Some(plan.to_seq) };
            let replacement = vec![self.unique(text(80))];
            self.real.apply(Action::summarise(range, replacement, None, None));
        }
    }

    /// Changes that the log shows.
    fn edit(&mut self) {
        let last_seq = self.real.current().last_seq();
        let seq = last_seq - self.rng.below(last_seq.min(30));
        match self.rng.below(12) {
            0 => drop(self.real.apply(Action::rewind(-1, None))),
            1 => drop(self.real.apply(Action::Switch(Switch { to_seq: seq, ..Switch::default() }))),
            2 => {
                let placeholder = self.unique(spoken(RoleKind::User, REDACTED_PART, ToolRef::None, 0));
                self.real.apply(Action::Redact { seq, placeholder, at_version: None, ends_summaries: false });
            }
            // Rejected if it is a tool result.
            3 | 4 if self.real.log().events().get(seq).is_ok_and(|meta| meta.role == RoleKind::User) => {
                let message = self.unique(spoken(RoleKind::User, "text", ToolRef::None, 40));
                self.real.apply(Action::Edit(Box::new(edit_of(seq, message))));
            }
            _ => {}
        }
    }
}

#[test]
fn receipts_keep_every_request_valid_whatever_changes() {
    for (seed, policy) in (0..12).zip(POLICIES.into_iter().cycle()) {
        println!("seed {seed}");
        let mut chat = Chat::new(policy, seed, true);
        for _ in 0..80 {
            chat.turn(Chat::summarise);
            chat.edit();
            match chat.rng.below(30) {
                0 => chat.query.preamble = Some(1 + chat.rng.below(2)),
                1 => chat.query.budget_tokens = Some(3_000 + chat.rng.below(2) * 5_000),
                2 => drop(chat.real.apply(Action::Overflow { max_tokens: 3_000 })),
                _ => {}
            }
        }
        assert!(chat.sent > 0);
    }
}

#[test]
fn without_receipts_a_summary_during_the_call_invalidates_its_reply() {
    for (seed, policy) in (0..6).zip(POLICIES[..3].iter().cycle()) {
        println!("seed {seed}");
        let mut chat = Chat::new(policy, seed, false);
        for _ in 0..80 {
            chat.turn(Chat::summarise);
            chat.edit();
        }
        assert!(chat.sent > 0);
    }
}

#[test]
fn a_chat_without_a_cut_keeps_all_its_reasoning_through_rewinds_and_switches() {
    for has_receipts in [true, false] {
        let mut chat = Chat::new(POLICIES[0], 1, has_receipts);
        chat.query.budget_tokens = Some(1_000_000);
        for turn in 0..30 {
            let before = chat.real.current().last_seq();
            chat.turn(|_| ());
            let to_seq = chat.real.current().last_seq();
            chat.real.apply(Action::rewind(before as i64, None));
            chat.turn(|_| ());
            if turn % 2 == 0 {
                chat.real.apply(Action::Switch(Switch { to_seq, ..Switch::default() }));
            }
        }
        assert!(chat.sent > 1_000 && chat.sent == chat.stored, "{} of {}", chat.sent, chat.stored);
    }
}

#[test]
fn an_older_model_keeps_the_reasoning_of_its_open_turn() {
    let mut chat = Chat::new(POLICIES[0], 1, true);
    chat.turn(|_| ());
    chat.add(spoken(RoleKind::User, "text", ToolRef::None, 40));
    for id in [Some(1_001), Some(1_002)] {
        chat.reply(spoken(RoleKind::Other, "tool_use", ToolRef::Call(id), 30), |_| ());
        chat.add(spoken(RoleKind::User, "tool_result", ToolRef::Result(id), 30));
    }
    for for_request in [true, false] {
        let kept = |reasoning| {
            let query = WindowQuery { for_request, reasoning, preamble: Some(7), ..WindowQuery::default() };
            let messages = chat.real.window(&query).unwrap().messages;
            messages
                .iter()
                .filter(|of| of.edit == Edit::Whole && chat.bound_to.contains_key(&of.location.crc))
                .count()
        };
        assert_eq!([ReasoningRule::NeededInOpenTurn, ReasoningRule::Bound].map(Some).map(kept), [2, 0]);
    }
}

#[test]
fn the_reply_after_a_changed_one_does_not_change_the_requests_beginning() {
    for (rule, kept) in [(ReasoningRule::Bound, 1), (ReasoningRule::NeededInOpenTurn, 2)] {
        let mut chat = Chat::new(POLICIES[0], 1, true);
        let ask = |chat: &mut Chat| chat.add(spoken(RoleKind::User, "text", ToolRef::None, 40));
        ask(&mut chat);
        chat.reply(text(10), |_| ());
        ask(&mut chat);
        let mut foreign = chat.unique(spoken(RoleKind::Other, "thinking", ToolRef::None, 30));
        foreign.parts.extend(text(10).parts);
        foreign.hints.receipt = Some(Receipt::FOREIGN);
        chat.real.apply(append(vec![foreign]));
        ask(&mut chat);
        let query = WindowQuery { reasoning: Some(rule), ..chat.query };
        let before = chat.real.window(&query).unwrap().messages;
        chat.reply(text(10), |_| ());
        ask(&mut chat);
        let after = chat.real.window(&query).unwrap().messages;
        assert!(after.starts_with(&before), "{rule:?}");
        let whole = after.iter().filter(|of| of.edit == Edit::Whole);
        assert_eq!(whole.filter(|of| chat.bound_to.contains_key(&of.location.crc)).count(), kept);
    }
}

#[test]
fn a_summary_that_moves_to_the_front_invalidates_the_reasoning_before_it() {
    for (role, is_kept) in [(RoleKind::System, false), (RoleKind::User, true)] {
        let mut chat = Chat::new(POLICIES[0], 1, true);
        chat.add(spoken(RoleKind::User, "text", ToolRef::None, 40));
        chat.reply(text(10), |_| ());
        chat.turn(|_| ());
        chat.add(spoken(RoleKind::User, "text", ToolRef::None, 40));
        let range = CompactRange { from: Some(5), to: Some(chat.real.current().last_seq() - 1) };
        let replacement = vec![chat.unique(spoken(role, "text", ToolRef::None, 80))];
        chat.real.apply(Action::summarise(range, replacement, None, None));
        let greeting = chat.real.window(&chat.query).unwrap().messages.remove(2);
        assert_eq!((greeting.seq, greeting.edit == Edit::Whole), (3, is_kept));
    }
}
