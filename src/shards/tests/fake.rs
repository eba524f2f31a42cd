//! Several nodes in one process, with real stores and real routing. Groups and links are fakes that tests
//! control.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::conversation::{
    Action, ConversationId, FrameLocation, NewMessage, Outcome, PartKind, PartMeta, Put, RoleKind, ToolRef,
};
use crate::metrics::Metrics;
use crate::peer::{Beats, CallError};
use crate::raft::{ReadFailure, WriteFailure};
use crate::shards::remote::transport::{Method, RequestTransport};
use crate::shards::routing::local::{Local, LocalReplica};
use crate::shards::routing::placement::{GROUPS, Placement, group_of};
use crate::shards::{Consistency, ReadOptions, Readiness, Shards, WriteError};
use crate::store::{
    Applied, Batch, CacheSizes, Copied, Failure, GroupStore, Index, IndexError, ListSettings, Lists, Records,
    SharedStore,
};

pub(super) const LOCAL: ReadOptions = ReadOptions { consistency: Consistency::Local, min_version: None };
pub(super) const FRESH: ReadOptions =
    ReadOptions { consistency: Consistency::Linearizable, min_version: None };

pub(super) fn id(text: &str) -> ConversationId {
    ConversationId::parse(text).unwrap()
}

pub(super) fn put() -> Action {
    Action::Put(Put::default())
}

pub(super) fn say(text: &str) -> Action {
    let part = PartMeta { kind: PartKind::TEXT, tokens: 3, marker_tokens: 0, tool: ToolRef::None };
    let body = format!(r#""role":"user","parts":[{{"type":"text","text":"{text}"}}],"metadata":{{}}"#);
    let message = NewMessage {
        body: body.into(),
        token_count: 7,
        role: RoleKind::User,
        parts: vec![part],
        hints: Default::default(),
    };
    Action::Append { messages: vec![message], idempotency: None, if_version: None }
}

/// What happens to the next write at a leader.
#[derive(Debug, Clone, Copy)]
pub(super) enum WriteFault {
    NotLeader,
    /// Applied, but reported as unknown.
    Unknown,
    /// Never gets a response.
    Hangs,
}

/// What happens to the next call of a method.
#[derive(Debug, Clone, Copy)]
pub(super) enum CallFault {
    NotSent,
    /// Served, but the response is lost.
    Lost,
    /// Not served: the node has no service for it.
    Rejected,
    /// Gets these bytes as its response.
    Responded(&'static [u8]),
}

/// A group without Raft. The leader appends to a shared log, and the others apply it when they have to.
pub(super) struct FakeGroup {
    number: u16,
    log: Mutex<Vec<Bytes>>,
    pub leader: watch::Sender<Option<u128>>,
    pub faults: Mutex<VecDeque<WriteFault>>,
}

impl FakeGroup {
    pub(super) fn commands(&self) -> usize {
        self.log.lock().len()
    }

    /// Whether any entry has this text.
    pub(super) fn has(&self, text: &str) -> bool {
        let is_here = |command: &Bytes| command.windows(text.len()).any(|bytes| bytes == text.as_bytes());
        self.log.lock().iter().any(is_here)
    }

    pub(super) fn is_led_by(&self, node: impl Into<Option<u128>>) {
        self.leader.send_replace(node.into());
    }
}

/// One node's replica of a group.
pub(super) struct FakeReplica {
    node: u128,
    group: Arc<FakeGroup>,
    store: Arc<GroupStore>,
    applied: Mutex<usize>,
    /// If set, what this node believes about the leader instead of the truth.
    pub belief: RwLock<Option<Option<u128>>>,
    /// Whether this node cannot reach the others.
    pub cut_off: AtomicBool,
    /// If set, the group has removed this replica, and sends it nothing.
    pub is_removed: AtomicBool,
}

impl FakeReplica {
    pub(super) fn apply_all(&self) {
        self.apply_to(self.group.commands());
    }

    fn apply_to(&self, index: usize) {
        let mut applied = self.applied.lock();
        while *applied < index {
            let command = self.group.log.lock()[*applied].clone();
            *applied += 1;
            let at = Applied { term: 1, leader: 1, index: *applied as u64 };
            let frame =
                FrameLocation { segment: u32::from(self.group.number), offset: (*applied as u32) << 16 };
            self.store.apply(at, command, frame).unwrap();
        }
    }
}

impl LocalReplica for FakeReplica {
    fn group(&self) -> u16 {
        self.group.number
    }

    fn id(&self) -> u64 {
        1
    }

    fn has_lost_entries(&self) -> bool {
        false
    }

    fn leader(&self) -> Option<u128> {
        self.belief.read().unwrap_or(*self.group.leader.borrow())
    }

    fn has_majority(&self) -> bool {
        !self.cut_off.load(Ordering::Relaxed)
    }

    fn leader_changed(&self) -> BoxFuture<'_, ()> {
        let mut leader = self.group.leader.subscribe();
        Box::pin(async move {
            let _ = leader.changed().await;
        })
    }

    fn write(&self, command: Bytes) -> BoxFuture<'_, Result<Outcome, WriteFailure>> {
        Box::pin(async move {
            let fault = self.group.faults.lock().pop_front();
            match fault {
                Some(WriteFault::NotLeader) => return Err(WriteFailure::NotLeader),
                Some(WriteFault::Hangs) => std::future::pending().await,
                _ if *self.group.leader.borrow() != Some(self.node) => return Err(WriteFailure::NotLeader),
                _ if !self.has_majority() => return Err(WriteFailure::NotLeader),
                _ => {}
            }
            self.apply_all();
            self.group.log.lock().push(command.clone());
            let mut applied = self.applied.lock();
            *applied += 1;
            let at = Applied { term: 1, leader: 1, index: *applied as u64 };
            let frame =
                FrameLocation { segment: u32::from(self.group.number), offset: (*applied as u32) << 16 };
            let outcome = self.store.apply(at, command, frame).unwrap().unwrap();
            match fault {
                Some(WriteFault::Unknown) => Err(WriteFailure::Unknown("the leader went away".into())),
                _ => Ok(outcome),
            }
        })
    }

    fn is_current(&self) -> bool {
        false
    }

    fn read_index(&self) -> BoxFuture<'_, Result<u64, ReadFailure>> {
        Box::pin(async {
            if *self.group.leader.borrow() == Some(self.node) {
                Ok(self.group.commands() as u64)
            } else {
                Err(ReadFailure::Unavailable("a quorum did not respond".into()))
            }
        })
    }

    fn hasten(&self) {}

    fn wait_applied(&self, index: u64) -> BoxFuture<'_, Result<(), ReadFailure>> {
        Box::pin(async move {
            if self.is_removed.load(Ordering::Relaxed) {
                tokio::time::sleep(Duration::from_secs(5)).await;
                return Err(ReadFailure::Unavailable("this node has not caught up in time".into()));
            }
            self.apply_to(index as usize);
            Ok(())
        })
    }

    fn store(&self) -> &Arc<GroupStore> {
        &self.store
    }
}

