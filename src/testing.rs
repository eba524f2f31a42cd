//! Helpers that unit tests of several layers share: a seeded random number generator, a runner for tests over
//! many seeds, and bytes as hexadecimal text.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::available_parallelism;

/// SplitMix64 (Steele, Lea, Flood: Fast splittable pseudorandom number generators, 2014). It is small and
/// gives the same numbers on every machine.
#[derive(Clone, Debug)]
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Rng(seed)
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// A number below `bound`, which must not be 0.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
    }

    /// A random index into a list of `len` items, which must not be empty.
    pub(crate) fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    pub(crate) fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.index(from.len())]
    }

    /// True once in `n` times on average.
    pub(crate) fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// True in `percent` of 100 cases on average.
    pub(crate) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// Runs a test for each seed below `count`, on all cores. `run` returns a trace of what happened. If
/// `FASTPACA_SEED` is set, only that seed runs, and its trace is printed.
pub(crate) fn for_seeds(count: u64, run: impl Fn(u64) -> String + Sync) {
    if let Ok(seed) = std::env::var("FASTPACA_SEED") {
        println!("{}", run(seed.parse().expect("FASTPACA_SEED is a number")));
        return;
    }
    let next = AtomicU64::new(0);
    let run_seeds = || {
        while let seed = next.fetch_add(1, Ordering::Relaxed)
            && seed < count
        {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run(seed))) {
                next.store(count, Ordering::Relaxed);
                eprintln!("this failed with FASTPACA_SEED={seed}");
                resume_unwind(panic);
            }
        }
    };
    std::thread::scope(|threads| {
        for _ in 0..available_parallelism().map_or(1, usize::from) {
            threads.spawn(run_seeds);
        }
    });
}

/// Lower-case hexadecimal, two digits per byte.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
