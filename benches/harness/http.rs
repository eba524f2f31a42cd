//! A minimal HTTP/1.1 client for measurements: one keep-alive connection, and one request at a time.
//!
//! It shares the machine with the server that it measures, so it parses only what it needs and does not
//! allocate per request.

use std::io::{Error, ErrorKind, Result};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Largest accepted answer, so that a faulty server cannot fill the memory.
const ANSWER_BYTES_MAX: usize = 64 << 20;

pub(crate) struct Connection {
    stream: TcpStream,
    inbox: Vec<u8>,
    /// The server will close the connection after this answer.
    closing: bool,
}

impl Connection {
    pub(crate) async fn open(address: SocketAddr) -> Result<Connection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Connection { stream, inbox: Vec::with_capacity(16 << 10), closing: false })
    }

    /// Whether the server has closed the connection after the last answer, or announced it.
    pub(crate) fn is_over(&self) -> bool {
        self.closing
            || !matches!(self.stream.try_read(&mut [0]), Err(error) if error.kind() == ErrorKind::WouldBlock)
    }

    /// Size of the last answer in bytes, with its head.
    pub(crate) fn answer_bytes(&self) -> usize {
        self.inbox.len()
    }

    /// Sends a complete request and reads the answer. Returns the status and the body, which is borrowed from
    /// the connection's buffer.
    pub(crate) async fn exchange(&mut self, request: &[u8]) -> Result<(u16, &[u8])> {
        self.stream.write_all(request).await?;
        self.inbox.clear();
        let head = loop {
            self.fill().await?;
            if let Some(head) = Head::parse(&self.inbox)? {
                break head;
            }
        };
        let end =
            if head.chunked { self.join_chunks(head.end).await? } else { head.end + head.content_length };
        while self.inbox.len() < end {
            self.fill().await?;
        }
        self.closing = head.close;
        Ok((head.status, &self.inbox[head.end..end]))
    }

    /// Reads a chunked body that begins at `start`, and moves its chunks together. Returns where they end.
    async fn join_chunks(&mut self, start: usize) -> Result<usize> {
        let (mut end, mut next) = (start, start);
        loop {
            let Some(line) = self.inbox[next..].iter().position(|byte| *byte == b'\n') else {
                self.fill().await?;
                continue;
            };
            let data = next + line + 1;
            let size = usize::from_str_radix(String::from_utf8_lossy(&self.inbox[next..data]).trim(), 16)
                .map_err(|_| Error::new(ErrorKind::InvalidData, "the size of a chunk is not a number"))?;
            next = data + size + "\r\n".len();
            while self.inbox.len() < next {
                self.fill().await?;
            }
            if size == 0 {
                return Ok(end);
            }
            self.inbox.copy_within(data..data + size, end);
            end += size;
        }
    }

    async fn fill(&mut self) -> Result<()> {
        if self.inbox.len() > ANSWER_BYTES_MAX {
            return Err(Error::new(ErrorKind::InvalidData, "answer too long"));
        }
        match self.stream.read_buf(&mut self.inbox).await? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

struct Head {
    status: u16,
    /// The offset of the body.
    end: usize,
    content_length: usize,
    chunked: bool,
    /// `connection: close`
    close: bool,
}

impl Head {
    /// Returns `None` until all headers have arrived.
    fn parse(bytes: &[u8]) -> Result<Option<Head>> {
        let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") else { return Ok(None) };
        let invalid = |what| Error::new(ErrorKind::InvalidData, what);
        let text = std::str::from_utf8(&bytes[..end]).map_err(|_| invalid("answer head is not UTF-8"))?;
        let mut lines = text.split("\r\n");
        let status = lines.next().and_then(|line| line.split(' ').nth(1)).and_then(|code| code.parse().ok());
        let (mut content_length, mut chunked, mut close) = (0, false, false);
        for (name, value) in lines.filter_map(|line| line.split_once(':')) {
            if name.eq_ignore_ascii_case("content-length") {
                content_length =
                    value.trim().parse().map_err(|_| invalid("content-length is not a number"))?;
            } else if name.eq_ignore_ascii_case("connection") {
                close = value.trim().eq_ignore_ascii_case("close");
            } else if name.eq_ignore_ascii_case("transfer-encoding") {
                chunked = true;
            }
        }
        Ok(Some(Head {
            status: status.ok_or(invalid("no status"))?,
            end: end + 4,
            content_length,
            chunked,
            close,
        }))
    }
}
