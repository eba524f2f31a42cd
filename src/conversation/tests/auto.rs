//! Tests the `auto` policy and pinned messages, with an agent whose provider bills more than was counted.

use std::collections::BTreeMap;

use super::super::*;
use super::stable_prefix::{begun, spoken};
use super::{Harness, append, text};
use crate::shared_testing::Rng;

const AUTO: &str = r#"{"strategy":"auto"}"#;
const BUDGET: u64 = 8_000;
const RESERVED: u64 = 700;

fn said(tokens: u32) -> NewMessage {
    spoken(RoleKind::User, "text", ToolRef::None, tokens)
}

fn with_file() -> NewMessage {
    spoken(RoleKind::User, "file", ToolRef::None, 20)
}

fn call(id: u64, tokens: u32) -> NewMessage {
    spoken(RoleKind::Other, "tool_use", ToolRef::Call(Some(id)), tokens)
}

fn result(id: u64, tokens: u32) -> NewMessage {
    spoken(RoleKind::User, "tool_result", ToolRef::Result(Some(id)), tokens)
}

fn pinned(message: NewMessage) -> NewMessage {
    NewMessage { hints: Hints { is_pinned: true, ..Hints::NONE }, ..message }
}

fn request(chat: &Harness) -> WindowPlan {
    let query = WindowQuery { for_request: true, reserved_tokens: Some(RESERVED), ..WindowQuery::default() };
    chat.window(&query).unwrap()
}

fn seqs(plan: &WindowPlan) -> Vec<u64> {
    plan.messages.iter().map(|message| message.seq).collect()
}

/// A conversation and its provider.
struct Agent {
    chat: Harness,
    /// What the provider bills for every request, and for messages by their seq, beyond their counts.
    base: u64,
    hidden: BTreeMap<u64, u64>,
    /// What it reports instead of the true billed input.
    reports: fn(u64, u64) -> u64,
    has_receipts: bool,
    /// Each request, and its true size without what is reserved.
    requests: Vec<(WindowPlan, u64)>,
}

impl Agent {
    fn new(base: u64, reports: fn(u64, u64) -> u64) -> Agent {
        Agent {
            chat: begun(AUTO),
            base,
            hidden: BTreeMap::new(),
            reports,
            has_receipts: false,
            requests: Vec::new(),
        }
    }

    fn add(&mut self, message: NewMessage, hidden: u64) {
        self.chat.apply(append(vec![message]));
        self.hidden.insert(self.chat.current().last_seq(), hidden);
    }

    fn size_of(&self, plan: &WindowPlan) -> u64 {
        let whole = plan.messages.iter().filter(|of| Shortened::of_message(&plan.cleared, of).is_empty());
        self.base + plan.used_tokens + whole.filter_map(|message| self.hidden.get(&message.seq)).sum::<u64>()
    }

    /// Calls the model, and appends its reply with the billed input.
    fn reply(&mut self, reply: NewMessage) {
        let plan = request(&self.chat);
        assert_eq!(plan.over_budget, None);
        let size = self.size_of(&plan);
        let billed_tokens = (self.reports)(size, self.requests.len() as u64) as u32;
        let receipt = if self.has_receipts { plan.receipt } else { None };
        self.add(
            NewMessage { hints: Hints { billed_tokens, is_net: true, receipt, ..Hints::NONE }, ..reply },
            0,
        );
        self.requests.push((plan, size));
    }

    /// Turns with up to five rounds. Results are billed this many percent above their counts.
    fn work(&mut self, turns: u64, percent: u64, rng: &mut Rng) {
        for _ in 0..turns {
            self.add(said(10 + rng.below(60) as u32), 0);
            for _ in 0..rng.below(6) {
                let id = self.requests.len() as u64;
                let tokens = 30 + rng.below(600);
                self.reply(call(id, 30));
                self.add(result(id, tokens as u32), tokens * percent / 100);
            }
            self.reply(text(50 + rng.below(200) as u32));
        }
    }

    /// How many requests do not begin with the one before. Checks that their cuts say so.
    fn cuts(&self) -> usize {
        let is_cut = |pair: &&[(WindowPlan, u64)]| {
            let before = &pair[0].0;
            let plan = &pair[1].0;
            let begins = plan.messages.starts_with(&before.messages);
            assert!(begins || plan.cut.unwrap().version > before.version, "{before:#?}\n{plan:#?}");
            !begins
        };
        self.requests.windows(2).filter(is_cut).count()
    }

