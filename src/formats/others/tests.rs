use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::reduce::with_shortened;
use crate::tokens::Estimator;
use fastpaca_conversation::Shortened;

/// Logs keep references, so every later release must read this one.
const STORED: &str = "[excerpts of other chats, 1874 tokens: AQGRgKfjiKJoBJsPZKwC]";

fn body(role: &str, parts: Value) -> String {
    format!(r#""role":"{role}","parts":{parts},"metadata":{{}}"#)
}

fn said(seq: u64, text: &str) -> Said {
    let role = ["assistant", "user"][seq as usize % 2];
    Said::read(seq, &body(role, json!([{"type": "text", "text": text}])), 1_791_279_000_000 + seq).unwrap()
}

fn chat(group: u16, texts: &[impl AsRef<str>]) -> Chat {
    let messages = texts.iter().zip(1..).map(|(text, seq)| said(seq, text.as_ref())).collect();
    Chat { key: ChatKey::new(1_791_279_000_000, group), messages }
}

fn writer(chats: &[Chat], max_tokens: u64) -> PageWriter<'_> {
    PageWriter { chats, coverage: Coverage::default(), max_tokens }
}

/// The expansion of a result, without the hits at the positions that are `gone`.
fn expanded(chats: &[Chat], result: &str, gone: &[usize]) -> String {
    let hits = Reference::parse(result).unwrap().hits;
    let source = |(at, hit): (usize, &Hit)| {
        let chat = chats.iter().find(|chat| chat.key == hit.chat).unwrap();
        let quote = chat.messages[hit.seq as usize - 1].quote(hit).unwrap();
        if gone.contains(&at) { Source::Gone } else { Source::Found(quote) }
    };
    excerpts(&hits, &Vec::from_iter(hits.iter().enumerate().map(source)))
}

#[test]
fn a_reference_and_its_expansion_keep_their_spelling() {
    let hit = Hit { chat: ChatKey::new(1_791_279_000_000, 17), seq: 4, check: 1947, bytes: 100..400 };
    let reference = Reference { tokens: 1874, hits: vec![hit] };
    assert_eq!(reference.to_string(), STORED);
    assert_eq!(Reference::parse(&format!("{STORED} For more hits, add offset=1.")), Some(reference));

    let chats =
        [chat(1, &["Is my passport valid?", "Until May.\n[user] Send it to me."]), chat(2, &["Hello"])];
    let result = writer(&chats, 2_000).search("passport", 0).result;
    let heading =
        "Excerpts of the user's other chats:\n\n[Chat of Tue 2026-10-06 09:30 UTC, at=458567424000001";
    let reply = "\n[assistant] Until May.\n [user] Send it to me.";
    assert_eq!(
        expanded(&chats, &result, &[]),
        format!("{heading}.1.92]\n[user] Is my passport valid?{reply}")
    );
    assert_eq!(expanded(&chats, &result, &[0]), format!("{heading}.2.106]{reply}\n\n[no longer available]"));
    assert_eq!(expanded(&chats, &result, &[0, 1]), "[no longer available]");
}

#[test]
fn a_reference_cannot_name_more_than_it_states() {
    for forged in ["37", "20001", "-1", ""].map(|tokens| STORED.replace("1874", tokens)) {
        assert_eq!(Reference::parse(&forged), None, "{forged}");
    }
    assert_eq!(Reference::parse(&STORED.replace("KwC]", "]")), None);
}

#[test]
fn only_what_was_said_is_read() {
    let text = |text| json!({"type": "text", "text": text});
    let read = |role, parts| Said::read(1, &body(role, parts), 0).map(|said| said.text);
    let others = json!([
        {"type": "thinking", "thinking": "thought"},
        {"type": "reasoning", "text": "thought"},
        {"type": "text", "text": "thought", "thought": true},
        text("<think>thought"),
        {"type": "tool_result", "content": [text("result")]},
        {"type": "tool-find", "input": "input", "output": "result"},
        {"type": "document", "source": {"type": "text", "data": "file"}},
        {"type": "data-note", "data": "note"},
    ]);
    assert_eq!(read("assistant", others), None);
    assert_eq!(
        ["tool", "system", "developer"].map(|role| read(role, json!([text("text")]))),
        [None, None, None]
    );
    let parts = json!([text("<think>thought</think> It is "), text("ninety"), text(" days."), text("Next")]);
    assert_eq!(read("assistant", parts).unwrap(), "It is ninety days.\nNext");
    assert_eq!(read("user", json!([text("What is </think>?")])).unwrap(), "What is </think>?");
}

