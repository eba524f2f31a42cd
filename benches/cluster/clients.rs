//! The clients of the fault scenarios. Each one appends to its own conversations until the run ends. It
//! repeats a failed request with the same idempotency key, at the next node.
//!
//! They are a load generator of their own. It reads a [`Crowd`] and prints the time when it begins. When its
//! input ends, it prints the [`History`] of each client, from which gaps and rates of any interval can be
//! computed.

use crate::Error;
use crate::driver::Run;
use crate::http::Connection;
use crate::load::{APPEND, Id};
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Delay after a failed attempt.
const RETRY: Duration = Duration::from_millis(20);
/// Longer than a server takes to time out a request.
const RESPONSE_MAX: Duration = Duration::from_secs(15);

#[derive(Serialize, Deserialize)]
pub(crate) struct Crowd {
    pub(crate) clients: Vec<Client>,
    /// Delay of a client between a response and its next request.
    pub(crate) pause: Duration,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Client {
    /// The conversations that the client appends to in turn.
    pub(crate) conversations: Vec<u64>,
    /// The nodes that the client uses: the first one until it fails, then the next.
    pub(crate) addresses: Vec<SocketAddr>,
}

/// What one client saw. Times are in units of 0.1 ms since the crowd began.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct History {
    /// When each append was first attempted.
    pub(crate) sent: Vec<u32>,
    pub(crate) acknowledged: Vec<u32>,
    pub(crate) failed: Vec<(u32, Failure)>,
    /// Connections that the server closed between two requests. This is allowed and not a failure.
    pub(crate) closed: Vec<u32>,
}

/// Why an attempt was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Failure {
    /// The connection was rejected, so nothing was sent.
    Rejected,
    /// The connection broke before the response, or no response arrived in time.
    Broken,
    /// The response had a status other than 200 or 201.
    Response(String),
}

pub(crate) async fn generate(Crowd { clients, pause }: Crowd) -> Result<Vec<History>, Error> {
    // The input ends when the bench closes it or exits.
    let input = std::thread::spawn(|| io::copy(&mut io::stdin().lock(), &mut io::sink()));
    let writer = |(number, client): (usize, Client)| {
        // The clients start at different times, so that their requests do not come in bursts.
        let due = pause.mul_f64(number as f64 % 16.0 / 16.0);
        Writer { number, client, due, at: 0, connection: None, history: History::default() }
    };
    let mut writers: Vec<Writer> = clients.into_iter().enumerate().map(writer).collect();
    let bodies = APPEND.bodies();
    let began_us = SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros();
    let run = Run::start(Duration::ZERO);
    println!("{began_us}");
    let append = async |writer: &mut Writer, ()| {
        let number = writer.history.sent.len();
        let conversations = &writer.client.conversations;
        let id = Id(conversations[number % conversations.len()]);
        let body = &bodies[number % bodies.len()];
        // The time makes the keys of this crowd different from those of others.
        let key = format!(r#","idempotency_key":"{began_us}-{}-{number}"}}"#, writer.number);
        let body = [&body[..body.len() - 1], key.as_bytes()].concat();
        writer.history.sent.push(ticks(&run));
        while let Err(failure) = writer.attempt(&id, &body, &run).await {
            writer.history.failed.push((ticks(&run), failure));
            writer.at += 1;
            tokio::time::sleep(RETRY).await;
            if input.is_finished() {
                return Ok(());
            }
        }
        writer.history.acknowledged.push(ticks(&run));
        writer.due = if pause.is_zero() { Duration::ZERO } else { run.now() + pause };
        Ok(())
    };
    run.paced(&mut writers, |writer| (!input.is_finished()).then_some((writer.due, ())), append).await?;
    Ok(writers.into_iter().map(|writer| writer.history).collect())
}

/// The time in the unit of [`History`].
fn ticks(run: &Run) -> u32 {
    (run.now().as_micros() / 100) as u32
}

/// A running client.
struct Writer {
    number: usize,
    client: Client,
    due: Duration,
    /// Index of the current address.
    at: usize,
    connection: Option<Connection>,
    history: History,
}

impl Writer {
    /// Sends an append once. The connection is kept only after a success.
    async fn attempt(&mut self, id: &Id, body: &[u8], run: &Run) -> Result<(), Failure> {
        if self.connection.take_if(|connection| connection.is_over()).is_some() {
            self.history.closed.push(ticks(run));
        }
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let line = format_args!("POST /v1/conversations/{id}/events");
        match tokio::time::timeout(RESPONSE_MAX, connection.send(line, "", body)).await {
            Ok(Ok((200 | 201, _))) => {}
            Ok(Ok((status, body))) => return Err(Failure::Response(named(status, body))),
            Ok(Err(_)) | Err(_) => return Err(Failure::Broken),
        }
        self.connection = Some(connection);
        Ok(())
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        let address = self.client.addresses[self.at % self.client.addresses.len()];
        Connection::open(address).await.map_err(|error| match error.kind() {
            ErrorKind::ConnectionRefused => Failure::Rejected,
            _ => Failure::Broken,
        })
    }
}

/// The status and the error code of a response.
fn named(status: u16, body: &[u8]) -> String {
    let response: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    format!("{status} {}", response["error"].as_str().unwrap_or("without a code"))
}
