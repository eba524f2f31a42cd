//! Appends while many other conversations are erased. Their files are wiped only hours later.

use super::{Bench, PREPARING_CONNECTIONS};
use crate::Error;
use crate::load::{APPEND, CONNECTIONS, MESSAGE_BYTES, Request};
use crate::run::{Measured, median_by};
use std::thread;

/// Conversations that are erased, × those that are written to.
const ERASED: u64 = 10;
/// Connections that erase. With this number, the erasures take about as long as the concurrent measurement.
const ERASING: usize = 4;
/// Events in each conversation.
const FEW: usize = 3;
/// What erasures may do to the p99 of appends.
const P99_MAX: f64 = 1.3;

impl Bench {
    pub(super) fn erasures(&mut self) -> Result<(), Error> {
        let kept = self.conversations;
        let rounds = self.common.rounds() as u64;
        let erased = ERASED * kept;
        let all = kept + rounds * erased;
        let (_server, at) = self.server(all)?;
        at.load(Request::append(FEW, MESSAGE_BYTES), 0..all, PREPARING_CONNECTIONS).send()?;

        let appends = self.timed(&at, APPEND, kept, CONNECTIONS);
        let mut measured = Vec::new();
        for first in (kept..all).step_by(erased as usize) {
            let erase = at.load(Request::Erase, first..first + erased, ERASING);
            let alone = appends.measure()?;
            let (during, erasures) = thread::scope(|scope| {
                let erasing = scope.spawn(|| erase.measure());
                (appends.measure(), erasing.join())
            });
            measured.push([alone, during?, erasures.map_err(|_| "the erasing thread panicked")??]);
        }
        let ratio = |[alone, during, _]: &[Measured; 3]| during.p99_us() / alone.p99_us();
        let median = median_by(measured, ratio);
        self.report.title(&format!("Durable single appends during {erased} erasures"));
        self.report.rows(["without", "during", "the erasures"], &median);
        self.report.at_most("p99 of appends during erasures, × without", ratio(&median), P99_MAX);
        Ok(())
    }
}
