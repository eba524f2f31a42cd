//! A result that goes to the provider's code is not in the model's context.

use reqwest::Method;
use serde_json::{Value, json};
use support::messages::user;

use crate::harness::{Client, TestServer, fresh};

/// The rows of one result, which has more than 12,000 tokens.
const ROWS: usize = 2_000;

#[derive(Clone, Copy)]
enum Provider {
    Claude,
    OpenAi,
    Sdk,
}

impl Provider {
    fn format(self) -> &'static str {
        match self {
            Provider::Claude => "anthropic",
            Provider::OpenAi => "openai-responses",
            Provider::Sdk => "ai-sdk",
        }
    }

    fn reply(self, part: Value) -> Value {
        if let Provider::OpenAi = self { part } else { json!({"role": "assistant", "content": [part]}) }
    }

    fn code(self, id: &str) -> Value {
        self.reply(match self {
            Provider::Claude => {
                json!({"type": "server_tool_use", "id": id, "name": "code_execution", "input": {}})
            }
            Provider::OpenAi => json!({"type": "program", "id": id, "call_id": id, "code": "sum()"}),
            Provider::Sdk => json!({"type": "tool-call", "toolCallId": id, "toolName": "code_execution",
                "input": {}, "providerExecuted": true}),
        })
    }

    /// A call that the `code` makes, and its result.
    fn round(self, code: &str, id: &str, output: &str) -> [Value; 2] {
        match self {
            Provider::Claude => [
                self.reply(json!({"type": "tool_use", "id": id, "name": "orders", "input": {},
                    "caller": {"type": "code_execution_20260120", "tool_id": code}})),
                json!({"role": "user",
                    "content": [{"type": "tool_result", "tool_use_id": id, "content": output}]}),
            ],
            Provider::OpenAi => {
                let caller = json!({"type": "program", "caller_id": code});
                [
                    json!({"type": "function_call", "call_id": id, "name": "orders", "arguments": "{}",
                        "caller": caller}),
                    json!({"type": "function_call_output", "call_id": id, "output": output,
                        "caller": caller}),
                ]
            }
            Provider::Sdk => [
                self.reply(json!({"type": "tool-call", "toolCallId": id, "toolName": "orders", "input": {},
                    "providerOptions": {"anthropic": {
                        "caller": {"type": "code_execution_20260120", "toolId": code}}}})),
                json!({"role": "tool", "content": [{"type": "tool-result", "toolCallId": id,
                    "toolName": "orders", "output": {"type": "text", "value": output}}]}),
            ],
        }
    }

    /// The output of the `code`, and the model's reply.
    fn end(self, code: &str) -> [Value; 2] {
        let output = self.reply(match self {
            Provider::Claude => {
                json!({"type": "code_execution_tool_result", "tool_use_id": code, "content": {}})
            }
            Provider::OpenAi => json!({"type": "program_output", "id": "o", "call_id": code, "result": "41"}),
            Provider::Sdk => json!({"type": "tool-result", "toolCallId": code, "toolName": "code_execution",
                "output": {"type": "json", "value": {}}}),
        });
        [output, json!({"role": "assistant", "content": "It is 41."})]
    }
}

struct Chat {
    client: Client,
    id: String,
    provider: Provider,
}

impl Chat {
    /// A chat whose code has begun. Its budget is smaller than one result.
    async fn begin(client: Client, provider: Provider) -> Chat {
        let chat = Chat { client, id: fresh("code"), provider };
        chat.client
            .put(&chat.id, json!({"token_budget": 8_000, "policy": {"strategy": "auto"}}))
            .await
            .expect(201);
        let said = json!({"role": "assistant", "content": "EARLIER"});
        chat.add(&[user("Hello."), said, user("Add them up."), provider.code("code")]).await;
        chat
    }

    async fn add(&self, events: &[Value]) {
        self.client
            .post(&self.id, json!({"format": self.provider.format(), "events": events}))
            .await
            .expect(201);
    }

    async fn add_rows(&self, call: &str) {
        let rows: String = (0..ROWS).map(|row| format!("order-{row},2026-03-01,{}.50\n", row % 97)).collect();
        self.add(&self.provider.round("code", call, &rows)).await;
    }

    async fn window(&self, query: &str) -> Value {
        self.client.get(&format!("{}/window?{query}", self.id)).await.expect(200).json
    }

    /// The next request to the chat's own provider.
    async fn request(&self) -> String {
        self.window(&format!("format={}", self.provider.format())).await["request"].to_string()
    }
}

fn rows_in(json: &impl ToString) -> usize {
    json.to_string().matches("order-").count()
}

