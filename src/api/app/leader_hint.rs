//! Tells clients which node serves a conversation without forwarding.
//!
//! The headers have opaque labels instead of addresses. A client learns the label of each URL that it was
//! given from the responses of that URL, so no response can send it, or its key, anywhere else.

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::conversation::ConversationId;
use crate::shards::Shards;

const NODE: HeaderName = HeaderName::from_static("fastpaca-node");
const LEADER: HeaderName = HeaderName::from_static("fastpaca-leader");

/// Adds the labels of this node and of the conversation's leader, if this node is in a cluster.
pub(super) fn add(headers: &mut HeaderMap, shards: &Shards, id: &str) {
    let Some(nodes) = ConversationId::parse(id).ok().and_then(|id| shards.node_and_leader(&id)) else {
        return;
    };
    for (name, node) in [NODE, LEADER].into_iter().zip(nodes) {
        // The lowest bits of a node's ID are random.
        headers.insert(name, HeaderValue::from(node as u32));
    }
}
