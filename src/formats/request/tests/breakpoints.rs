//! Cache breakpoints obey Claude's rules, also those of the caller, and change nothing else in a request.

use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::super::{CacheTtl, Caching, Change, Posted, Target, request};
use super::rare::said;
use super::sdk::{Event, Talk, stored};
use super::{events, shown, window};
use crate::Format::{self, AiSdk, Anthropic, Bedrock, OpenaiChat};
use crate::family::Model;
use crate::tokens::Preamble;

/// The formats that can reach Claude.
pub(super) const CACHING: [Format; 4] = [Anthropic, Bedrock, AiSdk, OpenaiChat];
const NAMES: [&str; 3] = ["cache_control", "cacheControl", "cachePoint"];

/// A read under the policy `auto`.
const AUTO: Caching = Caching { is_policy: true, posted: None };

struct Planned {
    request: Value,
    instructions: Value,
    changes: Vec<Change>,
}

fn plan(sent: &[Value], target: impl Into<Target>, caching: Caching) -> Option<Planned> {
    plan_for("claude", sent, target.into(), caching)
}

fn plan_for(model: &str, sent: &[Value], target: Target, caching: Caching) -> Option<Planned> {
    let target = Target { model: Model::named(model), ..target };
    let bodies: Vec<String> = sent.iter().map(|message| stored(message, Some(target.format))).collect();
    let shown = shown(&bodies);
    let mut json = Vec::new();
    let mut made = request(window(&shown), target).ok()?;
    made.caching = caching;
    made.write(&mut json);
    Some(Planned {
        request: serde_json::from_slice(&json).unwrap(),
        instructions: serde_json::from_str(made.instructions_breakpoint.as_deref().unwrap_or("null"))
            .unwrap(),
        changes: made.notes.iter().map(|note| note.change).collect(),
    })
}

impl Planned {
    /// Each breakpoint as the part of the request that has it, and its lifetime.
    fn marks(&self) -> Vec<String> {
        let messages = self.request["messages"].as_array().unwrap().iter().enumerate();
        let head = [("instructions".into(), &self.instructions), ("system".into(), &self.request["system"])];
        let parts = head.into_iter().chain(messages.map(|(at, message)| (at.to_string(), message)));
        parts
            .flat_map(|(name, part)| ttls(part).into_iter().map(move |ttl| format!("{name} {ttl}")))
            .collect()
    }
}

/// The lifetimes that Claude gets, in order, if the AI SDK sends them through OpenRouter.
fn ttls(value: &Value) -> Vec<&str> {
    if let Value::Array(items) = value {
        return items.iter().flat_map(ttls).collect();
    }
    let Value::Object(fields) = value else { return Vec::new() };
    let options = &value["providerOptions"]["anthropic"];
    let own = NAMES.iter().find_map(|name| fields.get(*name).or(options.get(name)));
    let is_copied = value["role"] == "tool" && options.is_object();
    let copies = if is_copied { value["content"].as_array().unwrap().len() } else { 1 };
    let own = own.into_iter().flat_map(|own| vec![own["ttl"].as_str().unwrap_or("5m"); copies]);
    ttls(&value["content"]).into_iter().chain(own).collect()
}

/// What the model reads.
fn unmarked(value: &Value) -> Value {
    match value {
        Value::Array(items) => {
            let items: Vec<Value> = items.iter().map(unmarked).filter(|item| *item != json!({})).collect();
            match &items[..] {
                [only] if *only == json!({"type": "text", "text": only["text"]}) => only["text"].clone(),
                [only] if only["role"] == "system" => only["content"].clone(),
                _ => items.into(),
            }
        }
        Value::Object(fields) => {
            let others = fields.iter().filter(|(name, _)| !NAMES.contains(&name.as_str()));
            let others = others.map(|(name, value)| (name.clone(), unmarked(value)));
            others.filter(|(_, value)| *value != json!({})).collect()
        }
        other => other.clone(),
    }
}

