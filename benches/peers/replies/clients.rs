//! The writer and the reader of one reply, for each system.
//!
//! A chunk is a JSON string that begins with [`MARK`] and the time at which the model produced it. Readers
//! only look for these stamps, because they share the machine with the servers that they measure.

use crate::Error;
use crate::http::Connection;
use crate::protocols::{connect, jetstream};
use serde_json::{Value, json};
use std::io::Write;
use std::net::SocketAddr;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

pub(super) const CHUNK_BYTES: usize = 80;
/// Appears nowhere else in what a reader receives.
const MARK: u8 = b'@';
const STAMP_DIGITS: usize = 10;

pub(super) type Chunk = [u8; CHUNK_BYTES];

pub(super) fn chunk(stamp_us: u64) -> Chunk {
    let mut chunk = [b'x'; CHUNK_BYTES];
    (chunk[0], chunk[1], chunk[CHUNK_BYTES - 1]) = (b'"', MARK, b'"');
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
    Pipe(TcpStream),
    Redis { stream: BufReader<TcpStream>, key: String },
    JetStream { client: jetstream::Client, subject: String },
}

impl Writer {
    pub(super) async fn open(protocol: Protocol, address: SocketAddr, name: &str) -> Result<Writer, Error> {
        Ok(match protocol {
            Protocol::Requests => Writer::Requests(Reply::begin(address, name).await?),
            Protocol::Pipe => {
                let Reply { path, writer, .. } = Reply::begin(address, name).await?;
                let mut stream = connect(address).await?.into_inner();
                let head = format!(
                    "POST {path}/chunks?writer={writer} HTTP/1.1\r\nhost: bench\r\n\
                     content-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n"
                );
                stream.write_all(head.as_bytes()).await?;
                Writer::Pipe(stream)
            }
            Protocol::Redis => Writer::Redis { stream: connect(address).await?, key: name.to_owned() },
            Protocol::JetStream => Writer::JetStream {
                client: jetstream::Client::open(address, 1).await?,
                subject: format!("s0.{name}"),
            },
        })
    }

    /// Sends chunks in one write. Except for a pipe, waits until all are acknowledged.
    pub(super) async fn send(&mut self, chunks: &[Chunk]) -> Result<(), Error> {
        let mut request = Vec::with_capacity(chunks.len() * 2 * CHUNK_BYTES);
        match self {
            Writer::Requests(reply) => reply.write(chunks).await,
            Writer::Pipe(stream) => {
                write!(request, "{:x}\r\n", chunks.len() * (CHUNK_BYTES + 8))?;
                for piece in chunks.iter().flat_map(|chunk| [b"data: ", &chunk[..], b"\n\n"]) {
                    request.extend_from_slice(piece);
                }
                request.extend_from_slice(b"\r\n");
                Ok(stream.write_all(&request).await?)
            }
            Writer::Redis { stream, key } => {
                for chunk in chunks {
                    push_command(&mut request, &[b"XADD", key.as_bytes(), b"*", b"c", chunk])?;
                }
                stream.write_all(&request).await?;
                for _ in chunks {
                    strings(stream).await?;
                }
                Ok(())
            }
            Writer::JetStream { client, subject } => client.publish(subject, chunks).await,
        }
    }

    pub(super) async fn end(self) -> Result<(), Error> {
        match self {
            Writer::Requests(reply) => reply.end(Value::Null).await,
            Writer::Pipe(mut stream) => {
                stream.write_all(b"0\r\n\r\n").await?;
                expect_ok(&mut BufReader::new(stream)).await
            }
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
        let conversation = format!("/v1/conversations/{name}");
        exchange(&mut connection, "PUT", &conversation, b"{}").await?;
        let path = format!("{conversation}/replies/r");
        let begun = exchange(&mut connection, "PUT", &path, br#"{"format":"text"}"#).await?;
        let begun: Value = serde_json::from_slice(begun)?;
        let writer = begun["writer"].as_str().ok_or("the reply has no writer")?.to_owned();
        Ok(Reply { connection, path, writer, next: 0 })
    }

    pub(super) async fn write(&mut self, chunks: &[Chunk]) -> Result<(), Error> {
        let path = format!("{}/chunks?writer={}&from={}", self.path, self.writer, self.next);
        let chunks: Vec<&[u8]> = chunks.iter().map(|chunk| &chunk[..]).collect();
        let body = [br#"{"chunks":["#, &chunks.join(&b',')[..], b"]}"].concat();
        self.next += chunks.len();
        exchange(&mut self.connection, "POST", &path, &body).await.map(drop)
    }

    /// Unless `events` is null, they are appended in place of the assembled message.
    pub(super) async fn end(mut self, events: Value) -> Result<(), Error> {
        let path = format!("{}/end?writer={}", self.path, self.writer);
        let body = json!({"next": self.next, "events": events}).to_string();
        exchange(&mut self.connection, "POST", &path, body.as_bytes()).await.map(drop)
    }
}

/// Sends a request to Fastpaca. Any response but a success is an error.
pub(super) async fn exchange<'a>(
    connection: &'a mut Connection,
    method: &str,
    path: &str,
    body: &[u8],
) -> Result<&'a [u8], Error> {
    let head = format!("{method} {path} HTTP/1.1\r\nhost: bench\r\ncontent-length: {}\r\n\r\n", body.len());
    match connection.exchange(&[head.as_bytes(), body].concat()).await? {
        (200 | 201, body) => Ok(body),
        (status, body) => Err(format!("{method} {path}: {status} {}", String::from_utf8_lossy(body)).into()),
    }
}

async fn expect_ok(stream: &mut BufReader<TcpStream>) -> Result<(), Error> {
    let mut status = String::new();
    stream.read_line(&mut status).await?;
    if status.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(format!("Fastpaca said {status:?}").into()) }
}

