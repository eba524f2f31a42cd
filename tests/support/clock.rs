//! A server whose wall clock a test can change while it runs, by libfaketime. The monotonic clock does not
//! change, because nothing sets it on a real machine either. To test a machine that stops completely, use
//! SIGSTOP.

use super::process::Node;
use super::skip::skip;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The paths of the library on Debian and on other distributions.
const LIBRARIES: &[&str] = &[
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib64/faketime/libfaketime.so.1",
    "/usr/lib/faketime/libfaketime.so.1",
];

/// The path of libfaketime. Returns `None` and skips the test if it is not installed.
///
/// Preload it instead of running the `faketime` program. That program fails if a killed process with the same
/// ID has left its semaphore behind.
pub fn library() -> Option<&'static str> {
    let library = LIBRARIES.iter().copied().find(|library| Path::new(library).exists());
    if library.is_none() {
        skip("Install faketime.");
    }
    library
}

/// The clock of a server. Clones change the same clock.
#[derive(Clone, Debug)]
pub struct Clock(PathBuf);

impl Clock {
    /// Returns a clock with the right time, and the node with settings to use it. Returns `None` and prints a
    /// line if libfaketime is not installed.
    pub fn of(node: Node, dir: &Path) -> Option<(Clock, Node)> {
        let library = library()?;
        let clock = Clock(dir.join("clock"));
        clock.shift(0);
        let node = node
            .with_env("LD_PRELOAD", library)
            .with_env("FAKETIME_TIMESTAMP_FILE", &clock.0)
            // Without a cache, the file is read each time that the server reads the clock, so a change takes
            // effect immediately.
            .with_env("FAKETIME_NO_CACHE", "1")
            .with_env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .with_env("NO_FAKE_STAT", "1");
        Some((clock, node))
    }

    /// Sets the clock to this many seconds from the right time. The file is replaced atomically.
    pub fn shift(&self, seconds: i64) {
        let next = self.0.with_extension("next");
        fs::write(&next, format!("{seconds:+}s\n")).expect("a test writes to its own directory");
        fs::rename(&next, &self.0).expect("a test writes to its own directory");
    }

    /// The time that a program with this clock sees, in seconds since 1970.
    pub fn read(&self) -> i64 {
        let date = Command::new("date")
            .arg("+%s")
            .env("LD_PRELOAD", library().expect("there is one where a clock was made"))
            .env("FAKETIME_TIMESTAMP_FILE", &self.0)
            .output()
            .expect("every machine has date");
        String::from_utf8_lossy(&date.stdout).trim().parse().expect("date +%s prints a number")
    }
}
