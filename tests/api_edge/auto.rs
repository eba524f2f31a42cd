//! The budget of a whole request, the policy `auto` and pinned messages, together.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::{Client, fresh};
use crate::reduced::FORMATS;

const TASK: &str = "Find out why the nightly build fails.";

fn model_call() -> Value {
    let schema = json!({"type": "object", "properties": {"path": {"type": "string"}}});
    let tool = json!({"name": "read", "description": "Reads a file. ".repeat(100), "input_schema": schema});
    json!({"model": "claude-sonnet-4-5", "context_tokens": 6_000, "output_tokens": 500,
           "instructions": "Be careful. ".repeat(50), "tools": [tool]})
}

fn round(n: usize, words: usize) -> Value {
    let call = json!({"type": "tool_use", "id": format!("c{n}"), "name": "read", "input": {"path": n}});
    let output = format!("begin {n} {}end {n}", "word ".repeat(words));
    let result = json!({"type": "tool_result", "tool_use_id": format!("c{n}"), "content": output});
    json!([{"role": "assistant", "content": [call]}, {"role": "user", "content": [result]}])
}

async fn begun(client: &Client, policy: Value) -> String {
    let id = fresh("auto");
    let events = json!([{"role": "system", "content": "Be brief."}, {"role": "user", "content": TASK}]);
    client.post(&id, json!({"create": {"policy": policy}, "events": events})).await.expect(201);
    id
}

async fn fit(client: &Client, path: &str, call: Value) -> Value {
    client.send(Method::POST, path, call).await.expect(200).json
}

fn number(json: &Value, field: &str) -> u64 {
    json[field].as_u64().unwrap_or_else(|| panic!("{field} of {json:.500}"))
}

#[tokio::test]
async fn the_window_and_its_summary_take_what_the_rest_of_the_call_leaves() {
    let client = Client::shared();
    let id = begun(&client, json!("last_n")).await;
    for n in 0..8 {
        client.post(&id, json!({"events": round(n, 500)})).await.expect(201);
    }
    let plain = client.get(&format!("{id}/window")).await.expect(200).json;
    assert_eq!((&plain["input_tokens"], &plain["compaction_due"]), (&Value::Null, &json!(false)));

    let window = fit(&client, &format!("{id}/window?format=anthropic"), model_call()).await;
    let [reserved, budget, used, input] = ["reserved_tokens", "budget_tokens", "used_tokens", "input_tokens"]
        .map(|field| number(&window, field));
    assert!((1_000..2_000).contains(&reserved), "{reserved}");
    assert_eq!(budget, 6_000 - 500 - reserved - 300);
    assert!(used <= budget && used < number(&plain, "used_tokens") && input > used + reserved / 2);
    assert_eq!(window["compaction_due"], true);
    let plan = fit(&client, &format!("{id}/compaction"), model_call()).await;
    assert!(number(&plan, "max_tokens") <= budget / 8);
    let misspelled = format!("{id}/compaction?format=antropic");
    client.send(Method::POST, &misspelled, model_call()).await.fails(400, "invalid_request");

    // The cached response is for another call, and a large context ignores the conversation's small budget.
    client.post(&id, json!({"events": round(9, 3_000)})).await.expect(201);
    fit(&client, &format!("{id}/window?format=anthropic"), model_call()).await;
    let large =
        fit(&client, &format!("{id}/window?format=anthropic"), json!({"context_tokens": 200_000})).await;
    assert_eq!((&large["cut_seq"], &large["compaction_due"]), (&json!(1), &json!(false)));
    let tiny = json!({"context_tokens": 400, "tools": model_call()["tools"]});
    client.send(Method::POST, &format!("{id}/window"), tiny).await.fails(400, "invalid_request");
}

