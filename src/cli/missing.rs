//! Prints what a backup, an export or a list of erasures lacks.

use std::collections::BTreeMap;
use std::fmt;

use super::show::on_one_line;
use super::{EXIT_INCOMPLETE, Failed, remark};
use crate::client::missing::Missing;

impl Missing {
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

    /// If anything is missing, prints it and fails with [`EXIT_INCOMPLETE`].
    pub(super) fn check(&self, what: impl fmt::Display) -> Result<(), Failed> {
        if self.is_empty() {
            return Ok(());
        }
        self.name_all();
        Err(Failed { why: format!("{what} is incomplete: {self}"), code: EXIT_INCOMPLETE })
    }
}
