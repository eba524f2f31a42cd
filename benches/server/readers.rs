//! Many websockets that follow one conversation, and a client that appends to it at a fixed rate. Measures
//! how long each message takes to reach each websocket.
//!
//! This is a load generator of its own. It reads a timed [`Load`] of single appends, and opens a websocket
//! for each of its connections. Each message has the time at which it was sent.

use crate::Error;
use crate::driver::{Extent, Outcome, Run};
use crate::http::{Connection, connect};
use crate::load::{Id, Load, announce};
use crate::run::{Measured, Role};
use futures_util::StreamExt;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

pub(crate) const READERS: usize = 500;
pub(crate) const MESSAGES_PER_SECOND: u32 = 100;
/// With such a text, a message has 600 bytes.
const TEXT_BYTES: usize = 549;
/// Longest wait for the last message.
const ARRIVE_MAX: Duration = Duration::from_secs(30);
/// tungstenite fills its free read buffer with zeros each time it looks for a message.
const READ_BUFFER_BYTES: usize = 4 << 10;
/// Precedes the time in a message.
const SENT: &str = "sent at ";
const DIGITS: usize = 12;

type Socket = WebSocketStream<TcpStream>;

pub(crate) fn measure(load: &Load) -> Result<Measured, Error> {
    load.measure_as(Role::Clients, load)
}

pub(crate) async fn generate(load: Load) -> Result<Outcome, Error> {
    let Extent::Time { warmup, measure } = load.extent else { return Err("the load is not timed".into()) };
    let address = load.at.addresses[0];
    let mut sockets = Vec::new();
    for number in 0..load.connections {
        sockets.push(follow(address, load.keys.reader(number)).await?);
    }
    let every = Duration::from_secs(1) / MESSAGES_PER_SECOND;
    let messages = (warmup + measure).div_duration_f64(every) as u32;
    let mut writers = [(Connection::open(address).await?, 0..messages)];
    let run = Run::start(warmup);
    // If the last response came late, the message has waited for it since it was due.
    let next = |(_, numbers): &mut (Connection, std::ops::Range<u32>)| {
        let due = every * numbers.next()?;
        Some((due, (run.now() > due).then_some(due)))
    };
    let append = async |(connection, _): &mut (Connection, _), waiting_since: Option<Duration>| {
        let time = format!("{SENT}{:0DIGITS$}", waiting_since.unwrap_or_else(|| run.now()).as_micros());
        let part = format!(r#"{{"type":"text","text":"{time:.<TEXT_BYTES$}"}}"#);
        let body = format!(r#"{{"event":{{"role":"user","parts":[{part}],"token_count":120}}}}"#);
        let line = format_args!("POST /v1/conversations/{}/events", Id(0));
        connection.call(line, load.keys.writer(), body.as_bytes()).await?;
        Ok(())
    };
    let read = async |socket: &mut Socket| {
        let frame = socket.next().await.ok_or("a stream ended early")??;
        // Frames without a time say how full the window is.
        let stamp = frame.to_text()?.split_once(SENT).and_then(|(_, after)| after.get(..DIGITS));
        Ok(stamp.and_then(|digits| digits.parse::<u64>().ok()))
    };
    let writing = async { run.paced(&mut writers, next, append).await.map(|()| run.now()) };
    let reading =
        async { timeout(warmup + measure + ARRIVE_MAX, run.receive(&mut sockets, messages, read)).await? };
    let ((), end, ()) = tokio::try_join!(announce(warmup), writing, reading)?;
    Ok(run.outcome(end))
}

/// Opens a websocket that gets all messages from now on. `key` is a header line, or empty.
async fn follow(address: SocketAddr, key: &str) -> Result<Socket, Error> {
    let mut request = format!("ws://{address}/v1/conversations/{}/stream", Id(0)).into_client_request()?;
    if let Some((_, bearer)) = key.split_once(':') {
        request.headers_mut().insert("authorization", bearer.trim().parse()?);
    }
    let config = WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES);
    Ok(client_async_with_config(request, connect(address).await?, Some(config)).await?.0)
}
