//! NATS JetStream: a message on the conversation's subject, which its stream acknowledges.

use crate::Error;
use crate::driver::block_on;
use crate::http::connect;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::io::Write;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

/// Longest wait for a stream. A new cluster elects its leaders first.
const CREATE_MAX: Duration = Duration::from_secs(60);
/// A request that arrives before there is a leader never gets a response.
const RESPONSE_MAX: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);

pub(crate) struct Client {
    stream: BufReader<TcpStream>,
    /// The subject that responses are sent to.
    inbox: String,
    request: Vec<u8>,
    line: String,
    response: Vec<u8>,
}

impl Client {
    pub(crate) async fn open(address: SocketAddr) -> Result<Client, Error> {
        let mut stream = BufReader::new(connect(address).await?);
        let inbox = format!("_INBOX.{}", uuid::Uuid::new_v4().simple());
        // With `no_responders`, a message that no stream takes gets a response too.
        let options = json!({"verbose": false, "pedantic": false, "headers": true, "no_responders": true});
        stream.write_all(format!("CONNECT {options}\r\nSUB {inbox} 1\r\n").as_bytes()).await?;
        Ok(Client { stream, inbox, request: Vec::new(), line: String::new(), response: Vec::new() })
    }

    /// Sends a message and returns the response to it.
    async fn request(&mut self, subject: &str, message: &[u8]) -> Result<&[u8], Error> {
        self.send(subject, &[message]).await?;
        self.receive().await
    }

    /// Sends messages in one write, and waits until the stream has stored them all.
    pub(crate) async fn publish(
        &mut self,
        subject: &str,
        messages: &[impl AsRef<[u8]>],
    ) -> Result<(), Error> {
        self.send(subject, messages).await?;
        for _ in messages {
            stored(self.receive().await?)?;
        }
        Ok(())
    }

    async fn send(&mut self, subject: &str, messages: &[impl AsRef<[u8]>]) -> Result<(), Error> {
        self.request.clear();
        for message in messages.iter().map(AsRef::as_ref) {
            write_publish(&mut self.request, subject, &self.inbox, message)?;
        }
        Ok(self.stream.write_all(&self.request).await?)
    }

    async fn receive(&mut self) -> Result<&[u8], Error> {
        loop {
            self.line.clear();
            self.stream.read_line(&mut self.line).await?;
            match self.line.split_whitespace().next() {
                Some("MSG") => break,
                Some("PING") => self.stream.write_all(b"PONG\r\n").await?,
                Some("INFO") => {}
                _ => return Err(format!("NATS sent {:?}", self.line).into()),
            }
        }
        let len: usize = self.line.split_whitespace().next_back().unwrap_or_default().parse()?;
        self.response.resize(len + 2, 0);
        self.stream.read_exact(&mut self.response).await?;
        Ok(&self.response[..len])
    }
}

/// A message, its subject, and where to report that it is stored.
type Publication = (String, Vec<u8>, oneshot::Sender<()>);

/// A connection that many publishers share, as in NATS's own client libraries. Messages that are ready
/// together go out in one write, which saves the server up to a third of its CPU.
#[derive(Clone)]
pub(crate) struct Shared(mpsc::UnboundedSender<Publication>);

impl Shared {
    pub(crate) async fn open(address: SocketAddr) -> Result<Shared, Error> {
        let client = Client::open(address).await?;
        let (sender, publications) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            if let Err(error) = multiplex(client, publications).await {
                eprintln!("{error}");
            }
        });
        Ok(Shared(sender))
    }

    /// Sends a message, and waits until the stream has stored it.
    pub(crate) async fn publish(&self, subject: String, message: &[u8]) -> Result<(), Error> {
        let (report, stored) = oneshot::channel();
        self.0.send((subject, message.to_vec(), report))?;
        Ok(stored.await?)
    }
}

