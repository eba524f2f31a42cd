//! Many websockets that follow one conversation, and a client that appends to it at a fixed rate. Measures
//! how long each message takes to reach each websocket.
//!
//! Like the load generator, this is a separate process with one thread. It reads an [`Audience`] as JSON from
//! standard input, and prints the same as the load generator. Each message has the time at which it was sent.

use crate::Error;
use crate::http::Connection;
use crate::load::{self, Id, MEASURING, Outcome, Signed};
use futures_util::StreamExt;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::io::Write;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, interval, timeout};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

/// Longest wait for the last message.
const ARRIVE_MAX: Duration = Duration::from_secs(30);
/// tungstenite fills its free read buffer with zeros each time it looks for a message.
const READ_BUFFER_BYTES: usize = 4 << 10;
/// Precedes the time in a message.
const SENT: &str = "sent at ";
const DIGITS: usize = 12;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Audience {
    pub(crate) address: SocketAddr,
    pub(crate) readers: usize,
    pub(crate) messages_per_second: u32,
    /// Messages that are sent before the measurement.
    pub(crate) warmup: u64,
    pub(crate) messages: u64,
    /// Length of a message's text.
    pub(crate) text_bytes: usize,
}

/// The time that messages took, in microseconds. All readers run on one thread.
type Latencies = Rc<RefCell<Histogram<u64>>>;

pub(crate) fn run_from_stdin() -> Result<(), Error> {
    let signed: Signed<Audience> = serde_json::from_reader(std::io::stdin().lock())?;
    load::print_outcome(run(signed))
}

async fn run(signed: Signed<Audience>) -> Result<Outcome, Error> {
    let audience = signed.work;
    let latencies: Latencies = Rc::new(RefCell::new(Histogram::new(3)?));
    let began = Instant::now();
    let mut readers = Vec::new();
    for number in 0..audience.readers {
        let socket = follow(audience.address, signed.reader(number)).await?;
        readers.push(tokio::task::spawn_local(read(socket, audience, began, Rc::clone(&latencies))));
    }
    let seconds = write(&signed, began).await?;
    for reader in readers {
        timeout(ARRIVE_MAX, reader).await???;
    }
    let latencies = latencies.borrow();
    Ok(Outcome {
        requests: latencies.len(),
        seconds,
        p50_us: latencies.value_at_quantile(0.50),
        p99_us: latencies.value_at_quantile(0.99),
        max_us: latencies.max(),
        ..Outcome::default()
    })
}

/// Opens a websocket that gets all messages from now on.
async fn follow(address: SocketAddr, bearer: Option<&String>) -> Result<WebSocketStream<TcpStream>, Error> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let mut request = format!("ws://{address}/v1/conversations/{}/stream", Id(0)).into_client_request()?;
    if let Some(bearer) = bearer {
        request.headers_mut().insert("authorization", format!("Bearer {bearer}").parse()?);
    }
    let config = WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES);
    Ok(client_async_with_config(request, stream, Some(config)).await?.0)
}

/// Reads until all messages have arrived.
async fn read(
    mut socket: WebSocketStream<TcpStream>,
    audience: Audience,
    began: Instant,
    latencies: Latencies,
) -> Result<(), Error> {
    let mut arrived = 0;
    while arrived < audience.warmup + audience.messages {
        let frame = socket.next().await.ok_or("a stream ended early")??;
        // Other frames say how full the window is.
        let Some(sent_us) = sent_us(frame.to_text()?) else { continue };
        if arrived >= audience.warmup {
            let now_us = began.elapsed().as_micros() as u64;
            latencies.borrow_mut().record(now_us.saturating_sub(sent_us))?;
        }
        arrived += 1;
    }
    Ok(())
}

fn sent_us(frame: &str) -> Option<u64> {
    let (_, after) = frame.split_once(SENT)?;
    after.get(..DIGITS)?.parse().ok()
}

/// Appends the messages. Returns the seconds that this took after the warm-up.
async fn write(signed: &Signed<Audience>, began: Instant) -> Result<f64, Error> {
    let audience = &signed.work;
    let mut connection = Connection::open(audience.address).await?;
    let mut times = interval(Duration::from_secs(1) / audience.messages_per_second);
    let (mut answered, mut measuring) = (began, began);
    for number in 0..audience.warmup + audience.messages {
        let due = times.tick().await;
        if number == audience.warmup {
            println!("{MEASURING}");
            std::io::stdout().flush()?;
            measuring = Instant::now();
        }
        // If the last answer came late, the message has waited for it.
        let sent = if answered > due { due } else { Instant::now() };
        let mut request = append((sent - began).as_micros(), audience.text_bytes).into_bytes();
        signed.sign(0, &mut request);
        let (status, body) = connection.exchange(&request).await?;
        if status != 201 {
            return Err(format!("{status} {}", String::from_utf8_lossy(body)).into());
        }
        answered = Instant::now();
    }
    Ok(measuring.elapsed().as_secs_f64())
}

/// A request that appends a message with this time.
fn append(sent_us: u128, text_bytes: usize) -> String {
    let time = format!("{SENT}{sent_us:0DIGITS$}");
    let body = format!(
        r#"{{"event":{{"role":"user","parts":[{{"type":"text","text":"{time:.<text_bytes$}"}}],"token_count":120}}}}"#
    );
    format!(
        "POST /v1/conversations/{}/events HTTP/1.1\r\nhost: bench\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        Id(0),
        body.len()
    )
}
