//! The traffic of `fastpaca advise load`. This client costs less, because it shares two cores with the server
//! that it measures, and it counts every byte.
//!
//! Far above 1,000 arrivals a second they come in bunches, because timers tick in milliseconds.

use crate::Error;
use crate::driver::{Run, concurrently};
use crate::http::{Connection, render};
use crate::load::{Id, Request};
use crate::server::{Sample, Server};
use fastpaca::advise::trial::{Arrival, Arrivals, Traffic};
use std::cell::RefCell;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Concurrent requests. An arrival waits while all connections are busy.
pub(crate) const CONNECTIONS: usize = 64;

/// What the clients counted. Bytes include the heads of requests, responses and frames.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) appends: usize,
    pub(crate) windows: usize,
    pub(crate) sent_bytes: usize,
    pub(crate) received_bytes: usize,
}

/// Runs the traffic. Returns what it counted after the warm-up, and samples of the server at both ends.
pub(crate) async fn run(
    server: &Server,
    traffic: Traffic,
    (warmup, measure): (Duration, Duration),
) -> Result<(Seen, Sample, Sample), Error> {
    let mut streams = Vec::new();
    let mut connections = Vec::new();
    let mut request = Vec::new();
    for id in (0..traffic.streams).map(Id) {
        let line = format_args!("GET /v1/conversations/{id}/stream");
        render(&mut request, line, "accept: text/event-stream\r\n", b"")?;
        let mut stream = TcpStream::connect(server.address()).await?;
        stream.write_all(&request).await?;
        streams.push(stream);
    }
    for _ in 0..CONNECTIONS {
        connections.push(Connection::open(server.address()).await?);
    }
    let Traffic { message_bytes, own_token_count, .. } = traffic;
    let bodies = Request::Append { events: 1, message_bytes, own_token_count }.bodies();
    let arrivals = RefCell::new(Arrivals::new(traffic, 7));
    let seen = RefCell::new(Seen::default());
    let count = |connection: &Connection, is_append: bool| {
        let mut seen = seen.borrow_mut();
        let (sent, received) = connection.sizes();
        seen.appends += usize::from(is_append);
        seen.windows += usize::from(!is_append);
        seen.sent_bytes += sent;
        seen.received_bytes += received;
    };
    let next = |_: &mut Connection| {
        arrivals.borrow_mut().next().map(|arrival| (Duration::from_secs_f64(arrival.due_seconds), arrival))
    };
    let arrive = async |connection: &mut Connection, arrival: Arrival| {
        let id = Id(arrival.conversation);
        let body = &bodies[arrival.body as usize % bodies.len()];
        connection.call(format_args!("POST /v1/conversations/{id}/events"), "", body).await?;
        count(connection, true);
        for _ in 0..arrival.windows {
            connection.call(format_args!("GET /v1/conversations/{id}/window"), "", b"").await?;
            count(connection, false);
        }
        Ok(())
    };
    let read = async |stream: &mut TcpStream| {
        let mut buffer = vec![0; 16 << 10];
        while let Ok(bytes @ 1..) = stream.read(&mut buffer).await {
            seen.borrow_mut().received_bytes += bytes;
        }
        Ok(())
    };
    let run = Run::start(warmup);
    let sending = async {
        tokio::try_join!(run.paced(&mut connections, next, arrive), concurrently(&mut streams, read))
    };
    // Each sample resets the counts, so the second one has those of the measurement.
    let sample = async || server.sample().await.map(|sample| (seen.take(), sample));
    tokio::select! {
        samples = run.observe(measure, sample) => samples.map(|[(_, before), (seen, after)]| (seen, before, after)),
        ended = sending => ended.and(Err("the arrivals ended".into())),
    }
}
