//! The writer and the reader of one reply, for each system.
//!
//! A chunk is a JSON string that begins with [`SIGIL`] and the time at which the model produced it. Readers
//! only look for these stamps, because they share the machine with the servers that they measure.

use crate::Error;
use crate::http::{Connection, connect};
use crate::protocols::{jetstream, redis};
use serde_json::{Value, json};
use std::net::SocketAddr;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

pub(super) const CHUNK_BYTES: usize = 80;
/// Appears nowhere else in what a reader receives.
const SIGIL: u8 = b'@';
const STAMP_DIGITS: usize = 10;

pub(super) type Chunk = [u8; CHUNK_BYTES];

pub(super) fn chunk(stamp_us: u64) -> Chunk {
    let mut chunk = [b'x'; CHUNK_BYTES];
    chunk[0] = b'"';
    chunk[1] = SIGIL;
    chunk[CHUNK_BYTES - 1] = b'"';
    chunk[2..2 + STAMP_DIGITS].copy_from_slice(format!("{stamp_us:0STAMP_DIGITS$}").as_bytes());
    chunk
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    /// A request to Fastpaca for each batch.
    Requests,
    /// One request to Fastpaca for the whole reply.
    Pipe,
    Redis,
    JetStream,
}

pub(super) enum Writer {
    Requests(Reply),
    Pipe(Connection),
    Redis { client: redis::Client, key: String },
    JetStream { client: jetstream::Client, subject: String },
}

impl Writer {
    pub(super) async fn open(protocol: Protocol, address: SocketAddr, name: &str) -> Result<Writer, Error> {
        Ok(match protocol {
            Protocol::Requests => Writer::Requests(Reply::begin(address, name).await?),
            Protocol::Pipe => {
                let Reply { mut connection, path, writer, .. } = Reply::begin(address, name).await?;
                connection.begin_pipe(format_args!("POST {path}/chunks?writer={writer}")).await?;
                Writer::Pipe(connection)
            }
            Protocol::Redis => {
                Writer::Redis { client: redis::Client::open(address).await?, key: name.to_owned() }
            }
            Protocol::JetStream => Writer::JetStream {
                client: jetstream::Client::open(address).await?,
                subject: format!("s0.{name}"),
            },
        })
    }

    /// Sends chunks in one write. Except for a pipe, waits until all are acknowledged.
    pub(super) async fn send(&mut self, chunks: &[Chunk]) -> Result<(), Error> {
        match self {
            Writer::Requests(reply) => reply.write(chunks).await,
            Writer::Pipe(connection) => Ok(connection.pipe(chunks).await?),
            Writer::Redis { client, key } => client.add_chunks(key, chunks).await,
            Writer::JetStream { client, subject } => client.publish(subject, chunks).await,
        }
    }

    pub(super) async fn end(self) -> Result<(), Error> {
        match self {
            Writer::Requests(reply) => reply.end(Value::Null).await,
            Writer::Pipe(mut connection) => Ok(connection.end_pipe().await.map(drop)?),
            Writer::Redis { .. } | Writer::JetStream { .. } => Ok(()),
        }
    }
}

/// An open reply in a conversation of its own.
pub(super) struct Reply {
    connection: Connection,
    path: String,
    writer: String,
    next: usize,
}

