//! Writes JSON schemas as models are shown them. The JSON parser has limited the depth of the recursion.

use std::fmt::Write;

use serde_json::Value;

/// A function as OpenAI declares it.
pub(super) fn typescript_function(name: &str, description: &str, parameters: &Value) -> String {
    let mut out = String::new();
    comment(&mut out, description);
    _ = write!(out, "type {name} = (");
    if parameters["properties"].as_object().is_some_and(|properties| !properties.is_empty()) {
        out.push_str("_: ");
        typescript(&mut out, parameters);
    }
    out + ") => any;\n\n"
}

fn comment(out: &mut String, text: &str) {
    text.lines().for_each(|line| _ = writeln!(out, "// {line}"));
}

fn typescript(out: &mut String, schema: &Value) {
    if let Some(properties) = schema["properties"].as_object() {
        out.push_str("{\n");
        for (name, property) in properties {
            comment(out, property["description"].as_str().unwrap_or_default());
            _ = write!(out, "{name}: ");
            typescript(out, property);
            out.push_str(",\n");
        }
        out.push('}');
    } else if let Some(kind) = schema["type"].as_str().filter(|kind| *kind != "array") {
        out.push_str(kind);
    } else {
        _ = write!(out, "{schema}");
    }
}
