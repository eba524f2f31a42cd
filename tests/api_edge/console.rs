//! The operator's console: its files over HTTP, and its use in a browser.

use fastpaca::config::Secret;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::messages::user;

use crate::browser::Browser;
use crate::harness::{Client, TestServer, fresh};
use crate::replies::Reply;
use crate::timed::timed;

mod address;
mod current;
mod hits;
mod operator;
mod truth;

/// Text that would run as a script if the page took it for markup.
const HOSTILE: &str = r#"</pre><img src="x" onerror="window.hacked=1"><script>window.hacked=1</script>"#;

#[tokio::test]
async fn the_page_needs_no_key_and_is_held_to_its_own_origin() {
    let server = TestServer::start(|config| config.api_keys = vec![Secret::new("k")]);
    let client = Client::new(server.address);
    for (path, media) in [("/console", "text/html"), ("/console/main.js", "text/javascript")] {
        let response = Response::of(client.raw(Method::GET, path)).await.expect(200);
        assert!(response.header("content-type").starts_with(media));
        assert_eq!(response.header("x-content-type-options"), "nosniff");
        let policy = response.header("content-security-policy");
        for rule in ["default-src 'none'", "script-src 'self'", "frame-ancestors 'none'"] {
            assert!(policy.contains(rule), "{policy}");
        }
        assert!(!policy.contains("unsafe"), "{policy}");
        let again = client.raw(Method::GET, path).header("if-none-match", response.header("etag"));
        Response::of(again).await.expect(304);
    }
    for path in ["/console/none.js", "/console/../v1/cluster", "/consoles"] {
        Response::of(client.raw(Method::GET, path)).await.fails(401, "unauthorized");
    }
}

#[tokio::test]
async fn the_page_can_be_turned_off() {
    let server = TestServer::start(|config| config.console = false);
    let client = Client::new(server.address);
    for path in ["/console", "/console/main.js"] {
        Response::of(client.raw(Method::GET, path)).await.fails(404, "not_found");
    }
}

#[tokio::test]
async fn a_timed_message_shows_the_line_that_its_model_reads() {
    let Some(mut page) = Browser::open().await else { return };
    let (client, id) = (Client::shared(), fresh("console-timed"));
    let dates = [json!("2027-03-26T23:59:30.5-09:30"), json!("2027-03-26 09:00:00"), json!(1_806_051_600)];
    let events = dates.map(|date| timed(user("Hi"), date));
    client.post(&id, json!({"create": {}, "events": events})).await.expect(201);
    let window = client.get(&format!("{id}/window?format=openai-chat")).await.expect(200).json;

    page.go(&format!("http://{}/console#/conversations/{id}", client.address)).await;
    page.until("document.querySelectorAll('.time-line').length === 3").await;
    let shown = "[...document.querySelectorAll('.time-line')]\
        .map((line) => ({role: 'user', content: line.textContent + '\\nHi'}))";
    assert_eq!(page.eval(shown).await, window["request"]["messages"]);
}

/// Fills a conversation with a summary, a message that does not fit the window, and hostile text.
async fn talk(client: &Client, id: &str) {
    let metadata = json!({"note": HOSTILE, "topic": "console"});
    client.put(id, json!({"token_budget": 100, "metadata": metadata})).await.expect(201);
    client.say_all(id, (1..=20).map(|n| format!("message {n}"))).await;
    let summary = json!([{"role": "system", "content": "what was said", "token_count": 5}]);
    let range = json!({"from_seq": 1, "to_seq": 10, "replacement": summary});
    client.send(Method::POST, &format!("{id}/compact"), range).await.expect(200);
    client.say(id, "too large for the rest", 80).await;
    let part = json!({"type": HOSTILE.get(..40), "payload": HOSTILE});
    let parts = json!([{"type": "text", "text": HOSTILE}, part]);
    let event = json!({"role": HOSTILE, "parts": parts, "metadata": {HOSTILE: HOSTILE}, "token_count": 9});
    client.post(id, json!({"event": event})).await.expect(201);
}

