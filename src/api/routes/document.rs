//! The API document (`GET /openapi.json`), made from the table of routes. Each operation is described next to
//! its handler, and a test calls every operation that the document names.

use std::sync::LazyLock;

use axum::response::Response;
use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use utoipa::openapi::path::{HttpMethod, Paths};
use utoipa::openapi::schema::Components;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Info, OpenApi};

use crate::api::access::Right;
use crate::api::extract::AcceptsJson;
use crate::api::openapi::{Operation, describe};
use crate::api::routes;
use crate::api::wire::response;

/// The name of the security scheme.
const SECURITY: &str = "api_key";

static JSON: LazyLock<Bytes> = LazyLock::new(|| {
    let mut json = serde_json::to_value(document()).unwrap_or_default();
    open(&mut json);
    name_constants(&mut json["components"]["schemas"]);
    Bytes::from(json.to_string())
});

pub(super) async fn read(_: AcceptsJson) -> Response {
    response::respond(StatusCode::OK, JSON.clone())
}

pub(super) fn read_doc() -> Operation {
    describe("openapi", "This document").any_json(200, "OpenAPI.").fails(&[])
}

/// Sets `additionalProperties` on every object schema. Otherwise generated clients drop or reject fields that
/// the schema does not name: the clients' own fields, and those of later releases.
fn open(json: &mut Value) {
    match json {
        Value::Object(fields) => {
            // An empty schema is replaced too: it means the same as `true`, but generators turn it into a
            // pointer.
            let says_nothing = fields.get("additionalProperties").is_none_or(|more| more == &json!({}));
            if fields.get("type").is_some_and(is_object) && says_nothing {
                fields.insert("additionalProperties".into(), true.into());
            }
            fields.values_mut().for_each(open);
        }
        Value::Array(items) => items.iter_mut().for_each(open),
        _ => {}
    }
}

/// Names the values of each enum after it. Go's generator declares all of them as constants of one package,
/// so a value that two enums share would not compile.
fn name_constants(schemas: &mut Value) {
    for (name, schema) in schemas.as_object_mut().into_iter().flatten() {
        let Some(values) = schema.get("enum").and_then(Value::as_array) else { continue };
        let names =
            values.iter().filter_map(Value::as_str).map(|it| format!("{name}_{}", it.replace('-', "_")));
        schema["x-enum-varnames"] = names.collect();
    }
}

/// Whether the `type` of a schema admits objects.
fn is_object(kind: &Value) -> bool {
    kind == "object" || kind.as_array().is_some_and(|kinds| kinds.iter().any(|kind| kind == "object"))
}

