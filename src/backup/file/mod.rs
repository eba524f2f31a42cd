//! The file format of a backup.
//!
//! ```text
//! "fastpaca backup\n"
//! start block     the header, as JSON
//! data block*     the inventory, if the header has its length: entries in a skippable frame of zstd
//! data block*     length-prefixed excerpts, compressed
//! missing block*  what could not be read, as JSON; among the other blocks, before the data that lacks it
//! erased block*   the erasures that the cluster remembers, as lines of JSON
//! end block       what the backup holds and how far the groups were applied, as JSON; nothing follows
//!
//! block: kind u8, 3 zeros, stored u32, raw u32, 4 zeros, digest u128, payload (stored bytes, zstd);
//!        all numbers are little-endian
//! ```
//!
//! The digest (XXH3, 128 bits) covers the backup's id, the block's offset, the bytes before the digest in the
//! block, and the payload. So a block that was damaged, moved or copied from another backup is detected. A
//! file without an end block is an interrupted backup that can be resumed. The format has no encryption;
//! encrypt the location where the file is stored. Only the user who makes a backup can read it.
//!
//! Format 1 has no erased blocks. Versions that know no missing blocks reject an incomplete backup, so they
//! never take it for a complete one. To versions that know no inventory, its blocks are empty. Format 3 is
//! that of incremental backups, so that those versions reject them.

use std::fs::{File, TryLockError};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::erased::{self, Applied, Erasure};
use super::inventory::{Entry, Inventory};
use super::local::Gaps;
use super::walk::{Sum, Walk};
use crate::backup::{BackupError, Invalid};
use crate::client::missing::Missing;
use crate::files;
use crate::shards::Excerpt;
use crate::version;

const MAGIC: &[u8; 16] = b"fastpaca backup\n";
const FORMAT: u32 = 2;
const FORMAT_INCREMENTAL: u32 = 3;
const HEAD_BYTES: usize = 32;
/// The offsets of the stored length and the raw length in the head of a block.
const STORED: usize = 4;
const RAW: usize = 8;
/// A block is written when it holds this many uncompressed bytes.
const BLOCK_BYTES: usize = 4 << 20;
/// Maximum number of erasures, and of missing conversations and groups, in one block. They keep a block at
/// about [`BLOCK_BYTES`] or less.
pub(crate) const ERASURES_PER_BLOCK: usize = 32_768;
const MISSING_PER_BLOCK: usize = 4_096;
/// The default level of zstd.
const LEVEL: i32 = 3;
/// Begins a frame that zstd skips. The length of its contents follows.
const SKIPPABLE: [u8; 4] = 0x184D_2A50_u32.to_le_bytes();
/// The data of a previous backup is checked only up to this file size. Checking more could take longer than
/// the incremental backup itself.
const CHECKED_BYTES_MAX: u64 = 64 << 20;

const START: u8 = 1;
const DATA: u8 = 2;
const END: u8 = 3;
const ERASED: u8 = 4;
const MISSING: u8 = 5;

const AFTER_THE_END: &str = "something follows the end of the backup";
const CUT_OFF: &str = "the file ends in the middle of a block";

/// The header: describes the backup at the beginning of its file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) format: u32,
    pub(crate) id: uuid::Uuid,
    pub(crate) cluster_id: String,
    pub(crate) begun_at: String,
    pub(crate) written_by: String,
    /// What a backup made with `--local` may lack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) local: Option<Gaps>,
    /// What a salvaged backup may lack, as sentences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) doubts: Vec<String>,
    /// Number of entries in the inventory, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) inventory: Option<usize>,
    /// Set if the backup is incremental.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) previous: Option<Previous>,
}

/// The backup that an incremental one follows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Previous {
    pub(crate) id: uuid::Uuid,
    /// `name` and `begun_at` only help people to find the file.
    pub(crate) name: String,
    pub(crate) begun_at: String,
}

