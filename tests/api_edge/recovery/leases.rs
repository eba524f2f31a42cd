//! How steps of the fallback end: by a probe, or by a reset.

use std::cell::Cell;

use reqwest::Method;
use serde_json::{Value, json};

use super::{CLAUDE, Chat, fresh, history, linked, long_history, text, thinking, user};

const PROBING: &str = "format=anthropic&model=claude-opus-5-5&probe=true&probe_in_turn=true";

impl Chat {
    /// Takes turns, none of which may fail. Returns each one's accepted window and number of rejections.
    async fn turns(&self, count: usize, status: u16, accepts: impl Fn(&str) -> bool) -> Vec<(Value, usize)> {
        let mut turns = Vec::new();
        for turn in 0..count {
            let (window, steps) = self.call(status, &accepts).await;
            let window = window.unwrap_or_else(|| panic!("turn {turn} has failed after {steps:?}"));
            let reply = json!([thinking(&format!("NEW{turn}")), text(&"Yes. ".repeat(50))]);
            self.go_on(&window, reply, user("More")).await;
            turns.push((window, steps.len()));
        }
        turns
    }

    async fn reset(&self) {
        assert_eq!(self.report(json!({"reset": true})).await, json!({"retry": null}));
    }
}

fn lacks_old_image(request: &str) -> bool {
    !request.contains(&linked("old"))
}

fn tokens(window: &Value) -> u64 {
    window["used_tokens"].as_u64().unwrap()
}

fn has_at_most(limit: u64) -> impl Fn(&str) -> bool {
    move |window| tokens(&serde_json::from_str(window).unwrap()) <= limit
}

fn rejections(turns: &[(Value, usize)]) -> usize {
    turns.iter().map(|(_, rejections)| rejections).sum()
}

#[tokio::test]
async fn probes_come_at_doubling_intervals_until_one_is_accepted() {
    let chat = Chat::new(PROBING, history()).await;
    let turns = chat.turns(16, 400, lacks_old_image).await;
    let rejected: Vec<_> = turns.iter().map(|(_, rejections)| *rejections).collect();
    assert_eq!(rejected, [3, 1, 1, 0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0]);
    assert!(turns.iter().all(|(window, _)| window["fallback"] == "files"));

    let other = Chat { query: CLAUDE, client: chat.client.clone(), id: chat.id.clone() };
    assert_eq!(other.read().await["fallback"], "files", "a read that cannot retry gets no probe");
    let refusal =
        json!({"receipt": chat.read().await["receipt"], "status": 400, "error": {"code": "new_policy"}});
    assert!(chat.report(refusal).await["retry"].is_null());

    let turns = chat.turns(3, 400, |_| true).await;
    assert_eq!(turns[0].0["probe"], true);
    // This model would reject the reasoning that it has written under the step.
    assert!(!turns[0].0.to_string().contains("NEW"));
    assert!(
        turns.iter().all(|(window, _)| window["fallback"].is_null() && !lacks_old_image(&window.to_string()))
    );
    assert_eq!(other.read().await["fallback"], Value::Null);
}

#[tokio::test]
async fn a_transient_step_ends_alongside_a_lasting_one() {
    let chat = Chat::new(PROBING, history()).await;
    chat.turns(5, 400, lacks_old_image).await;
    let turns = chat.turns(1, 400, |window| !window.contains("tool_use")).await;
    assert_eq!(turns[0].0["fallback"], "text");
    let turns = chat.turns(2, 400, lacks_old_image).await;
    assert!(turns.iter().all(|(window, rejections)| window["fallback"] == "files" && *rejections == 0));
}

#[tokio::test]
async fn the_first_tool_rounds_of_a_turn_get_no_probe() {
    let chat = Chat::new(PROBING, history()).await;
    let window = chat.call(400, lacks_old_image).await.0.unwrap();
    let call = json!([{"type": "tool_use", "id": "toolu_2", "name": "read", "input": {}}]);
    let result = user(json!([{"type": "tool_result", "tool_use_id": "toolu_2", "content": "Read."}]));
    chat.go_on(&window, call, result).await;
    assert_eq!(chat.read().await["fallback"], "files");
}

#[tokio::test]
async fn a_rewind_of_an_accepted_probe_brings_the_step_back() {
    let chat = Chat::new("format=openai-chat&probe=true", history()).await;
    chat.turns(1, 400, lacks_old_image).await;
    chat.turns(40, 400, |_| true).await;
    chat.client
        .send(reqwest::Method::POST, &format!("{}/rewind", chat.id), json!({"to_seq": 7}))
        .await
        .expect(200);
    assert_eq!(chat.read().await["probe"], true);
}

