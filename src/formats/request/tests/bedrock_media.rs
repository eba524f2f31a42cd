//! Where each model on Bedrock accepts images and files next to tool results.

use serde_json::{Value, json};

use super::models::for_model;
use super::rare::{bodies, said, user_message};
use super::{messages, shown, written};
use crate::Format::Bedrock;
use crate::providers::rules;

const CLAUDE: &str = "us.anthropic.claude-sonnet-4-6";
const PROFILE: &str = "arn:aws:bedrock:us-east-1:1:application-inference-profile/a1";

fn file(format: &str) -> Value {
    match format {
        "png" => json!({"image": {"format": format, "source": {"bytes": "iVBORw0KGgoAAAAN"}}}),
        "pdf" => json!({"document": {"format": format, "name": "a", "source": {"bytes": "JVBERi0xLjQK"}}}),
        _ => json!({"document": {"format": format, "name": "a", "source": {"bytes": "YSxiCjEsMgo="}}}),
    }
}

fn call() -> Value {
    said("assistant", json!([{"toolUse": {"toolUseId": "t", "name": "see", "input": {}}}]))
}

fn result(content: &Value) -> Value {
    said("user", json!([{"toolResult": {"toolUseId": "t", "content": [content]}}]))
}

/// The blocks of each message after the call. Those inside a result are in parentheses.
fn layout(after_call: &[Value], model: &str) -> String {
    let bodies = bodies(&[&[user_message(), call()], after_call].concat());
    let request = written(&shown(&bodies), for_model(Bedrock, model), false).unwrap();
    assert_eq!(rules::broken(Bedrock, &request), [""; 0], "{request:#}");
    Vec::from_iter(messages(&request)[2..].iter().map(blocks)).join(" | ")
}

fn blocks(holder: &Value) -> String {
    let name = |block: &Value| match block.get("toolResult") {
        Some(result) => format!("({})", blocks(result)),
        None => block.as_object().unwrap().keys().cloned().collect(),
    };
    Vec::from_iter(holder["content"].as_array().unwrap().iter().map(name)).join(" ")
}

#[test]
fn media_leave_a_result_if_the_model_rejects_them_there() {
    for (model, image, pdf) in [
        ("", "(image)", "(document)"),
        (CLAUDE, "(image)", "(document)"),
        (PROFILE, "(image)", "(document)"),
        ("sonnet", "(image)", "(document)"),
        ("opus-4.6", "(image)", "(document)"),
        ("us.meta.llama4-scout-17b-instruct-v1:0", "(image)", "(document)"),
        ("us.amazon.nova-pro-v1:0", "(image)", "(text) text document"),
        ("us.mistral.pixtral-large-2502-v1:0", "(text) | text | text image", "(document)"),
        ("global.openai.gpt-5.6-sol", "(text) text image", "(text) text document"),
        ("moonshotai.kimi-k2.5", "(text) text image", "(text) text document"),
        ("xai.grok-4.6", "(text) text image", "(text) text document"),
    ] {
        assert_eq!(["png", "pdf"].map(|it| layout(&[result(&file(it))], model)), [image, pdf], "{model}");
    }
    assert_eq!(layout(&[result(&file("csv"))], "us.amazon.nova-pro-v1:0"), "(document)");
}

#[test]
fn claude_gets_no_document_but_a_pdf_beside_a_result() {
    let attached = |format| said("user", json!([{"text": "Use this."}, file(format)]));
    let found = result(&json!({"text": "Nothing."}));
    for model in [CLAUDE, PROFILE, ""] {
        for (sent, expected) in [
            (vec![attached("csv")], "(text) | text | text document"),
            (vec![found.clone(), attached("docx")], "(text) | text | text document"),
            (vec![found.clone(), user_message(), attached("csv")], "(text) text | text | text document"),
            (vec![attached("csv"), attached("txt")], "(text) | text | text document text document"),
            (vec![found.clone(), attached("pdf")], "(text) text document"),
            (vec![found.clone(), attached("png")], "(text) text image"),
        ] {
            assert_eq!(layout(&sent, model), expected, "{model}");
        }
    }
}
