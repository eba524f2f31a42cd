//! Tests windows that keep their beginning (`cut_to`), with generated chats.

use bytes::Bytes;

use super::super::*;
use super::{Harness, append, put, text};
use crate::shared_testing::Rng;

/// Compares each request of a chat with the one before.
struct Requests {
    count: u32,
    /// How many of them begin with all messages of the one before.
    stable: u32,
    before: Option<WindowPlan>,
}

impl Requests {
    fn ask(&mut self, chat: &Harness) {
        let plan = chat.window(&WindowQuery { for_request: true, ..WindowQuery::default() }).unwrap();
        assert!(plan.used_tokens <= chat.current().settings().token_budget);
        if let Some(before) = &self.before {
            let begins = plan.messages.starts_with(&before.messages);
            self.count += 1;
            self.stable += u32::from(begins);
            // The plan must agree: signed reasoning may stay exactly as long as the beginning does. Windows
            // that lose their beginning all the time may drop reasoning too early.
            let stays = plan.cut.unwrap().version <= before.version;
            let has_stable_prefix = chat.current().settings().policy.cut_to().is_some();
            assert!(begins == stays || begins && !has_stable_prefix, "{before:#?}\n{plan:#?}");
        }
        self.before = Some(plan);
    }
}

pub(super) fn spoken(role: RoleKind, kind: &str, tool: ToolRef, tokens: u32) -> NewMessage {
    let part = PartMeta { kind: PartKind::new(kind).unwrap(), tokens, marker_tokens: 3, tool };
    NewMessage { role, parts: vec![part], ..text(tokens) }
}

pub(super) fn begun(policy: &'static str) -> Harness {
    let mut chat = Harness::new();
    chat.apply(put());
    let policy = Some(Policy::parse_new(Bytes::from_static(policy.as_bytes())).unwrap());
    chat.apply(Action::Put(Put { token_budget: Some(8_000), policy, ..Put::default() }));
    chat.apply(append(vec![spoken(RoleKind::System, "text", ToolRef::None, 100)]));
    chat
}

/// A chat of user messages with up to four rounds of tool calls each. Asks for a request after every step.
fn chat(policy: &'static str, turns: u64, rng: &mut Rng) -> Requests {
    let mut chat = begun(policy);
    let mut requests = Requests { count: 0, stable: 0, before: None };
    for turn in 0..turns {
        chat.apply(append(vec![spoken(RoleKind::User, "text", ToolRef::None, 10 + rng.below(60) as u32)]));
        requests.ask(&chat);
        for round in 0..rng.below(5) {
            let id = Some(turn * 8 + round);
            let call = spoken(RoleKind::Other, "tool_use", ToolRef::Call(id), 20 + rng.below(40) as u32);
            let result =
                spoken(RoleKind::User, "tool_result", ToolRef::Result(id), 30 + rng.below(200) as u32);
            chat.apply(append(vec![call]));
            chat.apply(append(vec![result]));
            requests.ask(&chat);
        }
        chat.apply(append(vec![spoken(RoleKind::Other, "text", ToolRef::None, 50 + rng.below(200) as u32)]));
    }
    requests
}

#[test]
fn nine_of_ten_requests_begin_with_the_whole_of_the_one_before() {
    for policy in [
        r#"{"strategy":"last_n","config":{"cut_to":0.6}}"#,
        r#"{"strategy":"manual","config":{"cut_to":0.6}}"#,
        r#"{"strategy":"auto"}"#,
        r#"{"strategy":"strip_tool_results","config":{"cut_to":0.6}}"#,
        r#"{"strategy":"last_n","config":{"cut_to":0.5,"limit":60}}"#,
    ] {
        let mut rng = Rng::new(7);
        let Requests { count, stable, .. } = chat(policy, 150, &mut rng);
        assert!(count > 300 && stable * 10 >= count * 9, "{policy}: {stable} of {count}");
    }
}

/// User interfaces append messages of their own, which models are never shown.
#[test]
fn a_message_without_anything_for_a_model_moves_no_cut() {
    for policy in [
        r#"{"strategy":"last_n","config":{"cut_to":0.6}}"#,
        r#"{"strategy":"last_n","config":{"cut_to":0.5,"limit":30}}"#,
    ] {
        let mut rng = Rng::new(11);
        let mut chat = begun(policy);
        let mut requests = Requests { count: 0, stable: 0, before: None };
        for _ in 0..150 {
            let [user_message, status, reply] =
                [(RoleKind::User, "text"), (RoleKind::Other, "data-status"), (RoleKind::Other, "text")]
                    .map(|(role, kind)| spoken(role, kind, ToolRef::None, 10 + rng.below(200) as u32));
            chat.apply(append(vec![user_message]));
            requests.ask(&chat);
            let stable = requests.stable;
            chat.apply(append(vec![status]));
            requests.ask(&chat);
            assert_eq!(requests.stable, stable + 1, "{policy}: {:#?}", requests.before);
            chat.apply(append(vec![reply]));
        }
    }
}

