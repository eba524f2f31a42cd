//! An operator's declaration that the cluster has no archive.
//!
//! An erasure of data that may have been archived waits until Postgres has deleted it. A node cannot tell an
//! archive that is gone from one that is missing in its settings, so only an operator can end that wait.

use bytes::Bytes;

use crate::codec::{CodecError, Reader, Writer};

/// The only byte of an encoded [`AbsentArchive`]. It came with peer protocol 19.
pub(crate) const FORMAT: u8 = 0x8c;

/// Lets the erasures that precede this entry in a group's log finish without an archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AbsentArchive;

impl AbsentArchive {
    pub fn encode(self) -> Bytes {
        Writer::new(FORMAT, 0).finish()
    }

    pub fn decode(bytes: Bytes) -> Result<AbsentArchive, CodecError> {
        Reader::new(bytes, FORMAT)?.expect_end()?;
        Ok(AbsentArchive)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ErasuresDone, FrameLocation, GroupCommand};

    #[test]
    fn golden_bytes() {
        let done = ErasuresDone { assumes_no_archive: true, ..ErasuresDone::new(7, 9) };
        for (encoded, golden, entry) in [
            (AbsentArchive.encode(), &b"\x8c"[..], GroupCommand::AbsentArchive(AbsentArchive)),
            (done.encode(), b"\x8d\x07\x09\x00", GroupCommand::ErasuresDone(done)),
        ] {
            assert_eq!(encoded, golden);
            assert_eq!(GroupCommand::decode(encoded, FrameLocation::default()), Ok(entry));
        }
    }
}
