//! Dates commands by the [cluster's time](crate::clock), and keeps those with another time out of the log.

use std::time::Duration;

use bytes::Bytes;

use super::attached::Attached;
use super::attempt::Deadline;
use super::placement::group_of;
use super::search::Search;
use crate::clock::{TOLERANCE, later_ms, now_ms};
use crate::conversation::{Action, Command, GroupCommand, PROTOCOL_22};
use crate::shards::{Shards, Unavailable};

impl Shards {
    /// Encodes a client's command with the current time. A node that has just started first waits for another
    /// node's clock.
    pub(in crate::shards) async fn stamped(&self, mut command: Command) -> Result<Bytes, Unavailable> {
        let attached = self.attached()?;
        let group = group_of(&command.id);
        if !attached.local.knows_time_for(group) {
            // Boxed, so that this rarely used future does not enlarge the future of every write.
            Box::pin(attached.await_time(group, Deadline::after(self.state.request_timeout))).await?;
        }
        command.now_ms = now_ms();
        if let Some(later_ms) = later_ms() {
            command.count_expiry_from(later_ms);
        }
        command.identify_erased();
        if self.requires_protocol(PROTOCOL_22) {
            command.reach_all_summaries();
        }
        Ok(command.encode())
    }
}

impl Attached {
    async fn await_time(&self, group: u16, deadline: Deadline) -> Result<(), Unavailable> {
        let mut search = Search::new(self, group);
        while !self.local.knows_time_for(group) {
            if !search.wait_to_retry(None, &deadline).await {
                return Err(self.why_no_leader(group));
            }
        }
        Ok(())
    }

    /// Rejects a forwarded command whose time contradicts the clocks of a majority of the members. The
    /// proposing node may be cut off from that majority. `age_max` is how long the command may have been in
    /// transit.
    pub(in crate::shards) fn check_stamp(
        &self,
        entry: &GroupCommand,
        age_max: Duration,
    ) -> Result<(), Unavailable> {
        let GroupCommand::Command(command, _) = entry else { return Ok(()) };
        // Each of two nodes may differ from the majority by the tolerance.
        let [earlier_ms, later_ms] = [2 * TOLERANCE + age_max, 2 * TOLERANCE].map(|by| by.as_millis() as u64);
        let now_ms = now_ms();
        let is_right = (now_ms.saturating_sub(earlier_ms)..=now_ms + later_ms).contains(&command.now_ms);
        // A restore has the time of the conversation's creation.
        if is_right || matches!(command.action, Action::Restore(_)) || !self.local.is_time_agreed() {
            return Ok(());
        }
        Err(Unavailable::WrongClock)
    }
}
