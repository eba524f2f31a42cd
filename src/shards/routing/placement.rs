//! Which group a conversation belongs to, and which nodes host a group. Pure.
//!
//! A conversation's group must never change, or the conversation is lost. The hosts of a group change with
//! the cluster.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64;

use crate::conversation::ConversationId;

/// Number of Raft groups that conversations are spread over.
pub const GROUPS: u16 = crate::store::CONVERSATION_GROUPS;

/// The group of the cluster's own state. It holds no client's conversations.
pub const META_GROUP: u16 = GROUPS;

/// The nodes that host each group, by their permanent ids.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Placement {
    hosts: BTreeMap<u16, Vec<u128>>,
    demoted: Vec<u128>,
    leaving: BTreeSet<(u16, u128)>,
}

impl Placement {
    /// `hosts` has each group with its nodes, the preferred leader first.
    pub fn new(hosts: impl IntoIterator<Item = (u16, Vec<u128>)>) -> Self {
        Self { hosts: hosts.into_iter().collect(), ..Self::default() }
    }

    /// Names the demoted nodes, which should be the last of each group's hosts.
    pub fn with_demoted(self, demoted: Vec<u128>) -> Self {
        Self { demoted, ..self }
    }

    /// Names the hosts whose replicas are being moved away, each after its group.
    pub fn with_leaving(self, leaving: impl IntoIterator<Item = (u16, u128)>) -> Self {
        Self { leaving: leaving.into_iter().collect(), ..self }
    }

    /// Whether a node's replica of a group is being moved away, or has been.
    pub fn is_leaving(&self, group: u16, node: u128) -> bool {
        self.leaving.contains(&(group, node))
            || self.hosts.get(&group).is_some_and(|hosts| !hosts.contains(&node))
    }

    /// Whether a node is probably slow, and leads a group only if no other node can.
    pub fn is_demoted(&self, node: u128) -> bool {
        self.demoted.contains(&node)
    }

    /// Whether it is still unknown which nodes host which groups.
    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty()
    }

    /// The nodes that host a group, the preferred leader first. Empty if the group is not placed.
    pub fn hosts(&self, group: u16) -> &[u128] {
        self.hosts.get(&group).map_or(&[], Vec::as_slice)
    }
}

/// The group of a conversation: the top byte of XXH3-64 over the id's UTF-8 bytes.
pub fn group_of(id: &ConversationId) -> u16 {
    (xxh3_64(id.as_str().as_bytes()) >> 56) as u16
}

/// Returns any id that belongs to the group. Requests are routed by an id, so a request about the group
/// itself needs one. `None` if no conversation can be in that group.
pub(in crate::shards) fn any_id_in(group: u16) -> Option<ConversationId> {
    let mut ids = (0_u32..).map_while(|number| ConversationId::parse(&number.to_string()).ok());
    if group < GROUPS { ids.find(|id| group_of(id) == group) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_groups() {
        let groups: Vec<u16> = ["a", "chat-1", "user:42@example.com", "ünïcode"]
            .iter()
            .map(|id| group_of(&ConversationId::parse(id).unwrap()))
            .collect();
        assert_eq!(groups, [230, 13, 163, 179]);
    }

    #[test]
    fn every_group_has_an_id() {
        for group in 0..GROUPS {
            assert_eq!(any_id_in(group).map(|id| group_of(&id)), Some(group));
        }
        assert_eq!(any_id_in(META_GROUP), None);
    }

    #[test]
    fn ids_spread_evenly() {
        let mut counts = [0u32; GROUPS as usize];
        for i in 0..100_000 {
            counts[usize::from(group_of(&ConversationId::parse(&format!("conversation-{i}")).unwrap()))] += 1;
        }
        assert!(counts.iter().all(|c| (250..550).contains(c)), "{counts:?}");
    }
}