/// A message of this format with a breakpoint at its end.
fn marked(mut message: Value, format: Format, ttl: &str) -> Value {
    let control = json!({"type": "ephemeral", "ttl": ttl});
    if format != AiSdk && message["content"].is_string() {
        message["content"] = json!([{"type": "text", "text": message["content"]}]);
    }
    match (format, message.get_mut("content").and_then(Value::as_array_mut)) {
        (AiSdk, _) => message["providerOptions"] = json!({"anthropic": {"cacheControl": control}}),
        (Bedrock, Some(blocks)) => blocks.push(json!({"cachePoint": {"type": "default", "ttl": ttl}})),
        (_, Some(blocks)) if !blocks.is_empty() => blocks.last_mut().unwrap()["cache_control"] = control,
        _ => {}
    }
    message
}

fn talk(events: &[Event], format: Format) -> Vec<Value> {
    let mut talk = Talk::default();
    events.iter().flat_map(|event| talk.next(*event, format)).collect()
}

fn chat(format: Format) -> Vec<Value> {
    talk(&[Event::Ask, Event::Reply, Event::Ask, Event::Reply, Event::Ask], format)
}

fn posting(instructions: Value, tools: Value) -> Caching {
    let instructions = instructions.to_string();
    let tools = tools.to_string();
    let preamble = Preamble { instructions: Some(&instructions), tools: Some(&tools), ..Preamble::default() };
    Caching { posted: Some(Posted::of(&preamble)), ..AUTO }
}

fn blocks(ttls: &[&str]) -> Value {
    ttls.iter().map(|ttl| json!({"cache_control": {"type": "ephemeral", "ttl": ttl}})).collect()
}

fn for_an_hour(format: Format) -> Target {
    Target { cache_ttl: Some(CacheTtl::Hour), ..format.into() }
}

proptest! {
    #[test]
    fn no_rule_is_broken_by_any_mix_of_breakpoints(
        events in events(),
        own in vec(prop::sample::select(&["", "", "5m", "1h"]), 0..30),
        (hours, minutes) in (0..3_usize, 0..3_usize),
        (is_policy, is_hour) in any::<(bool, bool)>(),
    ) {
        let events: Vec<Event> = events.into_iter().map(|(event, _)| event).collect();
        let tools = vec!["1h"; hours];
        let instructions = vec!["5m"; minutes];
        let caching = Caching { is_policy, ..posting(blocks(&instructions), blocks(&tools)) };
        for format in CACHING {
            let mark = |(at, message)| match own.get(at) {
                None | Some(&"") => message,
                Some(ttl) => marked(message, format, ttl),
            };
            let sent: Vec<Value> = talk(&events, format).into_iter().enumerate().map(mark).collect();
            let target = if is_hour { for_an_hour(format) } else { format.into() };
            let Some(planned) = plan(&sent, target, caching) else { continue };
            let Planned { request, instructions: offered, .. } = &planned;
            let all = [tools.clone(), instructions.clone(), ttls(offered), ttls(&request["system"]), ttls(&request["messages"])].concat();
            prop_assert!(all.len() <= 4 && all.is_sorted(), "{all:?} in {request:#}");
            let plain = plan(&sent, format, Caching::default()).unwrap();
            prop_assert_eq!(unmarked(request), unmarked(&plain.request));
        }
    }
}

#[test]
fn only_the_newest_stored_breakpoints_stay() {
    for (format, expected) in [
        (Anthropic, &["system 5m", "2 5m", "4 5m"][..]),
        (Bedrock, &["system 5m", "2 5m", "4 5m"]),
        (AiSdk, &["system 5m", "0 5m", "2 5m", "4 5m"]),
        (OpenaiChat, &["0 5m", "1 5m", "3 5m", "5 5m"]),
    ] {
        let sent = [talk(&[Event::Instruct, Event::Instruct], format), chat(format)].concat();
        let mark = |message: Value| {
            if message["role"] == "assistant" { message } else { marked(message, format, "5m") }
        };
        let planned =
            plan(&sent.into_iter().map(mark).collect::<Vec<_>>(), format, Caching::default()).unwrap();
        assert_eq!(planned.marks(), expected, "{format:?}");
        assert!(planned.changes.contains(&Change::CacheBreakpoint));
    }
}

