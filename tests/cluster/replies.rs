//! Replies in a cluster: what the random clients of the fault runs (`replier`) do not reach.

use crate::ONE_AT_A_TIME;
use crate::erased::{erase, erasure_becomes, found};
use crate::run::group_of;
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Client, Response, text_of};
use support::cluster::{Cluster, Shape};
use support::messages::{calling, user};
use support::{until, word};

/// One more than a group has replicas.
const NODES: usize = 4;

async fn ask(client: &Client, method: Method, path: &str, body: Value) -> Response {
    let path = format!("/v1/conversations/{path}");
    let body = Some(&body).filter(|body| !body.is_null());
    client.ask_until(method, &path, body, |response| response.status < 500).await
}

/// Begins the reply `r` in a new conversation, and writes its first chunk. Returns the writer.
async fn begin(client: &Client, id: &str, idle_seconds: u64, chunk: &str) -> String {
    ask(client, Method::PUT, id, json!({})).await;
    let begin = json!({"format": "text", "idle_seconds": idle_seconds, "take_over": true});
    let begun = ask(client, Method::PUT, &format!("{id}/replies/r"), begin).await;
    let writer = begun.json["writer"].as_str().unwrap_or_else(|| panic!("{begun:?}")).to_owned();
    write(client, id, &writer, 0, chunk).await;
    writer
}

async fn write(client: &Client, id: &str, writer: &str, from: u64, chunk: &str) {
    let path = format!("{id}/replies/r/chunks?writer={writer}&from={from}");
    ask(client, Method::POST, &path, json!({"chunks": [chunk]})).await.expect(200);
}

async fn stream(client: &Client, id: &str) -> Result<String, u16> {
    let bytes = client.bytes(&format!("/v1/conversations/{id}/replies/r/stream"), "text/event-stream").await;
    bytes.map(|bytes| String::from_utf8(bytes).unwrap())
}

/// A node is away while replies are written, erased and redacted, and while the others wipe their files and
/// purge their logs. So open replies go through images, and reach that node in a snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn open_replies_survive_wipes_and_snapshots_and_erased_chunks_are_in_no_file() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::prepare(Shape::of(NODES), 0).expect("loopback needs nothing special");
    (0..NODES).for_each(|node| cluster.set(node, "FASTPACA_ERASE_WITHIN_MS", "1000"));
    cluster.start_all();
    cluster.wait_ready();
    let away = cluster.leader_of(group_of("silent")).await.expect("the group has a leader");
    let client = cluster.client((away + 1) % NODES);
    client.create("kept").await;
    // These share the group of the one that is erased, so that the wipe purges their log.
    let group = group_of("silent");
    let ids: Vec<String> =
        (0..).map(|n| format!("c{n}")).filter(|id| group_of(id) == group).take(3).collect();
    let [open, erased, redacted] = &ids[..] else { unreachable!() };
    let words = [word(), word()];
    begin(&client, erased, 600, &words[0]).await;
    begin(&client, redacted, 600, &words[1]).await;
    ask(&client, Method::POST, &format!("{redacted}/replies/r/stop"), Value::Null).await.expect(200);
    let writer = begin(&client, open, 600, "before ").await;
    begin(&client, "silent", 5, "last words").await;
    assert_eq!(found(&cluster, away, &words), words, "the test must find what it looks for");

    cluster.kill(away);
    write(&client, open, &writer, 1, "away ").await;
    let numbers = [
        erase(&client, &format!("/v1/conversations/{erased}?erase=true")).await,
        erase(&client, &format!("/v1/conversations/{redacted}/events/1")).await,
    ];
    assert_eq!((stream(&client, erased).await, stream(&client, redacted).await), (Err(404), Err(404)));
    let waits_for_one =
        |erasure: &Value| erasure["waits_for"].as_array().is_some_and(|nodes| nodes.len() == 1);
    erasure_becomes(&client, &numbers[1], waits_for_one).await;
    let outcome = ask(&client, Method::GET, "silent/replies/r?wait=60", Value::Null).await.expect(200).json;
    assert_eq!((&outcome["status"], &outcome["seqs"]), (&json!("abandoned"), &json!([1])));

    cluster.spawn(away);
    for number in &numbers {
        erasure_becomes(&client, number, |erasure| !erasure["done_at"].is_null()).await;
    }
    cluster.wait_ready();
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new());
    (0..NODES).for_each(|node| assert_eq!(found(&cluster, node, &words), [""; 0], "node {node}"));

    // One of the readers is at the node without a replica.
    let clients: Vec<Client> = (0..NODES).map(|node| cluster.client(node)).collect();
    let writing = async {
        for (from, client) in (2..).zip(&clients) {
            write(client, open, &writer, from, "after ").await;
        }
        ask(&client, Method::POST, &format!("{open}/replies/r/end?writer={writer}"), json!({}))
            .await
            .expect(200);
    };
    let (streams, ()) = tokio::join!(join_all(clients.iter().map(|client| stream(client, open))), writing);
    let said = format!("before away {}", "after ".repeat(NODES));
    for stream in streams {
        let stream = stream.unwrap();
        let chunks = stream.lines().filter_map(|line| line.strip_prefix("data: "));
        assert_eq!(
            chunks.map(|chunk| serde_json::from_str::<String>(chunk).unwrap()).collect::<String>(),
            said
        );
    }
    assert_eq!(text_of(&client.log(open).await[0]), said);
    assert_eq!(text_of(&client.log("silent").await[0]), "last words");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_has_256_open_replies() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let cluster = Cluster::start(Shape::of(1)).expect("loopback needs nothing special");
    let client = &cluster.client(0);
    let ids: Vec<String> = (0..).map(|n| format!("c{n}")).filter(|id| group_of(id) == 0).take(33).collect();
    join_all(ids.iter().map(|id| client.create(id))).await;
    let paths: Vec<String> =
        ids.iter().flat_map(|id| (0..8).map(move |n| format!("{id}/replies/r{n}"))).collect();
    let begin = json!({"format": "text", "if_replying": "proceed", "idle_seconds": 600});
    let begun = join_all(paths.iter().map(|path| ask(client, Method::PUT, path, begin.clone()))).await;
    let (open, rejected): (Vec<_>, Vec<_>) =
        paths.iter().zip(begun).partition(|(_, begun)| begun.status == 201);
    assert_eq!((open.len(), rejected[0].1.status), (256, 429));
    ask(client, Method::PUT, open[0].0, begin.clone()).await.expect(200);

    for from in 0..2 {
        let write = async |(path, begun): &(&String, Response)| {
            let path = format!("{path}/chunks?writer={}&from={from}", begun.json["writer"].as_str().unwrap());
            assert_eq!(
                ask(client, Method::POST, &path, json!({"chunks": ["a"]})).await.json["next"],
                from + 1
            );
        };
        join_all(open.iter().map(write)).await;
    }
    ask(client, Method::POST, &format!("{}/stop", open[0].0), Value::Null).await.expect(200);
    ask(client, Method::PUT, rejected[0].0, begin).await.expect(201);
}