    fn mean_size(&self) -> u64 {
        self.requests.iter().map(|(plan, _)| plan.used_tokens).sum::<u64>() / self.requests.len() as u64
    }
}

#[test]
fn windows_keep_the_task_and_their_beginning_and_clear_only_results_that_were_read() {
    let mut agent = Agent::new(0, |billed_input, _| billed_input);
    agent.work(150, 0, &mut Rng::new(1));
    assert!(agent.chat.current().last_seq() > 3 * 256, "it passes several forced cuts");
    for (plan, _) in &agent.requests {
        assert_eq!(seqs(plan)[..2], [1, 2]);
        let newest = plan.messages.last().unwrap().seq;
        assert!(plan.shortened.is_empty() && plan.cleared.iter().all(|cleared| cleared.seq < newest));
        assert_eq!(plan.learned.surplus, 0);
    }
    assert!(agent.requests.iter().any(|(plan, _)| !plan.cleared.is_empty()));
    assert!(agent.cuts() * 12 < agent.requests.len(), "{} of {}", agent.cuts(), agent.requests.len());
    assert!(agent.mean_size() > BUDGET / 2, "{}", agent.mean_size());
}

#[test]
fn billed_inputs_keep_requests_within_the_budget_when_counts_are_too_low() {
    let cases = [(0, 60), (3_000, 0), (5_000, 30)];
    for ((base, percent), has_receipts) in cases.into_iter().flat_map(|case| [(case, false), (case, true)]) {
        let mut agent = Agent { has_receipts, ..Agent::new(base, |billed_input, _| billed_input) };
        agent.work(100, percent, &mut Rng::new(2));
        // Only the newest result has not been billed yet.
        let largest = agent.requests.iter().map(|(_, size)| *size).max().unwrap();
        assert!(
            (BUDGET * 9 / 10..=BUDGET + 630 * percent / 100).contains(&largest),
            "{base}, {percent}: {largest}"
        );
        assert!(agent.cuts() * 3 < agent.requests.len());
    }
}

#[test]
fn a_file_counts_as_it_was_billed_until_it_leaves_the_window() {
    let mut agent = Agent::new(0, |billed_input, _| billed_input);
    let rng = &mut Rng::new(3);
    agent.work(1, 0, rng);
    agent.add(with_file(), 5_000);
    let file = agent.chat.current().last_seq();
    agent.reply(text(50));
    agent.add(said(10), 0);
    let plan = request(&agent.chat);
    assert_eq!(plan.learned, Learned { surplus: 5_000, billed_seq: Some(file + 1) });
    agent.work(30, 0, rng);
    assert!(agent.requests.iter().all(|(_, size)| *size <= BUDGET));
    let mut later =
        agent.requests.iter().skip_while(|(plan, _)| plan.version < file + 2 || seqs(plan).contains(&file));
    assert!(later.clone().all(|(plan, _)| !seqs(plan).contains(&file) && plan.learned.surplus == 0));
    assert!(later.any(|(plan, _)| plan.used_tokens > BUDGET * 9 / 10), "the room is used again");
}

#[test]
fn a_new_result_is_shortened_if_it_would_not_fit_as_it_will_be_billed() {
    // Either the results before it were billed above their counts, or the user message has a file.
    for (percent, file, tokens, is_shortened) in
        [(30, 0, 5_000, false), (30, 0, 6_800, true), (0, 5_000, 1_500, false), (0, 5_000, 3_500, true)]
    {
        let mut agent = Agent::new(0, |billed_input, _| billed_input);
        let rng = &mut Rng::new(5);
        agent.work(3, percent, rng);
        agent.add(with_file(), file);
        agent.reply(call(1_000, 10));
        agent.add(result(1_000, tokens), 0);
        let plan = request(&agent.chat);
        let shown = u64::from(plan.messages.last().unwrap().token_count);
        assert_eq!(shown < tokens.into(), is_shortened, "{percent}, {file}, {tokens}");
        assert!(agent.size_of(&plan) + shown * percent / 100 <= BUDGET, "{percent}, {file}, {tokens}");
        agent.reply(call(1_001, 10));
        agent.add(result(1_001, 10), 0);
        assert!(request(&agent.chat).messages.starts_with(&plan.messages));
    }
}