#[test]
fn the_prompt_the_first_message_and_the_last_are_marked() {
    for format in [Anthropic, Bedrock, AiSdk] {
        let marks = |sent: &[Value], caching| plan(sent, for_an_hour(format), caching).unwrap().marks();
        let prompted = [talk(&[Event::Instruct], format), chat(format)].concat();
        assert_eq!(marks(&prompted, AUTO), ["system 1h", "0 1h", "4 1h"]);
        assert_eq!(marks(&chat(format), AUTO), ["instructions 1h", "0 1h", "4 1h"]);
        assert_eq!(marks(&chat(format), posting(json!(null), json!([]))), ["0 1h", "4 1h"]);
        assert_eq!(marks(&prompted, posting(blocks(&["1h"; 2]), blocks(&["1h"]))), ["4 1h"]);
        let lowered =
            plan(&chat(format), for_an_hour(format), posting(json!("Be brief."), blocks(&["5m"]))).unwrap();
        assert_eq!(lowered.marks(), ["instructions 5m", "0 5m", "4 5m"]);
        assert_eq!(lowered.changes, [Change::CacheTtlLowered; 2]);
    }
}

#[test]
fn formats_that_other_models_share_need_claude() {
    for format in [Bedrock, OpenaiChat] {
        let count =
            |target: Target, model| plan_for(model, &chat(format), target, AUTO).unwrap().marks().len();
        assert_eq!(
            ["", "smart", "gpt-4o", "anthropic/Claude-5"].map(|model| count(format.into(), model)),
            [0, 0, 0, 3]
        );
        assert_eq!(["", "smart", "gpt-4o"].map(|model| count(for_an_hour(format), model)), [3, 3, 0]);
    }
    let strict = Target { strict: true, ..for_an_hour(OpenaiChat) };
    assert_eq!(plan(&chat(OpenaiChat), strict, AUTO).unwrap().marks(), [""; 0]);
}

#[test]
fn a_stored_breakpoint_does_not_end_the_cache() {
    let mut sent = chat(Anthropic);
    sent[2] = marked(sent[2].take(), Anthropic, "1h");
    assert_eq!(plan(&sent, Anthropic, AUTO).unwrap().marks(), ["instructions 1h", "2 1h", "4 5m"]);
    let raised = [marked(said("user", json!("A")), Anthropic, "5m"), sent[1].take(), sent[2].take()];
    let planned = plan(&raised, Anthropic, Caching::default()).unwrap();
    assert_eq!(planned.marks(), ["0 1h", "2 1h"]);
    assert_eq!(planned.changes, [Change::CacheTtlRaised]);
}

#[test]
fn the_previous_request_stays_within_reach() {
    for format in CACHING {
        for (count, expected) in [(2, "0 5m"), (10, "2 5m")] {
            let round = [Event::Call(count), Event::ToolResult { count, reversed: false }];
            let sent = talk(&[&[Event::Ask, Event::Reply, Event::Ask], &round[..]].concat(), format);
            let planned = plan(&sent, format, AUTO).unwrap();
            let last = format!("{} 5m", planned.request["messages"].as_array().unwrap().len() - 1);
            assert_eq!(planned.marks(), ["instructions 5m", expected, &last], "{format:?}");
        }
    }
}

#[test]
fn blocks_that_take_no_breakpoint_are_passed() {
    let reminder = json!({"role": "system", "clear_at": "next_user_message", "content": "Be quick."});
    let sent = [chat(Anthropic), vec![reminder]].concat();
    assert_eq!(plan(&sent, Anthropic, AUTO).unwrap().marks(), ["instructions 5m", "0 5m", "4 5m"]);
    let document = json!({"document": {"format": "txt", "name": "a", "source": {"bytes": "YQ=="}}});
    let planned = plan(&[said("user", json!([{"text": "Read."}, document]))], Bedrock, AUTO).unwrap();
    let expected = json!([{"text": "Read."}, {"cachePoint": {"type": "default"}}, document]);
    assert_eq!(planned.request["messages"][0]["content"], expected);
}

