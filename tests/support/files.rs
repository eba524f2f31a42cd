//! The files of servers, also of those that run and remove some of them meanwhile.

use memchr::memmem;
use std::fs;
use std::path::{Path, PathBuf};

/// All files below a directory, in order.
pub fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut found: Vec<PathBuf> =
        entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    found.sort();
    found
}

/// Those of the words that are in a file below a directory.
pub fn words_in<'a>(dir: &Path, words: &'a [impl AsRef<str>]) -> Vec<&'a str> {
    let contents: Vec<Vec<u8>> = files(dir).iter().filter_map(|file| fs::read(file).ok()).collect();
    let is_there = |word: &str| contents.iter().any(|bytes| memmem::find(bytes, word.as_bytes()).is_some());
    words.iter().map(|word| word.as_ref()).filter(|word| is_there(word)).collect()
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
