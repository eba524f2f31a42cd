//! What a whole request costs: its preamble and its newest messages.

use proptest::prelude::*;
use serde_json::{Value, json};

use crate::Format;
use crate::intake::Message;
use crate::tokens::{Estimator, Preamble, schema};

const MODELS: [&str; 4] = ["gpt-4o", "gpt-5", "claude-sonnet-4-5", "gemini-3-pro"];

fn preamble(model: &str, preamble: Preamble<'_>) -> u64 {
    let estimator = Estimator::parse(model).unwrap();
    estimator.preamble(&preamble, None) - estimator.preamble(&Preamble::default(), None)
}

fn tools(model: &str, tools: &Value) -> u64 {
    preamble(model, Preamble { tools: Some(&tools.to_string()), ..Preamble::default() })
}

fn recount(model: &str, messages: &[&Value], follows_billed: bool) -> u64 {
    let body = |message: &&Value| Message::read(&message.to_string(), None).unwrap().body();
    let bodies: Vec<_> = messages.iter().map(body).collect();
    let bodies: Vec<_> = bodies.iter().map(|body| std::str::from_utf8(body).unwrap()).collect();
    Estimator::parse(model).unwrap().recount(&bodies, follows_billed, None)
}

fn city() -> Value {
    json!({"type": "object", "properties": {"city": {"type": "string", "description": "Its name."}}})
}

#[test]
fn estimators_are_equal_if_they_count_alike() {
    let are_equal = |one, other| Estimator::parse(one).unwrap() == Estimator::parse(other).unwrap();
    assert!(are_equal("gpt-4o", "tiktoken:gpt-4o-2024-08-06"));
    assert!(!are_equal("gpt-4o", "gpt-4") && !are_equal("claude-opus-5", "claude-sonnet-5"));
}

#[test]
fn a_tool_costs_the_same_in_every_shape() {
    let about = "Tells the weather.";
    let schema = city();
    let named = |key: &str, schema: &Value| json!({"name": "weather", "description": about, key: schema});
    let function = named("parameters", &schema);
    let spec = json!({"toolSpec": named("inputSchema", &json!({"json": schema}))});
    for model in MODELS {
        let expected = tools(model, &json!([function]));
        assert!(expected > 25, "{model}");
        for shape in [
            json!([{"type": "function", "function": function}]),
            json!([{"type": "function", "name": "weather", "description": about, "parameters": schema}]),
            json!([named("input_schema", &schema)]),
            json!([named("parameters_json_schema", &schema)]),
            json!([{"functionDeclarations": [function]}]),
            json!({"tools": [spec, {"cachePoint": {"type": "default"}}], "toolChoice": {"auto": {}}}),
            json!({"weather": {"description": about, "inputSchema": schema}}),
            json!({"weather": {"description": about, "inputSchema": {"jsonSchema": schema}}}),
            json!([function, {"name": "later", "input_schema": schema, "defer_loading": true}]),
        ] {
            assert_eq!(tools(model, &shape), expected, "{model} {shape}");
        }
        assert_eq!(tools(model, &json!([])), 0);
    }
}

