//! A server with an archive, and functions that all tests here use.

use std::process::Output;
use std::time::{Duration, Instant};
use support::client::Client;
use support::cluster::{Cluster, Shape};
use support::postgres::Postgres;
use support::process::{Node, Process, program};
pub(crate) use support::rich::{encoded, fill};
use support::{small_node, test_dir};
use tempfile::TempDir;

/// Longest wait for the archive to catch up, including the backoff after a fault.
const CAUGHT_UP_MAX: Duration = Duration::from_secs(300);
/// Many conditions start `psql`, so a shorter interval would keep a core busy.
const POLL: Duration = Duration::from_millis(50);

/// A server that archives into a database.
pub(crate) struct World {
    pub(crate) postgres: Postgres,
    pub(crate) url: String,
    pub(crate) node: Node,
    pub(crate) process: Process,
    pub(crate) client: Client,
    _dir: TempDir,
}

/// Settings for a server that archives to `url`. It scans all the time, and its batches are smaller than what
/// it finds.
pub(crate) fn archive_settings(url: &str) -> [(&'static str, String); 3] {
    [
        ("FASTPACA_POSTGRES_URL", url.to_owned()),
        ("FASTPACA_FLUSH_INTERVAL_MS", "20".to_owned()),
        ("FASTPACA_FLUSH_BATCH_SIZE", "50".to_owned()),
    ]
}

/// Starts a cluster that archives into one database, with additional settings. Returns it when it is ready,
/// with a client for each node.
pub(crate) fn archiving_cluster(
    postgres: &Postgres,
    size: usize,
    more: &[(&str, &str)],
) -> Option<(Cluster, Vec<Client>)> {
    let mut cluster = Cluster::prepare(Shape::of(size), 0)?;
    for index in 0..size {
        for (name, value) in archive_settings(&postgres.url()) {
            cluster.set(index, name, &value);
        }
        for (name, value) in more {
            cluster.set(index, name, value);
        }
    }
    cluster.start_all();
    cluster.wait_ready();
    let clients = (0..size).map(|index| cluster.client(index)).collect();
    Some((cluster, clients))
}

impl World {
    /// Returns `None` and prints a line if Postgres is not installed.
    pub(crate) fn start() -> Option<World> {
        let postgres = Postgres::start()?;
        let url = postgres.url();
        Some(World::over(postgres, url, |node| node))
    }

    /// Starts a server that archives to `url`, with additional settings.
    pub(crate) fn over(postgres: Postgres, url: String, settings: impl FnOnce(Node) -> Node) -> World {
        let dir = test_dir();
        let archiving = archive_settings(&url);
        let node =
            archiving.into_iter().fold(small_node(&dir), |node, (name, value)| node.with_env(name, value));
        let node = settings(node);
        let process = node.start().unwrap();
        let client = Client::of(&process);
        World { postgres, url, node, process, client, _dir: dir }
    }

    /// Starts the server again after it has ended.
    pub(crate) fn restart(&mut self) {
        self.process = self.node.start().unwrap();
        self.client = Client::of(&self.process);
    }

    /// Appends a message to each of these conversations. All appends must succeed.
    pub(crate) async fn append(&self, ids: &[String], text: &str) {
        for id in ids {
            self.client.append(id, text).await.expect(201);
        }
    }

    /// Waits until the archive lacks nothing.
    pub(crate) async fn caught_up(&self) {
        self.until("the archive catches up", async || lag(&self.client).await == 0).await;
    }

    /// Waits until a failure of this kind was counted.
    pub(crate) async fn failed(&self, kind: &str) {
        self.until(&format!("a failure {kind}"), async || failures(&self.client, kind).await > 0.0).await;
    }

    pub(crate) async fn until(&self, what: &str, mut is_so: impl AsyncFnMut() -> bool) {
        let deadline = Instant::now() + CAUGHT_UP_MAX;
        while !is_so().await {
            assert!(Instant::now() < deadline, "waited for: {what}\n{}", self.process.log_end());
            tokio::time::sleep(POLL).await;
        }
    }

    /// Waits until the archive has caught up, and checks that it equals the log, version by version.
    pub(crate) async fn archive_is_the_log(&self) {
        self.caught_up().await;
        let verified = self.verify(&[]);
        assert!(verified.status.success(), "{verified:?}\n{}", self.process.log_end());
    }

    pub(crate) fn verify(&self, arguments: &[&str]) -> Output {
        let node = self.process.url("");
        fastpaca(&[&["archive", "verify", "--url", &node], arguments].concat(), &self.url)
    }

    pub(crate) async fn cluster_id(&self) -> String {
        let status = self.client.get("/v1/cluster").await.expect(200).json;
        status["cluster_id"].as_str().unwrap().to_owned()
    }
}

/// Runs the command line with this archive.
pub(crate) fn fastpaca(arguments: &[&str], url: &str) -> Output {
    let mut command = program(env!("CARGO_BIN_EXE_fastpaca"));
    command.args(arguments).env("FASTPACA_POSTGRES_URL", url).output().unwrap()
}

pub(crate) fn text(output: &[u8]) -> &str {
    std::str::from_utf8(output).unwrap()
}

/// Number of versions that the archive lacks. If the node's metric is 0, all conversations are checked,
/// because a node that has not scanned its groups yet does not know what is missing.
pub(crate) async fn lag(client: &Client) -> u64 {
    let pending = client.metric("fastpaca_raft_pending_flush_messages").await as u64;
    if pending > 0 {
        return pending;
    }
    // A conversation that cannot be read counts as lagging.
    let unknown = 1;
    let list = client.get("/v1/conversations?limit=1000").await;
    let Some(conversations) = list.json["conversations"].as_array() else { return unknown };
    let mut lacking = 0;
    for conversation in conversations {
        let id = conversation["id"].as_str().unwrap();
        let response =
            client.get(&format!("/internal/versions?id={}&first=0&limit=1", encoded(id))).await.json;
        let archived = response["archived_version"].as_u64().map_or(0, |archived| archived + 1);
        lacking += response["version"].as_u64().map_or(unknown, |version| version + 1 - archived);
    }
    lacking
}

pub(crate) async fn failures(client: &Client, kind: &str) -> f64 {
    client.metric(&format!("fastpaca_archive_failures_total{{kind=\"{kind}\"}}")).await
}
