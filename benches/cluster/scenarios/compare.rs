//! How much slower appends are while all nodes compare their replicas.

use std::time::Instant;

use super::{Bench, PREPARING_CONNECTIONS};
use crate::Error;
use crate::load::{APPEND, CONNECTIONS, MESSAGE_BYTES, Request};
use crate::nodes::{LOOK, NODES, begin_scrub, is_scrubbing};
use crate::report::seconds;
use crate::run::{Measured, median_by};

/// Highest allowed p99 of appends during a comparison, as a multiple of the usual one.
const P99_RATIO_MAX: f64 = 1.3;
/// Each conversation is short, so that a scrub mostly compares.
const MESSAGES: usize = 4;

impl Bench {
    pub(super) fn compare(&mut self) -> Result<(), Error> {
        let count = self.scale.written_conversations;
        let cluster = self.cluster_with(0..count)?;
        let at = cluster.at();
        at.load(Request::append(MESSAGES, MESSAGE_BYTES), 0..count, PREPARING_CONNECTIONS)
            .requests(count)
            .send()?;
        let appends = || self.timed(&at, APPEND, 0..self.scale.conversations, CONNECTIONS).measure();
        appends()?;
        let (mut rounds, mut times, mut ended_early) = (Vec::new(), Vec::new(), 0);
        for _ in 0..self.scale.rounds {
            let without = appends()?;
            let begin = Instant::now();
            begin_scrub(at.addresses[0])?;
            rounds.push([without, appends()?]);
            ended_early += usize::from(!is_scrubbing(at.addresses[0])?);
            while is_scrubbing(at.addresses[0])? {
                std::thread::sleep(LOOK);
            }
            times.push(seconds(begin.elapsed()));
        }
        let ratio = |[without, during]: &[Measured; 2]| during.p99_us() / without.p99_us();
        let median = median_by(rounds, ratio);
        self.report.title(&format!("Durable quorum appends while the nodes compare {count} conversations"));
        self.report.rows(["without", "while comparing"], &median);
        self.report.at_most("p99 of appends while comparing, × without", ratio(&median), P99_RATIO_MAX);
        self.report.value("time of each scrub", times.join(", "));
        self.report.value("rounds in which it ended before the appends", ended_early);
        let differing = (0..NODES).map(|node| cluster.metric(node, "fastpaca_differing_conversations"));
        self.report.value("differences reported", differing.sum::<Result<f64, Error>>()?);
        Ok(())
    }
}
