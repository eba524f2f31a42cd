//! Where backups are stored: a `directory` or a `bucket`. In both, a file appears whole or not at all.
//!
//! Files are addressed only by a [`Name`], so no other file can be read or deleted.

mod bucket;
mod connect;
mod directory;
mod listings;
mod rejection;

use std::fmt;
use std::io::{Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tokio::task::yield_now;

use self::bucket::Bucket;
use self::directory::Directory;
use super::catalog::Catalog;
use super::name::Name;
use super::scratch::Scratch;
use crate::backup::{BackupError, StorageError};
use crate::{files, progress};

/// Files are transferred in parts of this size, which bounds the memory and the duration of a request.
const PART_BYTES: u64 = 8 << 20;
const MAKE_ROOM: &str = "make room, or run `fastpaca backups prune`";

pub(crate) struct Destination {
    /// The destination as the user gave it. It contains no credentials.
    text: String,
    storage: Storage,
}

enum Storage {
    Directory(Directory),
    Bucket(Bucket),
}

impl Destination {
    /// Checks the destination's form and settings. Sends no request.
    pub(crate) fn open(text: &str) -> Result<Destination, BackupError> {
        let storage = match text.split_once("://") {
            Some((scheme, rest)) => connect::bucket(scheme, rest).map(Storage::Bucket),
            None if text.is_empty() => {
                Err(BackupError::other("the destination is empty: name a directory or a bucket"))
            }
            None => Ok(Storage::Directory(Directory(text.into()))),
        };
        Ok(Destination { text: text.to_owned(), storage: storage? })
    }

    /// Lists all files, or fails. It never returns a part of them.
    pub(crate) async fn list(&self) -> Result<Catalog, BackupError> {
        let listed = match &self.storage {
            Storage::Directory(directory) => directory.list().map_err(directory::describe),
            Storage::Bucket(bucket) => bucket.list().await,
        };
        listed.map_err(|error| failed(format!("cannot list {self}"), error))
    }

    /// Lists all files. Fails if there is none, since the destination was probably mistyped.
    pub(crate) async fn list_used(&self) -> Result<Catalog, BackupError> {
        let catalog = self.list().await?;
        if catalog.files().next().is_none() {
            return Err(BackupError::Other(format!(
                "{self} contains no file of `fastpaca backups run`: check its spelling. Files of `fastpaca \
                 backup` are restored with --from-backup"
            )));
        }
        Ok(catalog)
    }

    /// Stores `size` bytes durably under a new name.
    pub(crate) async fn upload(
        &self,
        name: &Name,
        source: &mut dyn Read,
        size: u64,
    ) -> Result<(), BackupError> {
        let stored = match &self.storage {
            Storage::Directory(directory) => {
                directory.write(name, source, size).await.map_err(directory::describe)
            }
            Storage::Bucket(bucket) => bucket.write(name, source, size).await,
        };
        stored.map_err(|error| failed(format!("cannot write to {self}"), error))
    }

    /// Copies a file of this size to a local path.
    pub(crate) async fn download(&self, name: &Name, size: u64, to: &Path) -> Result<(), BackupError> {
        let failed = |error| BackupError::file(to, error);
        let mut file = files::private().truncate(true).open(to).map_err(failed)?;
        for part in parts(size, PART_BYTES) {
            file.write_all(&self.read_part(name, part).await?).map_err(failed)?;
            // Lets the caller notice a signal.
            yield_now().await;
        }
        Ok(())
    }

    /// Copies a chain to scratch space, and returns the paths of the copies.
    pub(crate) async fn download_chain(
        &self,
        catalog: &Catalog,
        chain: &[Name],
        scratch: &Scratch,
    ) -> Result<Vec<PathBuf>, BackupError> {
        let bar = progress::bytes("downloading", chain.iter().map(|name| catalog.size(name)).sum());
        let mut paths = Vec::new();
        // The last link comes first, because a runner prunes it soonest.
        for name in chain.iter().rev() {
            let path = scratch.path_of(name);
            self.download(name, catalog.size(name), &path).await.map_err(|error| scratch.explain(error))?;
            bar.inc(catalog.size(name));
            paths.push(path);
        }
        bar.finish_and_clear();
        Ok(paths)
    }

    /// Reads a file of this size into memory.
    pub(crate) async fn read(&self, name: &Name, size: u64) -> Result<Vec<u8>, BackupError> {
        let mut bytes = Vec::new();
        for part in parts(size, PART_BYTES) {
            bytes.extend_from_slice(&self.read_part(name, part).await?);
        }
        Ok(bytes)
    }

    async fn read_part(&self, name: &Name, part: Range<u64>) -> Result<Bytes, BackupError> {
        let read = match &self.storage {
            Storage::Directory(directory) => directory.read(name, part).map_err(directory::describe),
            Storage::Bucket(bucket) => bucket.read(name, part).await,
        };
        read.map_err(|error| failed(format!("cannot read {name} in {self}"), error))
    }

    /// Deletes a file, unless another runner has done so.
    pub(crate) async fn delete(&self, name: &Name) -> Result<(), BackupError> {
        let deleted = match &self.storage {
            Storage::Directory(directory) => directory.delete(name).map_err(directory::describe),
            Storage::Bucket(bucket) => bucket.delete(name).await,
        };
        deleted.map_err(|error| failed(format!("cannot delete {name} in {self}"), error))
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn failed(attempt: String, error: StorageError) -> BackupError {
    BackupError::Storage { attempt, error }
}

/// Divides a file into consecutive ranges of bytes.
fn parts(size: u64, part_bytes: u64) -> impl Iterator<Item = Range<u64>> {
    (0..size).step_by(part_bytes as usize).map(move |start| start..size.min(start + part_bytes))
}

/// Reads this part, which is the next one of the source.
fn next_part(source: &mut dyn Read, part: Range<u64>) -> std::io::Result<Vec<u8>> {
    let mut bytes = vec![0; (part.end - part.start) as usize];
    source.read_exact(&mut bytes)?;
    Ok(bytes)
}
