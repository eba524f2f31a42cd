//! The workloads from which a profile-guided build learns: appends, and the turns of a chat product.
//!
//! Nothing is measured. `.ci/release/profile-guided` runs this scenario with an instrumented server.

use super::{Bench, PREPARING_CONNECTIONS};
use crate::Error;
use crate::driver::block_on;
use crate::load::{APPEND_UNCOUNTED, CONNECTIONS};
use crate::nodes::{Cluster, NODES};
use crate::product::{self, Activity};
use std::time::Duration;

/// Appends are counted and turns are paced, so that the mix does not depend on the machine's speed.
const APPENDS: u64 = 30_000;
const USERS: Activity = Activity { chatting: 40, watching: 100 };
const WARMUP: Duration = Duration::from_secs(3);
const TURNS: Duration = Duration::from_secs(20);

impl Bench {
    pub(super) fn train(&self) -> Result<(), Error> {
        for size in [1, NODES] {
            let mut cluster = Cluster::start_of(size, self.temp_dir()?, product::index_owners)?;
            let at = cluster.at();
            let conversations = 0..self.scale.conversations;
            at.create(conversations.clone(), PREPARING_CONNECTIONS)?;
            at.load(APPEND_UNCOUNTED, conversations, CONNECTIONS).requests(APPENDS).scattered().send()?;
            block_on(product::prepare(&at, USERS.watching))?;
            block_on(product::measure(&at, USERS, WARMUP, TURNS))?;
            // An instrumented server writes its profile when it exits, which a killed one would not.
            for node in 0..size {
                cluster.stop(node)?;
            }
        }
        Ok(())
    }
}
