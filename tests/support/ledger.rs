//! Writers that record every append, and a check of the server's logs against this record.
//!
//! The check covers the guarantees of the API, whatever faults there were:
//!
//! - An acknowledged append is in the log once, at the position in its response.
//! - An append that was rejected as not applied is not in the log.
//! - An append with an unknown outcome is in the log at most once, completely or not at all.
//! - There are no other events, and the seqs have no gap.
//! - Every idempotency key still gives its first response.

use super::client::{Client, Response, message, text_of};
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use tokio::task::{AbortHandle, JoinSet};

/// One in this many appends is a batch.
const BATCH_EVERY: u64 = 5;
const BATCH_LEN: u64 = 3;

/// All appends that were sent to the data of one server.
#[derive(Clone, Default)]
pub struct Ledger(Arc<Shared>);

#[derive(Default)]
struct Shared {
    attempts: Mutex<Vec<Attempt>>,
    next: AtomicU64,
}

/// An append request.
#[derive(Clone, Debug)]
struct Attempt {
    conversation: String,
    key: String,
    texts: Vec<String>,
    outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Outcome {
    /// The response, which arrived at this time, said that the events begin at this seq.
    Acknowledged(u64, SystemTime),
    /// The server responded that it was not applied.
    NotApplied,
    /// The server responded that the outcome is unknown.
    Unknown,
    /// No response arrived.
    Lost,
}

/// The running writers.
pub struct Writers {
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
    handles: Vec<AbortHandle>,
}

/// The number of appends with each outcome, so that a test can check that it has tried something.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub acknowledged: usize,
    pub not_applied: usize,
    pub unknown: usize,
    pub lost: usize,
}

impl Writers {
    /// Whether every writer has ended because it lost its server.
    pub fn all_ended(&self) -> bool {
        self.handles.iter().all(AbortHandle::is_finished)
    }

    /// Waits until every writer has ended because it lost its server.
    pub async fn ended(mut self) {
        while let Some(ended) = self.tasks.join_next().await {
            ended.expect("a writer does not panic");
        }
    }

    /// Stops the writers after their current request.
    pub async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.ended().await;
    }
}

impl Ledger {
    /// Starts writers that append to these conversations, which must exist. Each sends the next request when
    /// the last one has a response, and ends when the server cannot be reached.
    pub fn write(&self, client: &Client, conversations: &[String], writers: u64) -> Writers {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        let mut handles = Vec::new();
        for _ in 0..writers {
            let ledger = self.clone();
            let client = client.clone();
            let conversations = conversations.to_vec();
            let stop = Arc::clone(&stop);
            handles.push(tasks.spawn(async move {
                while !stop.load(Ordering::Relaxed) && ledger.append(&client, &conversations).await {}
            }));
        }
        Writers { stop, tasks, handles }
    }

    /// Sends an append. Returns false if the connection failed.
    async fn append(&self, client: &Client, conversations: &[String]) -> bool {
        let number = self.0.next.fetch_add(1, Ordering::Relaxed);
        let conversation = conversations[number as usize % conversations.len()].clone();
        let len = if number.is_multiple_of(BATCH_EVERY) { BATCH_LEN } else { 1 };
        let texts = (0..len).map(|part| format!("message {number}.{part}")).collect();
        let mut attempt =
            Attempt { conversation, key: format!("key-{number}"), texts, outcome: Outcome::Lost };
        let response = attempt.send(client).await;
        let reached = response.is_some();
        attempt.outcome = response.map_or(Outcome::Lost, |response| outcome_of(&response));
        self.0.attempts.lock().expect("no writer panics with the lock").push(attempt);
        reached
    }

    /// Waits until `more` further appends are acknowledged, or all writers have ended.
    pub async fn acknowledged_more(&self, writers: &Writers, more: usize) {
        let goal = self.counts().acknowledged + more;
        while self.counts().acknowledged < goal && !writers.all_ended() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    pub fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for attempt in self.0.attempts.lock().expect("no writer panics with the lock").iter() {
            match attempt.outcome {
                Outcome::Acknowledged(..) => counts.acknowledged += 1,
                Outcome::NotApplied => counts.not_applied += 1,
                Outcome::Unknown => counts.unknown += 1,
                Outcome::Lost => counts.lost += 1,
            }
        }
        counts
    }

    /// Checks every log against the record, before and after repeating every append with its key. No writer
    /// may be running.
    pub async fn check(&self, client: &Client) {
        self.check_logs(client).await;
        self.replay_keys(client, 1).await;
        self.check_logs(client).await;
    }

    /// Checks every log against the record. No writer may be running.
    pub async fn check_logs(&self, client: &Client) {
        self.check_logs_as_of(client, SystemTime::now()).await;
    }