#[test]
fn a_task_that_fills_the_budget_is_read_whole_and_then_keeps_half_of_it() {
    let mut agent = Agent::new(0, |billed_input, _| billed_input);
    agent.add(said(7_800), 0);
    agent.reply(text(10));
    agent.work(40, 0, &mut Rng::new(7));
    let mut of_task =
        agent.requests.iter().map(|(plan, _)| (plan.messages[1].seq, plan.messages[1].token_count));
    assert_eq!(of_task.next(), Some((2, 7_800)));
    assert!(of_task.all(|task| task == (2, 3_950)));
    assert!(agent.cuts() * 4 < agent.requests.len());

    let range = CompactRange { from: Some(2), to: Some(3) };
    agent.chat.apply(Action::summarise(range, vec![text(100)], None, None));
    let plan = request(&agent.chat);
    let parts =
        |at: usize| (plan.messages[at].seq, Shortened::of_message(&plan.shortened, &plan.messages[at]).len());
    assert_eq!([parts(1), parts(2)], [(2, 0), (2, 1)], "the summary, and then the task");
}

#[test]
fn wrong_billed_inputs_neither_block_nor_empty_the_window() {
    let wrong: [fn(u64, u64) -> u64; 6] = [
        |_, _| 0,
        |_, _| 1,
        |_, _| u32::MAX.into(),
        |billed_input, _| billed_input * 1_000,
        |billed_input, call| if call % 7 == 3 { 12 } else { billed_input },
        |billed_input, call| if call % 40 == 5 { billed_input * 20 } else { billed_input },
    ];
    for (case, reports) in wrong.into_iter().chain(wrong).enumerate() {
        let mut agent = Agent { has_receipts: case >= wrong.len(), ..Agent::new(0, reports) };
        agent.work(60, 0, &mut Rng::new(4));
        assert!(agent.requests.iter().all(|(_, size)| *size <= BUDGET));
        assert!(agent.mean_size() > BUDGET * 2 / 5, "case {case}: {}", agent.mean_size());
        assert!(agent.cuts() * 8 < agent.requests.len(), "case {case}: {}", agent.cuts());
    }
}

/// The billed inputs are for windows that were cut at other times than those for the new budget are.
#[test]
fn another_budget_and_other_tools_use_what_was_learned() {
    let mut agent = Agent::new(0, |billed_input, _| billed_input);
    let rng = &mut Rng::new(6);
    let mut sizes = Vec::new();
    for _ in 0..40 {
        agent.work(1, 40, rng);
        for budget in [BUDGET - 2_500, BUDGET + 2_500] {
            let reserved_tokens = Some(RESERVED + BUDGET.saturating_sub(budget));
            let query =
                WindowQuery { budget_tokens: Some(budget), reserved_tokens, ..WindowQuery::default() };
            let plan = agent.chat.window(&query).unwrap();
            let size = agent.size_of(&plan);
            assert!(size <= budget + budget / 20, "{size} of {budget}");
            sizes.push(100 * size / budget);
        }
    }
    assert!(sizes.iter().sum::<u64>() > 50 * sizes.len() as u64, "{sizes:?}");
}

#[test]
fn a_usage_that_sums_several_requests_is_ignored() {
    for has_receipts in [false, true] {
        let sums = |billed_input, call| {
            if call > 2 && call % 3 == 0 { billed_input * (2 + call % 2) } else { billed_input }
        };
        let [right, summed] = [|billed_input, _| billed_input, sums].map(|reports| {
            let mut agent = Agent { has_receipts, ..Agent::new(0, reports) };
            for _ in 0..150 {
                agent.add(said(100), 0);
                agent.reply(text(200));
            }
            agent.mean_size()
        });
        assert!(summed > right * 9 / 10, "{summed} and {right}");
    }
}