#[tokio::test]
async fn code_gets_its_results_whole_and_the_model_forgets_nothing() {
    for (provider, model) in [
        (Provider::Claude, "claude-opus-4-8"),
        (Provider::OpenAi, "gpt-5.6"),
        (Provider::Sdk, "claude-opus-4-8"),
    ] {
        let chat = Chat::begin(Client::shared(), provider).await;
        chat.add_rows("a").await;
        chat.add_rows("b").await;
        let request = chat.request().await;
        assert!(rows_in(&request) == 2 * ROWS && request.contains("EARLIER"), "{}", provider.format());
        let without_format = chat.window(&format!("model={model}&keep_interrupted=true")).await;
        assert_eq!(rows_in(&without_format), 2 * ROWS);

        let path = format!("{}/window?format={}", chat.id, provider.format());
        let call = json!({"model": model, "context_tokens": 16_000, "output_tokens": 1_000});
        let window = chat.client.send(Method::POST, &path, call).await.expect(200).json;
        assert_eq!(rows_in(&window), 2 * ROWS);
        assert!(window["input_tokens"].as_u64().unwrap() < 1_000, "{}", window["input_tokens"]);

        chat.add(&provider.end("code")).await;
        chat.add(&[user("Thanks.")]).await;
        let request = chat.request().await;
        assert!(rows_in(&request) == 2 * ROWS && request.contains("EARLIER"), "{}", provider.format());
    }
}

#[tokio::test]
async fn a_result_that_a_model_would_read_is_an_ordinary_one() {
    let chat = Chat::begin(Client::shared(), Provider::Claude).await;
    chat.add_rows("a").await;
    for query in
        ["format=openai-chat", "format=openai-responses", "format=anthropic&model=kimi-k3", "model=gpt-5.6"]
    {
        assert!((1..ROWS / 2).contains(&rows_in(&chat.window(query).await)), "{query}");
    }
    // The request has no code that the user has interrupted.
    chat.add(&[user("Stop.")]).await;
    assert!((1..ROWS / 2).contains(&rows_in(&chat.request().await)));
}

#[tokio::test]
async fn a_cut_clears_the_results_of_code_that_has_ended() {
    let chat = Chat::begin(Client::shared(), Provider::Claude).await;
    chat.add_rows("a").await;
    chat.add(&Provider::Claude.end("code")).await;
    for id in ["b", "c", "d"] {
        let call = json!({"type": "tool_use", "id": id, "name": "read", "input": {}});
        let result = json!({"type": "tool_result", "tool_use_id": id, "content": "word ".repeat(3_000)});
        chat.add(&[
            user("Read on."),
            Provider::Claude.reply(call),
            json!({"role": "user", "content": [result]}),
        ])
        .await;
    }
    let request = chat.request().await;
    assert!(request.contains(r#""tool_use_id":"a""#) && rows_in(&request) < 10, "{request}");
}

#[tokio::test]
async fn a_plainer_request_has_no_code_and_so_only_the_ends_of_its_results() {
    let chat = Chat::begin(Client::shared(), Provider::Claude).await;
    chat.add_rows("a").await;
    let path = format!("{}/recovery", chat.id);
    let mut window = chat.window("format=anthropic").await;
    while window["fallback"] != "clean" {
        let rejection = json!({"receipt": window["receipt"], "status": 400, "error": "No such container."});
        let recovery = chat.client.send(Method::POST, &path, rejection).await.expect(200).json;
        let retry = recovery["retry"].as_str().unwrap();
        window = chat.window(&format!("format=anthropic&retry={retry}")).await;
    }
    assert!((1..50).contains(&rows_in(&window)));
}

/// Records are kept in runs of 128 messages.
#[tokio::test]
async fn a_result_finds_its_call_in_an_earlier_run() {
    let chat = Chat::begin(Client::shared(), Provider::Claude).await;
    chat.add(&[Provider::Claude.reply(json!({"type": "text", "text": "One moment."}))]).await;
    let rounds = (0..61).flat_map(|n| Provider::Claude.round("code", &format!("small{n}"), "7"));
    chat.add(&Vec::from_iter(rounds)).await;
    chat.add_rows("at128").await;
    assert_eq!(rows_in(&chat.request().await), ROWS);
}

#[tokio::test]
async fn results_that_exceed_the_size_limit_are_an_error_until_their_code_ends() {
    // Its windows may have 12 MiB.
    let server = TestServer::start(|config| {
        config.batch_body_max_bytes = 2 << 20;
        config.body_max_bytes = 2 << 20;
        config.upload_bytes_per_second = Some(1 << 30);
    });
    let chat = Chat::begin(Client::new(server.address), Provider::Claude).await;
    let rows = "order-1,2026-03-01,7.50\n".repeat(75_000);
    for n in 0..7 {
        let [call, mut result] = Provider::Claude.round("code", &format!("c{n}"), &rows);
        result["token_count"] = json!(900_000);
        chat.add(&[call, result]).await;
    }
    let error = chat.client.get(&format!("{}/window?format=anthropic", chat.id)).await.expect(413).json;
    assert!(error["message"].as_str().unwrap().contains("code waits for"), "{error}");
    chat.add(&Provider::Claude.end("code")).await;
    chat.add(&[user("Thanks.")]).await;
    assert!(chat.request().await.contains("characters omitted"));
}
