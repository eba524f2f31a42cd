//! A Redis client that pipelines commands, and reads responses without copying them.

use crate::Error;
use crate::http::connect;
use std::io::Write;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) struct Client {
    stream: TcpStream,
    outbox: Vec<u8>,
    /// The number of commands in the outbox.
    queued: usize,
    inbox: Vec<u8>,
}

impl Client {
    pub(crate) async fn open(address: SocketAddr) -> Result<Client, Error> {
        let stream = connect(address).await?;
        Ok(Client { stream, outbox: Vec::new(), queued: 0, inbox: Vec::with_capacity(16 << 10) })
    }

    /// Adds a command to the next exchange.
    pub(crate) fn queue(&mut self, words: &[&[u8]]) -> Result<(), Error> {
        write!(self.outbox, "*{}\r\n", words.len())?;
        for word in words {
            write!(self.outbox, "${}\r\n", word.len())?;
            self.outbox.extend_from_slice(word);
            self.outbox.extend_from_slice(b"\r\n");
        }
        self.queued += 1;
        Ok(())
    }

    /// Adds an entry for each chunk to a stream, in one write, and waits until all are stored.
    pub(crate) async fn add_chunks(&mut self, key: &str, chunks: &[impl AsRef<[u8]>]) -> Result<(), Error> {
        for chunk in chunks {
            self.queue(&[b"XADD", key.as_bytes(), b"*", b"c", chunk.as_ref()])?;
        }
        self.exchange(|_| ()).await.map(drop)
    }

    /// Sends the queued commands in one write. Passes each string of the responses to `visit`, however they
    /// are nested, and returns the size of the responses in bytes.
    pub(crate) async fn exchange(&mut self, mut visit: impl FnMut(&[u8])) -> Result<usize, Error> {
        self.stream.write_all(&self.outbox).await?;
        self.outbox.clear();
        self.inbox.clear();
        let mut left = std::mem::take(&mut self.queued);
        let mut at = 0;
        while left > 0 {
            let (number, end) = self.number(at).await?;
            let kind = self.inbox[at];
            left -= 1;
            at = end;
            if kind == b'*' {
                left += number;
            } else if kind == b'$' {
                at += number + "\r\n".len();
                self.receive(at).await?;
                visit(&self.inbox[end..end + number]);
            }
        }
        Ok(at)
    }

    /// Reads the line at an offset: an integer, or the length of an array or a string. Returns the number and
    /// the offset after the line.
    async fn number(&mut self, start: usize) -> Result<(usize, usize), Error> {
        let mut number = 0;
        let mut at = start;
        loop {
            self.receive(at + 1).await?;
            match self.inbox[at] {
                b':' | b'*' | b'$' if at == start => {}
                digit @ b'0'..=b'9' => number = number * 10 + usize::from(digit - b'0'),
                b'\r' => {}
                b'\n' => return Ok((number, at + 1)),
                _ => return Err(format!("Redis said {}", self.inbox[start..].escape_ascii()).into()),
            }
            at += 1;
        }
    }

    /// Waits until this many bytes of the responses have arrived.
    async fn receive(&mut self, bytes: usize) -> Result<(), Error> {
        while self.inbox.len() < bytes {
            if self.stream.read_buf(&mut self.inbox).await? == 0 {
                return Err("Redis closed the connection".into());
            }
        }
        Ok(())
    }
}