#[test]
fn lower_billed_inputs_remove_what_the_first_one_added() {
    for has_receipts in [false, true] {
        let mut agent = Agent { has_receipts, ..Agent::new(5_000, |billed_input, _| billed_input) };
        let rng = &mut Rng::new(8);
        agent.work(3, 0, rng);
        agent.base = 0;
        agent.work(150, 0, rng);
        let late = &agent.requests[agent.requests.len() - 60..];
        assert!(late.iter().any(|(plan, _)| plan.used_tokens > BUDGET * 9 / 10));
    }
}

#[test]
fn a_receipt_keeps_a_summary_during_the_call_from_counting_as_surplus() {
    let mut agent = Agent { has_receipts: true, ..Agent::new(0, |billed_input, _| billed_input) };
    for _ in 0..6 {
        agent.add(said(500), 0);
        agent.reply(text(500));
    }
    agent.add(said(20), 900);
    let range = CompactRange { from: Some(3), to: Some(11) };
    let summary = Action::summarise(range, vec![text(100)], None, None);
    let plan = request(&agent.chat);
    agent.chat.apply(summary);
    let billed_tokens = agent.size_of(&plan) as u32;
    agent.add(
        NewMessage {
            hints: Hints { billed_tokens, is_net: true, receipt: plan.receipt, ..Hints::NONE },
            ..text(9)
        },
        0,
    );
    assert_eq!(request(&agent.chat).learned.surplus, 900);
}

#[test]
fn after_an_overflow_the_request_fits_and_the_next_billed_inputs_restore_the_room() {
    for (hidden, regenerates) in [(1_000, false), (5_000, false), (5_000, true)] {
        let mut agent = Agent { has_receipts: true, ..Agent::new(0, |billed_input, _| billed_input) };
        let rng = &mut Rng::new(9);
        while request(&agent.chat).used_tokens < BUDGET - 900 {
            agent.work(1, 0, rng);
        }
        agent.add(said(20), 0);
        agent.reply(call(1_000, 10));
        agent.add(result(1_000, 6_000), 0);
        if regenerates {
            let to_seq = agent.chat.current().last_seq() as i64;
            agent.add(text(10), 0);
            agent.chat.apply(Action::rewind(to_seq, None));
        }
        // Tools that no read has named.
        agent.base = hidden;
        let rejected = request(&agent.chat);
        agent.chat.apply(Action::Overflow { max_tokens: RESERVED + BUDGET - hidden });
        let before =
            WindowQuery { at_version: Some(rejected.version), for_request: true, ..WindowQuery::default() };
        assert_eq!(agent.chat.window(&before).unwrap().messages, rejected.messages);
        agent.requests.clear();
        agent.reply(text(10));
        agent.work(10, 0, rng);
        assert!(agent.requests.iter().all(|(_, size)| *size <= BUDGET), "{hidden}");
        assert!(agent.requests[0].0.cut.unwrap().version > rejected.version);
        agent.base = 0;
        agent.work(20, 0, rng);
        assert!(agent.requests.iter().any(|(plan, _)| plan.used_tokens > BUDGET * 9 / 10), "{hidden}");
    }
}

#[test]
fn the_task_is_shortened_while_tools_that_no_read_names_leave_no_room_beside_it() {
    for base in [5_900, 6_500] {
        let mut agent = Agent { has_receipts: true, ..Agent::new(0, |billed_input, _| billed_input) };
        let rng = &mut Rng::new(11);
        agent.add(said(2_000), 0);
        agent.reply(text(10));
        agent.base = base;
        agent.add(said(20), 0);
        agent.reply(text(10));
        agent.requests.clear();
        agent.work(20, 0, rng);
        // A round is shortened without regard to markers. The margin of a request covers them.
        assert!(agent.requests.iter().all(|(_, size)| *size <= BUDGET + 2 * 16), "{base}");
        assert!(agent.cuts() < agent.requests.len());
        let task_tokens = |agent: &Agent| request(&agent.chat).messages[1].token_count;
        assert!((256..=1_000).contains(&task_tokens(&agent)), "{base}");
        agent.base = 0;
        agent.work(2, 0, rng);
        assert_eq!(task_tokens(&agent), 2_000);
    }
}

