//! A marker file, the *note*, which records that a node has stopped with all of its index on disk.
//!
//! A power cut may lose any write that the index has not synced, so after a reboot the index is verified
//! before the node serves. A node that finds the note serves at once, and verifies in the background as after
//! any other restart.
//!
//! The note is removed before the index is opened again. Older releases do not remove it, so the note also
//! names the end of the journal, and counts only if no frame follows that end. A truncated note names an
//! earlier end.

use std::io;
use std::path::{Path, PathBuf};

use tracing::warn;

use crate::files;
use crate::journal::Position;
use crate::store::Index;

/// Syncs the index and leaves the note. Nothing may write to the index or the journal afterwards. A failure
/// only makes the next start slower.
pub(crate) fn note(index: &dyn Index, index_dir: &Path, journal_end: Position) {
    let text = format!("{} {}", journal_end.segment, journal_end.offset);
    let synced = index.sync().map_err(io::Error::other);
    if let Err(error) = synced.and_then(|()| files::note(&path(index_dir), text.as_bytes())) {
        warn!(event = "clean_stop_not_noted", %error);
    }
}

/// Removes the note, and returns the end of the journal that it names. Durable on return.
pub(super) fn take(index_dir: &Path) -> io::Result<Option<Position>> {
    let text = std::fs::read_to_string(path(index_dir)).unwrap_or_default();
    files::remove(&path(index_dir))?;
    let end = |(segment, offset): (&str, &str)| {
        Some(Position { segment: segment.parse().ok()?, offset: offset.parse().ok()? })
    };
    Ok(text.split_once(' ').and_then(end))
}

fn path(index_dir: &Path) -> PathBuf {
    index_dir.with_extension("synced")
}
