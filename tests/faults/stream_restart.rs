//! A websocket client reads a stream while the server is killed and restarted. It must miss nothing and get
//! nothing twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use support::client::Client;
use support::process::{Node, Process};
use support::stream::{Next, Received, Stream};
use support::{cycles, small_node, test_dir};
use tokio::sync::watch;

const ID: &str = "streamed";

/// Reads until the event `last_seq` has arrived. Connects again after each restart of the server.
async fn read_until(mut servers: watch::Receiver<Option<Arc<Process>>>, last_seq: u64) -> Received {
    let mut received = Received::default();
    loop {
        let server = servers.wait_for(Option::is_some).await.unwrap().clone().unwrap();
        let Ok(mut stream) = Stream::open(&server, ID, received.cursor).await else {
            tokio::time::sleep(Duration::from_millis(10)).await;
            continue;
        };
        drop(server);
        while let Next::Frame(frame) = stream.next().await {
            received.take(&frame).unwrap();
            if received.events.last().is_some_and(|(seq, _)| *seq == last_seq) {
                return received;
            }
        }
    }
}

/// Appends a message with an idempotency key, and retries until it is acknowledged. Returns its seq.
async fn append_until_acknowledged(servers: &watch::Sender<Option<Arc<Process>>>, number: u64) -> u64 {
    let body = serde_json::json!({"event": support::client::message(&text(number)), "idempotency_key": format!("{number}")});
    loop {
        let server = servers.subscribe().wait_for(Option::is_some).await.unwrap().clone().unwrap();
        let client = Client::of(&server);
        drop(server);
        let path = format!("/v1/conversations/{ID}/events");
        match client.request(reqwest::Method::POST, &path, Some(&body)).await {
            Ok(response) if matches!(response.status, 200 | 201) => {
                return response.json["seq"].as_u64().unwrap();
            }
            _ => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

fn text(number: u64) -> String {
    format!("streamed {number}")
}

/// Stops the server gracefully or kills it, then starts it again.
fn restart(node: &Node, servers: &watch::Sender<Option<Arc<Process>>>, orderly: bool) {
    let server = servers.send_replace(None).unwrap();
    let mut server = wait_for_sole_owner(server);
    if orderly {
        server.stop();
    } else {
        server.kill();
    }
    servers.send_replace(Some(Arc::new(node.start().unwrap())));
}

fn wait_for_sole_owner(mut server: Arc<Process>) -> Process {
    loop {
        match Arc::try_unwrap(server) {
            Ok(process) => return process,
            Err(shared) => server = shared,
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_event_once_in_order_across_restarts() {
    let dir = test_dir();
    let node = small_node(&dir);
    let process = node.start().unwrap();
    Client::of(&process).create(ID).await;
    let (servers, _) = watch::channel(Some(Arc::new(process)));
    // The first half is written before the client reads, so the stream first replays events and then
    // continues with new ones.
    let mut sent = BTreeMap::new();
    for number in 0..100 {
        sent.insert(append_until_acknowledged(&servers, number).await, text(number));
    }
    let restarts = cycles(3);
    let total = 100 + 60 * restarts;
    let reading = tokio::spawn(read_until(servers.subscribe(), total));
    let writing = {
        let servers = servers.clone();
        tokio::spawn(async move {
            let mut sent = BTreeMap::new();
            for number in 100..total {
                sent.insert(append_until_acknowledged(&servers, number).await, text(number));
            }
            sent
        })
    };
    for round in 0..restarts {
        tokio::time::sleep(Duration::from_millis(150)).await; // Time for some writes and reads.
        restart(&node, &servers, round % 2 == 1);
    }
    sent.extend(writing.await.unwrap());
    let received = reading.await.unwrap();
    assert_eq!(received.events, sent.into_iter().collect::<Vec<_>>());
}
