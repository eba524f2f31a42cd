//! Forks of a short conversation and of a long one. Both can be used immediately.

use super::{Bench, PREPARING_CONNECTIONS};
use crate::Error;
use crate::load::{BATCH, Request};

const SHORT: u64 = 10;
/// Forks of each, one after the other. Most of a long one is copied while the next are made.
const FORKS: u64 = 20;
/// What a fork of the long one may take, × one of the short one.
const FORK_MAX: f64 = 2.0;
const MESSAGE_BYTES: usize = 200;

impl Bench {
    pub(super) fn forks(&mut self) -> Result<(), Error> {
        let (_server, at) = self.server(2)?;
        let long = self.conversations * BATCH as u64;
        at.load(Request::append(SHORT as usize, MESSAGE_BYTES), 0..1, 1).send()?;
        let fill = at.load(Request::append(BATCH, MESSAGE_BYTES), 1..2, PREPARING_CONNECTIONS);
        fill.requests(long / BATCH as u64).send()?;
        let fork = |of: u64, events| {
            at.load(Request::Fork { of, events }, (of + 1) * FORKS..(of + 2) * FORKS, 1).measure()
        };
        let measured = [fork(0, SHORT)?, fork(1, long)?];
        self.report.title("Forks, 1 connection");
        self.report.rows([&format!("of {SHORT} events"), &format!("of {long} events")], &measured);
        let ratio = measured[1].p50_us() / measured[0].p50_us();
        self.report.at_most(&format!("p50 of a fork of {long} events, × {SHORT}"), ratio, FORK_MAX);
        Ok(())
    }
}