#[tokio::test]
async fn an_operator_sees_the_cluster_a_log_its_window_and_new_events() {
    let Some(mut page) = Browser::open().await else { return };
    let client = Client::shared();
    let id = fresh("console%2F%C3%A9");
    talk(&client, &id).await;
    let base = format!("http://{}/", client.address);

    page.go(&format!("{base}console")).await;
    page.until("document.querySelector('h1')?.textContent === 'Conversations'").await;
    page.click("nav a", "Cluster").await;
    page.until("document.querySelector('.verdict h2')?.textContent === 'All is well'").await;
    page.until("document.querySelector('.said')?.textContent.endsWith('leads all 256 groups.')").await;
    page.until("document.querySelector('.tiles')?.textContent.includes('B/s of messages')").await;
    fits_a_phone(&mut page).await;

    page.click("nav a", "Conversations").await;
    page.until("document.querySelector('[name=metadata]')").await;
    page.eval("document.querySelector('[name=metadata]').value = 'topic=console'").await;
    page.click("form button", "Filter").await;
    page.until("document.querySelectorAll('.conversations a').length === 1").await;
    page.until("document.querySelector('.preview').textContent.includes('<script>')").await;
    fits_a_phone(&mut page).await;
    page.click(".conversations a", "console/é").await;
    page.until("document.querySelectorAll('.message').length === 22").await;
    let is_at_end = "(({scrollTop, clientHeight, scrollHeight}) => scrollTop + clientHeight > scrollHeight - 2)\
        (document.querySelector('.messages'))";
    page.until(is_at_end).await;
    page.click(".message:last-child .more", "").await;
    let last = page.eval("[...document.querySelectorAll('.message')].at(-1).textContent").await;
    assert!(last.as_str().unwrap().matches("<script>window.hacked=1</script>").count() >= 4, "{last}");
    fits_a_phone(&mut page).await;
    client.say(&id, &format!("שלום{}", "\nand more".repeat(40)), 1).await;
    page.until("document.querySelectorAll('.message').length === 23").await;
    page.until(is_at_end).await;
    let direction = "getComputedStyle([...document.querySelectorAll('.message .text')].at(-1)).direction";
    assert_eq!(page.eval(direction).await, "rtl");
    page.click(".message button", "Show all").await;
    page.click(".message button", "Show less").await;

    page.click("[role=tab]", "Window").await;
    page.until("document.querySelectorAll('.bar .slice').length > 2").await;
    let rows = page.eval("[...document.querySelectorAll('tbody tr')].map((row) => row.innerText)").await;
    let rows: Vec<&str> = rows.as_array().unwrap().iter().filter_map(Value::as_str).collect();
    let has = |words: [&str; 2]| rows.iter().any(|row| words.iter().all(|word| row.contains(word)));
    assert!(
        has(["1–10", "summarised"]) && has(["left out", "cut when the window reached its budget"]),
        "{rows:?}"
    );
    let messages = page.eval("document.querySelector('.panel .messages').textContent").await.to_string();
    assert!(messages.contains("what was said") && !messages.contains("[object"), "{messages}");
    fits_a_phone(&mut page).await;

    page.click("[role=tab]", "Live").await;
    page.until("document.querySelector('.panel [role=status]')?.textContent.startsWith('Connected')").await;
    client.say(&id, "said while somebody looks", 1).await;
    page.until("document.querySelector('.message')?.textContent.includes('said while somebody looks')").await;
    let dated = json!({"role": "user", "content": "said long ago", "created_at": 981_173_106});
    client.post(&id, json!({"event": dated})).await.expect(201);
    page.until("document.querySelector('.message time')?.dateTime === '2001-02-03T04:05:06.000Z'").await;
    fits_a_phone(&mut page).await;

    client.put(&format!("{id}/replies/r1"), json!({"format": "text"})).await.expect(201);
    let waiting = json!({"role": "user", "content": "said too early"});
    client.post(&id, json!({"event": waiting, "if_replying": "queue"})).await.expect(202);
    page.until("document.querySelector('[aria-label^=Queued]').textContent.includes('said too early')").await;

    assert_eq!(page.eval("window.hacked ?? null").await, Value::Null);
    assert_eq!(page.complaints, [""; 0]);
    let foreign: Vec<_> = page.requested.iter().filter(|url| !url.starts_with(&base)).collect();
    assert!(foreign.is_empty() && page.requested.len() > 20, "{foreign:?}");
}