impl Header {
    pub(crate) fn new(cluster_id: &str) -> Header {
        Header {
            format: FORMAT,
            id: uuid::Uuid::new_v4(),
            cluster_id: cluster_id.to_owned(),
            begun_at: jiff::Timestamp::now().strftime("%FT%TZ").to_string(),
            written_by: format!("fastpaca {}", version::text()),
            local: None,
            doubts: Vec::new(),
            inventory: None,
            previous: None,
        }
    }

    /// Makes it the header of an incremental backup.
    pub(crate) fn follow(&mut self, previous: &Reader) {
        let name = previous.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let id = previous.header.id;
        let begun_at = previous.header.begun_at.clone();
        self.format = FORMAT_INCREMENTAL;
        self.previous = Some(Previous { id, name, begun_at });
    }
}

/// The end block.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct End {
    #[serde(flatten)]
    pub(crate) sum: Sum,
    /// How far each group's log was applied: the backup contains nothing from later entries. Omits the groups
    /// that were not read through a leader, and all groups in backups of older releases.
    #[serde(default)]
    pub(crate) applied: Applied,
    /// The backup contains all erasures after this time. If it is `None`, only those since the backup began
    /// are certain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) forgotten_ms: Option<u64>,
    /// Replaces `forgotten_ms` in a backup that [leaves erasures](super::chain) to the earlier links of its
    /// chain. Release 0.10.0 does not read those, and so rightly finds no `forgotten_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) chain_forgotten_ms: Option<u64>,
}

impl End {
    /// The backup's chain contains all erasures after this time.
    pub(crate) fn erasures_known_after_ms(&self) -> Option<u64> {
        self.forgotten_ms.or(self.chain_forgotten_ms)
    }
}

/// Writes a backup.
pub(crate) struct Writer {
    file: File,
    path: PathBuf,
    id: u128,
    /// When the backup was begun, before any interruption.
    begun_at: String,
    offset: u64,
    /// Uncompressed contents of the next block.
    waiting: Vec<u8>,
    /// The conversations and groups that could not be read, for the next missing block.
    missing: Missing,
}

