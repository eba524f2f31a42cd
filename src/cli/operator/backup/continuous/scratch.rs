//! The option `--scratch`, and its default.

use std::path::PathBuf;

use clap::Args;

use crate::backup::BackupError;
use crate::backup::continuous::scratch::Scratch;
use crate::config::{Config, Environment, ProcessEnvironment};

/// Unlike `/tmp`, this is rarely held in memory.
const DEFAULT_PARENT: &str = "/var/tmp";

#[derive(Debug, Args)]
pub(in crate::cli) struct ScratchArgs {
    /// Keep temporary copies of a destination's backups below this directory [default: TMPDIR, or /var/tmp,
    /// or FASTPACA_DATA_DIR if neither exists].
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
}

impl ScratchArgs {
    pub(in crate::cli) fn create(&self, config: &Config) -> Result<Scratch, BackupError> {
        let tmpdir = ProcessEnvironment.variables().into_iter().find(|(name, _)| name == "TMPDIR");
        let mut usual = tmpdir.map(|(_, dir)| PathBuf::from(dir)).into_iter().chain([DEFAULT_PARENT.into()]);
        let parent = self.scratch.clone().or_else(|| usual.find(|dir| dir.is_dir()));
        Scratch::create(parent.as_ref().unwrap_or(&config.data_dir))
    }
}
