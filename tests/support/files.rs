//! The files of servers, also of those that run and remove some of them meanwhile.

use memchr::memmem;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// All files below a directory, in order.
pub fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut found: Vec<PathBuf> =
        entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    found.sort();
    found
}

/// The bytes of a file, followed by what each zstd frame in it holds, also of a frame that is cut off. This
/// knows nothing of the file's format, so it also finds what a server believes to be gone.
pub fn unpacked(mut bytes: Vec<u8>) -> Vec<u8> {
    const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
    let mut text = Vec::new();
    for at in memmem::find_iter(&bytes, &ZSTD_MAGIC) {
        let frame = zstd::Decoder::with_buffer(&bytes[at..]).expect("there is memory");
        let _ = frame.single_frame().read_to_end(&mut text);
    }
    bytes.extend(text);
    bytes
}

/// The [`unpacked`] contents of all files below a directory.
pub fn contents(dir: &Path) -> Vec<Vec<u8>> {
    files(dir).iter().filter_map(|file| fs::read(file).ok()).map(unpacked).collect()
}

/// Returns the words that are in a file below a directory, also compressed.
pub fn words_in<'a>(dir: &Path, words: &'a [impl AsRef<str>]) -> Vec<&'a str> {
    let contents = contents(dir);
    let is_there = |word: &str| contents.iter().any(|bytes| memmem::find(bytes, word.as_bytes()).is_some());
    words.iter().map(|word| word.as_ref()).filter(|word| is_there(word)).collect()
}

/// Whether any file below a directory has these bytes, also compressed. If a running node removes a file
/// meanwhile, this looks again.
pub fn is_in_a_file(dir: &Path, word: &str) -> bool {
    loop {
        assert!(dir.is_dir(), "{} is no directory", dir.display());
        match search(dir, word) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            found => return found.expect("files that can be read"),
        }
    }
}

fn search(dir: &Path, word: &str) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let is_found = if path.is_dir() {
            search(&path, word)?
        } else {
            memmem::find(&unpacked(fs::read(&path)?), word.as_bytes()).is_some()
        };
        if is_found {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Copies a directory, in which nothing may change meanwhile.
pub fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a test writes to its own directory");
    for entry in fs::read_dir(from).expect("the data is there") {
        let entry = entry.expect("nobody takes it away");
        let to = to.join(entry.file_name());
        match entry.file_type().expect("the system knows").is_dir() {
            true => copy_dir(&entry.path(), &to),
            false => drop(fs::copy(entry.path(), to).expect("there is room")),
        }
    }
}

/// Unpacks a `.tar.zst` into a directory.
pub fn unpack(archive: &Path, dir: &Path) {
    let mut tar = Command::new("tar");
    let mut tar = tar.args(["-x", "-C"]).arg(dir).stdin(Stdio::piped()).spawn().expect("tar is installed");
    let archive = fs::File::open(archive).expect("the archive is there");
    zstd::stream::copy_decode(archive, tar.stdin.take().expect("it is piped")).expect("the archive is whole");
    assert!(tar.wait().expect("it was started").success());
}