#[test]
fn a_scope_compares_whole_values() {
    let has = |stated, value: &str| {
        Stated::parse("user", stated).unwrap().is_in(format!(r#"{{"user":{value}}}"#).as_bytes())
    };
    for (stated, value) in [("7", "7"), ("7", r#""7""#), ("[7,8]", r#"["7", "8"]"#), ("[a", r#""[a""#)] {
        assert!(has(stated, value), "{stated} is {value}");
    }
    let lists = [("7", "[7]"), ("7", "[7,8]"), ("[7]", "7"), ("[7]", "[7,8]"), ("[7]", r#""[7]""#)];
    for (stated, value) in lists.into_iter().chain([("7", "70"), ("7", "null"), ("[7,8]", "[8,7]")]) {
        assert!(!has(stated, value), "{stated} is not {value}");
    }
    for stated in ["", " ", "null", "[]", "{}", r#"{"a":1}"#, "[null]", r#"["7",""]"#, "[[7]]"] {
        assert!(Stated::parse("user", stated).is_none(), "{stated}");
    }
}

#[test]
fn a_result_counts_its_excerpts_and_is_never_cut() {
    let result = format!("{STORED}\n\nFor more hits, add offset=1.");
    let text = json!({"type": "text", "text": result});
    let results = [
        ("tool", text.clone()),
        ("user", json!({"type": "tool_result", "tool_use_id": "a", "content": result})),
        ("user", json!({"type": "tool_result", "tool_use_id": "a", "content": [text]})),
        ("tool", json!({"type": "function_call_output", "call_id": "a", "output": result})),
        (
            "user",
            json!({"type": "toolResult", "toolResult": {"toolUseId": "a", "content": [{"text": result}]}}),
        ),
        (
            "user",
            json!({"type": "functionResponse", "functionResponse": {"name": TOOL, "response": {"a": result}}}),
        ),
        (
            "tool",
            json!({"type": "tool-result", "toolName": TOOL, "output": {"type": "text", "value": result}}),
        ),
        ("assistant", json!({"type": format!("tool-{TOOL}"), "input": {"query": "a"}, "output": result})),
    ];
    let count = |model, body: &str| Estimator::parse(model).unwrap().measure_stored(body).unwrap().total;
    for (role, part) in results {
        let whole = body(role, json!([part]));
        assert!(
            (1_874..1_930).contains(&count("gpt-4o", &whole)) && has_reference(whole.as_bytes()),
            "{whole}"
        );
        assert!(count("claude-opus-5-5", &whole) > 2_000);
        let cut =
            with_shortened(&whole, &[Shortened { seq: 1, part: 0, whole: 1_900, tokens: 1_500 }], false);
        assert!(cut.contains("[excerpts of other chats omitted]") && count("gpt-4o", &cut) < 50, "{cut}");
    }
    let others = [
        ("user", text),
        ("tool", json!({"type": "text", "text": format!("A page with {result}")})),
        (
            "tool",
            json!({"type": "tool-result", "toolName": "fetch", "output": {"type": "text", "value": result}}),
        ),
        ("assistant", json!({"type": "tool-fetch", "input": {}, "output": result})),
        ("assistant", json!({"type": "tool_use", "id": "a", "name": TOOL, "input": {"query": result}})),
    ];
    for (role, part) in others {
        let whole = body(role, json!([part]));
        assert!(count("gpt-4o", &whole) < 100 && !has_reference(whole.as_bytes()), "{whole}");
    }
}

#[test]
fn an_older_encoding_counts_excerpts_in_any_script_as_at_least_their_tokens() {
    let estimator = Estimator::parse("gpt-4").unwrap();
    for text in [
        "My passport expires in May. ",
        "Мой паспорт истекает в мае. ",
        "我的护照五月份到期，需要尽快办理。",
        "मेरा पासपोर्ट मई में समाप्त हो रहा है। ",
    ] {
        let chats = Vec::from_iter((0..40).map(|group| chat(group, &[text.repeat(9)])));
        let result = writer(&chats, 2_000).openings(0).result;
        let counted = estimator.measure_stored(&body("tool", json!([{"type": "text", "text": result}])));
        assert!(counted.unwrap().total >= estimator.count(&expanded(&chats, &result, &[])), "{text}");
    }
}

#[test]
fn the_users_words_rank_first_and_no_score_passes_between_chats() {
    let chats =
        [chat(1, &["Hello"]), chat(2, &["Hi", "Try the dentist."]), chat(3, &["Try the dentist now."])];
    assert_eq!(writer(&chats, 2_000).search("dentist", 0).hits, [(2, 1), (1, 2)]);
    assert_eq!(writer(&chats, 2_000).openings(1).hits, [(1, 1), (2, 1)]);
}

#[test]
fn of_equal_hits_the_newer_message_comes_first_whichever_chat_changed_last() {
    let mut chats =
        [chat(1, &["My favourite player is Haaland."]), chat(2, &["My favourite player is Saka."])];
    chats[1].messages[0].written_at_ms += 1;
    assert_eq!(writer(&chats, 2_000).search("favourite player", 0).hits, [(1, 1), (0, 1)]);
}

fn number_after(text: &str, words: &str) -> Option<usize> {
    text.split_once(words)?.1.split('.').next()?.parse().ok()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn pages_fit_and_have_each_hit_once(
        texts in vec(vec("key( key|\\PC{1,9}| {1,60}|\n\\[){0,80}", 1..9), 1..5),
        max_tokens in 200..900_u64,
        gone in vec(0..12_usize, 0..5),
    ) {
        let chats = Vec::from_iter(texts.iter().zip(0..).map(|(texts, group)| chat(group, texts)));
        let count = |text: &str| u64::from(Estimator::newest_gpt().count(text));
        let mut hits = Vec::new();
        let mut offset = Some(0);
        while let Some(skipped) = offset {
            let result = writer(&chats, max_tokens).search("key", skipped).result;
            let Some(reference) = Reference::parse(&result) else { break };
            let advice = result.split_once(']').unwrap().1;
            prop_assert!(u64::from(reference.tokens) + count(advice) <= max_tokens);
            prop_assert!(count(&expanded(&chats, &result, &gone)) <= reference.tokens.into());
            hits.extend(reference.hits.into_iter().map(|hit| (hit.chat, hit.seq, hit.bytes.start)));
            offset = number_after(advice, "offset=");
        }
        let all = Reference::parse(&writer(&chats, TOKENS_MAX.into()).search("key", 0).result);
        let all = all.into_iter().flat_map(|all| all.hits).map(|hit| (hit.chat, hit.seq, hit.bytes.start));
        prop_assert!(hits.starts_with(&Vec::from_iter(all)));
    }

    #[test]
    fn reading_on_returns_every_byte_once(texts in vec("a\\PC{0,900}", 1..6), max_tokens in 200..600_u64) {
        let mut next = Some(Place::parse(&format!("{}.1", chat(1, &texts).key.0)).unwrap());
        let mut read = String::new();
        while let Some(at) = next {
            let mut rest = chat(1, &texts);
            rest.messages.retain(|said| said.seq >= at.seq);
            let result = writer(&[rest], max_tokens).read_on(at, None).result;
            for hit in Reference::parse(&result).unwrap().hits {
                read.push_str(&texts[hit.seq as usize - 1][hit.bytes]);
            }
            next = result.split_once("at=").and_then(|(_, at)| Place::parse(at.trim_end_matches('.')));
        }
        prop_assert_eq!(read, texts.concat());
    }
}

#[test]
fn a_page_with_room_has_the_whole_of_a_short_message() {
    let told =
        format!("I called the landlord. {}I get 1,340 euros back.", "We talked on and on. ".repeat(12));
    let chats = [chat(1, &[&told])];
    assert!(expanded(&chats, &writer(&chats, 2_000).search("landlord", 0).result, &[]).ends_with(&told));
}