fn document() -> OpenApi {
    let mut paths = Paths::new();
    let mut components = Components::new();
    for route in routes::api() {
        let Some(doc) = route.doc else { continue };
        let Operation { spec: mut operation, schemas } = doc();
        components.schemas.extend(schemas);
        if !matches!(route.right, Right::Public | Right::Metrics) {
            operation.security = Some(vec![SecurityRequirement::new::<_, [&str; 0], &str>(SECURITY, [])]);
        }
        let method = match route.method {
            Method::PUT => HttpMethod::Put,
            Method::POST => HttpMethod::Post,
            Method::PATCH => HttpMethod::Patch,
            Method::DELETE => HttpMethod::Delete,
            _ => HttpMethod::Get,
        };
        paths.add_path_operation(route.path(), vec![method], operation);
    }
    let bearer = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).build();
    components.add_security_scheme(SECURITY, SecurityScheme::Http(bearer));
    let mut document = OpenApi::new(Info::new("Fastpaca", env!("CARGO_PKG_VERSION")), paths);
    document.info.description =
        Some("A replicated conversation log: append, window, compact, replay, stream.".into());
    document.components = Some(components);
    document
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::api::wire::media_type::{NDJSON, prefers};
    use crate::formats::Format;

    fn json() -> Value {
        serde_json::from_slice(&JSON).expect("JSON")
    }

    /// Shows every object in a text.
    fn visit(json: &Value, look: &mut impl FnMut(&serde_json::Map<String, Value>)) {
        match json {
            Value::Object(fields) => {
                look(fields);
                fields.values().for_each(|value| visit(value, look));
            }
            Value::Array(items) => items.iter().for_each(|item| visit(item, look)),
            _ => {}
        }
    }

    /// Generators do worse with other schemas: they drop fields, take a number for a shorter one or do not
    /// compile it, and guess one of several alternatives.
    #[test]
    fn schemas_are_of_the_kind_that_generated_clients_keep_whole() {
        let mut objects = 0;
        let mut integers = 0;
        visit(&json(), &mut |schema| {
            let kind = schema.get("type").map(|kinds| kinds.get(0).unwrap_or(kinds));
            let is = |wanted: &str| kind.is_some_and(|kind| kind == wanted);
            if is("object") {
                objects += 1;
                assert!(schema.contains_key("additionalProperties"), "{schema:?}");
            }
            if is("integer") {
                integers += 1;
                let range = match schema.get("format").and_then(Value::as_str) {
                    Some("int32") => i32::MAX.into(),
                    Some("int64") => i64::MAX,
                    other => panic!("{other:?} of {schema:?}"),
                };
                for bound in ["minimum", "maximum"].into_iter().filter_map(|name| schema.get(name)) {
                    assert!(bound.as_i64().is_some_and(|bound| bound <= range), "{schema:?}");
                }
            }
            assert!(!schema.contains_key("anyOf"), "{schema:?}");
            assert!(
                !schema.contains_key("default"),
                "clients would send it, and change what was set: {schema:?}"
            );
        });
        assert!(objects > 30 && integers > 30, "{objects} objects, {integers} integers");
    }

    /// Go's generator declares the values of all enums as constants of one package.
    #[test]
    fn the_constants_of_enums_are_unique() {
        let json = json();
        let mut constants = BTreeSet::new();
        for schema in json["components"]["schemas"].as_object().expect("schemas").values() {
            let values = schema["enum"].as_array().map_or(0, Vec::len);
            for name in (0..values).map(|at| schema["x-enum-varnames"][at].as_str().expect("a name")) {
                assert!(constants.insert(name.to_uppercase()), "{name}");
            }
        }
        assert!(constants.len() > 15, "{constants:?}");
    }

    /// Java's generated client accepts all types of an operation, in the document's order.
    #[test]
    fn a_client_that_accepts_every_type_of_an_operation_gets_json() {
        let json = json();
        let content = &json["paths"]["/v1/conversations/{id}/events"]["get"]["responses"]["200"]["content"];
        let types = Vec::from_iter(content.as_object().expect("types").keys().cloned()).join(", ");
        let headers = http::HeaderMap::from_iter([(http::header::ACCEPT, types.parse().expect("a header"))]);
        assert!(types.contains(NDJSON) && !prefers(&headers, NDJSON), "{types}");
    }

    #[test]
    fn no_parameter_has_a_placeholder_in_its_name() {
        visit(&json()["paths"], &mut |parameter| {
            let name = parameter.get("name").and_then(Value::as_str).unwrap_or_default();
            assert!(!name.contains("KEY"), "a generated client would send {name} literally");
        });
    }

    #[test]
    fn every_field_of_a_request_has_a_description() {
        let json = json();
        let mut schemas = Vec::new();
        visit(&json["paths"], &mut |operation| schemas.extend(operation.get("requestBody").cloned()));
        let mut fields = 0;
        while let Some(schema) = schemas.pop() {
            visit(&schema, &mut |part| {
                let target =
                    part.get("$ref").and_then(|path| json.pointer(path.as_str()?.strip_prefix('#')?));
                schemas.extend(target.cloned());
            });
            for (name, field) in schema["properties"].as_object().into_iter().flatten() {
                // An optional reference has its description one level down.
                let mut is_described = false;
                visit(field, &mut |part| is_described |= part.contains_key("description"));
                assert!(is_described, "{name} has no description in {schema}");
                fields += 1;
            }
        }
        assert!(fields > 100, "{fields} fields");
    }

    /// A schema and a parameter list the formats by hand.
    #[test]
    fn every_list_of_formats_is_complete() {
        let formats = json!(Format::ALL.map(Format::name));
        let mut lists = 0;
        visit(&json(), &mut |schema| {
            if let Some(list) = schema.get("enum").filter(|list| list[0] == formats[0]) {
                assert_eq!(list, &formats);
                lists += 1;
            }
        });
        assert!(lists > 1, "{lists} lists");
    }

    /// Every `$ref` names a component that exists, and every component is referred to.
    #[test]
    fn references_hold_together() {
        fn collect(value: &Value, found: &mut BTreeSet<String>) {
            match value {
                Value::Object(fields) => fields.iter().for_each(|(key, value)| match (key.as_str(), value) {
                    ("$ref", Value::String(target)) => {
                        let name = target.strip_prefix("#/components/schemas/").expect("a schema");
                        found.insert(name.to_owned());
                    }
                    _ => collect(value, found),
                }),
                Value::Array(items) => items.iter().for_each(|item| collect(item, found)),
                _ => {}
            }
        }
        let json = json();
        let mut referred = BTreeSet::new();
        collect(&json, &mut referred);
        let defined: BTreeSet<String> =
            json["components"]["schemas"].as_object().expect("schemas").keys().cloned().collect();
        assert_eq!(referred, defined);
    }

    #[test]
    fn every_route_is_in_the_document_and_operation_ids_are_unique() {
        let json = json();
        let mut documented = BTreeSet::new();
        let mut ids = BTreeSet::new();
        for (path, item) in json["paths"].as_object().expect("paths") {
            for (method, operation) in item.as_object().expect("operations") {
                documented.insert(format!("{} {path}", method.to_uppercase()));
                assert!(
                    ids.insert(operation["operationId"].as_str().expect("an id").to_owned()),
                    "{operation}"
                );
            }
        }
        let is_for_clients = |route: &routes::Route| !route.path().starts_with("/internal/");
        let registered = routes::api().filter(is_for_clients);
        let registered = registered.map(|route| format!("{} {}", route.method, route.path()));
        assert_eq!(documented, registered.collect::<BTreeSet<_>>());
    }
}