pub(super) struct Reader {
    stream: BufReader<TcpStream>,
    /// Received, and not yet searched for stamps.
    received: Vec<u8>,
    /// For Redis, which must be asked each time: the key, and the ID of the last entry.
    cursor: Option<(String, Vec<u8>)>,
}

impl Reader {
    pub(super) async fn open(protocol: Protocol, address: SocketAddr, name: &str) -> Result<Reader, Error> {
        let stream = match protocol {
            Protocol::Requests | Protocol::Pipe => {
                let mut stream = connect(address).await?;
                let path = format!("/v1/conversations/{name}/replies/r/stream");
                stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: bench\r\n\r\n").as_bytes()).await?;
                expect_ok(&mut stream).await?;
                stream
            }
            Protocol::Redis => connect(address).await?,
            Protocol::JetStream => jetstream::consume(address, "s0", &format!("s0.{name}")).await?,
        };
        let cursor = (protocol == Protocol::Redis).then(|| (name.to_owned(), b"0".to_vec()));
        Ok(Reader { stream, received: Vec::with_capacity(8 << 10), cursor })
    }

    /// Waits for more bytes, and returns the stamps of the chunks among them.
    pub(super) async fn stamps(&mut self) -> Result<Vec<u64>, Error> {
        if let Some((key, last)) = &mut self.cursor {
            let mut request = Vec::new();
            push_command(&mut request, &[b"XREAD", b"BLOCK", b"0", b"STREAMS", key.as_bytes(), last])?;
            self.stream.write_all(&request).await?;
            // The key, and then an ID, a field and a value for each entry.
            for entry in strings(&mut self.stream).await?[1..].chunks_exact(3) {
                last.clone_from(&entry[0]);
                self.received.extend_from_slice(&entry[2]);
            }
        } else if self.stream.read_buf(&mut self.received).await? == 0 {
            return Err("the server closed a reader's connection".into());
        }
        let (mut stamps, mut searched) = (Vec::new(), self.received.len());
        for at in memchr::memchr_iter(MARK, &self.received) {
            match self.received.get(at + 1..=at + STAMP_DIGITS) {
                Some(digits) => stamps.push(str::from_utf8(digits)?.parse()?),
                None => searched = at,
            }
        }
        self.received.drain(..searched);
        Ok(stamps)
    }
}

/// Appends a command for Redis.
fn push_command(request: &mut Vec<u8>, words: &[&[u8]]) -> Result<(), Error> {
    write!(request, "*{}\r\n", words.len())?;
    for word in words {
        write!(request, "${}\r\n", word.len())?;
        request.extend_from_slice(word);
        request.extend_from_slice(b"\r\n");
    }
    Ok(())
}

/// Reads one response of Redis, and returns its strings, however they are nested.
async fn strings(stream: &mut BufReader<TcpStream>) -> Result<Vec<Vec<u8>>, Error> {
    let (mut strings, mut left, mut line) = (Vec::new(), 1, String::new());
    while left > 0 {
        line.clear();
        stream.read_line(&mut line).await?;
        match line.trim_end().split_at_checked(1) {
            Some(("*", count)) => left += count.parse::<usize>()?,
            Some(("$", len)) => {
                let mut string = vec![0; len.parse::<usize>()? + 2];
                stream.read_exact(&mut string).await?;
                string.truncate(string.len() - 2);
                strings.push(string);
            }
            _ => return Err(format!("Redis said {line:?}").into()),
        }
        left -= 1;
    }
    Ok(strings)
}