pub(super) struct FakeLocal {
    node: u128,
    metrics: Metrics,
    beats: Beats,
    pub shared: Arc<SharedStore>,
    pub full: RwLock<bool>,
    pub others_take_appends: AtomicBool,
    pub missing_to_reclaim: AtomicU64,
    pub is_time_agreed: AtomicBool,
    /// What this node last reported to the others.
    pub shown_ready: AtomicBool,
    pub replicas: RwLock<BTreeMap<u16, Arc<FakeReplica>>>,
    /// The nodes and groups of the replicas that are known to be halted.
    halted: RwLock<BTreeSet<(u128, u16)>>,
}

impl Local for FakeLocal {
    fn node_id(&self) -> u128 {
        self.node
    }

    fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    fn lists(&self) -> &Lists {
        &self.shared.lists
    }

    fn beats(&self) -> Beats {
        self.beats
    }

    fn new_pins(&self) -> watch::Receiver<()> {
        self.shared.new_pins.subscribe()
    }

    fn earlier_ends(&self) -> watch::Receiver<()> {
        self.shared.earlier_ends.subscribe()
    }

    fn has_space(&self) -> bool {
        !*self.full.read()
    }

    fn can_spare_reserve(&self) -> bool {
        true
    }

    fn others_take_appends(&self) -> bool {
        self.others_take_appends.load(Ordering::Relaxed)
    }

    fn show_ready(&self, ready: bool) {
        self.shown_ready.store(ready, Ordering::Relaxed);
    }

    fn missing_to_reclaim(&self) -> u64 {
        self.missing_to_reclaim.load(Ordering::Relaxed)
    }

    fn disk_hangs(&self) -> bool {
        false
    }

    fn knows_time_for(&self, _: u16) -> bool {
        true
    }

    fn is_time_agreed(&self) -> bool {
        self.is_time_agreed.load(Ordering::Relaxed)
    }

    fn replica(&self, group: u16) -> Option<Arc<dyn LocalReplica>> {
        Some(self.replicas.read().get(&group)?.clone())
    }

