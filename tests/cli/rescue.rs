//! Backups and exports save all that can be read, and name the rest.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;

use memchr::memmem;
use serde_json::{Value, json};
use support::client::{Client, message};
use support::files::files;
use support::process::{Node, Process};
use support::{small_node, test_dir};

use crate::run::{asking, command, fails, fed, json_of, succeeds, text};

pub(crate) const DAMAGED: &str = "a rotten message";

/// Runs a command whose result is incomplete. Returns its output and its errors.
#[track_caller]
fn is_incomplete(command: &mut Command) -> (String, String) {
    let output = command.output().unwrap();
    let said = text(&output.stderr);
    assert!(output.status.code() == Some(3) && said.contains("is incomplete"), "{command:?}: {said}");
    (text(&output.stdout), said)
}

/// Changes one byte of each [`DAMAGED`] message on the disk.
pub(crate) fn damage(node: &Node) {
    for path in files(&node.data_dir().join("journal")) {
        let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
        for at in memmem::find_iter(&fs::read(&path).unwrap(), DAMAGED) {
            file.write_all_at(b"A", at as u64).unwrap();
        }
    }
}

async fn logs(server: &Process) -> Vec<(Value, usize)> {
    let client = Client::of(server);
    let mut logs = Vec::new();
    for listed in client.get("/v1/conversations").await.expect(200).json["conversations"].as_array().unwrap()
    {
        logs.push((listed["id"].clone(), client.log(listed["id"].as_str().unwrap()).await.len()));
    }
    logs
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_conversations_are_named_and_all_others_are_saved() {
    let dirs = [(); 3].map(|()| test_dir());
    let node = small_node(&dirs[0]);
    let mut server = node.start().unwrap();
    let client = Client::of(&server);
    // The damage of "late" is in its second excerpt, when the first one is written already.
    for (id, before, last) in
        [("a", 1, "fine"), ("early", 1, DAMAGED), ("late", 1_000, DAMAGED), ("z", 1, "fine")]
    {
        let events = json!({"create": {}, "events": vec![message("hello"); before]});
        client.post(&format!("/v1/conversations/{id}/events"), &events).await.expect(201);
        client.append(id, last).await.expect(201);
    }
    let file = |name: &str| dirs[0].path().join(name);
    succeeds(asking(&server, &["export", "--all", "-o"]).arg(file("export")));
    let complete = fs::read(file("export")).unwrap();
    succeeds(asking(&server, &["backup"]).arg(file("nightly")));
    fs::create_dir(file("destination")).unwrap();
    succeeds(asking(&server, &["backups", "run", "--once"]).arg(file("destination")));
    // After a restart, no message is cached.
    server.stop();
    let server = node.start().unwrap();
    damage(&node);
    let names_both = |said: &str| said.contains("left out early: ") && said.contains("left out late: ");
    let saved = [(json!("a"), 2), (json!("z"), 2)];

    let (summary, said) = is_incomplete(asking(&server, &["backup", "--json"]).arg(file("backup")));
    let summary = json_of(&summary);
    assert!(names_both(&said) && summary["conversations"] == 2 && summary["complete"] == false, "{summary}");
    let (verdict, said) = is_incomplete(command(&["backup", "verify"]).arg(file("backup")));
    assert!(names_both(&said) && !verdict.contains("whole"), "{verdict}{said}");
    let restored = small_node(&dirs[1]).start().unwrap();
    let (result, said) = is_incomplete(asking(&restored, &["restore", "--from-backup"]).arg(file("backup")));
    assert!(
        result.contains("restored 2 ") && said.contains("incomplete: it lacks 2 conversations"),
        "{said}"
    );
    assert_eq!(logs(&restored).await, saved);

    let (export, said) = is_incomplete(&mut asking(&server, &["export", "--all"]));
    assert!(names_both(&said), "{said}");
    assert_eq!(is_incomplete(&mut asking(&server, &["export", "a", "late", "z"])).0, export);
    let imported = small_node(&dirs[2]).start().unwrap();
    fed(asking(&imported, &["import"]), &export);
    assert_eq!(logs(&imported).await, saved);

    is_incomplete(asking(&server, &["export", "--all", "-o"]).arg(file("export")));
    fails(asking(&server, &["export", "late", "-o"]).arg(file("export")), 1);
    assert!(fs::read(file("export")).unwrap() == complete, "only a complete export replaces a file");
    succeeds(asking(&server, &["export", "a", "z", "-o"]).arg(file("export")));
    assert_eq!(fs::read_to_string(file("export")).unwrap(), export);
    assert!(!file("export.partial").exists());

    // A rescue takes the damaged messages from the earlier backup, and keeps the later writes.
    Client::of(&server).append("late", "later").await.expect(201);
    for earlier in ["nightly", "destination"] {
        let mut rescue = asking(&server, &["backup", "--json", "--local", "--fill-from"]);
        let summary = json_of(&succeeds(rescue.args([file(earlier), file(&format!("from-{earlier}"))])));
        assert!(summary["conversations"] == 4 && summary["versions"] == 1_012, "{summary}");
    }
}