#[test]
fn the_ai_sdk_marks_one_result_for_every_provider() {
    let mut sent =
        talk(&[Event::Ask, Event::Call(3), Event::ToolResult { count: 3, reversed: false }], AiSdk);
    let last_options = |sent: &[Value], model, caching| {
        let results = plan_for(model, sent, AiSdk.into(), caching).unwrap().request["messages"][2].take();
        assert_eq!(ttls(&results).len(), 1, "{results}");
        results["content"][2]["providerOptions"].clone()
    };
    let on_bedrock = "eu.anthropic.claude-opus-5-v1:0";
    let both = json!({"anthropic": {"cacheControl": {"type": "ephemeral"}}, "bedrock": {"cachePoint": {"type": "default"}}});
    assert_eq!(last_options(&sent, on_bedrock, AUTO), both);
    sent.last_mut().unwrap()["providerOptions"] = both.clone();
    assert_eq!(last_options(&sent, "", Caching::default()), both);
}

#[test]
fn posted_breakpoints_count_in_every_spelling_and_data_does_not() {
    let control = json!({"type": "ephemeral"});
    let count = |tools: Value| {
        plan(&chat(Anthropic), Anthropic, posting(blocks(&["5m"; 2]), tools)).unwrap().marks().len()
    };
    let options = json!({"openrouter": {"cache_control": control}, "amazonBedrock": {"cachePoint": {"type": "default"}}});
    for tools in [
        json!([{"name": "a", "cache_control": control}]),
        json!([{"type": "function", "function": {"name": "a", "cache_control": control}}]),
        json!({"tools": [{"toolSpec": {"name": "a"}}, {"cachePoint": {"type": "default"}}]}),
        json!({"a": {"providerOptions": options}}),
    ] {
        assert_eq!(count(tools.clone()), 1, "{tools}");
    }
    assert_eq!(count(json!([{"name": "a", "input_schema": {"properties": {"cache_control": control}}}])), 2);

    let call =
        json!({"type": "tool_use", "id": "a", "name": "send", "input": {"content": blocks(&["5m"; 5])}});
    let result = json!({"type": "tool_result", "tool_use_id": "a", "content": "Sent."});
    let sent =
        [said("user", json!("Send.")), said("assistant", json!([call])), said("user", json!([result]))];
    assert_eq!(plan(&sent, Anthropic, AUTO).unwrap().request["messages"][1], sent[1]);
}

#[test]
fn nova_gets_breakpoints_of_five_minutes_on_bedrock_and_none_after_results() {
    const NOVA: &str = "us.amazon.nova-pro-v1:0";
    let call = json!({"toolUse": {"toolUseId": "a", "name": "see", "input": {}}});
    let result = json!({"toolResult": {"toolUseId": "a", "content": [{"text": "41"}]}});
    let sent = [
        said("user", json!([{"text": "Well?"}])),
        said("assistant", json!([call])),
        said("user", json!([result])),
    ];
    let planned = plan_for(NOVA, &sent, Bedrock.into(), AUTO).unwrap();
    assert_eq!((planned.marks(), planned.changes), (vec!["instructions 5m".into(), "0 5m".into()], vec![]));

    let hour = Target { cache_ttl: Some(CacheTtl::Hour), ..Bedrock.into() };
    let planned = plan_for(NOVA, &sent, hour, Caching::default()).unwrap();
    assert_eq!(planned.marks(), ["instructions 5m", "0 5m"]);
    assert_eq!(planned.changes, [Change::CacheTtlRejected]);

    let sent = [said("user", json!("Well?"))];
    assert!(plan_for(NOVA, &sent, AiSdk.into(), AUTO).unwrap().request.to_string().contains("cachePoint"));
    assert_eq!(plan_for(NOVA, &sent, OpenaiChat.into(), AUTO).unwrap().marks(), [""; 0]);
}

