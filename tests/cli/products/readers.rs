//! Each product's chats read as their owner saw them, and what is left out is counted.

use super::*;

#[tokio::test]
async fn a_zip_of_chatgpt_reads_as_its_owner_saw_it() {
    let image = |id: &str| json!({"content_type": "image_asset_pointer", "asset_pointer": format!("sediment://{id}")});
    let mut question = saying(json!([image("file_1"), image("file_2"), "Whose hive\u{e200}?"]));
    question["metadata"] =
        json!({"attachments": [{"id": "file_1", "name": "hive.png"}, {"id": "file_big", "name": "big.pdf"}]});
    let marker = "\u{e200}cite\u{e202}turn0search1\u{e201}";
    let mut reply = saying(json!([format!(
        "\u{e200}entity\u{e202}[\"city\",\"Rome\"]\u{e201}'s.【3†source】【ok】{marker}"
    )]));
    let reference = json!({"matched_text": marker, "alt": " ([Bees](https://bees.test))", "items": [{"url": "https://bees.test"}]});
    reply["metadata"] = json!({"content_references": [reference], "model_slug": "o3"});
    let nodes = [
        ("context", "root", "user", json!({"content": {"content_type": "user_editable_context"}})),
        ("q1", "context", "user", question),
        (
            "t",
            "q1",
            "assistant",
            json!({"content": {"content_type": "thoughts", "thoughts": [{"summary": "Sum", "content": "Count."}]}}),
        ),
        ("memory", "t", "assistant", json!({"recipient": "bio"})),
        ("saved", "memory", "tool", Value::Null),
        (
            "code",
            "saved",
            "assistant",
            json!({"recipient": "python", "content": {"content_type": "code", "text": "1+1"}}),
        ),
        ("ran", "code", "tool", json!({"content": {"content_type": "execution_output", "text": "2"}})),
        ("a1", "ran", "assistant", reply),
        ("a2", "q1", "assistant", Value::Null),
        ("q2", "a1", "user", saying(json!([{"content_type": "audio_transcription", "text": "Draw it."}]))),
        ("drawn", "q2", "tool", saying(json!([image("file_3")]))),
        ("a3", "drawn", "assistant", Value::Null),
    ];
    let first = json!([chatgpt("bees", "a3", &nodes)]).to_string();
    let second =
        json!([chatgpt("empty", "root", &[]), chatgpt("more", "q", &[("q", "root", "user", Value::Null)])])
            .to_string();
    let library = json!([{"file_id": "file_4", "file_name": "r.png", "library_artifact_type": "report", "origination_message_id": "a3"}]);
    let library = library.to_string();
    let big = vec![0; (5 << 20) + 1];
    let files: [(&str, &[u8]); 9] = [
        ("conversations-000.json", first.as_bytes()),
        ("conversations-001.json", second.as_bytes()),
        ("library_files.json", library.as_bytes()),
        ("user.json", b"{}"),
        ("file_1-hive.png", PNG),
        ("file_20.dat", PNG),
        ("file_3.dat", PNG),
        ("file_4.dat", PNG),
        ("file_big.dat", &big),
    ];
    let desk = Desk::new();
    let left_out = json!({
        "attachments beyond 5 MiB in one message": 1,
        "attachments that the export lacks": 1,
        "chats without messages": 1,
        "files that are neither chats nor attachments": 2,
        "hidden messages, such as custom instructions, memories and searches": 3,
    });
    let summary = json!({"conversations": 2, "events": 7, "deduped": 0, "failed": 0, "left_out": left_out});
    assert_eq!(desk.import(zipped(&files)), summary);
    assert_eq!(desk.page("bees").await, "q1 a1(a1,a2) q2 drawn a3");
    let parts = [
        format!("hive.png {PNG_URL} | [file: big.pdf] | [image] | Whose hive\u{e200}?"),
        "(**Sum**\n\nCount.) | python{\"input\":\"1+1\"} = 2 | step-start | \
         Rome's.【ok】 ([Bees](https://bees.test)) | <https://bees.test>"
            .into(),
        "Draw it.".into(),
        format!(" {PNG_URL}"),
        format!("a3 | r.png {PNG_URL}"),
    ];
    assert_eq!(desk.parts("bees").await, parts);
    let described = desk.get("bees").await;
    let reply = desk.transcript("bees").await.remove(1);
    assert_eq!(desk.metadata("bees").await, json!({"imported_from": "ChatGPT", "title": "Bees"}));
    let dates = [&described["created_at"], &reply["created_at"], &described["updated_at"]];
    assert_eq!(dates, ["2001-09-09T01:46:40.000Z", "2001-09-09T01:46:47.000Z", "2001-09-09T01:46:52.000Z"]);
    assert_eq!(reply["metadata"], json!({"model": "o3"}));

    let folder = desk.dir.path().join("unpacked");
    fs::create_dir_all(folder.join("export")).unwrap();
    files.iter().for_each(|(name, bytes)| fs::write(folder.join("export").join(name), bytes).unwrap());
    succeeds(asking(&desk.server, &["import", "--prefix", "u7-", "--user", "7"]).arg(folder));
    assert_eq!(desk.parts("u7-bees").await, parts);
    assert_eq!(desk.get("u7-bees").await["metadata"]["user"], "7");
}

