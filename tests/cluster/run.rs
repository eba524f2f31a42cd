//! One run: starts a cluster and clients, applies the faults in turn, and checks everything that the clients
//! saw.

use crate::checker::{self, Final};
use crate::clocks;
use crate::compared;
use crate::fault::{Fault, Nemesis};
use crate::follower::{Followed, follow};
use crate::history::{History, Operation, Outcome, Request, Shown, Time, write_down};
use crate::replier::Replier;
use crate::worker::{Counts, Run, Worker, seq_and_text, settings};
use serde_json::Value;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};
use support::client::Client;
use support::cluster::{Cluster, Shape};
use support::rng::Rng;
use tokio::sync::watch;
use tokio::task::JoinSet;

const CLIENTS: usize = 9;
const CONVERSATIONS: usize = 8;
const REPLIERS: usize = 3;

/// Longest wait for operations to end without a fault.
const PROGRESS_MAX: Duration = Duration::from_secs(120);

/// Longest wait for operations to end during a fault, when possibly none can.
const BROKEN_MAX: Duration = Duration::from_secs(5);

/// Longest wait for each conversation to accept an append while a minority of the nodes is broken.
const SERVED_MAX: Duration = Duration::from_secs(30);

/// Longest wait for the streams to reach the last version.
const STREAM_MAX: Duration = Duration::from_secs(120);

/// The contents of a run.
pub(crate) struct Plan {
    pub(crate) name: &'static str,
    pub(crate) shape: Shape,
    pub(crate) faults: Vec<Fault>,
    /// Lowest number of operations. They are distributed equally over the times before, between and after the
    /// faults.
    pub(crate) operations: usize,
}

/// The number in `FASTPACA_SEED`, or else a random one.
pub(crate) fn seed() -> u64 {
    match std::env::var("FASTPACA_SEED") {
        Ok(seed) => seed.parse().expect("FASTPACA_SEED is a number"),
        Err(_) => {
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("it is after 1970");
            Rng::new(now.as_nanos() as u64).next_u64() % 1_000_000_000
        }
    }
}

/// Runs the plan and panics with everything that is wrong. Does nothing if this machine cannot run the shape
/// of cluster.
pub(crate) async fn run(seed: u64, plan: Plan) {
    eprintln!("{}: FASTPACA_SEED={seed}", plan.name);
    let rng = Rng::new(seed);
    let cluster = tokio::task::block_in_place(|| Cluster::start(plan.shape));
    let Some(cluster) = cluster else { return };
    let ids: Vec<String> = (0..CONVERSATIONS).map(|number| format!("{}-{number}", plan.name)).collect();
    let client = cluster.client(0);
    for id in &ids {
        client.put(&format!("/v1/conversations/{id}"), &settings()).await.expect(201);
    }
    let load = Load::start(&cluster, ids, &rng);
    let groups = load.run.ids.iter().map(|id| group_of(id)).collect();
    let mut nemesis = Nemesis { cluster, groups, rng: rng.split(u64::MAX), injected: None };

    let graceful = plan.faults.iter().all(|fault| matches!(fault, Fault::RollingRestart));
    let outvotes_clocks = plan.shape.clocks && plan.shape.size >= 3;
    let share = plan.operations / (plan.faults.len() + 1);
    load.ended_more(share, PROGRESS_MAX, true).await;
    for fault in plan.faults {
        let began = Instant::now();
        load.run.stay_busy(fault.full_load());
        let node = nemesis.apply(fault).await;
        let broken = load.run.history.now();
        let mut expiring = Vec::new();
        if outvotes_clocks && matches!(fault, Fault::ClockJump(..)) {
            let id = format!("expiring-{}", support::word());
            expiring.push(clocks::create(&nemesis.cluster.client(node), &id, 1_800).await);
        }
        load.ended_more(share / 2, BROKEN_MAX, false).await;
        if nemesis.leaves_majority(fault) {
            load.served_since(broken, fault).await;
        }
        tokio::time::sleep(fault.holds().saturating_sub(began.elapsed())).await;
        nemesis.heal(fault, node).await;
        eprintln!("  {fault:?} at node {}: ready again after {:?}", node + 1, began.elapsed());
        load.ended_more(share, PROGRESS_MAX, true).await;
        for path in expiring {
            client.get_served(&path).await.expect(200);
        }
    }
    if outvotes_clocks {
        for id in &load.run.ids {
            load.check_dates(&client, id).await;
        }
    }
    if plan.shape.seals {
        let has_sealed = async || client.metric("fastpaca_sealed_disk_bytes").await > 0.0;
        support::until("the node has sealed files", has_sealed).await;
    }
    load.finish(&mut nemesis.cluster, plan.name, seed, graceful).await;
}

/// The group of a conversation.
pub(crate) fn group_of(id: &str) -> u16 {
    let id = fastpaca::conversation::ConversationId::parse(id).expect("the test's ids are valid");
    fastpaca::shards::placement::group_of(&id)
}

