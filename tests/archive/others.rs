//! Recall across chats: an excerpt is stored nowhere, so nothing keeps it after its source is erased.

use std::fs;

use serde_json::{Value, json};
use support::client::Client;
use support::files::words_in;
use support::messages::{calling, tool_result, user};
use support::postgres::Postgres;
use support::{sealing, small_node, test_dir, word};

use crate::erasing::{erase, rows_with};
use crate::world::{World, fastpaca, text};

async fn expand(client: &Client, id: &str, user: &str, result: &str) -> String {
    let path = format!("/v1/conversations/{id}/others/expand?metadata.user={user}");
    let expanded = client.post(&path, &json!({"references": [result]})).await.expect(200).json;
    expanded["texts"][0].as_str().unwrap().to_owned()
}

async fn search(client: &Client) -> Value {
    client.get("/v1/conversations/calling/others?metadata.user=ann&q=passport").await.expect(200).json
}

#[tokio::test(flavor = "multi_thread")]
async fn no_copy_of_the_calling_chat_keeps_an_erased_source() {
    let Some(postgres) = Postgres::start() else { return };
    let url = postgres.url();
    let world = World::over(postgres, url, sealing);
    let client = &world.client;
    let run = |arguments: &[&str], url: &str| {
        let output = fastpaca(&[arguments, &["--url", url]].concat(), &world.url);
        assert!(output.status.success(), "{output:?}");
        text(&output.stdout).to_owned()
    };
    let words = [(); 2].map(|()| word());
    let [source, secret] = &words;
    let of_ann = json!({"metadata": {"user": "ann"}});
    for (id, said) in [(&**source, format!("My passport is {secret}.")), ("calling", "Passport?".into())] {
        let body = json!({"create": of_ann, "event": user(&said)});
        client.post(&format!("/v1/conversations/{id}/events"), &body).await.expect(201);
    }
    let found = search(client).await;
    let result = found["result"].as_str().unwrap();
    let events = [calling("a", "recall_other_chats"), tool_result("a", result), user("Thanks"), user("Next")];
    client.post("/v1/conversations/calling/events", &json!({"events": events})).await.expect(201);

    let fork = json!({"fork_of": {"id": "calling", "at_seq": 5}});
    client.put("/v1/conversations/fork", &fork).await.expect(201);
    let mut shared = client.get("/v1/conversations/calling/fingerprint").await.expect(200).json;
    (shared["id"], shared["see"]) = (json!("calling"), json!("all"));
    client
        .put("/v1/conversations/guest", &json!({"fork_of": shared, "metadata": {"user": "bo"}}))
        .await
        .expect(201);
    let plan = client
        .get("/v1/conversations/calling/compaction?budget_tokens=100&keep_tokens=12&input_tokens=2000")
        .await
        .expect(200)
        .json;
    let input = plan["transcript"].as_str().unwrap();
    assert!(input.contains("[excerpts of other chats"), "{plan}");
    let summary = json!({"from_seq": 1, "to_seq": 3, "replacement": [user(input)]});
    client.post("/v1/conversations/calling/compact", &summary).await.expect(200);

    let whole = expand(client, "calling", "ann", result).await;
    assert!(whole.contains(secret));
    assert_eq!(expand(client, "fork", "ann", result).await, whole);
    for user in ["bo", "ann"] {
        assert_eq!(expand(client, "guest", user, result).await, "[no longer available]");
    }
    world.archive_is_the_log().await;
    let dirs = [(); 3].map(|()| test_dir());
    let backups = [0, 1].map(|at| dirs[at].path().join("backup").display().to_string());
    run(&["backup", &backups[0]], &world.process.url(""));
    for from in [&["--from-backup", &backups[0]][..], &["--from-postgres"]] {
        let dir = test_dir();
        let restored = small_node(&dir).start().unwrap();
        run(&[&["restore"], from].concat(), &restored.url(""));
        assert_eq!(expand(&Client::of(&restored), "calling", "ann", result).await, whole, "{from:?}");
    }
    assert_eq!(words_in(world.node.data_dir(), &words), words, "the test must find what it looks for");
    assert_eq!(words_in(dirs[0].path(), &words), words);

    let erasure = format!("/v1/erasures/{}", erase(&world, source).await);
    world.until("it is done", async || client.get(&erasure).await.json["done_at"].is_string()).await;
    run(&["backup", &backups[1]], &world.process.url(""));
    let export = run(&["export", "--all"], &world.process.url(""));
    assert!(export.contains(result));
    fs::write(dirs[2].path().join("export"), export).unwrap();
    for dir in [world.node.data_dir(), dirs[1].path(), dirs[2].path()] {
        assert_eq!(words_in(dir, &words), [""; 0], "{}", dir.display());
    }
    assert_eq!(words.each_ref().map(|word| rows_with(&world, word)), [0, 0]);
    for id in ["calling", "fork"] {
        assert_eq!(expand(client, id, "ann", result).await, "[no longer available]");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trimmed_source_is_still_expanded_but_no_longer_searched() {
    let Some(postgres) = Postgres::start() else { return };
    let url = postgres.url();
    let world = World::over(postgres, url, |node| node.with_env("FASTPACA_TAIL_KEEP", "50"));
    let client = &world.client;
    let settings =
        json!({"metadata": {"user": "ann"}, "policy": {"strategy": "last_n", "config": {"limit": 20}}});
    for id in ["source", "calling"] {
        client.put(&format!("/v1/conversations/{id}"), &settings).await.expect(201);
    }
    client.append("source", "My passport is X-4471.").await.expect(201);
    let found = search(client).await;
    let result = found["result"].as_str().unwrap();
    let whole = expand(client, "calling", "ann", result).await;

    client
        .post("/v1/conversations/source/events", &json!({"events": vec![user("More"); 300]}))
        .await
        .expect(201);
    world.until("it is trimmed", async || client.metric("fastpaca_trimmed_events_total").await > 0.0).await;
    assert_eq!(expand(client, "calling", "ann", result).await, whole);
    let found = search(client).await;
    assert_eq!((&found["hits"], &found["partial"]), (&json!([]), &json!(true)));
}