impl Writer {
    /// Begins a backup, or resumes the one in the file. When it resumes, `walk` continues after the last
    /// complete block, and the file keeps its own header and inventory.
    pub(crate) fn open(
        path: &Path,
        header: &Header,
        inventory: &[Entry],
        walk: &mut Walk,
    ) -> Result<Writer, BackupError> {
        let failed = |error| BackupError::file(path, error);
        let file = files::private().read(true).truncate(false).open(path);
        let file = file.map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(BackupError::Other(format!("{}: another backup is writing it", path.display())));
            }
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        let resumed = match file.metadata().map_err(failed)?.len() {
            0 => None,
            _ => resume(path, header, walk)?,
        };
        let (id, begun_at, offset) = resumed.unwrap_or_else(|| (0, header.begun_at.clone(), 0));
        file.set_len(offset).map_err(failed)?;
        let (waiting, missing) = Default::default();
        let mut writer = Writer { file, path: path.to_owned(), id, begun_at, offset, waiting, missing };
        writer.file.seek(SeekFrom::Start(offset)).map_err(failed)?;
        if offset == 0 {
            writer.write(MAGIC)?;
            // The header block contains the id, so its digest is computed with id 0.
            writer.block(START, &serde_json::to_vec(header).expect("plain values become JSON"))?;
            writer.id = header.id.as_u128();
            for entries in inventory.chunks(BLOCK_BYTES / size_of::<Entry>()).map(<[Entry]>::as_flattened) {
                let frame = [&SKIPPABLE, &(entries.len() as u32).to_le_bytes(), entries].concat();
                writer.stored_block(DATA, &frame, 0)?;
            }
        }
        Ok(writer)
    }

    /// Opens a complete backup, and removes its erasures and its end, so that they can be rewritten.
    pub(crate) fn without_erasures(path: &Path) -> Result<Writer, BackupError> {
        let mut reader = Reader::open(path)?;
        reader.skip_to_erased_or_end().map_err(|why| reader.damaged(reader.offset, why))?;
        let Reader { id, offset, header, .. } = reader;
        let failed = |error| BackupError::file(path, error);
        let mut file = files::private().truncate(false).open(path).map_err(failed)?;
        file.set_len(offset).and_then(|()| file.seek(SeekFrom::Start(offset))).map_err(failed)?;
        let (waiting, missing) = Default::default();
        Ok(Writer { file, path: path.to_owned(), id, begun_at: header.begun_at, offset, waiting, missing })
    }

    /// Adds an encoded excerpt.
    pub(crate) fn add(&mut self, excerpt: &[u8]) -> Result<(), BackupError> {
        let len = u32::try_from(excerpt.len()).map_err(|_| BackupError::other("an excerpt is too long"))?;
        self.waiting.extend_from_slice(&len.to_le_bytes());
        self.waiting.extend_from_slice(excerpt);
        if self.waiting.len() >= BLOCK_BYTES { self.flush() } else { Ok(()) }
    }

    /// Notes what could not be read.
    pub(crate) fn add_missing(&mut self, missing: Missing) -> Result<(), BackupError> {
        self.missing.extend(missing);
        if self.missing.len() >= MISSING_PER_BLOCK { self.flush() } else { Ok(()) }
    }

    pub(crate) fn begun_at(&self) -> &str {
        &self.begun_at
    }

    /// Adds what was erased, before the backup began or since.
    pub(crate) fn add_erased(&mut self, erasures: &[Erasure]) -> Result<(), BackupError> {
        self.flush()?;
        let mut blocks = erasures.chunks(ERASURES_PER_BLOCK);
        blocks.try_for_each(|erasures| self.block(ERASED, erased::lines(erasures).as_bytes()))
    }

    /// Ends the backup and syncs it to disk. Returns its size in bytes.
    pub(crate) fn finish(mut self, end: End) -> Result<u64, BackupError> {
        self.flush()?;
        self.block(END, &serde_json::to_vec(&end).expect("plain values become JSON"))?;
        self.file.sync_all().map_err(|error| self.failed(error))?;
        Ok(self.offset)
    }

    fn flush(&mut self) -> Result<(), BackupError> {
        if !self.missing.is_empty() {
            let missing = std::mem::take(&mut self.missing);
            self.block(MISSING, &serde_json::to_vec(&missing).expect("plain values become JSON"))?;
        }
        if self.waiting.is_empty() {
            return Ok(());
        }
        let raw = std::mem::take(&mut self.waiting);
        self.block(DATA, &raw)
    }

    fn block(&mut self, kind: u8, raw: &[u8]) -> Result<(), BackupError> {
        let payload = zstd::bulk::compress(raw, LEVEL).map_err(|error| self.failed(error))?;
        self.stored_block(kind, &payload, raw.len())
    }

    fn stored_block(&mut self, kind: u8, payload: &[u8], raw_len: usize) -> Result<(), BackupError> {
        let mut head = [0; HEAD_BYTES];
        head[0] = kind;
        let [stored, raw_len] = [payload.len(), raw_len].map(|len| u32::try_from(len).map(u32::to_le_bytes));
        let too_long = |_| BackupError::other("a block is too long");
        head[4..8].copy_from_slice(&stored.map_err(too_long)?);
        head[8..12].copy_from_slice(&raw_len.map_err(too_long)?);
        let digest = digest(self.id, self.offset, &head[..16], payload);
        head[16..].copy_from_slice(&digest.to_le_bytes());
        self.write(&head)?;
        self.write(payload)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.file.write_all(bytes).map_err(|error| self.failed(error))?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    fn failed(&self, error: io::Error) -> BackupError {
        BackupError::file(&self.path, error)
    }
}

fn digest(id: u128, offset: u64, head: &[u8], payload: &[u8]) -> u128 {
    let mut hasher = Xxh3::new();
    hasher.update(&id.to_le_bytes());
    hasher.update(&offset.to_le_bytes());
    hasher.update(head);
    hasher.update(payload);
    hasher.digest128()
}