#[tokio::test]
async fn an_agent_keeps_its_task_and_its_prefix_in_every_format() {
    let client = Client::shared();
    let id = begun(&client, json!("auto")).await;
    let rule = json!({"role": "user", "content": "Never push.", "metadata": {"window": {"pinned": true}}});
    let mut cut_versions = Vec::new();
    let mut has_cleared = false;
    for n in 0..24 {
        if n == 2 {
            client
                .post(&id, json!({"events": [rule, {"role": "user", "content": "Go on."}]}))
                .await
                .expect(201);
        }
        client.post(&id, json!({"events": round(n, 400), "format": "anthropic"})).await.expect(201);
        for format in FORMATS {
            let path = format!("{id}/window?format={format}");
            let window = fit(&client, &path, model_call()).await;
            // An explained response is written from scratch, the other one from reused sections.
            let explained = fit(&client, &format!("{path}&explain=true"), model_call()).await;
            assert_eq!(
                (&window["request"], &window["input_tokens"]),
                (&explained["request"], &explained["input_tokens"])
            );
            let text = window["request"].to_string();
            assert!(
                text.contains(TASK) && text.contains("Never push.") == (n >= 2),
                "{format}: {text:.2000}"
            );
            assert!(text.contains(&format!("begin {n} {}end {n}", "word ".repeat(400))));
            let breakpoints =
                ["cache_control", "cachePoint", "cacheControl"].map(|name| text.matches(name).count());
            let expected = match format {
                "anthropic" => [3, 0, 0],
                "bedrock" => [0, 3, 0],
                "ai-sdk" => [0, 0, 3],
                "openai-chat" => [3, 0, 0],
                _ => [0; 3],
            };
            assert_eq!(breakpoints, expected, "{format}");
            has_cleared |= text.contains("characters omitted")
                && explained["left_out"].to_string().contains("results_cleared");
            cut_versions.push(number(&window, "cut_version"));
        }
    }
    cut_versions.dedup();
    assert!(has_cleared && (3..=6).contains(&cut_versions.len()), "{cut_versions:?}");

    let last_seq = client.get(&id).await.json["last_seq"].clone();
    let fork = fresh("auto-fork");
    client.put(&fork, json!({"fork_of": {"id": id, "at_seq": last_seq}})).await.expect(201);
    client
        .send(
            Method::POST,
            &format!("{fork}/compact"),
            json!({"from_seq": 2, "to_seq": 40, "summary": "Read."}),
        )
        .await
        .expect(200);
    let request =
        fit(&client, &format!("{fork}/window?format=openai-chat"), model_call()).await["request"].take();
    assert_eq!(
        (&request["messages"][1]["content"][0]["text"], &request["messages"][2]["content"]),
        (&json!(TASK), &json!("Never push."))
    );
    let patch = json!({"window": {"pinned": true}});
    client.send(Method::PATCH, &format!("{id}/events/3/metadata"), patch).await.fails(400, "invalid_request");
}

#[tokio::test]
async fn breakpoints_of_the_client_and_other_models_on_bedrock_get_no_more() {
    let client = Client::shared();
    let id = begun(&client, json!("auto")).await;
    let bedrock = fit(&client, &format!("{id}/window?format=bedrock"), json!({"model": "meta.llama3"})).await;
    assert!(!bedrock.to_string().contains("cachePoint"));
    let own = json!([{"type": "text", "text": "Here.", "cache_control": {"type": "ephemeral", "ttl": "1h"}}]);
    client
        .post(&id, json!({"format": "anthropic", "event": {"role": "user", "content": own}}))
        .await
        .expect(201);
    let request =
        client.get(&format!("{id}/window?format=anthropic")).await.expect(200).json["request"].take();
    assert_eq!(request.to_string().matches("cache_control").count(), 1, "{request}");
}