#[test]
fn tools_that_no_read_names_keep_their_room_through_cuts_and_summaries() {
    let mut agent = Agent { has_receipts: true, ..Agent::new(0, |billed_input, _| billed_input) };
    let rng = &mut Rng::new(10);
    agent.work(1, 0, rng);
    agent.base = 3_500;
    for turn in 0..150 {
        agent.work(1, 0, rng);
        agent.add(said(20), 0);
        agent.reply(call(10_000 + turn, 10));
        if turn % 7 == 6 {
            let to = Some(agent.chat.current().last_seq() - 2);
            let range = CompactRange { from: Some(3), to };
            agent.chat.apply(Action::summarise(range, vec![text(100)], None, None));
        }
        agent.add(result(10_000 + turn, 6_000), 0);
        agent.reply(text(10));
    }
    assert_eq!(agent.requests.iter().position(|(_, size)| *size > BUDGET), None);
}

#[test]
fn a_cut_keeps_the_reply_that_the_user_answers_and_marks_the_gap() {
    for (draft, expected) in [(3_500, &[1, 2, 3, 6, 7, 8][..]), (7_850, &[1, 2, 3, 8])] {
        let mut chat = begun(AUTO);
        chat.apply(append(vec![
            said(10),
            text(2_170),
            said(10),
            text(2_170),
            said(10),
            text(draft),
            said(60),
        ]));
        let plan = request(&chat);
        assert_eq!(seqs(&plan), expected);
        let PlannedMessage { to_seq, token_count, edit, .. } = plan.messages[2].clone();
        assert_eq!((to_seq, token_count, edit), (Some(expected[3] - 1), marker_tokens(false), Edit::Marker));
        assert_eq!(plan.used_tokens, plan.messages.iter().map(|of| u64::from(of.token_count)).sum::<u64>());
    }
}

#[test]
fn a_message_of_many_steps_keeps_its_last_result_whole() {
    let mut chat = begun(AUTO);
    let step = |id| [("step-start", ToolRef::None, 0), ("tool-read", ToolRef::Exchange(Some(id)), 1_000)];
    let parts = (0..20)
        .flat_map(step)
        .flat_map(|(kind, tool, tokens)| spoken(RoleKind::Other, kind, tool, tokens).parts);
    chat.apply(append(vec![said(10), NewMessage { parts: parts.collect(), ..text(20_000) }]));
    let shortened: Vec<u32> = request(&chat).shortened.iter().rev().map(|result| result.part).collect();
    assert_eq!(shortened, (1..39).step_by(2).collect::<Vec<_>>());
}

#[test]
fn billed_inputs_from_before_a_summary_cause_no_cut_after_it() {
    let mut agent = Agent::new(0, |billed_input, _| billed_input);
    for _ in 0..7 {
        agent.add(said(500), 0);
        agent.reply(text(500));
    }
    let range = CompactRange { from: Some(2), to: Some(9) };
    agent.chat.apply(Action::summarise(range, vec![text(100)], None, None));
    let plan = request(&agent.chat);
    // The summary, and then the task that it covers.
    assert_eq!(seqs(&plan), [1, 2, 2, 10, 11, 12, 13, 14, 15]);
    assert_eq!((plan.messages[1].to_seq, plan.learned), (Some(9), Learned::default()));
}

#[test]
fn nothing_but_pinned_messages_can_be_too_large() {
    let mut chat = begun(AUTO);
    let steps = [
        vec![said(3_000)],
        vec![call(1, 90_000), result(1, 1_500)],
        vec![text(50_000)],
        vec![said(70_000)],
        vec![text(10), said(4_890)],
        vec![call(2, 500), result(2, 500)],
    ];
    let shortened: [&[u64]; 6] = [&[], &[3], &[3, 5], &[3, 5, 6], &[], &[8]];
    for (step, shortened) in steps.into_iter().zip(shortened) {
        chat.apply(append(step));
        let plan = request(&chat);
        assert_eq!((plan.over_budget, plan.messages.last().unwrap().seq), (None, chat.current().last_seq()));
        let found: Vec<u64> = plan.shortened.iter().map(|part| part.seq).collect();
        assert!(shortened.ends_with(&found) && found.last() == shortened.last(), "{plan:#?}");
        assert_eq!(plan.messages[1].token_count, 3_000);
    }
    chat.apply(append(vec![pinned(said(7_901))]));
    assert_eq!(request(&chat).over_budget.map(|over| over.seq), Some(11));
    chat.apply(Action::rewind(-1, None));
    assert_eq!(request(&chat).over_budget, None);
}

