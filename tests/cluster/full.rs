//! Full disks: load balancers, which ask `/health/ready`, always find nodes that serve reads.

use support::cluster::{Cluster, Shape};

use crate::ONE_AT_A_TIME;

const FULL: [usize; 2] = [0, 1];
const ROOMY: usize = 2;

#[tokio::test(flavor = "multi_thread")]
async fn full_nodes_are_ready_while_the_only_one_with_space_is_drained() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let shape = Shape { disks: true, ..Shape::of(3) };
    let Some(cluster) = Cluster::start(shape) else { return };
    cluster.client(0).create("kept").await;
    cluster.client(0).append("kept", "before").await.expect(201);
    for node in FULL {
        cluster.fill_disk(node);
    }
    for node in FULL {
        cluster.client(node).readiness_becomes(503, "degraded").await;
    }
    cluster.client(ROOMY).readiness_becomes(200, "ok").await;

    cluster.drain(ROOMY).await;
    cluster.client(ROOMY).readiness_becomes(503, "draining").await;
    for node in FULL {
        cluster.client(node).readiness_becomes(200, "degraded").await;
        assert_eq!(cluster.client(node).log("kept").await.len(), 1);
    }
}
