//! Checks responses against the OpenAPI document: they have only fields that their schema names, and all that
//! it requires. The [`Client`] does that for every success that it receives.

use std::sync::OnceLock;

use reqwest::Method;
use serde_json::Value;
use support::client::Response;

use crate::harness::Client;

/// All servers of a test run have the same document.
static DOCUMENT: OnceLock<Value> = OnceLock::new();

/// These have whatever fields their writer gave them.
const OPEN_SCHEMAS: [&str; 2] = ["Error", "Part"];

pub(crate) async fn check_response(client: &Client, method: &Method, path: &str, response: &Response) {
    if !response.is_success() || !response.json.is_object() {
        return;
    }
    if DOCUMENT.get().is_none() {
        let fetched = Response::of(client.raw(Method::GET, "/openapi.json")).await;
        // Not every credential may read it.
        if !fetched.is_success() {
            return;
        }
        DOCUMENT.get_or_init(|| fetched.json);
    }
    let document = DOCUMENT.get().unwrap();
    let segments = Vec::from_iter(path.split('?').next().unwrap().split('/'));
    let fits = |template: &&String| {
        template.split('/').count() == segments.len()
            && template.split('/').zip(&segments).all(|(part, it)| part == *it || part.starts_with('{'))
    };
    let paths = document["paths"].as_object().unwrap();
    let Some(template) = paths.keys().filter(fits).min_by_key(|it| it.matches('{').count()) else { return };
    let documented =
        &paths[template][method.as_str().to_lowercase()]["responses"][response.status.to_string()];
    assert!(documented.is_object(), "{method} {template} responds with {}, undocumented", response.status);
    let schema = &documented["content"]["application/json"]["schema"];
    if let Err(fault) = check(document, schema, &response.json) {
        panic!("{method} {path} differs from /openapi.json: {fault}");
    }
}

pub(crate) fn check(document: &Value, schema: &Value, value: &Value) -> Result<(), String> {
    if let Some(name) = schema["$ref"].as_str().and_then(|reference| reference.rsplit('/').next()) {
        let checked = check(document, &document["components"]["schemas"][name], value);
        let is_allowed = |fault: &String| OPEN_SCHEMAS.contains(&name) && fault.ends_with("undocumented");
        return checked
            .or_else(|fault| if is_allowed(&fault) { Ok(()) } else { Err(format!("{name}: {fault}")) });
    }
    if let Some(choices) = schema["oneOf"].as_array().or(schema["anyOf"].as_array()) {
        let faults = Vec::from_iter(choices.iter().filter_map(|choice| check(document, choice, value).err()));
        return if faults.len() < choices.len() { Ok(()) } else { Err(faults.join(", and ")) };
    }
    if let Some(items) = value.as_array() {
        return items.iter().try_for_each(|item| check(document, &schema["items"], item));
    }
    let (Some(fields), Some(found)) = (schema["properties"].as_object(), value.as_object()) else {
        return Ok(());
    };
    let mut required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    if let Some(name) = required.find(|name| !found.contains_key(*name)) {
        return Err(format!("`{name}` is missing"));
    }
    found.iter().try_for_each(|(name, value)| match fields.get(name) {
        Some(schema) => check(document, schema, value),
        None if schema["additionalProperties"] == true => Ok(()),
        None => Err(format!("`{name}` is undocumented")),
    })
}
