//! Conversations end by the clocks of most nodes, not by that of a single one.

use crate::ONE_AT_A_TIME;
use crate::fault::led_by;
use serde_json::json;
use support::cluster::{Cluster, Shape};
use support::until;

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_clock_is_ahead_ends_nothing() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let shape = Shape { clocks: true, ..Shape::of(3) };
    let Some(cluster) = Cluster::start(shape) else { return };
    let clock = cluster.members[0].clock.as_ref().expect("the shape has clocks");
    let ahead = cluster.client(0);
    clock.shift(3_600);
    until("a wrong clock", async || ahead.metric("fastpaca_clock_wrong").await == 1.0).await;

    let lasting = format!("/v1/conversations/{}", led_by(&cluster, 0, "lasting").await);
    // By the wrong clock, its time is over already.
    let client = cluster.client(1);
    client.put(&lasting, &json!({"expires_in_seconds": 600})).await.expect(201);
    let short: Vec<String> = (0..12).map(|n| format!("/v1/conversations/short-{n}")).collect();
    for path in &short {
        client.put(path, &json!({"expires_in_seconds": 1})).await.expect(201);
    }
    let left = async || {
        let mut left = 0;
        for path in &short {
            left += usize::from(client.get(path).await.status == 200);
        }
        left
    };
    until("ends by the other leaders", async || left().await < short.len()).await;
    client.get(&lasting).await.expect(200);

    clock.shift(0);
    until("ends by all leaders", async || left().await == 0).await;
    client.get(&lasting).await.expect(200);
}
