//! SIGTERM: the server finishes its requests, closes streams with 1001 and exits with 0. A second signal ends
//! it immediately. Until it has ended, no other process may use its directory.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use support::client::Client;
use support::ledger::Ledger;
use support::stream::{Next, Stream};
use support::{create_conversations, small_node, test_dir, until};

/// The server's shutdown timeout in this test, and additional time for a slow machine.
const SHUTDOWN_MS: u64 = 10_000;
const MARGIN: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_finished_and_the_exit_code_is_zero() {
    let dir = test_dir();
    let node = small_node(&dir).with_env("FASTPACA_SHUTDOWN_TIMEOUT_MS", SHUTDOWN_MS.to_string());
    let mut process = node.start().unwrap();
    let client = Client::of(&process);
    let conversations = create_conversations(&client, "shutdown", 8).await;
    let mut stream = Stream::open(&process, &conversations[0], 0).await.unwrap();
    let ledger = Ledger::default();
    let writers = ledger.write(&client, &conversations, 8);
    ledger.acknowledged_more(&writers, 50).await;

    process.terminate();
    let closed = loop {
        match stream.next().await {
            Next::Frame(_) => {}
            end => break end,
        }
    };
    let status =
        process.wait_exit(Duration::from_millis(SHUTDOWN_MS) + MARGIN).expect("it ends within its bound");
    writers.ended().await;
    assert!(status.success(), "it ended with {status}; its log ends:\n{}", process.log_end());
    assert_eq!(closed, Next::Closed(1001));
    let counts = ledger.counts();
    assert_eq!(counts.unknown, 0, "an orderly end leaves no append in the dark: {counts:?}");

    let process = node.start().unwrap();
    ledger.check(&Client::of(&process)).await;
}

/// A supervisor restarts a node that has failed, but takes a death by `SIGHUP` for a clean end.
#[test]
fn a_node_logs_the_signal_that_ends_it_and_fails_unless_it_was_asked_to_stop() {
    let dir = test_dir();
    for (signal, name, code) in
        [(Signal::USR1, "SIGUSR1", 1), (Signal::HUP, "SIGHUP", 1), (Signal::TERM, "SIGTERM", 0)]
    {
        // The tests may run under `nohup`.
        let under = ["env", "--default-signal=HUP"].map(str::to_owned);
        let mut process =
            small_node(&dir).spawn_under(if cfg!(target_os = "linux") { &under } else { &[] }).unwrap();
        process.wait_ready(MARGIN).unwrap();
        process.signal(signal);
        assert_eq!(process.wait_exit(MARGIN).unwrap().code(), Some(code), "{name}");
        let lines = process.log_records();
        assert!(
            lines.iter().any(|line| line["event"] == "shutdown_started" && line["reason"] == name),
            "{lines:?}"
        );
        assert_eq!(lines.last().unwrap()["event"], "shutdown_finished");
    }
}

/// The shutdown waits for an unfinished request. The second signal does not.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_signal_ends_it_immediately() {
    let dir = test_dir();
    let node = small_node(&dir).with_env("FASTPACA_SHUTDOWN_TIMEOUT_MS", "60000");
    let mut process = node.start().unwrap();
    let mut unfinished = std::net::TcpStream::connect(process.address()).unwrap();
    let head =
        "POST /v1/conversations/held/events HTTP/1.1\r\nhost: test\r\ncontent-type: application/json\r\n";
    std::io::Write::write_all(&mut unfinished, format!("{head}content-length: 100\r\n\r\n{{").as_bytes())
        .unwrap();
    // This request counts too, so the metric is 2 when the server has begun with the other one.
    let client = Client::of(&process);
    let has_begun = async || client.metric("fastpaca_http_requests_inflight").await >= 2.0;
    until("the request has begun", has_begun).await;

    process.terminate();
    until("the shutdown has begun", async || process.log().contains("shutdown_started")).await;
    assert_eq!(
        process.wait_exit(Duration::from_millis(500)),
        None,
        "it did not wait for a request it had begun"
    );
    let begin = Instant::now();
    process.terminate();
    let status = process.wait_exit(MARGIN).expect("the second signal ends it");
    assert!(begin.elapsed() < MARGIN && !status.success(), "it ended with {status}");
}

/// It would put an outdated copy of the node's membership in place, or make the node's own write of it fail.
#[test]
fn a_second_process_changes_no_file_of_a_running_node() {
    let dir = test_dir();
    let node = small_node(&dir);
    let _running = node.start().unwrap();
    let starts = || {
        let saved = std::fs::read(node.data_dir().join("cluster.json")).unwrap();
        serde_json::from_slice::<serde_json::Value>(&saved).unwrap()["incarnation"].as_u64().unwrap()
    };
    let before = starts();

    let mut second = node.spawn().unwrap();
    assert!(!second.wait_exit(MARGIN).expect("it is rejected").success());
    assert!(second.log().contains("is in use by another process"), "{}", second.log_end());
    assert_eq!(starts(), before);
}