/// A PNG of one pixel.
pub(crate) const PNG: &str =
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg==";

#[tokio::test]
async fn messages_of_every_provider_read_as_a_chat() {
    let Some(mut page) = Browser::open().await else { return };
    let client = Client::shared();
    let id = fresh("providers");
    let inline = format!("data:image/png;base64,{PNG}");
    let link = format!("http://{}/linked.png", client.address);
    let user = |part: Value| json!({"role": "user", "content": [part]});
    let assistant = |part: Value| json!({"role": "assistant", "content": [part]});
    let image =
        json!({"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": PNG}});
    let input = json!({"sku": 19});
    let function = json!({"name": "find", "arguments": input.to_string()});
    let called = r#"Calls find {"sku":19}"#;
    // Each message, and how it reads. `[1]` stands for an image that was decoded and is one pixel wide.
    let cases = [
        (user(json!({"type": "image_url", "image_url": {"url": inline}})), "[1]"),
        (user(json!({"type": "input_image", "image_url": inline})), "[1]"),
        (user(image.clone()), "[1]"),
        (user(json!({"image": {"format": "png", "source": {"bytes": PNG}}})), "[1]"),
        (json!({"role": "user", "parts": [{"inlineData": {"mimeType": "image/png", "data": PNG}}]}), "[1]"),
        (user(json!({"type": "image_url", "image_url": {"url": link}})), &format!("File image_url: {link}")),
        (
            user(json!({"type": "image_url", "image_url": {"url": "data:image/svg+xml;base64,PHN2Zy8+"}})),
            "File image_url: 6 B",
        ),
        (
            json!({"role": "assistant", "tool_calls": [{"id": "a", "type": "function", "function": function}]}),
            called,
        ),
        (json!({"role": "tool", "tool_call_id": "a", "content": "7"}), "Result 7"),
        (
            json!({"type": "function_call", "call_id": "b", "name": "find", "arguments": input.to_string()}),
            called,
        ),
        (json!({"type": "function_call_output", "call_id": "b", "output": "7"}), "Result 7"),
        (assistant(json!({"type": "tool_use", "id": "c", "name": "find", "input": input})), called),
        (user(json!({"type": "tool_result", "tool_use_id": "c", "content": [image]})), "Result [1]"),
        (assistant(json!({"toolUse": {"toolUseId": "d", "name": "find", "input": input}})), called),
        (
            user(json!({"toolResult": {"toolUseId": "d", "status": "error", "content": [{"text": "no"}]}})),
            "Failed no",
        ),
        (json!({"role": "model", "parts": [{"functionCall": {"name": "find", "args": input}}]}), called),
        (
            json!({"type": "user_input", "content": [{"type": "image", "mime_type": "image/png", "data": PNG}]}),
            "[1]",
        ),
        (
            json!({"type": "user_input", "content": [{"type": "video", "mime_type": "video/mp4", "uri": link}]}),
            &format!("File video/mp4: {link}"),
        ),
        (
            json!({"type": "thought", "signature": "c2ln", "summary": [{"type": "text", "text": "Hm."}]}),
            "Reasoning",
        ),
        (json!({"type": "function_call", "id": "f", "name": "find", "arguments": input}), called),
        (json!({"type": "function_result", "call_id": "f", "result": "no", "is_error": true}), "Failed no"),
        (
            json!({"role": "assistant", "parts": [
                {"type": "tool-find", "toolCallId": "e", "state": "output-available", "input": input, "output": 7},
            ]}),
            &format!("{called} Result 7"),
        ),
        (json!({"role": "user", "parts": [{"type": "image", "source": null}]}), r#"image {"source":null}"#),
    ];
    let (events, expected): (Vec<Value>, Vec<&str>) = cases.into_iter().unzip();
    client.post(&id, json!({"events": events, "create": {}})).await.expect(201);

    page.go(&format!("http://{}/console#/conversations/{id}", client.address)).await;
    page.until("document.querySelector('.message')").await;
    let read = "Promise.all([...document.querySelectorAll('.message .body')].map(async (body) => {
        for (const image of body.querySelectorAll('img')) {
            image.loading = 'eager';
            await image.decode();
            image.after(`[${image.naturalWidth}]`);
        }
        return body.innerText.replace(/\\s+/g, ' ').trim();
    }))";
    assert_eq!(page.eval(read).await, json!(expected));
    assert!(!page.requested.contains(&link));
    assert_eq!(page.complaints, [""; 0]);
}

