//! Keeps data of this version for the tests of later ones. Run it once for each release:
//!
//! ```text
//! cargo test --test released keep_this_version -- --ignored
//! ```
//!
//! With `FASTPACA_TEST_SERVER`, it keeps data of that build instead. Rename the folder to its commit then.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Client, Response, message};
use support::messages::{calling, tool_result};
use support::process::{self, Node, Process, program};
use support::rich::fill;

use crate::{chats, folder, has_sealed_files};

/// What is read of each conversation, after its path.
const READS: [&str; 9] = [
    "",
    "/edits",
    "/window?format=openai-chat",
    "/window",
    "/window?budget_tokens=90&explain=true",
    "/window?at_version=4",
    "/events?limit=1000",
    "/events?from_seq=-3",
    "/tail?offset=1&limit=4",
];

fn policies() -> [Value; 9] {
    [
        json!({"strategy": "last_n", "config": {"limit": 6}}),
        json!({"strategy": "last_n", "config": {"max_tokens": 60}}),
        json!({"strategy": "last_n", "config": {"limit": 9, "pairing": "off"}}),
        json!({"strategy": "last_n", "config": {"limit": 40, "cut_to": 0.6}}),
        json!({"strategy": "skip_parts"}),
        json!({"strategy": "skip_parts", "config": {"skip_kinds": ["tool_result"]}}),
        json!({"strategy": "strip_tool_results"}),
        json!({"strategy": "manual"}),
        json!({"strategy": "auto"}),
    ]
}

/// Creates conversations with rewinds, redactions and forks, and erases one. Returns the ids of the others.
async fn branch(client: &Client) -> Vec<String> {
    let call = calling("c", "stock");
    let result = tool_result("c", "41");
    let events = |events: &[&Value]| ("events", json!({"create": {}, "events": events}));
    let rewind = |to_seq: i64| ("rewind", json!({"to_seq": to_seq}));
    let summary =
        |from_seq: u64| ("compact", json!({"from_seq": from_seq, "replacement": [message("summary")]}));
    let text = message("hello");
    let regenerate = [events(&[&text, &text]), rewind(-1)];
    let crowd = [vec![regenerate.clone(); 502].concat(), vec![events(&[&text]), summary(1)]].concat();
    let histories = [
        // Two summaries meet between two rewound ranges.
        (
            "kept-adjacent",
            [&regenerate[..], &[summary(1), events(&[&text]), rewind(2), events(&[&text]), summary(3)]]
                .concat(),
        ),
        // The id of a rewound call is used again.
        ("kept-called-again", vec![events(&[&text, &call]), rewind(1), events(&[&call, &result])]),
        ("kept-late-result", vec![events(&[&text, &call]), rewind(1), events(&[&result, &text])]),
        // A summary covers more rewound ranges than may be in force.
        ("kept-crowd", [&crowd[..], &crowd[..]].concat()),
    ];
    let mut ids = Vec::new();
    for (id, history) in histories {
        let path = format!("/v1/conversations/{id}");
        for (route, body) in history {
            let response = client.post(&format!("{path}/{route}"), &body).await;
            assert!(response.status < 300, "{id}: {response:?}");
        }
        client.request(Method::DELETE, &format!("{path}/events/1"), None).await.unwrap().expect(202);
        let at_seq = client.get(&path).await.expect(200).json["last_seq"].take();
        client
            .put(&format!("{path}-fork"), &json!({"fork_of": {"id": id, "at_seq": at_seq}}))
            .await
            .expect(201);
        ids.extend([id.to_owned(), format!("{id}-fork")]);
    }
    client.create("kept-erased").await;
    client
        .request(Method::DELETE, "/v1/conversations/kept-erased?erase=true", None)
        .await
        .unwrap()
        .expect(202);
    ids
}

/// Creates a conversation whose requests show when its message was sent. Returns its ID.
async fn timed(client: &Client) -> String {
    let mut event = message("What about tomorrow?");
    event["created_at"] = json!("2026-03-27T10:00:00+01:00");
    event["metadata"] = json!({"window": {"timed": true}});
    let path = "/v1/conversations/kept-timed";
    client.post(&format!("{path}/events"), &json!({"create": {}, "event": event})).await.expect(201);
    assert!(client.get(&format!("{path}/window?format=openai-chat")).await.text.contains("[Sent Friday"));
    "kept-timed".to_owned()
}

/// Runs one round of continuous backups.
fn back_up_to(destination: &Path, server: &Process) {
    fs::create_dir_all(destination).unwrap();
    let mut runner = program(&process::server());
    runner.args(["backups", "run", "--once", "--url", &server.url("")]).arg(destination);
    assert!(runner.status().unwrap().success());
}

/// The commit that is checked out. Ends with `-dirty` if files were changed since.
fn commit() -> String {
    let mut git = Command::new("git");
    let said = git.args(["describe", "--always", "--dirty", "--exclude", "*"]).output().unwrap();
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
    String::from_utf8(said.stdout).unwrap().trim().to_owned()
}

