//! Runs `fastpaca advise check` against real servers: one that is fine, some that are not, and one whose
//! history is in a real Prometheus.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Value, json};

use super::mock::Mock;
use super::prometheus::Prometheus;
use super::{advise_with, has};
use support::cluster::{Cluster, Shape};
use support::process::{Process, START_MAX, get};
use support::{small_node, small_settings, test_dir};

fn check(server: &Process, arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    let url = server.url("");
    advise_with(&[&["check", "--interval", "1", "--node", &url], arguments].concat(), environment)
}

#[track_caller]
fn verdict(output: &Output, code: i32) -> Value {
    let text = String::from_utf8_lossy(&output.stdout);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{text}{printed}");
    serde_json::from_str::<Value>(&text).unwrap()["verdict"].clone()
}

fn finding<'a>(verdict: &'a Value, threshold: &str) -> &'a Value {
    let found =
        verdict["findings"].as_array().unwrap().iter().find(|finding| finding["threshold"] == threshold);
    found.unwrap_or_else(|| panic!("no {threshold} in {verdict}"))
}

fn request(server: &Process, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server.address()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

/// Sends JSON and returns the status line of the response.
fn send(server: &Process, method: &str, path: &str, body: &Value) -> String {
    let body = body.to_string();
    let mut stream = request(
        server,
        &format!(
            "{method} {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        ),
    );
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.lines().next().unwrap().to_owned()
}

/// Thresholds that other programs on the machine can cross for a moment.
const MACHINE: [&str; 8] =
    ["fsync", "append_latency", "window_latency", "cpu", "host_cpu", "host_memory", "cpu_throttled", "disk"];

/// Values that an unused server does not have.
const IDLE: [&str; 4] = ["append_latency", "window_latency", "fsync", "disk_days"];

#[test]
fn a_healthy_server_needs_no_scaling() {
    let dir = test_dir();
    let server = small_node(&dir).with_env("FASTPACA_API_KEY", "sesame").start().unwrap();
    let key = [("FASTPACA_API_KEY", "sesame")];
    let output = check(&server, &["--format", "json"], &key);
    let seen = serde_json::from_slice::<Value>(&output.stdout).unwrap()["verdict"].clone();
    let unknown = seen["unknown"].as_array().unwrap();
    let is_idle = |unknown: &Value| IDLE.contains(&unknown["threshold"].as_str().unwrap());
    assert!(unknown.iter().all(|unknown| is_idle(unknown) && unknown["essential"] == false), "{seen}");
    // How busy this machine and its disk are at the moment is not the server's doing.
    let of_the_machine = |finding: &Value| MACHINE.contains(&finding["threshold"].as_str().unwrap());
    let findings = seen["findings"].as_array().unwrap();
    assert!(findings.iter().all(of_the_machine), "{seen}");
    let dimensions = seen["headroom"].as_array().unwrap();
    // Without TLS, zones and backups, the check mentions none of them.
    let all = fastpaca::advise::thresholds::THRESHOLDS.iter().filter(|row| !row.optional).count();
    assert_eq!(dimensions.len() + findings.len() + unknown.len(), all, "{seen}");
    assert_eq!(output.status.code(), Some(i32::from(!findings.is_empty())));
    assert_eq!(seen["level"], if findings.is_empty() { "fine" } else { "soon" });
    let text = String::from_utf8(check(&server, &[], &key).stdout).unwrap();
    let begin = if text.starts_with("Act soon") { "Act soon\n" } else { "No scaling needed\n" };
    assert!(text.starts_with(begin) && text.contains("Headroom"), "{text}");
    // Without the key the cluster does not respond, which is no proof that it is fine.
    let output = check(&server, &["--format", "json"], &[]);
    let blind = serde_json::from_slice::<Value>(&output.stdout).unwrap()["verdict"].clone();
    assert!(blind["unknown"].to_string().contains("groups_without_leader"), "{blind}");
    let findings = blind["findings"].as_array().unwrap();
    assert!(findings.iter().all(of_the_machine), "{blind}");
    assert_eq!(output.status.code(), Some(if findings.is_empty() { 3 } else { 1 }));
}

#[test]
fn streams_near_their_limit_are_to_be_acted_on_soon() {
    let dir = test_dir();
    let server = small_node(&dir).with_env("FASTPACA_STREAM_MAX_CONNECTIONS", "10").start().unwrap();
    assert!(send(&server, "PUT", "/v1/conversations/a", &json!({})).contains("201"));
    let open = |_| {
        let head = "GET /v1/conversations/a/stream HTTP/1.1\r\nhost: x\r\naccept: text/event-stream\r\n\r\n";
        let mut stream = request(&server, head);
        let mut first = [0; 12];
        stream.read_exact(&mut first).unwrap();
        assert_eq!(&first, b"HTTP/1.1 200");
        stream
    };
    let streams: Vec<TcpStream> = (0..9).map(open).collect();
    let seen = verdict(&check(&server, &["--format", "json"], &[]), 1);
    let streams_finding = finding(&seen, "streams");
    assert_eq!((&streams_finding["value"], &streams_finding["limit"]), (&json!(0.9), &json!(0.8)));
    assert!(streams_finding["action"].as_str().unwrap().contains("FASTPACA_STREAM_MAX_CONNECTIONS"));
    drop(streams);
}

#[test]
fn a_disk_without_space_is_to_be_acted_on_now() {
    let dir = test_dir();
    let mut first = small_node(&dir).start().unwrap();
    first.stop();
    // More than the disk has free: appends are rejected from now on, also those by which a node becomes
    // ready.
    let mut server = small_node(&dir).with_env("FASTPACA_DISK_RESERVE_BYTES", "1TiB").spawn().unwrap();
    server.wait_listening(START_MAX).unwrap();
    let deadline = Instant::now() + START_MAX;
    while !get(server.address(), "/metrics", START_MAX).unwrap().1.contains("\nfastpaca_disk_full 1\n") {
        assert!(Instant::now() < deadline, "{}", server.log_end());
        std::thread::sleep(Duration::from_millis(20));
    }
    let seen = verdict(&check(&server, &["--format", "json"], &[]), 2);
    assert_eq!(finding(&seen, "disk_full")["level"], "now");
    let text = String::from_utf8(check(&server, &[], &[]).stdout).unwrap();
    assert!(text.starts_with("Act now\n"), "{text}");
}

#[test]
fn connections_near_their_limit_are_to_be_acted_on_soon() {
    let dir = test_dir();
    let server = small_node(&dir)
        .with_env("FASTPACA_MAX_CONNECTIONS", "20")
        .with_env("FASTPACA_MAX_CONNECTIONS_PER_ADDRESS", "20")
        .start()
        .unwrap();
    let open: Vec<TcpStream> = (0..17).map(|_| TcpStream::connect(server.address()).unwrap()).collect();
    let seen = verdict(&check(&server, &["--format", "json"], &[]), 1);
    assert!(finding(&seen, "connections")["value"].as_f64().unwrap() > 0.8, "{seen}");
    drop(open);
}

#[test]
fn a_node_that_is_gone_cannot_be_judged() {
    let output = advise_with(&["check", "--node", "http://127.0.0.1:1", "--format", "json"], &[]);
    let seen = verdict(&output, 3);
    assert!(seen["unknown"][0]["why"].as_str().unwrap().contains("cannot be reached"), "{seen}");
    assert_eq!((&seen["level"], seen["unknown"].as_array().unwrap().len()), (&Value::Null, 1));
}

/// Keeps every core busy with a program of the lowest priority, until it is dropped.
struct Busy(Vec<Child>);

impl Busy {
    fn on_all_cores() -> Busy {
        let cores = std::thread::available_parallelism().unwrap().get();
        let spin =
            || Command::new("nice").args(["-n", "19", "sh", "-c", "while :; do :; done"]).spawn().unwrap();
        Busy((0..cores).map(|_| spin()).collect())
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        for child in &mut self.0 {
            child.kill().ok();
            child.wait().ok();
        }
    }
}

#[test]
fn a_machine_that_others_keep_busy_is_seen() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let _busy = Busy::on_all_cores();
    let output = check(&server, &["--format", "json"], &[]);
    let seen = serde_json::from_slice::<Value>(&output.stdout).unwrap()["verdict"].clone();
    let found = finding(&seen, "host_cpu");
    assert!(found["value"].as_f64().unwrap() > 0.85, "{found}");
    let action = found["action"].as_str().unwrap();
    assert!(action.contains("this node uses") && action.contains("other processes"), "{action}");
}

#[test]
fn without_traffic_there_is_no_latency() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let output = check(&server, &["--format", "json"], &[]);
    let seen = serde_json::from_slice::<Value>(&output.stdout).unwrap()["verdict"].clone();
    for threshold in ["append_latency", "window_latency"] {
        let unknown = seen["unknown"].as_array().unwrap().iter().find(|one| one["threshold"] == threshold);
        assert_eq!(unknown.expect(threshold)["why"], "no traffic: cannot tell");
        assert!(
            seen["headroom"].as_array().unwrap().iter().all(|room| room["threshold"] != threshold),
            "{seen}"
        );
    }
    let text = String::from_utf8(check(&server, &[], &[]).stdout).unwrap();
    assert!(text.contains("no traffic: cannot tell"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_is_named_in_one_row_with_what_to_do() {
    let Some(mut cluster) = Cluster::start(Shape::of(3)) else { return };
    let urls: Vec<String> =
        cluster.addresses().all().iter().map(|address| format!("http://{address}")).collect();
    cluster.kill(2);
    let healed = |view: &Value| {
        view["groups_without_leader"] == 0
            && view["leaders_by_group"]["256"].is_string()
            && view.to_string().contains("\"down\"")
    };
    cluster.wait_view("led by the two that are left", healed).await;
    // Name all nodes, or only one that is left.
    for named in [&urls[..], &urls[..1]] {
        let nodes = named.iter().flat_map(|url| ["--node", url.as_str()]);
        let arguments: Vec<&str> = ["check", "--interval", "1"].into_iter().chain(nodes).collect();
        let seen = verdict(&advise_with(&[&arguments[..], &["--format", "json"]].concat(), &[]), 2);
        assert_eq!(seen["level"], "now");
        let first = &seen["findings"][0];
        assert_eq!((&first["threshold"], &first["of"]), (&json!("node_down"), &json!("node-3")));
        assert!(first["action"].as_str().unwrap().contains("systemctl start fastpaca"), "{first}");
        let others =
            seen["findings"].as_array().unwrap()[1..].iter().chain(seen["unknown"].as_array().unwrap());
        for other in others {
            let threshold = other["threshold"].as_str().unwrap();
            // On a busy machine, pings between nodes are slow, and leaders may still be moving.
            let may_be = [&MACHINE[..], &IDLE, &["rtt", "leader_balance"]].concat();
            assert!(may_be.contains(&threshold), "{other}");
        }
        let text = String::from_utf8(advise_with(&arguments, &[]).stdout).unwrap();
        assert!(text.starts_with("Act now\n") && text.matches("node-3").count() >= 1, "{text}");
        assert!(text.matches("os error").count() <= 1, "{text}");
    }
}

/// Not every platform reports the values of its machine.
#[test]
fn a_node_is_judged_by_what_it_shows() {
    let mock = Mock::serving(|| {
        let metrics = "process_resident_memory_bytes 900\nfastpaca_available_memory_bytes 1000\nprocess_cpu_seconds_total 5\n\
                       fastpaca_available_cores 2\n";
        metrics.to_owned()
    });
    let url = mock.url();
    let output = advise_with(&["check", "--interval", "1", "--node", &url, "--format", "json"], &[]);
    let seen = verdict(&output, 1);
    assert_eq!(finding(&seen, "memory")["value"], 0.9);
    for threshold in ["host_cpu", "cpu_throttled"] {
        let unknown = seen["unknown"].as_array().unwrap().iter().find(|one| one["threshold"] == threshold);
        assert_eq!(unknown.unwrap()["essential"], false, "{threshold}");
    }
}

#[test]
fn a_disk_that_fills_says_when_it_is_full() {
    // It has written 100 GB in ten days, and has 50 GB left.
    let mock = Mock::serving(|| {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
        format!(
            "process_start_time_seconds {}\nfastpaca_journal_bytes_total 130000000000\nfastpaca_reclaimed_bytes_total 30000000000\n\
             fastpaca_disk_free_bytes 50000000000\nfastpaca_disk_size_bytes 400000000000\n",
            now - 10 * 86_400
        )
    });
    let url = mock.url();
    let arguments = ["check", "--interval", "1", "--node", &url];
    let seen = verdict(&advise_with(&[&arguments[..], &["--format", "json"]].concat(), &[]), 2);
    let found = finding(&seen, "disk_days");
    assert!((found["value"].as_f64().unwrap() - 5.0).abs() < 0.01, "{found}");
    let text = String::from_utf8(advise_with(&arguments, &[]).stdout).unwrap();
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(
        text.contains(
            "is 5 days, below 7 days, by what it wrote in the 10 days since its start, 10 GB a day"
        ),
        "{text}"
    );
}

/// The history of a node that used this many of its two cores.
fn history(instance: &str, cores: f64, minutes: u64) -> String {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    let labels = format!("{{instance=\"{instance}\",job=\"fastpaca\"}}");
    let times: Vec<u64> = (0..=minutes * 4).map(|step| now - minutes * 60 + step * 15).collect();
    let mut text = String::from("# TYPE process_cpu_seconds counter\n");
    for (step, time) in times.iter().enumerate() {
        text.push_str(&format!("process_cpu_seconds_total{labels} {} {time}\n", step as f64 * 15.0 * cores));
    }
    text.push_str("# TYPE fastpaca_available_cores gauge\n");
    times.iter().for_each(|time| text.push_str(&format!("fastpaca_available_cores{labels} 2 {time}\n")));
    text.push_str("# EOF\n");
    text
}

#[test]
fn prometheus_knows_what_lasts() {
    if !(has("promtool") && has("prometheus")) {
        return;
    }
    let dir = test_dir();
    let server = small_settings(support::process::Node::in_dir(dir.path())).start().unwrap();
    let instance = server.address().to_string();
    let cpu = |name: &str, cores: f64, minutes: u64| {
        let home = dir.path().join(name);
        fs::create_dir_all(&home).unwrap();
        let config = "global:\n  scrape_interval: 15s\n";
        let prometheus = Prometheus::start(&home, config, Some(&history(&instance, cores, minutes)));
        let url = prometheus.url("");
        let output = check(&server, &["--format", "json", "--prometheus", &url], &[]);
        (output.status.code(), serde_json::from_slice::<Value>(&output.stdout).unwrap()["verdict"].clone())
    };
    let (code, busy) = cpu("busy", 1.8, 20);
    assert_eq!(code, Some(2));
    let found = finding(&busy, "cpu");
    assert_eq!((&found["sustained"], &found["level"]), (&json!(true), &json!("now")));
    assert!((found["value"].as_f64().unwrap() - 0.9).abs() < 0.01, "{found}");
    // Other findings are about this machine at this moment.
    let finds_only = |verdict: &Value, allowed: &[&str]| {
        let momentary = |found: &Value| {
            found["sustained"] == false && allowed.contains(&found["threshold"].as_str().unwrap())
        };
        assert!(verdict["findings"].as_array().unwrap().iter().all(momentary), "{verdict}");
    };
    let but_cpu: Vec<&str> = MACHINE.into_iter().filter(|threshold| *threshold != "cpu").collect();
    finds_only(&cpu("calm", 0.2, 20).1, &but_cpu);
    // Two minutes of history are too few, so the values of the node itself count.
    finds_only(&cpu("short", 1.9, 2).1, &MACHINE);
}

#[test]
fn a_certificate_is_judged_by_its_expiry() {
    let key = rcgen::KeyPair::generate().unwrap();
    // From 2050 on, certificates encode their dates differently.
    for (age_days, days, list) in
        [(89, 1, Some("findings")), (1, 20_000, Some("headroom")), (6, 1, Some("findings")), (1, 6, None)]
    {
        let dir = test_dir();
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_before = (SystemTime::now() - Duration::from_secs(age_days * 86_400)).into();
        params.not_after = (SystemTime::now() + Duration::from_secs(days * 86_400)).into();
        let cert_file = dir.path().join("cert.pem").display().to_string();
        let key_file = dir.path().join("key.pem").display().to_string();
        fs::write(&cert_file, params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(&key_file, key.serialize_pem()).unwrap();
        let node =
            small_node(&dir).with_env("FASTPACA_LISTEN", "[::]:0").with_env("FASTPACA_API_KEY", "sesame");
        let node = node.with_env("FASTPACA_TLS_CERT", &cert_file).with_env("FASTPACA_TLS_KEY", &key_file);
        let mut server = node.spawn().unwrap();
        let listen = format!("[::]:{}", server.wait_listening(START_MAX).unwrap().port());

        // As in a pod, the command finds the node by its settings.
        let settings = [
            ("FASTPACA_LISTEN", listen.as_str()),
            ("FASTPACA_TLS_CERT", &cert_file),
            ("FASTPACA_TLS_KEY", &key_file),
        ];
        let output = advise_with(&["check", "--interval", "1", "--format", "json"], &settings);
        let seen = serde_json::from_slice::<Value>(&output.stdout).unwrap()["verdict"].clone();
        let Some(list) = list else {
            assert!(seen.is_object() && !seen.to_string().contains("certificate_expiry"), "{seen}");
            continue;
        };
        let row = seen[list].as_array().unwrap().iter().find(|row| row["threshold"] == "certificate_expiry");
        let days_left = row.unwrap_or_else(|| panic!("{seen}"))["value"].as_f64().unwrap();
        assert!((days_left - days as f64).abs() < 0.01, "{days_left}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_at_risk_are_reported_with_the_remedy() {
    let Some(mut cluster) = Cluster::prepare(Shape::of(3), 0) else { return };
    for (node, zone) in ["a", "a", "b"].into_iter().enumerate() {
        cluster.set(node, "FASTPACA_ZONE", zone);
    }
    cluster.start_all();
    cluster.wait_ready();
    let zones = async || cluster.client(0).get("/v1/cluster").await.json["zones"].clone();
    support::until("all zones are known", async || zones().await["cause"] == "too_few_zones").await;
    let url = format!("http://{}", cluster.addresses().all()[0]);
    let output = advise_with(&["check", "--interval", "1", "--format", "json", "--url", &url], &[]);
    let seen = serde_json::from_slice::<Value>(&output.stdout).unwrap()["verdict"].clone();
    let risk = finding(&seen, "zone_risk");
    assert_eq!((&risk["value"], &risk["level"]), (&json!(257.0), &json!("soon")));
    assert_eq!(risk["action"], zones().await["advice"].as_str().unwrap().trim_end_matches('.'));
}