/// Checks with each request that the version of the cut tells whether the beginning has changed.
#[test]
fn the_version_of_the_cut_tells_of_rounds_that_go_and_of_late_results() {
    let said = |tokens| spoken(RoleKind::User, "text", ToolRef::None, tokens);
    let call = |id| spoken(RoleKind::Other, "tool_use", ToolRef::Call(Some(id)), 20);
    let result = |id| spoken(RoleKind::User, "tool_result", ToolRef::Result(Some(id)), 60);
    for policy in [
        // The first round alone is larger than what the policy allows.
        r#"{"strategy":"last_n","config":{"max_tokens":70}}"#,
        // It is so together with the user message and the system message.
        r#"{"strategy":"last_n","config":{"max_tokens":200}}"#,
        r#"{"strategy":"last_n","config":{"limit":3}}"#,
    ] {
        let mut chat = begun(policy);
        let mut requests = Requests { count: 0, stable: 0, before: None };
        for messages in [vec![said(50)], vec![call(1), result(1)], vec![call(2), result(2)]] {
            chat.apply(append(messages));
            requests.ask(&chat);
        }
        assert_eq!((requests.count, requests.stable), (2, 1), "{policy}: {:#?}", requests.before);
    }
    // The user interrupts call 1 in a message of its own, or alongside the result of another call.
    for interrupted in [
        vec![said(50), call(1), said(10)],
        vec![said(50), joined(call(0), call(1)), joined(result(0), said(10))],
    ] {
        let mut chat = begun(r#"{"strategy":"manual"}"#);
        let mut requests = Requests { count: 0, stable: 0, before: None };
        for messages in [interrupted, vec![result(1)], vec![call(2), result(2)], vec![said(10)]] {
            chat.apply(append(messages));
            requests.ask(&chat);
        }
        assert_eq!((requests.count, requests.stable), (3, 2), "{:#?}", requests.before);
        assert_eq!(requests.before.unwrap().cut.unwrap().version, chat.current().version() - 3);
    }
}

/// One message with the parts of both.
fn joined(mut first: NewMessage, second: NewMessage) -> NewMessage {
    first.token_count += second.token_count;
    first.parts.extend(second.parts);
    first
}

/// A call with signed reasoning before it, and its result.
fn called(id: u64, rng: &mut Rng) -> [NewMessage; 2] {
    let [thought, call] = [("thinking", ToolRef::None), ("tool_use", ToolRef::Call(Some(id)))]
        .map(|(kind, tool)| spoken(RoleKind::Other, kind, tool, 20 + rng.below(40) as u32));
    let result = ToolRef::Result(Some(id));
    [joined(thought, call), spoken(RoleKind::User, "tool_result", result, 30 + rng.below(300) as u32)]
}

/// Claude's tool rounds since the user message are one turn. Its older models reject it without the
/// reasoning.
#[test]
fn a_request_keeps_the_reasoning_of_an_open_turn_when_the_cut_moves() {
    let mut rng = Rng::new(3);
    let mut chat = begun(r#"{"strategy":"last_n","config":{"limit":12}}"#);
    chat.apply(append(vec![spoken(RoleKind::User, "text", ToolRef::None, 50)]));
    for round in 0..20 {
        for message in called(round, &mut rng) {
            chat.apply(append(vec![message]));
        }
    }
    let plan = chat.window(&WindowQuery { for_request: true, ..WindowQuery::default() }).unwrap();
    assert!(plan.messages.len() < 20 && plan.cut.unwrap().rebound > 0, "{plan:#?}");
    assert!(plan.messages.iter().all(|message| message.edit == Edit::Whole), "{plan:#?}");
}

/// An agent at work: one user message and many rounds. The model thinks before the first calls, and then each
/// time with a chance of one in `thinks_again`. Checks that every request begins with what it thought.
fn agent(policy: &'static str, thinks_again: u64, rng: &mut Rng) -> Requests {
    let mut chat = begun(policy);
    chat.apply(append(vec![spoken(RoleKind::User, "text", ToolRef::None, 50 + rng.below(1_000) as u32)]));
    let mut requests = Requests { count: 0, stable: 0, before: None };
    let mut thoughtful = Vec::new();
    for round in 0..200 {
        let [mut call, result] = called(round, rng);
        if round == 0 || rng.below(thinks_again) == 0 {
            thoughtful.push(chat.current().last_seq() + 1);
        } else {
            call = spoken(RoleKind::Other, "tool_use", ToolRef::Call(Some(round)), call.token_count);
        }
        chat.apply(append(vec![call]));
        chat.apply(append(vec![result]));
        requests.ask(&chat);
        let plan = requests.before.as_ref().unwrap();
        let first = &plan.messages[2];
        let keeps_thought = !matches!(&first.edit, Edit::Parts { parts, .. } if parts[0] == PartEdit::Drop);
        assert!(thoughtful.contains(&first.seq) && keeps_thought, "{policy}: {plan:#?}");
    }
    requests
}

/// Without interleaved thinking, Claude thinks only before the first calls of a turn. With it, it may think
/// again.
#[test]
fn a_request_begins_an_open_turn_with_reasoning() {
    let mut rng = Rng::new(9);
    for thinks_again in [1, 4, u64::MAX] {
        for policy in [
            r#"{"strategy":"last_n","config":{"cut_to":0.6}}"#,
            r#"{"strategy":"last_n","config":{"cut_to":0.5,"limit":60}}"#,
            r#"{"strategy":"strip_tool_results","config":{"cut_to":0.6}}"#,
            r#"{"strategy":"auto"}"#,
        ] {
            let Requests { count, stable, .. } = agent(policy, thinks_again, &mut rng);
            assert!(stable * 10 >= count * 8, "{policy}, {thinks_again}: {stable} of {count}");
        }
        for policy in [r#"{"strategy":"last_n"}"#, r#"{"strategy":"last_n","config":{"limit":12}}"#] {
            agent(policy, thinks_again, &mut rng);
        }
    }
}

/// What a model is shown, without seqs and versions.
fn shown(chat: &Harness) -> (u64, bool, bool, Vec<(u32, Edit)>) {
    let plan = chat.window(&WindowQuery { for_request: true, ..WindowQuery::default() }).unwrap();
    let messages = plan.messages.into_iter().map(|message| (message.token_count, message.edit));
    (plan.used_tokens, plan.needs_compaction, plan.cut.unwrap().rebound > 0, messages.collect())
}

/// Replies are regenerated, user messages are edited, and a part is compacted. The windows are those of a
/// chat in which everything was right the first time.
#[test]
fn what_was_rewound_leaves_no_trace() {
    for policy in [
        r#"{"strategy":"last_n","config":{"limit":40}}"#,
        r#"{"strategy":"last_n","config":{"cut_to":0.6}}"#,
        r#"{"strategy":"last_n","config":{"cut_to":0.5,"limit":30}}"#,
        r#"{"strategy":"strip_tool_results","config":{"cut_to":0.6}}"#,
        r#"{"strategy":"skip_parts"}"#,
        r#"{"strategy":"auto"}"#,
    ] {
        let mut rng = Rng::new(5);
        let mut plain = begun(policy);
        let mut corrected = begun(policy);
        // For each message of the first chat, its seq in the other one.
        let mut seqs = vec![1];
        for turn in 0..60 {
            let mut said = vec![spoken(RoleKind::User, "text", ToolRef::None, 10 + rng.below(60) as u32)];
            for round in 0..rng.below(4) {
                said.extend(called(turn * 8 + round, &mut rng));
            }
            said.push(spoken(RoleKind::Other, "text", ToolRef::None, 50 + rng.below(200) as u32));
            for message in said {
                if rng.below(3) == 0 {
                    let to_seq = corrected.current().last_seq() as i64;
                    let user_message = spoken(RoleKind::User, "text", ToolRef::None, 700);
                    let wrong = std::iter::once(user_message).chain(called(1_000 + turn, &mut rng));
                    corrected.apply(append(wrong.take(1 + rng.below(3) as usize).collect()));
                    corrected.apply(Action::rewind(to_seq, None));
                }
                plain.apply(append(vec![message.clone()]));
                corrected.apply(append(vec![message]));
                seqs.push(corrected.current().last_seq());
                assert_eq!(shown(&corrected), shown(&plain), "{policy}, turn {turn}");
            }
            if turn == 30 {
                let last = seqs.len() * 2 / 3;
                for (chat, from, to) in
                    [(&mut plain, 2, last as u64), (&mut corrected, seqs[1], seqs[last - 1])]
                {
                    let range = CompactRange { from: Some(from), to: Some(to) };
                    chat.apply(Action::summarise(range, vec![text(90)], None, None));
                }
            }
        }
    }
}

#[test]
fn a_task_outlasts_its_oversized_result() {
    for policy in [r#"{"config":{"cut_to":0.6}}"#, "{}"] {
        let mut chat = begun(policy);
        let mut requests = Requests { count: 0, stable: 0, before: None };
        let says = |role, tokens| spoken(role, "text", ToolRef::None, tokens);
        let round = |id, tokens| {
            let call = spoken(RoleKind::Other, "tool_use", ToolRef::Call(Some(id)), 20);
            vec![call, spoken(RoleKind::User, "tool_result", ToolRef::Result(Some(id)), tokens)]
        };
        let task = vec![says(RoleKind::User, 50)];
        for step in [task, round(1, 40_000), round(2, 100), vec![says(RoleKind::User, 3)], round(3, 90_000)] {
            chat.apply(append(step));
            requests.ask(&chat);
        }
        assert_eq!((requests.stable, requests.count), (4, 4), "{policy}");
        let plan = requests.before.unwrap();
        assert_eq!((plan.messages.len(), plan.over_budget, plan.needs_compaction), (9, None, true));
        let shortened = |seq, whole| Shortened { seq, part: 0, tokens: 7_900 / 4, whole };
        assert_eq!(plan.shortened, [shortened(4, 40_000), shortened(9, 90_000)]);
    }
}
