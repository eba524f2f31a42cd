//! Measures the CPU of a server while clients on this thread repeat an operation.

use crate::Error;
use crate::driver::{Extent, Response, closed_loop};
use crate::run::Measured;
use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;
use std::time::Duration;

/// Runs a closed loop for `length`, after a warm-up. `pids` are the processes of the server.
pub(crate) async fn measure<C>(
    pids: &[u32],
    length: Duration,
    clients: &mut [C],
    operation: impl AsyncFn(&mut C, u64) -> Result<Response, Error>,
) -> Result<Measured, Error> {
    measure_after(&operation, pids, length, clients, &operation).await
}

/// Like [`measure`], with another operation for the warm-up.
pub(crate) async fn measure_after<C>(
    warm_up: impl AsyncFn(&mut C, u64) -> Result<Response, Error>,
    pids: &[u32],
    length: Duration,
    clients: &mut [C],
    operation: impl AsyncFn(&mut C, u64) -> Result<Response, Error>,
) -> Result<Measured, Error> {
    // Without a warm-up, caches hold what the previous measurement has read.
    closed_loop(Extent::AtLeast(length / 5), clients, warm_up).await?;
    let server = Cpu::of(pids);
    let own = Cpu::of(&[std::process::id()]);
    let outcome = closed_loop(Extent::AtLeast(length), clients, &operation).await?;
    let server_cpu = Cpu::of(pids).since(&server);
    if server_cpu.is_zero() {
        return Err("this kernel has no /proc/PID/schedstat".into());
    }
    let load_cpu = Cpu::of(&[std::process::id()]).since(&own);
    Ok(Measured { outcome, cpu_of_each: vec![server_cpu], load_cpu })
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
