//! Distinguishes the temporary files of a killed command from those of a running one, by a lock that ends
//! with the process.

use std::fs::File;
use std::io;
use std::path::Path;

use crate::files;

/// Creates a private file that counts as in use until it is closed.
pub(super) fn create(path: &Path) -> io::Result<File> {
    let file = files::private().create_new(true).open(path)?;
    // On a file system without locks, no file ever counts as abandoned.
    let _ = file.try_lock();
    Ok(file)
}

/// Whether the process that created this file has ended. An empty file may not have been locked yet.
pub(super) fn is_abandoned(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| found.is_file() && found.len() > 0)
        && File::options().write(true).open(path).is_ok_and(|file| file.try_lock().is_ok())
}