/// An expression that is true if the elements of a selector have these texts.
fn reads(selector: &str, texts: &[&str]) -> String {
    let all = format!("[...document.querySelectorAll({selector:?})]");
    format!("{all}.map((it) => it.innerText).join('|') === {:?}", texts.join("|"))
}

#[tokio::test]
async fn a_call_is_marked_for_as_long_as_it_waits() {
    let Some(mut page) = Browser::open().await else { return };
    let (client, id) = (Client::shared(), fresh("waiting"));
    client.create(&id).await;
    page.go(&format!("http://{}/console#/conversations/{id}", client.address)).await;
    let said = |role: &str, parts: Value| json!({"role": role, "content": parts});
    let asked = json!({"type": "tool-book", "toolCallId": "a", "state": "approval-requested",
        "input": {}, "approval": {"id": "x"}});
    let call = |id: &str| json!({"type": "tool-call", "toolCallId": id, "toolName": id, "input": {}});
    let request = json!({"type": "tool-approval-request", "approvalId": "y", "toolCallId": "pay"});
    let denial = json!({"type": "tool-approval-response", "approvalId": "y", "approved": false});
    let result = json!({"type": "tool-result", "toolCallId": "find", "toolName": "find",
        "output": {"type": "text", "value": "7"}});
    let remote = json!({"type": "mcp_approval_request", "id": "m", "name": "send", "arguments": "{}"});
    let running = "find awaits a result or an approval";
    // Each message, and the marks on the page once it is appended.
    let steps = [
        (json!({"role": "assistant", "parts": [asked]}), vec!["book awaits approval"]),
        (json!({"role": "user", "parts": [{"type": "data-note", "data": 1}]}), vec!["book awaits approval"]),
        (user("Never mind"), vec![]),
        (
            said("assistant", json!([call("find"), call("pay"), request])),
            vec![running, "pay awaits approval"],
        ),
        (said("tool", json!([denial])), vec![running]),
        (said("tool", json!([result])), vec![]),
        (remote, vec!["send awaits approval"]),
        (json!({"type": "mcp_approval_response", "approval_request_id": "m", "approve": true}), vec![]),
    ];
    for (at, (event, marks)) in steps.into_iter().enumerate() {
        client.post(&id, json!({"event": event})).await.expect(201);
        page.until(&format!("document.querySelectorAll('.message').length === {}", at + 1)).await;
        page.until(&reads(".waiting .chip", &marks)).await;
    }
    client.send(Method::POST, &format!("{id}/rewind"), json!({"to_seq": 1})).await.expect(200);
    page.until(&reads(".waiting .chip", &["book awaits approval"])).await;
    assert_eq!(page.complaints, [""; 0]);
}

