//! Reads and writes the cluster state, which is the newest event of the meta group's only conversation.
//!
//! If the newest event is damaged, an earlier state is used instead. Either another replica has the newest
//! state, or this node is the only member and its next state supersedes the damaged one.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::sync::watch;

use super::state::{BadDocument, ClusterState, META_GROUP};
use crate::conversation::{
    Action, ConversationId, EventRange, NewMessage, Outcome, Put, RoleKind, plan_events,
};
use crate::formats::stored::redacted::placeholder_for_lost;
use crate::raft::{Group, Node};
use crate::shards::{Shards, WriteError};
use crate::store::{GroupStore, StoreError};

/// The conversation that holds the state. Clients cannot access the meta group.
const CONVERSATION: &str = "cluster";

/// How many of the newest states are tried.
const TRIED_MAX: usize = 16;

/// A cluster state with its version.
#[derive(Debug)]
pub(super) struct Document {
    /// Rises with every change. Compare and set uses it.
    pub version: u64,
    pub state: ClusterState,
}

/// Why the state cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum DocumentError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Bad(#[from] BadDocument),
    #[error("the stored cluster state is no event of its kind: {0}")]
    Shape(String),
}

/// Why writing a state failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum SaveError {
    /// Another change came first. Read the state again, decide and write again.
    #[error("the cluster state has changed meanwhile")]
    Conflict,
    #[error("writing the cluster state: {0}")]
    Write(#[from] WriteError),
}

pub(super) fn id() -> ConversationId {
    ConversationId::parse(CONVERSATION).expect("the name is a valid id")
}

/// Returns the newest state applied on this node, if its version is greater than `known`.
pub(super) async fn load_newer(node: &Node, known: u64) -> Result<Option<Arc<Document>>, DocumentError> {
    match load(node, known).await {
        // A snapshot is being installed, which will bring the state, or this node does not host the group any
        // more.
        Err(DocumentError::Store(error)) if error.is_unreadable() => Ok(None),
        loaded => loaded,
    }
}

async fn load(node: &Node, known: u64) -> Result<Option<Arc<Document>>, DocumentError> {
    let Some(group) = node.group(META_GROUP) else { return Ok(None) };
    if group.store.read(&id(), |c, _| c.version())?.is_none_or(|version| version <= known) {
        return Ok(None);
    }
    let read = tokio::task::spawn_blocking(move || load_blocking(&group)).await;
    let read = read.map_err(|e| DocumentError::Shape(format!("read task: {e}")))??;
    Ok(read.filter(|document| document.version > known))
}

/// Watches the version of the state that is applied here. The channel closes when a snapshot replaces the
/// state, and when this node's replica of the meta group is removed. `None` if this node has no such replica,
/// or if the replica cannot be read at present.
pub(super) fn versions(node: &Node) -> Option<watch::Receiver<u64>> {
    node.group(META_GROUP)?.store.watch(&id()).ok()
}

fn load_blocking(group: &Group) -> Result<Option<Arc<Document>>, DocumentError> {
    let newest = EventRange {
        from_seq: 1,
        to_seq: u64::MAX,
        newest_first: true,
        limit: TRIED_MAX,
        limit_bytes: u64::MAX,
    };
    let reading = group.store.reading();
    let found = group.store.read(&id(), |c, history| {
        plan_events(c, &id(), history, &newest).map(|events| (c.version(), events))
    })?;
    let Some((version, events)) = found.transpose().map_err(StoreError::from)? else { return Ok(None) };
    let Some((newest, earlier)) = events.split_first() else { return Ok(None) };
    let read = |location| {
        let bodies = group.store.bodies(&reading, &id(), &[location])?;
        decode_body(std::str::from_utf8(&bodies[0]).map_err(|e| DocumentError::Shape(e.to_string()))?)
    };
    let damaged = match read(newest.location) {
        Err(damaged @ DocumentError::Store(StoreError::Damaged { .. })) => damaged,
        state => return Ok(Some(Arc::new(Document { version, state: state? }))),
    };
    let is_alone = group.voters().len() + group.learners().len() == 1;
    match earlier.iter().find_map(|event| Some((event.seq, read(event.location).ok()?))) {
        Some((_, state)) if is_alone => Ok(Some(Arc::new(Document { version, state }))),
        // Use the older event's seq as the version. A seq is at most its event's version, so the
        // compare-and-set of any change that is based on this outdated state fails.
        Some((seq, state)) => Ok(Some(Arc::new(Document { version: seq, state }))),
        None if is_alone => Err(damaged),
        None => Ok(None),
    }
}

