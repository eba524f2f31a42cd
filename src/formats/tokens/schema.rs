//! Writes JSON schemas as models are shown them. The JSON parser has limited the depth of the recursion.

use std::fmt::Write;
use std::slice;

use serde::Serialize;
use serde_json::Value;
use serde_json::ser::{PrettyFormatter, Serializer};

use super::framing::Syntax;

/// References are replaced by their targets up to this depth, and until the text is this many times as long
/// as the schema. Otherwise a small schema could take exponential time.
const EXPANSION_MAX: usize = 4;
const REFERENCE_BYTES_MAX: usize = 256;

/// A function as OpenAI declares it.
pub(super) fn typescript(name: &str, description: &str, parameters: &Value) -> String {
    let bytes_max = EXPANSION_MAX * parameters.to_string().len();
    let mut writer = TypeScript { out: String::new(), root: parameters, references: Vec::new(), bytes_max };
    writer.comment(description);
    _ = write!(writer.out, "type {name} = (");
    let start = writer.out.len();
    writer.out.push_str("_: ");
    writer.described(parameters);
    if matches!(&writer.out[start..], "_: object" | "_: any") {
        writer.out.truncate(start);
    }
    writer.out + ") => any"
}

struct TypeScript<'a> {
    out: String,
    root: &'a Value,
    /// The `$ref`s that are currently being expanded.
    references: Vec<&'a str>,
    bytes_max: usize,
}

impl<'a> TypeScript<'a> {
    fn comment(&mut self, text: &str) {
        text.lines().for_each(|line| _ = writeln!(self.out, "// {line}"));
    }

    fn described(&mut self, schema: &'a Value) {
        self.comment(text(schema, "description"));
        self.schema(schema);
    }

    /// Writes a schema. Keywords can be combined, so every keyword is written: an omitted one could hide any
    /// amount of text from the count. The name of the type is written only if there is nothing else.
    fn schema(&mut self, schema: &'a Value) {
        let list = |key: &str| schema[key].as_array().filter(|list| !list.is_empty());
        let start = self.out.len();
        if let Some(reference) = schema["$ref"].as_str() {
            self.reference(reference);
        }
        if let Some(values) = list("enum").map(Vec::as_slice).or(schema.get("const").map(slice::from_ref)) {
            self.union(values, |this, value| _ = write!(this.out, "{value}"));
        }
        for schemas in ["anyOf", "oneOf", "allOf", "prefixItems", "items"].into_iter().filter_map(list) {
            self.union(schemas, Self::described);
        }
        let patterns = schema["patternProperties"].as_object().into_iter().flatten();
        let named = properties(schema).chain(patterns).map(|(name, property)| (name.as_str(), property));
        let others = schema.get("additionalProperties").filter(|others| others.is_object());
        let mut members = named.chain(others.map(|others| ("[key: string]", others))).peekable();
        if members.peek().is_some() {
            self.out.push_str("{\n");
            members.for_each(|(name, property)| self.property(name, property));
            self.out.push('}');
        }
        if let Some(items) = schema.get("items").filter(|items| items.is_object()) {
            self.described(items);
            self.out.push_str("[]");
        }
        if self.out.len() > start {
            return;
        }
        match list("type") {
            Some(types) => self.union(types, |this, name| this.out.push_str(name.as_str().unwrap_or("any"))),
            None => self.out.push_str(schema["type"].as_str().unwrap_or("any")),
        }
    }

    /// The `?` of an optional property is left out: it is one token with the colon.
    fn property(&mut self, name: &str, schema: &'a Value) {
        self.comment(text(schema, "title"));
        self.comment(text(schema, "description"));
        _ = write!(self.out, "{name}: ");
        self.schema(schema);
        _ = match schema.get("default") {
            Some(default) => writeln!(self.out, ", // default: {default}"),
            None => writeln!(self.out, ","),
        };
    }

    fn union(&mut self, members: &'a [Value], write: fn(&mut Self, &'a Value)) {
        for (index, member) in members.iter().enumerate() {
            self.out.push_str(if index > 0 { " | " } else { "" });
            write(self, member);
        }
    }

    fn reference(&mut self, reference: &'a str) {
        let may_expand = self.references.len() < EXPANSION_MAX
            && self.out.len() < self.bytes_max
            && reference.len() <= REFERENCE_BYTES_MAX
            && !self.references.contains(&reference);
        match reference.strip_prefix('#').filter(|_| may_expand).and_then(|path| self.root.pointer(path)) {
            Some(target) => {
                self.references.push(reference);
                self.described(target);
                self.references.pop();
            }
            None => self.out.push_str(reference),
        }
    }
}

/// JSON with a space after each colon and comma, as Claude is shown it.
pub(super) fn spaced(value: &Value) -> String {
    let mut lines = Vec::new();
    _ = value.serialize(&mut Serializer::with_formatter(&mut lines, PrettyFormatter::with_indent(b"")));
    // Line breaks within strings are escaped, so these are all the formatter's.
    String::from_utf8_lossy(&lines).replace(",\n", ", ").replace('\n', "")
}

/// What a schema costs with Gemini: its names and strings, by `count`, and the syntax around them.
pub(super) fn gemini(schema: &Value, syntax: &Syntax, count: &dyn Fn(&str) -> u64) -> u64 {
    let nested = |value: &Value| gemini(value, syntax, count);
    let inner = |value: &Value| nested(value) + properties(value).next().map_or(0, |_| syntax.object);
    let field = |(key, value): (&String, &Value)| match (key.as_str(), value) {
        ("properties" | "$defs", Value::Object(named)) => {
            named.iter().map(|(name, value)| syntax.property + count(name) + inner(value)).sum()
        }
        ("description", _) if value != "" => syntax.description + nested(value),
        ("items", _) => syntax.description + inner(value),
        _ => nested(value),
    };
    match schema {
        Value::String(text) => count(text),
        Value::Array(items) => items.iter().map(nested).sum(),
        Value::Object(fields) => fields.iter().map(field).sum(),
        _ => 0,
    }
}

fn properties(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    schema["properties"].as_object().into_iter().flatten()
}

pub(super) fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object[key].as_str().unwrap_or_default()
}
