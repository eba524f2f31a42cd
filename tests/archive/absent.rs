//! An operator gives an archive up, and declares that none exists. Later, the archive returns.

use std::fs;

use fastpaca::peer::PROTOCOLS;
use reqwest::Method;
use serde_json::Value;
use support::client::Client;
use support::cluster::{Cluster, Shape};
use support::postgres::Postgres;
use support::process::{program, server};
use support::until;

use crate::copies::{chat, erase};
use crate::world::{archive_settings, lag, text};

/// Starts three nodes of the last release with an archive. Without `FASTPACA_TEST_LAST_RELEASE`, this build
/// speaks the protocol of that release instead.
fn last_release(postgres: &Postgres) -> Cluster {
    let mut cluster = Cluster::prepare(Shape::of(3), 0).unwrap();
    let program = std::env::var("FASTPACA_TEST_LAST_RELEASE").unwrap_or_else(|_| server());
    for node in 0..3 {
        cluster.members[node].node = cluster.members[node].node.clone().with_server(&program);
        cluster.set(node, "TEST_FASTPACA_PROTOCOLS", &format!("{0}-{0}", PROTOCOLS.0));
        cluster.set(node, "FASTPACA_ERASE_WITHIN_MS", "2000");
        for (name, value) in archive_settings(&postgres.url()) {
            cluster.set(node, name, &value);
        }
    }
    cluster.start_all();
    cluster.wait_ready();
    cluster
}

fn set_archive(cluster: &mut Cluster, node: usize, url: Option<&str>) {
    const SETTING: &str = "FASTPACA_POSTGRES_URL";
    match url {
        Some(url) => cluster.set(node, SETTING, url),
        None => cluster.members[node].node = cluster.members[node].node.clone().without_env(SETTING),
    }
}

/// Kills all nodes, and starts this build on each with its archive's URL. The nodes rebuild their indexes,
/// so they know only what their journals and snapshots contain.
fn restart(cluster: &mut Cluster, urls: [Option<&str>; 3]) {
    cluster.running_members().into_iter().for_each(|node| cluster.kill(node));
    for (node, url) in urls.into_iter().enumerate() {
        cluster.members[node].node = cluster.members[node].node.clone().with_server(&server());
        cluster.set(node, "TEST_FASTPACA_PROTOCOLS", &format!("{}-{}", PROTOCOLS.0, PROTOCOLS.1));
        set_archive(cluster, node, url);
        fs::write(cluster.members[node].node.data_dir().join("index.rebuild"), "").unwrap();
    }
    cluster.start_all();
    cluster.wait_ready();
}

/// Returns the command's error message if it fails.
fn run(cluster: &Cluster, command: [&str; 2]) -> Result<(), String> {
    let url = format!("--url=http://{}", cluster.addresses().all()[0]);
    let output = program(&server()).args(command).arg(url).output().unwrap();
    if output.status.success() { Ok(()) } else { Err(text(&output.stderr).to_owned()) }
}

async fn waits_only_for_the_archive(client: &Client, erasure: &str) {
    // Nodes that have not wiped their files would come first.
    let names_the_command =
        |status: &Value| status["waits_for"][0]["archive"].to_string().contains("declare-absent");
    client.ask_until(Method::GET, erasure, None, |status| names_the_command(&status.json)).await;
}

async fn done(client: &Client, erasure: &str) -> Value {
    client.ask_until(Method::GET, erasure, None, |status| status.json["done_at"].is_string()).await.json
}

#[tokio::test(flavor = "multi_thread")]
async fn a_declaration_finishes_earlier_erasures_and_a_returning_archive_is_still_erased() {
    const DECLARE: [&str; 2] = ["archive", "declare-absent"];
    let Some(postgres) = Postgres::start() else { return };
    let url = postgres.url();
    let mut cluster = last_release(&postgres);
    let client = cluster.client(0);
    let mut texts = Vec::new();
    for id in ["erased", "redacted", "later", "kept"] {
        texts.push(chat(&client, id).await);
    }
    until("the archive catches up", async || lag(&client).await == 0).await;
    let in_archive = || {
        let bodies = postgres.sql("SELECT body FROM fastpaca.events");
        Vec::from_iter(texts.iter().map(|text| bodies.contains(text)))
    };

    restart(&mut cluster, [None, None, Some(&url)]);
    assert!(run(&cluster, DECLARE).unwrap_err().contains("node-3 has an archive"));
    cluster.kill(2);
    assert!(run(&cluster, DECLARE).unwrap_err().contains("node-3 cannot be asked"));
    set_archive(&mut cluster, 2, None);
    cluster.spawn(2);
    cluster.wait_ready();

    let client = cluster.client(0);
    let earlier = [erase(&client, "erased?erase=true").await, erase(&client, "redacted/events/1").await];
    for erasure in &earlier {
        waits_only_for_the_archive(&client, erasure).await;
    }
    run(&cluster, DECLARE).unwrap();
    for erasure in &earlier {
        assert_eq!(done(&client, erasure).await["assumes_no_archive"], true);
    }
    // Its wipe also moves the declaration from the log into snapshots.
    let later = erase(&client, "later?erase=true").await;
    waits_only_for_the_archive(&client, &later).await;
    assert_eq!(in_archive(), [true; 4]);

    restart(&mut cluster, [Some(url.as_str()); 3]);
    let client = cluster.client(0);
    assert_eq!(done(&client, &later).await.get("assumes_no_archive"), None);
    assert_eq!(done(&client, &earlier[0]).await["assumes_no_archive"], true);
    until("the archive is erased", async || in_archive() == [false, false, false, true]).await;
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new());
}
