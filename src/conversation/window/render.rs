//! Edits message bodies for a window. Nothing else in the conversation core parses a stored body.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::value::RawValue;

use crate::codec::CodecError;
use crate::messages::part::marker_text;
use crate::window::PartEdit;

const INVALID: CodecError = CodecError::Invalid("message body");

#[derive(serde::Deserialize)]
struct Body<'a> {
    #[serde(borrow)]
    role: Option<&'a RawValue>,
    #[serde(borrow)]
    parts: &'a RawValue,
}

/// Applies `edits` to the parts of a message, one edit for each part. Everything that is kept stays byte for
/// byte.
///
/// - A call under [`PartEdit::Marker`] becomes `{"type":"text","text":"[tool call: NAME]"}`.
/// - A result under [`PartEdit::Text`] becomes a text with the result in it. `calls` has the message body and
///   the position of its call, one for each such result.
///
/// If only such texts are left, the role becomes `user`: no provider accepts a `tool` message without a call.
pub fn render_edited(body: &[u8], edits: &[PartEdit], calls: &[(Bytes, u32)]) -> Result<Bytes, CodecError> {
    let object = object(body)?;
    let Body { role, parts } = serde_json::from_str::<Body<'_>>(&object).map_err(|_| INVALID)?;
    let listed: Vec<&RawValue> = serde_json::from_str(parts.get()).map_err(|_| INVALID)?;
    if listed.len() != edits.len() {
        return Err(CodecError::Invalid("number of parts"));
    }
    let mut calls = calls.iter();
    let mut shown = String::with_capacity(parts.get().len());
    for (part, edit) in listed.iter().zip(edits) {
        let text = match edit {
            PartEdit::Drop => continue,
            PartEdit::Keep => None,
            PartEdit::Marker => Some(marker_text(part.get()).map_err(|_| INVALID)?),
            PartEdit::Text => {
                let (call, index) = calls.next().ok_or(CodecError::Invalid("number of calls"))?;
                let call = part_at(call, *index)?;
                Some(result_text(part.get(), call.as_deref())?)
            }
        };
        shown.push(if shown.is_empty() { '[' } else { ',' });
        match text {
            None => shown.push_str(part.get()),
            Some(text) => shown.push_str(&serde_json::json!({"type": "text", "text": text}).to_string()),
        }
    }
    shown.push_str(if shown.is_empty() { "[]" } else { "]" });
    let is_text = edits.contains(&PartEdit::Text)
        && edits.iter().all(|edit| matches!(edit, PartEdit::Text | PartEdit::Drop));
    let role = role.filter(|_| is_text).map(|role| (role, r#""user""#));
    Ok(spliced(&object, [Some((parts, shown.as_str())), role]))
}

/// The fields of the object `text`, with some values replaced.
fn spliced(text: &str, mut replaced: [Option<(&RawValue, &str)>; 2]) -> Bytes {
    let start = |value: &RawValue| value.get().as_ptr().addr() - text.as_ptr().addr();
    replaced.sort_by_key(|replaced| replaced.map(|(value, _)| start(value)));
    let mut out = String::with_capacity(text.len());
    let mut kept = 1;
    for (value, with) in replaced.into_iter().flatten() {
        out.push_str(&text[kept..start(value)]);
        out.push_str(with);
        kept = start(value) + value.get().len();
    }
    out.push_str(&text[kept..text.len() - 1]);
    Bytes::from(out)
}

fn object(body: &[u8]) -> Result<String, CodecError> {
    let object = [b"{".as_slice(), body, b"}"].concat();
    String::from_utf8(object).map_err(|_| INVALID)
}

/// The part at `index` of a stored message. `None` if there is none.
fn part_at(body: &[u8], index: u32) -> Result<Option<String>, CodecError> {
    let object = object(body)?;
    let parts = serde_json::from_str::<Body<'_>>(&object).map_err(|_| INVALID)?.parts;
    let listed: Vec<&RawValue> = serde_json::from_str(parts.get()).map_err(|_| INVALID)?;
    Ok(listed.get(index as usize).map(|part| part.get().to_owned()))
}

/// Fields in which providers put the result of a tool.
const OUTCOMES: [&str; 7] = ["content", "payload", "output", "result", "response", "errorText", "text"];

/// A tool result as text. The tool's name is taken from its call.
fn result_text(part: &str, call: Option<&str>) -> Result<String, CodecError> {
    type Fields<'a> = BTreeMap<Cow<'a, str>, &'a RawValue>;
    let fields = |json| serde_json::from_str::<Fields<'_>>(json).map_err(|_| INVALID);
    let marker = match call {
        Some(call) => marker_text(call).map_err(|_| INVALID)?,
        None => "[tool call]".to_owned(),
    };
    let mut held = fields(part)?;
    // Some providers wrap the result in an object that is named like the type.
    let kind: Option<String> = held.get("type").and_then(|kind| serde_json::from_str(kind.get()).ok());
    if let Some(inner) = kind.and_then(|kind| held.get(kind.as_str()).copied())
        && inner.get().starts_with('{')
    {
        held = fields(inner.get())?;
    }
    let outcome = OUTCOMES.iter().find_map(|key| held.get(*key)).map(|outcome| outcome.get());
    let text = outcome.map(|json| serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()));
    let label = marker.replacen("[tool call", "[result of the tool call", 1);
    Ok(text.map_or(label.clone(), |text: String| format!("{label} {text}")))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn kept_parts_stay_byte_for_byte() {
        let body = r#""metadata":{"parts": [1,2]}, "parts" : [ {"type":"text", "n":1.50} , {"type":"tool_use","name":"é\n"},{"type":"x"} ] ,"role":"user""#;
        let edits = [PartEdit::Keep, PartEdit::Marker, PartEdit::Drop];
        let rendered = render_edited(body.as_bytes(), &edits, &[]).unwrap();
        let expected = r#""metadata":{"parts": [1,2]}, "parts" : [{"type":"text", "n":1.50},{"type":"text","text":"[tool call: é\n]"}] ,"role":"user""#;
        assert_eq!(rendered, expected.as_bytes());
        let dropped = render_edited(body.as_bytes(), &[PartEdit::Drop; 3], &[]).unwrap();
        assert_eq!(dropped, r#""metadata":{"parts": [1,2]}, "parts" : [] ,"role":"user""#.as_bytes());
    }

    #[test]
    fn a_result_without_its_call_becomes_text() {
        let call = Bytes::from_static(
            br#""role":"assistant","parts":[{"type":"text"},{"type":"tool_use","id":"x","name":"run"}]"#,
        );
        for (part, text) in [
            (r#"{"type":"tool_result","tool_use_id":"x","content":"3 \"fail\""}"#, r#"3 \"fail\""#),
            (
                r#"{"type":"toolResult","toolResult":{"content":[{"json":{"n":1.50}}]}}"#,
                r#"[{\"json\":{\"n\":1.50}}]"#,
            ),
            (r#"{"type":"text","text":"3 fail"}"#, "3 fail"),
        ] {
            let body = format!(r#""role":"tool","tool_call_id":"x","parts":[{part}]"#);
            let calls = [(call.clone(), 1)];
            let rendered = render_edited(body.as_bytes(), &[PartEdit::Text], &calls).unwrap();
            let parts = format!(r#"[{{"type":"text","text":"[result of the tool call: run] {text}"}}]"#);
            let expected = format!(r#""role":"user","tool_call_id":"x","parts":{parts}"#);
            assert_eq!(std::str::from_utf8(&rendered).unwrap(), expected);
        }
    }

    #[test]
    fn edits_must_fit_the_parts() {
        let body = br#""role":"user","parts":[{"type":"text"}],"metadata":{}"#;
        assert_eq!(render_edited(body, &[], &[]), Err(CodecError::Invalid("number of parts")));
        assert_eq!(render_edited(br#""role":"user""#, &[], &[]), Err(INVALID));
        assert_eq!(render_edited(br#""parts":3"#, &[], &[]), Err(INVALID));
        assert_eq!(render_edited(b"\xff", &[], &[]), Err(INVALID));
    }

    proptest! {
        #[test]
        fn any_bytes_are_rendered_or_rejected(body in proptest::collection::vec(any::<u8>(), 0..80)) {
            let _ = render_edited(&body, &[PartEdit::Marker], &[]);
        }
    }
}