#[tokio::test]
async fn a_chat_of_claude_has_its_newest_branch_and_can_be_continued() {
    let message = |id: &str, parent: &str, second: u8, content: Value| {
        let sender = if id.starts_with('q') { "human" } else { "assistant" };
        let created_at = format!("2025-03-01T09:00:0{second}.123456Z");
        json!({"uuid": id, "parent_message_uuid": parent, "sender": sender, "created_at": created_at, "text": id, "content": content})
    };
    let blocks = json!([
        {"type": "thinking", "thinking": "Look."},
        {"type": "tool_use", "name": "search", "input": {"for": "rain"}},
        {"type": "tool_result", "content": [{"type": "text", "text": "Dry"}]},
        {"type": "text", "text": "<antThinking>Be brief.</antThinking>No rain."},
        {"type": "hologram"},
    ]);
    let mut messages = [
        message("q1", "00000000", 1, json!([])),
        message("a1", "q1", 2, blocks),
        message("q3", "a1", 5, json!([{"type": "text", "text": "Sure?"}])),
        message("q2", "00000000", 3, json!([])),
    ];
    messages[0]["attachments"] = json!([{"file_name": "a.txt", "extracted_content": "Hi"}]);
    messages[0]["files"] = json!([{"file_name": "a.txt"}, {"file_name": "b.png"}]);
    let desk = Desk::new();
    let file = json!([{"uuid": "c", "name": "Rain *", "chat_messages": messages}])
        .to_string()
        .replace('*', r"\ud83d");
    let left_out = json!({"attachments that the export lacks": 1, "halves of characters": 1, "parts of an unknown type": 1});
    assert_eq!(desk.import(file)["left_out"], left_out);
    assert_eq!(desk.page("c").await, "q1(q1,q2) a1 q3");
    assert_eq!(desk.parts("c").await[0], "[file: a.txt]\nHi | [file: b.png] | q1");
    assert_eq!(desk.get("c").await["metadata"]["title"], "Rain \u{fffd}");
    let request = desk.get("c/window?format=openai-chat").await["request"]["messages"].take();
    let roles = Vec::from_iter(request.as_array().unwrap().iter().map(|message| message["role"].clone()));
    assert_eq!(roles, ["user", "assistant", "tool", "assistant", "user"]);
    assert_eq!([&request[2]["content"], &request[3]["content"]], ["Dry", "No rain."]);
}

