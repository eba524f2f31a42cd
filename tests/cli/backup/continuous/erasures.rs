//! No restore from a destination brings back erased data, whichever backup it selects.

use std::fs;

use support::files::copy_dir;

use super::{DAY, Destination, HOUR, MINUTE, Server, exits};
use crate::run::{asking, json_of, succeeds};

impl Server {
    fn copy_volume(&mut self) {
        self.process.stop();
        copy_dir(self.node.data_dir(), &self.dir.path().join("copy"));
        self.process = self.node.start().unwrap();
    }

    fn roll_back(&mut self) {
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
