//! The witness: a file outside the journal that says how far the journal has reached, and what the groups'
//! logs were at that point.
//!
//! The witness is written after each index checkpoint and at a clean stop, once the journal is synced that
//! far. So even an outdated witness stays true. The only exception is `is_final`, which a start clears before
//! it writes to the journal. Without the file, a node can less often prove that damage has lost nothing.

use std::io;
use std::path::{Path, PathBuf};

use tracing::warn;

use crate::files;
use crate::journal::Position;
use crate::raft::log::codec::{Checkpoint, Reader, RecordError, VERSION};

/// What was known of the journal at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::raft) struct Witness {
    pub(in crate::raft) node_id: u128,
    /// The journal was synced up to here.
    pub(in crate::raft) end: Position,
    /// `logs` has the effect of every frame before this position.
    pub(in crate::raft) covers: Position,
    /// No entry that the logs retained lies before this position.
    pub(in crate::raft) scan_from: Position,
    /// The node has stopped cleanly, and nothing follows `end`.
    pub(in crate::raft) is_final: bool,
    pub(in crate::raft) logs: Checkpoint,
}

impl Witness {
    /// Reads the witness. `None` if it is missing, damaged or from another node.
    pub(in crate::raft) fn read(index_dir: &Path, node_id: u128) -> Option<Self> {
        Self::of_any_node(index_dir).filter(|witness| witness.node_id == node_id)
    }

    pub(in crate::raft) fn of_any_node(index_dir: &Path) -> Option<Self> {
        let path = path(index_dir);
        let decode = |bytes: Vec<u8>| Self::decode(&bytes).map_err(io::Error::other);
        match std::fs::read(&path).and_then(decode) {
            Ok(witness) => Some(witness),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                warn!(event = "witness_unreadable", file = %path.display(), %error);
                None
            }
        }
    }

    /// Replaces the witness file. Durable on return.
    pub(super) fn write(&self, index_dir: &Path) -> io::Result<()> {
        files::replace(&path(index_dir), &self.encode())
    }

    /// Clears `is_final` in the file. Call this before the journal is written to. Durable on return.
    pub(super) fn clear_final(self, index_dir: &Path) -> io::Result<()> {
        if !self.is_final {
            return Ok(());
        }
        // If the write fails, remove the file instead, because a node with a full disk must start too.
        Self { is_final: false, ..self }.write(index_dir).or_else(|_| files::remove(&path(index_dir)))
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION, u8::from(self.is_final)];
        out.extend_from_slice(&self.node_id.to_le_bytes());
        for position in [self.end, self.covers, self.scan_from] {
            out.extend_from_slice(&position.segment.to_le_bytes());
            out.extend_from_slice(&position.offset.to_le_bytes());
        }
        out.extend_from_slice(&self.logs.encode());
        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let checked =
            bytes.split_last_chunk().filter(|(rest, crc)| crc32c::crc32c(rest).to_le_bytes() == **crc);
        let (content, _) = checked.ok_or(RecordError { what: "witness", reason: "wrong checksum" })?;
        let mut reader = Reader::new("witness", content);
        reader.version()?;
        let is_final = reader.u8()? != 0;
        let node_id = u128::from_le_bytes(reader.array()?);
        let mut position =
            || Ok::<_, RecordError>(Position { segment: reader.u32()?, offset: reader.u32()? });
        let (end, covers, scan_from) = (position()?, position()?, position()?);
        Ok(Self { node_id, end, covers, scan_from, is_final, logs: Checkpoint::decode(reader.rest())? })
    }
}

fn path(index_dir: &Path) -> PathBuf {
    index_dir.with_file_name("witness")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes_and_no_bit_may_differ() {
        let at = |offset| Position { segment: 2, offset };
        let logs = Checkpoint { boot_id: "b".into(), groups: Vec::new() };
        let witness =
            Witness { node_id: 7, end: at(3), covers: at(4), scan_from: at(5), is_final: true, logs };
        let bytes = witness.encode();
        let positions = [2, 0, 0, 0, 3, 0, 0, 0, 2, 0, 0, 0, 4, 0, 0, 0, 2, 0, 0, 0, 5, 0, 0, 0];
        let content = [&[1, 1, 7][..], &[0; 15], &positions, &[1, 1, 0, b'b', 0, 0]].concat();
        assert_eq!(bytes, [&content[..], &crc32c::crc32c(&content).to_le_bytes()].concat());
        assert_eq!(Witness::decode(&bytes), Ok(witness));
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert!(Witness::decode(&flipped).is_err() && Witness::decode(&bytes[..at]).is_err());
        }
    }
}
