//! If the server is started as root, it gives its data directory to the configured user and continues as that
//! user.
//!
//! Container engines create the host directory of a volume as root. So the server works with any owner, and
//! the part that serves requests never runs as root. If it is started as another user, nothing changes.

use std::convert::Infallible;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::config::{Config, RunAs};
use crate::{files, platform};

/// Why the server cannot continue as the configured user, as one line for people.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunAsError {
    #[error("FASTPACA_RUN_AS: {path} cannot be given to {user}: {source}. Give it away beforehand, or start as {user}", path = .path.display())]
    Give { path: PathBuf, user: RunAs, source: io::Error },
    #[error("FASTPACA_RUN_AS: cannot go on as {user}: {source}. Start as {user} instead")]
    Switch { user: RunAs, source: io::Error },
}

/// Returns `Ok` if there is nothing to do: no user is configured, or this process is not root. Otherwise the
/// process executes its own command again as the configured user and never returns, except with an error.
pub(crate) fn switch(config: &Config) -> Result<(), RunAsError> {
    let Some(user) = config.run_as.filter(|_| rustix::process::geteuid().is_root()) else { return Ok(()) };
    files::create_private_dir(&config.data_dir)
        .and_then(|()| give(&config.data_dir, user))
        .map_err(|source| RunAsError::Give { path: config.data_dir.clone(), user, source })?;
    match start_again(user) {
        Ok(never) => match never {},
        Err(source) => Err(RunAsError::Switch { user, source }),
    }
}

/// Changes the owner of `path` and of everything below it. Symbolic links are changed themselves, not their
/// targets.
fn give(path: &Path, user: RunAs) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    let is_given = (found.uid(), found.gid()) == (user.uid, user.gid);
    if !is_given {
        lchown(path, Some(user.uid), Some(user.gid))?;
    }
    if found.is_dir() {
        let entries = match fs::read_dir(path) {
            // On NFS, root may be denied access to the user's private directory. Then only that user can have
            // created its contents, so they need no change.
            Err(error) if is_given && error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            give(&entry?.path(), user)?;
        }
    }
    Ok(())
}

/// Replaces the program but keeps the process, so signals and supervisors still reach it. Also drops root's
/// supplementary groups, and on Linux privileges cannot be regained.
fn start_again(user: RunAs) -> io::Result<Infallible> {
    platform::forbid_new_privileges()?;
    let program = std::env::current_exe()?;
    Err(Command::new(program).args(std::env::args_os().skip(1)).uid(user.uid).gid(user.gid).exec())
}