    fn hosted(&self) -> Vec<Arc<dyn LocalReplica>> {
        self.replicas.read().values().map(|replica| replica.clone() as Arc<dyn LocalReplica>).collect()
    }

    fn halted(&self) -> Vec<u16> {
        (0..GROUPS).filter(|group| self.is_halted_on(self.node, *group)).collect()
    }

    fn is_halted_on(&self, node: u128, group: u16) -> bool {
        self.halted.read().contains(&(node, group))
    }

    fn is_alone_in(&self, _: &[u16]) -> bool {
        false
    }

    fn read_indexes<'a>(&'a self, groups: &'a [u16]) -> BoxFuture<'a, Vec<Option<u64>>> {
        Box::pin(async { vec![None; groups.len()] })
    }

    fn read_indexes_from<'a>(
        &'a self,
        _: u128,
        _: &'a [u16],
    ) -> BoxFuture<'a, Result<Option<Vec<u64>>, CallError>> {
        Box::pin(async { Ok(None) })
    }
}

/// The links between the nodes.
#[derive(Default)]
pub(super) struct Net {
    nodes: RwLock<HashMap<u128, Shards>>,
    pub down: RwLock<BTreeSet<u128>>,
    pub faults: Mutex<VecDeque<(Method, CallFault)>>,
    calls: Mutex<HashMap<Method, usize>>,
    /// While set, calls of this method do not get through.
    pub held: watch::Sender<Option<Method>>,
}

impl Net {
    pub(super) fn calls(&self, method: Method) -> usize {
        self.calls.lock().get(&method).copied().unwrap_or(0)
    }

    fn fault(&self, method: Method) -> Option<CallFault> {
        let mut faults = self.faults.lock();
        let at = faults.iter().position(|(faulty, _)| *faulty == method)?;
        faults.remove(at).map(|(_, fault)| fault)
    }
}

struct FakeLinks(Weak<Net>);

impl RequestTransport for FakeLinks {
    fn is_up(&self, node: u128) -> bool {
        self.0.upgrade().is_some_and(|net| !net.down.read().contains(&node))
    }

    fn body_bytes_max(&self) -> usize {
        usize::MAX
    }

    async fn call(
        &self,
        to: u128,
        method: Method,
        body: Vec<Bytes>,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let net = self.0.upgrade().ok_or_else(|| CallError::NotSent("gone".into()))?;
        *net.calls.lock().entry(method).or_default() += 1;
        let mut held = net.held.subscribe();
        held.wait_for(|held| *held != Some(method)).await.unwrap();
        let fault = net.fault(method);
        match fault {
            Some(CallFault::NotSent) => return Err(CallError::NotSent("no link".into())),
            Some(CallFault::Rejected) => return Err(CallError::Rejected("no service".into())),
            Some(CallFault::Responded(bytes)) => return Ok(Bytes::from_static(bytes)),
            Some(CallFault::Lost) | None => {}
        }
        let node = net.nodes.read().get(&to).cloned();
        let node = node.ok_or_else(|| CallError::NotSent("no such node".into()))?;
        let mut whole = BytesMut::new();
        body.iter().for_each(|part| whole.extend_from_slice(part));
        let late = |_| CallError::Lost("no response in time".into());
        let served = tokio::time::timeout(limit, node.serve(method as u16, whole.freeze()));
        let response = served.await.map_err(late)?.map_err(CallError::Rejected)?;
        if fault.is_some() {
            return Err(CallError::Lost("the link broke".into()));
        }
        Ok(response)
    }
}

/// A few nodes, numbered from 1.
pub(super) struct Cluster {
    pub net: Arc<Net>,
    pub groups: Vec<Arc<FakeGroup>>,
    pub nodes: Vec<Shards>,
    pub locals: Vec<Arc<FakeLocal>>,
    pub placement: watch::Sender<Arc<Placement>>,
}

impl Cluster {
    /// `hosts` returns the nodes that host a group. The first one leads.
    pub(super) fn new(nodes: u128, hosts: impl Fn(u16) -> Vec<u128>) -> Cluster {
        let placement = Placement::new((0..GROUPS).map(|group| (group, hosts(group))));
        let groups: Vec<Arc<FakeGroup>> = (0..GROUPS)
            .map(|number| {
                let leader = watch::Sender::new(placement.hosts(number).first().copied());
                Arc::new(FakeGroup { number, log: Mutex::default(), leader, faults: Mutex::default() })
            })
            .collect();
        let net = Arc::new(Net::default());
        let placement = watch::Sender::new(Arc::new(placement));
        let mut cluster = Cluster { net, groups, nodes: Vec::new(), locals: Vec::new(), placement };
        for node in 1..=nodes {
            cluster.add(node);
        }
        cluster
    }

