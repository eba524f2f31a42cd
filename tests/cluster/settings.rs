//! Nodes with different settings, as during a change of the settings on one node after the other.

use crate::ONE_AT_A_TIME;
use crate::fault::led_by;
use serde_json::{Value, json};
use support::client::message;
use support::cluster::{Cluster, Shape};

/// Together, these messages are larger than a batch that the other nodes accept with the small settings of
/// tests. Each one alone is accepted.
const MESSAGES: usize = 45;
const MESSAGE_BYTES: usize = 200 << 10;

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_one_node_rejects_stops_no_group() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::prepare(Shape::of(3), 0).expect("loopback needs nothing special");
    cluster.set(0, "FASTPACA_BATCH_BODY_MAX_BYTES", "16MiB");
    cluster.set(0, "FASTPACA_SEGMENT_BYTES", "64MiB");
    cluster.start_all();
    cluster.wait_ready();
    let id = led_by(&cluster, 0, "batches").await;
    let client = cluster.client(0);
    client.create(&id).await;
    let events: Vec<Value> = (0..MESSAGES).map(|_| message(&"x".repeat(MESSAGE_BYTES))).collect();
    let rejected = client.post(&format!("/v1/conversations/{id}/events"), &json!({"events": events})).await;
    assert_eq!((rejected.status, rejected.error()), (503, "unavailable"), "{}", rejected.json);
    assert!(rejected.json.to_string().contains("FASTPACA_BATCH_BODY_MAX_BYTES"), "{}", rejected.json);
    client.append(&id, "the next one").await.expect(201);
}
