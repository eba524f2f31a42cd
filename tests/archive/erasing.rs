//! Erasures: nothing of what was erased stays in the archive or comes back to it, and a new conversation of
//! the same id gets there.

use fastpaca::conversation::ConversationId;
use fastpaca::shards::placement::group_of;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Client, message, text_of};
use support::messages::{recall_round, recalling_reply};
use support::postgres::{Postgres, ROLE};
use support::{small_node, test_dir, word};

use crate::world::{World, failures, fastpaca, text};

/// How many rows of the archive have this word, in whichever table and column.
pub(crate) fn rows_with(world: &World, word: &str) -> u64 {
    let tables = world.postgres.sql(
        "SELECT string_agg(table_name, ' ') FROM information_schema.tables WHERE table_schema = 'fastpaca'",
    );
    let count = |table: &str| {
        let sql = format!("SELECT count(*) FROM fastpaca.{table} AS every WHERE every::text LIKE '%{word}%'");
        world.postgres.sql(&sql).parse::<u64>().unwrap()
    };
    tables.split(' ').map(count).sum()
}

/// Erases a conversation. Returns the number of the erasure.
pub(crate) async fn erase(world: &World, id: &str) -> u64 {
    let path = format!("/v1/conversations/{id}?erase=true");
    let response = world.client.request(Method::DELETE, &path, None).await.unwrap().expect(202).json;
    assert_eq!(world.client.get(&format!("/v1/conversations/{id}")).await.status, 404);
    response["erasure"].as_u64().unwrap()
}

/// Why the archive still has something of an erasure.
async fn obstacle(world: &World, erasure: u64) -> Option<String> {
    let erasure = world.client.get(&format!("/v1/erasures/{erasure}")).await.expect(200).json;
    let obstacles = erasure["waits_for"].as_array().unwrap();
    obstacles.iter().find_map(|obstacle| Some(obstacle["archive"].as_str()?.to_owned()))
}

pub(crate) async fn waits_for(world: &World, erasure: u64, reason: &str) {
    let is_so = async || obstacle(world, erasure).await.is_some_and(|why| why.contains(reason));
    world.until(&format!("it waits for {reason:?}"), is_so).await;
}

