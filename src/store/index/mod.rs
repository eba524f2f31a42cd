//! The interface to the ordered key-value engine that stores the index.
//!
//! The index can be rebuilt from the journal. So the engine only has to be fast, to apply each batch
//! atomically, and to keep everything written before [`Index::sync`]. Records that it loses are detected by
//! checksums, and by their number and digest (see [`self::records::Tally`]).

mod engines;
pub(super) mod erasures;
pub(super) mod group_index;
mod head;
pub(super) mod keys;
pub(super) mod meta;
pub(super) mod records;
pub(super) mod runs;
mod sled_engine;
pub(super) mod value;

pub use self::engines::SledIndex;
pub use self::meta::Applied;

/// What can go wrong with the index. Never a client's fault.
#[derive(Debug, Clone, thiserror::Error)]
pub enum IndexError {
    #[error("index record {key} is damaged: {reason}")]
    Corrupt { key: String, reason: &'static str },
    #[error("index engine failed: {0}")]
    Engine(String),
    /// Disk space, file descriptors or memory ran out. The files are as sound as after a crash, so they need
    /// no rebuild.
    #[error("the machine denies the index what it needs: {0}")]
    Denied(String),
}

impl IndexError {
    /// `key` is that of the damaged record, with or without chunk number.
    pub(super) fn corrupt(key: &[u8], reason: &'static str) -> Self {
        Self::Corrupt { key: value::printable(key), reason }
    }
}

/// Writes and removals of physical records that become visible together.
#[derive(Debug, Default)]
pub struct Batch {
    pub(crate) ops: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Batch {
    pub(crate) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.ops.push((key, Some(value)));
    }

    pub(crate) fn remove(&mut self, key: Vec<u8>) {
        self.ops.push((key, None));
    }
}

/// An iterator over physical records in key order.
pub type Records<'a> = Box<dyn Iterator<Item = Result<(Vec<u8>, Vec<u8>), IndexError>> + 'a>;

/// Called with the number of bytes that were copied since the last call. It may wait, or end the copying with
/// an error.
pub type Copied<'a> = &'a mut dyn FnMut(usize) -> Result<(), IndexError>;

/// A small ordered key-value engine.
pub trait Index: Send + Sync {
    /// Reads one physical record.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, IndexError>;
    /// Iterates over the records from `from` on whose keys start with `prefix`. `from` must start with
    /// `prefix`, too.
    fn scan<'a>(&'a self, prefix: &[u8], from: &[u8]) -> Records<'a>;
    /// Applies a batch atomically; durable only after [`Index::sync`].
    fn write(&self, batch: Batch) -> Result<(), IndexError>;
    /// Returns once everything written before is on disk.
    fn sync(&self) -> Result<(), IndexError>;
    /// Moves all records to new files and deletes the old ones, which may still have records that were
    /// removed. All other calls go on meanwhile.
    fn renew(&self, copied: Copied<'_>) -> Result<(), IndexError>;
    /// Bytes the engine occupies on disk.
    fn disk_bytes(&self) -> u64;
}
