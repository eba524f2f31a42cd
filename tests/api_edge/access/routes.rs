//! Every route with every kind of credential.

use std::collections::BTreeSet;

use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use support::client::Response;
use support::jwt;

use super::{ROOT, address, after, claims, secret, token};
use crate::harness::Client;

const ANYBODY: &str = "anybody";
const KEYS: &str = "reader writer acme other operator backup";
const READERS: &str = "reader writer acme";
const WRITERS: &str = "writer acme";
const TOKENS: &str = "text all prefix stop reader-stop";
const STREAMS: &str = "in-url in-subprotocol";

/// Who may call each route other than the API key, which may call all. `{id}` is `acme/u1/chat`.
const ROWS: &[(&str, &[&str])] = &[
    ("GET /", &[ANYBODY]),
    ("GET /health/live", &[ANYBODY]),
    ("GET /health/ready", &[ANYBODY]),
    ("GET /console", &[ANYBODY]),
    ("GET /metrics", &["operator"]),
    ("GET /openapi.json", &[KEYS]),
    ("GET /v1/cluster", &["operator backup"]),
    ("POST /v1/cluster/drain", &["operator"]),
    ("POST /v1/cluster/undrain", &["operator"]),
    ("POST /v1/cluster/demote", &["operator"]),
    ("POST /v1/cluster/undemote", &["operator"]),
    ("DELETE /v1/cluster/nodes/{name}", &["operator"]),
    ("GET /v1/erasures/{erasure}", &[READERS, "other"]),
    ("GET /v1/conversations", &[READERS, "other backup prefix"]),
    ("GET /v1/conversations/{id}", &[READERS, TOKENS]),
    ("PUT /v1/conversations/{id}", &[WRITERS]),
    ("DELETE /v1/conversations/{id}", &[WRITERS]),
    ("PATCH /v1/conversations/{id}/metadata", &[WRITERS]),
    ("GET /v1/conversations/{id}/events", &[READERS, TOKENS, "share"]),
    ("POST /v1/conversations/{id}/events", &[WRITERS]),
    ("GET /v1/conversations/{id}/events/{seq}", &[READERS, TOKENS, "share"]),
    ("GET /v1/conversations/{id}/events/{seq}/files/{file}", &[READERS, TOKENS, "share"]),
    ("GET /v1/conversations/{id}/events/{seq}/sent", &[READERS, "all"]),
    ("PATCH /v1/conversations/{id}/events/{seq}/metadata", &[WRITERS]),
    ("PUT /v1/conversations/{id}/events/{seq}", &[WRITERS]),
    ("DELETE /v1/conversations/{id}/events/{seq}", &[WRITERS]),
    ("GET /v1/conversations/{id}/checkpoints", &[READERS]),
    ("POST /v1/conversations/{id}/checkpoints", &[WRITERS]),
    ("GET /v1/conversations/{id}/tail", &[READERS, TOKENS, "share"]),
    ("GET /v1/conversations/{id}/window", &[READERS, "all"]),
    ("POST /v1/conversations/{id}/window", &[READERS, "all"]),
    ("PUT /v1/conversations/{id}/retention", &[WRITERS]),
    ("DELETE /v1/conversations/{id}/retention", &[WRITERS]),
    ("POST /v1/conversations/{id}/overflow", &[WRITERS]),
    ("POST /v1/conversations/{id}/recovery", &[WRITERS]),
    ("GET /v1/conversations/{id}/recall", &[READERS, "all"]),
    ("GET /v1/conversations/{id}/others", &[READERS]),
    ("POST /v1/conversations/{id}/others/expand", &[READERS]),
    ("GET /v1/conversations/{id}/compaction", &[READERS, "all"]),
    ("POST /v1/conversations/{id}/compaction", &[READERS, "all"]),
    ("POST /v1/conversations/{id}/compact", &[WRITERS]),
    ("POST /v1/conversations/{id}/rewind", &[WRITERS]),
    ("POST /v1/conversations/{id}/switch", &[WRITERS]),
    ("POST /v1/conversations/{id}/sync", &[WRITERS]),
    ("GET /v1/conversations/{id}/transcript", &[READERS]),
    ("GET /v1/conversations/{id}/fingerprint", &[READERS]),
    ("GET /v1/conversations/{id}/edits", &[READERS]),
    ("POST /v1/conversations/{id}/edits", &[WRITERS]),
    ("GET /v1/conversations/{id}/stream", &[READERS, TOKENS, STREAMS]),
    ("GET /v1/conversations/{id}/queue", &[READERS, TOKENS]),
    ("POST /v1/conversations/{id}/queue/take", &[WRITERS]),
    ("DELETE /v1/conversations/{id}/queue/{queued}", &[WRITERS]),
    ("GET /v1/conversations/{id}/replies", &[READERS, TOKENS]),
    ("PUT /v1/conversations/{id}/replies/{reply}", &[WRITERS]),
    ("GET /v1/conversations/{id}/replies/{reply}", &[READERS, TOKENS]),
    ("POST /v1/conversations/{id}/replies/{reply}/chunks", &[WRITERS]),
    ("POST /v1/conversations/{id}/replies/{reply}/end", &[WRITERS]),
    ("POST /v1/conversations/{id}/replies/{reply}/stop", &[WRITERS, "stop"]),
    ("POST /v1/conversations/{id}/replies/current/stop", &[WRITERS, "stop"]),
    ("GET /v1/conversations/{id}/replies/{reply}/stream", &[READERS, TOKENS, STREAMS]),
    ("GET /internal/digests", &["backup"]),
    ("GET /internal/versions", &["backup"]),
    ("GET /internal/history", &["backup"]),
    ("GET /internal/conversations", &["backup"]),
    ("GET /internal/erasures", &["backup"]),
    ("GET /internal/inventory", &["backup"]),
    ("GET /internal/ids/{id}", &[WRITERS]),
    ("POST /internal/restore", &[]),
    ("POST /internal/scrub", &["operator"]),
    ("GET /internal/lost", &["backup"]),
    ("POST /internal/repair", &[]),
    ("POST /internal/give-up", &[]),
    ("POST /internal/archive-absent", &[]),
    ("POST /internal/hold-upgrade", &["operator"]),
    ("POST /internal/finish-upgrade", &["operator"]),
];