pub(crate) async fn archive_has_erased(world: &World, erasure: u64) {
    world.until("the archive has erased it", async || obstacle(world, erasure).await.is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_row_of_an_erased_conversation_stays() {
    let Some(postgres) = Postgres::start() else { return };
    let url = postgres.url();
    let world = World::over(postgres, url, |node| node.with_env("FASTPACA_ERASE_WITHIN_MS", "2000"));
    let words = [(); 5].map(|()| word());
    let [id, name, said, event_id, summary] = &words;
    let path = format!("/v1/conversations/{id}");
    world.client.put(&path, &json!({"metadata": {"name": name}})).await.expect(201);
    let event = json!({"id": event_id, "role": "user", "parts": [{"type": "text", "text": said}]});
    let body = json!({"events": [event], "format": "ai-sdk"});
    world.client.post(&format!("{path}/events"), &body).await.expect(201);
    // More than a batch has.
    let more: Vec<Value> = (0..200).map(|n| message(&n.to_string())).collect();
    world.client.post(&format!("{path}/events"), &json!({"events": more})).await.expect(201);
    let compaction = json!({"from_seq": 1, "to_seq": 9, "replacement": [message(summary)]});
    world.client.post(&format!("{path}/compact"), &compaction).await.expect(200);
    world.client.create("kept").await;
    world.append(&["kept".to_owned()], "stays").await;
    world.archive_is_the_log().await;
    for word in &words {
        assert!(rows_with(&world, word) > 0, "the test must find what it looks for");
    }

    let erasure = erase(&world, id).await;
    archive_has_erased(&world, erasure).await;
    for word in &words {
        assert_eq!(rows_with(&world, word), 0);
    }
    let path_of_erasure = format!("/v1/erasures/{erasure}");
    let is_done = async || !world.client.get(&path_of_erasure).await.expect(200).json["done_at"].is_null();
    world.until("nothing is left anywhere", is_done).await;
    let cleared = "SELECT count(last_vacuum) FROM pg_stat_user_tables WHERE relname = 'events'";
    world.until("Postgres clears the space", async || world.postgres.sql(cleared) == "1").await;

    // A new generation has versions of its own, here and in a cluster that is restored.
    let new = world.client.put(&path, &json!({})).await.expect(201).json;
    assert_eq!(new["version"], 203);
    world.append(std::slice::from_ref(id), "a new generation").await;
    world.archive_is_the_log().await;
    assert_eq!(world.postgres.sql("SELECT count(*) FROM fastpaca.events"), "2");
    let dir = test_dir();
    let fresh = small_node(&dir).start().unwrap();
    let restored = fastpaca(&["restore", "--from-postgres", "--url", &fresh.url("")], &world.url);
    assert_eq!(text(&restored.stdout), "restored 2 conversations with 4 versions\n", "{restored:?}");
    let restored = Client::of(&fresh);
    for id in [id.as_str(), "kept"] {
        assert_eq!(restored.everything(id).await, world.client.everything(id).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pending_vacuum_survives_a_restart() {
    let Some(mut world) = World::start() else { return };
    world.client.create("chat").await;
    world.archive_is_the_log().await;
    let erasure = erase(&world, "chat").await;
    archive_has_erased(&world, erasure).await;
    world.process.kill();
    let vacuums = "SELECT vacuum_count FROM pg_stat_user_tables WHERE relname = 'events'";
    assert_eq!(world.postgres.sql(vacuums), "0");

    world.node = world.node.clone().with_env("FASTPACA_ERASE_WITHIN_MS", "2000");
    world.restart();
    world.until("Postgres clears the space", async || world.postgres.sql(vacuums) == "1").await;
    let pending = "SELECT count(*) FROM fastpaca.pending_vacuum";
    world.until("nothing more is pending", async || world.postgres.sql(pending) == "0").await;
}

/// The batch has read the conversation before the erasure, and commits after it.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_under_way_brings_nothing_back() {
    let Some(world) = World::start() else { return };
    let id = word();
    let said = word();
    world.client.create(&id).await;
    world.archive_is_the_log().await;
    world.postgres.sql(
        "CREATE TABLE public.gate AS SELECT true AS is_closed;
         CREATE FUNCTION public.pass() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$
         BEGIN
             WHILE EXISTS (SELECT FROM public.gate) LOOP
                 PERFORM pg_sleep(0.01);
             END LOOP;
             RETURN NULL;
         END $$;
         CREATE TRIGGER pass BEFORE INSERT ON fastpaca.events
             FOR EACH STATEMENT EXECUTE FUNCTION public.pass()",
    );
    world.append(std::slice::from_ref(&id), &said).await;
    let at_the_gate = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    world.until("a batch is under way", async || world.postgres.sql(at_the_gate) != "0").await;

    let erasure = erase(&world, &id).await;
    waits_for(&world, erasure, "still being written").await;
    world.postgres.sql("DELETE FROM public.gate");
    archive_has_erased(&world, erasure).await;
    assert_eq!((rows_with(&world, &id), rows_with(&world, &said)), (0, 0));
    // The batches that follow bring nothing back either.
    world.client.create("another").await;
    world.append(&["another".to_owned()], "goes on").await;
    world.archive_is_the_log().await;
    assert_eq!((rows_with(&world, &id), rows_with(&world, &said)), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_waits_for_a_postgres_that_is_down() {
    let Some(mut world) = World::start() else { return };
    let id = word();
    let said = word();
    world.client.create(&id).await;
    world.append(std::slice::from_ref(&id), &said).await;
    world.archive_is_the_log().await;
    world.postgres.kill();
    let erasure = erase(&world, &id).await;
    waits_for(&world, erasure, "").await;
    // The next leader, or the same node after a restart, goes on with it.
    world.process.kill();
    world.restart();
    waits_for(&world, erasure, "").await;
    world.postgres.run();
    archive_has_erased(&world, erasure).await;
    assert_eq!((rows_with(&world, &id), rows_with(&world, &said)), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_conversation_waits_until_the_rows_of_the_old_one_may_go() {
    let Some(world) = World::start() else { return };
    // Without the first right, the archive does not even know of the erasure.
    for (right, table) in [("INSERT", "erased"), ("DELETE", "events")] {
        let [old, new, other] = [(); 3].map(|()| word());
        let [id, another] = ["chat", "another"].map(|name| format!("{name}-{table}"));
        world.client.create(&id).await;
        world.append(std::slice::from_ref(&id), &old).await;
        world.archive_is_the_log().await;
        world.postgres.sql(&format!("REVOKE {right} ON fastpaca.{table} FROM {ROLE}"));
        let erasure = erase(&world, &id).await;
        waits_for(&world, erasure, &format!("permission denied for table {table}")).await;

        world.client.create(&id).await;
        world.append(std::slice::from_ref(&id), &new).await;
        // Others do not wait.
        world.client.create(&another).await;
        world.append(std::slice::from_ref(&another), &other).await;
        world.until("another is archived", async || rows_with(&world, &other) == 1).await;
        assert_eq!((rows_with(&world, &old), rows_with(&world, &new)), (1, 0));

        world.postgres.sql(&format!("GRANT {right} ON fastpaca.{table} TO {ROLE}"));
        archive_has_erased(&world, erasure).await;
        world.archive_is_the_log().await;
        assert_eq!((rows_with(&world, &old), rows_with(&world, &new)), (0, 1));
        assert_eq!(world.client.metric("fastpaca_archive_stopped_conversations").await, 0.0);
        assert_eq!(failures(&world.client, "conflict").await, 0.0);
    }
}

/// As long as the archive rejects one erasure, those of other groups go on.
#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_that_fails_holds_up_no_other_group() {
    let Some(world) = World::start() else { return };
    let group = |id: &String| group_of(&ConversationId::parse(id).unwrap());
    let mut ids: Vec<String> = (0..5).map(|n| format!("chat-{n}")).collect();
    // The groups have their turns in this order.
    ids.sort_by_key(group);
    for id in &ids {
        world.client.create(id).await;
    }
    world.archive_is_the_log().await;
    let rejected = group(&ids[0]);
    world.postgres.sql(&format!(
        "CREATE FUNCTION public.reject() RETURNS trigger LANGUAGE plpgsql AS $$
         BEGIN
             RAISE EXCEPTION 'not this one';
         END $$;
         CREATE TRIGGER reject BEFORE INSERT ON fastpaca.erased
             FOR EACH ROW WHEN (NEW.log_group = {rejected}) EXECUTE FUNCTION public.reject()",
    ));
    let held_up = erase(&world, &ids[0]).await;
    waits_for(&world, held_up, "not this one").await;
    for id in ids.iter().filter(|id| group(id) != rejected) {
        let erasure = erase(&world, id).await;
        archive_has_erased(&world, erasure).await;
    }
    assert!(obstacle(&world, held_up).await.is_some());
}

/// The cluster is lost before the archive has replaced the row.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_leaves_out_the_content_of_a_redacted_message() {
    let Some(mut world) = World::start() else { return };
    let said = word();
    let chat = ["chat".to_owned()];
    world.client.create("chat").await;
    world.append(&chat, &said).await;
    world.append(&chat, "stays").await;
    world.archive_is_the_log().await;
    world.postgres.sql(&format!("REVOKE UPDATE ON fastpaca.events FROM {ROLE}"));
    let erased = world.client.request(Method::DELETE, "/v1/conversations/chat/events/1", None).await.unwrap();
    let erasure = erased.expect(202).json["erasure"].as_u64().unwrap();
    waits_for(&world, erasure, "permission denied for table events").await;
    world.process.kill();
    assert_eq!(rows_with(&world, &said), 1);

    let dir = test_dir();
    let fresh = small_node(&dir).start().unwrap();
    let restored = fastpaca(&["restore", "--from-postgres", "--url", &fresh.url("")], &world.url);
    assert!(restored.status.success(), "{restored:?}");
    let log = Client::of(&fresh).log("chat").await;
    assert_eq!((&log[0]["erased"], text_of(&log[1])), (&json!(true), "stays"));
    assert!(!json!(log).to_string().contains(&said), "{log:?}");
}

/// A client that has not received the response sends the message again, although it is redacted by now.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_sent_again_holds_nothing_up() {
    let Some(world) = World::start() else { return };
    let said = word();
    let events = "/v1/conversations/chat/events";
    world.client.create("chat").await;
    let request = json!({"event": message(&said), "idempotency_key": "job-1"});
    world.client.post(events, &request).await.expect(201);
    world.archive_is_the_log().await;
    // Otherwise the next batch may be faster. It replaces the redacted message, too.
    world.postgres.sql(&format!("REVOKE INSERT ON fastpaca.changes FROM {ROLE}"));
    let erased = world.client.request(Method::DELETE, &format!("{events}/1"), None).await.unwrap();
    let again = world.client.post(events, &request).await.expect(200).json;
    assert_eq!(again["deduped"], true);
    archive_has_erased(&world, erased.expect(202).json["erasure"].as_u64().unwrap()).await;
    assert_eq!(rows_with(&world, &said), 0);
    world.postgres.sql(&format!("GRANT INSERT ON fastpaca.changes TO {ROLE}"));
    world.archive_is_the_log().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn trimmed_events_are_those_of_the_new_conversation() {
    let Some(postgres) = Postgres::start() else { return };
    let url = postgres.url();
    let world = World::over(postgres, url, |node| node.with_env("FASTPACA_TAIL_KEEP", "20"));
    let narrow = json!({"policy": {"strategy": "last_n", "config": {"limit": 20}}});
    for (generation, trimmed) in [("old", 256.0), ("new", 512.0)] {
        world.client.put("/v1/conversations/chat", &narrow).await.expect(201);
        let events: Vec<Value> = (0..300).map(|n| message(&format!("{generation} {n}"))).collect();
        world.client.post("/v1/conversations/chat/events", &json!({"events": events})).await.expect(201);
        let is_trimmed = async || world.client.metric("fastpaca_trimmed_events_total").await == trimmed;
        world.until("it is trimmed", is_trimmed).await;
        let log = world.client.log("chat").await;
        let expected: Vec<String> = (0..300).map(|n| format!("{generation} {n}")).collect();
        assert_eq!(log.iter().map(text_of).collect::<Vec<_>>(), expected);
        if generation == "old" {
            erase(&world, "chat").await;
        }
    }
}

/// The copies of trimmed messages have no bodies but the archive's.
#[tokio::test(flavor = "multi_thread")]
async fn a_redaction_reaches_the_copies_and_the_patched_metadata_of_a_trimmed_message() {
    let Some(postgres) = Postgres::start() else { return };
    let url = postgres.url();
    let world = World::over(postgres, url, |node| node.with_env("FASTPACA_TAIL_KEEP", "20"));
    let client = &world.client;
    let said = word();
    let chat = "/v1/conversations/chat";
    let texts: Vec<String> =
        (0..300).map(|n| if n == 1 { said.clone() } else { format!("text {n}") }).collect();
    let narrow = json!({"policy": {"strategy": "last_n", "config": {"limit": 20}}});
    let events: Vec<Value> = texts.iter().map(|text| message(text)).collect();
    client.post(&format!("{chat}/events"), &json!({"events": events, "create": narrow})).await.expect(201);
    world
        .until("it is trimmed", async || client.metric("fastpaca_trimmed_events_total").await == 256.0)
        .await;
    for listing in [format!("{chat}/events?q={said}"), format!("/v1/conversations?q={said}")] {
        assert_eq!(client.get(&listing).await.expect(200).json["trimmed"], true);
    }
    let comment = json!({"comment": said});
    let patch = format!("{chat}/events/2/metadata");
    client.request(Method::PATCH, &patch, Some(&comment)).await.unwrap().expect(200);
    client.post(&format!("{chat}/rewind"), &json!({"to_seq": 1})).await.expect(200);
    client.post(&format!("{chat}/switch"), &json!({"to_seq": 2})).await.expect(200);
    assert_eq!(client.log("chat").await[300..].iter().map(text_of).collect::<Vec<_>>(), texts[1..]);
    world.archive_is_the_log().await;
    assert_eq!(rows_with(&world, &said), 3);

    // Otherwise the next batch may be faster than the eraser.
    world.postgres.sql(&format!("REVOKE INSERT ON fastpaca.changes FROM {ROLE}"));
    let erased = client.request(Method::DELETE, &format!("{chat}/events/301"), None).await.unwrap();
    archive_has_erased(&world, erased.expect(202).json["erasure"].as_u64().unwrap()).await;
    assert_eq!(rows_with(&world, &said), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redaction_reaches_the_rows_of_summaries_and_of_trimmed_recall_results() {
    let Some(postgres) = Postgres::start() else { return };
    let url = postgres.url();
    let world = World::over(postgres, url, |node| node.with_env("FASTPACA_TAIL_KEEP", "20"));
    let client = &world.client;
    let said = word();
    let chat = "/v1/conversations/chat";
    let post = async |path: &str, body: Value| {
        assert!(client.post(&format!("{chat}/{path}"), &body).await.is_success());
    };
    let narrow = json!({"policy": {"strategy": "last_n", "config": {"limit": 20}}});
    post("events", json!({"events": [message("Hello"), message(&said)], "create": narrow})).await;
    let recalled = client.get(&format!("{chat}/recall?seq=2")).await.expect(200).json;
    post("events", json!({"events": recall_round(&recalled["text"])})).await;
    post("events", json!({"event": recalling_reply(&recalled["text"])})).await;
    post("events", json!({"events": Vec::from_iter((0..300).map(|n| message(&format!("text {n}"))))})).await;
    for to_seq in [10, 20] {
        post("compact", json!({"to_seq": to_seq, "summary": said})).await;
    }
    world.until("it is trimmed", async || client.metric("fastpaca_trimmed_events_total").await > 0.0).await;
    world.archive_is_the_log().await;
    assert_eq!(rows_with(&world, &said), 5);

    // Otherwise the next batch may be faster than the eraser.
    world.postgres.sql(&format!("REVOKE INSERT ON fastpaca.changes FROM {ROLE}"));
    let redacted = client.request(Method::DELETE, &format!("{chat}/events/2"), None).await.unwrap();
    archive_has_erased(&world, redacted.expect(202).json["erasure"].as_u64().unwrap()).await;
    assert_eq!((rows_with(&world, &said), rows_with(&world, "Sunny")), (0, 1));
    world.postgres.sql(&format!("GRANT INSERT ON fastpaca.changes TO {ROLE}"));
    world.archive_is_the_log().await;
}

/// Like a database that is restored from a dump of before the erasure.
#[tokio::test(flavor = "multi_thread")]
async fn rows_that_come_back_with_the_database_go_again() {
    let Some(mut world) = World::start() else { return };
    let said = word();
    for id in ["erased", "kept"] {
        world.client.create(id).await;
    }
    world.append(&["erased".to_owned()], &said).await;
    world.archive_is_the_log().await;
    let tables = ["events", "changes", "conversations"];
    for table in tables {
        world.postgres.sql(&format!("CREATE TABLE public.{table} AS SELECT * FROM fastpaca.{table}"));
    }
    let erasure = erase(&world, "erased").await;
    archive_has_erased(&world, erasure).await;
    assert_eq!(rows_with(&world, &said), 0);

    for table in tables {
        let erased = if table == "conversations" { "id" } else { "conversation_id" };
        let sql =
            format!("INSERT INTO fastpaca.{table} SELECT * FROM public.{table} WHERE {erased} = 'erased'");
        world.postgres.sql(&sql);
    }
    world.postgres.sql("TRUNCATE fastpaca.erased");
    assert_eq!(rows_with(&world, &said), 1);
    world.postgres.kill();
    world.postgres.run();
    world.append(&["kept".to_owned()], "the archive is used again").await;
    world.until("it is erased again", async || rows_with(&world, &said) == 0).await;
    world.archive_is_the_log().await;
}