#[tokio::test]
async fn a_reply_shows_the_tokens_and_the_duration_that_are_stored() {
    let Some(mut page) = Browser::open().await else { return };
    let (client, id) = (Client::shared(), fresh("figures"));
    let whole = "2,000 tokens in (1,024 cached), 85 out";
    let chat = json!({"prompt_tokens": 2_000, "completion_tokens": 85,
        "prompt_tokens_details": {"cached_tokens": 1_024}});
    let anthropic = json!({"input_tokens": 976, "cache_read_input_tokens": 1_024, "output_tokens": 85});
    let gemini = json!({"prompt_token_count": 2_000, "cached_content_token_count": 1_024,
        "candidates_token_count": 80, "thoughts_token_count": 5});
    let interactions = json!({"total_input_tokens": 2_000, "total_cached_tokens": 1_024,
        "total_output_tokens": 80, "total_thought_tokens": 5});
    let streamed = json!({"input_tokens": 2_000, "cache_read_tokens": 1_024, "output_tokens": 85});
    let steps = |tokens: Value| json!({"window": {"steps": {"count": 2, "span": 1, "tokens": tokens}}});
    let cases = [
        (json!({"usage": chat}), Some(whole)),
        (json!({"usage": anthropic}), Some(whole)),
        (json!({"usage": gemini}), Some(whole)),
        (json!({"usage": interactions}), Some(whole)),
        (json!({"reply": {"usage": streamed}}), Some(whole)),
        (steps(json!([[900, 0], [1_100, 900]])), Some("2,000 tokens in (900 cached)")),
        (steps(json!([[900, 0], [null, null]])), None),
        (json!({"usage": HOSTILE}), None),
    ];
    let parts = json!([{"type": "step-start"}, {"type": "step-start"}, {"type": "text", "text": "Hi"}]);
    let mut events = vec![user("Hello")];
    for (metadata, _) in &cases {
        events.push(json!({"role": "assistant", "parts": parts, "metadata": metadata}));
    }
    events.push(user("And?"));
    client.post(&id, json!({"events": events, "create": {}})).await.expect(201);
    page.go(&format!("http://{}/console#/conversations/{id}", client.address)).await;
    let expected: Vec<&str> = cases.iter().filter_map(|(_, text)| *text).collect();
    page.until(&reads(".figures", &expected)).await;

    tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    client.post(&id, json!({"event": {"role": "assistant", "content": "Later"}})).await.expect(201);
    page.until("document.querySelector('.message:last-child .figures')?.innerText.endsWith(' s after #10')")
        .await;
    assert_eq!(page.complaints, [""; 0]);
}

#[tokio::test]
async fn an_open_page_drops_the_messages_of_a_replaced_history() {
    let Some(mut page) = Browser::open().await else { return };
    let mut server = TestServer::start(|_| {});
    let address = server.address;
    let shows = |text: &str| {
        format!(
            "[...document.querySelectorAll('.message .body')].map((it) => it.innerText).join() === '{text}'"
        )
    };
    let say = async |text: &str| {
        let body = json!({"create": {}, "event": {"role": "user", "content": text}});
        Client::new(address).post("chat", body).await.expect(201);
    };
    say("first").await;
    page.go(&format!("http://{address}/console#/conversations/chat")).await;
    page.until(&shows("first")).await;
    // Each cluster is empty at first, as during a restore, and then reaches the same version.
    server.join();
    server = TestServer::start(move |config| config.listen = address);
    page.until(&shows("")).await;
    say("second").await;
    page.until(&shows("second")).await;

    page.click("[role=tab]", "Live").await;
    page.until("document.querySelector('.panel [role=status]')?.textContent.startsWith('Connected')").await;
    say("lost").await;
    page.until(&shows("lost")).await;
    server.join();
    let _server = TestServer::start(move |config| config.listen = address);
    page.until(&shows("")).await;
    say("third").await;
    page.until("document.querySelector('.panel').textContent.includes('reset: ')").await;
}