#[test]
fn pinned_messages_outlast_cuts_summaries_and_trims_until_they_are_rewound_or_redacted() {
    for policy in [AUTO, "{}", r#"{"config":{"cut_to":0.5}}"#, r#"{"strategy":"skip_parts"}"#] {
        let mut chat = begun(policy);
        let begin =
            vec![said(10), call(1, 10), pinned(result(1, 300)), text(10), pinned(said(200)), text(10)];
        chat.apply(append(begin));
        for _ in 0..200 {
            chat.apply(append(vec![said(100), text(100)]));
        }
        let of_pinned = |chat: &Harness| -> Vec<(u64, u32)> {
            let plan = request(chat);
            assert!(plan.used_tokens <= BUDGET);
            let own = plan
                .messages
                .iter()
                .filter(|message| message.to_seq.is_none() && (3..100).contains(&message.seq));
            own.inspect(|message| assert!(message.location.is_local()))
                .map(|of| (of.seq, of.token_count))
                .collect()
        };
        let both = [(4, 300 + MADE_UP_TOKENS), (6, 200)];
        assert_eq!(of_pinned(&chat), both, "{policy}");
        let range = CompactRange { from: Some(2), to: Some(301) };
        chat.apply(Action::summarise(range, vec![text(100)], None, None));
        let version = chat.current().version();
        chat.conversation.as_mut().unwrap().mark_archived(chat.index, version);
        assert_eq!(chat.trim(0, 256), 256, "{policy}");
        assert_eq!(of_pinned(&chat), both, "{policy}");

        let placeholder = spoken(RoleKind::User, REDACTED_PART, ToolRef::None, 0);
        chat.apply(Action::Redact { seq: 6, placeholder, at_version: None, ends_summaries: false });
        assert_eq!(of_pinned(&chat), both[..1], "{policy}");
        chat.apply(Action::rewind(1, None));
        chat.apply(append(vec![said(10), text(10)]));
        chat.apply(Action::summarise(
            CompactRange { from: Some(2), to: Some(408) },
            vec![text(9)],
            None,
            None,
        ));
        assert_eq!(of_pinned(&chat), [], "{policy}");
    }
}

#[test]
fn a_task_that_overflows_is_shortened_and_stays_so() {
    let mut agent = Agent { has_receipts: true, ..Agent::new(0, |billed_input, _| billed_input) };
    agent.add(said(5_000), 0);
    agent.chat.apply(Action::Overflow { max_tokens: RESERVED + 3_100 });
    let retried = request(&agent.chat);
    assert_eq!((retried.messages[1].token_count, retried.learned.surplus), (1_500, 0));
    agent.reply(text(10));
    agent.work(3, 0, &mut Rng::new(11));
    assert_eq!(agent.cuts(), 0);
    summarise(&mut agent.chat, 3, 3);
    assert_eq!(request(&agent.chat).messages[1].token_count, 1_500);
}

#[test]
fn an_overflow_outlasts_an_edit_of_an_earlier_message() {
    let mut chat = Agent::new(0, |billed_input, _| billed_input).chat;
    let turn = || crate::testing::append(vec![said(300), text(300)]);
    (0..10).for_each(|_| drop(chat.apply(turn())));
    chat.apply(Action::Overflow { max_tokens: RESERVED + 3_000 });
    chat.apply(turn());
    let limited = request(&chat).used_tokens;
    chat.apply(Action::Edit(Box::new(crate::testing::edit_of(3, said(299)))));
    assert!(chat.current().last_seq() > 22 && limited < 5_000, "{limited}");
    assert_eq!(request(&chat).used_tokens, limited);
}

#[test]
fn an_overflow_shortens_the_user_message_of_an_open_turn() {
    let mut chat = begun(AUTO);
    chat.apply(append(vec![said(10), text(10), said(5_000), call(1, 10), result(1, 10)]));
    chat.apply(Action::Overflow { max_tokens: RESERVED + 3_000 });
    let plan = request(&chat);
    assert!(plan.used_tokens <= 3_000 && seqs(&plan).ends_with(&[4, 5, 6]), "{plan:#?}");
}

