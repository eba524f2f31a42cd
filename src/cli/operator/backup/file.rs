//! The file format of a backup.
//!
//! ```text
//! "fastpaca backup\n"
//! start block     the header, as JSON
//! data block*     length-prefixed excerpts, compressed
//! missing block*  what could not be read, as JSON; among the other blocks, before the data that lacks it
//! erased block*   what was erased since the backup began, as lines of JSON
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
//! never take it for a complete one.

use std::fs::{File, TryLockError};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::erased::{self, Applied, Erased, Erasure};
use super::local::Gaps;
use super::walk::{Sum, Walk};
use crate::cli::missing::Missing;
use crate::files;
use crate::shards::Excerpt;
use crate::version;

const MAGIC: &[u8; 16] = b"fastpaca backup\n";
const FORMAT: u32 = 2;
const HEAD_BYTES: usize = 32;
/// A block is written when it holds this many uncompressed bytes.
const BLOCK_BYTES: usize = 4 << 20;
/// A block of these is of about the same size.
const ERASURES_PER_BLOCK: usize = 32_768;
const MISSING_PER_BLOCK: usize = 4_096;
/// The default level of zstd.
const LEVEL: i32 = 3;

const START: u8 = 1;
const DATA: u8 = 2;
const END: u8 = 3;
const ERASED: u8 = 4;
const MISSING: u8 = 5;

/// The header: describes the backup at the beginning of its file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) format: u32,
    pub(super) id: uuid::Uuid,
    pub(super) cluster_id: String,
    pub(super) begun_at: String,
    pub(super) written_by: String,
    /// What a backup made with `--local` may lack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) local: Option<Gaps>,
}

impl Header {
    pub(super) fn new(cluster_id: &str) -> Header {
        Header {
            format: FORMAT,
            id: uuid::Uuid::new_v4(),
            cluster_id: cluster_id.to_owned(),
            begun_at: jiff::Timestamp::now().strftime("%FT%TZ").to_string(),
            written_by: format!("fastpaca {}", version::text()),
            local: None,
        }
    }
}

/// The end block.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct End {
    #[serde(flatten)]
    pub(super) sum: Sum,
    /// The backup has nothing from later entries. Lacks the groups that were not read through a leader, and
    /// all groups in backups of older versions.
    #[serde(default)]
    pub(super) applied: Applied,
}

/// Writes a backup.
pub(super) struct Writer {
    file: File,
    path: PathBuf,
    id: u128,
    /// When the backup was begun, before any interruption.
    begun_at: String,
    offset: u64,
    /// Uncompressed contents of the next block.
    waiting: Vec<u8>,
    /// What is missing from these contents.
    missing: Missing,
}