impl Reply {
    pub(super) async fn begin(address: SocketAddr, name: &str) -> Result<Reply, Error> {
        let mut connection = Connection::open(address).await?;
        connection.call(format_args!("PUT /v1/conversations/{name}"), "", b"{}").await?;
        let path = format!("/v1/conversations/{name}/replies/r");
        let begun = connection.call(format_args!("PUT {path}"), "", br#"{"format":"text"}"#).await?;
        let begun: Value = serde_json::from_slice(begun)?;
        let writer = begun["writer"].as_str().ok_or("the reply has no writer")?.to_owned();
        Ok(Reply { connection, path, writer, next: 0 })
    }

    pub(super) async fn write(&mut self, chunks: &[Chunk]) -> Result<(), Error> {
        let Reply { connection, path, writer, next } = self;
        let chunks: Vec<&[u8]> = chunks.iter().map(|chunk| &chunk[..]).collect();
        let body = [br#"{"chunks":["#, &chunks.join(&b',')[..], b"]}"].concat();
        connection.call(format_args!("POST {path}/chunks?writer={writer}&from={next}"), "", &body).await?;
        *next += chunks.len();
        Ok(())
    }

    /// Unless `events` is null, they are appended in place of the assembled message.
    pub(super) async fn end(self, events: Value) -> Result<(), Error> {
        let Reply { mut connection, path, writer, next } = self;
        let body = json!({"next": next, "events": events}).to_string();
        connection.call(format_args!("POST {path}/end?writer={writer}"), "", body.as_bytes()).await?;
        Ok(())
    }
}

async fn expect_ok(stream: &mut BufReader<TcpStream>) -> Result<(), Error> {
    let mut status = String::new();
    stream.read_line(&mut status).await?;
    if status.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(format!("Fastpaca said {status:?}").into()) }
}

pub(super) struct Reader {
    source: Source,
    /// Received, and not yet searched for stamps.
    received: Vec<u8>,
    last_stamp: Option<u64>,
}

enum Source {
    Pushed(BufReader<TcpStream>),
    /// Redis needs a request for each read, with the ID of the last entry.
    Redis {
        client: redis::Client,
        key: String,
        last: Vec<u8>,
    },
}

impl Reader {
    pub(super) async fn open(protocol: Protocol, address: SocketAddr, name: &str) -> Result<Reader, Error> {
        let source = match protocol {
            Protocol::Requests | Protocol::Pipe => {
                let mut stream = BufReader::new(connect(address).await?);
                let path = format!("/v1/conversations/{name}/replies/r/stream");
                stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: bench\r\n\r\n").as_bytes()).await?;
                expect_ok(&mut stream).await?;
                Source::Pushed(stream)
            }
            Protocol::Redis => Source::Redis {
                client: redis::Client::open(address).await?,
                key: name.into(),
                last: "0".into(),
            },
            Protocol::JetStream => {
                Source::Pushed(jetstream::consume(address, "s0", &format!("s0.{name}")).await?)
            }
        };
        Ok(Reader { source, received: Vec::with_capacity(8 << 10), last_stamp: None })
    }

    /// Waits for more bytes, and returns the stamps of the chunks among them.
    pub(super) async fn stamps(&mut self) -> Result<Vec<u64>, Error> {
        match &mut self.source {
            Source::Pushed(stream) => {
                if stream.read_buf(&mut self.received).await? == 0 {
                    return Err("the server closed a reader's connection".into());
                }
            }
            Source::Redis { client, key, last } => {
                client.queue(&[b"XREAD", b"BLOCK", b"0", b"STREAMS", key.as_bytes(), last])?;
                // The response has the key, and then an ID, a field and a value for each entry.
                let mut count = 0;
                let visit = |string: &[u8]| {
                    match count % 3 {
                        1 => string.clone_into(last),
                        0 if count > 0 => self.received.extend_from_slice(string),
                        _ => {}
                    }
                    count += 1;
                };
                client.exchange(visit).await?;
            }
        }
        let mut stamps = Vec::new();
        let mut searched = self.received.len();
        for at in memchr::memchr_iter(SIGIL, &self.received) {
            match self.received.get(at + 1..=at + STAMP_DIGITS) {
                Some(digits) => stamps.push(str::from_utf8(digits)?.parse()?),
                None => searched = at,
            }
        }
        self.received.drain(..searched);
        if stamps.iter().any(|stamp| self.last_stamp.replace(*stamp) >= Some(*stamp)) {
            return Err("a reader got a chunk twice or out of order".into());
        }
        Ok(stamps)
    }
}