#[tokio::test]
async fn a_rewind_shows_in_the_open_log_and_in_the_list() {
    let Some(mut page) = Browser::open().await else { return };
    let client = Client::shared();
    let id = fresh("rewound");
    client.put(&id, json!({"metadata": {"title": "A day in Rome", "user": 42}})).await.expect(201);
    client.say_all(&id, ["kept", "regretted"].map(String::from)).await;
    page.go(&format!("http://{}/console#/conversations/{id}", client.address)).await;
    page.until("document.querySelectorAll('.message').length === 2").await;
    client.send(Method::POST, &format!("{id}/rewind"), json!({"to_seq": 1})).await.expect(200);
    page.until("document.querySelectorAll('.message')[1].innerText.includes('rewound')").await;
    assert_eq!(page.eval("document.querySelector('.message .body').innerText").await, "kept");

    let rating = json!({"event": {"role": "user", "parts": [{"type": "data-rating", "data": 5}]}});
    client.send(Method::POST, &format!("{id}/events"), rating).await.expect(201);
    page.click("nav a", "Conversations").await;
    page.until("document.querySelector('[name=prefix]')").await;
    page.eval(&format!("document.querySelector('[name=prefix]').value = {id:?}")).await;
    page.click("form button", "Filter").await;
    page.until("document.querySelector('.preview')?.textContent === 'user: kept'").await;
    let row = page.eval("document.querySelector('.conversations').innerText").await.to_string();
    assert!(["A day in Rome", &id, "user=42"].iter().all(|text| row.contains(text)), "{row}");
}

#[tokio::test]
async fn an_operator_finds_a_message_and_switches_to_its_other_version() {
    let Some(mut page) = Browser::open().await else { return };
    let client = Client::shared();
    let id = fresh("versions");
    client.create(&id).await;
    client.say_all(&id, ["Rome?", "The Forum"].map(String::from)).await;
    client.send(Method::POST, &format!("{id}/rewind"), json!({"to_seq": 1})).await.expect(200);
    client.say(&id, "🏛 <b>The Pantheon</b>", 1).await;
    page.go(&format!("http://{}/console", client.address)).await;
    page.until("document.querySelector('[name=q]')").await;
    page.eval(&format!("document.querySelector('[name=prefix]').value = {id:?}")).await;
    page.eval("document.querySelector('[name=q]').value = 'pantheon'").await;
    page.click("form button", "Filter").await;
    page.until("document.querySelector('.hit')?.textContent === '#3: 🏛 <b>The Pantheon</b>'").await;
    assert_eq!(page.eval("document.querySelector('.hit mark').textContent").await, "Pantheon");

    page.click(".conversations a", "").await;
    page.click(".message[aria-current] .versions button", "‹").await;
    page.until("document.querySelectorAll('.message').length === 2").await;
    page.click(".branch button", "Switch").await;
    let last = "document.querySelector('.message:nth-child(4)')?.textContent";
    page.until(&format!("{last}.includes('The Forum') && {last}.includes('copy of #2')")).await;
    client.send(Method::PATCH, &format!("{id}/events/2/metadata"), json!({"rating": 5})).await.expect(200);
    page.until(&format!("{last}.includes('rating=5')")).await;
    assert_eq!(page.complaints, [""; 0]);
}

