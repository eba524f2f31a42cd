//! The rules that depend on the model, whatever the format.

use serde_json::{Value, json};

use super::super::{Change, Shown, Target};
use super::rare::{bodies, said, user_message};
use super::sdk::stored;
use super::{SUMMARY, changes, made, messages, shown, written};
use crate::Format::{self, AiSdk, Anthropic, Bedrock, OpenaiChat, OpenaiResponses};
use crate::family::{Model, Roles};
use crate::providers::rules;
use crate::recall::marker;

pub(super) fn for_model(format: Format, name: &str) -> Target {
    Target { model: Model::named(name), ..format.into() }
}

/// No family's rules make a request break those of its format.
pub(super) fn check_all(shown: &[Shown<'_>]) {
    let shared = [OpenaiChat, OpenaiResponses, Anthropic, AiSdk, Bedrock].map(|format| (format, "smart"));
    let known = [(OpenaiChat, "mistral"), (OpenaiChat, "qwen")];
    if let Ok(request) = written(shown, Target { has_tools: Some(false), ..Bedrock.into() }, false) {
        assert_eq!(rules::broken(Bedrock, &request), [""; 0], "{request:#}");
        assert_eq!(
            rules::count(&request, "toolUse") + rules::count(&request, "toolResult"),
            0,
            "{request:#}"
        );
    }
    for format in Format::ALL {
        if let Ok(request) = written(shown, Target { roles: Roles::Alternating, ..format.into() }, false) {
            assert_eq!(rules::broken(format, &request), [""; 0], "{request:#}");
        }
    }
    for (format, name) in shared.into_iter().chain(known) {
        if let Ok(request) = written(shown, for_model(format, name), false) {
            assert_eq!(rules::broken(format, &request), [""; 0], "{name}: {request:#}");
        }
    }
}

fn asked(sent: &[Value], target: Target) -> Vec<Value> {
    messages(&written(&shown(&bodies(sent)), target, false).unwrap()).to_vec()
}

/// The first letter of each message's role or type.
fn roles(request: &Value) -> String {
    let role =
        |message: &Value| message["role"].as_str().or(message["type"].as_str()).unwrap()[..1].to_owned();
    messages(request).iter().map(role).collect()
}

fn tool_round(extra: Value) -> [Value; 2] {
    let call = json!({"id": "a", "type": "function", "function": {"name": "see", "arguments": "{}"}});
    let mut reply = json!({"role": "assistant", "tool_calls": [call]});
    reply.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    [reply, json!({"role": "tool", "tool_call_id": "a", "content": "41"})]
}

#[test]
fn what_a_window_adds_and_removes_keeps_the_roles_of_an_unknown_model_in_order() {
    let [call, result] = tool_round(json!({}));
    let system = said("system", json!("Be brief."));
    let sent = bodies(&[system, user_message(), call, result, said("assistant", json!("41."))]);
    let marker = marker(false);
    let at = |seq, to_seq, body| Shown { seq, to_seq, body: str::as_bytes(body) };
    let window = [
        at(1, None, &sent[0]),
        at(2, None, &sent[1]),
        at(3, Some(9), SUMMARY),
        at(10, None, &sent[1]),
        at(11, None, &sent[2]),
        at(12, None, &sent[3]),
        at(13, Some(19), &marker),
        at(20, None, &sent[1]),
        at(21, None, &sent[4]),
        // The application has written these.
        at(22, None, &sent[0]),
        at(23, None, &sent[1]),
        at(24, None, &sent[1]),
    ];
    for (format, name, expected) in [
        (OpenaiChat, "", "suuatuuasuu"),
        (OpenaiChat, "gpt-4o", "suuatuuasuu"),
        (OpenaiChat, "smart", "suatauasuu"),
        (OpenaiChat, "qwen3.5", "suatauauuu"),
        (OpenaiChat, "gemma-3", "suatauau"),
        (OpenaiResponses, "smart", "suffauasuu"),
        (AiSdk, "smart", "uatauauuu"),
        (AiSdk, "gemma-3", "uatauau"),
        (Anthropic, "smart", "uauauuu"),
        (Bedrock, "smart", "uauau"),
        (Bedrock, "llama4", "uauauau"),
    ] {
        let request = written(&window, for_model(format, name), false).unwrap();
        assert_eq!(roles(&request), expected, "{name}: {request:#}");
        assert_eq!(request.to_string().matches("Well?").count(), 5, "{name}: {request:#}");
    }
}

#[test]
fn the_next_model_gets_its_own_reasoning_and_none_that_it_rejects() {
    let thought = json!({"reasoningContent": {"reasoningText": {"text": "Hm.", "signature": "c2ln"}}});
    let of_claude = said("assistant", json!([thought, {"text": "Yes."}]));
    let of_deepseek = json!({"role": "assistant", "content": "Yes.", "reasoning_content": "Hm."});
    let encrypted =
        |data| said("assistant", json!([{"reasoningContent": {"redactedContent": data}}, {"text": "Yes."}]));
    let (of_gpt, redacted) = (encrypted("cnNuX3NlYWxlZA=="), encrypted("RXRrRUNrZ0k="));
    let plain = json!([{"reasoningContent": {"reasoningText": {"text": "Hm."}}}, {"text": "Yes."}]);
    let plain = said("assistant", plain);
    let unsigned =
        json!([{"type": "thinking", "thinking": "Hm.", "signature": ""}, {"type": "text", "text": "Yes."}]);
    let of_phi = json!({"role": "assistant", "content": unsigned, "metadata": {"model": "phi4"}});
    let unsigned = said("assistant", unsigned);
    for (format, reply, name, is_sent) in [
        (Bedrock, &of_claude, "us.anthropic.claude-sonnet-4-5", true),
        (Bedrock, &of_claude, "arn:aws:bedrock:::application-inference-profile/a1", true),
        (Bedrock, &of_claude, "us.amazon.nova-pro-v1:0", false),
        (Bedrock, &of_claude, "qwen.qwen3-32b-v1:0", false),
        (Bedrock, &of_claude, "moonshot.kimi-k2-thinking", false),
        (Bedrock, &of_claude, "openai.gpt-oss-120b-1:0", false),
        (Bedrock, &redacted, "global.openai.gpt-5.6-terra", false),
        (Bedrock, &of_gpt, "global.openai.gpt-5.6-terra", true),
        (Bedrock, &of_gpt, "us.anthropic.claude-sonnet-4-5", false),
        (Bedrock, &plain, "moonshot.kimi-k2-thinking", true),
        (Bedrock, &plain, "us.deepseek.r1-v1:0", false),
        (Bedrock, &plain, "us.anthropic.claude-sonnet-4-5", false),
        (Anthropic, &unsigned, "qwen3:8b", true),
        (Anthropic, &unsigned, "deepseek-v4-pro", true),
        (Anthropic, &unsigned, "smart", false),
        (Anthropic, &of_phi, "phi4", true),
        (Anthropic, &of_phi, "claude-sonnet-4-5", false),
        (Anthropic, &of_phi, "", false),
        (OpenaiChat, &of_deepseek, "qwen3.5", true),
        (OpenaiChat, &of_deepseek, "mistral-large-latest", false),
        (OpenaiChat, &of_deepseek, "llama-3.3-70b-versatile", false),
    ] {
        let sent = [user_message(), reply.clone(), user_message()];
        let target = for_model(format, name);
        let request = json!(asked(&sent, target)).to_string();
        assert_eq!(
            request.contains("Hm.") || request.contains("redactedContent"),
            is_sent,
            "{name}: {reply}"
        );
        assert_eq!(changes(&shown(&bodies(&sent)), target).is_empty(), is_sent, "{name}");
    }
}

#[test]
fn a_reply_in_responses_has_a_type_if_it_came_with_one_or_the_model_may_have_a_template() {
    let item = json!({"type": "message", "id": "msg_1", "role": "assistant", "content": [{"type": "output_text", "text": "Yes."}]});
    let [call, result] = tool_round(json!({}));
    let plain = said("assistant", json!("No."));
    let sent =
        bodies(&[user_message(), item, user_message(), plain, user_message(), call, result, user_message()]);
    // After a cut, an item loses its id.
    let window: Vec<_> =
        shown(&sent).into_iter().map(|shown| Shown { seq: shown.seq + 9, ..shown }).collect();
    for (name, expected) in
        [("gpt-5.5", json!(["message", null])), ("gemma-3", json!(["message", "message", "message"]))]
    {
        let request = written(&window, for_model(OpenaiResponses, name), false).unwrap();
        let replies = messages(&request).iter().filter(|item| item["role"] == "assistant");
        assert_eq!(replies.map(|reply| reply["type"].clone()).collect::<Value>(), expected, "{request:#}");
    }
}

#[test]
fn a_call_of_another_model_gets_the_fields_that_the_next_one_requires() {
    let reply = |extra, name| {
        let [call, result] = tool_round(extra);
        asked(&[user_message(), call, result], for_model(OpenaiChat, name)).remove(1)
    };
    assert_eq!(reply(json!({}), "deepseek-v4-pro")["reasoning_content"], " ");
    assert_eq!(reply(json!({"reasoning_content": "Hm."}), "deepseek-v4-pro")["reasoning_content"], "Hm.");

    let signature =
        |reply: &Value| reply["tool_calls"][0]["extra_content"]["google"]["thought_signature"].clone();
    assert_eq!(signature(&reply(json!({}), "gemini-3-flash")), "skip_thought_signature_validator");
    let call = json!({"functionCall": {"id": "a", "name": "see", "args": {}}, "thoughtSignature": "c2ln"});
    let result = json!({"functionResponse": {"name": "see", "response": {}}});
    let sent = [
        user_message(),
        json!({"role": "model", "parts": [call]}),
        json!({"role": "user", "parts": [result]}),
    ];
    let signed = asked(&sent, for_model(OpenaiChat, "gemini-3-flash")).remove(1);
    assert_eq!(signature(&signed), "c2ln");
    assert_eq!(signature(&reply(signed.clone(), "gemini-3-flash")), "c2ln");
    assert_eq!(signature(&reply(signed, "mistral-large-latest")), Value::Null);
}

#[test]
fn deepseek_gets_reasoning_content_in_every_reply_if_the_call_has_tools() {
    let thinking = json!({"role": "assistant", "content": "No.", "reasoning_content": "Hm."});
    let sent = [user_message(), said("assistant", json!("Yes.")), user_message(), thinking, user_message()];
    for (name, has_tools, blank) in [
        ("deepseek-v4-pro", Some(true), json!(" ")),
        ("deepseek-v4-pro", Some(false), Value::Null),
        ("deepseek-v4-pro", None, Value::Null),
        ("deepseek-r1:8b", Some(true), Value::Null),
        ("deepseek-v3-0324", Some(true), Value::Null),
        ("kimi-k3", Some(true), Value::Null),
    ] {
        let request = asked(&sent, Target { has_tools, ..for_model(OpenaiChat, name) });
        let fields = Value::from_iter(request.iter().map(|message| message["reasoning_content"].clone()));
        assert_eq!(fields, json!([null, blank, null, "Hm.", null]), "{name}");
    }
}

#[test]
fn a_system_message_that_only_loads_tools_goes_to_no_model_that_rejects_it() {
    let loads = json!({"role": "system", "tools": [{"type": "function", "function": {"name": "see"}}]});
    let sent = [said("system", json!("Be brief.")), loads.clone(), user_message(), loads];
    for name in ["kimi-k3", "smart", ""] {
        assert_eq!(asked(&sent, for_model(OpenaiChat, name)), sent, "{name}");
    }
    for (format, name) in [(OpenaiChat, "kimi-k2.6"), (OpenaiChat, "gpt-5.5"), (Anthropic, "kimi-k3")] {
        let target = for_model(format, name);
        assert_eq!(asked(&sent, target), asked(&[sent[0].clone(), user_message()], target), "{name}");
        assert_eq!(changes(&shown(&bodies(&sent)), target), [2, 4].map(|seq| (seq, Change::ForeignPart)));
    }
}

#[test]
fn bedrock_gets_tool_rounds_as_text_if_the_call_has_no_tools() {
    let [call, result] = tool_round(json!({}));
    let sent = [user_message(), call, result, said("assistant", json!("So.")), user_message()];
    let request = asked(&sent, Target { has_tools: Some(false), ..Bedrock.into() });
    let texts = ["Well?", "[tool call: see]\n{}", "[result of see]", "41"].map(|text| json!({"text": text}));
    assert_eq!(request[0], said("user", json!(texts)));
    assert_eq!(request.len(), 3);
}

#[test]
fn claude_gets_a_failed_result_only_as_text() {
    let image =
        json!({"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": "AA=="}});
    let call = said("assistant", json!([{"type": "tool_use", "id": "a", "name": "see", "input": {}}]));
    for content in [json!(""), json!([]), Value::Null, json!([image])] {
        let result = json!({"type": "tool_result", "tool_use_id": "a", "is_error": true, "content": content});
        let bodies = bodies(&[user_message(), call.clone(), said("user", json!([result]))]);
        let request = made(&shown(&bodies), Anthropic, false).unwrap().to_string();
        assert_eq!(request.contains("AA=="), content[0].is_object(), "{request}");
        assert_eq!(changes(&shown(&bodies), Anthropic), [(3, Change::FailedResult)]);
    }
}

