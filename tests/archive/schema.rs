//! Upgrading the schema of a database that earlier versions have used, and that others read meanwhile.

use std::fs;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use sqlx::{Connection, Executor, PgConnection};
use support::postgres::{Postgres, ROLE};
use support::word;

use crate::erasing::{archive_has_erased, erase, waits_for};
use crate::world::{World, fastpaca, text};

/// The number of scripts that 0.1.0 and the release after it have applied.
const RELEASED: [usize; 2] = [2, 6];

/// Creates the schema as a release with this many scripts leaves it.
fn create_schema(postgres: &Postgres, scripts: usize) {
    let dir = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("migrations")).unwrap();
    let mut files: Vec<PathBuf> = dir.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    let mut sql = format!(
        "SET ROLE {ROLE}; CREATE SCHEMA fastpaca;
         CREATE TABLE fastpaca.migrations (version bigint PRIMARY KEY, name text NOT NULL,
             checksum bytea NOT NULL, applied_at timestamptz NOT NULL DEFAULT now());"
    );
    for (version, file) in (1..).zip(&files[..scripts]) {
        let script = fs::read_to_string(file).unwrap();
        let checksum: String = Sha256::digest(&script).iter().map(|byte| format!("{byte:02x}")).collect();
        sql += &format!("{script} INSERT INTO fastpaca.migrations VALUES ({version}, '', '\\x{checksum}');");
    }
    postgres.sql(&sql);
}

/// Has Postgres take samples of rows with this word in every text column, then deletes the rows.
fn leave_in_statistics(postgres: &Postgres, word: &str) {
    let cluster = "gen_random_uuid()";
    let json = format!("'[\"{word}\"]'");
    postgres.sql(&format!(
        "INSERT INTO fastpaca.events SELECT {cluster}, '{word}', n, n, now(), 1, false, '{word}', {json}, {json},
             NULL, NULL, '{word}', '' FROM generate_series(1, 9) AS n;
         INSERT INTO fastpaca.changes SELECT {cluster}, '{word}', n, 'created', {json}, '{word}', ''
             FROM generate_series(1, 9) AS n;
         INSERT INTO fastpaca.conversations SELECT {cluster}, '{word}', 'active', 1, 1, 1, 1, 1, {json}, {json},
             '{word}', now(), now() FROM generate_series(1, 9);
         ANALYZE;
         DELETE FROM fastpaca.events WHERE conversation_id = '{word}';
         DELETE FROM fastpaca.changes WHERE conversation_id = '{word}';
         DELETE FROM fastpaca.conversations WHERE id = '{word}'"
    ));
}

/// The number of columns whose statistics have this word.
fn statistics_with(postgres: &Postgres, word: &str) -> u64 {
    let sql =
        format!("SELECT count(*) FROM pg_stats AS s WHERE schemaname = 'fastpaca' AND s::text ~ '{word}'");
    postgres.sql(&sql).parse().unwrap()
}

