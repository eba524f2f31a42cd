//! Keys, health, metrics, the API document, the cluster, and the rate limit.

use std::sync::Arc;
use std::time::Duration;

use fastpaca::api::App;
use fastpaca::config::{Config, Secret};
use fastpaca::metrics::Metrics;
use fastpaca::shards::Shards;
use fastpaca::store::Failure;
use fastpaca::tokens::Estimator;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::faults::{can_change_boot, under_mounts};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::documented;
use crate::harness::{Client, TestServer, fresh};

#[tokio::test]
async fn everything_but_health_needs_a_key() {
    let server = TestServer::start(|config| {
        config.api_keys = vec![Secret::new("old"), Secret::new("new")];
        config.metrics_public = false;
    });
    let client = Client::new(server.address);
    for path in ["/v1/conversations/a", "/v1/cluster", "/openapi.json", "/metrics", "/nowhere"] {
        let rejected = Response::of(client.raw(Method::GET, path)).await;
        rejected.fails(401, "unauthorized");
        assert_eq!(rejected.header("www-authenticate"), "Bearer");
    }
    let wrong = client.clone().with_key("older");
    wrong.put("a", json!({})).await.fails(401, "unauthorized");
    for path in ["/health/live", "/health/ready"] {
        Response::of(client.raw(Method::GET, path)).await.expect(200);
    }
    for key in ["old", "new"] {
        let client = client.clone().with_key(key);
        client.create(&fresh("keyed")).await;
        Response::of(client.raw(Method::GET, "/metrics")).await.expect(200);
    }
}

#[tokio::test]
async fn metrics_are_public_by_default() {
    let server = TestServer::start(|config| config.api_keys = vec![Secret::new("k")]);
    let client = Client::new(server.address);
    Response::of(client.raw(Method::GET, "/metrics")).await.expect(200);
}

#[tokio::test]
async fn health_and_the_cluster_are_described() {
    let server = TestServer::start(|_| {});
    let client = Client::new(server.address);
    let get = async |path: &str| Response::of(client.raw(Method::GET, path)).await;
    assert_eq!(get("/health/live").await.expect(200).json, json!({"status": "ok"}));
    assert_eq!(get("/health/ready").await.expect(200).json, json!({"status": "ok"}));
    let cluster = get("/v1/cluster").await.expect(200).json;
    assert_eq!(cluster["cluster_id"].as_str().map(str::len), Some(32));
    assert_eq!(
        (&cluster["groups"], &cluster["groups_without_leader"], &cluster["moving"]),
        (&json!(256), &json!(0), &json!(0))
    );
    assert_eq!(cluster["leaders_by_group"]["17"], "test");
    let node = &cluster["nodes"][0];
    assert_eq!(
        (&node["name"], &node["state"], &node["link"]),
        (&json!("test"), &json!("active"), &json!("up"))
    );
    assert_eq!(node["address"], json!(server.address));
    assert_eq!((&node["groups"], &node["leaders"], &node["lag"]), (&json!(256), &json!(256), &json!(0)));
    assert_eq!(cluster["nodes"].as_array().map(Vec::len), Some(1));
}

#[tokio::test]
async fn a_node_alone_is_drained_by_rejecting_writes() {
    let server = TestServer::start(|_| {});
    let client = Client::new(server.address);
    let get = async |path: &str| Response::of(client.raw(Method::GET, path)).await;
    let post = async |path: &str| Response::of(client.raw(Method::POST, path)).await;
    client.create("a").await;
    for path in ["/v1/cluster/drain", "/v1/cluster/drain?name=test"] {
        assert_eq!(post(path).await.expect(200).json["nodes"][0]["state"], "draining");
    }
    let unready = get("/health/ready").await.expect(503).json;
    assert_eq!(unready["status"], "draining");
    assert!(unready["reason"].is_string());
    let rejected = client.post("a", json!({"event": {"role": "user", "content": "x"}})).await;
    rejected.fails(503, "draining");
    assert_eq!(rejected.header("retry-after"), "1");
    client.get("a").await.expect(200);
    let undrain = client.raw(Method::POST, "/v1/cluster/undrain").json(&json!({"name": "test"}));
    assert_eq!(Response::of(undrain).await.expect(200).json["nodes"][0]["state"], "active");
    client.say("a", "x", 1).await;
    get("/health/ready").await.expect(200);
}

