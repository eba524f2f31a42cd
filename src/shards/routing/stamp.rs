//! Keeps commands with a wrong time out of the log.
//!
//! A node dates commands by the [cluster's time](crate::clock). It uses its own clock only until it has heard
//! the others, and so does a node of release 0.4.0 at all times. Such a date is checked again by the proposer
//! before each attempt, and by the leader.

use std::time::{Duration, Instant};

use crate::clock::{TOLERANCE, now_ms};
use crate::conversation::{Action, GroupCommand};
use crate::shards::Unavailable;

/// The time in a command, and when this node got the command.
#[derive(Clone, Copy)]
pub(in crate::shards) struct Stamp(Option<(u64, Instant)>);

impl Stamp {
    pub(in crate::shards) fn of(entry: &GroupCommand) -> Stamp {
        Stamp(match entry {
            // A restore has the time of the conversation's creation.
            GroupCommand::Command(command, _) if !matches!(command.action, Action::Restore(_)) => {
                Some((command.now_ms, Instant::now()))
            }
            _ => None,
        })
    }

    /// `age_max` is how old the command may have been when this node got it.
    pub(in crate::shards) fn check(self, age_max: Duration) -> Result<(), Unavailable> {
        let Some((stamp_ms, got)) = self.0 else { return Ok(()) };
        let got_ms = now_ms().saturating_sub(got.elapsed().as_millis() as u64);
        // Each of two nodes may differ from the majority by the tolerance.
        let [earlier_ms, later_ms] = [2 * TOLERANCE + age_max, 2 * TOLERANCE].map(|by| by.as_millis() as u64);
        let is_right = (got_ms.saturating_sub(earlier_ms)..=got_ms + later_ms).contains(&stamp_ms);
        if is_right { Ok(()) } else { Err(Unavailable::WrongClock) }
    }
}