impl Writer {
    /// Begins a backup, or resumes the one in the file. When it resumes, `walk` continues after the last
    /// complete block.
    pub(super) fn open(path: &Path, header: &Header, walk: &mut Walk) -> Result<Writer, String> {
        let failed = |error: io::Error| format!("{}: {error}", path.display());
        let file = files::private().read(true).truncate(false).open(path);
        let file = file.map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(format!("{}: another backup is writing it", path.display()));
            }
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        let (id, begun_at, offset) = match file.metadata().map_err(failed)?.len() {
            0 => (0, header.begun_at.clone(), 0),
            _ => resume(path, header, walk)?,
        };
        file.set_len(offset).map_err(failed)?;
        let (waiting, missing) = Default::default();
        let mut writer = Writer { file, path: path.to_owned(), id, begun_at, offset, waiting, missing };
        writer.file.seek(SeekFrom::Start(offset)).map_err(failed)?;
        if offset == 0 {
            writer.write(MAGIC)?;
            // The header block contains the id, so its digest is computed with id 0.
            writer.block(START, &serde_json::to_vec(header).expect("plain values become JSON"))?;
            writer.id = header.id.as_u128();
        }
        Ok(writer)
    }

    /// Adds an encoded excerpt.
    pub(super) fn add(&mut self, excerpt: &[u8]) -> Result<(), String> {
        let len = u32::try_from(excerpt.len()).map_err(|_| "an excerpt is too long".to_owned())?;
        self.waiting.extend_from_slice(&len.to_le_bytes());
        self.waiting.extend_from_slice(excerpt);
        if self.waiting.len() >= BLOCK_BYTES { self.flush() } else { Ok(()) }
    }

    /// Notes what could not be read.
    pub(super) fn add_missing(&mut self, missing: Missing) -> Result<(), String> {
        self.missing.extend(missing);
        if self.missing.len() >= MISSING_PER_BLOCK { self.flush() } else { Ok(()) }
    }

    pub(super) fn begun_at(&self) -> &str {
        &self.begun_at
    }

    /// Adds what was erased meanwhile.
    pub(super) fn add_erased(&mut self, erasures: &[Erasure]) -> Result<(), String> {
        self.flush()?;
        let mut blocks = erasures.chunks(ERASURES_PER_BLOCK);
        blocks.try_for_each(|erasures| self.block(ERASED, erased::lines(erasures).as_bytes()))
    }

    /// Ends the backup and syncs it to disk. Returns its size in bytes.
    pub(super) fn finish(mut self, end: End) -> Result<u64, String> {
        self.flush()?;
        self.block(END, &serde_json::to_vec(&end).expect("plain values become JSON"))?;
        self.file.sync_all().map_err(|error| self.failed(&error))?;
        Ok(self.offset)
    }

    fn flush(&mut self) -> Result<(), String> {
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

    fn block(&mut self, kind: u8, raw: &[u8]) -> Result<(), String> {
        let payload = zstd::bulk::compress(raw, LEVEL).map_err(|error| self.failed(&error))?;
        let mut head = [0; HEAD_BYTES];
        head[0] = kind;
        let [stored, raw_len] =
            [payload.len(), raw.len()].map(|len| u32::try_from(len).map(u32::to_le_bytes));
        let too_long = |_| "a block is too long".to_owned();
        head[4..8].copy_from_slice(&stored.map_err(too_long)?);
        head[8..12].copy_from_slice(&raw_len.map_err(too_long)?);
        let digest = digest(self.id, self.offset, &head[..16], &payload);
        head[16..].copy_from_slice(&digest.to_le_bytes());
        self.write(&head)?;
        self.write(&payload)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.file.write_all(bytes).map_err(|error| self.failed(&error))?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    fn failed(&self, error: &io::Error) -> String {
        format!("{}: {error}", self.path.display())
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
fn resume(path: &Path, ours: &Header, walk: &mut Walk) -> Result<(u128, String, u64), String> {
    let begun = Reader::open(path);
    let mut reader = begun.map_err(|why| format!("{why}; it is left as it is: move it away"))?;
    let (theirs, ours) = (&reader.header.cluster_id, &ours.cluster_id);
    if theirs != ours {
        return Err(format!("{}: begun of cluster {theirs}, not of {ours}", path.display()));
    }
    let (mut offset, mut reading) = (reader.offset, Walk::default());
    // The last block may be incomplete, because the backup was interrupted while writing it. If a
    // conversation's keys are incomplete, they are read again from the first one. What was missing gets
    // another try.
    while let Ok(Some(_)) = reader.next(&mut reading)
        && reading.missing().is_empty()
    {
        if !reading.is_amid_keys() {
            (offset, *walk) = (reader.offset, reading.clone());
        }
    }
    Ok((reader.id, reader.header.begun_at, offset))
}

/// Reads a backup from its header to its end block.
#[derive(Debug)]
pub(super) struct Reader {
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
    pub(super) fn open(path: &Path) -> Result<Reader, String> {
        let failed = |error: io::Error| format!("{}: {error}", path.display());
        let file = File::open(path).map_err(failed)?;
        let size = file.metadata().map_err(failed)?.len();
        let nothing = Header { id: uuid::Uuid::nil(), ..Header::new("") };
        let file = BufReader::new(file);
        let mut reader = Reader { file, path: path.to_owned(), header: nothing, id: 0, offset: 0, size };
        let mut magic = [0; MAGIC.len()];
        if reader.file.read_exact(&mut magic).is_err() || &magic != MAGIC {
            return Err(format!("{}: this is no backup", path.display()));
        }
        reader.offset = MAGIC.len() as u64;
        let (kind, raw) = reader.block()?;
        let header: Option<Header> = serde_json::from_slice(&raw).ok();
        match header {
            Some(header) if kind == START && (1..=FORMAT).contains(&header.format) => {
                (reader.id, reader.header) = (header.id.as_u128(), header);
                Ok(reader)
            }
            Some(header) if kind == START => Err(format!(
                "{}: written by {} in format {}, which this version does not know",
                path.display(),
                header.written_by,
                header.format
            )),
            _ => Err(reader.damaged("the header cannot be read")),
        }
    }

    pub(super) fn header(&self) -> &Header {
        &self.header
    }

    /// Number of bytes read so far.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Reads what was erased while the backup was taken, and nothing else. Damage ends this early, and is
    /// reported when the rest is read.
    pub(super) fn erased(mut self) -> Erased {
        let mut erased = Erased::default();
        while let Ok(Some(erasures)) = self.next_erased() {
            if erased.add(&erasures).is_err() {
                break;
            }
        }
        erased
    }

    /// Reads the end block, once [`Self::next_erased`] has returned `None`.
    pub(super) fn end(mut self) -> Result<End, String> {
        serde_json::from_slice(&self.checked_block()?.1).map_err(|error| error.to_string())
    }

    /// Skips other blocks, and stops before the end block.
    pub(super) fn next_erased(&mut self) -> Result<Option<Vec<Erasure>>, String> {
        let failed = |error: io::Error| error.to_string();
        loop {
            let mut head = [0; HEAD_BYTES];
            self.file.read_exact(&mut head).map_err(failed)?;
            let stored = u32::from_le_bytes([head[4], head[5], head[6], head[7]]);
            match head[0] {
                END => return self.file.seek_relative(-(HEAD_BYTES as i64)).map(|()| None).map_err(failed),
                ERASED => {
                    self.file.seek_relative(-(HEAD_BYTES as i64)).map_err(failed)?;
                    return erasures(&self.checked_block()?.1).map(Some);
                }
                _ => self.file.seek_relative(stored.into()).map_err(failed)?,
            }
            self.offset += HEAD_BYTES as u64 + u64::from(stored);
        }
    }

    /// Reads the next block, checks it with `walk` and returns its excerpts; `None` at the end of a complete
    /// backup.
    ///
    /// # Errors
    /// The text names the file and the offset of the block that is damaged, missing or out of order.
    ///
    /// On an error and at the end, `offset` stays at the beginning of that block.
    pub(super) fn next(&mut self, walk: &mut Walk) -> Result<Option<Vec<Excerpt>>, String> {
        let begin = self.offset;
        let read = self.contents(walk);
        if !matches!(read, Ok(Some(_))) {
            self.offset = begin;
        }
        read.map_err(|why| format!("{}: at offset {begin}: {why}", self.path.display()))
    }

    fn contents(&mut self, walk: &mut Walk) -> Result<Option<Vec<Excerpt>>, String> {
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
                walk.take_missing(serde_json::from_slice(&raw).map_err(|error| error.to_string())?);
                Ok(Some(Vec::new()))
            }
            (END, raw) => {
                // Before there were missing blocks, only the header named lost groups.
                if let Some(gaps) = self.header.local.as_ref().filter(|_| walk.missing().is_empty()) {
                    walk.take_missing(gaps.missing());
                }
                let end: End = serde_json::from_slice(&raw).map_err(|error| error.to_string())?;
                walk.check_end(end.sum)?;
                if self.offset != self.size {
                    return Err("something follows the end of the backup".to_owned());
                }
                Ok(None)
            }
            (kind, _) => Err(format!("a block of unknown kind {kind}")),
        }
    }

    fn block(&mut self) -> Result<(u8, Vec<u8>), String> {
        let begin = self.offset;
        self.checked_block().map_err(|why| format!("{}: at offset {begin}: {why}", self.path.display()))
    }

    fn checked_block(&mut self) -> Result<(u8, Vec<u8>), String> {
        let begin = self.offset;
        let left = self.size.saturating_sub(begin);
        if left == 0 {
            return Err("the file ends without the end of the backup".to_owned());
        }
        let cut_off = |_| "the file ends in the middle of a block".to_owned();
        let mut head = [0; HEAD_BYTES];
        self.file.read_exact(&mut head).map_err(cut_off)?;
        let number = |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        let (stored, raw) = (number(4) as usize, number(8) as usize);
        // The digest has not been checked yet, so the length is trusted only up to the end of the file.
        if stored as u64 > left - HEAD_BYTES as u64 {
            return Err("the file ends in the middle of a block, or the block is damaged".to_owned());
        }
        let mut payload = vec![0; stored];
        self.file.read_exact(&mut payload).map_err(cut_off)?;
        if digest(self.id, begin, &head[..16], &payload).to_le_bytes() != head[16..] {
            return Err("the block is damaged".to_owned());
        }
        let raw = zstd::bulk::decompress(&payload, raw).map_err(|error| error.to_string())?;
        self.offset = begin + (HEAD_BYTES + stored) as u64;
        Ok((head[0], raw))
    }

    fn damaged(&self, why: &str) -> String {
        format!("{}: at offset {}: {why}", self.path.display(), MAGIC.len())
    }
}

fn erasures(raw: &[u8]) -> Result<Vec<Erasure>, String> {
    erased::parse(std::str::from_utf8(raw).map_err(|error| error.to_string())?)
}

fn excerpts(mut raw: &[u8]) -> Result<Vec<Excerpt>, String> {
    let mut excerpts = Vec::new();
    while let Some((len, rest)) = raw.split_first_chunk() {
        let len = u32::from_le_bytes(*len) as usize;
        let (excerpt, rest) = rest.split_at_checked(len).ok_or("an excerpt is cut off")?;
        excerpts.push(Excerpt::decode(excerpt)?);
        raw = rest;
    }
    if raw.is_empty() { Ok(excerpts) } else { Err("an excerpt is cut off".to_owned()) }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use super::*;
    use crate::conversation::{
        Action, ChangeKind, Command, ConversationId, IdempotencyRecord, Restore, RestoredKeys,
        RestoredVersion,
    };
    use crate::shards::{Cursor, RestoringCommand};

    /// An excerpt of a conversation without events: its creation if `after` is `None`, then these keys.
    fn excerpt(id: &str, after: Option<u64>, keys: &[u8], next: Option<Cursor>) -> Excerpt {
        let (body, at_ms) = ([1; 16], 5);
        let record = IdempotencyRecord {
            first_seq: 1,
            count: 1,
            version: 1,
            body,
            at_ms,
            created: false,
            rewound: None,
        };
        let restored = keys.iter().map(|key| ([*key; 16], record)).collect();
        let versions = if after.is_none() {
            vec![RestoredVersion::Change(ChangeKind::Created(Arc::default()))]
        } else {
            vec![]
        };
        let restored = RestoredKeys { after: 0, keys: restored };
        let restore = Restore { after, versions, keys: Some(restored), ..Restore::default() };
        let id = ConversationId::parse(id).unwrap();
        let command = Command::new(id.clone(), 5, Action::Restore(restore)).encode();
        let (digest, keys, first_version) = ((0, 0), keys.len() as u64, 0);
        let command =
            RestoringCommand { after, upto: 0, digest, keys, command, first_version, links: Vec::new() };
        Excerpt { id: id.as_str().to_owned(), commands: vec![command], next }
    }

    fn keep(excerpt: &Excerpt, walk: &mut Walk, writer: &mut Writer) {
        walk.take(excerpt).unwrap();
        writer.add(&excerpt.encode()).unwrap();
        writer.flush().unwrap();
    }

    #[test]
    fn a_backup_interrupted_within_keys_resumes_before_them() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("b.partial");
        let mut walk = Walk::default();
        let header = Header::new("cluster");
        let mut writer = Writer::open(&path, &header, &mut walk).unwrap();
        let amid = Cursor { version: 1, key: 2, keys: 2, ..Cursor::default() };
        keep(&excerpt("a", None, &[1, 2], None), &mut walk, &mut writer);
        let whole = fs::metadata(&path).unwrap().len();
        keep(&excerpt("b", None, &[1, 2], Some(amid)), &mut walk, &mut writer);
        drop(writer);

        let mut walk = Walk::default();
        let mut writer = Writer::open(&path, &header, &mut walk).unwrap();
        assert_eq!((walk.position(), walk.sum().keys), ((Some("a"), None), 2));
        assert_eq!(fs::metadata(&path).unwrap().len(), whole);
        keep(&excerpt("b", None, &[2, 3], Some(amid)), &mut walk, &mut writer);
        let again = walk.take(&excerpt("b", Some(0), &[4, 2], None)).unwrap_err();
        assert!(again.contains("forgotten and used again"), "{again}");
    }

    #[test]
    fn an_interrupted_backup_resumes_before_what_was_missing() {
        let dir = tempfile::tempdir().unwrap();
        let (path, header, mut walk) =
            (dir.path().join("b.partial"), Header::new("cluster"), Walk::default());
        let mut writer = Writer::open(&path, &header, &mut walk).unwrap();
        keep(&excerpt("a", None, &[], None), &mut walk, &mut writer);
        let conversations = [("b".to_owned(), "damaged".to_owned())].into();
        writer.add_missing(Missing { conversations, ..Missing::default() }).unwrap();
        keep(&excerpt("c", None, &[], None), &mut walk, &mut writer);
        drop(writer);

        let mut walk = Walk::default();
        Writer::open(&path, &header, &mut walk).unwrap();
        assert_eq!((walk.position(), walk.missing().len()), ((Some("a"), None), 0));
    }

    /// A backup that ends with these erasures. Conversation `a` breaks off after its creation.
    fn broken_off(path: &Path, erasures: &str) -> Result<Sum, String> {
        let mut walk = Walk::default();
        let mut writer = Writer::open(path, &Header::new("cluster"), &mut walk).unwrap();
        let next = Some(Cursor { version: 1, ..Cursor::default() });
        keep(&excerpt("a", None, &[], next), &mut walk, &mut writer);
        keep(&Excerpt { id: "a".to_owned(), commands: Vec::new(), next: None }, &mut walk, &mut writer);
        keep(&excerpt("b", None, &[], None), &mut walk, &mut writer);
        let erasures = erased::parse(erasures).unwrap();
        walk.take_erased(&erasures).unwrap();
        writer.add_erased(&erasures).unwrap();
        writer.finish(End { sum: walk.sum(), ..End::default() }).unwrap();

        let (mut reader, mut walk) = (Reader::open(path).unwrap(), Walk::default());
        while reader.next(&mut walk)?.is_some() {}
        Ok(walk.sum())
    }

    #[test]
    fn only_an_erased_conversation_may_break_off() {
        let dir = tempfile::tempdir().unwrap();
        let [a, b] = ["a", "b"].map(|id| ConversationId::parse(id).unwrap());
        let digest = |id: &ConversationId| u128::from_be_bytes(id.digest());
        let erasure = |id| format!(r#"{{"digest":"{:032x}","below_version":2,"erased_at":""}}"#, digest(id));
        let path = dir.path().join("whole");
        let sum = Sum { conversations: 2, versions: 2, keys: 0, erasures: 1 };
        assert_eq!(broken_off(&path, &erasure(&a)), Ok(sum));
        let erased = Reader::open(&path).unwrap().erased();
        assert!(erased.has(&a, 0) && !erased.has(&a, 2) && !erased.has(&b, 0));
        let rejected = broken_off(&dir.path().join("other"), &erasure(&b)).unwrap_err();
        assert!(rejected.contains("a is not whole"), "{rejected}");
    }

    #[test]
    fn end_blocks_with_and_without_log_positions_are_read() {
        let older = r#"{"conversations":1,"versions":2,"keys":3,"erasures":4}"#;
        let mut end: End = serde_json::from_str(older).unwrap();
        assert_eq!((end.sum.keys, end.applied.len()), (3, 0));
        end.applied.insert(7, 9);
        let newer = serde_json::to_string(&end).unwrap();
        assert_eq!(newer, r#"{"conversations":1,"versions":2,"keys":3,"erasures":4,"applied":{"7":9}}"#);
        assert_eq!(serde_json::from_str::<Sum>(&newer).unwrap(), end.sum, "as older versions read it");
    }

    #[test]
    fn a_file_that_is_no_backup_is_not_changed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("b.partial");
        let header = Header::new("cluster");
        for theirs in ["mine", &"mine ".repeat(100), "fastpaca backup\n and more"] {
            fs::write(&path, theirs).unwrap();
            let rejected = Writer::open(&path, &header, &mut Walk::default()).err().unwrap();
            assert!(rejected.contains("it is left as it is"), "{rejected}");
            assert_eq!(fs::read(&path).unwrap(), theirs.as_bytes());
        }
        fs::write(&path, "").unwrap();
        Writer::open(&path, &header, &mut Walk::default()).map(drop).unwrap();
        assert_eq!(Reader::open(&path).unwrap().header(), &header);
    }
}