#[tokio::test]
async fn changes_of_the_cluster_are_rejected_with_reasons() {
    let client = Client::shared();
    let ask = async |method: Method, path: &str| Response::of(client.raw(method, path)).await;
    let last = ask(Method::DELETE, "/v1/cluster/nodes/test").await.fails(409, "conflict");
    assert!(last.contains("last active node"), "{last}");
    let unknown = ask(Method::DELETE, "/v1/cluster/nodes/other").await.fails(404, "not_found");
    assert!(unknown.contains("`other`"), "{unknown}");
    let not_utf8 = ask(Method::DELETE, "/v1/cluster/nodes/%ff").await.fails(400, "invalid_request");
    assert_eq!(not_utf8, "name must be UTF-8 once percent-decoded");
    for path in ["/v1/cluster/drain", "/v1/cluster/undrain"] {
        ask(Method::POST, &format!("{path}?name=other")).await.fails(404, "not_found");
        ask(Method::POST, &format!("{path}?trace=1&name=other")).await.fails(404, "not_found");
        for wrong in ["name=other&name=other", "name=%ff"] {
            ask(Method::POST, &format!("{path}?{wrong}")).await.fails(400, "invalid_request");
        }
        let body = async |body: &'static str| Response::of(client.raw(Method::POST, path).body(body)).await;
        body(r#"{"name": "other"}"#).await.fails(404, "not_found");
        body(r#"{"name": "other", "more": [1]}"#).await.fails(404, "not_found");
        for (wrong, message) in [
            (r#"{"name": 1}"#, "name must be a string"),
            (r#"{"name": {"name": "other"}}"#, "name must be a string"),
            (r#"["other"]"#, "The body must be an object"),
            (
                r#"{"name": "a", "name": "b"}"#,
                "The body is not accepted: duplicate field `name` at line 1 column 20",
            ),
        ] {
            assert_eq!(body(wrong).await.fails(400, "invalid_request"), message);
        }
        body(r#"{"name": "#).await.fails(400, "invalid_json");
    }
}

#[tokio::test]
async fn digests_tell_states_apart() {
    let server = TestServer::start(|config| config.api_keys = vec![Secret::new("k")]);
    let client = Client::new(server.address);
    Response::of(client.raw(Method::GET, "/internal/digests")).await.fails(401, "unauthorized");
    let client = client.with_key("k");
    let digests = async || {
        let response = Response::of(client.raw(Method::GET, "/internal/digests")).await.expect(200);
        response.json["groups"].as_object().unwrap().clone()
    };
    let empty = digests().await;
    // The group of conversation `a`.
    let mine = "230";
    assert_eq!((empty.len(), empty[mine]["digest"].as_str().map(str::len)), (257, Some(32)));
    client.create("a").await;
    client.say_all("a", (0..300).map(|n| n.to_string())).await;
    let full = digests().await;
    assert!(full[mine]["applied"].as_u64() > empty[mine]["applied"].as_u64());
    assert_ne!(full[mine]["digest"], empty[mine]["digest"]);
    let others = |all: &serde_json::Map<String, Value>| {
        // The node itself writes to the group of the cluster state, 256.
        let of_clients = all.iter().filter(|(group, _)| *group != mine && *group != "256");
        of_clients.map(|(_, digest)| digest.clone()).collect::<Vec<_>>()
    };
    assert_eq!(others(&full), others(&empty));
    let again = digests().await;
    assert_eq!((others(&again), &again[mine]), (others(&full), &full[mine]));
}

#[tokio::test]
async fn metrics_count_what_was_done() {
    let server = TestServer::start(|_| {});
    let client = Client::new(server.address);
    client.create("a").await;
    client.say_all("a", (0..3).map(|n| n.to_string())).await;
    client.get("a/window").await.expect(200);
    client.get("absent").await.expect(404);
    let response = Response::of(client.raw(Method::GET, "/metrics")).await.expect(200);
    assert!(response.header("content-type").starts_with("text/plain; version=0.0.4"));
    for line in [
        "fastpaca_append_latency_ms_count 1",
        "fastpaca_window_latency_ms_count 1",
        "fastpaca_snapshot_token_count_count 1",
        "fastpaca_appended_events_total 3",
        "fastpaca_http_requests_total{status=\"4xx\"} 1",
        "fastpaca_compaction_requests_total 0",
        "fastpaca_raft_pending_flush_messages 0",
        "fastpaca_http_requests_inflight 1",
        "fastpaca_streams 0",
    ] {
        assert!(response.text.lines().any(|found| found == line), "{line} is not in\n{}", response.text);
    }
    assert!(!response.text.contains("\"a\""), "no id is a label");
}

/// macOS has neither, so its server lacks some of the same values.
#[tokio::test]
async fn a_node_works_without_proc_and_sys() {
    if !can_change_boot() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let hidden = under_mounts("mount -t tmpfs none /proc && mount -t tmpfs none /sys");
    let node = support::small_node(&dir).with_program(hidden);
    let mut server = node.start().unwrap();
    let client = support::client::Client::of(&server);
    client.create("kept").await;
    client.append("kept", "Hello").await.expect(201);
    assert!(client.metric("process_cpu_seconds_total").await > 0.0);
    assert_eq!(client.metric("fastpaca_host_cores").await, 0.0);
    server.kill();

    let server = node.start().unwrap();
    assert_eq!(support::client::Client::of(&server).log("kept").await.len(), 1);
}

#[tokio::test]
async fn the_rate_is_limited() {
    let server = TestServer::start(|config| {
        config.rate_limit_per_second = 1;
        config.rate_limit_burst = 5;
    });
    let client = Client::new(server.address);
    let mut limited = 0;
    let began = std::time::Instant::now();
    for _ in 0..20 {
        let response = client.get("absent").await;
        if response.status == 429 {
            response.fails(429, "rate_limited");
            assert_eq!(response.header("retry-after"), "1");
            limited += 1;
        }
    }
    let refilled = began.elapsed().as_secs() + 1;
    assert!((15_u64.saturating_sub(refilled)..=15).contains(&limited), "{limited}");
    for path in ["/health/live", "/metrics", "/v1/cluster"] {
        for _ in 0..20 {
            assert_eq!(client.raw(Method::GET, path).send().await.unwrap().status(), 200, "{path}");
        }
    }
}

/// Calls every operation of the document, and every path with the methods that it does not list.
#[tokio::test]
async fn the_document_and_the_routes_agree() {
    let client = Client::shared();
    let document = Response::of(client.raw(Method::GET, "/openapi.json")).await.expect(200).json;
    assert!(document["openapi"].as_str().unwrap().starts_with("3."));
    let methods = [Method::GET, Method::PUT, Method::POST, Method::PATCH, Method::DELETE];
    let paths = document["paths"].as_object().unwrap();
    assert!(paths.len() >= 20);
    for (template, item) in paths {
        let path = template.replace("{id}", "documented").replace("{name}", "absent");
        for method in &methods {
            // Other tests use the same server, so no existing node may be drained.
            let of_nobody = if path.ends_with("drain") { "?name=absent" } else { "" };
            let response = Response::of(client.raw(method.clone(), &format!("{path}{of_nobody}"))).await;
            let is_documented = item.get(method.as_str().to_lowercase()).is_some();
            assert_eq!(response.status != 405, is_documented, "{method} {path}: {}", response.text);
            if is_documented {
                let responses = item[method.as_str().to_lowercase()]["responses"].as_object().unwrap();
                let status = response.status.to_string();
                assert!(
                    responses.contains_key(&status),
                    "{method} {path} responds with {status}, undocumented"
                );
            }
        }
    }
}

/// Responses have only fields that their schema names, and all that it requires.
#[tokio::test]
async fn responses_have_the_documented_shape() {
    let client = Client::shared();
    let document = Response::of(client.raw(Method::GET, "/openapi.json")).await.expect(200).json;
    let client = Client::shared();
    let id = fresh("shaped");
    client.create(&id).await;
    client.say(&id, "a", 1).await;
    let one = "/v1/conversations/{id}";
    for path in ["", "/tail", "/events", "/window"] {
        let schema = &document["paths"][format!("{one}{path}")]["get"]["responses"]["200"];
        let schema = schema["content"]["application/json"]["schema"]["$ref"].as_str().unwrap();
        let response = client.get(&format!("{id}{path}")).await.expect(200).json;
        check_shape(&document, schema, &response);
    }
    let event = client.get(&format!("{}/1", client.log(&id))).await.expect(200).json;
    check_shape(&document, "#/components/schemas/Message", &event);
    let listing = Response::of(client.raw(Method::GET, "/v1/conversations?limit=3")).await.json;
    check_shape(&document, "#/components/schemas/ConversationList", &listing);
    let cluster = Response::of(client.raw(Method::GET, "/v1/cluster")).await.expect(200).json;
    check_shape(&document, "#/components/schemas/Cluster", &cluster);
    let error = client.get("absent").await.json;
    check_shape(&document, "#/components/schemas/Error", &error);
    let id = fresh("shaped");
    client.create(&id).await;
    let erasing = client.request(Method::DELETE, &format!("{id}?erase=true"));
    let erasing = Response::of(erasing).await.expect(202).json;
    check_shape(&document, "#/components/schemas/Erasing", &erasing);
    let path = format!("/v1/erasures/{}", erasing["erasure"]);
    let erasure = Response::of(client.raw(Method::GET, &path)).await.expect(200).json;
    check_shape(&document, "#/components/schemas/Erasure", &erasure);
}

/// What the generators for Ruby and PHP need, beyond a valid document.
#[tokio::test]
async fn the_document_suits_the_generators_for_ruby_and_php() {
    let response = Response::of(Client::shared().raw(Method::GET, "/openapi.json")).await.expect(200);
    // Both read an escape above ASCII in a pattern as a byte.
    let mut escapes = response.text.split(r"\\x").skip(1);
    assert!(escapes.all(|escape| escape.starts_with(|digit| ('0'..='7').contains(&digit))));
    // Both drop the fields that a schema does not declare.
    for name in ["Message", "QueuedMessage"] {
        let fields = &response.json["components"]["schemas"][name]["properties"];
        assert!(fields["message"].is_object());
        // A message's own field of this name can have any type.
        assert_eq!(fields["message"].get("type"), None);
        // Ruby cannot read a list that refers to a schema without fields.
        assert_eq!(fields["parts"]["items"]["type"], "object");
    }
}

fn check_shape(document: &Value, reference: &str, value: &Value) {
    assert_eq!(documented::check(document, &json!({"$ref": reference}), value), Ok(()));
}

#[tokio::test]
async fn a_node_that_is_about_to_stop_asks_clients_to_leave() {
    let config = Config::for_test("/nonexistent");
    let estimator = Estimator::new(&config.token_estimator).unwrap();
    let shards = Shards::new(Failure::default(), Duration::from_secs(1), estimator);
    let app = App::new(shards.clone(), estimator, Arc::new(config), Metrics::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/health/live", listener.local_addr().unwrap());
    let stop = CancellationToken::new();
    let serving = tokio::spawn(fastpaca::api::serve(listener, app, stop.clone()));
    let client = support::client::http_client().build().unwrap();
    let asked_to_close = async || {
        let response = client.get(&url).send().await.unwrap();
        response.headers().get("connection").map(|value| value.to_str().unwrap().to_owned())
    };
    assert_eq!(asked_to_close().await, None);
    shards.leave();
    assert_eq!(asked_to_close().await.as_deref(), Some("close"));
    stop.cancel();
    serving.await.unwrap();
}
