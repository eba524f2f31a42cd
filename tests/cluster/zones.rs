//! A cluster under load loses each of its three zones in turn. No acknowledged write is lost, every
//! conversation and the listing work again, and the other nodes stay ready.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fastpaca::shards::placement::GROUPS;
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Client, Response, message};
use support::cluster::{Cluster, Shape};
use support::ledger::{Counts, Ledger};
use support::process::{Node, program, server};
use support::word;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use crate::ONE_AT_A_TIME;
use crate::fault::is_moving;
use crate::run::group_of;
use crate::upgrade::last_release;

/// Node `n` is in zone `n % 3`.
const ZONES: [&str; 3] = ["a", "b", "c"];
const NODES: usize = 6;
/// How soon after the loss of a zone everything must work again.
const RECOVERY_MAX: Duration = Duration::from_secs(5);
/// The length of an outage. It exceeds the 10 seconds after which the planner counts a node as dead.
const OUTAGE: Duration = Duration::from_secs(12);
const AT_RISK: &str = "fastpaca_groups_at_zone_risk";

#[derive(Clone, Copy, Debug)]
enum Loss {
    Kill,
    /// The zone's nodes reach only each other.
    Partition,
}

/// The smallest cluster in which a zone has two nodes. Half of its groups begin with replicas on both.
#[tokio::test(flavor = "multi_thread")]
async fn four_nodes_survive_the_loss_of_their_largest_zone() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::prepare(Shape::of(4), 0).expect("loopback needs nothing special");
    (0..4).for_each(|node| set_zone(&mut cluster, node));
    start(&mut cluster);
    wait_spread(&cluster, &[128, 256, 256, 128]).await;
    let status = cluster_command(&cluster, "status");
    assert!(status.contains("  ZONE\n") && status.contains("  c\n"), "{status}");
    assert!(status.contains("Every group is placed to survive the loss of one zone."), "{status}");

    let load = Load::create(&cluster.client(0)).await;
    let survivors = [cluster.client(1), cluster.client(2)];
    let writers = load.ledger.write(&survivors[0], &load.written, 2);
    load.ledger.acknowledged_more(&writers, 50).await;
    lose(&mut cluster, &[0, 3], Loss::Kill);
    load.wait_served(&survivors).await;
    writers.stop().await;
    load.check(&survivors[1]).await;
    block_in_place(|| cluster.wait_ready());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: `make soak` runs it"]
async fn a_new_cluster_survives_the_loss_of_each_zone() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let Some(mut cluster) = prepare_hosts() else { return };
    (0..NODES).for_each(|node| set_zone(&mut cluster, node));
    start(&mut cluster);
    let load = Load::create(&cluster.client(0)).await;
    lose_each_zone(&mut cluster, &load).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: `make soak` runs it"]
async fn a_grown_cluster_survives_the_loss_of_each_zone() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let Some(mut cluster) = prepare_hosts() else { return };
    let seeds: Vec<String> = cluster.addresses().all()[..3].iter().map(ToString::to_string).collect();
    for node in 0..NODES {
        set_zone(&mut cluster, node);
        cluster.set(node, "FASTPACA_CLUSTER_SEED", &seeds.join(","));
        cluster.set(node, "FASTPACA_CLUSTER_SIZE", "3");
    }
    (0..3).for_each(|node| cluster.spawn(node));
    block_in_place(|| cluster.wait_ready());
    let load = Load::create(&cluster.client(0)).await;
    let writers = load.ledger.write(&cluster.client(0), &load.written, 1);
    start(&mut cluster);
    writers.stop().await;
    lose_each_zone(&mut cluster, &load).await;
}