#[tokio::test]
async fn a_step_that_replies_pass_on_is_probed_after_its_reply_has_left() {
    let events = json!([user("Hi"), {"role": "system", "content": "Be brief."}, user("Hello?")]);
    let chat = Chat::new("format=openai-chat&budget_tokens=600&probe=true", events).await;
    let turns = chat.turns(20, 400, |window| window.contains(r#""fallback":"strict""#)).await;
    assert!(rejections(&turns) <= 6);
    let turns = chat.turns(50, 400, |_| true).await;
    assert!(turns[0].0["fallback"] == "strict" && turns[49].0["fallback"].is_null());
}

#[tokio::test]
async fn half_repeats_far_below_the_window_and_records_no_overflow() {
    let chat = Chat::new(PROBING, long_history(40)).await;
    let full = chat.read().await;
    let turns = chat.turns(100, 400, has_at_most(2_500)).await;
    assert!(rejections(&turns) <= 15, "{}", rejections(&turns));
    assert!(
        turns.iter().all(|(window, _)| window["fallback"] == "half" && window["compaction_due"] == false)
    );
    let other = Chat { query: "format=bedrock&model=claude-opus-5-5", ..chat };
    assert!(tokens(&other.read().await) > tokens(&full));
}

#[tokio::test]
async fn half_keeps_the_newest_user_message_whole() {
    let chat = Chat::new(PROBING, long_history(10)).await;
    let window = chat.call(413, has_at_most(1_500)).await.0.unwrap();
    let pasted = "Clause. ".repeat(900);
    chat.go_on(&window, json!("Yes."), user(pasted.clone())).await;
    let (window, steps) = chat.call(413, |window| !window.contains(r#""probe":true"#)).await;
    assert!(steps == ["back"] && window.unwrap().to_string().contains(&pasted));
}

#[tokio::test]
async fn a_small_budget_grows_if_one_old_message_was_the_cause() {
    let mut events = long_history(6);
    events[2] = user("<media>");
    let chat = Chat::new(PROBING, events).await;
    let turns = chat.turns(60, 400, |request| !request.contains("<media>")).await;
    assert!(rejections(&turns) <= 10 && tokens(&turns[59].0) > 3 * tokens(&turns[0].0));
}

#[tokio::test]
async fn transient_errors_degrade_few_turns() {
    for (percent, degraded_max) in [(5, 3), (25, 15)] {
        let chat = Chat::new(PROBING, history()).await;
        let state = Cell::new(1u64);
        let accepts = |_: &str| {
            state.set(
                state.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407),
            );
            (state.get() >> 33) % 100 >= percent
        };
        let turns = chat.turns(100, 400, accepts).await;
        let degraded = turns.iter().filter(|(window, _)| window["fallback"].is_string()).count();
        assert!(degraded <= degraded_max, "{degraded} turns at {percent}%");
    }
}

#[tokio::test]
async fn a_reset_ends_steps_and_limits() {
    let chat = Chat::new(CLAUDE, history()).await;
    chat.turns(3, 400, lacks_old_image).await;
    chat.reset().await;
    let window = chat.read().await.to_string();
    assert!(!lacks_old_image(&window) && !window.contains("NEW") && !window.contains("fallback"), "{window}");
    assert_eq!(rejections(&chat.turns(3, 400, lacks_old_image).await), 3, "a later step lasts");

    let chat = Chat::new(CLAUDE, long_history(20)).await;
    let full = chat.read().await;
    chat.report(json!({"receipt": full["receipt"], "error": "prompt is too long"})).await;
    assert!(tokens(&chat.turns(2, 400, |_| true).await[1].0) < tokens(&full) / 2);
    chat.reset().await;
    assert!(tokens(&chat.read().await) > tokens(&full));
}

#[tokio::test]
async fn added_breakpoints_are_left_out_last_and_for_as_long_as_they_are_rejected() {
    for query in [PROBING, "format=anthropic&cache_ttl=1h&probe=true"] {
        let chat = Chat::new(query, history()).await;
        let turns = chat.turns(6, 400, |window| !window.contains("cache_control")).await;
        assert_eq!(Vec::from_iter(turns.iter().map(|(_, rejections)| *rejections)), [6, 1, 1, 0, 1, 0]);
        for (window, _) in &turns {
            assert!(window["fallback"] == "uncached" && !lacks_old_image(&window.to_string()), "{window}");
        }
        assert!(turns[5].0.to_string().contains("NEW4"), "reasoning stays");
    }
}

#[tokio::test]
async fn a_window_without_a_format_tells_an_adapter_to_leave_out_its_breakpoints() {
    let chat = Chat::new("model=claude-opus-5-5", json!([user("Hi")])).await;
    let (window, steps) = chat.call(400, |window| window.contains(r#""uncached":true"#)).await;
    assert_eq!(steps.last().unwrap(), "uncached");
    chat.go_on(&window.unwrap(), json!("Hello."), user("More")).await;
    assert_eq!(chat.read().await["uncached"], true);
}

#[tokio::test]
async fn a_probe_that_was_announced_before_is_skipped() {
    let chat = Chat::new(PROBING, history()).await;
    let announce =
        async |window: &Value| chat.report(json!({"receipt": window["receipt"], "announce": true})).await;
    let state = async || chat.client.get(&chat.id).await.text;
    chat.turns(1, 400, lacks_old_image).await;
    for _ in 0..2 {
        // An adapter's reply is open by then, and the log may end with a rewound one.
        chat.client
            .post(&chat.id, json!({"event": {"role": "assistant", "content": "No."}}))
            .await
            .expect(201);
        chat.client
            .send(Method::POST, &format!("{}/rewind", chat.id), json!({"to_seq": -1}))
            .await
            .expect(200);
        let reply = format!("{}/replies/{}", chat.id, fresh("reply"));
        let begun = chat.client.put(&reply, json!({"format": "anthropic"})).await.expect(201).json;
        let (probe, before) = (chat.read().await, state().await);
        assert_eq!(probe["probe"], true);
        assert_eq!(announce(&probe).await, json!({"retry": null}));
        let advice = announce(&probe).await;
        assert_eq!((chat.read().await, state().await), (probe, before));

        let path = format!("{}/window?{PROBING}&retry={}", chat.id, advice["retry"].as_str().unwrap());
        let window = chat.client.get(&path).await.expect(200).json;
        assert!(lacks_old_image(&window.to_string()) && window["probe"].is_null(), "{window}");
        assert_eq!(
            [announce(&window).await, announce(&window).await],
            [json!({"retry": null}), json!({"retry": null})]
        );
        let end = format!("{reply}/end?writer={}", begun["writer"].to_string().trim_matches('"'));
        chat.client.send(Method::POST, &end, json!({})).await.expect(200);
        chat.go_on(&window, json!("Yes."), user("More")).await;
    }
}

#[tokio::test]
async fn a_probe_is_made_again_after_its_reply_was_rewound() {
    let chat = Chat::new(PROBING, history()).await;
    chat.turns(1, 400, lacks_old_image).await;
    for _ in 0..2 {
        let probe = chat.read().await;
        assert_eq!(probe["probe"], true);
        let advice = chat.report(json!({"receipt": probe["receipt"], "announce": true})).await;
        assert_eq!(advice, json!({"retry": null}));
        chat.go_on(&probe, json!("Yes."), user("More")).await;
        let rewind = format!("{}/rewind", chat.id);
        chat.client.send(Method::POST, &rewind, json!({"to_seq": -2})).await.expect(200);
    }
}

impl Chat {
    /// One turn of tool rounds. `accepts` gets the round too. Returns what [`Chat::turns`] does.
    async fn rounds(&self, count: usize, accepts: impl Fn(usize, &str) -> bool) -> Vec<(Value, usize)> {
        let mut calls = Vec::new();
        for round in 0..count {
            let (window, steps) = self.call(400, |window| accepts(round, window)).await;
            let window = window.unwrap_or_else(|| panic!("round {round} has failed after {steps:?}"));
            let id = format!("toolu_{round}");
            let call = json!({"type": "tool_use", "id": id, "name": "read", "input": {}});
            let result = json!({"type": "tool_result", "tool_use_id": id, "content": "A line. ".repeat(90)});
            self.go_on(&window, json!([thinking(&format!("ROUND{round}.")), call]), user(json!([result])))
                .await;
            calls.push((window, steps.len()));
        }
        calls
    }
}

#[tokio::test]
async fn a_passing_half_costs_an_agent_one_cut() {
    let policies = [
        json!("auto"),
        json!({"strategy": "budget"}),
        json!({"strategy": "budget", "config": {"cut_to": 0.5}}),
    ];
    for policy in policies {
        let chat = Chat::new(PROBING, json!([user("Check all files.")])).await;
        chat.client.put(&chat.id, json!({"policy": policy, "token_budget": 100_000})).await.expect(200);
        let calls =
            chat.rounds(40, |round, window| round != 12 || window.contains(r#""fallback":"half""#)).await;
        let prompt = |window: &Value| {
            let mut messages = window["request"]["messages"].clone();
            for blocks in
                messages.as_array_mut().unwrap().iter_mut().filter_map(|it| it["content"].as_array_mut())
            {
                blocks
                    .iter_mut()
                    .for_each(|block| _ = block.as_object_mut().unwrap().remove("cache_control"));
            }
            messages.to_string()
        };
        for (round, pair) in (1..).zip(calls.windows(2)).skip(1) {
            let [before, now] = [&pair[0].0, &pair[1].0].map(prompt);
            assert_eq!(now.starts_with(before.trim_end_matches(']')), round != 12, "{policy}, round {round}");
            assert_eq!(pair[1].0["fallback"].is_string(), round == 12);
        }
        let last = &calls[39].0;
        assert!(
            last["cut_by"] == "half"
                && (12..39).all(|round| prompt(last).contains(&format!("ROUND{round}.")))
        );
    }
}

#[tokio::test]
async fn a_lasting_cause_costs_an_agent_few_rejections() {
    let chat = Chat::new(PROBING, json!([user("Check all files.")])).await;
    let fits = has_at_most(3_000);
    let calls = chat.rounds(100, |_, window| fits(window)).await;
    assert!(rejections(&calls) <= 15, "{}", rejections(&calls));

    let chat =
        Chat::new("format=anthropic&model=claude-sonnet-4-5&probe=true&probe_in_turn=true", history()).await;
    let calls = chat.rounds(40, |_, window| lacks_old_image(window)).await;
    let rejected = (0..40).filter(|round| calls[*round].1 > 0);
    assert_eq!(Vec::from_iter(rejected), [0, 4, 5, 7, 11, 19, 35]);
}