#[tokio::test]
async fn a_chat_of_librechat_is_read_flat_and_nested_at_any_depth() {
    let message = |id: &str, parent: &str| json!({"messageId": id, "parentMessageId": parent, "isCreatedByUser": id.starts_with('q'), "text": id});
    let mut messages = [message("q1", "0"), message("a1", "q1"), message("a2", "q1"), message("a3", "q1")];
    let call = json!({"type": "tool_call", "name": "sum", "args": "{\"a\":1}", "output": "1"});
    messages[2]["content"] = json!([
        {"type": "think", "think": "Add."}, null, {"type": "tool_call", "tool_call": call},
        {"type": "text", "text": {"value": "One.\\ue202turn0search0"}},
    ]);
    messages[3]["error"] = json!(true);
    let desk = Desk::new();
    let summary = desk.import(json!({"conversationId": "flat", "messages": messages}).to_string());
    assert_eq!(summary["left_out"], json!({"error notices": 1}));
    assert_eq!(desk.page("flat").await, "q1 a2(a1,a2)");
    assert_eq!(desk.parts("flat").await[1], r#"(Add.) | sum{"a":1} = 1 | step-start | One."#);

    let mut nested = format!("{},{}", message("a1", "q600"), message("a2", "q600"));
    for number in (1..=600).rev() {
        let fields = message(&format!("q{number}"), &format!("q{}", number - 1)).to_string();
        nested = format!(r#"{{"children":[{nested}],{}"#, &fields[1..]);
    }
    desk.import(format!(r#"{{"conversationId":"deep","messagesTree":[{nested}]}}"#));
    let path = Vec::from_iter((1..=600).map(|number| format!("q{number}"))).join(" ");
    assert_eq!(desk.page("deep").await, format!("{path} a2(a1,a2)"));
}

#[tokio::test]
async fn a_chat_of_open_webui_has_parts_instead_of_markup() {
    let marked_up = "<details type=\"reasoning\" done=\"true\">\n<summary>Thought</summary>\n&gt; 1 &lt; 2\n</details>\n\
        <details type=\"tool_calls\" name=\"sum\" arguments=\"&quot;{\\&quot;a\\&quot;: 1}&quot;\" result=\"&quot;1&quot;\">\n\
        <summary>Tool Executed</summary>\n</details>\nOne. <details type=\"hint\">Mine</details>";
    let said =
        |kind: &str, text: &str| json!({"type": kind, "content": [{"type": "output_text", "text": text}]});
    let output = json!([said("reasoning", "Hm."), said("message", "Two.")]);
    let files = json!([{"type": "image", "url": PNG_URL}, {"type": "file", "name": "a.pdf", "file": {"data": {"content": "Hi"}}}]);
    let messages = json!({
        "q1": {"parentId": null, "role": "user", "content": "Sum?", "files": files},
        "a0": {"parentId": "q1", "role": "assistant", "content": "Edited.", "output": output, "timestamp": "1700000009"},
        "a1": {"parentId": "q1", "role": "assistant", "content": marked_up, "timestamp": 1_700_000_001},
        "q2": {"parentId": "a1", "role": "user", "content": "More?"},
        "a2": {"parentId": "q2", "role": "assistant", "content": "Two.", "output": output},
    });
    let chat = |leaf: &str| json!({"title": "Sums", "history": {"messages": messages, "currentId": leaf}});
    let desk = Desk::new();
    // The second has the oldest form, and no ID.
    desk.import(json!([{"id": "w", "user_id": "u", "chat": chat("a2")}, chat("a0")]).to_string());
    assert_eq!(desk.page("w").await, "q1 a1(a1,a0) q2 a2");
    let parts = [
        &format!(" {PNG_URL} | [file: a.pdf]\nHi | Sum?"),
        r#"(1 < 2) | sum{"a":1} = 1 | step-start | One. <details type="hint">Mine</details>"#,
        "More?",
        "(Hm.) | Two.",
    ];
    assert_eq!(desk.parts("w").await, parts);
    assert_eq!(desk.get("w").await["metadata"]["imported_user"], "u");
    assert_eq!(desk.parts("q1").await[1], "Edited.");
}

#[tokio::test]
async fn what_the_owner_saw_arrives_without_markup() {
    let call = |tool: &str| json!({"recipient": tool});
    let thoughts =
        json!({"author": {"role": "tool", "name": "a8km123"}, "metadata": {"finished_text": "Thought"}});
    let draft =
        ":::writing{subject=\"Hi\"}\nDear【{\"image_fetch\": \"bee\"}】 Noor\n:::\n```\n:::writing\n```";
    let mut upload = saying(json!(["Read them."]));
    upload["metadata"] =
        json!({"attachments": [{"id": "file_1", "name": "a.csv"}, {"id": "file_2", "name": "b.docx"}]});
    let nodes = [
        ("q1", "root", "user", upload),
        ("searched", "q1", "assistant", call("web.run")),
        ("stopped", "q1", "assistant", call("python")),
        ("q2", "stopped", "user", Value::Null),
        ("q3", "q2", "user", Value::Null),
        ("hm", "q3", "tool", thoughts),
        ("draw", "hm", "assistant", call("dalle.text2im")),
        ("failed", "draw", "tool", Value::Null),
        ("a3", "failed", "assistant", saying(json!([draft]))),
    ];
    let steered = json!([{"type": "text", "text": "Booking."}, {"type": "steer", "steer": "Not Friday!"}]);
    let librechat = json!({"conversationId": "l", "messages": [{"messageId": "a", "content": steered}]});
    let mut webui = open_webui("w", 1, "a0", &TRIP[..2]);
    let reply = &mut webui["chat"]["history"]["messages"]["a0"];
    reply["merged"] = json!({"content": "Both agree."});
    reply["code_executions"] = json!([{"code": "2+2", "result": {"output": "4"}}]);
    let chats = json!([chatgpt("g", "a3", &nodes), librechat, webui]).to_string();
    let library = json!([{"file_id": "file_3", "image_gen_generation_id": "i", "origination_message_id": "omitted", "origination_thread_id": "g"}]);
    let desk = Desk::new();
    desk.import(zipped(&[
        ("conversations.json", chats.as_bytes()),
        ("library_files.json", library.to_string().as_bytes()),
        ("file_1.dat", b"a,b"),
        ("file_2.dat", b"PK\x03\x04\0"),
        ("file_3.dat", PNG),
    ]));
    assert_eq!(desk.page("g").await, "q1 stopped(searched,stopped) q2 omitted q3 a3");
    let parts = [
        "[file: a.csv]\na,b | [file: b.docx] | data-file | Read them.",
        r#"python{"input":"stopped"} = "#,
        "q2",
        &format!(" {PNG_URL}"),
        "q3",
        "(hm) | dalle_text2im{\"input\":\"draw\"} = failed | step-start | **Hi**\n\nDear Noor\n```\n:::writing\n```",
    ];
    assert_eq!(desk.parts("g").await, parts);
    desk.post("g/events", json!({"event": {"role": "user", "content": "Go on."}})).await;
    let request = desk.get("g/window?format=ai-sdk").await["request"].to_string();
    assert!(request.contains("a,b") && !request.contains("application/"), "{request}");
    assert_eq!(desk.parts("l").await, [r#"Booking. | user: "Not Friday!""#]);
    assert_eq!(
        desk.parts("w").await[1],
        r#"code_interpreter{"input":"2+2"} = 4 | step-start | Soon. | Both agree."#
    );
}

#[tokio::test]
async fn a_stopped_or_failed_reply_leaves_the_versions_as_they_were() {
    // The user stopped the second version at its call and wrote again, while the reply went on.
    let nodes = [
        ("q1", "root", "user", Value::Null),
        ("a1", "q1", "assistant", Value::Null),
        ("call", "q1", "assistant", json!({"recipient": "python"})),
        ("ran", "call", "tool", Value::Null),
        ("rest", "ran", "assistant", Value::Null),
        ("q2", "call", "user", Value::Null),
    ];
    let failed = [("q1", "", "When?"), ("a1", "q1", "Soon."), ("a2", "q1", ""), ("q2", "a2", "Hello?")];
    let desk = Desk::new();
    desk.import(json!([chatgpt("g", "q2", &nodes), open_webui("w", 1, "q2", &failed)]).to_string());
    assert_eq!(desk.page("g").await, "q1 call(a1,call) q2(rest,q2)");
    assert_eq!(desk.parts("g").await[1], r#"python{"input":"call"} = "#);
    assert_eq!(desk.page("w").await, "q1 a2(a1,a2) q2");
}

#[test]
fn the_texts_around_a_message_are_counted() {
    let recap = json!({"content": {"content_type": "reasoning_recap", "content": "Thought for 4 seconds"}});
    let nodes = [("recap", "root", "assistant", recap), ("a", "recap", "assistant", Value::Null)];
    let thinking = json!({"type": "thinking", "thinking": "Hm.", "summaries": [{"summary": "Planning"}]});
    let claude = json!({"uuid": "c", "summary": "Plans", "chat_messages": [{"sender": "assistant", "content": [thinking]}]});
    let librechat = json!({"conversationId": "l", "messages": [{"messageId": "a", "text": "Hi", "feedback": {"rating": "thumbsUp"}}]});
    let mut webui = open_webui("w", 1, "a0", &TRIP[..2]);
    let reply = &mut webui["chat"]["history"]["messages"]["a0"];
    reply["statusHistory"] = json!([{"description": "Searched 1 site"}]);
    reply["sources"] = json!([{"document": ["At nine."], "metadata": [{"source": "https://pier.test"}]}]);
    reply["followUps"] = json!(["Where?", "Why?"]);
    reply["originalContent"] = json!("Never.");
    let left_out = json!({
        "cited passages of documents": 1,
        "ratings": 1,
        "status lines, such as how long a model has thought": 3,
        "suggested questions": 2,
        "summaries of chats": 1,
        "texts from before an edit": 1,
    });
    let file = json!([chatgpt("g", "a", &nodes), claude, librechat, webui]).to_string();
    assert_eq!(Desk::new().import(file)["left_out"], left_out);
}

#[tokio::test]
async fn chatgpt_has_all_sources_and_results_and_counts_its_labels() {
    let page = |name: &str| json!({"url": format!("https://{name}.test"), "title": name});
    let references = json!([
        {"type": "webpage", "url": "https://a.test", "snippet": "Bees dance.", "attribution": "A"},
        {"type": "product_entity", "alt": "[Smoker]()", "product": {"price": "$20"}},
        {"type": "grouped_webpages", "fallback_items": [page("b")]},
        {"type": "sources_footnote", "sources": [page("a"), page("c")]},
    ]);
    let metadata = json!({
        "async_task_title": "Dances of bees",
        "skip_reasoning_title": "Skip",
        "content_references": references,
        "search_result_groups": [{"entries": [page("d"), page("e")]}],
    });
    let nodes = [
        ("q", "root", "user", json!({"metadata": {"targeted_reply": "They dance."}})),
        ("call", "q", "assistant", json!({"recipient": "hives.list"})),
        ("result", "call", "tool", saying(json!(["North", "South"]))),
        ("a", "result", "assistant", json!({"metadata": metadata})),
    ];
    let left_out = json!({
        "cited passages of documents": 1,
        "images from the web, maps and other widgets": 1,
        "labels, such as those of buttons and research tasks": 3,
        "quotes above user messages": 1,
        "results of web searches": 2,
    });
    let desk = Desk::new();
    assert_eq!(desk.import(json!([chatgpt("g", "a", &nodes)]).to_string())["left_out"], left_out);
    assert_eq!(
        desk.parts("g").await[1],
        "hives_list{\"input\":\"call\"} = North\n\nSouth | step-start | a | \
         <https://a.test> | <https://b.test> | <https://c.test>"
    );
}

#[tokio::test]
async fn content_of_claude_that_is_no_list_is_imported_or_counted() {
    let messages = json!([
        {"sender": "human", "content": "Rain?"},
        {"sender": "assistant", "text": "No.", "content": "No."},
        {"sender": "human", "text": "Snow?", "content": "Hail?"},
        {"sender": "assistant", "content": {"words": "Neither."}},
    ]);
    let desk = Desk::new();
    let summary = desk.import(json!([{"uuid": "c", "chat_messages": messages}]).to_string());
    assert_eq!(summary["left_out"], json!({"parts of an unknown type": 2}));
    assert_eq!(desk.parts("c").await, ["Rain?", "No.", "Snow?"]);
}

#[test]
fn what_open_webui_has_outside_its_history_is_counted() {
    let mut webui = open_webui("w", 1, "a0", &TRIP[..2]);
    let ticket = json!({"name": "ticket.txt", "file": {"data": {"content": "Pier 4."}}});
    let chat = &mut webui["chat"];
    chat["files"] = json!([ticket, {"name": "map.pdf"}]);
    chat["messages"] = json!([{"id": "q1"}, {"id": "lost", "role": "user", "content": "Where?"}]);
    chat["history"]["messages"]["q1"]["files"] = json!([ticket]);
    chat["history"]["messages"]["a0"]["error"] = json!("The model is busy.");
    let left_out = json!({
        "error notices": 1,
        "files of a chat that belong to no message": 1,
        "messages that the history of their chat lacks": 1,
    });
    assert_eq!(Desk::new().import(json!([webui]).to_string())["left_out"], left_out);
}