#[test]
fn what_a_model_has_abandoned_before_a_fallback_is_left_out() {
    let call = |id| json!({"type": "tool_use", "id": id, "name": "see", "input": {}});
    let thought = |signature| json!({"type": "thinking", "thinking": "", "signature": signature});
    let text = json!({"type": "text", "text": "I look."});
    let fallback = json!({"type": "fallback", "from": {"model": "a"}, "to": {"model": "b"}});
    let reply = said(
        "assistant",
        json!([thought("QQ=="), text, call("old"), fallback, thought("Qg=="), call("new")]),
    );
    let result = said("user", json!([{"type": "tool_result", "tool_use_id": "new", "content": "41"}]));
    let sent = [user_message(), reply, result];
    assert_eq!(
        asked(&sent, Anthropic.into())[1]["content"],
        json!([text, fallback, thought("Qg=="), call("new")])
    );
    assert_eq!(asked(&sent, OpenaiChat.into()).len(), 3);
}

#[test]
fn claudes_own_summary_comes_before_the_pinned_task() {
    let summary = said("assistant", json!([{"type": "compaction", "content": "Much.", "signature": "c2ln"}]));
    let bodies = bodies(&[user_message(), summary.clone(), user_message()]);
    let mut window = shown(&bodies);
    window[1].to_seq = Some(2);
    for first in [0, 1] {
        assert_eq!(messages(&made(&window[first..], Anthropic, false).unwrap())[0], summary);
    }
}