/// A rolling upgrade and its rollback keep the zones. Neither makes the upgrade final.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it compiles the last release, which takes minutes: `make soak` runs it"]
async fn an_upgraded_cluster_survives_the_loss_of_each_zone() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let Some(mut cluster) = prepare_hosts() else { return };
    let last_release = block_in_place(last_release);
    let mut released = Vec::new();
    let mut upgraded = Vec::new();
    for member in &mut cluster.members {
        member.node = member.node.clone().with_env("FASTPACA_ZONE", zone_of(upgraded.len()));
        upgraded.push(member.node.clone());
        member.node = member.node.clone().with_server(&last_release);
        released.push(member.node.clone());
    }
    start(&mut cluster);
    let load = Load::create(&cluster.client(0)).await;

    for nodes in [&upgraded, &released, &upgraded] {
        wait_spread(&cluster, &[128; NODES]).await;
        restart_each_as(&mut cluster, nodes, &load).await;
        cluster.wait_view("showing all zones", |view| column(view, "zone") == ZONES.repeat(2)).await;
        assert_eq!(cluster.client(0).metric(AT_RISK).await, 0.0);
    }
    assert!(cluster.view().await.unwrap()["upgrade"].is_object());
    let Counts { not_applied, unknown, lost, .. } = load.ledger.counts();
    assert_eq!((not_applied, unknown, lost), (0, 0, 0), "every append so far is acknowledged");
    lose_each_zone(&mut cluster, &load).await;
}

/// The conversations of a test, and the record of the appends to them.
struct Load {
    ledger: Ledger,
    /// One conversation in each group, for the ledger's writers.
    written: Vec<String>,
    /// Another conversation in each group, to find out whether the group accepts appends.
    probed: Vec<String>,
}

impl Load {
    async fn create(client: &Client) -> Load {
        let [written, probed] = ["written", "probed"].map(one_id_per_group);
        for ids in written.chunks(32).chain(probed.chunks(32)) {
            join_all(ids.iter().map(|id| client.create(id))).await;
        }
        Load { ledger: Ledger::default(), written, probed }
    }

    /// Waits until every group has acknowledged an append, and each node has listed all conversations.
    async fn wait_served(&self, nodes: &[Client]) {
        let append = json!({"event": message("Still there?"), "idempotency_key": word()});
        let appends = self.probed.iter().zip(nodes.iter().cycle()).map(async |(id, node)| {
            let path = format!("/v1/conversations/{id}/events");
            node.ask_until(Method::POST, &path, Some(&append), Response::is_success).await;
        });
        // The order `updated` may omit a conversation that changes while the page is read.
        let listings = nodes.iter().map(|node| self.check_listing(node, "created"));
        tokio::join!(join_all(appends), join_all(listings));
    }

    /// Checks the logs against the ledger, and that the listing is complete. No writer may be running.
    async fn check(&self, node: &Client) {
        self.ledger.check_logs(node).await;
        self.check_listing(node, "updated").await;
    }

    /// Waits until a node serves the listing, which must contain all conversations.
    async fn check_listing(&self, node: &Client, order: &str) {
        let path = format!("/v1/conversations?order={order}&limit=1000");
        let page = node.get_served(&path).await.expect(200).json;
        assert_eq!(page["conversations"].as_array().unwrap().len(), self.written.len() + self.probed.len());
    }
}

fn one_id_per_group(prefix: &str) -> Vec<String> {
    let mut ids = BTreeMap::new();
    while ids.len() < usize::from(GROUPS) {
        let id = format!("{prefix}-{}", word());
        ids.insert(group_of(&id), id);
    }
    ids.into_values().collect()
}

async fn lose_each_zone(cluster: &mut Cluster, load: &Load) {
    let mut slowest = Duration::ZERO;
    for loss in [Loss::Kill, Loss::Partition] {
        for zone in ZONES {
            wait_spread(cluster, &[128; NODES]).await;
            let recovery = outage(cluster, load, zone, loss).await;
            eprintln!("{loss:?} of zone {zone}: served after {recovery:?}, {:?}", load.ledger.counts());
            slowest = slowest.max(recovery);
        }
    }
    load.check(&cluster.client(0)).await;
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new());
    assert!(slowest < RECOVERY_MAX, "one recovery took {slowest:?}");
}

