//! Writes log lines to standard error, so that a reader that stalls cannot block the process.
//!
//! Lines for a pipe, a socket or a terminal wait in a bounded queue, which a dedicated thread writes out. A
//! line is dropped only if the queue is full *and* the reader is stalled. `tracing-appender` is not used,
//! because it also drops lines in a burst, and can block on a full pipe at exit.
//!
//! A regular file has no reader to wait for. It is written directly, so that even a kill loses no line.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::{Duration, Instant};
use std::{mem, thread};

use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::fs::{FileType, fstat};

use crate::metrics::DROPPED_LOG_LINES;

/// The capacity of the queue, which is about 15,000 typical lines.
const QUEUE_BYTES_MAX: usize = 4 << 20;

/// The reader counts as stalled once a line has taken this long to write. Logging may pause a thread for
/// this long, so it is far below the timeout of an election.
pub(super) const STALLED_AFTER: Duration = Duration::from_millis(100);

static QUEUE: Queue = Queue {
    state: Mutex::new(State { lines: VecDeque::new(), bytes: 0, writing_since: None, unreported_drops: 0 }),
    line_queued: Condvar::new(),
    line_written: Condvar::new(),
};

/// The writer that `tracing` uses. Each call of `write` must contain one whole line.
#[derive(Clone, Copy)]
pub(super) enum Output {
    Direct,
    Queued,
}

impl Output {
    /// Chooses how to write to standard error, and starts the thread if it is needed. Call this only once.
    pub(super) fn start() -> Output {
        if fstat(io::stderr()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_file()) {
            return Output::Direct;
        }
        match thread::Builder::new().name("log".into()).spawn(|| QUEUE.write_lines()) {
            Ok(_) => Output::Queued,
            // A process that cannot start threads is about to fail, and must be able to log why.
            Err(_) => Output::Direct,
        }
    }
}

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match self {
            Output::Direct => write_line(line),
            Output::Queued => QUEUE.push(line),
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits until all queued lines are written, or until `timeout` has passed.
pub(super) fn flush(timeout: Duration) {
    QUEUE.line_written.wait_while_for(&mut QUEUE.state.lock(), |state| state.bytes > 0, timeout);
}

/// Writes a line, or counts it as dropped, as when the pipe is closed or the disk is full.
fn write_line(line: &[u8]) {
    if io::stderr().write_all(line).is_err() {
        DROPPED_LOG_LINES.inc();
    }
}

struct Queue {
    state: Mutex<State>,
    line_queued: Condvar,
    line_written: Condvar,
}

struct State {
    lines: VecDeque<Vec<u8>>,
    /// The size of `lines`, and of the line that is being written.
    bytes: usize,
    /// When the write in progress began.
    writing_since: Option<Instant>,
    /// The number of dropped lines that the log itself does not mention yet.
    unreported_drops: u64,
}

impl Queue {
    /// Queues a line. If the queue is full, waits for room, unless the reader is stalled.
    fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        while state.bytes >= QUEUE_BYTES_MAX {
            let stalled_at = state.writing_since.unwrap_or_else(Instant::now) + STALLED_AFTER;
            if Instant::now() >= stalled_at {
                state.unreported_drops += 1;
                DROPPED_LOG_LINES.inc();
                return;
            }
            self.line_written.wait_until(&mut state, stalled_at);
        }
        state.bytes += line.len();
        state.lines.push_back(line.to_vec());
        self.line_queued.notify_one();
    }

    /// Writes the queued lines until the process ends. Logs the number of dropped lines once the reader has
    /// caught up.
    fn write_lines(&self) {
        let mut state = self.state.lock();
        loop {
            let Some(line) = state.lines.pop_front() else {
                self.line_queued.wait(&mut state);
                continue;
            };
            let drops = if state.lines.is_empty() { mem::take(&mut state.unreported_drops) } else { 0 };
            state.writing_since = Some(Instant::now());
            MutexGuard::unlocked(&mut state, || {
                write_line(&line);
                if drops > 0 {
                    tracing::warn!(event = "log_lines_dropped", lines = drops);
                }
            });
            state.writing_since = None;
            state.bytes -= line.len();
            self.line_written.notify_all();
        }
    }
}
