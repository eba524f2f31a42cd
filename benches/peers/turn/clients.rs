//! One connection to one conversation, in each system. Any response other than success is an error.
//!
//! Clients receive every byte of a window, but neither parse its JSON nor decompress it.

use super::Variant;
use crate::Error;
use crate::http::Connection;
use crate::load::Id;
use crate::protocols::{INSERT, redis};
use futures_util::TryStreamExt;
use serde::Deserialize;
use serde::de::IgnoredAny;
use sqlx::{Connection as _, PgConnection, Row};
use std::net::SocketAddr;

pub(super) trait Client {
    /// Appends durably.
    async fn append(&mut self, messages: &[String]) -> Result<(), Error>;
    /// Reads the window, and returns its size in bytes.
    async fn read(&mut self, variant: Variant) -> Result<usize, Error>;
}

pub(super) struct Fastpaca {
    connection: Connection,
    path: String,
}

impl Fastpaca {
    /// Creates the conversation. Only its budget limits the window.
    pub(super) async fn open(
        address: SocketAddr,
        id: Id,
        tokens: u64,
        strategy: &str,
    ) -> Result<Fastpaca, Error> {
        let connection = Connection::open(address).await?;
        let mut client = Fastpaca { connection, path: format!("/v1/conversations/{id}") };
        let policy = format!(r#"{{"strategy":"{strategy}","config":{{"limit":{tokens}}}}}"#);
        client.send("PUT", "", "", &format!(r#"{{"token_budget":{tokens},"policy":{policy}}}"#)).await?;
        Ok(client)
    }

    pub(super) async fn messages_in_window(&mut self) -> Result<usize, Error> {
        #[derive(Deserialize)]
        struct Window {
            messages: Vec<IgnoredAny>,
        }
        Ok(serde_json::from_slice::<Window>(self.send("GET", "/window", "", "").await?)?.messages.len())
    }

    async fn send(&mut self, method: &str, rest: &str, headers: &str, body: &str) -> Result<&[u8], Error> {
        Ok(self
            .connection
            .call(format_args!("{method} {}{rest}", self.path), headers, body.as_bytes())
            .await?)
    }
}

impl Client for Fastpaca {
    async fn append(&mut self, messages: &[String]) -> Result<(), Error> {
        let body = match messages {
            [message] => format!(r#"{{"format":"openai-chat","event":{message}}}"#),
            _ => format!(r#"{{"format":"openai-chat","events":[{}]}}"#, messages.join(",")),
        };
        self.send("POST", "/events", "", &body).await.map(drop)
    }

    async fn read(&mut self, variant: Variant) -> Result<usize, Error> {
        let (rest, headers) = match variant {
            Variant::Gzip => ("/window", "accept-encoding: gzip\r\n"),
            Variant::Distant => ("/window", "accept-encoding: gzip\r\nx-forwarded-for: 203.0.113.7\r\n"),
            Variant::SameFormat => ("/window?format=openai-chat", ""),
            Variant::Translated | Variant::Auto => ("/window?format=anthropic", ""),
            _ => ("/window", ""),
        };
        Ok(self.send("GET", rest, headers, "").await?.len())
    }
}

/// A list: `RPUSH`, and `LRANGE` of the newest `window` messages.
pub(super) struct Redis {
    client: redis::Client,
    key: String,
    window: usize,
}

impl Redis {
    pub(super) async fn open(address: SocketAddr, id: Id, window: usize) -> Result<Redis, Error> {
        Ok(Redis { client: redis::Client::open(address).await?, key: id.to_string(), window })
    }
}

impl Client for Redis {
    async fn append(&mut self, messages: &[String]) -> Result<(), Error> {
        let mut words = vec!["RPUSH".as_bytes(), self.key.as_bytes()];
        words.extend(messages.iter().map(String::as_bytes));
        self.client.queue(&words)?;
        self.client.exchange(|_| ()).await.map(drop)
    }

    async fn read(&mut self, _: Variant) -> Result<usize, Error> {
        self.client.queue(&[
            b"LRANGE",
            self.key.as_bytes(),
            format!("-{}", self.window).as_bytes(),
            b"-1",
        ])?;
        self.client.exchange(|_| ()).await
    }
}

/// A row for each message, and prepared statements. The newest come first, which saves Postgres a sort.
pub(super) struct Postgres {
    connection: PgConnection,
    key: String,
    window: i64,
}

impl Postgres {
    pub(super) async fn open(url: &str, id: Id, window: usize) -> Result<Postgres, Error> {
        Ok(Postgres {
            connection: PgConnection::connect(url).await?,
            key: id.to_string(),
            window: window as i64,
        })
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

    async fn read(&mut self, _: Variant) -> Result<usize, Error> {
        const NEWEST: &str = "SELECT body FROM messages WHERE conversation = $1 ORDER BY id DESC LIMIT $2";
        let mut rows = sqlx::query(NEWEST).bind(&self.key).bind(self.window).fetch(&mut self.connection);
        let mut bytes = 0;
        while let Some(row) = rows.try_next().await? {
            bytes += row.try_get_unchecked::<&[u8], _>(0)?.len();
        }
        Ok(bytes)
    }
}