/// The lease's leader dies, and the others purge their logs, so the turns reach that node in a snapshot. With
/// four nodes, each listing also needs another node.
#[tokio::test(flavor = "multi_thread")]
async fn a_lease_outlasts_its_leader_and_all_nodes() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::prepare(Shape::of(NODES), 0).expect("loopback needs nothing special");
    (0..NODES).for_each(|node| cluster.set(node, "FASTPACA_ERASE_WITHIN_MS", "1000"));
    cluster.start_all();
    cluster.wait_ready();
    let group = group_of("lost");
    let away = cluster.leader_of(group).await.expect("the group has a leader");
    let client = cluster.client((away + 1) % NODES);
    let ids = Vec::from_iter((0..).map(|n| format!("c{n}")).filter(|id| group_of(id) == group).take(3));
    let [asked, working, erased] = &ids[..] else { unreachable!() };
    client.create("kept").await;
    let asks = json!({"create": {}, "event": user("Hello"), "due": true, "idempotency_key": "m1"});
    ask(&client, Method::POST, &format!("{asked}/events"), asks).await;
    let run_tool = async |id: &str, tool_seconds: u32| {
        let begin = json!({"format": "openai-chat", "create": {}, "event": user("Hello"),
                           "take_over": true, "attempts": 2, "tool_seconds": tool_seconds});
        let begun = ask(&client, Method::PUT, &format!("{id}/replies/r"), begin).await;
        let end = format!("{id}/replies/r/end?writer={}", begun.json["writer"].as_str().unwrap());
        ask(&client, Method::POST, &end, json!({"events": [calling("c", "refund")]})).await.expect(200);
    };
    run_tool("lost", 5).await;

    cluster.kill(away);
    run_tool(working, 3_600).await;
    ask(&client, Method::PUT, erased, json!({})).await;
    let number = erase(&client, &format!("/v1/conversations/{erased}?erase=true")).await;
    erasure_becomes(&client, &number, |it| it["waits_for"].as_array().is_some_and(|nodes| nodes.len() == 1))
        .await;
    (0..NODES).filter(|node| *node != away).for_each(|node| cluster.kill(node));
    cluster.start_all();
    cluster.wait_ready();

    for node in 0..NODES {
        let client = cluster.client(node);
        let rows = async || {
            let page = client.get_served("/v1/conversations?queue=due&order=oldest").await.expect(200).json;
            let rows = page["conversations"].as_array().unwrap().iter();
            Vec::from_iter(rows.map(|row| json!([row["id"], row["losses"]])))
        };
        until("the lease expires", async || rows().await.len() > 1).await;
        assert_eq!(rows().await, [json!([asked, null]), json!(["lost", 1])]);
    }
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new());
}
