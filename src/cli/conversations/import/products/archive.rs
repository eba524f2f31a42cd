//! The files of an export: those of a zip or a folder, or a single one. Nothing is unpacked to disk.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use zip::ZipArchive;

use super::{LeftOut, NAMES, is_export};
use crate::cli::input::{BEGINNING_BYTES, Input, Source};
use crate::cli::show::on_one_line;

/// Maximum number of files of a zip or a folder.
const FILES_MAX: usize = 200_000;
/// The maximum ratio of a zip's unpacked size to its packed size. Real exports have a ratio of about ten.
const RATIO_MAX: u64 = 200;
/// Up to this unpacked size, any ratio is accepted.
const SMALL_BYTES: u64 = 16 << 20;

pub(crate) struct Archive {
    name: String,
    pub(super) store: Store,
    files: Vec<File>,
    /// The position of each file, by its name without folders.
    by_name: BTreeMap<String, usize>,
    /// The positions of the files that the import uses, as chats or attachments.
    used: BTreeSet<usize>,
}

#[derive(Clone)]
pub(super) struct File {
    pub(super) name: String,
    pub(super) size: u64,
    /// Its position in the zip.
    index: usize,
}

/// The source of an export's files. Clones read independently, so attachments can be read in the middle of
/// the file with the chats.
#[derive(Clone)]
pub(super) enum Store {
    Single(SharedReader),
    Zip(ZipArchive<SharedReader>),
    Folder(PathBuf),
}

impl Store {
    pub(super) fn open(&mut self, file: &File) -> io::Result<Box<dyn Read + '_>> {
        Ok(match self {
            Store::Single(reader) => Box::new(reader.clone()),
            // The limits were checked against the declared sizes. One more byte lets the checksum be read.
            Store::Zip(zip) => Box::new(zip.by_index(file.index)?.take(file.size.saturating_add(1))),
            Store::Folder(root) => Box::new(fs::File::open(root.join(&file.name))?),
        })
    }
}

impl Archive {
    pub(crate) fn single(name: String, input: Input) -> Archive {
        let file = File { name: name.clone(), size: input.bytes(), index: 0 };
        Archive::of(name, Store::Single(SharedReader::of(input)), vec![file])
    }

    pub(crate) fn zip(name: String, input: Input) -> Result<Archive, String> {
        let packed = input.bytes();
        let damaged = |error| format!("{name}: the zip is damaged or incomplete: {error}");
        let zip = ZipArchive::new(SharedReader::of(input)).map_err(damaged)?;
        if zip.len() > FILES_MAX {
            return Err(too_many_files(&name));
        }
        let mut files = Vec::new();
        for index in 0..zip.len() {
            let entry = zip.by_index_data(index).map_err(damaged)?;
            if entry.encrypted() {
                return Err(format!("{name}: the zip has a password: unpack it, and import the folder"));
            }
            if entry.is_file() {
                let name = String::from_utf8_lossy(entry.name_raw()).replace('\\', "/");
                files.push(File { name, size: entry.size(), index });
            }
        }
        let unpacked = files.iter().fold(0, |sum: u64, file| sum.saturating_add(file.size));
        if unpacked > SMALL_BYTES.max(packed.saturating_mul(RATIO_MAX)) {
            return Err(format!(
                "{name}: the zip unpacks to more than {RATIO_MAX} times its size. If you trust it, unpack it, and \
                 import the folder"
            ));
        }
        Ok(Archive::of(name, Store::Zip(zip), files))
    }

    /// Lists the files of a folder. Symbolic links are not followed, because one from an unpacked zip could
    /// bring any file of this machine into a chat.
    pub(crate) fn folder(root: &Path) -> Result<Archive, String> {
        let name = root.display().to_string();
        let mut files = Vec::new();
        let mut folders = vec![PathBuf::new()];
        while let Some(folder) = folders.pop() {
            let unreadable = |error: io::Error| format!("{}: {error}", root.join(&folder).display());
            for entry in fs::read_dir(root.join(&folder)).map_err(unreadable)? {
                let entry = entry.map_err(unreadable)?;
                let path = folder.join(entry.file_name());
                let metadata = entry.metadata().map_err(unreadable)?;
                if metadata.is_dir() {
                    folders.push(path);
                } else if metadata.is_file() {
                    files.push(File { name: path.display().to_string(), size: metadata.len(), index: 0 });
                }
                if files.len() + folders.len() > FILES_MAX {
                    return Err(too_many_files(&name));
                }
            }
        }
        Ok(Archive::of(name, Store::Folder(root.to_owned()), files))
    }