/// The running clients and readers.
struct Load {
    run: Arc<Run>,
    workers: JoinSet<()>,
    repliers: JoinSet<Result<usize, String>>,
    followers: Vec<tokio::task::JoinHandle<Result<Followed, String>>>,
    ends: Vec<watch::Sender<Option<u64>>>,
}

impl Load {
    fn start(cluster: &Cluster, ids: Vec<String>, rng: &Rng) -> Load {
        let run = Arc::new(Run {
            ids,
            addresses: cluster.addresses(),
            history: History::default(),
            counts: Counts::default(),
            findings: Mutex::default(),
            busy_until: AtomicU64::new(0),
            stop: false.into(),
        });
        let replier =
            |number| Replier::new(Arc::clone(&run), number, rng.split(2_000 + number as u64)).work();
        let repliers = (0..REPLIERS).map(replier).collect();
        let mut load =
            Load { run, workers: JoinSet::new(), repliers, followers: Vec::new(), ends: Vec::new() };
        for number in 0..CLIENTS {
            let worker = Worker::new(Arc::clone(&load.run), number, rng.split(number as u64));
            load.workers.spawn(worker.work());
        }
        for (number, id) in load.run.ids.iter().enumerate() {
            let (end, ended) = watch::channel(None);
            let rng = rng.split(1_000 + number as u64);
            let addresses = load.run.addresses.clone();
            let history = load.run.history.clone();
            load.followers.push(tokio::spawn(follow(addresses, id.clone(), rng, history, ended)));
            load.ends.push(end);
        }
        load
    }