#[test]
fn an_asynchronous_call_waits_while_the_conversation_goes_on() {
    let sent = [
        user_message(),
        json!({"type": "function_call", "call_id": "job", "name": "export", "arguments": "{}", "async": true}),
        said("assistant", json!("Begun.")),
        user_message(),
        said("assistant", json!("Soon.")),
        json!({"type": "function_call_output", "call_id": "job", "output": "done"}),
    ];
    for end in [2, 4, 6] {
        assert_eq!(asked(&sent[..end], OpenaiResponses.into()), sent[..end]);
    }
}

#[test]
fn an_approved_call_runs_as_the_model_made_it() {
    let call = |state: &str| {
        let approval = json!({"id": "ok", "approved": true});
        let mut call = json!({"type": "tool-run sql", "toolCallId": "c", "state": state, "input": "DROP x", "approval": approval});
        if state == "output-available" {
            call["output"] = json!("done");
        }
        stored(&json!({"id": state, "role": "assistant", "parts": [call]}), Some(AiSdk))
    };
    // An earlier call has the same id, and a provider would reject the name and the input.
    let question = stored(&user_message(), None);
    let bodies = [question.clone(), call("output-available"), question, call("approval-responded")];
    let request = written(&shown(&bodies), AiSdk, false).unwrap();
    let expected = json!([
        {"type": "tool-call", "toolCallId": "c", "toolName": "run sql", "input": "DROP x"},
        {"type": "tool-approval-request", "approvalId": "ok", "toolCallId": "c"},
    ]);
    assert_eq!(messages(&request)[4]["content"], expected);
    assert_eq!(messages(&request)[1]["content"][0]["input"], json!({"input": "DROP x"}));
    // OpenAI has tools that take a text.
    let request = written(&shown(&bodies), for_model(AiSdk, "gpt-5.5"), false).unwrap();
    assert_eq!(messages(&request)[1]["content"][0]["input"], "DROP x");
}

