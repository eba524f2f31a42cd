//! Tests the dashboard in `docker/grafana`. A real Prometheus scrapes a real cluster under load, with an
//! archive, and every query of the dashboard must return values. Also checks its form, as far as that is
//! possible without Grafana.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::golden::root;
use super::has;
use super::prometheus::Prometheus;
use support::client::{Client, message};
use support::cluster::{Cluster, Shape};
use support::postgres::Postgres;
use support::test_dir;

/// Longest wait until every query has returned something, on a busy machine.
const DATA_MAX: Duration = Duration::from_secs(300);

/// Replaces variables as Grafana does.
fn filled_in(query: &str) -> String {
    query.replace("$job", "fastpaca").replace("$instance", ".*").replace("$__rate_interval", "15s")
}

fn panels() -> Vec<Value> {
    let text = fs::read_to_string(root("docker/grafana/dashboards/fastpaca.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    dashboard["panels"].as_array().unwrap().clone()
}

/// All queries, each with the title of its panel.
fn queries() -> Vec<(String, String)> {
    let of = |panel: &Value| {
        let title = panel["title"].as_str().unwrap().to_owned();
        let targets = panel["targets"].as_array().cloned().unwrap_or_default();
        targets.into_iter().map(move |target| {
            assert_eq!(target["datasource"]["uid"], "${datasource}", "{title}");
            (title.clone(), target["expr"].as_str().unwrap().to_owned())
        })
    };
    panels().iter().flat_map(of).collect()
}

#[test]
fn panels_do_not_overlap_and_have_ids_of_their_own() {
    let mut ids = BTreeSet::new();
    let mut cells = BTreeSet::new();
    for panel in panels() {
        assert!(ids.insert(panel["id"].as_u64().unwrap()), "{panel}");
        let at = |name: &str| panel["gridPos"][name].as_u64().unwrap();
        assert!(at("x") + at("w") <= 24, "{panel}");
        for (x, y) in
            (at("x")..at("x") + at("w")).flat_map(|x| (at("y")..at("y") + at("h")).map(move |y| (x, y)))
        {
            assert!(cells.insert((x, y)), "{} covers another panel", panel["title"]);
        }
    }
    assert!(queries().len() > 50);
}

/// Causes everything that the dashboard shows, again and again.
async fn use_it(client: Client, number: usize) {
    let id = format!("chat-{number}");
    let path = format!("/v1/conversations/{id}");
    client.create(&id).await;
    for round in 0.. {
        let body = json!({"event": message("How are you?"), "idempotency_key": format!("key-{round}")});
        for _ in 0..2 {
            client.post(&format!("{path}/events"), &body).await;
        }
        client.get(&format!("{path}/window")).await;
        client.get(&format!("{path}/events?limit=3")).await;
        client.post(&format!("{path}/compact"), &json!({"replacement": [message("Short.")]})).await;
        let reply = format!("{path}/replies/{round}");
        let begun = client.put(&reply, &json!({"format": "text"})).await.json;
        let writer = begun["writer"].as_str().unwrap_or_default();
        client.post(&format!("{reply}/chunks?writer={writer}&from=0"), &json!({"chunks": ["Fine."]})).await;
        client.post(&format!("{reply}/stop"), &json!({})).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// What is wrong with the response to a query, if anything.
async fn trouble(http: &reqwest::Client, prometheus: &Prometheus, query: &str) -> Option<String> {
    let query: String = form_urlencoded::Serializer::new(String::new()).append_pair("query", query).finish();
    let response = http.get(prometheus.url(&format!("/api/v1/query?{query}"))).send().await.unwrap();
    let response: Value = serde_json::from_slice(&response.bytes().await.unwrap()).unwrap();
    assert_eq!(response["status"], "success", "{response}");
    let series = response["data"]["result"].as_array().unwrap();
    let number = |one: &Value| one["value"][1].as_str().unwrap().parse::<f64>().unwrap();
    let known = series.iter().filter(|one| number(one).is_finite()).count();
    (known == 0).then(|| response["data"].to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_query_of_the_dashboard_brings_data_from_a_cluster_under_load() {
    if !has("prometheus") {
        return;
    }
    let Some(postgres) = Postgres::start() else { return };
    let Some(mut cluster) = Cluster::prepare(Shape::of(3), 0) else { return };
    for node in 0..3 {
        cluster.set(node, "FASTPACA_POSTGRES_URL", &postgres.url());
        cluster.set(node, "FASTPACA_FLUSH_INTERVAL_MS", "200");
    }
    cluster.start_all();
    cluster.wait_ready();
    let dir = test_dir();
    let nodes: Vec<String> = cluster.addresses().all().iter().map(ToString::to_string).collect();
    let config = format!(
        "global: {{scrape_interval: 1s}}\nscrape_configs: [{{job_name: fastpaca, static_configs: [{{targets: {nodes:?}}}]}}]\n"
    );
    let prometheus = Prometheus::start(dir.path(), &config, None);
    let users: Vec<_> =
        (0..6).map(|number| tokio::spawn(use_it(cluster.client(number % 3), number))).collect();

    let http = support::client::http_client().build().unwrap();
    let deadline = Instant::now() + DATA_MAX;
    for (title, query) in queries() {
        while let Some(why) = trouble(&http, &prometheus, &filled_in(&query)).await {
            assert!(Instant::now() < deadline, "{title}: no data for {query}: {why}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    users.into_iter().for_each(|user| user.abort());
}
