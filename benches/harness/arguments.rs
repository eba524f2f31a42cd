//! Arguments that the benches of servers share.

use crate::run::Role;
use std::path::PathBuf;

#[derive(Clone, clap::Args)]
pub(crate) struct Common {
    /// Scale everything down to a smoke test of about a minute: the figures mean nothing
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
    /// Size of the no-op server's answer
    #[arg(long, hide = true)]
    pub(crate) answer_bytes: Option<usize>,
}
