//! One connection to one conversation, in each system. Any response other than success is an error.
//!
//! Clients receive every byte of a window, but neither parse its JSON nor decompress it.

use super::Variant;
use crate::Error;
use crate::http::Connection;
use crate::load::Id;
use futures_util::TryStreamExt;
use serde::Deserialize;
use serde::de::IgnoredAny;
use sqlx::{Connection as _, PgConnection, Row};
use std::io::Write;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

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
    pub(super) async fn open(address: SocketAddr, id: Id, tokens: u64) -> Result<Fastpaca, Error> {
        let connection = Connection::open(address).await?;
        let mut client = Fastpaca { connection, path: format!("/v1/conversations/{id}") };
        let policy = format!(r#"{{"strategy":"last_n","config":{{"limit":{tokens}}}}}"#);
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
        let mut request = format!("{method} {}{rest} HTTP/1.1\r\nhost: bench\r\n{headers}", self.path);
        if !body.is_empty() {
            request += &format!("content-type: application/json\r\ncontent-length: {}\r\n", body.len());
        }
        match self.connection.exchange((request + "\r\n" + body).as_bytes()).await? {
            (200 | 201, body) => Ok(body),
            (status, body) => {
                Err(format!("{method} {rest}: {status} {}", String::from_utf8_lossy(body)).into())
            }
        }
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
            Variant::Translated => ("/window?format=anthropic", ""),
            _ => ("/window", ""),
        };
        Ok(self.send("GET", rest, headers, "").await?.len())
    }
}

/// A list: `RPUSH`, and `LRANGE` of the newest `window` messages.
pub(super) struct Redis {
    stream: TcpStream,
    key: String,
    window: usize,
    inbox: Vec<u8>,
}

impl Redis {
    pub(super) async fn open(address: SocketAddr, id: Id, window: usize) -> Result<Redis, Error> {
        let stream = crate::protocols::connect(address).await?.into_inner();
        Ok(Redis { stream, key: id.to_string(), window, inbox: Vec::with_capacity(16 << 10) })
    }

    async fn send(&mut self, command: &str, arguments: &[String]) -> Result<(), Error> {
        let mut request = format!("*{}\r\n", 2 + arguments.len()).into_bytes();
        for word in [command, &self.key].into_iter().chain(arguments.iter().map(String::as_str)) {
            write!(request, "${}\r\n{word}\r\n", word.len())?;
        }
        self.inbox.clear();
        Ok(self.stream.write_all(&request).await?)
    }

    /// Reads the line at an offset of the response: `kind` and a number. Returns the number and the offset
    /// after the line.
    async fn number(&mut self, kind: u8, start: usize) -> Result<(usize, usize), Error> {
        let (mut number, mut at) = (0, start);
        loop {
            self.receive(at + 1).await?;
            match self.inbox[at] {
                byte if at == start && byte == kind => {}
                digit @ b'0'..=b'9' => number = number * 10 + usize::from(digit - b'0'),
                b'\r' => {}
                b'\n' => return Ok((number, at + 1)),
                _ => {
                    return Err(
                        format!("Redis said {}", String::from_utf8_lossy(&self.inbox[start..])).into()
                    );
                }
            }
            at += 1;
        }
    }

    /// Waits until this many bytes of the response have arrived.
    async fn receive(&mut self, bytes: usize) -> Result<(), Error> {
        while self.inbox.len() < bytes {
            if self.stream.read_buf(&mut self.inbox).await? == 0 {
                return Err("Redis closed the connection".into());
            }
        }
        Ok(())
    }
}

impl Client for Redis {
    async fn append(&mut self, messages: &[String]) -> Result<(), Error> {
        self.send("RPUSH", messages).await?;
        self.number(b':', 0).await.map(drop)
    }

    async fn read(&mut self, _: Variant) -> Result<usize, Error> {
        self.send("LRANGE", &[format!("-{}", self.window), "-1".into()]).await?;
        let (messages, mut at) = self.number(b'*', 0).await?;
        for _ in 0..messages {
            let (bytes, start) = self.number(b'$', at).await?;
            at = start + bytes + "\r\n".len();
        }
        self.receive(at).await?;
        Ok(at)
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
        const ONE: &str = "INSERT INTO messages (conversation, body) VALUES ($1, $2)";
        const MANY: &str = "INSERT INTO messages (conversation, body) SELECT $1, unnest($2::text[])";
        let insert = match messages {
            [message] => sqlx::query(ONE).bind(&self.key).bind(message),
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
