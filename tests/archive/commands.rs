//! The commands for an archive: updating the schema, verifying, and restoring a cluster.

use serde_json::{Value, json};
use support::client::{Client, text_of};
use support::ids::any_ids;
use support::messages::{tool_result, user};
use support::postgres::Postgres;
use support::{create_conversations, small_node, test_dir};

use crate::world::{World, encoded, failures, fastpaca, fill, text};

#[tokio::test(flavor = "multi_thread")]
async fn the_schema_may_be_left_to_a_command() {
    let Some(postgres) = Postgres::start() else { return };
    let url = postgres.url();
    let world = World::over(postgres, url, |node| node.with_env("FASTPACA_MIGRATE", "false"));
    let ids = create_conversations(&world.client, "migrate", 2).await;
    world.failed("schema").await;
    world.until("it says what to do", async || world.process.log().contains("run `fastpaca migrate`")).await;
    assert_eq!(world.postgres.sql("SELECT to_regnamespace('fastpaca') IS NULL"), "t");
    world.append(&ids, "served all the same").await;
    let migrated = fastpaca(&["migrate"], &world.url);
    assert_eq!(
        text(&migrated.stdout),
        "applied: archive, summarize, dates, erased, event_ids, expiry, erasure, tool_links, taken_back, \
         event_metadata, queue, copies\n",
        "{migrated:?}"
    );
    world.archive_is_the_log().await;
    let again = fastpaca(&["migrate"], &world.url);
    assert_eq!(text(&again.stdout), "the archive's schema is up to date\n");
    world.postgres.sql("UPDATE fastpaca.migrations SET checksum = ''");
    assert_eq!(fastpaca(&["migrate"], &world.url).status.code(), Some(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn differences_are_found_and_named() {
    let Some(world) = World::start() else { return };
    let ids = fill(&world.client, "v").await;
    world.archive_is_the_log().await;
    let cluster = world.cluster_id().await;
    let damages = [
        (
            "UPDATE fastpaca.events SET body = replace(body, '0.7', '0.8') WHERE conversation_id = 'v-rich' AND seq = 8",
            "v-rich: version 8 is another",
        ),
        (
            "UPDATE fastpaca.events SET token_count = 8 WHERE conversation_id = 'v-gone' AND seq = 9",
            "v-gone: version 9 is another",
        ),
        (
            "UPDATE fastpaca.events SET digest = '\\x00112233445566778899aabbccddeeff' WHERE seq = 10",
            "the digest of version 10",
        ),
        (
            "DELETE FROM fastpaca.events WHERE conversation_id = 'v-rich' AND seq = 11",
            "v-rich: version 11 is not in the archive",
        ),
        (
            "DELETE FROM fastpaca.changes WHERE conversation_id = 'v-gone' AND version = 0",
            "v-gone: version 0 is not in the archive",
        ),
        (
            "UPDATE fastpaca.changes SET payload_text = '{}' WHERE conversation_id = 'v-gone' AND kind = 'settings'",
            "v-gone: version 184 of v-gone in the archive",
        ),
    ];
    for (damage, _) in &damages {
        world.postgres.sql(damage);
    }
    world.postgres.sql(&format!(
        "INSERT INTO fastpaca.conversations SELECT cluster_id, 'stranger', status, version, archived_version, last_seq,
            token_budget, trigger_ratio, policy, metadata, metadata_text, created_at, updated_at
         FROM fastpaca.conversations WHERE id = 'v-rich' AND cluster_id = '{cluster}'"
    ));
    let verified = world.verify(&[]);
    assert_eq!(verified.status.code(), Some(1));
    let said = text(&verified.stderr);
    for (_, finding) in damages {
        assert!(said.contains(finding), "{finding:?} is missing in\n{said}");
    }
    assert!(said.contains("stranger: in the archive, and not in the log"), "{said}");
    let one = world.verify(&["--conversation", &ids[1]]);
    assert!(!text(&one.stderr).contains("v-rich"));
    assert_eq!(failures(&world.client, "conflict").await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_id_survives_the_archive() {
    let Some(world) = World::start() else { return };
    let ids = any_ids(200);
    for id in &ids {
        world.client.create(&encoded(id)).await;
        world.client.append(&encoded(id), id).await.expect(201);
    }
    world.archive_is_the_log().await;
    let dir = test_dir();
    let fresh = small_node(&dir).start().unwrap();
    let restored = fastpaca(&["restore", "--from-postgres", "--url", &fresh.url("")], &world.url);
    assert!(restored.status.success(), "{restored:?}");
    let client = Client::of(&fresh);
    for id in &ids {
        assert_eq!(text_of(&client.log(&encoded(id)).await[0]), id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_known_by_their_ids_after_a_restore() {
    let Some(world) = World::start() else { return };
    let events: Vec<Value> =
        (0..200).map(|id| json!({"id": format!("m{id}"), "role": "user", "parts": []})).collect();
    let body = json!({"events": events, "format": "ai-sdk"});
    world.client.create("chat").await;
    world.client.post("/v1/conversations/chat/events", &body).await.expect(201);
    world.append(&["chat".to_owned()], "without an id").await;
    world.archive_is_the_log().await;
    let dir = test_dir();
    let fresh = small_node(&dir).start().unwrap();
    let restored = fastpaca(&["restore", "--from-postgres", "--url", &fresh.url("")], &world.url);
    assert!(restored.status.success(), "{restored:?}");
    let known = Client::of(&fresh).post("/v1/conversations/chat/events", &body).await.expect(200).json;
    assert_eq!((&known["deduped"], &known["last_seq"]), (&json!(true), &json!(200)));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_of_an_older_version_is_restored() {
    let Some(world) = World::start() else { return };
    world.client.create("chat").await;
    world.append(&["chat".to_owned()], "hello").await;
    world.archive_is_the_log().await;
    // As 0.1.0 has left it.
    world.postgres.sql(
        "ALTER TABLE fastpaca.events DROP COLUMN created_at, DROP COLUMN event_id, DROP COLUMN tool_links;
         ALTER TABLE fastpaca.conversations DROP COLUMN expires_at, DROP COLUMN expires_after_ms;
         DROP TABLE fastpaca.erased",
    );
    let dir = test_dir();
    let fresh = small_node(&dir).start().unwrap();
    let restored = fastpaca(&["restore", "--from-postgres", "--url", &fresh.url("")], &world.url);
    assert_eq!(text(&restored.stdout), "restored 1 conversations with 2 versions\n", "{restored:?}");
    assert_eq!(Client::of(&fresh).everything("chat").await, world.client.everything("chat").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_and_expired_conversations_do_not_stop_a_restore() {
    let Some(mut world) = World::start() else { return };
    let ids = ["damaged", "expired", "whole"].map(String::from);
    for id in &ids {
        world
            .client
            .put(&format!("/v1/conversations/{id}"), &json!({"expires_in_seconds": 600}))
            .await
            .expect(201);
    }
    world.append(&ids, "hello").await;
    world.archive_is_the_log().await;
    world.process.kill();
    world.postgres.sql(
        "UPDATE fastpaca.events SET token_count = 99 WHERE conversation_id = 'damaged';
         UPDATE fastpaca.conversations SET expires_at = now() - interval '1 day' WHERE id = 'expired'",
    );
    for (options, counts, expired) in [
        (&[][..], "restored 1 conversations with 2 versions; left out as expired: 1", 404),
        (&["--restart-expiry"], "restored 2 conversations with 4 versions; missing", 200),
    ] {
        let dir = test_dir();
        let fresh = small_node(&dir).start().unwrap();
        let restore = ["restore", "--from-postgres", "--url", &fresh.url("")];
        let restored = fastpaca(&[&restore, options].concat(), &world.url);
        let said = text(&restored.stderr);
        assert_eq!(restored.status.code(), Some(1));
        assert!(
            said.contains(counts) && said.contains("damaged: version 1 in the archive is damaged"),
            "{said}"
        );
        let statuses = ids.each_ref().map(|id| fresh.probe(&format!("/v1/conversations/{id}")));
        assert_eq!(statuses, [404, expired, 200].map(Some));
    }
}

/// The rows of a long fork, as versions without the column `tool_links` wrote them.
#[tokio::test(flavor = "multi_thread")]
async fn results_in_a_fork_find_their_calls_without_archived_links() {
    let Some(world) = World::start() else { return };
    let function = json!({"name": "stock", "arguments": "{}"});
    let call =
        json!({"role": "assistant", "tool_calls": [{"id": "c", "type": "function", "function": function}]});
    let result = tool_result("c", "41");
    let text = user("hello");
    let path = "/v1/conversations/source";
    world
        .client
        .put(path, &json!({"policy": {"strategy": "manual"}, "token_budget": 100_000}))
        .await
        .expect(201);
    for (route, body) in [
        ("events", json!({"events": [text, call]})),
        ("rewind", json!({"to_seq": 1})),
        ("events", json!({"events": [call, result]})),
        ("events", json!({"events": vec![&text; 1_000]})),
    ] {
        assert!(world.client.post(&format!("{path}/{route}"), &body).await.status < 300);
    }
    let fork = json!({"fork_of": {"id": "source", "at_seq": 1_004}});
    world.client.put("/v1/conversations/fork", &fork).await.expect(201);
    world.archive_is_the_log().await;
    world.postgres.sql("UPDATE fastpaca.events SET tool_links = NULL");
    let dir = test_dir();
    let fresh = small_node(&dir).start().unwrap();
    let restored = fastpaca(&["restore", "--from-postgres", "--url", &fresh.url("")], &world.url);
    assert!(restored.status.success(), "{restored:?}");
    let request = "/v1/conversations/fork/window?format=openai-chat";
    assert_eq!(
        Client::of(&fresh).get(request).await.expect(200).json,
        world.client.get(request).await.expect(200).json
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_restored_from_an_archive() {
    let Some(world) = World::start() else { return };
    let mut ids = fill(&world.client, "r").await;
    ids.extend(create_conversations(&world.client, "r-empty", 2).await);
    ids.push("ünïcode~1".to_owned());
    world.client.create(&encoded(&ids[4])).await;
    world.client.append(&encoded(&ids[4]), "äöü").await.expect(201);
    world.archive_is_the_log().await;

    let dir = test_dir();
    let fresh = small_node(&dir).start().unwrap();
    let arguments = ["restore", "--from-postgres", "--url", &fresh.url("")];
    let restored = fastpaca(&arguments, &world.url);
    assert!(restored.status.success(), "{restored:?}");
    assert_eq!(text(&restored.stdout), "restored 5 conversations with 379 versions\n");
    let client = Client::of(&fresh);
    for id in &ids {
        let id = encoded(id);
        assert_eq!(client.everything(&id).await, world.client.everything(&id).await);
        for at_version in [0, 50, 150, 182, 184] {
            let path = format!("/v1/conversations/{id}/window?explain=true&at_version={at_version}");
            assert_eq!(client.get(&path).await.json, world.client.get(&path).await.json, "{path}");
        }
        let path = format!("/v1/conversations/{id}/events?from_seq=1");
        let export = async |client: &Client| client.bytes(&path, "application/x-ndjson").await.unwrap();
        assert_eq!(export(&client).await, export(&world.client).await);
    }
    // The restored cluster accepts appends, but not a second restore.
    client.append("r-rich", "goes on").await.expect(201);
    assert_eq!(fastpaca(&arguments, &world.url).status.code(), Some(1));
}
