//! The chats in Postgres, with a row for each message. Postgres compresses long texts, as by default.

use super::chats::{Chats, MESSAGES, user_of};
use crate::Error;
use crate::driver::{Extent, Response, block_on, closed_loop};
use crate::load::{Endpoints, Id};
use crate::search::query_ms;
use crate::systems::start_postgres;
use serde_json::Value;
use sqlx::{Connection, PgConnection};
use support::postgres::Postgres;

const SCHEMA: &str = "CREATE TABLE chats (
        id text PRIMARY KEY, owner text NOT NULL, updated_at timestamptz NOT NULL DEFAULT now()
    );
    CREATE INDEX ON chats (owner);
    CREATE TABLE chat_messages (
        created_at timestamptz NOT NULL DEFAULT now(), seq int, chat text, role text NOT NULL,
        content text NOT NULL, tool jsonb, PRIMARY KEY (chat, seq)
    );
    GRANT INSERT, SELECT ON chats, chat_messages TO fastpaca";
const INSERT: &str = "WITH chat AS (INSERT INTO chats (id, owner) VALUES ($1, $2))
    INSERT INTO chat_messages (chat, seq, role, content, tool)
    SELECT $1, seq, role, content, tool::jsonb
    FROM unnest($3::text[], $4::text[], $5::text[]) WITH ORDINALITY AS message (role, content, tool, seq)";
const READ: &str =
    "SELECT seq, role, content, tool, created_at FROM chat_messages WHERE chat = $1 ORDER BY seq";
const FILLING_CONNECTIONS: usize = 4;

pub(super) struct Tables(Postgres);

impl Tables {
    pub(super) fn fill(chats: &Chats<'_>) -> Result<Tables, Error> {
        let tables = Tables(start_postgres()?);
        tables.0.sql(SCHEMA);
        let insert = async |connection: &mut PgConnection, chat: u64| {
            let messages = chats.messages(chat);
            sqlx::query(INSERT)
                .bind(Id(chat).to_string())
                .bind(user_of(chat))
                .bind(messages.iter().map(|it| it.role).collect::<Vec<_>>())
                .bind(messages.iter().map(|it| it.content).collect::<Vec<_>>())
                .bind(messages.iter().map(|it| it.tool.as_ref().map(Value::to_string)).collect::<Vec<_>>())
                .execute(connection)
                .await?;
            Ok(Response::default())
        };
        block_on(async {
            let mut connections = tables.connect(FILLING_CONNECTIONS).await?;
            closed_loop(Extent::Requests(chats.count()), &mut connections, insert).await
        })?;
        // Otherwise this work would run during later measurements.
        tables.0.sql("VACUUM ANALYZE");
        tables.0.sql("CHECKPOINT");
        Ok(tables)
    }

    async fn connect(&self, count: usize) -> Result<Vec<PgConnection>, Error> {
        let mut connections = Vec::new();
        for _ in 0..count {
            connections.push(PgConnection::connect(&self.0.url()).await?);
        }
        Ok(connections)
    }

    /// The tables and their indexes, without the write-ahead log and the catalogue.
    pub(super) fn disk_bytes(&self) -> Result<u64, Error> {
        let sizes = "SELECT pg_total_relation_size('chats') + pg_total_relation_size('chat_messages')";
        Ok(self.0.sql(sizes).parse()?)
    }

    /// Reads each of these chats once. Returns the CPU of the backends for a read, in microseconds.
    pub(super) fn read_us(&self, these: &[u64], connections: usize) -> Result<f64, Error> {
        let read = async |connection: &mut PgConnection, number: u64| {
            let id = Id(these[number as usize]).to_string();
            match sqlx::query(READ).bind(&id).fetch_all(connection).await?.len() {
                MESSAGES => Ok(Response::default()),
                rows => Err(format!("{id} has {rows} rows").into()),
            }
        };
        block_on(async {
            let mut connections = self.connect(connections).await?;
            let mut backends = Endpoints { addresses: Vec::new(), pids: Vec::new() };
            for connection in &mut connections {
                // A pooled connection has already prepared its statement.
                sqlx::query(READ).bind("").execute(&mut *connection).await?;
                let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(connection).await?;
                backends.pids.push(pid.try_into()?);
            }
            let before = backends.cpu_times()?;
            closed_loop(Extent::Requests(these.len() as u64), &mut connections, read).await?;
            let used: std::time::Duration = backends.cpu_since(&before)?.iter().sum();
            Ok(used.as_secs_f64() * 1e6 / these.len() as f64)
        })
    }

    /// The lateral join keeps Postgres from scanning the messages of other users.
    pub(super) fn ilike_ms(&self, user: u64, word: &str, collation: &str) -> Result<f64, Error> {
        let query = format!(
            "SELECT id FROM chats, LATERAL (
                 SELECT FROM chat_messages
                 WHERE chat = chats.id AND content COLLATE \"{collation}\" ILIKE '%{word}%' LIMIT 1
             ) AS hit WHERE owner = 'u{user}'"
        );
        query_ms(&self.0, &query)
    }
}