    fn of(name: String, store: Store, mut files: Vec<File>) -> Archive {
        // macOS adds hidden files when it packs a folder.
        files.retain(|file| matches!(store, Store::Single(_)) || !file.base_name().starts_with('.'));
        files.sort_by(|one, other| one.name.cmp(&other.name));
        let by_name = files.iter().enumerate().map(|(at, file)| (file.base_name().to_owned(), at)).collect();
        Archive { name, store, files, by_name, used: BTreeSet::new() }
    }

    /// Returns the files that contain chats. Fails if there are none.
    pub(super) fn files_with_chats(&mut self) -> Result<Vec<File>, String> {
        for (at, file) in self.files.iter().enumerate() {
            let name = file.base_name().to_ascii_lowercase();
            // What a user has uploaded to ChatGPT is an attachment, even if it is an export.
            let is_upload = name.starts_with("file-") || name.starts_with("file_");
            let is_json = [".json", ".jsonl", ".ndjson"].iter().any(|end| name.ends_with(end));
            let mut beginning = Vec::new();
            if is_json && !is_upload {
                let read =
                    self.store.open(file).and_then(|it| it.take(BEGINNING_BYTES).read_to_end(&mut beginning));
                read.map_err(|error| format!("{}: {}: {error}", self.name, on_one_line(&file.name)))?;
            }
            if matches!(self.store, Store::Single(_)) || is_export(&String::from_utf8_lossy(&beginning)) {
                self.used.insert(at);
            }
        }
        if self.used.is_empty() {
            return Err(format!(
                "{}: {}. Nothing was imported",
                self.name,
                on_one_line(&self.why_no_chats())
            ));
        }
        Ok(self.used.iter().map(|at| self.files[*at].clone()).collect())
    }

    fn why_no_chats(&self) -> String {
        if let Some(zip) = self.files.iter().find(|file| file.name.ends_with(".zip")) {
            return format!("it holds other zips, such as {}: import those", zip.name);
        }
        let names = Vec::from_iter(self.files.iter().take(5).map(|file| file.name.as_str()));
        match self.files.len() {
            0 => "it is empty".to_owned(),
            1 => format!("its only file ({}) has no chats in the forms of {NAMES}", names.join(", ")),
            count => {
                format!("none of its {count} files ({}) has chats in the forms of {NAMES}", names.join(", "))
            }
        }
    }

    /// Finds the file whose name is or begins with an ID, and notes that it is used.
    pub(super) fn find(&mut self, id: &str) -> Option<File> {
        let mut named =
            self.by_name.range(id.to_owned()..).map_while(|(name, at)| Some((name.strip_prefix(id)?, *at)));
        let (_, at) = named.find(|(rest, _)| !rest.starts_with(char::is_alphanumeric))?;
        self.used.insert(at);
        Some(self.files[at].clone())
    }

    pub(super) fn read(&mut self, file: &File) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.store.open(file)?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    pub(super) fn count_unused(&self, left_out: &mut LeftOut) {
        (self.used.len()..self.files.len())
            .for_each(|_| left_out.add("files that are neither chats nor attachments"));
    }
}

impl File {
    fn base_name(&self) -> &str {
        self.name.rsplit('/').next().unwrap_or_default()
    }
}

fn too_many_files(name: &str) -> String {
    format!("{name}: it has more than {FILES_MAX} files: import the files with the chats one by one")
}

/// A reader with its own position in a source that other readers share.
#[derive(Clone)]
pub(super) struct SharedReader {
    source: Rc<RefCell<Box<dyn Source>>>,
    at: u64,
}

impl SharedReader {
    fn of(input: Input) -> SharedReader {
        let (source, at) = input.into_source();
        SharedReader { source: Rc::new(RefCell::new(source)), at }
    }
}

impl Read for SharedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut source = self.source.borrow_mut();
        source.seek(SeekFrom::Start(self.at))?;
        let read = source.read(buffer)?;
        self.at += read as u64;
        Ok(read)
    }
}

impl Seek for SharedReader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let mut source = self.source.borrow_mut();
        source.seek(SeekFrom::Start(self.at))?;
        self.at = source.seek(to)?;
        Ok(self.at)
    }
}
