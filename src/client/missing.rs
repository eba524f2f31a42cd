//! What a backup, an export or a list of erasures lacks, because the cluster could not read it.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::shards::placement::GROUPS;

/// Conversations and groups, each with the reason.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Missing {
    pub(crate) conversations: BTreeMap<String, String>,
    /// Groups that could not be read. Any of their conversations may be missing, and the IDs are unknown.
    pub(crate) groups: BTreeMap<u16, String>,
}

impl Missing {
    pub(crate) fn of_groups(groups: BTreeMap<u16, String>) -> Missing {
        Missing { groups, ..Missing::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.conversations.len() + self.groups.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn extend(&mut self, more: Missing) {
        self.conversations.extend(more.conversations);
        self.groups.extend(more.groups);
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match (self.conversations.len(), self.groups.len()) {
            (conversations, 0) => write!(f, "it lacks {conversations} conversations"),
            (0, groups) => write!(f, "it lacks {groups} of {GROUPS} groups"),
            (conversations, groups) => {
                write!(f, "it lacks {conversations} conversations and {groups} of {GROUPS} groups")
            }
        }
    }
}
