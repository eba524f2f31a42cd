//! Reads and writes the primitives of all encodings in the conversation core: little-endian fixed integers,
//! LEB128 varints, length-prefixed bytes. The store and the calls between nodes read their encodings with the
//! same [`Reader`].
//!
//! A [`Reader`] never panics, and never reserves more memory than the input could fill, whatever the bytes
//! are. There are no checksums here: journal frames and index values have their own.

use bytes::{Buf, Bytes};

use crate::ConversationId;

/// Why bytes cannot be decoded. This is never a client's fault: the edge validates requests before they are
/// encoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("the bytes end in the middle of a value")]
    Truncated,
    #[error("{0} bytes are left over after the last value")]
    Trailing(usize),
    #[error("unknown format version {0}")]
    UnknownVersion(u8),
    #[error("unknown {what} ordinal {value}")]
    UnknownOrdinal { what: &'static str, value: u64 },
    #[error("invalid {0}")]
    Invalid(&'static str),
}

/// Appends primitives to a buffer.
pub struct Writer {
    out: Vec<u8>,
}

impl Writer {
    pub fn new(version: u8, capacity: usize) -> Writer {
        let mut out = Vec::with_capacity(capacity);
        out.push(version);
        Writer { out }
    }

    /// Number of bytes that `write` appends.
    pub(crate) fn measure(write: impl FnOnce(&mut Writer)) -> usize {
        let mut out = Writer { out: Vec::new() };
        write(&mut out);
        out.out.len()
    }

    pub(crate) fn u8(&mut self, value: u8) {
        self.out.push(value);
    }

    pub(crate) fn flag(&mut self, value: bool) {
        self.out.push(u8::from(value));
    }

    pub(crate) fn fixed_u32(&mut self, value: u32) {
        self.out.extend_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn fixed_u64(&mut self, value: u64) {
        self.out.extend_from_slice(&value.to_le_bytes());
    }

    pub fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.out.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.out.push(value as u8);
    }

    pub(crate) fn count(&mut self, value: usize) {
        self.varint(value as u64);
    }

    /// Writes 0 for `None`, and otherwise the value plus one. `u64::MAX` has no successor: it is read back as
    /// one less.
    pub(crate) fn optional(&mut self, value: Option<u64>) {
        match value {
            None => self.varint(0),
            Some(value) => self.varint(value.saturating_add(1)),
        }
    }

    pub(crate) fn raw(&mut self, value: &[u8]) {
        self.out.extend_from_slice(value);
    }

    pub(crate) fn bytes(&mut self, value: &[u8]) {
        self.count(value.len());
        self.raw(value);
    }

    pub fn finish(self) -> Bytes {
        Bytes::from(self.out)
    }
}

/// Reads primitives from a buffer. Byte slices are shared, not copied.
pub struct Reader {
    input: Bytes,
    position: usize,
}

impl Reader {
    /// Checks the version byte at the beginning.
    pub fn new(input: Bytes, version: u8) -> Result<Reader, CodecError> {
        let mut reader = Reader { input, position: 0 };
        match reader.u8()? {
            found if found == version => Ok(reader),
            found => Err(CodecError::UnknownVersion(found)),
        }
    }

    /// Like [`Reader::new`], for encodings whose older versions are still read. Also returns the version.
    pub fn up_to(input: Bytes, newest: u8) -> Result<(Reader, u8), CodecError> {
        let mut reader = Reader { input, position: 0 };
        match reader.u8()? {
            found if (1..=newest).contains(&found) => Ok((reader, found)),
            found => Err(CodecError::UnknownVersion(found)),
        }
    }

    pub fn position(&self) -> usize {
        self.position
    }

    fn remaining(&self) -> usize {
        self.input.len() - self.position
    }

    pub fn expect_end(&self) -> Result<(), CodecError> {
        match self.remaining() {
            0 => Ok(()),
            left => Err(CodecError::Trailing(left)),
        }
    }

    fn take(&mut self, len: usize) -> Result<&[u8], CodecError> {
        if len > self.remaining() {
            return Err(CodecError::Truncated);
        }
        let slice = &self.input[self.position..self.position + len];
        self.position += len;
        Ok(slice)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], CodecError> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    pub fn u8(&mut self) -> Result<u8, CodecError> {
        let byte = *self.input.get(self.position).ok_or(CodecError::Truncated)?;
        self.position += 1;
        Ok(byte)
    }

    pub(crate) fn flag(&mut self) -> Result<bool, CodecError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(CodecError::Invalid("flag")),
        }
    }

    pub fn digest(&mut self) -> Result<[u8; 16], CodecError> {
        self.array()
    }

    pub fn fixed_u16(&mut self) -> Result<u16, CodecError> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    pub fn fixed_u32(&mut self) -> Result<u32, CodecError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub fn fixed_u64(&mut self) -> Result<u64, CodecError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    pub fn fixed_u128(&mut self) -> Result<u128, CodecError> {
        Ok(u128::from_le_bytes(self.array()?))
    }

    pub fn varint(&mut self) -> Result<u64, CodecError> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return Err(CodecError::Invalid("varint"));
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(CodecError::Invalid("varint"))
    }

    pub(crate) fn varint_u32(&mut self) -> Result<u32, CodecError> {
        u32::try_from(self.varint()?).map_err(|_| CodecError::Invalid("32-bit integer"))
    }

    pub(crate) fn optional(&mut self) -> Result<Option<u64>, CodecError> {
        Ok(self.varint()?.checked_sub(1))
    }

    /// A number of items that follow. Each takes at least one byte, so a number above the remaining bytes is
    /// rejected.
    pub(crate) fn count(&mut self) -> Result<usize, CodecError> {
        match usize::try_from(self.varint()?) {
            Ok(count) if count <= self.remaining() => Ok(count),
            _ => Err(CodecError::Truncated),
        }
    }

    /// Number of items to reserve memory for. Each takes at least `min_bytes` of the remaining input.
    pub(crate) fn plausible(&self, count: usize, min_bytes: usize) -> usize {
        count.min(self.remaining() / min_bytes + 1)
    }

    /// The next `len` bytes, without copying them.
    pub fn shared(&mut self, len: usize) -> Result<Bytes, CodecError> {
        let start = self.position;
        self.take(len)?;
        Ok(self.input.slice(start..start + len))
    }

    /// The bytes that have not been read yet, without copying them.
    pub fn rest(mut self) -> Bytes {
        self.input.advance(self.position);
        self.input
    }

    pub(crate) fn bytes(&mut self) -> Result<Bytes, CodecError> {
        let len = self.count()?;
        self.shared(len)
    }

    pub(crate) fn text(&mut self) -> Result<&str, CodecError> {
        let len = self.count()?;
        std::str::from_utf8(self.take(len)?).map_err(|_| CodecError::Invalid("UTF-8"))
    }

    pub(crate) fn id(&mut self) -> Result<ConversationId, CodecError> {
        ConversationId::parse(self.text()?).map_err(|_| CodecError::Invalid("conversation id"))
    }

    /// An id, or `None` for an empty text, which means that the conversation is identified in another way.
    pub(crate) fn id_unless_empty(&mut self) -> Result<Option<ConversationId>, CodecError> {
        if self.input.get(self.position) == Some(&0) {
            self.position += 1;
            return Ok(None);
        }
        self.id().map(Some)
    }
}

pub(crate) fn write_some<T>(out: &mut Writer, value: &Option<T>, write: impl FnOnce(&mut Writer, &T)) {
    out.flag(value.is_some());
    if let Some(value) = value {
        write(out, value);
    }
}

pub(crate) fn read_some<T>(
    input: &mut Reader,
    read: impl FnOnce(&mut Reader) -> Result<T, CodecError>,
) -> Result<Option<T>, CodecError> {
    if input.flag()? { read(input).map(Some) } else { Ok(None) }
}

pub(crate) fn write_list<T>(out: &mut Writer, items: &[T], write: impl Fn(&mut Writer, &T)) {
    out.count(items.len());
    items.iter().for_each(|item| write(out, item));
}

pub(crate) fn read_list<T>(
    input: &mut Reader,
    read: impl Fn(&mut Reader) -> Result<T, CodecError>,
) -> Result<Vec<T>, CodecError> {
    (0..input.count()?).map(|_| read(input)).collect()
}

pub(crate) fn write_number(out: &mut Writer, number: Option<u64>) {
    write_some(out, &number, |out, number| out.varint(*number));
}

pub(crate) fn read_number(input: &mut Reader) -> Result<Option<u64>, CodecError> {
    read_some(input, Reader::varint)
}
