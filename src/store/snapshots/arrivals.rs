//! Seals the bodies of a snapshot as they arrive, so that the receiver needs no more disk than the sender.
//!
//! The journal stores the bodies' locations instead of the bodies. The sealed files are hidden from
//! reclaiming until the snapshot is installed or abandoned. After a crash or an abandoned transfer they are
//! unused, and the next round of reclaiming removes them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::block::Block;
use crate::conversation::Location;
use crate::journal::sealed::Draft;
use crate::journal::{Journal, Position};
use crate::store::{CONVERSATION_GROUPS, GroupStore, SharedStore};

/// The sealed files of one snapshot. After an error it must be dropped, since bodies may be missing.
pub(crate) struct Arrivals {
    shared: Arc<SharedStore>,
    journal: Journal,
    draft: Option<Draft>,
    files: Vec<u32>,
}

impl Arrivals {
    /// `None` if the bodies of this group's snapshots must go to the journal.
    pub(crate) fn begin(store: &GroupStore) -> Option<Self> {
        let shared = store.shared.clone();
        let seals =
            store.group() < CONVERSATION_GROUPS && shared.compresses_snapshots.load(Ordering::Relaxed);
        let journal = shared.bodies.journal().filter(|_| seals)?.clone();
        Some(Self { shared, journal, draft: None, files: Vec::new() })
    }

    /// Takes the bodies out of these blocks, and returns the blocks to write to the journal. Does IO.
    pub(crate) fn seal(&mut self, blocks: Vec<Bytes>) -> io::Result<Vec<Bytes>> {
        blocks.into_iter().map(|block| self.seal_one(block)).collect()
    }

    fn seal_one(&mut self, encoded: Bytes) -> io::Result<Bytes> {
        match (Block::decode(&encoded).map_err(io::Error::other)?, &mut self.draft) {
            ((Block::Bodies(bodies), _), _) => {
                let locations = bodies.iter().map(|body| self.add(body)).collect::<io::Result<_>>()?;
                return Ok(Block::Sealed(locations).encode());
            }
            ((Block::Conversation { .. }, _), Some(draft)) => draft.end_conversation()?,
            _ => {}
        }
        Ok(encoded)
    }

    fn add(&mut self, body: &[u8]) -> io::Result<Location> {
        if body.is_empty() {
            // Do not store an empty body. Nothing would refer to it, so the next wipe would rewrite its file.
            return Ok(Location::default());
        }
        if self.draft.as_ref().is_some_and(Draft::is_full) {
            self.flush()?;
        }
        let draft = match &mut self.draft {
            Some(draft) => draft,
            none => {
                let draft = none.insert(self.journal.sealed().draft()?);
                self.journal.sealed().hide(draft.number());
                self.files.push(draft.number());
                draft
            }
        };
        let Position { segment, offset } = draft.add(body)?;
        self.shared.metrics.sealed_message_bytes_total.inc_by(body.len() as u64);
        Ok(Location { segment, offset, len: body.len() as u32, crc: crc32c::crc32c(body) })
    }

    /// Makes all bodies so far durable. Call it before the snapshot is committed. Does IO.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if let Some(draft) = self.draft.take() {
            let file_bytes = self.journal.sealed().write(draft)?;
            self.shared.metrics.sealed_disk_bytes.add(file_bytes as i64);
        }
        Ok(())
    }
}

impl Drop for Arrivals {
    fn drop(&mut self) {
        self.files.iter().for_each(|file| self.journal.sealed().reveal(*file));
    }
}
