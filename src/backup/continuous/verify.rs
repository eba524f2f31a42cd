//! Verifies backups: it reads each file to its end, and restores its conversations in memory.
//!
//! It continues after a damaged file, so that the operator learns which backups are left. Scratch space holds
//! one file at a time.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use tokio::task::coop::consume_budget;
use uuid::Uuid;

use super::catalog::Catalog;
use super::destination::Destination;
use super::name::{Kind, Name};
use super::scratch::Scratch;
use crate::backup::chain::Link;
use crate::backup::erased::Erased;
use crate::backup::erased::list::List;
use crate::backup::expiries::Expiries;
use crate::backup::file::Reader;
use crate::backup::survey::Survey;
use crate::backup::{BackupError, Invalid};
use crate::progress;

/// The ID in the header of each backup that was read, by the ID in its name.
type HeaderIds = HashMap<u64, Uuid>;

/// Returns the damaged ones of these stored files, each with the reason. A parent must precede its children.
/// A file that is deleted meanwhile does not count as damaged.
pub(crate) async fn find_damage(
    destination: &Destination,
    catalog: &Catalog,
    names: &[Name],
    mut scratch: Scratch,
) -> Result<Vec<(Name, Invalid)>, BackupError> {
    let bar = progress::bytes("verifying", names.iter().map(|name| catalog.size(name)).sum());
    let mut damaged = Vec::new();
    let mut header_ids = HeaderIds::new();
    for name in names {
        let size = catalog.size(name);
        let path = scratch.path_of(name);
        let read = if name.kind == Kind::Erasures {
            destination.read(name, size).await.map(check_list)
        } else {
            match destination.download(name, size, &path).await {
                Ok(()) => Ok(check_backup(name, &path, &mut header_ids).await),
                Err(error) => Err(scratch.explain(error)),
            }
        };
        match read {
            Ok(checked) => damaged.extend(checked.err().map(|why| (*name, why))),
            // A runner has pruned the file meanwhile.
            Err(_) if !destination.list().await?.contains(name) => {}
            Err(error) => return Err(error),
        }
        scratch.clear_except(None)?;
        bar.inc(size);
    }
    bar.finish_and_clear();
    Ok(damaged)
}

fn check_list(bytes: Vec<u8>) -> Result<(), Invalid> {
    Erased::default().add_list("the list".to_owned(), List::parse(bytes)?)
}

async fn check_backup(name: &Name, path: &Path, header_ids: &mut HeaderIds) -> Result<(), Invalid> {
    // The path is that of a temporary copy, which means nothing to the operator.
    let reason =
        |error: BackupError| Invalid(error.to_string().replace(&format!("{}: ", path.display()), ""));
    let header = Reader::open(path).map_err(reason)?.header().clone();
    // A parent that is missing or unreadable has its own entry in the result.
    let previous = header.previous.map(|previous| previous.id);
    let expected = name.parent.and_then(|parent| header_ids.get(&parent).copied().or(previous));
    if previous != expected {
        return Err(Invalid::because("it does not follow the backup that its name says"));
    }
    header_ids.insert(name.id, header.id);

    let rejected = rejected_in(path).await.map_err(reason)?;
    match rejected.first_key_value() {
        Some((id, why)) => {
            Err(Invalid(format!("{} conversations cannot be restored, such as {id}: {why}", rejected.len())))
        }
        None => Ok(()),
    }
}

/// Verifies one local file. Returns the conversations that a cluster would reject, each with the reason.
pub(super) async fn rejected_in(path: &Path) -> Result<BTreeMap<String, String>, BackupError> {
    let mut link = Link::open(path)?;
    let mut survey = Survey::new(Expiries { restart: false });
    while let Some(excerpt) = link.next()? {
        survey.take(&excerpt);
        // Lets the caller notice a signal.
        consume_budget().await;
    }
    Ok(survey.rejected)
}