#[test]
fn nova_gets_its_breakpoint_before_media_that_ends_a_message() {
    let text = json!({"text": "Is it damaged?"});
    let at = |name| json!({"s3Location": {"uri": format!("s3://bucket/{name}")}});
    let image = json!({"image": {"format": "png", "source": at("a.png")}});
    let video = json!({"video": {"format": "mp4", "source": at("a.mp4")}});
    let point = json!({"cachePoint": {"type": "default"}});
    let content = |model: &str, target: Format, parts: Value| {
        plan_for(model, &[said("user", parts)], target.into(), AUTO).unwrap().request["messages"][0].take()
    };
    for media in [&image, &video] {
        let sent = content("us.amazon.nova-pro-v1:0", Bedrock, json!([text, media]));
        assert_eq!(sent["content"], json!([text, point, media]));
        assert_eq!(content("us.amazon.nova-pro-v1:0", Bedrock, json!([media]))["content"], json!([media]));
    }
    let sent = content("us.anthropic.claude-opus-5-5-v1:0", Bedrock, json!([text, image]));
    assert_eq!(sent["content"], json!([text, image, point]));

    let file = json!({"type": "file", "mediaType": "image/png", "data": "https://example.com/a.png"});
    let sent = content("us.amazon.nova-pro-v1:0", AiSdk, json!([{"type": "text", "text": "Well?"}, file]));
    let is_marked = |holder: &Value| holder["providerOptions"]["bedrock"].is_object();
    assert_eq!([&sent["content"][0], &sent["content"][1], &sent].map(is_marked), [true, false, false]);
}

#[test]
fn a_call_from_code_and_its_result_have_no_breakpoint() {
    let mark = json!({"type": "ephemeral"});
    let code = json!({"type": "server_tool_use", "id": "s", "name": "code_execution", "input": {}});
    let caller = json!({"type": "code_execution_20260120", "tool_id": "s"});
    let mut call = json!({"type": "tool_use", "id": "c", "name": "orders", "input": {}, "caller": caller});
    let mut result = json!({"type": "tool_result", "tool_use_id": "c", "content": "[4, 7]"});
    let planned = |reply: Value, result: &Value| {
        let sent = [said("user", json!("Sum?")), said("assistant", reply), said("user", json!([result]))];
        let planned = plan(&sent, Anthropic, AUTO).unwrap();
        assert_eq!(crate::providers::rules::broken(Anthropic, &planned.request), [""; 0]);
        (planned.marks(), planned.changes)
    };
    assert_eq!(planned(json!([code, call]), &result).0, ["instructions 5m", "0 5m"]);
    // Without its code, the call is sent as a direct one.
    assert_eq!(planned(json!([call]), &result).0, ["instructions 5m", "0 5m", "2 5m"]);
    call["cache_control"] = mark.clone();
    result["cache_control"] = mark;
    let (marks, changes) = planned(json!([code, call]), &result);
    assert_eq!(marks, ["instructions 5m", "0 5m"]);
    assert_eq!(changes, [Change::CacheBreakpointForCode; 2]);
}

#[test]
fn a_result_for_code_has_no_breakpoint_in_the_ai_sdk() {
    let options = json!({"anthropic": {"caller": {"type": "code_execution_20260120", "toolId": "s"}}});
    let call = |id: &str| json!({"type": "tool-call", "toolCallId": id, "toolName": "run", "input": {}});
    let (mut code, mut call) = (call("s"), call("c"));
    code["providerExecuted"] = json!(true);
    call["providerOptions"] = options;
    let output = json!({"type": "text", "value": "[4, 7]"});
    let result = json!({"type": "tool-result", "toolCallId": "c", "toolName": "run", "output": output});
    let mut sent =
        [said("user", json!("Sum?")), said("assistant", json!([code, call])), said("tool", json!([result]))];
    assert_eq!(plan(&sent, AiSdk, AUTO).unwrap().marks(), ["instructions 5m", "0 5m"]);
    sent[2]["providerOptions"] = json!({"anthropic": {"cacheControl": {"type": "ephemeral"}}});
    assert_eq!(plan(&sent, AiSdk, AUTO).unwrap().marks(), ["instructions 5m", "0 5m"]);
}
