//! A node with a damaged or missing sealed file reports it, and keeps no other node from being replaced.

use std::fs;
use std::path::PathBuf;

use support::cluster::{Cluster, Shape};
use support::files::files;
use support::until;

use crate::ONE_AT_A_TIME;
use crate::run::group_of;

fn sealed_files(cluster: &Cluster, node: usize) -> Vec<PathBuf> {
    let mut files = files(cluster.members[node].node.data_dir());
    files.retain(|file| file.extension().is_some_and(|extension| extension == "sealed"));
    files
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_damaged_message_lets_another_replica_refill_a_node() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster =
        Cluster::start(Shape { seals: true, ..Shape::of(3) }).expect("loopback needs nothing special");
    cluster.client(0).create("chat").await;
    cluster.client(0).append("chat", "Hello.").await.expect(201);
    cluster.client(0).wipe().await;
    let mut leader = None;
    until("the group has a leader", async || {
        leader = cluster.leader_of(group_of("chat")).await;
        leader.is_some()
    })
    .await;
    let damaged = leader.unwrap();
    let replaced = (leader.unwrap() + 1) % 3;
    let [file] = &sealed_files(&cluster, damaged)[..] else { panic!("one conversation takes one file") };
    let mut bytes = fs::read(file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(file, bytes).unwrap();

    cluster.kill(replaced);
    cluster.wipe(replaced);
    cluster.set(replaced, "FASTPACA_REPLACE", "true");
    cluster.spawn(replaced);
    cluster.wait_ready();
    assert_eq!(cluster.client(replaced).log("chat").await.len(), 1);

    cluster.terminate(damaged);
    fs::remove_file(file).unwrap();
    cluster.set(damaged, "FASTPACA_RECLAIM_INTERVAL_MS", "100");
    cluster.spawn(damaged);
    cluster.wait_logged(damaged, &["message_damaged", file.file_name().unwrap().to_str().unwrap()]).await;
    assert!(cluster.client(damaged).metric("fastpaca_damaged_reads_total").await > 0.0);
}