    /// Like [`Ledger::check_logs`], for a server that lost everything after `lost_from`. Appends that were
    /// acknowledged later may be missing.
    pub async fn check_logs_as_of(&self, client: &Client, lost_from: SystemTime) {
        let mut by_conversation: HashMap<String, Vec<Attempt>> = HashMap::new();
        for attempt in self.attempts() {
            by_conversation.entry(attempt.conversation.clone()).or_default().push(attempt);
        }
        for (conversation, attempts) in by_conversation {
            check_log(&conversation, &client.log(&conversation).await, &attempts, lost_from);
        }
    }

    /// Repeats every append that is not acknowledged, with its key, until all are.
    pub async fn settle(&self, client: &Client) {
        for (index, mut attempt) in self.attempts().into_iter().enumerate() {
            if !matches!(attempt.outcome, Outcome::Acknowledged(..)) {
                let response = attempt.send(client).await.expect("the server responds");
                attempt.outcome = outcome_of(&response);
                assert!(matches!(attempt.outcome, Outcome::Acknowledged(..)), "{attempt:?} got {response:?}");
                self.0.attempts.lock().expect("no writer panics with the lock")[index] = attempt;
            }
        }
    }

    /// Repeats every `stride`-th append with its key. It must get the first response again.
    pub async fn replay_keys(&self, client: &Client, stride: usize) {
        self.settle(client).await;
        self.check_keys_as_of(client, stride, SystemTime::now()).await;
    }

    /// Like [`Ledger::replay_keys`], for a server that lost everything after `lost_from`. Does not change the
    /// record.
    pub async fn check_keys_as_of(&self, client: &Client, stride: usize, lost_from: SystemTime) {
        for attempt in self.attempts().into_iter().step_by(stride) {
            match attempt.outcome {
                Outcome::Acknowledged(seq, at) if at < lost_from => attempt.confirm(client, seq).await,
                _ => {}
            }
        }
    }

    fn attempts(&self) -> Vec<Attempt> {
        self.0.attempts.lock().expect("no writer panics with the lock").clone()
    }
}

impl Attempt {
    /// Repeats the append. It must get its first response again, marked as deduplicated.
    async fn confirm(&self, client: &Client, seq: u64) {
        let response = self.send(client).await.expect("the server responds");
        let deduped = response.status == 200 && response.json["deduped"] == json!(true);
        let same = matches!(outcome_of(&response), Outcome::Acknowledged(again, _) if again == seq);
        assert!(deduped && same, "{self:?} was sent again and got {response:?}");
    }

    /// Returns `None` if no response arrived.
    async fn send(&self, client: &Client) -> Option<Response> {
        let mut body = match &self.texts[..] {
            [text] => json!({"event": message(text)}),
            texts => json!({"events": texts.iter().map(|text| message(text)).collect::<Vec<_>>()}),
        };
        body["idempotency_key"] = json!(self.key);
        let path = format!("/v1/conversations/{}/events", self.conversation);
        client.request(Method::POST, &path, Some(&body)).await.ok()
    }
}

fn outcome_of(response: &Response) -> Outcome {
    let first_seq = response.json["seq"].as_u64().or(response.json["first_seq"].as_u64());
    match (response.status, first_seq, response.error()) {
        (200 | 201, Some(seq), _) => Outcome::Acknowledged(seq, SystemTime::now()),
        (503, _, "unavailable" | "draining") => Outcome::NotApplied,
        (503, _, "unknown_outcome") => Outcome::Unknown,
        _ => panic!("an append got {response:?}"),
    }
}

fn check_log(conversation: &str, log: &[Value], attempts: &[Attempt], lost_from: SystemTime) {
    let seqs: Vec<u64> = log.iter().filter_map(|event| event["seq"].as_u64()).collect();
    let contiguous: Vec<u64> = (1..=log.len() as u64).collect();
    assert_eq!(seqs, contiguous, "{conversation} has a hole, or an order of its own");

    let mut positions: HashMap<&str, u64> = HashMap::new();
    for event in log {
        let twice = positions.insert(text_of(event), event["seq"].as_u64().unwrap_or_default());
        assert_eq!(twice, None, "{conversation} has {:?} twice", text_of(event));
    }
    for attempt in attempts {
        let found: Vec<Option<u64>> =
            attempt.texts.iter().map(|text| positions.remove(text.as_str())).collect();
        let from = |seq| (seq..).take(found.len()).map(Some).collect::<Vec<_>>();
        let absent = found.iter().all(Option::is_none);
        let whole = found[0].is_some_and(|seq| found == from(seq));
        let kept = match attempt.outcome {
            Outcome::Acknowledged(seq, at) => found == from(seq) || (absent && at >= lost_from),
            Outcome::NotApplied => absent,
            Outcome::Unknown | Outcome::Lost => absent || whole,
        };
        assert!(kept, "{attempt:?} is in {conversation} at {found:?}");
    }
    assert!(positions.is_empty(), "{conversation} holds what nobody sent: {positions:?}");
}