#[tokio::test]
async fn an_operator_erases_a_conversation_by_its_id() {
    let Some(mut page) = Browser::open().await else { return };
    let client = Client::shared();
    let id = fresh("to-be-erased");
    client.create(&id).await;
    client.say(&id, "my passport is X1234567", 1).await;
    client
        .put(&format!("{id}/retention"), json!({"seconds": 90 * 86_400, "grace_seconds": 1}))
        .await
        .expect(200);
    page.go(&format!("http://{}/console#/conversations/{id}", client.address)).await;
    page.until("document.querySelector('.message')").await;
    page.click("[role=tab]", "Settings").await;
    page.until(
        "document.querySelector('.panel .facts')?.textContent.includes('Retention period90 d, ends ')",
    )
    .await;
    page.click(".panel summary", "Erase").await;
    let type_id = |id: &str| {
        format!(
            "{{ const typed = document.querySelector('form[aria-label=Erase] input'); typed.value = {id:?}; \
             typed.dispatchEvent(new Event('input')); }}"
        )
    };
    let is_off = "document.querySelector('form[aria-label=Erase] button').disabled";
    page.eval(&type_id("to-be")).await;
    assert_eq!(page.eval(is_off).await, true);
    page.eval(&type_id(&id)).await;
    assert_eq!(page.eval(is_off).await, false);
    page.click("form[aria-label=Erase] button", "Erase").await;
    page.until("document.querySelector('.card [role=status]')?.textContent.includes('By ')").await;
    let everything = page.eval("document.title + location.href + document.body.innerText").await.to_string();
    assert!(!everything.contains(&id) && !everything.contains("X1234567"), "{everything}");
    page.click("a", "All conversations").await;
    page.until("document.querySelector('[name=metadata]')").await;
    client.get(&id).await.fails(404, "not_found");
}

#[tokio::test]
async fn an_operator_redacts_a_message() {
    let Some(mut page) = Browser::open().await else { return };
    let client = Client::shared();
    let id = fresh("partly-erased");
    client.create(&id).await;
    client.say_all(&id, ["one", "my passport is X1234567", "three"].map(String::from)).await;
    client.send(Method::POST, &format!("{id}/compact"), json!({"summary": "X1234567"})).await.expect(200);
    let conversation = format!("http://{}/console#/conversations/{id}", client.address);
    page.go(&conversation).await;
    page.click(".message:nth-child(2) .more", "").await;
    page.click(".message:nth-child(2) summary", "Redact").await;
    page.click(".message:nth-child(2) button", "Redact").await;
    page.until("document.querySelector('.card [role=status]')?.textContent.includes('By ')").await;
    page.until("document.querySelector('.card').innerText.includes('The summary of #1 to #3 was ended')")
        .await;
    let log = client.get(&client.log(&id)).await.expect(200);
    assert!(log.json["events"][1]["erased"] == true && !log.text.contains("X1234567"), "{}", log.text);
    page.eval("history.back()").await;
    page.until("document.querySelector('.message:nth-child(2) .body')?.innerText === 'redacted'").await;
    // Nothing is left to erase there.
    page.eval("document.querySelectorAll('.more').forEach((button) => button.click())").await;
    let forms = "document.querySelectorAll('.message form[aria-label=Redact]').length";
    assert_eq!(page.eval(forms).await, 2);
}

#[tokio::test]
async fn an_operator_forks_a_conversation_from_a_message() {
    let Some(mut page) = Browser::open().await else { return };
    let client = Client::shared();
    let source = fresh("source");
    let id = fresh("fork/é");
    client.create(&source).await;
    client.say_all(&source, ["one", "two", "three"].map(String::from)).await;
    page.go(&format!("http://{}/console#/conversations/{source}", client.address)).await;
    page.click(".message:nth-child(2) .more", "").await;
    page.click(".message:nth-child(2) summary", "Fork from here").await;
    let name = "document.querySelector('.message:nth-child(2) form input').value";
    page.eval(&format!("{name} = {source:?}")).await;
    page.click(".message:nth-child(2) form button", "Fork").await;
    page.until("document.querySelector('.message:nth-child(2) .problem')?.textContent.includes('exists')")
        .await;
    page.eval(&format!("{name} = {id:?}")).await;
    page.click(".message:nth-child(2) form button", "Fork").await;
    page.until(&format!("document.querySelector('h1').textContent === {id:?}")).await;
    page.until("document.querySelectorAll('.message').length === 2").await;
}

pub(crate) async fn fits_a_phone(page: &mut Browser) {
    page.resize(360, 740).await;
    // The page is not wider than the screen.
    page.until("document.documentElement.scrollWidth === 360").await;
    page.resize(1280, 800).await;
}