/// Serves a shared connection. Each message asks for its response on a numbered subject, since different
/// streams respond in any order.
async fn multiplex(
    mut client: Client,
    mut publications: mpsc::UnboundedReceiver<Publication>,
) -> Result<(), Error> {
    client.stream.write_all(format!("SUB {}.* 2\r\n", client.inbox).as_bytes()).await?;
    let (mut ready, mut waiting, mut number) = (Vec::new(), HashMap::new(), 0_u64);
    loop {
        tokio::select! {
            count = publications.recv_many(&mut ready, usize::MAX) => {
                if count == 0 {
                    return Ok(());
                }
                client.request.clear();
                for (subject, message, report) in ready.drain(..) {
                    number += 1;
                    let reply_to = format!("{}.{number}", client.inbox);
                    write_publish(&mut client.request, &subject, &reply_to, &message)?;
                    waiting.insert(reply_to, report);
                }
                client.stream.write_all(&client.request).await?;
            }
            // Unlike `receive`, this loses nothing when the other branch interrupts it.
            _ = client.stream.fill_buf(), if !waiting.is_empty() => {
                stored(client.receive().await?)?;
                let reply_to = client.line.split_whitespace().nth(1).unwrap_or_default();
                waiting.remove(reply_to).ok_or("NATS responded twice")?.send(()).ok();
            }
        }
    }
}

fn write_publish(out: &mut Vec<u8>, subject: &str, reply_to: &str, message: &[u8]) -> Result<(), Error> {
    write!(out, "PUB {subject} {reply_to} {}\r\n", message.len())?;
    out.extend_from_slice(message);
    out.extend_from_slice(b"\r\n");
    Ok(())
}

/// Checks a stream's response to a message. An error comes before the name of the stream.
fn stored(response: &[u8]) -> Result<(), Error> {
    if !response.starts_with(br#"{"stream":"#) {
        return Err(format!("JetStream responded with {}", String::from_utf8_lossy(response)).into());
    }
    Ok(())
}

/// A connection that receives the messages of one subject. Its consumer is the cheapest kind: pushed, in
/// memory, without replicas and without acknowledgements.
pub(crate) async fn consume(
    address: SocketAddr,
    stream: &str,
    subject: &str,
) -> Result<BufReader<TcpStream>, Error> {
    let mut client = Client::open(address).await?;
    let settings = json!({"stream_name": stream, "config": {
        "deliver_subject": client.inbox, "filter_subject": subject, "ack_policy": "none",
        "num_replicas": 1, "mem_storage": true,
    }});
    let create = format!("$JS.API.CONSUMER.CREATE.{stream}");
    succeeded(client.request(&create, settings.to_string().as_bytes()).await?)?;
    Ok(client.stream)
}

/// Creates the streams. Their servers may still be starting.
pub(crate) fn create_streams(address: SocketAddr, streams: u64, replicas: usize) -> Result<(), Error> {
    block_on(async {
        for stream in 0..streams {
            let begin = Instant::now();
            while let Err(error) = create(address, stream, replicas).await {
                if begin.elapsed() > CREATE_MAX {
                    return Err(error);
                }
                tokio::time::sleep(POLL).await;
            }
        }
        Ok(())
    })
}

async fn create(address: SocketAddr, stream: u64, replicas: usize) -> Result<(), Error> {
    let name = format!("s{stream}");
    let subjects = [format!("{name}.*")];
    let settings = json!({
        "name": name, "subjects": subjects, "storage": "file", "retention": "limits", "num_replicas": replicas,
    });
    let mut client = Client::open(address).await?;
    let subject = format!("$JS.API.STREAM.CREATE.{name}");
    let message = settings.to_string();
    let response = tokio::time::timeout(RESPONSE_MAX, client.request(&subject, message.as_bytes())).await??;
    succeeded(response)
}

fn succeeded(response: &[u8]) -> Result<(), Error> {
    let response: Value = serde_json::from_slice(response)?;
    if response["error"].is_null() { Ok(()) } else { Err(response["error"].to_string().into()) }
}
