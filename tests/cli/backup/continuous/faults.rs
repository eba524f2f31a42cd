//! Rounds that are killed, lack space or files, or meet a cluster that is damaged or being upgraded.

use std::fs;

use fastpaca::peer::PROTOCOLS;
use support::cluster::{Cluster, Shape};
use support::faults::{SmallDisk, calls, can_trace, strace};
use support::files::files;
use support::word;

use super::{DAY, Destination, HOUR, MINUTE, Runner, Server, chats, delete, exits, say};
use crate::rescue::{DAMAGED, damage};
use crate::run::{asking, command, succeeds};

#[tokio::test(flavor = "multi_thread")]
async fn a_runner_that_is_killed_during_an_upload_leaves_nothing_behind() {
    let Some(mut destination) = Destination::new().filter(|_| can_trace()) else { return };
    let server = Server::start();
    server.say("erased", "hello").await;
    destination.stores("full", 0, &server);
    server.delete("erased?erase=true").await;
    // The first rename is in scratch space. The second would publish the list, and the third the backup.
    for (rename, expected) in [(2, &["erased: hello"][..]), (3, &[])] {
        let killing = strace(calls::RENAME, &format!("signal=KILL:when={rename}"));
        let status =
            destination.command_under(&killing, "backups run --once", &server.url()).status().unwrap();
        assert_eq!(status.code(), None);
        assert_eq!(files(destination.dir.path()).len(), destination.files().len() + 1);
        assert!(!files(destination.scratch.path()).is_empty());
        assert_eq!(destination.restored(&[]).chats().await, expected);
    }
    destination.stores("recent", MINUTE, &server);
    assert_eq!(files(destination.dir.path()).len(), destination.files().len());
    assert!(files(destination.scratch.path()).is_empty());
}