#[test]
fn released_schemas_are_upgraded_and_lose_their_samples_of_content() {
    let Some(postgres) = Postgres::start() else { return };
    for scripts in RELEASED {
        let before = word();
        let after = word();
        create_schema(&postgres, scripts);
        leave_in_statistics(&postgres, &before);
        assert_eq!(statistics_with(&postgres, &before), 12);
        let migrated = fastpaca(&["migrate"], &postgres.url());
        assert!(migrated.status.success(), "{migrated:?}");
        assert_eq!(statistics_with(&postgres, &before), 0);
        leave_in_statistics(&postgres, &after);
        assert_eq!(statistics_with(&postgres, &after), 0);

        // Nodes of the last release stop archiving if this table has a script that they do not know.
        assert_eq!(postgres.sql("SELECT count(*) FROM fastpaca.migrations"), RELEASED[1].to_string());
        postgres.sql("INSERT INTO fastpaca.compatible_migrations VALUES (1000, 'of a newer version', '')");
        assert!(fastpaca(&["migrate"], &postgres.url()).status.success());
        postgres.sql("DROP SCHEMA fastpaca CASCADE");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_waits_while_a_view_keeps_samples_from_being_removed() {
    let Some(postgres) = Postgres::start() else { return };
    let url = postgres.url();
    let said = word();
    create_schema(&postgres, RELEASED[1]);
    leave_in_statistics(&postgres, &said);
    postgres.sql("CREATE VIEW public.report AS SELECT body FROM fastpaca.events");
    let world = World::over(postgres, url, |node| node);
    world.client.create("chat").await;
    world.archive_is_the_log().await;
    let erasure = erase(&world, "chat").await;
    waits_for(&world, erasure, "used by a view").await;
    let migrated = fastpaca(&["migrate"], &world.url);
    assert!(text(&migrated.stderr).contains("pg_stats still has samples"), "{migrated:?}");

    world.postgres.sql("DROP VIEW public.report");
    archive_has_erased(&world, erasure).await;
    assert_eq!(statistics_with(&world.postgres, &said), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_that_waits_for_a_long_query_says_so_and_lets_others_read() {
    let Some(postgres) = Postgres::start() else { return };
    let url = postgres.url();
    create_schema(&postgres, RELEASED[0]);
    let mut analyst = PgConnection::connect(&url).await.unwrap();
    let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut analyst).await.unwrap();
    analyst.execute("BEGIN; SELECT count(*) FROM fastpaca.events").await.unwrap();

    let world = World::over(postgres, url, |node| node);
    world.client.create("chat").await;
    let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
    world.until("the upgrade waits", async || world.postgres.sql(waiting) != "0").await;
    world.postgres.sql("SET statement_timeout = '20s'; SELECT count(*) FROM fastpaca.events");
    let names_it =
        |line: &str| line.contains("schema upgrade is waiting") && line.contains(&format!("[{pid}]"));
    world.until("the log names the backend", async || world.process.log().lines().any(names_it)).await;

    analyst.close().await.unwrap();
    world.archive_is_the_log().await;
}

/// Without statistics on ids, the planner takes lookups by id for scans of a large part of the table.
#[tokio::test(flavor = "multi_thread")]
async fn archiving_and_erasing_read_only_the_rows_they_need() {
    const FILLER: u64 = 20_000;
    let Some(world) = World::start() else { return };
    world.client.create("first").await;
    world.caught_up().await;
    let cluster = world.cluster_id().await;
    world.postgres.sql(&format!(
        "INSERT INTO fastpaca.conversations SELECT '{cluster}', 'filler-' || n, 'active', 1, 1, 1, 1, 1, '{{}}',
             '{{}}', '{{}}', now(), now() FROM generate_series(1, {FILLER}) AS n;
         INSERT INTO fastpaca.events SELECT '{cluster}', 'filler-' || n, 1, 1, now(), 1, false, 'user', '[]', '{{}}',
             NULL, NULL, '', '' FROM generate_series(1, {FILLER}) AS n;
         ANALYZE"
    ));
    // Paused, so that batches have many conversations.
    world.postgres.pause();
    let ids = support::create_conversations(&world.client, "chat", 100).await;
    world.append(&ids, "hello").await;
    world.postgres.resume();
    world.caught_up().await;
    let erasure = erase(&world, &ids[0]).await;
    archive_has_erased(&world, erasure).await;

    // A backend reports its counts when it ends, at the latest.
    world.postgres.disconnect();
    let count = |what: &str| -> u64 {
        let sql = format!("SELECT sum({what}) FROM pg_stat_user_tables WHERE schemaname = 'fastpaca'");
        world.postgres.sql(&sql).parse().unwrap()
    };
    world.until("the deletion is counted", async || count("n_tup_del") >= 3).await;
    let read = count("seq_tup_read + idx_tup_fetch");
    assert!(read < FILLER / 2, "{read} rows were read");
}
