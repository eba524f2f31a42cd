//! What the tests of this module share: test data, a single node, and a cluster of replicas.

mod cluster;
mod content;
mod single;

use std::path::Path;
use std::sync::Arc;

pub(crate) use self::cluster::{Call, Cluster, Fate, Net, TestNode, hold_up};
pub(crate) use self::content::{
    append, append_with_ids, compact, dump, id, locations, narrow, newest_first, numbered, put, trim,
    watermark,
};
pub(crate) use self::single::*;
use super::recovery::RecoverySettings;
use crate::journal::{OpenError, Options, RealDisk};
use crate::store::{CacheSizes, ListSettings};

/// Longest wait for something that should happen immediately.
pub(crate) const PATIENCE: std::time::Duration = std::time::Duration::from_secs(60);

pub(crate) fn journal_options() -> Options {
    let mut options = Options::new(7);
    options.segment_bytes = 1 << 20;
    options.reserve_bytes = 0;
    options
}

pub(crate) fn recovery_settings(dir: &Path, groups: u16) -> RecoverySettings {
    RecoverySettings {
        index_dir: dir.join("index"),
        index_cache_bytes: 1 << 20,
        caches: CacheSizes { records: 1 << 20, messages: 1 << 20 },
        lists: ListSettings { metadata_keys: vec!["user".into()], groups },
        groups,
        boot_id: "this boot".into(),
        expects_peers: false,
    }
}

/// Opens a journal's directory. Waits until an earlier journal, which may still be closing, has released it.
pub(crate) fn open_disk(dir: &Path) -> Arc<RealDisk> {
    loop {
        match RealDisk::open(&dir.join("journal")) {
            Err(OpenError::Locked(_)) => std::thread::yield_now(),
            opened => return Arc::new(opened.unwrap()),
        }
    }
}

/// Damages the journal of a stopped node: the batch with this text and everything after it in the segment are
/// lost.
pub(crate) fn lose_from(dir: &Path, text: &str) {
    const BLOCK: usize = 4096;
    for segment in std::fs::read_dir(dir.join("journal")).unwrap() {
        let path = segment.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        let found = bytes.windows(text.len()).position(|window| window == text.as_bytes());
        if let Some(offset) = found {
            bytes[offset / BLOCK * BLOCK..].fill(0);
            return std::fs::write(&path, bytes).unwrap();
        }
    }
    panic!("no segment has {text:?}");
}

/// Deletes the index of a stopped node.
pub(crate) fn lose_index(dir: &Path) {
    let has_moved = dir.join("index.moved").exists();
    std::fs::remove_dir_all(dir.join(if has_moved { "index.2" } else { "index" })).unwrap();
}