/// On the leader: redacts the earlier states that no replica can read. Nothing needs those states, but their
/// damaged files would be kept, and would delay erasures forever. After a failure, a later call tries again.
pub(super) async fn give_up_lost(node: &Node, shards: &Shards) -> Option<()> {
    node.lost_conversations().find(|(lost, _)| *lost == id())?;
    let store = node.group(META_GROUP)?.store.clone();
    let find = move || {
        let newest = store.read(&id(), |c, _| c.last_seq()).ok()??;
        let events = store.events_with(&id(), &store.assess_now(&id()).ok()?.lost).ok()?;
        Some(events.into_iter().filter(move |(seq, _)| *seq < newest))
    };
    for (seq, meta) in tokio::task::spawn_blocking(find).await.ok()?? {
        let redact = Action::Redact {
            seq,
            placeholder: placeholder_for_lost(&meta)?,
            at_version: None,
            ends_summaries: false,
        };
        shards.propose_to(META_GROUP, &id(), redact).await.ok()?;
        node.shared.damage.ask_for_repair();
    }
    Some(())
}

/// Writes a new state if the current one still has version `expected`. `None` is for the first state. Returns
/// the new version.
pub(super) async fn save(
    shards: &Shards,
    expected: Option<u64>,
    state: &ClusterState,
) -> Result<u64, SaveError> {
    if expected.is_none() {
        let put = Action::Put(Put::default());
        shards.propose_to(META_GROUP, &id(), put).await?;
    }
    let message = NewMessage {
        body: encode_body(state).into(),
        token_count: 0,
        role: RoleKind::Other,
        parts: Vec::new(),
        hints: Default::default(),
    };
    let append = Action::Append {
        messages: vec![message],
        idempotency: None,
        if_version: Some(expected.unwrap_or(0)),
    };
    match shards.propose_to(META_GROUP, &id(), append).await? {
        Outcome::Appended { version, .. } => Ok(version),
        _ => Err(SaveError::Conflict),
    }
}

/// The ID of the cluster, from the first state in a store of the meta group. Blocks.
pub fn id_in(store: &GroupStore) -> Option<u128> {
    let first = EventRange { from_seq: 1, to_seq: 1, newest_first: false, limit: 1, limit_bytes: u64::MAX };
    let reading = store.reading();
    let events = store.read(&id(), |c, history| plan_events(c, &id(), history, &first)).ok()??.ok()?;
    let body = store.bodies(&reading, &id(), &[events.first()?.location]).ok()?.pop()?;
    Some(decode_body(std::str::from_utf8(&body).ok()?).ok()?.cluster.0)
}

fn encode_body(state: &ClusterState) -> String {
    format!(r#""role":"cluster","parts":[],"metadata":{}"#, state.encode())
}

fn decode_body(body: &str) -> Result<ClusterState, DocumentError> {
    #[derive(Deserialize)]
    struct Event<'a> {
        #[serde(borrow)]
        metadata: &'a RawValue,
    }
    let event = format!("{{{body}}}");
    let Event { metadata } = serde_json::from_str(&event).map_err(|e| DocumentError::Shape(e.to_string()))?;
    Ok(ClusterState::decode(metadata.get())?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::cluster::state::{ClusterId, NodeId, NodeRecord, NodeState};

    #[test]
    fn a_state_survives_as_an_event() {
        let record = NodeRecord {
            name: "node-1".into(),
            address: "10.0.0.1:4000".into(),
            zone: None,
            state: NodeState::Active,
            incarnation: Some(1),
            marker: None,
            protocol: (1, 1),
            joined_ms: 5,
            removed_ms: None,
        };
        let state = ClusterState::initial(ClusterId(9), BTreeMap::from([(NodeId(1), record)]));
        assert_eq!(decode_body(&encode_body(&state)).unwrap(), state);
    }
}