#[tokio::test]
async fn breakpoints_follow_the_lifetime_and_the_marks_of_each_call() {
    let client = Client::shared();
    let id = fresh("cached");
    let events = json!([{"role": "user", "content": TASK}, round(0, 9)[0], round(0, 9)[1]]);
    client.post(&id, json!({"create": {"policy": "last_n"}, "events": events})).await.expect(201);
    let hour = json!({"cache_control": {"type": "ephemeral", "ttl": "1h"}});
    let hours = |window: &Value| window["request"].to_string().matches(r#""ttl":"1h""#).count();
    let path = format!("{id}/window?format=anthropic&cache_ttl=1h");
    let window = client.get(&path).await.expect(200).json;
    assert_eq!((hours(&window), &window["instructions_breakpoint"]), (2, &hour));
    // These calls differ only in a lifetime, so the cached response of one must not serve the other.
    for (ttl, expected) in [("1h", 2), ("5m", 0)] {
        let mut call = model_call();
        call["tools"][0]["cache_control"] = json!({"type": "ephemeral", "ttl": ttl});
        let window = fit(&client, &path, call).await;
        assert_eq!((hours(&window), window["instructions_breakpoint"] == hour), (expected, ttl == "1h"));
    }
    let plain = client.get(&format!("{id}/window?format=anthropic")).await.expect(200).json;
    assert!(!plain.to_string().contains("cache_control"), "{plain}");
    for query in ["cache_ttl=1h", "format=anthropic&cache_ttl=2h"] {
        client.get(&format!("{id}/window?{query}")).await.fails(400, "invalid_request");
    }
}

#[tokio::test]
async fn the_bill_for_a_file_corrects_the_estimate_and_moves_the_file_out() {
    let client = Client::shared();
    let id = begun(&client, json!("auto")).await;
    let path = format!("{id}/window?format=openai-chat");
    let call = json!({"model": "gpt-4o", "context_tokens": 80_000, "output_tokens": 1_000});
    let reply = |billed: u64| json!({"role": "assistant", "content": "Done.", "metadata": {"usage": {"prompt_tokens": billed}}});
    let file = json!({"role": "user", "content": [{"type": "file", "file": {"file_id": "file-7"}}]});
    client.post(&id, json!({"events": [reply(30), file], "format": "openai-chat"})).await.expect(201);
    assert!(number(&fit(&client, &path, call.clone()).await, "input_tokens") < 3_000);

    client
        .post(&id, json!({"events": [reply(73_842), {"role": "user", "content": "Thanks."}]}))
        .await
        .expect(201);
    let window = fit(&client, &path, call.clone()).await;
    assert!(
        (73_843..73_900).contains(&number(&window, "input_tokens")) && window.to_string().contains("file-7")
    );
    assert_eq!(window["needs_compaction"], true);

    let long = json!({"role": "user", "content": "word ".repeat(4_000)});
    client.post(&id, json!({"events": [reply(73_860), long]})).await.expect(201);
    let window = fit(&client, &path, call).await;
    assert!(number(&window, "input_tokens") < 6_000 && !window.to_string().contains("file-7"));
}

#[tokio::test]
async fn a_chat_that_began_with_a_document_takes_another() {
    let client = Client::shared();
    let with_file = |name: &str, words: &str| {
        let data = STANDARD.encode(format!("The {name} is due. ").repeat(700));
        let file = json!({"type": "file", "mediaType": "text/plain", "filename": format!("{name}.txt"), "data": data});
        json!({"role": "user", "content": [file, {"type": "text", "text": words}]})
    };
    let reply = json!({"role": "assistant", "content": "It is a contract."});
    let call = json!({"model": "claude-sonnet-4-5", "context_tokens": 7_000, "output_tokens": 500});
    let id = fresh("documents");
    let path = format!("{id}/window?format=anthropic&explain=true");
    client
        .post(&id, json!({"create": {"policy": "auto"}, "event": with_file("lease", TASK)}))
        .await
        .expect(201);
    assert!(fit(&client, &path, call.clone()).await.to_string().contains("The lease is due."));

    for next in [with_file("invoice", "And this?"), json!({"role": "user", "content": "When is it due?"})] {
        client.post(&id, json!({"events": [reply, next]})).await.expect(201);
        let window = fit(&client, &path, call.clone()).await;
        let task = &window["request"]["messages"][0]["content"];
        assert_eq!([&task[0]["text"], &task[1]["text"]], ["[file omitted: lease.txt]", TASK]);
        assert!(window["request"].to_string().contains("The invoice is due."));
        assert!(
            window["notes"].to_string().contains("a file of the task is replaced"),
            "{}",
            window["notes"]
        );
    }
    client.send(Method::POST, &format!("{id}/rewind"), json!({"to_seq": 1})).await.expect(200);
    assert!(fit(&client, &path, call).await.to_string().contains("The lease is due."));
}

fn words(role: &str, count: usize) -> Value {
    json!({"role": role, "content": "word ".repeat(count)})
}

#[tokio::test]
async fn a_budget_for_messages_only_leaves_out_the_prompt() {
    let client = Client::shared();
    // A prompt of 7,500 tokens is billed from the first reply on, or only from a later one.
    for first_billed in [0, 9] {
        let id = begun(&client, json!("auto")).await;
        for turn in 0..12 {
            let mut reply = words("assistant", 100);
            if turn >= first_billed {
                reply["metadata"] = json!({"usage": {"prompt_tokens": 7_520 + turn * 150}});
            }
            client.post(&id, json!({"events": [reply, words("user", 40)]})).await.expect(201);
        }
        let count = |window: Value| window["messages"].as_array().unwrap().len();
        let path = format!("{id}/window?messages_only=true");
        assert_eq!(count(client.get(&path).await.expect(200).json), 26);
        let prompt = json!({"instructions": "rule ".repeat(9_000), "tools": model_call()["tools"]});
        assert_eq!(count(fit(&client, &path, prompt).await), 26);
        client.get(&format!("{id}/compaction?messages_only=true")).await.expect(204);
        if first_billed == 0 {
            assert!(count(client.get(&format!("{id}/window")).await.expect(200).json) < 26);
        }

        // A budget that somebody has chosen still stands for the context of a posted call.
        client.put(&id, json!({"token_budget": 20_000})).await.expect(200);
        let window = fit(&client, &path, json!({"output_tokens": 1_000})).await;
        assert_eq!(number(&window, "budget_tokens") + number(&window, "reserved_tokens"), 18_000);
    }
}

#[tokio::test]
async fn a_budget_for_messages_only_never_shortens_the_newest_user_message() {
    let client = Client::shared();
    let said = |role: &str, text: &str, tokens: usize| json!({"role": role, "content": format!("{text}{}", " word".repeat(tokens)), "token_count": tokens});
    let is_whole = |request: &Value, message: &Value| {
        request["request"]["messages"]
            .as_array()
            .unwrap()
            .iter()
            .any(|it| it["content"] == message["content"])
    };
    for (task_tokens, newest_tokens) in [(10, 7_900), (7_000, 1_500), (7_000, 7_995), (14_000, 5_000)] {
        let id = fresh("whole");
        let path = format!("{id}/window?format=openai-chat&messages_only=true");
        let newest = said("user", "Newest", newest_tokens);
        let events = json!([said("user", "Task", task_tokens), said("assistant", "Yes", 10), newest]);
        client.post(&id, json!({"create": {"policy": "auto"}, "events": events})).await.expect(201);
        assert!(
            is_whole(&client.get(&path).await.expect(200).json, &newest),
            "{task_tokens} {newest_tokens}"
        );

        client.post(&id, json!({"event": said("user", "Document", 14_000)})).await.expect(201);
        client.get(&path).await.fails(409, "over_budget");
        client.get(&format!("{id}/window?format=openai-chat")).await.expect(200);
        client.post(&id, json!({"event": said("user", "Never mind", 10)})).await.expect(201);
        client.get(&path).await.expect(200);
    }

    // The task is the newest user message during its own tool rounds too.
    let id = fresh("whole");
    let task = said("user", "Task", 7_800);
    client.post(&id, json!({"create": {"policy": "auto"}, "event": task})).await.expect(201);
    client.post(&id, json!({"events": round(0, 2_000)})).await.expect(201);
    let path = format!("{id}/window?format=openai-chat&messages_only=true");
    assert!(is_whole(&client.get(&path).await.expect(200).json, &task));
}
