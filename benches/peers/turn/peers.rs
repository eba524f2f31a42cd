//! Clients of one conversation in Redis and in Postgres. They receive every byte of the newest messages, but
//! do not parse their JSON.

use super::Way;
use super::history::Turn;
use super::load::Client;
use super::model::Stream;
use crate::Error;
use crate::load::Id;
use crate::protocols::{INSERT, redis};
use futures_util::TryStreamExt;
use sqlx::{Connection as _, PgConnection, Row};
use std::net::SocketAddr;
use uuid::Uuid;

/// As long as Fastpaca keeps the chunks of a reply that has ended.
const CHUNKS_KEPT_SECONDS: &[u8] = b"120";

/// A list of the messages, and a stream for the chunks of each reply. Commands that need not wait for each
/// other share a write, and so a sync.
pub(super) struct Redis {
    client: redis::Client,
    key: String,
}

impl Redis {
    pub(super) async fn open(address: SocketAddr, id: Id) -> Result<Redis, Error> {
        Ok(Redis { client: redis::Client::open(address).await?, key: id.to_string() })
    }

    fn queue_push(&mut self, messages: &[String]) -> Result<(), Error> {
        let mut words = vec!["RPUSH".as_bytes(), self.key.as_bytes()];
        words.extend(messages.iter().map(String::as_bytes));
        self.client.queue(&words)
    }
}

impl Client for Redis {
    async fn append(&mut self, messages: &[String]) -> Result<(), Error> {
        self.queue_push(messages)?;
        self.client.exchange(|_| ()).await.map(drop)
    }

    async fn take_turn(&mut self, turn: Turn, way: Way, newest: usize) -> Result<usize, Error> {
        self.queue_push(std::slice::from_ref(&turn.input))?;
        self.client.queue(&[b"LRANGE", self.key.as_bytes(), format!("-{newest}").as_bytes(), b"-1"])?;
        let bytes = self.client.exchange(|_| ()).await?;
        if way.is_streamed() {
            let key = Uuid::new_v4().to_string();
            let mut stream = Stream::start(&turn, way, 0);
            while let Some(chunks) = stream.next().await {
                self.client.add_chunks(&key, chunks).await?;
            }
            self.client.queue(&[b"EXPIRE", key.as_bytes(), CHUNKS_KEPT_SECONDS])?;
        }
        self.append(&[turn.reply.message()]).await?;
        Ok(bytes)
    }
}

/// A row for each message, and prepared statements. The newest come first, which saves Postgres a sort. It
/// takes only whole replies.
pub(super) struct Postgres {
    connection: PgConnection,
    key: String,
}

impl Postgres {
    pub(super) async fn open(url: &str, id: Id) -> Result<Postgres, Error> {
        Ok(Postgres { connection: PgConnection::connect(url).await?, key: id.to_string() })
    }

    async fn read(&mut self, newest: usize) -> Result<usize, Error> {
        const NEWEST: &str = "SELECT body FROM messages WHERE conversation = $1 ORDER BY id DESC LIMIT $2";
        let mut rows = sqlx::query(NEWEST).bind(&self.key).bind(newest as i64).fetch(&mut self.connection);
        let mut bytes = 0;
        while let Some(row) = rows.try_next().await? {
            bytes += row.try_get_unchecked::<&[u8], _>(0)?.len();
        }
        Ok(bytes)
    }
}

impl Client for Postgres {
    async fn append(&mut self, messages: &[String]) -> Result<(), Error> {
        const MANY: &str = "INSERT INTO messages (conversation, body) SELECT $1, unnest($2::text[])";
        let insert = match messages {
            [message] => sqlx::query(INSERT).bind(&self.key).bind(message),
            _ => sqlx::query(MANY).bind(&self.key).bind(messages),
        };
        insert.execute(&mut self.connection).await?;
        Ok(())
    }

    async fn take_turn(&mut self, turn: Turn, _: Way, newest: usize) -> Result<usize, Error> {
        let [input, reply] = turn.messages();
        self.append(&[input]).await?;
        let bytes = self.read(newest).await?;
        self.append(&[reply]).await?;
        Ok(bytes)
    }
}