/// Reads an interrupted backup. Returns its id, when it was begun, and the offset where writing continues.
/// `None` if it must begin again.
fn resume(path: &Path, ours: &Header, walk: &mut Walk) -> Result<Option<(u128, String, u64)>, BackupError> {
    let begun = Reader::open(path);
    let mut reader =
        begun.map_err(|why| BackupError::Other(format!("{why}; it is left as it is: move it away")))?;
    let is_incremental = ours.previous.is_some();
    let theirs = &reader.header.cluster_id;
    let ours = &ours.cluster_id;
    if theirs != ours {
        return Err(BackupError::Other(format!(
            "{}: begun of cluster {theirs}, not of {ours}",
            path.display()
        )));
    }
    // An interrupted incremental backup begins again. Its inventory lists conversations by digest and not by
    // ID, so the file does not show which conversations remain to be read.
    if reader.header.previous.is_some() || reader.header.inventory.is_some() && reader.inventory().is_err() {
        return Ok(None);
    }
    if is_incremental {
        return Err(BackupError::Other(format!(
            "{}: a full backup was begun there: resume it, or move it away",
            path.display()
        )));
    }
    let mut offset = reader.offset;
    let mut reading = Walk::default();
    // The last block may be incomplete, because the backup was interrupted while writing it. If a
    // conversation's keys are incomplete, they are read again from the first one. What was missing gets
    // another try, and all erasures are read again.
    while let Ok(Some(_)) = reader.next(&mut reading)
        && reading.missing().is_empty()
        && reading.sum().erasures == 0
    {
        if !reading.is_amid_keys() {
            offset = reader.offset;
            *walk = reading.clone();
        }
    }
    Ok(Some((reader.id, reader.header.begun_at, offset)))
}

/// Reads a backup from its header to its end block.
#[derive(Debug)]
pub(crate) struct Reader {
    file: BufReader<File>,
    path: PathBuf,
    header: Header,
    id: u128,
    /// Where the next block begins.
    offset: u64,
    size: u64,
}

impl Reader {
    /// Opens the file and reads the header.
    pub(crate) fn open(path: &Path) -> Result<Reader, BackupError> {
        let failed = |error| BackupError::file(path, error);
        let file = File::open(path).map_err(failed)?;
        let size = file.metadata().map_err(failed)?.len();
        let nothing = Header { id: uuid::Uuid::nil(), ..Header::new("") };
        let file = BufReader::new(file);
        let mut reader = Reader { file, path: path.to_owned(), header: nothing, id: 0, offset: 0, size };
        let mut magic = [0; MAGIC.len()];
        if reader.file.read_exact(&mut magic).is_err() || &magic != MAGIC {
            return Err(BackupError::Other(format!("{}: this is no backup", path.display())));
        }
        reader.offset = MAGIC.len() as u64;
        let (kind, raw) = reader.checked_block().map_err(|why| reader.damaged(MAGIC.len() as u64, why))?;
        let header: Option<Header> = serde_json::from_slice(&raw).ok();
        match header {
            Some(header) if kind == START && (1..=FORMAT_INCREMENTAL).contains(&header.format) => {
                reader.id = header.id.as_u128();
                reader.header = header;
                Ok(reader)
            }
            Some(header) if kind == START => Err(BackupError::Other(format!(
                "{}: written by {} in format {}, which this version does not know",
                path.display(),
                header.written_by,
                header.format
            ))),
            _ => Err(reader.damaged(MAGIC.len() as u64, Invalid::because("the header cannot be read"))),
        }
    }

