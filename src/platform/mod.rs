//! What differs between Linux and macOS (`docs/platforms.md`). `linux.rs` and `macos.rs` have the same
//! functions, which return `None` for a value that the system does not report.
//!
//! Syncing is not here. On macOS, `fsync` leaves data in the drive's cache, and only `F_FULLFSYNC` flushes
//! it. The standard library's `sync_all` and `sync_data` use that, so all files must be synced with these.

use std::fs::{self, File};
use std::io;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(target_os = "macos", test))]
#[cfg_attr(target_os = "linux", expect(dead_code, reason = "only its own tests use it here"))]
mod macos;
pub(crate) mod signals;
#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("the server runs on Linux and macOS: see docs/platforms.md");

#[cfg(target_os = "linux")]
pub(crate) use linux::*;
#[cfg(target_os = "macos")]
pub(crate) use macos::*;

/// What this process uses now.
pub(crate) struct Usage {
    pub(crate) resident_bytes: f64,
    pub(crate) threads: f64,
}

/// The machine's memory.
#[derive(Debug, PartialEq)]
pub(crate) struct Memory {
    pub(crate) total_bytes: f64,
    /// What processes can still get without swapping.
    pub(crate) available_bytes: f64,
}

/// The machine's CPU since it was started.
#[derive(Debug, PartialEq)]
pub(crate) struct Cpu {
    pub(crate) cores: f64,
    pub(crate) used_seconds: f64,
    pub(crate) stolen_seconds: f64,
}

/// The CPU time of this process, in user mode and in the kernel.
pub(crate) fn process_cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// The CPU time of the current thread.
pub(crate) fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// The smallest of the machine's memory and the limits of the control groups.
pub(crate) fn usable_memory_bytes() -> Option<f64> {
    memory().map(|memory| memory.total_bytes).into_iter().chain(memory_limit()).reduce(f64::min)
}

pub(crate) fn open_files() -> Option<usize> {
    Some(fs::read_dir("/dev/fd").ok()?.count())
}

/// Raises the soft limit of open files as far as the system allows.
pub(crate) fn raise_file_limit() -> io::Result<()> {
    Ok(setrlimit(Resource::Nofile, raised(getrlimit(Resource::Nofile), open_files_max()))?)
}

/// Returns `limit` with the soft limit raised to the lower of the hard limit and `system_max`. `None` means
/// unlimited.
fn raised(limit: Rlimit, system_max: Option<u64>) -> Rlimit {
    Rlimit { current: limit.maximum.into_iter().chain(system_max).min(), ..limit }
}

/// Reserves `len` bytes for an empty file, if its file system can. On macOS this is `F_PREALLOCATE`.
pub(crate) fn allocate(file: &File, len: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, len) {
        // `OPNOTSUPP` and `NOTSUP` are the same error on Linux, but differ on macOS.
        Err(error) if [Errno::OPNOTSUPP, Errno::NOTSUP].contains(&error) => Ok(()),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn the_system_reports_on_the_process_and_the_machine() {
        assert_eq!(boot_id().unwrap().len(), 36);
        let usage = usage().unwrap();
        let memory = memory().unwrap();
        assert!(usage.threads >= 1.0 && (1e6..memory.total_bytes).contains(&usage.resident_bytes));
        assert!((1.0..memory.total_bytes).contains(&memory.available_bytes), "{memory:?}");
        let age = jiff::Timestamp::now().as_second() as f64 - start_time().unwrap();
        assert!((-2.0..86_400.0).contains(&age), "{age}");
        assert!(open_files().unwrap() >= 3);
    }

    #[test]
    fn the_work_of_another_thread_counts_only_for_the_process() {
        const WORK: Duration = Duration::from_millis(50);
        let process = process_cpu_time();
        let own = thread_cpu_time();
        thread::spawn(|| while thread_cpu_time() < WORK {}).join().unwrap();
        assert!(process_cpu_time() - process >= WORK);
        assert!(thread_cpu_time() - own < WORK);
    }

    #[test]
    fn the_file_limit_rises_to_the_lower_of_the_hard_limit_and_that_of_the_system() {
        let soft = |maximum, system_max| raised(Rlimit { current: Some(256), maximum }, system_max).current;
        assert_eq!(soft(None, Some(61_440)), Some(61_440));
        assert_eq!(soft(Some(4_096), Some(61_440)), Some(4_096));
        assert_eq!(soft(Some(524_288), None), Some(524_288));
    }
}