/// Loses a zone under load, and brings it back. Returns how long it took until everything worked without it.
async fn outage(cluster: &mut Cluster, load: &Load, zone: &str, loss: Loss) -> Duration {
    let (lost, survivors): (Vec<usize>, Vec<usize>) = (0..NODES).partition(|node| zone_of(*node) == zone);
    let survivors: Vec<Client> = survivors.into_iter().map(|node| cluster.client(node)).collect();
    // A zone that leads no groups could be lost without any election.
    let all_lead = |view: &Value| column(view, "leaders").iter().all(|leaders| leaders.as_u64() >= Some(30));
    cluster.wait_view("led from all nodes", all_lead).await;
    let writers: Vec<_> =
        (0..NODES).map(|node| load.ledger.write(&cluster.client(node), &load.written, 1)).collect();
    load.ledger.acknowledged_more(&writers[0], 500).await;

    let began = Instant::now();
    lose(cluster, &lost, loss);
    let recover = async {
        load.wait_served(&survivors).await;
        let recovery = began.elapsed();
        join_all(writers.into_iter().map(|writer| writer.stop())).await;
        recovery
    };
    let (recovery, _) = tokio::join!(recover, timeout(OUTAGE, keep_asserting_ready(&survivors)));
    load.check(&survivors[0]).await;
    assert!(!is_moving(&survivors[0].get("/v1/cluster").await.expect(200).json), "a lost zone moves nothing");

    cluster.network.as_ref().unwrap().heal();
    start(cluster);
    recovery
}

fn lose(cluster: &mut Cluster, lost: &[usize], loss: Loss) {
    for &node in lost {
        match loss {
            Loss::Kill => cluster.kill(node),
            Loss::Partition => {
                let network = cluster.network.as_ref().unwrap();
                for other in (0..NODES).filter(|other| !lost.contains(other)) {
                    network.cut(node, other);
                    network.cut(other, node);
                }
            }
        }
    }
}

async fn keep_asserting_ready(nodes: &[Client]) {
    for node in nodes.iter().cycle() {
        node.get("/health/ready").await.expect(200);
        sleep(Duration::from_millis(50)).await;
    }
}

/// Restarts one member after the other as its entry of `nodes`, while a client appends at the next member.
async fn restart_each_as(cluster: &mut Cluster, nodes: &[Node], load: &Load) {
    for (index, node) in nodes.iter().enumerate() {
        let writers = load.ledger.write(&cluster.client((index + 1) % NODES), &load.written, 1);
        block_in_place(|| cluster.terminate(index));
        cluster.members[index].node = node.clone();
        start(cluster);
        writers.stop().await;
    }
}

/// Waits until no group is at risk or moving, and the nodes host these numbers of groups.
async fn wait_spread(cluster: &Cluster, groups: &[u64]) {
    let safe = json!({"groups_at_risk": 0, "cause": null, "advice": null});
    let is_spread =
        |view: &Value| view["zones"] == safe && !is_moving(view) && column(view, "groups") == groups;
    cluster.wait_view("spread over the zones", is_spread).await;
    // The view may be another node's, which can be ahead of node 0.
    support::until("no group is at risk", async || cluster.client(0).metric(AT_RISK).await == 0.0).await;
}

/// Returns one field of every node in the status of the cluster.
fn column(view: &Value, field: &str) -> Vec<Value> {
    view["nodes"].as_array().unwrap().iter().map(|node| node[field].clone()).collect()
}

/// Runs `fastpaca cluster COMMAND`, and returns its output.
fn cluster_command(cluster: &Cluster, command: &str) -> String {
    let url = cluster.addresses().all()[0].to_string();
    let output = program(&server()).args(["cluster", command, "--url", &url]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn prepare_hosts() -> Option<Cluster> {
    Cluster::prepare(Shape { hosts: true, ..Shape::of(NODES) }, 0)
}

fn zone_of(node: usize) -> &'static str {
    ZONES[node % ZONES.len()]
}

fn set_zone(cluster: &mut Cluster, node: usize) {
    cluster.set(node, "FASTPACA_ZONE", zone_of(node));
}

/// Starts the nodes that are not running, and waits until all are ready.
fn start(cluster: &mut Cluster) {
    block_in_place(|| {
        cluster.start_all();
        cluster.wait_ready();
    });
}
