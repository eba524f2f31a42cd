//! Arguments that the benches of servers share.

use crate::Error;
use crate::run::Role;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

#[derive(Clone, clap::Args)]
pub(crate) struct Common {
    /// Scale everything down to a smoke test of about a minute: the values mean nothing
    #[arg(long)]
    pub(crate) quick: bool,
    /// Seconds of the longest measurements, after a warm-up; others take a third
    #[arg(long, default_value_t = 6.0)]
    pub(crate) seconds: f64,
    /// How often a comparison is repeated, taking turns; the median is reported. Of a cluster, as many nodes
    /// are killed and stopped, one after the other
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) rounds: u16,
    #[command(flatten)]
    pub(crate) start: Start,
}

impl Common {
    /// Chooses between the size for a measurement and the size for a smoke test.
    pub(crate) fn size<T>(&self, full: T, quick: T) -> T {
        if self.quick { quick } else { full }
    }

    /// The length of the longest measurements.
    pub(crate) fn longest(&self) -> Duration {
        Duration::from_secs_f64(self.size(self.seconds, 0.8))
    }

    pub(crate) fn rounds(&self) -> usize {
        self.size(self.rounds.into(), 1)
    }

    /// The usual number of conversations.
    pub(crate) fn conversations(&self) -> u64 {
        self.size(1_000, 100)
    }

    pub(crate) fn temp_dir(&self) -> Result<TempDir, Error> {
        temp_dir_in(&self.start.dir)
    }
}

pub(crate) fn temp_dir_in(dir: &Path) -> Result<TempDir, Error> {
    Ok(tempfile::Builder::new().prefix("bench-").tempdir_in(dir)?)
}

#[derive(Clone, clap::Args)]
pub(crate) struct Start {
    /// Where data goes while the bench runs; should be a real disk, not a tmpfs
    #[arg(long, global = true, default_value = env!("CARGO_TARGET_TMPDIR"))]
    pub(crate) dir: PathBuf,
    /// Passed by `cargo bench`
    #[arg(long, global = true, hide = true)]
    pub(crate) bench: bool,
    #[arg(long, hide = true)]
    pub(crate) role: Option<Role>,
    /// Size of the no-op server's response
    #[arg(long = "answer-bytes", hide = true)]
    pub(crate) response_bytes: Option<usize>,
}
