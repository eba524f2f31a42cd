//! Old backups leave in time, and nothing else displaces a good one.

use std::fs;

use support::faults::{can_trace, strace};
use support::files::is_in_a_file;
use support::process::Node;

use super::{DAY, Destination, HOUR, MINUTE, Server, exits};
use crate::run::{command, succeeds};

#[tokio::test(flavor = "multi_thread")]
async fn erased_data_leaves_within_the_retention_and_a_wrong_clock_costs_only_old_chains() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    server.say("erased", "my passport number").await;
    destination.stores("full", 0, &server);
    let first = destination.paths("full").remove(0);
    let foreign = [
        first.with_extension("backup.bak"),
        first.with_file_name("monday.backup"),
        first.with_file_name("a.upload"),
    ];
    foreign.iter().for_each(|path| fs::write(path, "not the runner's").unwrap());
    server.delete("erased?erase=true").await;
    destination.stores("hourly", HOUR, &server);
    for _ in 0..6 {
        assert!(is_in_a_file(destination.dir.path(), "my passport number"));
        destination.stores("full", DAY, &server);
    }
    assert!(!is_in_a_file(destination.dir.path(), "my passport number"));
    assert_eq!(destination.paths("erasures").len(), 1, "the cluster still remembers the erasure");

    for days in [365, -365, -365, 365] {
        let before = destination.paths("full");
        server.say("clock", &days.to_string()).await;
        destination.stores("full", days * DAY, &server);
        destination.stores("recent", MINUTE, &server);
        assert!(before[2..].iter().all(|path| path.exists()), "{days}");
    }
    assert_eq!(destination.restored(&[]).chats().await, ["clock: 365, -365, -365, 365"]);

    let before_the_pause = destination.paths("full");
    for days in [30, 1, 1, 1] {
        destination.stores("full", days * DAY, &server);
    }
    let left = before_the_pause.iter().filter(|path| path.exists()).count();
    assert_eq!(left, 1, "only the chain of the fast clock stays");
    exits(&mut destination.command("backups list", &server.url()), 0, "dated in the future");
    destination.stores("full", 365 * DAY, &server);
    assert!(!before_the_pause.iter().any(|path| path.exists()));
    assert!(foreign.iter().all(|path| path.exists()));
}

#[test]
fn a_clock_that_is_behind_deletes_nothing_from_its_future() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    for _ in 0..4 {
        destination.stores("full", DAY, &server);
    }
    let week = destination.paths("full");
    destination.stores("full", -30 * DAY, &server);
    exits(&mut destination.command("backups prune --keep 7d", &server.url()), 0, "nothing to delete");
    assert!(week.iter().all(|path| path.exists()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_or_half_restored_cluster_displaces_nothing() {
    let Some(mut destination) = Destination::new() else { return };
    let with_large_limits = |node: Node| {
        node.with_env("FASTPACA_BODY_MAX_BYTES", "2MiB")
            .with_env("FASTPACA_BATCH_BODY_MAX_BYTES", "2MiB")
            .with_env("FASTPACA_SEGMENT_BYTES", "8MiB")
    };
    let old = Server::with(with_large_limits);
    old.say("a", "hello").await;
    old.say("b", &"long ".repeat(240_000)).await;
    destination.stores("full", 0, &old);
    let files = destination.files();

    // Its smaller limits end the restore halfway.
    let mut new = Server::start();
    for lacking in ["lacks 2 conversations", "lacks 1 conversations"] {
        exits(&mut destination.round_after(30 * DAY, &new.url()), 1, "belongs to cluster");
        let said = exits(&mut destination.command("backups adopt", &new.url()), 1, lacking);
        assert_eq!(said.contains("b: it is missing or incomplete"), lacking.contains('1'), "{said}");
        exits(&mut destination.command("restore --from", &new.url()), 1, "use --at 1");
    }
    assert_eq!(destination.files(), files);

    old.say("a", "more").await;
    destination.stores("full", 0, &old);
    new.process.stop();
    new.process = with_large_limits(new.node.clone()).start().unwrap();
    exits(&mut destination.command("restore --from", &new.url()), 1, "other versions");
    exits(&mut destination.command("restore --at 1 --from", &new.url()), 0, "restored 2 conversations");
    exits(
        &mut destination.command("backups adopt", &new.url()),
        1,
        "of backup 2 in whole or in part, such as a:",
    );
    exits(&mut destination.command("backups adopt --force", &new.url()), 0, "stored backup 3");
    assert_eq!(destination.paths("full").len(), 3, "adopting prunes nothing");
}

#[test]
fn a_daily_round_that_comes_a_little_early_takes_the_full_backup() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    destination.stores("full", 0, &server);
    destination.stores("full", DAY - 5 * MINUTE, &server);
    destination.stores("hourly", DAY - HOUR, &server);
}

#[test]
fn nothing_is_pruned_after_a_failed_listing() {
    let Some(mut destination) = Destination::new().filter(|_| can_trace()) else { return };
    let server = Server::start();
    destination.stores("full", -20 * DAY, &server);
    destination.stores("full", DAY, &server);
    let files = destination.files();
    // Each of a round's two listings takes two calls. The first has returned the files when the second fails.
    for call in [2, 4] {
        let mut failing = strace("getdents64", &format!("error=EIO:when={call}"));
        failing.push(format!("--trace-path={}", destination.dir.path().display()));
        exits(
            &mut destination.command_under(&failing, "backups run --once", &server.url()),
            1,
            "cannot list",
        );
        assert_eq!(destination.files(), files);
    }
    destination.stores("full", 19 * DAY, &server);
    assert_eq!(destination.files()[0], files[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_runners_leave_only_backups_that_verify() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    for (step, seconds) in [0, HOUR, 4 * DAY, 4 * DAY, HOUR, MINUTE].into_iter().enumerate() {
        server.say(&format!("chat-{step}"), "hello").await;
        if step > 0 {
            server.delete(&format!("chat-{}?erase=true", step - 1)).await;
        }
        let runners =
            [seconds, 0].map(|seconds| destination.round_after(seconds, &server.url()).spawn().unwrap());
        // One fails if the other prunes a list that it is about to read.
        assert!(runners.map(|mut runner| runner.wait().unwrap().success()).contains(&true));
    }
    let files = destination.files();
    assert_ne!(files[0]["number"], 1, "a chain was pruned");
    for backup in files.iter().filter(|file| file["kind"] != "erasures") {
        let chain = backup["chain"].as_array().unwrap().iter().map(|file| file.as_str().unwrap());
        succeeds(command(&["backup", "verify"]).args(chain).current_dir(destination.dir.path()));
    }
    assert_eq!(destination.restored(&[]).chats().await, ["chat-5: hello"]);
}
