//! The users of a chat product. Each has an open sidebar, and some of them chat.
//!
//! A turn appends a user message, reads the window, and streams a reply to one reader. Each user stays with
//! one node, as behind a load balancer. Turns begin at a fixed pace, however long they take.

use crate::Error;
use crate::driver::{Outcome, Response, Run, concurrently};
use crate::http::{Connection, describe};
use crate::load::{Endpoints, MESSAGE_BYTES};
use crate::run::Measured;
use crate::text::{Random, prose};
use serde_json::{Value, json};
use std::cell::Cell;
use std::net::SocketAddr;
use std::time::Duration;
use support::process::{Node, cpu_time};
use tokio::time::sleep;

/// The metadata key by which sidebars list.
const OWNER_KEY: &str = "user";
/// How long a sidebar waits for a change, as in the packages.
pub(crate) const WAIT: Duration = Duration::from_secs(55);
/// The time between two turns of one user.
const TURN_INTERVAL: Duration = Duration::from_secs(10);
const CHATS_PER_USER: usize = 10;
/// A reply is written in this many requests, one after each `BATCH_INTERVAL`.
const BATCHES: usize = 20;
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
const CHUNKS_PER_BATCH: usize = 5;
const CHUNK: &str = "word ";

/// What the users of one node do.
#[derive(Clone, Copy)]
pub(crate) struct Activity {
    /// Users who take turns.
    pub(crate) chatting: usize,
    /// Users with an open sidebar. Those who chat are the first of them.
    pub(crate) watching: usize,
}

/// Lets a node index the key by which sidebars list.
pub(crate) fn index_owners(node: Node) -> Node {
    node.with_env("FASTPACA_INDEXED_METADATA", OWNER_KEY)
}

/// Gives each of this many users per node their chats.
pub(crate) async fn prepare(at: &Endpoints, users_per_node: usize) -> Result<(), Error> {
    let mut users = User::all(at, users_per_node);
    concurrently(&mut users, async |user| {
        let mut connection = Connection::open(user.address).await?;
        for chat in 0..CHATS_PER_USER {
            let body = json!({"create": {"metadata": {OWNER_KEY: user.name}}, "event": user.message()});
            let line = format_args!("POST /v1/conversations/{}-{chat}/events", user.name);
            connection.call(line, "", body.to_string().as_bytes()).await?;
        }
        Ok(())
    })
    .await
}

/// Measures turns for `length`. Also returns how many listings the sidebars requested meanwhile.
///
/// The sidebars open evenly during `warmup`. Unless that is a whole [`WAIT`], their waits end unevenly.
pub(crate) async fn measure(
    at: &Endpoints,
    activity: Activity,
    warmup: Duration,
    length: Duration,
) -> Result<(Measured, u64), Error> {
    let mut chatting = User::all(at, activity.chatting);
    let mut watching = User::all(at, activity.watching);
    let run = Run::start(warmup);
    let listings = Cell::new(0);
    let watch = async |user: &mut User| {
        sleep(warmup.mul_f64(user.position)).await;
        user.watch(&listings).await
    };
    let chat = async |user: &mut User| {
        let mut due = TURN_INTERVAL.mul_f64(user.position);
        sleep(due).await;
        let mut connection = Connection::open(user.address).await?;
        loop {
            let began = run.now();
            user.take_turn(&mut connection).await?;
            run.record(began, Response::default());
            due += TURN_INTERVAL;
            sleep(due.saturating_sub(run.now())).await;
        }
    };
    let sample = async || Ok((at.cpu_times()?, cpu_time(std::process::id())?, listings.get()));
    let users =
        async { tokio::try_join!(concurrently(&mut watching, watch), concurrently(&mut chatting, chat)) };
    // Users stop only when a request fails.
    let [before, after] = tokio::select! {
        samples = run.observe(length, sample) => samples?,
        Err(error) = users => return Err(error),
    };
    let cpu_of_each = after.0.iter().zip(before.0).map(|(after, before)| *after - before).collect();
    // A turn that the end cuts short is made up for by one that began during the warm-up.
    let requests = (chatting.len() as f64 * length.div_duration_f64(TURN_INTERVAL)) as u64;
    let outcome = Outcome { requests, ..run.outcome(warmup + length) };
    Ok((Measured { outcome, cpu_of_each, load_cpu: after.1 - before.1 }, after.2 - before.2))
}

struct User {
    name: String,
    /// From 0 to 1. It spreads the users' requests over time.
    position: f64,
    address: SocketAddr,
    random: Random,
}

impl User {
    fn all(at: &Endpoints, per_node: usize) -> Vec<User> {
        let count = per_node * at.addresses.len();
        let user = |(number, &address)| User {
            name: format!("u{number}"),
            position: number as f64 / count as f64,
            address,
            random: Random::new(number as u64),
        };
        at.addresses.iter().cycle().take(count).enumerate().map(user).collect()
    }

    fn message(&mut self) -> Value {
        json!({"role": "user", "content": prose(&mut self.random, MESSAGE_BYTES)})
    }

    /// Waits for changes of the user's list again and again.
    async fn watch(&self, listings: &Cell<u64>) -> Result<(), Error> {
        let mut connection = Connection::open(self.address).await?;
        let query =
            format!("order=updated&limit=20&metadata.{OWNER_KEY}={}&wait={}", self.name, WAIT.as_secs());
        let mut condition = String::new();
        loop {
            match connection.send(format_args!("GET /v1/conversations?{query}"), &condition, b"").await? {
                (200 | 304, _) => listings.set(listings.get() + 1),
                (status, body) => return Err(format!("a listing failed: {}", describe(status, body)).into()),
            }
            let etag = connection.header("etag").ok_or("a listing has no ETag")?;
            condition = format!("if-none-match: {etag}\r\n");
        }
    }

    async fn take_turn(&mut self, connection: &mut Connection) -> Result<(), Error> {
        let chat = format!("/v1/conversations/{}-0", self.name);
        // The end of an earlier measurement may have left a reply open.
        let body = json!({"event": self.message(), "if_replying": "stop"}).to_string();
        let appended = connection.call(format_args!("POST {chat}/events"), "", body.as_bytes()).await?;
        let version = serde_json::from_slice::<Value>(appended)?["version"].take();
        connection.call(format_args!("GET {chat}/window?format=openai-chat"), "", b"").await?;

        let reply = format!("{chat}/replies/r{version}");
        let begun = connection.call(format_args!("PUT {reply}"), "", br#"{"format":"text"}"#).await?;
        let writer = serde_json::from_slice::<Value>(begun)?["writer"].take();
        let writer = writer.as_str().ok_or("the reply has no writer")?;
        let read = async {
            let mut reader = Connection::open(self.address).await?;
            reader.call(format_args!("GET {reply}/stream"), "", b"").await.map(drop)
        };
        let write = async {
            let batch = json!({"chunks": vec![CHUNK; CHUNKS_PER_BATCH]}).to_string();
            for from in (0..BATCHES).map(|batch| batch * CHUNKS_PER_BATCH) {
                sleep(BATCH_INTERVAL).await;
                let line = format_args!("POST {reply}/chunks?writer={writer}&from={from}");
                connection.call(line, "", batch.as_bytes()).await?;
            }
            let end = json!({"next": BATCHES * CHUNKS_PER_BATCH}).to_string();
            let line = format_args!("POST {reply}/end?writer={writer}");
            connection.call(line, "", end.as_bytes()).await.map(drop)
        };
        tokio::try_join!(read, write)?;
        Ok(())
    }
}