#[test]
fn claude_adds_a_prompt_that_depends_on_model_and_choice() {
    let tool = json!([{"name": "weather", "input_schema": city()}]);
    assert_eq!(tools("claude-opus-4-7", &tool) - tools("claude-opus-4-8", &tool), 675 - 290);
    let model = "claude-haiku-4-5";
    let json = tool.to_string();
    let more = |choice| {
        let with_choice = Preamble { tools: Some(&json), tool_choice: Some(choice), ..Preamble::default() };
        preamble(model, with_choice) - tools(model, &tool)
    };
    assert_eq!([r#""auto""#, r#"{"type":"none"}"#, r#"{"auto":{}}"#].map(more), [0; 3]);
    assert_eq!([r#""required""#, r#"{"type":"tool","name":"a"}"#, r#"{"any":{}}"#].map(more), [588 - 496; 3]);
    for search in [
        json!([{"type": "web_search_20250305", "name": "web_search"}]),
        json!({"search": {"type": "provider", "id": "anthropic.web_search_20250305", "inputSchema": {}}}),
    ] {
        assert_eq!(tools(model, &search), 496 + 1_710);
    }
}

#[test]
fn instructions_and_schemas_are_found_in_their_wrappers() {
    let instructions =
        |json| preamble("chars:1", Preamble { instructions: Some(json), ..Preamble::default() });
    let shapes =
        [r#""Be\nbrief""#, r#"[{"type":"text","text":"Be brief"}]"#, r#"{"parts":[{"text":"Be brief"}]}"#];
    assert_eq!(shapes.map(instructions), [4 + 8; 3]);
    let output = |json: Value| {
        preamble(
            "claude-sonnet-4-5",
            Preamble { output_schema: Some(&json.to_string()), ..Preamble::default() },
        )
    };
    let wrapped = [
        json!({"type": "json_schema", "json_schema": {"name": "a", "schema": city()}}),
        json!({"format": {"type": "json_schema", "schema": city()}}),
    ];
    assert_eq!(wrapped.map(output), [output(city()); 2]);
    assert!(output(city()) > 130 && output(json!({"type": "text"})) == 0);
}

#[test]
fn schemas_are_written_as_models_see_them() {
    let unit = json!({"enum": ["C", "F"]});
    let properties = json!({
        "days": {"type": "array", "items": {"type": ["string", "null"]}, "description": "Which."},
        "unit": {"$ref": "#/$defs/unit", "default": "C"},
    });
    assert_eq!(
        schema::typescript(
            "weather",
            "Tells it.",
            &json!({"properties": properties, "$defs": {"unit": unit}})
        ),
        "// Tells it.\ntype weather = (_: {\n// Which.\ndays: string | null[],\n\
         unit: \"C\" | \"F\", // default: \"C\"\n}) => any"
    );
    assert_eq!(schema::spaced(&json!({"a": [1, "b,"], "c": {}})), r#"{"a": [1, "b,"], "c": {}}"#);
}

#[test]
fn text_counts_wherever_a_schema_has_it() {
    let text = "A long description. ".repeat(100);
    let described = json!({"type": "object", "description": text});
    let schemas = [
        described.clone(),
        json!({"$ref": "#/$defs/a", "$defs": {"a": described}}),
        json!({"anyOf": [{"type": "null"}, described]}),
        json!({"allOf": [{"type": "object"}], "properties": {"a": described}}),
        json!({"additionalProperties": described}),
        json!({"patternProperties": {"^a": described}}),
        json!({"items": described}),
        json!({"items": [described]}),
        json!({"prefixItems": [described]}),
        json!({"const": text}),
    ];
    for schema in schemas {
        let tools = json!([{"name": "f", "parameters": schema}]).to_string();
        for model in ["gpt-4o", "claude-sonnet-4-5", "gemini-2.5-pro"] {
            let tokens = preamble(model, Preamble { tools: Some(&tools), ..Preamble::default() });
            assert!(tokens > 400, "{model} counts {tokens} for {schema}");
        }
    }
    let empty = json!({"type": "object", "properties": {}, "additionalProperties": false});
    assert_eq!(schema::typescript("f", "", &empty), "type f = () => any");
}

#[test]
fn references_and_depth_are_bounded() {
    let level = |n: usize| {
        let next = (0..50).map(|key| (key.to_string(), json!({"$ref": format!("#/$defs/{}", (n + 1) % 9)})));
        json!({"properties": next.collect::<Value>()})
    };
    let mut schema = level(0);
    schema["$defs"] = (0..9).map(|n| (n.to_string(), level(n))).collect();
    assert!(schema::typescript("f", "", &schema).len() < 9 * schema.to_string().len());
    let deep = format!("{}1{}", r#"{"items":"#.repeat(5_000), "}".repeat(5_000));
    assert!(preamble("gpt-4o", Preamble { tools: Some(&deep), ..Preamble::default() }) > 5_000);
}

#[test]
fn a_round_of_tools_costs_the_same_in_every_shape_and_without_its_ids() {
    let id = "call_0123456789abcdef";
    let input = json!({"city": "Oslo"});
    let function = json!({"name": "weather", "arguments": input.to_string()});
    let rounds = [
        json!([
            {"role": "assistant", "tool_calls": [{"id": id, "type": "function", "function": function}]},
            {"role": "tool", "tool_call_id": id, "content": "Rain"},
        ]),
        json!([
            {"role": "assistant", "content": [{"type": "tool_use", "id": id, "name": "weather", "input": input}]},
            {"role": "user", "content": [{"type": "tool_result", "tool_use_id": id, "content": "Rain"}]},
        ]),
        json!([{"id": "m", "role": "assistant", "parts": [
            {"type": "tool-weather", "toolCallId": id, "state": "output-available", "input": input, "output": "Rain"},
        ]}]),
    ];
    for round in rounds {
        let messages: Vec<_> = round.as_array().unwrap().iter().collect();
        // The call and the result each have their framing and the name.
        assert_eq!(recount("chars:1", &messages, false), (7 + 7 + 15) + (6 + 7 + 4), "{round}");
    }
}

#[test]
fn gpt_4_reads_the_results_of_parallel_calls_with_escapes() {
    let call = |id| json!({"id": id, "type": "function", "function": {"name": "f", "arguments": "{}"}});
    let added = |calls: Value| {
        let reply = json!({"role": "assistant", "tool_calls": calls});
        let [plain, broken] = ["a b", "a\nb"].map(|text| {
            recount(
                "chars:1",
                &[&reply, &json!({"role": "tool", "tool_call_id": "a", "content": text})],
                false,
            )
        });
        broken - plain
    };
    assert_eq!([json!([call("a")]), json!([call("a"), call("b")])].map(added), [0, 1]);
}

#[test]
fn reasoning_counts_as_billed_while_the_model_is_shown_it() {
    let reply = |output_tokens: u64| {
        let content = json!([
            {"type": "thinking", "thinking": "", "signature": "c2ln".repeat(500)},
            {"type": "tool_use", "id": "a", "name": "now", "input": {}},
        ]);
        let usage = json!({"input_tokens": 600, "output_tokens": output_tokens});
        json!({"role": "assistant", "content": content, "metadata": {"usage": usage}})
    };
    let result =
        json!({"role": "user", "content": [{"type": "tool_result", "tool_use_id": "a", "content": "9"}]});
    let done = json!({"role": "assistant", "content": "Nine"});
    let next = json!({"role": "user", "content": "Ok"});
    assert_eq!(recount("claude-sonnet-4-5", &[&reply(500), &result], true), 500 + 12 + 1);
    assert!(recount("claude-sonnet-4-5", &[&reply(500), &result, &done, &next], true) < 70);
    assert!(recount("claude-sonnet-4-6", &[&reply(500), &result, &done, &next], true) > 500);
    // A wrong usage has a bounded effect, and one that is not the billed input has none.
    assert!((30..2_500).contains(&recount("claude-sonnet-4-5", &[&reply(u64::MAX), &result], true)));
    assert!((30..50).contains(&recount("claude-sonnet-4-5", &[&reply(0), &result], true)));
    assert_eq!(recount("claude-sonnet-4-5", &[&reply(500), &result], false), 375 + 35 + 12 + 1);
}

#[test]
fn a_file_in_a_result_of_gemini_counts_as_a_file() {
    let file = json!({"fileData": {"fileUri": "gs://a/b", "mimeType": "image/png"}});
    let response = json!({"functionResponse": {"name": "look", "response": {}, "parts": [file]}});
    let tokens = recount("gemini-3-pro", &[&json!({"role": "user", "parts": [response]})], false);
    assert!((1_120..1_130).contains(&tokens), "{tokens}");
}

#[test]
fn small_models_do_not_multiply_the_tokens_of_a_page() {
    for model in ["gpt-4o-mini", "gpt-4.1-nano", "gpt-5-mini"] {
        let pdf = r#"{"type":"file","file":{"file_id":"file-1"}}"#;
        assert_eq!(Estimator::parse(model).unwrap().measure("", &[pdf], None).parts, [1_515]);
    }
}

fn any_json() -> impl Strategy<Value = Value> {
    let word = "type|name|tools|function|parameters|properties|items|anyOf|enum|\\$ref|#|schema|text|id";
    let leaf = prop_oneof![Just(Value::Null), any::<i64>().prop_map(Value::from), word.prop_map(Value::from)];
    leaf.prop_recursive(5, 40, 4, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::vec((word, inner), 0..4).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn any_json_has_a_bounded_count(value in any_json(), model in 0..MODELS.len(), format in 0..Format::ALL.len()) {
        let json = value.to_string();
        let estimator = Estimator::parse(MODELS[model]).unwrap();
        let given = Some(&*json);
        let format = Some(Format::ALL[format]);
        let all = Preamble { instructions: given, tools: given, tool_choice: given, output_schema: given };
        let body = format!(r#""role":"assistant","parts":[{json}],"metadata":{{"usage":{json}}}"#);
        let tokens = estimator.preamble(&all, format) + estimator.recount(&[&body, &json], true, format);
        prop_assert!(tokens < 1_000 + 100 * json.len() as u64);
    }
}
