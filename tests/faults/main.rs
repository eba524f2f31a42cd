//! Tests the server as a process under faults: kills, failing and full disks, lost files, and restarts.
//!
//! All of them are one crate, so that it is linked only once. The number of cycles is suitable for CI, or set
//! by `FASTPACA_TEST_CYCLES`.

#![allow(clippy::unwrap_used, clippy::print_stderr)] // Tests panic on failure and print what they did.

mod bit_flip;
mod disk_full;
mod index;
mod io_error;
mod kill;
mod kill_points;
mod no_ipv6;
mod power_loss;
mod reclaim;
mod scrub;
mod shutdown;
mod soak;
mod stalled_log;
mod stream_restart;
mod wipe;
