//! Runtimes whose workers are each pinned to one core (`docs/decisions/011-workers-stay-on-their-cores.md`).

use std::io;
use std::num::NonZero;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

use tokio::runtime::{Builder, Runtime};
use tracing::{info, warn};

use crate::platform::{set_thread_cores, thread_cores};

/// How many cores the process may use: the quota of its control group, or else all of the machine.
pub(crate) fn available_cores() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
}

/// Starts a runtime with `threads` workers (0 = one per core). Threads are named `name` and a number. With
/// `pin`, each worker is pinned to one core, if there are as many cores as workers and the system can.
pub(crate) fn runtime(name: &'static str, threads: usize, pin: bool) -> io::Result<Runtime> {
    let threads = if threads == 0 { available_cores() } else { threads };
    let mut builder = Builder::new_multi_thread();
    // Called once per thread, in the order in which threads are created: workers first. They may start in a
    // different order.
    let created = AtomicUsize::new(0);
    builder.worker_threads(threads).enable_all().thread_name_fn(move || {
        match created.fetch_add(1, Relaxed) {
            number if number < threads => format!("{name}-{number}"),
            _ => format!("{name}-blocking"),
        }
    });
    if pin && let Some(cores) = cores_for(threads) {
        info!(event = "workers_pinned", name, workers = threads);
        builder.on_thread_start(move || pin_thread(&cores));
    }
    builder.build()
}

/// The cores that the process may use, if there are exactly as many as workers. Otherwise the process may
/// have a share of the CPU time of all cores, as a container with a quota has. If workers were pinned then,
/// all such processes would choose the same cores. A single worker is not pinned either: it has no other
/// workers to be kept apart from.
fn cores_for(workers: usize) -> Option<Vec<usize>> {
    let cores = thread_cores().filter(|cores| workers >= 2 && cores.len() == workers)?;
    match set_thread_cores(&cores) {
        Ok(()) => Some(cores),
        Err(error) => {
            warn!(event = "workers_not_pinned", %error);
            None
        }
    }
}

/// Pins a worker to the core with the worker's number. A thread without a number does blocking work and may
/// use all cores; without this call it would inherit the core of the thread that created it.
fn pin_thread(cores: &[usize]) {
    let thread = thread::current();
    let number = thread.name().and_then(|name| name.rsplit('-').next()?.parse::<usize>().ok());
    let own = number.and_then(|number| cores.get(number..=number));
    // If the core has gone offline since, the thread stays where the system puts it.
    let _ = set_thread_cores(own.unwrap_or(cores));
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};

    use super::*;

    fn cores() -> Vec<usize> {
        thread_cores().unwrap_or_default()
    }

    /// The cores of each worker, and those of a blocking thread that the worker created. All workers are
    /// asked concurrently.
    fn cores_of_threads(threads: usize, pin: bool) -> Vec<(Vec<usize>, Vec<usize>)> {
        let runtime = runtime("test", threads, pin).unwrap();
        let all_there = Arc::new(Barrier::new(threads));
        let asked: Vec<_> = (0..threads)
            .map(|_| {
                let all_there = Arc::clone(&all_there);
                runtime.spawn(async move {
                    all_there.wait();
                    (cores(), tokio::task::spawn_blocking(cores).await.unwrap())
                })
            })
            .collect();
        runtime.block_on(async {
            let mut seen = Vec::new();
            for asked in asked {
                seen.push(asked.await.unwrap());
            }
            seen.sort();
            seen
        })
    }

    #[test]
    fn each_worker_has_a_core_and_blocking_work_has_all() {
        let all = cores();
        if all.len() < 2 {
            return;
        }
        let expected: Vec<_> = all.iter().map(|&core| (vec![core], all.clone())).collect();
        assert_eq!(cores_of_threads(all.len(), true), expected);
    }

    #[test]
    fn workers_are_not_pinned_if_their_number_differs_from_the_cores_or_pinning_is_off() {
        let Some(all) = thread_cores() else { return };
        let roaming = |threads| vec![(all.clone(), all.clone()); threads];
        assert_eq!(cores_of_threads(all.len() + 1, true), roaming(all.len() + 1));
        assert_eq!(cores_of_threads(1, true), roaming(1));
        assert_eq!(cores_of_threads(all.len(), false), roaming(all.len()));
    }
}