#[test]
fn a_missing_or_damaged_link_causes_a_full_backup() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    for kind in ["full", "hourly", "hourly"] {
        destination.stores(kind, HOUR, &server);
    }
    fs::remove_file(&destination.paths("hourly")[0]).unwrap();
    exits(&mut destination.command("restore --from", &server.url()), 1, "backup 3 cannot be restored");
    exits(&mut destination.command("backups list", &server.url()), 0, "is number 1. It began 2 h ago");
    destination.stores("full", MINUTE, &server);
    fs::write(&destination.paths("full")[1], "damaged").unwrap();
    destination.stores("full", MINUTE, &server);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_backup_contributes_only_its_erasures() {
    let Some(mut destination) = Destination::new() else { return };
    let mut server = Server::start();
    server.say("broken", DAMAGED).await;
    server.say("erased", "hello").await;
    destination.stores("full", 0, &server);
    // After a restart, no message is cached.
    server.process.stop();
    server.process = server.node.start().unwrap();
    damage(&server.node);

    exits(&mut destination.round_after(10 * DAY, &server.url()), 3, "such as broken: ");
    destination.stores("hourly", MINUTE, &server);
    server.delete("erased?erase=true").await;
    server.say("new", "hello").await;
    exits(&mut destination.round_after(HOUR, &server.url()), 3, "backup 4 is incomplete");
    assert_eq!(destination.paths("incomplete").len(), 1);

    let new = Server::start();
    exits(&mut destination.command("restore --from", &new.url()), 0, "newer but incomplete. --at 4");
    assert_eq!(new.chats().await, [format!("broken: {DAMAGED}")]);
    let partial = Server::start();
    exits(&mut destination.command("restore --at 4 --from", &partial.url()), 3, "backups adopt");
    assert_eq!(partial.chats().await, ["new: hello"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_is_named_and_incremental_backups_continue() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    let Some(disk) = SmallDisk::mount(&server.dir.path().join("small"), 32 << 10) else { return };
    server.say("large", &String::from_iter((0..4_000).map(|_| word()))).await;
    destination.stores("full", -2 * DAY, &server);
    destination.stores("hourly", HOUR, &server);

    let is_full = format!("the scratch directory {} is full", disk.path().display());
    exits(
        destination.command("restore --from", &server.url()).arg("--scratch").arg(disk.path()),
        1,
        &is_full,
    );
    exits(asking(&server.process, &["backups", "run", "--once"]).arg(disk.path()), 1, "its disk is full");

    let mut run = asking(&server.process, &["backups", "run"]);
    let runner = Runner::start(run.arg(destination.dir.path()).arg("--scratch").arg(disk.path()));
    runner.logs(&is_full, 1).await;
    runner.logs(r#""kind":"hourly""#, 1).await;
    runner.stop();
    assert!(files(disk.path()).is_empty());
}

#[test]
fn a_key_with_the_right_backup_is_enough_and_a_newer_node_is_rejected() {
    let Some(mut destination) = Destination::new() else { return };
    let keys = destination.scratch.path().join("keys.toml");
    let secret = word();
    fs::write(&keys, format!("[runner]\nsecret = '{secret}'\nrights = ['backup']\n")).unwrap();
    let server =
        Server::with(|node| node.with_env("FASTPACA_API_KEY", word()).with_env("FASTPACA_KEYS_FILE", keys));
    exits(&mut destination.round_after(0, &server.url()), 1, "set FASTPACA_API_KEY");
    succeeds(destination.round_after(0, &server.url()).env("FASTPACA_API_KEY", secret));

    let next = format!("{}-{}", PROTOCOLS.1, PROTOCOLS.1 + 1);
    let newer = Server::with(|node| node.with_env("TEST_FASTPACA_PROTOCOLS", next));
    exits(&mut destination.round_after(0, &newer.url()), 1, "upgrade the command");
}

#[test]
fn mistyped_arguments_are_named() {
    let dir = support::test_dir();
    for (words, code, cause) in [
        ("backups run . --keep 6m", 2, "minutes or months"),
        ("backups run . --keep 7", 2, "at least 2d"),
        ("backups run . --every 0", 2, "from 1s to 1d"),
        ("backups list unmounted", 1, "cannot list unmounted: it does not exist"),
        ("backups list az://bucket", 2, "must be a directory, s3://"),
        ("restore --from .", 1, "contains no file"),
        ("restore --from . --erasures /dev/zero", 1, "/dev/zero: it has over 128 MiB"),
        ("restore --from . --at yesterday", 2, "a backup's number"),
    ] {
        exits(command(&Vec::from_iter(words.split(' '))).current_dir(dir.path()), code, cause);
    }
}

/// The nodes begin as `FASTPACA_TEST_LAST_RELEASE`, or else as this build with the last release's protocol.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "too long for CI: make soak runs it"]
async fn one_chain_spans_a_rolling_upgrade_and_the_loss_of_a_node() {
    let Some(mut destination) = Destination::new() else { return };
    let mut cluster = Cluster::prepare(Shape::of(3), 0).unwrap();
    let upgraded = Vec::from_iter(cluster.members.iter().map(|member| member.node.clone()));
    for member in &mut cluster.members {
        member.node = match std::env::var("FASTPACA_TEST_LAST_RELEASE") {
            Ok(program) => member.node.clone().with_server(&program),
            Err(_) => {
                member.node.clone().with_env("TEST_FASTPACA_PROTOCOLS", format!("{0}-{0}", PROTOCOLS.1 - 1))
            }
        };
    }
    cluster.start_all();
    cluster.wait_ready();
    let url = format!("http://{}", cluster.addresses().all()[1]);
    for index in 0..3 {
        say(&cluster.client(1), &format!("erased-{index}"), "hello").await;
    }
    exits(&mut destination.round_after(0, &url), 0, "(full,");
    for (index, node) in upgraded.into_iter().enumerate() {
        cluster.terminate(index);
        cluster.members[index].node = node;
        cluster.spawn(index);
        cluster.wait_ready();
        say(&cluster.client(1), &format!("kept-{index}"), "hello").await;
        delete(&cluster.client(1), &format!("erased-{index}?erase=true")).await;
        exits(&mut destination.round_after(HOUR, &url), 0, "(hourly,");
    }
    let expected = chats(&cluster.client(1)).await;
    cluster.kill(0);
    exits(&mut destination.round_after(MINUTE, &url), 0, "(recent,");

    let files = destination.files();
    cluster.kill(2);
    exits(&mut destination.round_after(30 * DAY, &url), 1, "no quorum");
    assert_eq!(destination.files(), files);
    assert_eq!(destination.restored(&[]).chats().await, expected);
}