#[test]
fn a_later_system_message_is_the_users_if_the_template_would_lose_one() {
    let sent = ["system", "user", "assistant", "system", "user"].map(|role| said(role, json!("Text.")));
    let roles_for =
        |name| roles(&written(&shown(&bodies(&sent)), for_model(OpenaiChat, name), false).unwrap());
    for name in ["gpt-oss:20b", "MiniMax-M2", "DeepSeek-R1-Distill-Qwen-32B", "deepseek-r1:8b"] {
        assert_eq!(roles_for(name), "suauu", "{name}");
    }
    for name in ["deepseek-r1", "deepseek-r1:671b", "glm-4.6", "kimi-k2.5"] {
        assert_eq!(roles_for(name), "suasu", "{name}");
    }
}

#[test]
fn kimi_gets_ids_that_name_their_tool() {
    let round = |id: &str| {
        let call = json!({"id": id, "type": "function", "function": {"name": "see", "arguments": "{}"}});
        let result = json!({"role": "tool", "tool_call_id": id, "content": "7"});
        [said("user", json!("Well?")), json!({"role": "assistant", "tool_calls": [call]}), result]
    };
    let sent = ["functions.see:1", "functions.see:1", "call_a"].map(round).concat();
    let ids = |format, name, path: &str| {
        let messages = asked(&sent, for_model(format, name));
        Vec::from_iter(messages.iter().filter_map(|it| Some(it.pointer(path)?.as_str()?.to_owned())))
    };
    for path in ["/tool_calls/0/id", "/tool_call_id"] {
        assert_eq!(ids(OpenaiChat, "kimi-k2.5", path), [1, 2, 3].map(|n| format!("functions.see:{n}")));
    }
    let kept = ["functions.see:1", "functions.see:2", "call_a"];
    assert_eq!(ids(OpenaiChat, "kimi-k3", "/tool_call_id"), kept);
    assert_eq!(ids(Bedrock, "moonshotai.kimi-k2.5", "/content/0/toolUse/toolUseId"), kept);

    for (name, count) in [("kimi-k2-thinking", 3), ("kimi-k2p5", 3), ("kimi-k2-0905", 0), ("kimi-k2:1t", 0)] {
        assert_eq!(ids(OpenaiChat, name, "/reasoning_content").len(), count, "{name}");
    }
}

#[test]
fn only_claudes_signature_binds_reasoning_in_the_ai_sdk() {
    for (provider, stays) in [("google", true), ("anthropic", false), ("gateway", false)] {
        let thought =
            json!({"type": "reasoning", "text": "", "providerOptions": {provider: {"signature": "c2ln"}}});
        let reply = said("assistant", json!([thought, {"type": "text", "text": "Yes."}]));
        let bodies = bodies(&[user_message(), reply, user_message()]);
        let rebound = written(&shown(&bodies), for_model(AiSdk, "smart"), true).unwrap();
        assert_eq!(messages(&rebound)[1]["content"][0] == thought, stays, "{provider}");
    }
}
