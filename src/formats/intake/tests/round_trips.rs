//! Every message comes back as it was sent. The messages are generated for all formats, with unusual but
//! valid fields.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::{Format, original, read_back, stored, value};

/// Templates for messages of each format. `~` stands for any JSON and `'` for the text of a string. What is
/// between two `@` is repeated once or several times.
const MESSAGES: [(Format, &str); 27] = [
    (Format::OpenaiChat, r#"{"role":"user","content":"'","name":"'"}"#),
    (Format::OpenaiChat, r#"{"content":[@{"type":"text","text":"'"}@],"role":"developer"}"#),
    (
        Format::OpenaiChat,
        r#"{"role":"assistant","content":null,"refusal":~,"annotations":~,"tool_calls":[]}"#,
    ),
    (
        Format::OpenaiChat,
        r#"{"tool_calls":[{"id":"'","type":"function","function":~}],"role":"assistant","content":[@{"type":"refusal","refusal":"'"}@]}"#,
    ),
    (
        Format::OpenaiChat,
        r#"{"role":"assistant","tool_calls":[{"id":"'","type":"custom","custom":~},{"type":"function","function":~}],"reasoning_details":~}"#,
    ),
    (Format::OpenaiChat, r#"{"role":"tool","tool_call_id":"'","content":"'"}"#),
    (Format::OpenaiResponses, r#"{"role":"user","content":[@{"type":"input_image","image_url":~}@]}"#),
    (
        Format::OpenaiResponses,
        r#"{"type":"message","id":"'","role":"assistant","content":[@{"type":"output_text","text":"'","annotations":~}@],"phase":~}"#,
    ),
    (
        Format::OpenaiResponses,
        r#"{"type":"reasoning","id":"'","content":~,"summary":~,"encrypted_content":"'"}"#,
    ),
    (Format::OpenaiResponses, r#"{"type":"custom_tool_call_output","call_id":"'","output":~}"#),
    (Format::OpenaiResponses, r#"{"n":~,"type":"something_new"}"#),
    (
        Format::Anthropic,
        r#"{"role":"assistant","content":[@{"type":"thinking","thinking":"'","signature":"'"}@]}"#,
    ),
    (
        Format::Anthropic,
        r#"{"role":"user","content":[@{"type":"tool_result","tool_use_id":"'","content":~}@]}"#,
    ),
    (
        Format::Anthropic,
        r#"{"role":"assistant","content":[@{"type":"web_search_tool_result","tool_use_id":"'","content":~}@],"usage":~}"#,
    ),
    (
        Format::Gemini,
        r#"{"role":"model","parts":[@{"thoughtSignature":"'","functionCall":{"name":"'","args":~}}@]}"#,
    ),
    (
        Format::Gemini,
        r#"{"role":"user","parts":[@{"text":"'","thought":~}@,{ "inline_data" : {"data":"'"} }]}"#,
    ),
    (Format::GeminiInteractions, r#"{"content":[@{"type":"image","uri":~}@],"type":"user_input"}"#),
    (
        Format::GeminiInteractions,
        r#"{"type":"model_output","content":[@{"type":"text","text":"'"}@],"error":~}"#,
    ),
    (Format::GeminiInteractions, r#"{"type":"system_input","content":null,"added_tools":~}"#),
    (Format::GeminiInteractions, r#"{"type":"function_call","id":"'","name":"'","arguments":~}"#),
    (Format::GeminiInteractions, r#"{"type":"mcp_server_tool_result","call_id":"'","result":~}"#),
    (Format::GeminiInteractions, r#"{"content":~,"type":"something_new"}"#),
    (Format::Bedrock, r#"{"role":"assistant","content":[@{"toolUse":{"toolUseId":"'","input":~}}@]}"#),
    (
        Format::AiSdk,
        r#"{"id":"'","role":"assistant","metadata":{},"parts":[@{"type":"tool-'","toolCallId":"'","state":~,"input":~}@]}"#,
    ),
    (Format::AiSdk, r#"{"id":"'","role":"user","metadata":null,"parts":[@{"type":"data-x","data":~}@]}"#),
    (
        Format::AiSdk,
        r#"{"role":"assistant","content":[@{"type":"tool-call","toolCallId":"'","input":~}@],"providerOptions":~}"#,
    ),
    (Format::AiSdk, r#"{"id":"'","role":"user","metadata":{"a":~},"parts":[@{"type":"text","text":"'"}@]}"#),
];

/// Unusual but valid JSON.
fn any_json() -> impl Strategy<Value = String> {
    let leaf = prop_oneof![
        select(vec!["null", "true", "1.50", "1e400", "-0", "12345678901234567890123", "1E+2", "{}", "[ ]"])
            .prop_map(str::to_owned),
        any_text().prop_map(|text| format!("\"{text}\"")),
    ];
    leaf.prop_recursive(3, 12, 3, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..3).prop_map(|items| format!("[ {}]", items.join(" ,"))),
            vec((select(vec!["a", "type", "text", "\\u0061", "role"]), inner), 0..2).prop_map(|fields| {
                let fields: Vec<_> = fields.into_iter().map(|(k, v)| format!("\"{k}\": {v}")).collect();
                format!("{{{}}}", fields.join(",\n"))
            }),
        ]
    })
}

/// The content of a JSON string, with escapes.
fn any_text() -> impl Strategy<Value = String> {
    vec(select(vec!["a", "é", "\\n", "\\\"", "\\\\", "\\u00e9", "\\ud83d\\ude00", "{", "]", ","]), 0..5)
        .prop_map(|pieces| pieces.concat())
}

fn any_message() -> impl Strategy<Value = (Format, String)> {
    let fillings = (vec(any_json(), 12), vec(any_text(), 12), 0..3_usize);
    (select(MESSAGES.to_vec()), fillings).prop_map(|((format, template), (values, texts, more))| {
        let pieces: Vec<&str> = template.split('@').collect();
        let template = match pieces.as_slice() {
            [start, part, end] => format!("{start}{}{end}", vec![*part; more + 1].join(",")),
            _ => template.to_owned(),
        };
        let mut values = values.iter().cycle();
        let mut texts = texts.iter().cycle();
        let fill = |symbol| match symbol {
            '~' => values.next().cloned().unwrap_or_default(),
            '\'' => texts.next().cloned().unwrap_or_default(),
            other => other.to_string(),
        };
        (format, template.chars().map(fill).collect())
    })
}

proptest! {
    #[test]
    fn every_message_comes_back_as_it_was_sent((format, sent) in any_message()) {
        value(&sent);
        let body = stored(&sent, Some(format)).map_err(|rejected| TestCaseError::fail(format!("{rejected}: {sent}")))?;
        let given = original(&body, format);
        prop_assert_eq!(given.as_deref().map(value), Some(value(&sent)), "{}", body);
        prop_assert_eq!(&read_back(&body), &Ok(body.clone()));
        prop_assert_eq!(&stored(&sent, Some(format)), &Ok(body.clone()));
        prop_assert_eq!(original(&body, format), given);
        for other in Format::ALL {
            original(&body, other).as_deref().map(value);
        }
    }

    #[test]
    fn any_object_is_taken_or_rejected(json in any_json()) {
        for sent in [json.clone(), format!(r#"{{"role":"tool","parts":{json},"content":{json}}}"#), format!(r#"{{"role":"a","content":{json},"tool_calls":{json}}}"#)] {
            if let Ok(body) = stored(&sent, None) {
                value(&format!("{{{body}}}"));
                prop_assert_eq!(&read_back(&body), &Ok(body.clone()));
            }
        }
    }
}
