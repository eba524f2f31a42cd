//! A minimal HTTP/1.1 client for measurements: one keep-alive connection, and one request at a time.
//!
//! It shares the machine with the server that it measures, so it parses only what it needs and does not
//! allocate per request.

use std::fmt::Arguments;
use std::io::{Error, ErrorKind, Result, Write};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Largest accepted response, so that a faulty server cannot fill the memory.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Opens a TCP connection without Nagle's delay.
pub(crate) async fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Replaces the contents of `into` with a request. `line` has the method and the path, each of the `headers`
/// ends with CRLF, and `body` is JSON or empty.
pub(crate) fn render(into: &mut Vec<u8>, line: Arguments<'_>, headers: &str, body: &[u8]) -> Result<()> {
    into.clear();
    write!(into, "{line} HTTP/1.1\r\nhost: bench\r\n{headers}")?;
    if !body.is_empty() {
        write!(into, "content-type: application/json\r\ncontent-length: {}\r\n", body.len())?;
    }
    into.extend_from_slice(b"\r\n");
    into.extend_from_slice(body);
    Ok(())
}

/// Describes an unexpected response.
pub(crate) fn describe(status: u16, body: &[u8]) -> String {
    format!("{status} {}", String::from_utf8_lossy(&body[..body.len().min(200)]))
}

/// The body of a response with the status 200 or 201.
fn successful<'a>(request: Arguments<'_>, (status, body): (u16, &'a [u8])) -> Result<&'a [u8]> {
    match status {
        200 | 201 => Ok(body),
        _ => Err(Error::other(format!("{request}: {}", describe(status, body)))),
    }
}

pub(crate) struct Connection {
    stream: TcpStream,
    outbox: Vec<u8>,
    inbox: Vec<u8>,
    /// The server will close the connection after this response.
    closing: bool,
}

impl Connection {
    pub(crate) async fn open(address: SocketAddr) -> Result<Connection> {
        let stream = connect(address).await?;
        Ok(Connection { stream, outbox: Vec::new(), inbox: Vec::with_capacity(16 << 10), closing: false })
    }

    /// Whether the server has closed the connection after the last response, or announced it.
    pub(crate) fn is_over(&self) -> bool {
        self.closing
            || !matches!(self.stream.try_read(&mut [0]), Err(error) if error.kind() == ErrorKind::WouldBlock)
    }

    /// The sizes of the last request and the last response in bytes, with their heads.
    pub(crate) fn sizes(&self) -> (usize, usize) {
        (self.outbox.len(), self.inbox.len())
    }

    /// A header of the last response.
    pub(crate) fn header(&self, name: &str) -> Option<String> {
        let response = String::from_utf8_lossy(&self.inbox);
        let mut headers =
            response.lines().take_while(|line| !line.is_empty()).filter_map(|it| it.split_once(':'));
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim().to_owned())
    }

    /// Like [`Connection::send`], but a status other than 200 or 201 is an error.
    pub(crate) async fn call(&mut self, line: Arguments<'_>, headers: &str, body: &[u8]) -> Result<&[u8]> {
        successful(line, self.send(line, headers, body).await?)
    }

    /// Sends a request with the arguments of [`render`]. Returns the status and the body of the response.
    pub(crate) async fn send(
        &mut self,
        line: Arguments<'_>,
        headers: &str,
        body: &[u8],
    ) -> Result<(u16, &[u8])> {
        render(&mut self.outbox, line, headers, body)?;
        self.stream.write_all(&self.outbox).await?;
        self.receive().await
    }

    /// Like [`Connection::send`], for a request that is already rendered.
    pub(crate) async fn exchange(&mut self, request: &[u8]) -> Result<(u16, &[u8])> {
        self.stream.write_all(request).await?;
        self.receive().await
    }

    /// Sends the head of a request whose body is an event stream.
    pub(crate) async fn begin_pipe(&mut self, line: Arguments<'_>) -> Result<()> {
        let headers = "content-type: text/event-stream\r\ntransfer-encoding: chunked\r\n";
        render(&mut self.outbox, line, headers, b"")?;
        self.stream.write_all(&self.outbox).await
    }

    /// Sends one write to a pipe, with an event for each of `data`, which must not be empty.
    pub(crate) async fn pipe(&mut self, data: &[impl AsRef<[u8]>]) -> Result<()> {
        let pieces = data.iter().flat_map(|data| [b"data: ", data.as_ref(), b"\n\n"]);
        self.outbox.clear();
        write!(self.outbox, "{:x}\r\n", pieces.clone().map(<[u8]>::len).sum::<usize>())?;
        pieces.for_each(|piece| self.outbox.extend_from_slice(piece));
        self.outbox.extend_from_slice(b"\r\n");
        self.stream.write_all(&self.outbox).await
    }

    /// Ends the body of a pipe, and returns the response as [`Connection::call`] does.
    pub(crate) async fn end_pipe(&mut self) -> Result<&[u8]> {
        successful(format_args!("a pipe"), self.exchange(b"0\r\n\r\n").await?)
    }

    async fn receive(&mut self) -> Result<(u16, &[u8])> {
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
        let mut end = start;
        let mut next = start;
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
        if self.inbox.len() > RESPONSE_BYTES_MAX {
            return Err(Error::new(ErrorKind::InvalidData, "response too long"));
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
        let text = std::str::from_utf8(&bytes[..end]).map_err(|_| invalid("response head is not UTF-8"))?;
        let mut lines = text.split("\r\n");
        let status = lines.next().and_then(|line| line.split(' ').nth(1)).and_then(|code| code.parse().ok());
        let mut content_length = 0;
        let mut chunked = false;
        let mut close = false;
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
