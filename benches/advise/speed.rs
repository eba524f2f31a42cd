//! How fast this machine is, compared with the *reference machine*, for which plans predict CPU.
//!
//! The measure is the *floor* of `--bench server`: HTTP, JSON, threads that wake one another, and
//! `fdatasync`. A calm server spends most of its CPU on the same. The floor has none of the server's code, so
//! a server that becomes slower than its plan is still noticed.

use crate::Error;
use crate::arguments::temp_dir_in;
use crate::driver::Extent;
use crate::load::{APPEND, Load};
use crate::run::Reference;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// CPU of the floor for an append by a single client, on the reference machine. If this changes, measure the
/// CPU values in `src/advise/factors.rs` again with `-- points`.
const APPEND_US: f64 = 128.8;

const WARMUP: Duration = Duration::from_millis(500);
const MEASURE: Duration = Duration::from_millis(1_500);

/// This machine, measured by a running floor.
pub(crate) struct Machine {
    floor: Reference,
    /// The last field, so that the directory is removed after the floor has ended.
    _dir: TempDir,
}

impl Machine {
    /// Starts the floor. It writes below `dir`, as the server does.
    pub(crate) fn start(dir: &Path) -> Result<Machine, Error> {
        let dir = temp_dir_in(dir)?;
        Ok(Machine { floor: Reference::floor(dir.path())?, _dir: dir })
    }

    /// Does the work. Also returns the slowness: the CPU time of an append to the floor on this machine, ×
    /// that on the reference machine. It is the mean of a measurement before and one after.
    pub(crate) async fn around<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<(T, f64), Error> {
        let before = self.slowness()?;
        let done = work.await?;
        Ok((done, f64::midpoint(before, self.slowness()?)))
    }

    fn slowness(&self) -> Result<f64, Error> {
        let extent = Extent::Time { warmup: WARMUP, measure: MEASURE };
        let load = Load { extent, ..self.floor.at.load(APPEND, 0..1_000, 1).scattered() };
        Ok(load.measure()?.cpu_us() / APPEND_US)
    }
}