fn summarise(chat: &mut Harness, from: u64, to: u64) {
    let range = CompactRange { from: Some(from), to: Some(to) };
    let replacement = vec![spoken(RoleKind::System, "text", ToolRef::None, 100)];
    chat.apply(Action::summarise(range, replacement, None, None));
}

#[test]
fn the_newest_user_message_stays_after_a_summary_of_its_rounds() {
    for policy in [AUTO, "{}", r#"{"config":{"cut_to":0.5}}"#] {
        let mut chat = begun(policy);
        chat.apply(append(vec![said(10), text(10), said(50), call(0, 10), result(0, 10)]));
        for id in 1..80 {
            chat.apply(append(vec![call(id, 10), result(id, 900)]));
            if id == 1 {
                summarise(&mut chat, 5, 6);
            }
            assert!(seqs(&request(&chat)).contains(&4), "{policy}, round {id}");
        }
    }
}

#[test]
fn a_call_is_shortened_only_once_it_has_run() {
    let mut chat = begun(AUTO);
    chat.apply(append(vec![said(10), text(10), said(3_500), call(1, 5_000)]));
    let shortened = |plan: &WindowPlan| plan.shortened.iter().map(|part| part.seq).collect::<Vec<_>>();
    let plan = request(&chat);
    assert_eq!((shortened(&plan), plan.over_budget), (vec![4], None));
    chat.apply(append(vec![result(1, 10), call(2, 9_000)]));
    assert_eq!(request(&chat).over_budget.map(|over| over.seq), Some(7));
    chat.apply(append(vec![result(2, 10)]));
    assert!(shortened(&request(&chat)).contains(&7));
}

#[test]
fn a_hosted_tool_search_does_not_split_its_round() {
    let mut chat = begun(AUTO);
    let search = spoken(RoleKind::Other, "tool_search_call", ToolRef::Call(None), 10);
    let found = spoken(RoleKind::Other, "tool_search_output", ToolRef::Result(None), 10);
    let round = [call(1, 10), search, found, call(2, 10), result(1, 100), result(2, 100)];
    chat.apply(append([&[said(10)], &round[..], &[text(10), said(10)]].concat()));
    for budget in 150..500 {
        let plan =
            chat.window(&WindowQuery { budget_tokens: Some(budget), ..WindowQuery::default() }).unwrap();
        let own = plan.messages.iter().filter(|of| of.to_seq.is_none() && (3..=8).contains(&of.seq));
        assert!(matches!(own.count(), 0 | 6), "{budget}: {plan:#?}");
    }
}

#[test]
fn the_result_of_an_asynchronous_call_is_whole_while_the_window_has_the_call() {
    let mut chat = begun("{}");
    let job = spoken(RoleKind::Other, "function_call-async", ToolRef::Call(Some(1)), 2_000);
    chat.apply(append(vec![said(10), job, text(10), said(10), text(10), result(1, 10)]));
    let edits = |budget| {
        let plan =
            chat.window(&WindowQuery { budget_tokens: Some(budget), ..WindowQuery::default() }).unwrap();
        let tools = plan.messages.iter().filter(|message| matches!(message.seq, 3 | 7));
        tools.map(|message| (message.seq, message.edit == Edit::Whole)).collect::<Vec<_>>()
    };
    assert_eq!(edits(8_000), [(3, true), (7, true)]);
    assert_eq!(edits(2_150), [(7, false)]);
}

/// A user message with a file of this many tokens, and a few words.
fn with_document(tokens: u32) -> NewMessage {
    let mut message = spoken(RoleKind::User, "file", ToolRef::None, tokens);
    message.parts.extend(said(10).parts);
    NewMessage { token_count: tokens + 10, ..message }
}

fn replaced_files(plan: &WindowPlan) -> Vec<u64> {
    plan.replaced_files.iter().map(|file| file.seq).collect()
}

