//! Logging: one line per event on standard error, as JSON or text. Panics are logged too.
//!
//! An error is logged once, where it is handled. Its fields are `event` and, where they are known,
//! `conversation_id` and `seq`. There are no log files and no rotation: whatever runs the process keeps its
//! output.

mod output;

use std::backtrace::Backtrace;
use std::panic;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, fmt, registry};

use self::output::Output;
use crate::config::{Config, LogFormat};

/// How long an exit waits for the last lines. With the wait after a panic, it stays below two seconds.
const EXIT_WAIT_MAX: Duration = Duration::from_millis(1_800);

/// The target of the access log. `FASTPACA_ACCESS_LOG` alone decides on its lines, whatever level is set.
pub(crate) const ACCESS_TARGET: &str = "fastpaca::access";

static OUTPUT: LazyLock<Output> = LazyLock::new(Output::start);

/// How often a persistent failure is logged.
const FAILURE_INTERVAL: Duration = Duration::from_secs(600);

/// Limits how often the failure of retried work is logged. Such work may fail several times a second, for
/// example while all disks are full.
#[derive(Default)]
pub(crate) struct Retried(Mutex<Option<Instant>>);

impl Retried {
    /// Records a failure. Returns whether to log it: true for the first failure, and once per
    /// [`FAILURE_INTERVAL`] after that.
    pub(crate) fn failed(&self) -> bool {
        let mut logged_at = self.0.lock();
        let is_due = logged_at.is_none_or(|at| at.elapsed() >= FAILURE_INTERVAL);
        if is_due {
            *logged_at = Some(Instant::now());
        }
        is_due
    }

    /// Records a success. Returns whether the previous attempt had failed.
    pub(crate) fn succeeded(&self) -> bool {
        self.0.lock().take().is_some()
    }
}

/// Starts logging for the process. A second call changes nothing.
pub(crate) fn init(config: &Config) {
    let filter: Targets = config.log.parse().expect("the configuration accepted the filter");
    let filter = filter.with_target(ACCESS_TARGET, tracing::Level::INFO);
    let output = *OUTPUT;
    let layer = fmt::layer().with_writer(move || output);
    let lines = match config.log_format {
        LogFormat::Json => layer.json().flatten_event(true).with_current_span(false).boxed(),
        LogFormat::Text => layer.with_ansi(false).boxed(),
    };
    if registry().with(lines.with_filter(filter)).try_init().is_ok() {
        log_panics();
    }
}

/// Waits for the queued log lines when it is dropped. The main thread holds it until the process exits.
pub(crate) struct FlushOnExit;

impl Drop for FlushOnExit {
    fn drop(&mut self) {
        output::flush(EXIT_WAIT_MAX);
    }
}

/// Logs a panic as an ordinary event, so that a collector of JSON lines does not lose it.
fn log_panics() {
    panic::set_hook(Box::new(|panic| {
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        let backtrace = Backtrace::capture().to_string();
        let message = panic.payload_as_str().unwrap_or("a panic without a message");
        tracing::error!(event = "panic", location, backtrace, "{message}");
        // Flush, because a panic may abort the process. The wait is short, because the node survives most
        // panics.
        output::flush(output::STALLED_AFTER);
    }));
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::process::{self, Command};

    use super::*;

    /// Logging is global, so the test runs itself again in a child process, whose standard error is a pipe.
    #[test]
    fn the_lines_before_a_panic_reach_a_pipe() {
        const NAME: &str = "logging::tests::the_lines_before_a_panic_reach_a_pipe";
        const IS_CHILD: &str = "PANIC_AFTER_LOGGING";
        if env::var_os(IS_CHILD).is_some() {
            let _ = panic::catch_unwind(|| {
                let _flush = FlushOnExit;
                init(&Config { log: "warn".into(), ..Config::for_test("unused") });
                (0..1_000).for_each(|number| tracing::warn!(event = "numbered_line", number));
                panic!("the last line");
            });
            process::exit(1);
        }
        let mut child = Command::new(env::current_exe().unwrap());
        child.args(["--exact", NAME]).env(IS_CHILD, "1");
        let log = String::from_utf8(child.env("RUST_BACKTRACE", "0").output().unwrap().stderr).unwrap();
        assert_eq!(log.matches("numbered_line").count(), 1_000);
        assert!(log.lines().last().unwrap().contains("the last line"));
    }

    #[test]
    fn a_failure_that_goes_on_is_logged_once_and_then_rarely() {
        let work = Retried::default();
        assert!(!work.succeeded());
        assert_eq!([(); 3].map(|()| work.failed()), [true, false, false]);
        *work.0.lock() = Instant::now().checked_sub(FAILURE_INTERVAL);
        assert_eq!([(); 2].map(|()| work.failed()), [true, false]);
        assert!(work.succeeded() && !work.succeeded());
        assert!(work.failed(), "it fails again");
    }
}
