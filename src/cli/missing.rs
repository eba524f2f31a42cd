//! What a backup, an export or a list of erasures lacks, because the cluster could not read it.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::show::on_one_line;
use super::{EXIT_INCOMPLETE, Failed, remark};
use crate::shards::placement::GROUPS;

/// Conversations and groups, each with the reason.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Missing {
    pub(super) conversations: BTreeMap<String, String>,
    /// Any of their conversations may be missing, and their IDs are unknown.
    pub(super) groups: BTreeMap<u16, String>,
}

impl Missing {
    pub(super) fn of_groups(groups: BTreeMap<u16, String>) -> Missing {
        Missing { groups, ..Missing::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.conversations.len() + self.groups.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn extend(&mut self, more: Missing) {
        self.conversations.extend(more.conversations);
        self.groups.extend(more.groups);
    }

    /// Prints a line to standard error for each conversation, and one for all groups with the same reason.
    pub(super) fn name_all(&self) {
        for (id, why) in &self.conversations {
            remark(&on_one_line(&format!("left out {id}: {why}")));
        }
        let mut by_reason = BTreeMap::<&str, Vec<String>>::new();
        for (group, why) in &self.groups {
            by_reason.entry(why).or_default().push(group.to_string());
        }
        for (why, groups) in by_reason {
            let plural = if groups.len() > 1 { "s" } else { "" };
            remark(&on_one_line(&format!("left out group{plural} {}: {why}", groups.join(", "))));
        }
    }

    /// Unless nothing is missing, names it all and fails with the exit code for that.
    pub(super) fn check(&self, what: impl fmt::Display) -> Result<(), Failed> {
        if self.is_empty() {
            return Ok(());
        }
        self.name_all();
        Err(Failed { why: format!("{what} is incomplete: {self}"), code: EXIT_INCOMPLETE })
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