fn pack(dir: &Path, what: &str, archive: &Path) {
    let mut tar = Command::new("tar");
    let mut tar = tar.arg("-c").arg("-C").arg(dir).arg(what).stdout(Stdio::piped()).spawn().unwrap();
    zstd::stream::copy_encode(tar.stdout.take().unwrap(), File::create(archive).unwrap(), 19).unwrap();
    assert!(tar.wait().unwrap().success());
}

/// Returns the request that expands a reference to another chat, with its response.
async fn recall_other_chat(client: &Client) -> Value {
    for id in ["source", "recalling"] {
        let said = message(&format!("{}My passport expires in May.", "Grüße. ".repeat(60)));
        let body = json!({"create": {"metadata": {"keeper": 7}}, "event": said});
        client.post(&format!("/v1/conversations/{id}/events"), &body).await.expect(201);
    }
    let found =
        client.get("/v1/conversations/recalling/others?metadata.keeper=7&q=passport").await.expect(200);
    let path = "/v1/conversations/recalling/others/expand?metadata.keeper=7";
    let body = json!({"references": [found.json["result"]]});
    let expanded = client.post(path, &body).await.expect(200);
    assert!(expanded.text.contains("expires in May"));
    json!({"path": path, "body": body, "answer": expanded.json})
}

#[tokio::test]
#[ignore = "it writes a folder that is kept: once for each release"]
async fn keep_this_version() {
    let kept = folder().join(commit());
    fs::create_dir(&kept).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let node = Node::in_dir(dir.path()).with_data_dir(&dir.path().join("one"));
    let node = node
        .with_env("FASTPACA_CHECKPOINT_INTERVAL_MS", "3600000")
        .with_env("FASTPACA_CHECKPOINT_BYTES", "64GiB");
    let mut server = support::sealing(node.clone()).start().unwrap();
    let client = Client::of(&server);
    let mut with_ids = chats::finished(&client, "kept-sealed").await;
    let sealed = fill(&client, "kept-sealed").await;
    let expansion = recall_other_chat(&client).await;
    client.wipe_until_sealed().await;
    // An earlier wipe may have sealed only a part.
    client.wipe().await;
    server.stop();

    let mut server = node.start().unwrap();
    with_ids.extend(chats::finished(&Client::of(&server), "kept-saved").await);
    chats::leave_open(&Client::of(&server), "open-saved").await;
    let destination = dir.path().join("destination");
    back_up_to(&destination, &server);
    // This makes the last checkpoint. A later release has to apply all that follows from the log.
    server.stop();
    let mut server = node.start().unwrap();
    let client = Client::of(&server);

    with_ids.extend(chats::finished(&client, "kept-logged").await);
    chats::leave_open(&client, "open-logged").await;
    let mut ids = [branch(&client).await, with_ids.clone(), sealed].concat();
    ids.push(timed(&client).await);
    for (n, policy) in policies().into_iter().enumerate() {
        let filled = fill(&client, &format!("kept-{n}")).await;
        client.put(&format!("/v1/conversations/{}", filled[0]), &json!({"policy": policy})).await.expect(200);
        ids.extend(filled);
    }
    let mut paths = vec!["/v1/conversations?prefix=kept&limit=1000".to_owned()];
    for id in ids {
        paths.extend(READS.map(|read| format!("/v1/conversations/{id}{read}")));
    }
    for id in with_ids {
        let reads = [
            format!("events/{}", chats::MESSAGE),
            "events?include_taken_back=false&versions=true".to_owned(),
            "window?format=gemini-interactions".to_owned(),
            "queue".to_owned(),
            "checkpoints".to_owned(),
            format!("checkpoints?keys={}", chats::LAZY_KEY),
        ];
        paths.extend(reads.map(|read| format!("/v1/conversations/{id}/{read}")));
        paths.extend((1..=8).map(|seq| format!("/v1/conversations/{id}/events/{seq}/sent")));
    }
    let responses = File::create(kept.join("answers.jsonl.zst")).unwrap();
    let mut responses = zstd::Encoder::new(responses, 19).unwrap();
    for path in paths {
        let Response { status, json: body, .. } = client.get(&path).await;
        assert!(status < 500, "{path}: {body}");
        // The words of an error may change.
        let response = if status == 200 { body } else { json!({}) };
        writeln!(responses, "{}", json!({"path": path, "status": status, "answer": response})).unwrap();
    }
    writeln!(responses, "{expansion}").unwrap();
    responses.finish().unwrap();

    let mut backup = program(&process::server());
    backup.args(["backup", "--url", &server.url("")]).arg(kept.join("backup.fastpaca"));
    assert!(backup.status().unwrap().success());
    back_up_to(&destination, &server);
    pack(dir.path(), "destination", &kept.join("destination.tar.zst"));
    // This fork has more than 1,000 rewound ranges in force. 36387b45 commits it, and then stops for good.
    let fork = json!({"fork_of": {"id": "kept-crowd-fork", "at_seq": 2_008}});
    let _ = client.request(Method::PUT, "/v1/conversations/uncovered", Some(&fork)).await;
    server.kill();
    assert!(has_sealed_files(node.data_dir()));
    pack(dir.path(), "one", &kept.join("node.tar.zst"));
}