    /// Three nodes that host all groups. Node 1 leads.
    pub(super) fn of_three() -> Cluster {
        Cluster::new(3, |_| vec![1, 2, 3])
    }

    fn add(&mut self, node: u128) {
        let metrics = Metrics::new();
        let caches = CacheSizes { records: 16 << 20, messages: 64 << 20 };
        let shared = Arc::new(SharedStore::new(Arc::new(MemoryIndex), metrics.clone(), caches));
        shared.lists.open(ListSettings { metadata_keys: vec!["user".into()], groups: GROUPS }).unwrap();
        let local = Arc::new(FakeLocal {
            node,
            metrics,
            beats: Beats::start(),
            shared,
            full: RwLock::new(false),
            others_take_appends: AtomicBool::new(true),
            missing_to_reclaim: AtomicU64::new(0),
            is_time_agreed: AtomicBool::new(true),
            shown_ready: AtomicBool::new(false),
            replicas: RwLock::default(),
            halted: RwLock::default(),
        });
        self.locals.push(local.clone());
        let placement = self.placement.borrow().clone();
        for group in self.groups.iter().filter(|group| placement.hosts(group.number).contains(&node)) {
            self.host(node, group.number);
        }
        let estimator = crate::tokens::Estimator::parse("chars:4").unwrap();
        let shards = Shards::new(Failure::default(), Duration::from_secs(10), estimator);
        shards.attach_parts(local, FakeLinks(Arc::downgrade(&self.net)), self.placement.subscribe());
        self.net.nodes.write().insert(node, shards.clone());
        self.nodes.push(shards);
    }

    /// Starts an empty replica. Reads use it immediately only if it has applied something.
    pub(super) fn host(&self, node: u128, group: u16) {
        let local = self.local(node);
        let store = Arc::new(GroupStore::open(group, local.shared.clone()).unwrap());
        let replica = FakeReplica {
            node,
            group: self.groups[usize::from(group)].clone(),
            store,
            applied: Mutex::new(0),
            belief: RwLock::new(None),
            cut_off: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
        };
        local.replicas.write().insert(group, Arc::new(replica));
    }

    /// Halts a replica, and tells all nodes.
    pub(super) fn halt(&self, node: u128, group: u16) {
        self.local(node).replicas.write().remove(&group);
        for local in &self.locals {
            local.halted.write().insert((node, group));
        }
    }

    pub(super) fn node(&self, node: u128) -> &Shards {
        &self.nodes[node as usize - 1]
    }

    pub(super) fn local(&self, node: u128) -> &Arc<FakeLocal> {
        &self.locals[node as usize - 1]
    }

    pub(super) fn metrics(&self, node: u128) -> &Metrics {
        &self.local(node).metrics
    }

    pub(super) fn group(&self, id: &ConversationId) -> &Arc<FakeGroup> {
        &self.groups[usize::from(group_of(id))]
    }

    pub(super) fn replica(&self, node: u128, id: &ConversationId) -> Arc<FakeReplica> {
        self.local(node).replicas.read()[&group_of(id)].clone()
    }

    /// Waits until a node is ready.
    pub(super) async fn ready(&self, node: u128) {
        while self.node(node).readiness() != Readiness::Ready {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Creates a conversation through its leader.
    pub(super) async fn create(&self, id: &ConversationId) {
        let leader = self.group(id).leader.borrow().unwrap();
        self.node(leader).propose(id, put()).await.unwrap();
    }

    pub(super) async fn say(
        &self,
        node: u128,
        id: &ConversationId,
        text: &str,
    ) -> Result<Outcome, WriteError> {
        self.node(node).propose(id, say(text)).await
    }
}

/// An index that stays empty, since these tests make no checkpoints.
struct MemoryIndex;

impl Index for MemoryIndex {
    fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>, IndexError> {
        Ok(None)
    }

    fn scan<'a>(&'a self, _: &[u8], _: &[u8]) -> Records<'a> {
        Box::new(std::iter::empty())
    }

    fn write(&self, _: Batch) -> Result<(), IndexError> {
        Ok(())
    }

    fn sync(&self) -> Result<(), IndexError> {
        Ok(())
    }

    fn renew(&self, _: Copied<'_>) -> Result<(), IndexError> {
        Ok(())
    }

    fn disk_bytes(&self) -> u64 {
        0
    }
}