#[test]
fn the_task_gives_up_its_file_for_a_later_one_and_never_takes_it_back() {
    let mut agent = Agent::new(0, |billed_input, _| billed_input);
    for message in [with_document(4_500), with_document(4_500), said(20)] {
        agent.add(message, 0);
        agent.reply(text(100));
    }
    let [first, second, follow_up] = [0, 1, 2].map(|turn| &agent.requests[turn].0);
    assert_eq!((seqs(first), replaced_files(first)), (vec![1, 2], vec![]));
    assert_eq!((seqs(second), replaced_files(second)), (vec![1, 2, 3, 4], vec![2]));
    assert_eq!((seqs(follow_up), replaced_files(follow_up)), (vec![1, 2, 3, 4, 5, 6], vec![2]));
    assert_eq!(agent.cuts(), 1);
    agent.work(60, 0, &mut Rng::new(1));
    assert!(agent.chat.current().last_seq() > 256, "it passes a forced cut");
    for (plan, size) in &agent.requests[1..] {
        assert!(plan.pinned == [2] && replaced_files(plan) == [2] && *size <= BUDGET, "{plan:#?}");
    }
}

#[test]
fn the_task_keeps_its_file_unless_that_keeps_a_later_file_out() {
    for (task, later, replaced, is_over_budget) in [
        (with_document(4_500), with_document(3_000), vec![], false),
        (with_document(4_500), said(5_000), vec![], false),
        (with_document(4_500), with_document(9_000), vec![], true),
        (pinned(with_document(4_500)), with_document(4_500), vec![], true),
        (with_document(4_500), pinned(with_document(4_500)), vec![2], false),
    ] {
        let mut chat = begun(AUTO);
        chat.apply(append(vec![task, text(100), later]));
        let plan = request(&chat);
        assert_eq!((replaced_files(&plan), plan.over_budget.is_some()), (replaced, is_over_budget));
        assert!(plan.pinned.contains(&2));
    }
}

#[test]
fn an_overflow_shows_that_two_files_do_not_fit_together() {
    for max_tokens in [6_000, 4_500] {
        let mut chat = begun(AUTO);
        chat.apply(append(vec![with_document(4_000), text(100), with_document(3_000)]));
        chat.apply(Action::Overflow { max_tokens });
        assert_eq!((seqs(&request(&chat)), replaced_files(&request(&chat))), (vec![1, 2, 3, 4], vec![2]));
    }
}

#[test]
fn each_document_of_a_task_gives_way_to_the_next() {
    let mut chat = begun(AUTO);
    chat.apply(append(vec![with_document(4_500), with_document(4_500)]));
    assert_eq!((seqs(&request(&chat)), replaced_files(&request(&chat))), (vec![1, 2, 3], vec![2]));
    chat.apply(append(vec![text(100), with_document(4_500)]));
    assert_eq!((seqs(&request(&chat)), replaced_files(&request(&chat))), (vec![1, 2, 3, 4, 5], vec![2, 3]));
}

/// The messages before a cut may be trimmed, so the room that the task frees must not bring them back.
#[test]
fn a_file_that_displaces_the_tasks_file_undoes_no_cut() {
    let mut agent = Agent::new(0, |billed_input, _| billed_input);
    agent.add(with_document(7_000), 0);
    for _ in 0..150 {
        agent.reply(text(40));
        agent.add(said(20), 0);
    }
    agent.reply(text(40));
    let before = request(&agent.chat).cut.unwrap().seq;
    agent.add(with_document(1_500), 0);
    let plan = request(&agent.chat);
    assert_eq!((plan.cut.unwrap().seq, replaced_files(&plan)), (before, vec![2]));
    agent.work(40, 0, &mut Rng::new(2));
    assert_eq!(replaced_files(&request(&agent.chat)), [2], "the later file is found in a full run");
}

#[test]
fn a_browsers_state_is_neither_cleared_nor_counted_as_if_it_were() {
    let state = r#"{"type":"tool_result","content":[{"type":"browser_state","tabs":[]}]}"#;
    let kind = inspect_part(state).unwrap().kind;
    let mut chat = begun(AUTO);
    chat.apply(append(vec![said(20)]));
    for id in 0..40 {
        let result = spoken(RoleKind::User, kind.as_str(), ToolRef::Result(Some(id)), 500);
        chat.apply(append(vec![call(id, 20), result]));
    }
    let plan = request(&chat);
    assert!(plan.cleared.is_empty() && plan.cut.unwrap().seq > 2, "{plan:#?}");
}
