//! Writes small files that survive a power cut: when a function returns, the file and its name are on disk.
//! Keeps messages from other users of the machine, whatever the umask is.
//!
//! Files that grow are synced elsewhere: by the journal and the backups.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Any of these bits lets every user of the machine into a directory.
const OTHERS: u32 = 0o005;

/// Replaces a file atomically: writes a temporary file in the same directory and renames that. After a crash,
/// either the old or the new content is there, complete.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    write_synced(temporary.as_ref(), bytes)?;
    rename(temporary.as_ref(), path)
}

/// Writes a file in place, for a marker whose existence is all that matters. The file exists as soon as
/// writing begins; after a crash its content may be incomplete.
pub fn note(path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_synced(path, bytes)?;
    sync_directory_of(path)
}

/// Waits until no other process has locked a file, which is created if it is missing. The lock lasts until
/// the result is dropped.
pub fn lock(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().append(true).create(true).open(path)?;
    file.lock()?;
    Ok(file)
}

/// Renames a file or a directory within its directory.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_directory_of(to)
}

/// Removes a file, if it exists. Durable on return.
pub fn remove(path: &Path) -> io::Result<()> {
    settled(fs::remove_file(path), path)
}

/// Removes a directory with everything in it, if it exists. Durable on return. After a crash, a part may be
/// left.
pub fn remove_dir(path: &Path) -> io::Result<()> {
    settled(fs::remove_dir_all(path), path)
}

/// Makes a removal durable. If there was nothing to remove, an earlier removal may not be durable yet.
fn settled(removed: io::Result<()>, path: &Path) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => sync_directory_of(path),
    }
}

/// Creates a directory for messages, which only its owner may enter. Missing parents get the default mode. An
/// existing directory keeps its mode, because an operator chose that mode.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    match DirBuilder::new().mode(0o700).create(path) {
        Err(_) if path.is_dir() => Ok(()),
        created => created,
    }
}

/// Returns the options to open or create a file for messages. A new file is readable only by its owner.
pub fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).create(true).mode(0o600);
    options
}

/// Whether every user of the machine may enter this directory, as far as its own mode says.
pub fn lets_others_in(directory: &Path) -> bool {
    fs::metadata(directory).is_ok_and(|found| found.permissions().mode() & OTHERS != 0)
}

fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn sync_directory_of(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writing_replaces_the_old_content_and_leaves_no_other_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.json");
        for bytes in [&b"long enough"[..], b"short", b""] {
            replace(&path, bytes).unwrap();
            assert_eq!(fs::read(&path).unwrap(), bytes);
            note(&path, b"noted").unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"noted");
        }
        let other = dir.path().join("b");
        rename(&path, &other).unwrap();
        let names: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert_eq!(names, [other]);
        assert!(replace(&dir.path().join("absent/a"), b"").is_err());
    }

    #[test]
    fn removing_what_is_not_there_is_no_error() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a");
        let inner = dir.path().join("b/c");
        fs::write(&file, b"").unwrap();
        fs::create_dir_all(&inner).unwrap();
        for _ in 0..2 {
            remove(&file).unwrap();
            remove_dir(inner.parent().unwrap()).unwrap();
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        }
        fs::write(&file, b"").unwrap();
        assert!(remove_dir(&file).is_err());
    }

    #[test]
    fn others_get_into_a_directory_only_if_people_want_it() {
        let dir = tempfile::tempdir().unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let made = dir.path().join("above/made");
        create_private_dir(&made).unwrap();
        assert_eq!((mode(&made), lets_others_in(&made)), (0o700, false));
        assert_eq!(mode(made.parent().unwrap()) & 0o700, 0o700);
        fs::set_permissions(&made, fs::Permissions::from_mode(0o755)).unwrap();
        create_private_dir(&made).unwrap();
        assert_eq!((mode(&made), lets_others_in(&made)), (0o755, true));
        let file = made.join("file");
        private().open(&file).unwrap();
        assert_eq!(mode(&file), 0o600);
        assert!(create_private_dir(&file).is_err());
    }
}