/// Callers that the node knows. Where they are not admitted, they get `403`.
const KNOWN: &str = "reader writer acme other operator backup text all prefix stop reader-stop \
                     share for-another-id of-operator";
/// Where these are not admitted, they get `401`.
const UNKNOWN: &str = "nobody wrong expired signed-by-api-key in-url in-subprotocol key-in-url \
                       key-in-subprotocol cookie two";

/// Spellings of `acme/u1/chat`.
const IDS: [&str; 3] = ["acme%2Fu1%2Fchat", "acme%2fu1%2fchat", "%61cme%2F%751%2Fch%61t"];
/// Ids that resemble it, and are outside the prefix `acme/`.
const LOOKALIKES: [&str; 6] = [
    "acme",
    "acme%252Fu1%252Fchat",
    "acmes%2Fu1%2Fchat",
    "ACME%2Fu1%2Fchat",
    "%2Facme%2Fu1%2Fchat",
    "other%2F..%2Facme%2Fu1%2Fchat",
];

/// A route as [`ROWS`] names it.
fn row_of(route: &str) -> String {
    if route.starts_with("GET /console/") { "GET /console".into() } else { route.into() }
}

/// A request that changes nothing even if it is admitted: what it names does not exist, or its body is
/// invalid.
fn request(client: &Client, route: &str, id: &str, caller: &str) -> RequestBuilder {
    let (method, path) = route.split_once(' ').unwrap();
    let parts = path.split('/').map(|part| match part {
        "{id}" => id,
        _ if part.starts_with('{') => "1",
        _ => part,
    });
    let path = parts.collect::<Vec<_>>().join("/");
    let to = |query: &str| {
        let request = client.raw(method.parse::<Method>().unwrap(), &format!("{path}{query}"));
        if method == "GET" { request } else { request.header("content-type", "application/json").body("{") }
    };
    let offering = |text: String| to("").header("sec-websocket-protocol", format!("fastpaca, bearer.{text}"));
    let of_chat = |key: &str, mut more: Value| {
        more["conversation"] = "acme/u1/chat".into();
        token(key, more)
    };
    let plain = || of_chat("acme", json!({}));
    let bearer = match caller {
        "nobody" => return to(""),
        "in-url" => return to(&format!("?token={}", plain())),
        "in-subprotocol" => return offering(plain()),
        "key-in-url" => return to(&format!("?token={}", secret("acme"))),
        "key-in-subprotocol" => return offering(ROOT.into()),
        "cookie" => return to("").header("cookie", format!("token={}", plain())),
        "two" => return to(&format!("?token={}", plain())).bearer_auth(ROOT),
        "root" => ROOT.into(),
        "text" => plain(),
        "all" => of_chat("acme", json!({"see": "all"})),
        "stop" => of_chat("acme", json!({"stop": true})),
        "share" => {
            of_chat("acme", json!({"aud": "fastpaca-share", "at_version": 1, "see": "all", "stop": true}))
        }
        "reader-stop" => of_chat("reader", json!({"stop": true})),
        "of-operator" => of_chat("operator", json!({"see": "all"})),
        "expired" => of_chat("acme", json!({"exp": after(-11.0)})),
        "prefix" => token("acme", json!({"prefix": "acme/u1/"})),
        "for-another-id" => token("acme", json!({"conversation": "acme/u1/cha", "see": "all", "stop": true})),
        "signed-by-api-key" => {
            jwt::sign(&json!({"alg": "HS256", "kid": "acme"}), &claims(json!({"prefix": "acme/"})), ROOT)
        }
        key => secret(key),
    };
    to("").bearer_auth(bearer)
}