#[tokio::test]
async fn a_key_is_asked_for_and_stays_out_of_urls() {
    let Some(mut page) = Browser::open().await else { return };
    let server = TestServer::start(|config| config.api_keys = vec![Secret::new("right-key")]);
    let client = Client::new(server.address).with_key("right-key");
    client.create("a").await;
    let enter = |key: &str| format!("document.getElementById('key-input').value = {key:?}");
    let says = |text: &str| format!("document.getElementById('key-reason')?.textContent === {text:?}");
    let stored = "JSON.stringify([{...localStorage}, {...sessionStorage}])";

    page.go(&format!("http://{}/console#/conversations/a", server.address)).await;
    page.until(&format!(
        "document.querySelector('dialog')?.open && {}",
        says("This server requires an API key.")
    ))
    .await;
    page.eval(&enter("wrong-key")).await;
    page.click("#key-form button", "Use this key").await;
    page.until(&format!(
        "document.querySelector('dialog')?.open && {}",
        says("The server rejected this key.")
    ))
    .await;
    page.eval(&enter("right-key")).await;
    page.click("#key-form button", "Use this key").await;
    page.click("[role=tab]", "Live").await;
    page.until("document.querySelector('.panel [role=status]')?.textContent.startsWith('Connected')").await;
    client.say("a", "with a key", 1).await;
    page.until("document.querySelector('.message')?.textContent.includes('with a key')").await;
    assert!(!page.eval(stored).await.to_string().contains("right-key"), "kept only when asked to");

    page.click("#key-button", "API key: set").await;
    page.click("#key-form button", "Forget").await;
    page.until("document.querySelector('dialog')?.open").await;
    assert!(page.requested.iter().all(|url| !url.contains("-key")), "{:?}", page.requested);
    assert!(page.complaints.iter().all(|complaint| complaint.contains("401")), "{:?}", page.complaints);
}

#[tokio::test]
async fn an_operator_watches_a_reply_grow_and_stops_it() {
    let Some(mut page) = Browser::open().await else { return };
    let client = Client::shared();
    let reply = Reply::at(&client, "text").await;
    let earlier = json!({"events": vec![json!({"role": "assistant", "content": "earlier"}); 40]});
    client.send(Method::POST, &format!("{}/events", reply.id), earlier).await.expect(201);
    reply.write(0, json!(["<b>Once"])).await.expect(200);
    page.go(&format!("http://{}/console#/conversations/{}", client.address, reply.id)).await;
    page.until("document.querySelector('.replies .text')?.textContent === '<b>Once'").await;
    reply.write(1, json!([" upon"])).await.expect(200);
    page.until("document.querySelector('.replies .text').textContent === '<b>Once upon'").await;
    let hides_nothing = "(([last, open]) => last?.bottom <= open.top && open.bottom <= innerHeight)\
        (['[role=log] > :last-child', '.replies'].map((it) => document.querySelector(it)?.getBoundingClientRect()))";
    page.until(hides_nothing).await;
    fits_a_phone(&mut page).await;
    page.click(".replies button", "Stop").await;
    page.click(".replies button", "Yes").await;
    page.until("document.querySelector('[role=log]').textContent.includes('<b>Once uponstopped')").await;
    page.until("!document.querySelector('.replies .message')").await;
    assert_eq!(page.complaints, [""; 0]);
}

#[tokio::test]
async fn a_reply_that_fails_before_any_output_shows_until_the_conversation_goes_on() {
    let Some(mut page) = Browser::open().await else { return };
    let client = Client::shared();
    let reply = Reply::at(&client, "text").await;
    page.go(&format!("http://{}/console#/conversations/{}", client.address, reply.id)).await;
    page.until("document.querySelector('.replies .stop') !== null").await;
    reply.end(json!({"error": "Rate limit reached"})).await.expect(200);
    page.until("document.body.textContent.includes('Rate limit reached')").await;
    client.say(&reply.id, "Again", 1).await;
    page.until("!document.querySelector('.replies .message')").await;
    assert_eq!(page.complaints, [""; 0]);
}
