//! Holds data that a command reads again: in memory, or in a temporary file if it is large.
//!
//! The data is users' text, so the file is unnamed: it disappears with the command, even if the command is
//! killed.

use std::env;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;

use tempfile::SpooledTempFile;

use crate::config::{Config, Environment, ProcessEnvironment};

/// Where temporary files go.
pub(super) struct SpoolDir(PathBuf);

impl SpoolDir {
    /// Chooses `TMPDIR`, or else the system's default. If that is not writable, as in the container image,
    /// chooses the data directory.
    pub(super) fn choose(config: &Config) -> SpoolDir {
        let is_named = ProcessEnvironment.variables().iter().any(|(name, _)| name == "TMPDIR");
        let is_usable = is_named || tempfile::tempfile().is_ok();
        SpoolDir(if is_usable { env::temp_dir() } else { config.data_dir.clone() })
    }

    /// Whether a temporary file can be created there.
    pub(super) fn is_writable(&self) -> bool {
        tempfile::tempfile_in(&self.0).is_ok()
    }

    /// Returns an empty spool, which moves to a file when it exceeds `memory_bytes_max`.
    pub(super) fn spool(&self, memory_bytes_max: usize) -> Spool {
        Spool { data: SpooledTempFile::new_in(memory_bytes_max, &self.0), dir: self.0.clone() }
    }
}

/// Temporary data. An error in writing it names the directory.
pub(super) struct Spool {
    data: SpooledTempFile,
    dir: PathBuf,
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.data.write(bytes).map_err(|error| {
            let dir = self.dir.display();
            let why =
                format!("cannot write a temporary file in {dir}: {error}; set TMPDIR to another directory");
            io::Error::new(error.kind(), why)
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        self.data.flush()
    }
}

impl Read for Spool {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.data.read(bytes)
    }
}

impl Seek for Spool {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.data.seek(position)
    }
}
