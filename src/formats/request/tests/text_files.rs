//! A file that a request contains as text counts as that text, however its type is stated.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proptest::sample::select;

use super::letters::bodies_of;
use super::*;
use crate::reduce::without_binary_media;
use crate::tokens::Estimator;

const TYPES: [&str; 10] = [
    "",
    "application/octet-stream",
    "text/plain",
    "text/markdown; charset=utf-8",
    "application/json;charset=UTF-8",
    "application/xml",
    "application/vnd.ms-excel",
    "application/pdf",
    "application/zip",
    "file",
];
const NAMES: [&str; 8] = ["", "notes", "notes.md", "A.TXT", "a.b.csv", "a.json", "a.html", "a.bin"];
const LINES: [&str; 5] = [
    "## The meeting\n",
    "The team agreed to move the task to week 12.\n",
    "let total = prices.iter().sum();\n",
    "Größe und Stückzahl stehen noch nicht fest.\n",
    "这个星期的订单还没有发货。\n",
];
/// Ends every file, so a request with this word contains the file's text.
const END: &str = "Zanzibar";

/// The same file in the shape of each SDK. A type may be in a field, in a URL, or in both.
fn parts(text: &str, in_field: &str, in_url: &str, name: &str) -> [Value; 9] {
    let data = STANDARD.encode(text);
    let url = format!("data:{in_url};base64,{data}");
    let source = json!({"type": "base64", "media_type": in_field, "data": data});
    [
        json!({"type": "file", "mediaType": in_field, "filename": name, "url": url}),
        json!({"type": "file", "url": url, "title": "Notes", "filename": name, "mediaType": in_field}),
        json!({"type": "file", "mediaType": in_field, "filename": name, "data": data}),
        json!({"type": "file", "mediaType": in_field, "data": {"type": "text", "text": text}}),
        json!({"type": "file", "mediaType": in_field, "url": format!("data:{in_url},{text}")}),
        json!({"type": "file", "file": {"filename": name, "file_data": url}}),
        json!({"type": "input_file", "filename": name, "file_data": data}),
        json!({"type": "document", "title": name, "source": source}),
        json!({"type": "inlineData", "inlineData": {"mimeType": in_field, "displayName": name, "data": data}}),
    ]
}

fn message_with(part: &Value) -> Vec<String> {
    bodies_of(&[json!({"role": "user", "parts": [part]}).to_string()])
}

fn count(body: &str) -> u32 {
    Estimator::parse("gpt-4o").unwrap().measure_stored(body).unwrap().total
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 4, ..ProptestConfig::default() })]

    #[test]
    fn a_file_that_is_sent_as_text_counts_about_as_much_as_its_text(
        lines in vec(select(&LINES[..]), 700..800),
        in_field in select(&TYPES[..]),
        in_url in select(&TYPES[..]),
        name in select(&NAMES[..]),
        format in select(Format::ALL.to_vec()),
    ) {
        let text = lines.concat() + END;
        let of_text = count(&message_with(&json!({"type": "text", "text": text}))[0]);
        for part in parts(&text, in_field, in_url, name) {
            let bodies = message_with(&part);
            if written(&shown(&bodies), format, false).unwrap().to_string().contains(END) {
                let of_file = count(&bodies[0]);
                let is_near = of_file.abs_diff(of_text) < of_text / 4;
                prop_assert!(is_near, "{of_file} for {of_text}: {:.200}", part.to_string());
            }
        }
    }
}

#[test]
fn markdown_from_windows_is_sent_counted_and_summarised_as_text() {
    let text = LINES.concat().repeat(20) + END;
    let file = |in_field, in_url| message_with(&parts(&text, in_field, in_url, "notes.md")[0]);
    let (untyped, typed) = (file("", "application/octet-stream"), file("text/markdown", "text/markdown"));
    assert!(made(&shown(&untyped), Format::Anthropic, false).unwrap().to_string().contains(END));
    assert_eq!(count(&untyped[0]), count(&typed[0]));
    assert_eq!(without_binary_media(&untyped[0]), None);
}

#[test]
fn a_text_file_counts_as_text_in_the_results_of_bedrock_and_gemini() {
    let data = STANDARD.encode("word".repeat(1_000));
    let document = json!({"document": {"format": "md", "name": "a", "source": {"bytes": data}}});
    let inline = json!({"inlineData": {"mimeType": "text/plain", "data": data}});
    for result in [
        json!({"type": "toolResult", "toolResult": {"toolUseId": "a", "content": [document]}}),
        json!({"type": "functionResponse", "functionResponse": {"name": "read", "parts": [inline]}}),
    ] {
        assert!((1_000..1_030).contains(&count(&message_with(&result)[0])), "{result}");
    }
}

#[test]
fn the_name_of_a_stored_file_does_not_change_its_count() {
    let id = "file-6F2ksmvXxt4VdoqmHRw6kL0123456789";
    let file = |name: &str| message_with(&json!({"type": "input_file", "file_id": id, "filename": name}));
    assert_eq!(count(&file("a.txt")[0]), count(&file("a.pdf")[0]));
}