    pub(crate) fn header(&self) -> &Header {
        &self.header
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn check_cluster(&self, cluster: &str) -> Result<(), BackupError> {
        match &self.header.cluster_id {
            other if other == cluster => Ok(()),
            other => Err(BackupError::Other(format!(
                "{}: a backup of cluster {other}, not of {cluster}",
                self.path.display()
            ))),
        }
    }

    /// Reads the inventory, which follows the header.
    pub(crate) fn inventory(&mut self) -> Result<Inventory, BackupError> {
        let Some(count) = self.header.inventory else {
            let why = match self.header.local {
                Some(_) => "it was taken with --local",
                None => "an older version wrote it or ran on a node of the cluster, or it was salvaged",
            };
            return Err(BackupError::Other(format!(
                "{}: no backup can follow it, because {why}",
                self.path.display()
            )));
        };
        let mut entries = Vec::new();
        while entries.len() < count {
            let begin = self.offset;
            let frame = self.head().and_then(|head| self.payload(&head));
            let frame = frame.map_err(|why| self.damaged(begin, why))?;
            let contents = frame.strip_prefix(&SKIPPABLE).and_then(|rest| rest.get(size_of::<u32>()..));
            let contents =
                contents.ok_or_else(|| self.damaged(begin, Invalid::because("the inventory is cut off")))?;
            entries.extend_from_slice(contents.as_chunks().0);
        }
        Ok(Inventory(entries))
    }

    /// Checks that the backup has ended and lacks nothing. Skips the data of a large one.
    pub(crate) fn check_complete(mut self) -> Result<(), BackupError> {
        loop {
            let begin = self.offset;
            let kind = self.pass_block().map_err(|why| self.damaged(begin, why))?;
            match kind {
                MISSING => {
                    return Err(BackupError::Other(format!("{}: it is incomplete", self.path.display())));
                }
                END if self.offset == self.size => return Ok(()),
                END => return Err(self.damaged(begin, Invalid::because(AFTER_THE_END))),
                _ => {}
            }
        }
    }

    fn pass_block(&mut self) -> Result<u8, Invalid> {
        let head = self.head()?;
        if head[0] == DATA && self.size > CHECKED_BYTES_MAX {
            self.skip_payload(&head)?;
        } else {
            self.payload(&head)?;
        }
        Ok(head[0])
    }

    /// Number of bytes read so far.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Reads the end block, and skips all others.
    pub(crate) fn end(mut self) -> Result<End, BackupError> {
        self.find_end().map_err(|why| self.damaged(self.offset, why))
    }

    fn find_end(&mut self) -> Result<End, Invalid> {
        while self.skip_to_erased_or_end()? != END {
            self.pass_block()?;
        }
        serde_json::from_slice(&self.checked_block()?.1).map_err(Invalid::because)
    }

    /// Returns the erasures of the next erased block. Skips other blocks, and stops before the end block.
    pub(crate) fn next_erased(&mut self) -> Result<Option<Vec<Erasure>>, BackupError> {
        self.find_erased().map_err(|why| self.damaged(self.offset, why))
    }

    fn find_erased(&mut self) -> Result<Option<Vec<Erasure>>, Invalid> {
        match self.skip_to_erased_or_end()? {
            END => Ok(None),
            _ => erasures(&self.checked_block()?.1).map(Some),
        }
    }

    /// Stops before the next erased block or the end block, and returns its kind.
    fn skip_to_erased_or_end(&mut self) -> Result<u8, Invalid> {
        loop {
            let head = self.head()?;
            if [END, ERASED].contains(&head[0]) {
                self.file.seek_relative(-(HEAD_BYTES as i64)).map_err(Invalid::because)?;
                return Ok(head[0]);
            }
            self.skip_payload(&head)?;
        }
    }

    /// Reads the next block, checks it with `walk` and returns its excerpts; `None` at the end of a complete
    /// backup.
    ///
    /// # Errors
    /// The text names the file and the offset of the block that is damaged, missing or out of order.
    ///
    /// On an error and at the end, `offset` stays at the beginning of that block.
    pub(crate) fn next(&mut self, walk: &mut Walk) -> Result<Option<Vec<Excerpt>>, BackupError> {
        let begin = self.offset;
        let read = self.contents(walk);
        if !matches!(read, Ok(Some(_))) {
            self.offset = begin;
        }
        read.map_err(|why| self.damaged(begin, why))
    }

    fn contents(&mut self, walk: &mut Walk) -> Result<Option<Vec<Excerpt>>, Invalid> {
        match self.checked_block()? {
            (DATA, raw) => {
                let excerpts = excerpts(&raw)?;
                excerpts.iter().try_for_each(|excerpt| walk.take(excerpt))?;
                Ok(Some(excerpts))
            }
            (ERASED, raw) => {
                walk.take_erased(&erasures(&raw)?)?;
                Ok(Some(Vec::new()))
            }
            (MISSING, raw) => {
                walk.take_missing(serde_json::from_slice(&raw).map_err(Invalid::because)?);
                Ok(Some(Vec::new()))
            }
            (END, raw) => {
                // Before there were missing blocks, only the header named lost groups.
                if let Some(gaps) = self.header.local.as_ref().filter(|_| walk.missing().is_empty()) {
                    walk.take_missing(gaps.missing());
                }
                let end: End = serde_json::from_slice(&raw).map_err(Invalid::because)?;
                walk.check_end(end.sum)?;
                if self.offset != self.size {
                    return Err(Invalid::because(AFTER_THE_END));
                }
                Ok(None)
            }
            (kind, _) => Err(Invalid(format!("a block of unknown kind {kind}"))),
        }
    }

    fn checked_block(&mut self) -> Result<(u8, Vec<u8>), Invalid> {
        let head = self.head()?;
        let raw = zstd::bulk::decompress(&self.payload(&head)?, length(&head, RAW) as usize);
        Ok((head[0], raw.map_err(Invalid::because)?))
    }

    /// Reads the head of the next block. `offset` moves on only with its payload.
    fn head(&mut self) -> Result<[u8; HEAD_BYTES], Invalid> {
        let left = self.size.saturating_sub(self.offset);
        if left == 0 {
            return Err(Invalid::because("the file ends without the end of the backup"));
        }
        let mut head = [0; HEAD_BYTES];
        self.file.read_exact(&mut head).map_err(|_| Invalid::because(CUT_OFF))?;
        // The digest has not been checked yet, so the length is trusted only up to the end of the file.
        if HEAD_BYTES as u64 + u64::from(length(&head, STORED)) > left {
            return Err(Invalid(format!("{CUT_OFF}, or the block is damaged")));
        }
        Ok(head)
    }

    /// Reads the stored bytes of a block, and checks its digest.
    fn payload(&mut self, head: &[u8; HEAD_BYTES]) -> Result<Vec<u8>, Invalid> {
        let mut payload = vec![0; length(head, STORED) as usize];
        self.file.read_exact(&mut payload).map_err(|_| Invalid::because(CUT_OFF))?;
        if digest(self.id, self.offset, &head[..16], &payload).to_le_bytes() != head[16..] {
            return Err(Invalid::because("the block is damaged"));
        }
        self.offset += (HEAD_BYTES + payload.len()) as u64;
        Ok(payload)
    }

    fn skip_payload(&mut self, head: &[u8; HEAD_BYTES]) -> Result<(), Invalid> {
        let stored = length(head, STORED);
        self.offset += HEAD_BYTES as u64 + u64::from(stored);
        self.file.seek_relative(stored.into()).map_err(Invalid::because)
    }

    fn damaged(&self, offset: u64, why: Invalid) -> BackupError {
        BackupError::DamagedBackup { path: self.path.clone(), offset, why }
    }
}

fn length(head: &[u8; HEAD_BYTES], at: usize) -> u32 {
    u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]])
}

fn erasures(raw: &[u8]) -> Result<Vec<Erasure>, Invalid> {
    erased::parse(std::str::from_utf8(raw).map_err(Invalid::because)?)
}

fn excerpts(mut raw: &[u8]) -> Result<Vec<Excerpt>, Invalid> {
    let cut_off = || Invalid::because("an excerpt is cut off");
    let mut excerpts = Vec::new();
    while let Some((len, rest)) = raw.split_first_chunk() {
        let len = u32::from_le_bytes(*len) as usize;
        let (excerpt, rest) = rest.split_at_checked(len).ok_or_else(cut_off)?;
        excerpts.push(Excerpt::decode(excerpt).map_err(Invalid)?);
        raw = rest;
    }
    if raw.is_empty() { Ok(excerpts) } else { Err(cut_off()) }
}

#[cfg(test)]
mod tests;