#[test]
fn every_route_has_a_row() {
    let served: BTreeSet<String> = fastpaca::api::route_names().iter().map(|route| row_of(route)).collect();
    assert_eq!(served, ROWS.iter().map(|(route, _)| (*route).to_owned()).collect());
}

#[tokio::test]
async fn every_route_admits_the_callers_of_its_row_and_no_others() {
    let client = Client::new(address());
    for (number, route) in fastpaca::api::route_names().iter().enumerate() {
        let (_, row) = ROWS.iter().find(|(name, _)| *name == row_of(route)).expect(route);
        let admitted: Vec<&str> = row.iter().flat_map(|callers| callers.split(' ')).chain(["root"]).collect();
        let callers = KNOWN.split(' ').chain(["root"]).map(|caller| (caller, 403));
        let callers = callers.chain(UNKNOWN.split(' ').map(|caller| (caller, 401)));
        for (turn, (caller, rejection)) in callers.enumerate() {
            let id = IDS[(number + turn) % IDS.len()];
            let Response { status, text, .. } = Response::of(request(&client, route, id, caller)).await;
            let rejected = Some(status).filter(|status| matches!(status, 401 | 403 | 429 | 500));
            let is_admitted = admitted.contains(&caller) || admitted.contains(&ANYBODY);
            assert_eq!(rejected, (!is_admitted).then_some(rejection), "{route} of {id} by {caller}: {text}");
        }
    }
}

#[tokio::test]
async fn no_route_takes_a_similar_id_for_one_within_the_prefix() {
    let client = Client::new(address());
    for route in fastpaca::api::route_names().iter().filter(|route| route.contains("{id}")) {
        for (id, caller) in LOOKALIKES.iter().flat_map(|id| [(id, "acme"), (id, "prefix")]) {
            let response = Response::of(request(&client, route, id, caller)).await;
            assert_eq!(response.json["error"], "forbidden", "{route} of {id} by {caller}: {}", response.text);
        }
    }
}
