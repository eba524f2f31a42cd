//! A copy of a cluster displaces no backup, and the original is never taken for a copy.

use support::client::Client;
use support::cluster::{Cluster, Shape};
use support::until;

use super::{DAY, Destination, HOUR, MINUTE, Server, chats, delete, exits, say};
use crate::run::{asking, text};

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_stores_only_backups_that_their_number_selects() {
    let Some(mut destination) = Destination::new() else { return };
    let mut production = Server::start();
    for id in ["a", "b"] {
        production.say(id, "hello").await;
    }
    production.copy_volume();
    production.say("a", "more").await;
    for _ in 0..3 {
        destination.stores("full", DAY, &production);
    }
    let staging = production.start_copy();
    staging.delete("b?erase=true").await;

    let before = destination.files();
    for seconds in [MINUTE, 30 * DAY] {
        exits(&mut destination.round_after(seconds, &staging.url()), 3, "is behind backup 3");
    }
    let files = destination.files();
    let (kept, added) = files.split_at(before.len());
    assert_eq!((kept, added.len()), (&before[..], 2));
    assert!(added.iter().all(|file| file["kind"] == "behind" && file["chain"][0] == before[2]["file"]));
    let restored = Server::start();
    exits(&mut destination.command("restore --from", &restored.url()), 0, "--at 5 selects it");
    assert_eq!(restored.chats().await, ["a: hello, more", "b: hello"]);
    assert_eq!(destination.restored(&["--at", "5"]).chats().await, ["a: hello"]);
    destination.stores("full", MINUTE, &production);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_is_noticed_despite_restarts_and_ends_with_an_adoption() {
    let Some(mut destination) = Destination::new() else { return };
    let mut server = Server::start();
    server.copy_volume();
    server.say("abandoned", "hello").await;
    destination.stores("full", 0, &server);
    server.roll_back();
    // Each start adds an entry to every group.
    for _ in 0..4 {
        server.process.stop();
        server.process = server.node.start().unwrap();
    }
    server.say("new", "hello").await;
    exits(&mut destination.round_after(MINUTE, &server.url()), 3, "backups adopt --force");
    exits(&mut destination.command("backups adopt --force", &server.url()), 0, "(full,");
    destination.stores("recent", MINUTE, &server);
    assert_eq!(destination.restored(&[]).chats().await, ["new: hello"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_and_a_replaced_node_leave_the_cluster_ahead() {
    let Some(mut destination) = Destination::new() else { return };
    let mut cluster = Cluster::start(Shape::of(3)).unwrap();
    let urls = Vec::from_iter(cluster.addresses().all().iter().map(|address| format!("http://{address}")));
    for id in ["erased", "kept"] {
        say(&cluster.client(0), id, "hello").await;
    }
    exits(&mut destination.round_after(0, &urls[0]), 0, "(full,");
    delete(&cluster.client(0), "erased?erase=true").await;
    cluster.kill(0);
    exits(&mut destination.round_after(MINUTE, &urls[1]), 0, "(recent,");
    cluster.wipe(0);
    cluster.set(0, "FASTPACA_REPLACE", "true");
    cluster.spawn(0);
    cluster.wait_ready();
    exits(&mut destination.round_after(HOUR, &urls[0]), 0, "(hourly,");
    assert_eq!(destination.restored(&[]).chats().await, chats(&cluster.client(0)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_that_was_forgotten_during_a_long_absence_proves_nothing() {
    let Some(mut destination) = Destination::new() else { return };
    let mut server = Server::with(support::sealing);
    server.say("erased", "hello").await;
    destination.stores("full", 0, &server);
    server.delete("erased?erase=true").await;
    Client::of(&server.process).wipe().await;
    server.process.stop();
    let later =
        server.node.clone().with_env("LD_PRELOAD", destination.libfaketime).with_env("FAKETIME", "+40d");
    server.process = later.with_env("FAKETIME_DONT_FAKE_MONOTONIC", "1").start().unwrap();
    until("the erasures are forgotten", async || {
        let list = asking(&server.process, &["erasures", "--since", "2026-01-01"]).output().unwrap();
        text(&list.stdout).starts_with(r#"{"erasures":0,"#)
    })
    .await;
    destination.stores("full", 40 * DAY, &server);
}
