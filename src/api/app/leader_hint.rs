//! Tells clients which node serves a conversation without forwarding.
//!
//! The headers contain opaque labels instead of addresses. A client learns the label of each configured URL
//! from that URL's responses. So no response can direct the client, or its key, to another address.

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