    /// Waits until `more` further operations have ended. Panics after `limit` if `must` is set.
    async fn ended_more(&self, more: usize, limit: Duration, must: bool) {
        let goal = self.run.history.len() + more;
        let deadline = Instant::now() + limit;
        while self.run.history.len() < goal && Instant::now() < deadline {
            self.run.stay_busy(Duration::from_millis(50));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let ended = self.run.history.len();
        assert!(ended >= goal || !must, "clients stand still: {ended} operations of {goal} ended");
    }

    /// Waits until the group of every conversation has acknowledged an append that was sent after `since`.
    async fn served_since(&self, since: Time, fault: Fault) {
        let deadline = Instant::now() + SERVED_MAX;
        loop {
            let served = self.run.history.served_since(since);
            if served.len() == CONVERSATIONS {
                return;
            }
            assert!(Instant::now() < deadline, "{fault:?}: only conversations {served:?} take appends");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn finish(mut self, cluster: &mut Cluster, name: &str, seed: u64, graceful: bool) {
        self.run.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.workers.join_next().await {
            ended.expect("a client does not panic");
        }
        tokio::task::block_in_place(|| cluster.wait_ready());
        let replied = std::mem::take(&mut self.repliers).join_all().await;
        let ends = self.read_ends(cluster).await;
        self.read_forks(&cluster.client(0)).await;
        let mut findings =
            std::mem::take(&mut *self.run.findings.lock().expect("nobody panics with the lock"));
        let replies: usize = replied.iter().flatten().sum();
        findings.extend(replied.into_iter().filter_map(Result::err));
        let (connections, shown) = self.check_streams(&ends, &mut findings).await;
        findings.extend(compare_replicas(cluster, &self.run.ids, &ends).await);
        let operations = self.run.history.operations();
        findings.extend(checker::check(&operations, &shown, &ends));
        let counts = &self.run.counts;
        eprintln!(
            "  {} operations, {counts:?}, {connections} stream connections, {replies} replies; {}",
            operations.len(),
            gaps(&operations)
        );
        let unknown = counts.unknown.load(Ordering::Relaxed);
        if graceful && unknown > 0 {
            findings.push(format!("{unknown} outcomes were unknown though every node was asked to stop"));
        }
        if !findings.is_empty() {
            let path =
                write_down(&operations, Path::new(env!("CARGO_TARGET_TMPDIR")), &format!("{name}-{seed}"));
            panic!(
                "{name} with FASTPACA_SEED={seed} broke {} promises (history: {}):\n{}",
                findings.len(),
                path.display(),
                findings[..findings.len().min(20)].join("\n")
            );
        }
    }

    /// Checks that a conversation is dated within the run. A date in the future would outlast later writes.
    async fn check_dates(&self, client: &Client, id: &str) {
        let newest = client.get_served(&format!("/v1/conversations/{id}")).await;
        let run_seconds = Duration::from_nanos(self.run.history.now()).as_secs() as i64;
        for date in ["created_at", "updated_at"].iter().filter(|_| newest.status == 200) {
            let age = clocks::age_seconds(&newest.json[date]);
            assert!((-5..run_seconds + 60).contains(&age), "{id} has a wrong date: {}", newest.text);
        }
    }

    async fn read_ends(&self, cluster: &Cluster) -> Vec<Final> {
        let client = cluster.client(0);
        let mut ends = Vec::new();
        for id in &self.run.ids {
            let read_at = self.run.history.now();
            let described = client.get_served(&format!("/v1/conversations/{id}")).await;
            assert_eq!(described.status, 200, "{id} is missing; found so far: {:?}", self.run.findings);
            let described = described.json;
            let number = |key: &str| described[key].as_u64().expect("a conversation has versions");
            let events = client.log(id).await.iter().map(seq_and_text).collect();
            ends.push(Final::new(read_at, number("version"), number("last_seq"), events));
        }
        ends
    }

    /// Reads every fork once more, after all that has happened to its leader and to that of its source.
    async fn read_forks(&self, client: &Client) {
        for operation in self.run.history.operations() {
            if let (Request::Fork { id, .. }, Outcome::Forked(_)) = (&operation.request, &operation.outcome) {
                let events = client.log(id).await.iter().map(seq_and_text).collect();
                self.run.history.push(Operation { outcome: Outcome::Forked(events), ..operation });
            }
        }
    }

    /// Checks that every reader has received exactly what is in the log. Returns the number of their
    /// connections, and what they were shown at which time.
    async fn check_streams(&mut self, ends: &[Final], findings: &mut Vec<String>) -> (usize, Vec<Shown>) {
        for (sender, end) in self.ends.iter().zip(ends) {
            sender.send_replace(Some(end.version));
        }
        let mut connections = 0;
        let mut shown = Vec::new();
        let followers = self.followers.drain(..).zip(&self.run.ids).zip(ends).enumerate();
        for (conversation, ((follower, id), end)) in followers {
            let abort = follower.abort_handle();
            match tokio::time::timeout(STREAM_MAX, follower).await {
                Ok(Ok(Ok(followed))) => {
                    connections += followed.connections;
                    let seen = followed.shown.iter();
                    shown.extend(seen.map(|&(at, version, last_seq)| Shown {
                        conversation,
                        at,
                        version,
                        last_seq,
                    }));
                    let events = followed.received.events;
                    if events != end.events {
                        findings.push(format!("the stream of {id} differs from its log: {events:?}"));
                    }
                }
                Ok(Ok(Err(finding))) => findings.push(finding),
                Ok(Err(panicked)) => findings.push(format!("the reader of {id} failed: {panicked}")),
                Err(_) => {
                    abort.abort();
                    findings.push(format!("the stream of {id} does not reach version {}", end.version));
                }
            }
        }
        (connections, shown)
    }
}

/// Checks that replicas with the same applied index have the same digest, that all nodes show clients the
/// same, and that the nodes' own comparisons find no difference.
async fn compare_replicas(cluster: &Cluster, ids: &[String], ends: &[Final]) -> Vec<String> {
    let mut findings = Vec::new();
    for (id, end) in ids.iter().zip(ends) {
        let mut seen: Option<Value> = None;
        for index in cluster.running_members() {
            let shown = everything_local(&cluster.client(index), id, end).await;
            if seen.as_ref().is_some_and(|seen| *seen != shown) {
                findings.push(format!("node {} shows another {id} than the nodes before it", index + 1));
            }
            seen = Some(shown);
        }
    }
    findings.extend(cluster.compare_digests().await);
    findings.extend(compared::alarms(cluster).await);
    findings
}

/// Everything that a node's own replica shows of a conversation.
async fn everything_local(client: &Client, id: &str, end: &Final) -> Value {
    let path = format!("/v1/conversations/{id}");
    let fresh = format!("consistency=local&min_version={}", end.version);
    let described = client.get_served(&format!("{path}?{fresh}")).await.expect(200).json;
    let window = client.get_served(&format!("{path}/window?explain=true&{fresh}")).await.expect(200).json;
    let mut pages = Vec::new();
    for page in 0..=end.last_seq / 1000 {
        let after = page * 1000;
        pages.push(
            client
                .get_served(&format!("{path}/events?cursor={after}&limit=1000&{fresh}"))
                .await
                .expect(200)
                .json,
        );
    }
    serde_json::json!([described, window, pages])
}

/// Describes the longest times without an acknowledged append in the conversations. A few hundredths of a
/// second are normal, because clients choose conversations at random.
fn gaps(operations: &[Operation]) -> String {
    let mut longest = [0; CONVERSATIONS];
    for (conversation, longest) in longest.iter_mut().enumerate() {
        let mut acknowledged: Vec<u64> = operations
            .iter()
            .filter(|operation| operation.conversation == conversation)
            .filter(|operation| matches!(operation.request, Request::Append { .. }))
            .filter(|operation| matches!(operation.outcome, Outcome::Appended { .. }))
            .map(|operation| operation.returned)
            .collect();
        acknowledged.sort_unstable();
        *longest = acknowledged.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0);
    }
    longest.sort_unstable();
    let show = |gap: u64| Duration::from_nanos(gap).as_millis();
    format!(
        "longest gap between acknowledged appends: {} ms, in half of the conversations at most {} ms",
        show(longest[CONVERSATIONS - 1]),
        show(longest[(CONVERSATIONS - 1) / 2])
    )
}
