//! One conversation with many readers, beside a server that only passes messages on.

use super::Bench;
use crate::Error;
use crate::readers::Audience;
use crate::run::{Measured, Reference, Role, measure_as, median_by};
use std::net::SocketAddr;

pub(super) const READERS: usize = 500;
const MESSAGES_PER_SECOND: u32 = 100;
/// With such a text, a message has 600 bytes.
const TEXT_BYTES: usize = 549;
/// What the p99 may be, × the relay's.
const P99_MAX: f64 = 1.5;

impl Bench {
    pub(super) fn audience(&self, address: SocketAddr) -> Audience {
        let messages = (self.scale.measure.as_secs_f64() * f64::from(MESSAGES_PER_SECOND)) as u64;
        Audience {
            address,
            readers: READERS,
            messages_per_second: MESSAGES_PER_SECOND,
            warmup: messages / 6,
            messages,
            text_bytes: TEXT_BYTES,
        }
    }

    pub(super) fn fanout(&mut self) -> Result<(), Error> {
        let server = self.fresh_server()?;
        self.create_conversations(&server.process, 1)?;
        let relay = Reference::relay()?;
        let measure =
            |address: SocketAddr, pid: u32| measure_as(Role::Clients, &self.audience(address), &[pid]);
        let mut rounds = Vec::new();
        for _ in 0..self.scale.rounds {
            let relayed = measure(relay.address, relay.pid())?;
            rounds.push((relayed, measure(server.process.address(), server.process.pid())?));
        }
        let ratio = |(relayed, streamed): &(Measured, Measured)| {
            streamed.outcome.p99_us as f64 / relayed.outcome.p99_us as f64
        };
        let median = median_by(rounds, ratio);
        let (relayed, streamed) = &median;
        self.report.title(&format!(
            "{MESSAGES_PER_SECOND} messages a second to {READERS} websockets, as they arrive"
        ));
        self.report.row("no-op websocket", relayed, 1, relayed);
        self.report.row("fastpaca", streamed, 1, relayed);
        self.report.at_most("p99 of messages to websockets, × no-op", ratio(&median), P99_MAX);
        Ok(())
    }
}
