//! Takes turns in the conversations of one system, all on this thread, and measures the server meanwhile.

use super::Variant;
use super::clients::Client;
use super::history::History;
use crate::Error;
use crate::driver::{Extent, Response, closed_loop};
use crate::run::Measured;
use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;
use std::time::Duration;

/// Turns in one append while a conversation is filled.
const BATCH: usize = 500;

pub(super) struct Load<C> {
    pub(super) history: History,
    /// Each client, with the numbers of its conversation and of its next turn.
    pub(super) clients: Vec<(C, usize, u64)>,
    /// The processes of the server.
    pub(super) pids: Vec<u32>,
}

impl<C: Client> Load<C> {
    /// Opens the conversations, and fills each with this many turns.
    pub(super) async fn fill(
        history: History,
        conversations: usize,
        turns: u64,
        open: impl AsyncFn(u64) -> Result<C, Error>,
    ) -> Result<Load<C>, Error> {
        let mut clients = Vec::new();
        for conversation in 0..conversations {
            let mut client = open(conversation as u64).await?;
            for first in (0..turns).step_by(BATCH) {
                let batch = (first..turns).take(BATCH).flat_map(|turn| history.turn(conversation, turn));
                client.append(&batch.collect::<Vec<_>>()).await?;
            }
            clients.push((client, conversation, turns));
        }
        Ok(Load { history, clients, pids: Vec::new() })
    }

    pub(super) async fn measure(&mut self, variant: Variant, length: Duration) -> Result<Measured, Error> {
        let history = self.history;
        let turn = async |(client, conversation, next): &mut (C, usize, u64), _| {
            let [input, reply] = history.turn(*conversation, *next);
            client.append(&[input]).await?;
            let bytes = client.read(variant).await?;
            client.append(&[reply]).await?;
            *next += 1;
            Ok(Response { bytes, failure: None })
        };
        // A warm-up, because caches hold what the previous variant has read.
        closed_loop(Extent::AtLeast(length / 5), &mut self.clients, turn).await?;
        let server = Cpu::of(&self.pids);
        let own = Cpu::of(&[std::process::id()]);
        let outcome = closed_loop(Extent::AtLeast(length), &mut self.clients, turn).await?;
        let server_cpu = Cpu::of(&self.pids).since(&server);
        if server_cpu.is_zero() {
            return Err("this kernel has no /proc/PID/schedstat".into());
        }
        let load_cpu = Cpu::of(&[std::process::id()]).since(&own);
        Ok(Measured { outcome, cpu_of_each: vec![server_cpu], load_cpu })
    }
}

/// The nanoseconds of CPU of each thread of some processes. The totals in `/proc/PID/stat` count in steps of
/// 10 ms, which is more than a backend of Postgres may take in a whole measurement.
struct Cpu(HashMap<OsString, u64>);

impl Cpu {
    /// Leaves out what has ended: an idle thread of a pool, or `psql`'s backend.
    fn of(pids: &[u32]) -> Cpu {
        let threads = pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok()).flatten();
        let used = |thread: fs::DirEntry| {
            let stat = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.file_name(), stat.split(' ').next()?.parse().ok()?))
        };
        Cpu(threads.flatten().filter_map(used).collect())
    }

    fn since(&self, before: &Cpu) -> Duration {
        let used = self.0.iter().map(|(thread, now)| now - before.0.get(thread).unwrap_or(&0));
        Duration::from_nanos(used.sum())
    }
}
