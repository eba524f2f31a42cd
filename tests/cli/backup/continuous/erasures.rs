//! No restore from a destination brings back erased data, whichever backup it selects.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::json;
use support::files::copy_dir;
use support::skip::skip;
use support::{small_node, test_dir};

use super::{DAY, Destination, HOUR, MINUTE, Server, exits};
use crate::run::{asking, given, json_of, succeeds, text};
use crate::terminal::{SCRIPT, at_terminal};

impl Server {
    pub(super) fn copy_volume(&mut self) {
        self.process.stop();
        copy_dir(self.node.data_dir(), &self.dir.path().join("copy"));
        self.process = self.node.start().unwrap();
    }

    /// Starts a second server on the copy of the volume.
    pub(super) fn start_copy(&self) -> Server {
        let dir = test_dir();
        let node = small_node(&dir);
        copy_dir(&self.dir.path().join("copy"), node.data_dir());
        Server { process: node.start().unwrap(), node, dir }
    }

    pub(super) fn roll_back(&mut self) {
        self.process.stop();
        fs::remove_dir_all(self.node.data_dir()).unwrap();
        copy_dir(&self.dir.path().join("copy"), self.node.data_dir());
        self.process = self.node.start().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_backup_is_restored_without_what_was_erased_later() {
    let Some(mut destination) = Destination::new() else { return };
    let old = Server::start();
    for id in ["erased", "kept", "later", "redacted", "reused"] {
        old.say(id, "hello").await;
    }
    destination.stores("full", 0, &old);
    let earlier = destination.now().to_string();
    for path in ["erased?erase=true", "redacted/events/1", "reused?erase=true"] {
        old.delete(path).await;
    }
    old.say("reused", "second").await;
    destination.stores("recent", 5 * MINUTE, &old);

    let files = destination.files();
    let new = destination.restored(&[]);
    assert_eq!(new.chats().await, ["kept: hello", "later: hello", "redacted: -", "reused: second"]);
    assert_eq!(destination.files(), files, "a restore writes nothing");
    exits(&mut destination.round_after(MINUTE, &new.url()), 1, "backups adopt");
    new.delete("later?erase=true").await;
    exits(&mut destination.command("backups adopt", &new.url()), 0, "(full,");
    exits(&mut destination.round_after(MINUTE, &old.url()), 1, "belongs to cluster");
    destination.stores("recent", MINUTE, &new);

    assert_eq!(destination.restored(&["--at", &earlier]).chats().await, ["kept: hello", "redacted: -"]);
    exits(
        &mut destination.command("restore --at 2020-01-01 --from", &new.url()),
        1,
        "no complete backup that began",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_round_uploads_only_new_erasures_and_its_chain_restores_all() {
    // Their list is too large to be read into memory.
    const OLD: u128 = 12_000;
    let Some(mut destination) = Destination::new() else { return };
    let restore = |server: &Server, backups: &[std::path::PathBuf], options: &[&str]| {
        let backups = backups.iter().flat_map(|path| ["--from-backup".as_ref(), path.as_os_str()]);
        succeeds(asking(&server.process, &["restore"]).args(backups).args(options));
    };
    let server = Server::start();
    let (empty, list) = (server.dir.path().join("empty"), server.dir.path().join("list"));
    succeeds(asking(&server.process, &["backup"]).arg(&empty));
    let line = |n: u128| {
        let digest = format!("{:032x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835));
        json!({"digest": digest, "below_version": 3, "erased_at": "2026-01-01T00:00:00Z", "group": n as u8})
    };
    let lines = (1..=OLD).map(line).chain([json!({"erasures": OLD as u64})]);
    fs::write(&list, String::from_iter(lines.map(|line| format!("{line}\n")))).unwrap();
    restore(&server, &[empty], &["--erasures", list.to_str().unwrap()]);
    for id in ["hourly", "recent", "redacted", "reused"] {
        server.say(id, "hello").await;
    }
    server.delete("reused?erase=true").await;
    server.say("reused", "second").await;
    server.delete("redacted/events/1").await;
    destination.stores("full", 0, &server);
    for (kind, seconds) in [("hourly", HOUR), ("recent", MINUTE)] {
        server.delete(&format!("{kind}?erase=true")).await;
        destination.stores(kind, seconds, &server);
    }

    let uploaded = Vec::from_iter(destination.files().iter().map(|file| file["bytes"].as_u64().unwrap()));
    assert!(uploaded.len() == 6 && uploaded[2..].iter().all(|bytes| *bytes < 4_000), "{uploaded:?}");
    let new = Server::start();
    restore(&new, &["full", "hourly", "recent"].map(|kind| destination.paths(kind).remove(0)), &[]);
    assert_eq!(new.chats().await, ["redacted: -", "reused: second"]);
    let remembered = |server: &Server| {
        let list = asking(&server.process, &["erasures", "--since", "2026-01-01"]).output().unwrap();
        BTreeSet::from_iter(
            text(&list.stdout).lines().filter(|line| line.contains("digest")).map(str::to_owned),
        )
    };
    let all = remembered(&server);
    assert!(all.len() as u128 == OLD + 4 && remembered(&new).is_superset(&all), "{}", all.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn erasures_that_a_rollback_has_undone_outlive_the_retention_and_are_applied_again() {
    let Some(mut destination) = Destination::new() else { return };
    let mut server = Server::start();
    for id in ["other", "private", "redacted"] {
        server.say(id, "hello").await;
    }
    destination.stores("full", 0, &server);
    server.copy_volume();
    server.say("other", "abandoned").await;
    server.say("reused", "abandoned").await;
    for path in ["private?erase=true", "redacted/events/1", "reused?erase=true", "other/events/2"] {
        server.delete(path).await;
    }
    destination.stores("hourly", HOUR, &server);
    let first_list = destination.paths("erasures").remove(0);

    server.roll_back();
    // These take the seq and the ID of erased data, and must stay.
    server.say("other", "afresh").await;
    server.say("reused", "afresh").await;
    server.say("private", "more").await;
    let said = exits(&mut destination.round_after(MINUTE, &server.url()), 3, "has lost 2 erasures");
    assert!(said.contains("backups adopt --force"), "{said}");
    exits(&mut destination.command("backups adopt --force", &server.url()), 3, "has lost 2 erasures");
    for seconds in [MINUTE, 20 * DAY, 20 * DAY, 20 * DAY] {
        exits(&mut destination.round_after(seconds, &server.url()), 3, "has lost 2 erasures");
    }
    assert!(!first_list.exists());
    let expected = ["other: hello, afresh", "redacted: -", "reused: afresh"];
    assert_eq!(destination.restored(&[]).chats().await, expected);

    for report in ["applied 2 erasures", "applied 0 erasures"] {
        exits(&mut destination.command("backups reapply-erasures", &server.url()), 0, report);
    }
    assert_eq!(server.chats().await, expected);
    destination.stores("full", 20 * DAY, &server);
    let oldest = destination.files()[0]["number"].to_string();
    assert_eq!(destination.restored(&["--at", &oldest]).chats().await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_without_an_identity_destroys_nothing_in_a_running_cluster() {
    let mut server = Server::start();
    server.say("private", "hello").await;
    server.copy_volume();
    server.delete("private?erase=true").await;
    let list = succeeds(&mut asking(&server.process, &["erasures", "--since", "2026-01-01"]));
    server.roll_back();

    let path = server.dir.path().join("list");
    let mut reapply = asking(&server.process, &["backups", "reapply-erasures", "--erasures"]);
    reapply.arg(&path);
    let (erasure, end) = list.split_once('\n').unwrap();
    let mut erasure = json_of(erasure);
    erasure.as_object_mut().unwrap().remove("identity").unwrap();
    fs::write(&path, format!("{erasure}\n{end}")).unwrap();
    exits(&mut reapply, 3, "private: kept in doubt");
    assert_eq!(server.chats().await, ["private: hello"]);

    fs::write(&path, list).unwrap();
    exits(&mut reapply, 0, "private: erased again");
    assert!(server.chats().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_list_stops_a_restore_but_no_backup() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    server.say("erased", "hello").await;
    destination.stores("full", 0, &server);
    server.delete("erased?erase=true").await;
    destination.stores("recent", MINUTE, &server);
    let list = destination.paths("erasures").remove(0);
    fs::write(&list, "{").unwrap();
    let said = exits(&mut destination.round_after(MINUTE, &server.url()), 3, "is damaged");
    assert!(said.contains("stored backup 3"), "{said}");

    let new = Server::start();
    let mut restore = destination.command("restore --at 1 --from", &new.url());
    exits(&mut restore, 1, "Move it out");
    fs::remove_file(list).unwrap();
    exits(&mut restore, 0, "left out as erased: 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn erasures_of_a_copy_are_withdrawn_and_all_others_keep_applying() {
    let Some(mut destination) = Destination::new() else { return };
    let mut production = Server::start();
    for id in ["a", "b", "erased", "other", "redacted"] {
        production.say(id, "hello").await;
    }
    destination.stores("full", 0, &production);
    production.copy_volume();
    let staging = production.start_copy();
    for path in ["a?erase=true", "b?erase=true", "other?erase=true", "redacted/events/1"] {
        staging.delete(path).await;
    }
    // The original has not backed up since the copy, so the destination cannot tell them apart.
    destination.stores("recent", MINUTE, &staging);
    production.delete("erased?erase=true").await;
    production.say("a", "more").await;
    let url = production.url();
    let said = exits(&mut destination.round_after(MINUTE, &url), 3, "has lost 4 erasures");
    assert!(said.contains("--dry-run") && said.contains("is behind backup 2"), "{said}");
    exits(&mut destination.command("backups adopt --force", &url), 3, "has lost 4 erasures");

    let files = destination.files();
    let said =
        exits(&mut destination.command("backups reapply-erasures --dry-run", &url), 0, "would apply 4");
    assert!(said.contains("a: erased at ") && said.contains("redacted: event 1 redacted at "), "{said}");
    assert_eq!(said.matches("has newer messages").count(), 1, "{said}");
    exits(&mut destination.command("backups withdraw-erasures --all --dry-run", &url), 0, "would withdraw 4");
    let mut withdraw = destination.command("backups withdraw-erasures", &url);
    exits(withdraw.arg("erased"), 3, "erased: no list has an erasure of data that is still in the cluster");
    let spare = destination.restored(&[]);
    exits(&mut destination.command("backups withdraw-erasures --all", &spare.url()), 1, "does not own");
    assert_eq!(spare.chats().await, ["redacted: -"]);
    assert_eq!(destination.files(), files);

    exits(withdraw.args(["a", "b", "redacted"]), 3, "withdrew 3 erasures");
    let live = ["a: hello, more", "b: hello", "redacted: hello"];
    assert_eq!(destination.restored(&[]).chats().await, live);
    assert_eq!(
        destination.restored(&["--at", "1"]).chats().await,
        ["a: hello", "b: hello", "redacted: hello"]
    );
    exits(destination.command("backups withdraw-erasures --undo", &url).arg("b"), 0, "reinstated 1");

    // The lists of the copy and the withdrawal are pruned.
    for _ in 0..3 {
        exits(&mut destination.round_after(20 * DAY, &url), 3, "has lost 2 erasures");
    }
    assert!(destination.files().iter().all(|file| file["number"].as_u64() > Some(5)));
    assert_eq!(destination.restored(&[]).chats().await, [live[0], live[2]]);
    exits(&mut destination.command("backups withdraw-erasures --all", &url), 0, "withdrew 2");
    destination.stores("full", 20 * DAY, &production);
    assert_eq!(production.chats().await.len(), 4);
    assert_eq!(destination.restored(&[]).chats().await, production.chats().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_is_asked_before_erasures_are_applied_again_or_withdrawn() {
    if !Path::new(SCRIPT).exists() {
        return skip("Install script from util-linux.");
    }
    let Some(mut destination) = Destination::new() else { return };
    let mut server = Server::start();
    server.say("private", "hello").await;
    server.copy_volume();
    server.delete("private?erase=true").await;
    destination.stores("full", 0, &server);
    server.roll_back();

    let typed = |words: &str, keys: &str| {
        let command = format!("backups {words} {}", destination.dir.path().display());
        let output = given(at_terminal(&server.process, &command), keys.as_bytes());
        (output.status.success(), text(&output.stdout))
    };
    let (done, said) = typed("withdraw-erasures --all", "n\n");
    assert!(!done && said.contains("private: erased at") && said.contains("nothing was changed"), "{said}");
    let (done, said) = typed("reapply-erasures", "n\n");
    assert!(!done && said.contains("Erase 1 conversations and redact 0 messages for good?"), "{said}");
    assert_eq!(server.chats().await, ["private: hello"]);
    let (done, said) = typed("reapply-erasures", "y\n");
    assert!(done && said.contains("private: erased again"), "{said}");
}
