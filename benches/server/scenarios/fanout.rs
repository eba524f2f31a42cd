//! One conversation with many readers, compared with a server that only passes messages on.

use super::Bench;
use crate::Error;
use crate::load::{APPEND, Endpoints};
use crate::readers::{self, MESSAGES_PER_SECOND, READERS};
use crate::run::{Measured, Reference, Role, median_pair};

/// What the p99 may be, × the relay's.
const P99_MAX: f64 = 1.5;

impl Bench {
    pub(super) fn fanout(&mut self) -> Result<(), Error> {
        let (_server, at) = self.server(1)?;
        let relay = Reference::start(Role::Relay, &[])?;
        let measure = |at: &Endpoints| readers::measure(&self.timed(at, APPEND, 1, READERS));
        let pair = || Ok([measure(&relay.at)?, measure(&at)?]);
        let (ratio, median) = median_pair(self.common.rounds(), Measured::p99_us, pair)?;
        self.report.title(&format!(
            "{MESSAGES_PER_SECOND} messages a second to {READERS} websockets, as they arrive"
        ));
        self.report.rows(["no-op websocket", "fastpaca"], &median);
        self.report.at_most("p99 of messages to websockets, × no-op", ratio, P99_MAX);
        Ok(())
    }
}
