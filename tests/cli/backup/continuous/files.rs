//! The commands that read a destination's files without restoring them.

use std::fs;
use std::path::Path;

use support::client::Client;
use support::files::files;
use support::{sealing, test_dir};

use super::{Destination, HOUR, MINUTE, NOWHERE, Server, exits};
use crate::run::{asking, command, succeeds};

fn flip_middle(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_download_is_a_destination_with_one_chain_and_a_verification_names_what_is_damaged() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    for id in ["erased", "kept"] {
        server.say(id, "hello").await;
    }
    destination.stores("full", 0, &server);
    destination.stores("hourly", HOUR, &server);
    server.say("kept", "later").await;
    server.delete("erased?erase=true").await;
    destination.stores("recent", MINUTE, &server);

    let dir = test_dir();
    let copy = dir.path().join("copy");
    for _ in 0..2 {
        let mut download = destination.command("backups download --at 2", NOWHERE);
        exits(download.arg(&copy), 0, "backup 2 in 2 files, and 1 lists");
    }
    assert_eq!(files(&copy).len(), 3);
    let new = Server::start();
    succeeds(asking(&new.process, &["restore", "--from"]).arg(&copy));
    assert_eq!(new.chats().await, ["kept: hello"]);

    let verify = |options: &str| destination.command(format!("backups verify {options}").trim_end(), NOWHERE);
    exits(&mut verify(""), 0, "verified 3 backups and 1 lists");
    let hourly = destination.paths("hourly").remove(0);
    flip_middle(&hourly);
    let said = exits(&mut verify(""), 1, "undamaged is number 1,");
    assert!(said.contains("damaged\t0000000002_") && said.contains("unusable\t0000000003_"), "{said}");
    exits(&mut verify("--at 1"), 0, "verified 1 backups");
    fs::copy(&destination.paths("full")[0], &hourly).unwrap();
    exits(&mut verify(""), 1, "does not follow");
    fs::remove_file(hourly).unwrap();
    exits(&mut verify(""), 1, "unusable\t0000000003_");
    fs::write(&destination.paths("erasures")[0], "{").unwrap();
    exits(&mut verify("--at 1"), 1, ".erased\tit is cut off");
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_messages_are_repaired_from_a_destination() {
    let Some(mut destination) = Destination::new() else { return };
    let mut server = Server::with(sealing);
    server.say("chat", "hello").await;
    destination.stores("full", 0, &server);
    server.say("chat", "later").await;
    destination.stores("recent", MINUTE, &server);
    Client::of(&server.process).wipe_until_sealed().await;
    server.process.stop();
    for file in
        files(server.node.data_dir()).iter().filter(|file| file.extension() == Some("sealed".as_ref()))
    {
        fs::remove_file(file).unwrap();
    }
    server.process = server.node.start().unwrap();
    exits(&mut asking(&server.process, &["scrub"]), 3, "lost\tchat\t");

    exits(&mut destination.command("repair --at 1 --from", &server.url()), 3, "taken from the backup: 1");
    exits(&mut destination.command("repair --from", &server.url()), 0, "reading backup 2");
    assert_eq!(server.chats().await, ["chat: hello, later"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rescue_reads_its_earlier_backup_from_a_destination() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    server.say("chat", "hello").await;
    destination.stores("full", 0, &server);
    destination.stores("recent", MINUTE, &server);
    let mut rescue = destination.command("backup --local --fill-from", &server.url());
    let said = exits(rescue.arg(server.dir.path().join("rescue")), 0, "reading backup 2");
    assert!(said.contains("rescue: 1 conversations"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_salvage_applies_the_erasures_of_a_destination() {
    let Some(mut destination) = Destination::new() else { return };
    let mut server = Server::start();
    for id in ["erased", "kept"] {
        server.say(id, "hello").await;
    }
    server.copy_volume();
    server.delete("erased?erase=true").await;
    destination.stores("full", 0, &server);

    let backup = server.dir.path().join("salvaged");
    let mut salvage = command(&["salvage", "--erasures-from"]);
    salvage.args([destination.dir.path(), &server.dir.path().join("copy"), &backup]);
    exits(&mut salvage, 0, "salvaged: 1 conversations");
}
