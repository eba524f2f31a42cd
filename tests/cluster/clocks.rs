//! Dates and expiry follow the clocks of most nodes, not that of a single one.

use std::time::SystemTime;

use crate::ONE_AT_A_TIME;
use crate::erased::{erase, erasure_becomes};
use crate::fault::{groups_of, is_moving, led_by};
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Client;
use support::cluster::{Cluster, Shape};
use support::until;

/// How many seconds lie between a date in a response and now.
pub(crate) fn age_seconds(date: &Value) -> i64 {
    let date: jiff::Timestamp = date.as_str().expect("a date is text").parse().expect("a date is RFC 3339");
    jiff::Timestamp::try_from(SystemTime::now()).expect("now is a date").duration_since(date).as_secs()
}

/// Creates a conversation that expires, and checks its date.
pub(crate) async fn create(client: &Client, id: &str, expires_in_seconds: u64) -> String {
    let path = format!("/v1/conversations/{id}");
    let body = json!({"expires_in_seconds": expires_in_seconds});
    let created = client.ask_until(Method::PUT, &path, Some(&body), |response| response.status != 503).await;
    assert!(age_seconds(&created.json["created_at"]).abs() < 120, "{}", created.text);
    path
}

#[tokio::test(flavor = "multi_thread")]
async fn one_wrong_clock_changes_no_date_and_no_expiry() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let Some(mut cluster) = Cluster::start(Shape { clocks: true, ..Shape::of(3) }) else { return };
    let clock = cluster.members[0].clock.clone().expect("the shape has clocks");
    let mut lasting = Vec::new();
    for seconds in [-7_200, 7_200] {
        let wrong = cluster.client(0);
        clock.shift(seconds);
        // The first write comes before the next heartbeat.
        lasting.push(create(&wrong, &format!("first{seconds}"), 600).await);
        until("the alert", async || wrong.metric("fastpaca_clock_wrong").await == 1.0).await;
        for leader in [0, 1] {
            let id = led_by(&cluster, leader, &format!("lasting{seconds}")).await;
            lasting.push(create(&wrong, &id, 600).await);
        }
        let brief = create(&wrong, &led_by(&cluster, 0, "brief").await, 1).await;
        until("the expiry", async || wrong.get(&brief).await.status == 404).await;
    }

    // With one node left to compare with, that one's clock wins, since it was right before.
    cluster.kill(2);
    cluster.kill(0);
    cluster.spawn(0);
    cluster.wait_listening(0);
    for node in [0, 1] {
        lasting.push(create(&cluster.client(node), &format!("restarted-{node}"), 600).await);
    }
    clock.shift(0);
    let right = cluster.client(0);
    let brief = create(&right, "last", 1).await;
    until("the expiry", async || right.get(&brief).await.status == 404).await;
    for path in lasting {
        right.get_served(&path).await.expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_member_is_not_needed_to_confirm_the_time() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::start(Shape::of(2)).expect("loopback needs nothing special");
    cluster.drain(1).await;
    cluster.wait_view("drained", |view| groups_of(view, "node-2") == Some(0) && !is_moving(view)).await;
    // After its restart, the other node has never heard this one's clock.
    (0..2).rev().for_each(|node| cluster.terminate(node));
    cluster.spawn(0);
    cluster.wait_ready();
    let client = cluster.client(0);
    let brief = create(&client, "brief", 1).await;
    until("the expiry", async || client.get(&brief).await.status == 404).await;
}

/// The unit tests of `raft::leaders::clocks` try each order of starts.
#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_clock_that_starts_first_shortens_no_expiry_and_delays_no_wipe() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let Some(mut cluster) = Cluster::start(Shape { clocks: true, seals: true, ..Shape::of(3) }) else {
        return;
    };
    let clock = cluster.members[0].clock.clone().expect("the shape has clocks");
    for seconds in [-7_200, 365 * 86_400] {
        (0..3).for_each(|node| cluster.kill(node));
        clock.shift(seconds);
        for node in [0, 1] {
            cluster.spawn(node);
            cluster.wait_listening(node);
        }
        cluster.wait_ready();
        let right = cluster.client(1);
        let lasting = create(&right, &led_by(&cluster, 0, &format!("lasting{seconds}")).await, 600).await;
        let erased = led_by(&cluster, 0, &format!("erased{seconds}")).await;
        cluster.client(0).create(&erased).await;
        let number = erase(&cluster.client(0), &format!("/v1/conversations/{erased}?erase=true")).await;

        clock.shift(0);
        cluster.spawn(2);
        cluster.wait_ready();
        erasure_becomes(&right, &number, |erasure| erasure["done_at"].is_string()).await;
        let brief = create(&right, &format!("brief{seconds}"), 1).await;
        until("the expiry", async || right.get(&brief).await.status == 404).await;
        right.get_served(&lasting).await.expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_says_that_it_waits_for_the_clocks() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let Some(cluster) = Cluster::start(Shape { clocks: true, seals: true, ..Shape::of(3) }) else { return };
    let clocks = Vec::from_iter(cluster.members.iter().filter_map(|member| member.clock.clone()));
    let client = cluster.client(0);
    client.create("erased").await;
    clocks[1].shift(6);
    clocks[2].shift(12);
    for node in 0..3 {
        cluster.wait_logged(node, &["time_unconfirmed"]).await;
    }
    let number = erase(&client, "/v1/conversations/erased?erase=true").await;
    erasure_becomes(&client, &number, |erasure| erasure["waits_for"].to_string().contains("clocks")).await;
    clocks.iter().for_each(|clock| clock.shift(0));
    erasure_becomes(&client, &number, |erasure| erasure["done_at"].is_string()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_keeps_the_hold_of_a_long_stop() {
    const DAY: i64 = 86_400;
    let _alone = ONE_AT_A_TIME.lock().await;
    let Some(mut cluster) = Cluster::start(Shape { clocks: true, ..Shape::of(1) }) else { return };
    let shift = |cluster: &Cluster, day: i64| {
        cluster.members.iter().flat_map(|member| &member.clock).for_each(|clock| clock.shift(day * DAY));
    };
    let held = create(&cluster.client(0), "held", 2 * DAY as u64).await;
    cluster.kill(0);
    let new = cluster.prepare_another();
    shift(&cluster, 9);
    cluster.set(new, "FASTPACA_CLUSTER_SEED", &cluster.addresses().all()[0].to_string());
    cluster.start_all();
    cluster.wait_ready();
    cluster.drain(0).await;
    cluster.wait_view("the move", |view| groups_of(view, "node-1") == Some(0) && !is_moving(view)).await;
    let client = cluster.client(new);

    // The new node has saved the hold, so it needs no other node after a restart.
    cluster.kill(0);
    cluster.kill(new);
    cluster.spawn(new);
    cluster.wait_listening(new);
    let (brief, body) = ("/v1/conversations/brief", json!({"expires_in_seconds": 1}));
    client.ask_until(Method::PUT, brief, Some(&body), |response| response.status != 503).await;
    until("an expiry that is not held", async || client.get(brief).await.status == 404).await;
    client.get_served(&held).await.expect(200);
    shift(&cluster, 17);
    until("the week ends", async || client.get(&held).await.status == 404).await;
}
