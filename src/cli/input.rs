//! The input of a command: a file or standard input, as text in any common encoding.
//!
//! The lines can be read several times, so that all of them are checked before the first one is sent.
//! Standard input that is not a file is [spooled](super::spool) for this, and so is text in UTF-16.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::Path;

use super::spool::SpoolDir;
use crate::config::Config;
use crate::text::{self, Encoding, NotText};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Maximum number of bytes of a copied input that are kept in memory.
const MEMORY_BYTES_MAX: usize = 8 << 20;
/// Maximum number of bytes of a line or a text. No setting allows a message of more than 64 MiB.
const TEXT_BYTES_MAX: u64 = 65 << 20;
const TOO_LARGE: &str = "it is larger than 65 MiB, which no server accepts";
/// Number of bytes that are read to recognise the kind of a file.
pub(super) const BEGINNING_BYTES: u64 = 64 << 10;

/// Text that is read line by line.
pub(super) struct Input {
    source: BufReader<Box<dyn Source>>,
    /// The first line, after a byte-order mark.
    begin: InputPosition,
    /// The end of the file when it was opened. Lines that are appended later are not read.
    end: u64,
    /// The byte that ends a line.
    line_end: u8,
    at: InputPosition,
}

/// A position between two lines.
#[derive(Clone, Copy)]
pub(super) struct InputPosition {
    offset: u64,
    lines: u64,
}

pub(super) trait Source: Read + Seek {}

impl<T: Read + Seek> Source for T {}

/// A line that is not blank, without its end.
pub(super) struct Line {
    /// From 1, as editors count.
    pub(super) number: u64,
    pub(super) text: String,
}

impl Input {
    /// Opens this file, or standard input for `-` or `None`.
    pub(super) fn open(path: Option<&Path>, config: &Config) -> Result<Input, String> {
        let spool_dir = SpoolDir::choose(config);
        let source = opened(path).and_then(|file| repeatable(file, &spool_dir));
        source
            .and_then(|source| Input::of(source, &spool_dir))
            .map_err(|error| format!("{}: {error}", name(path)))
    }

    fn of(mut source: Box<dyn Source>, spool_dir: &SpoolDir) -> io::Result<Input> {
        let begin = source.stream_position()?;
        let mut first = Vec::new();
        source.by_ref().take(text::START_BYTES as u64).read_to_end(&mut first)?;
        source.seek(SeekFrom::Start(begin))?;
        let offset = match Encoding::of(&first) {
            Encoding::Utf8 { mark } => begin + mark as u64,
            Encoding::Utf16 { mark, variant } => {
                source.seek(SeekFrom::Start(begin + mark as u64))?;
                // Reading a file must not depend on a writable directory.
                let memory_bytes_max = if spool_dir.is_writable() { MEMORY_BYTES_MAX } else { usize::MAX };
                let mut in_utf8 = spool_dir.spool(memory_bytes_max);
                text::copy_utf16(source, variant, &mut in_utf8)?;
                source = Box::new(in_utf8);
                0
            }
        };
        let end = source.seek(SeekFrom::End(0))?;
        let begin = InputPosition { offset, lines: 0 };
        let mut source = BufReader::new(source);
        source.seek(SeekFrom::Start(offset))?;
        // Within a line of JSON, CR is whitespace. So it ends lines only if no LF comes before the last byte.
        let has_line_feeds = offset + (source.skip_until(b'\n')? as u64) < end;
        let line_end = if has_line_feeds { b'\n' } else { b'\r' };
        source.seek(SeekFrom::Start(offset))?;
        Ok(Input { source, begin, end, line_end, at: begin })
    }

    /// Returns the next line that is not blank.
    pub(super) fn next(&mut self) -> Result<Option<Line>, String> {
        loop {
            let number = self.at.lines + 1;
            let mut line = self.read_line().map_err(|error| format!("line {number}: {error}"))?;
            if line.is_empty() {
                return Ok(None);
            }
            self.at = InputPosition { offset: self.at.offset + line.len() as u64, lines: number };
            // Concatenated files may each begin with a byte-order mark.
            if line.starts_with(BYTE_ORDER_MARK) {
                line.drain(..BYTE_ORDER_MARK.len());
            }
            let text = String::from_utf8(line).map_err(|_| NotText::Utf8 { line: number }.to_string())?;
            if !text.trim().is_empty() {
                return Ok(Some(Line { number, text }));
            }
        }
    }

    /// Reads the next line with its end. Empty at the end of the input.
    fn read_line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        let mut rest = self.source.by_ref().take(self.end.saturating_sub(self.at.offset));
        let read = rest.by_ref().take(TEXT_BYTES_MAX).read_until(self.line_end, &mut line)?;
        if read as u64 == TEXT_BYTES_MAX && !line.ends_with(&[self.line_end]) {
            if !begins_exported_conversation(&line) {
                return Err(io::Error::other(TOO_LARGE));
            }
            rest.read_until(self.line_end, &mut line)?;
        }
        Ok(line)
    }

    /// Continues at `position`.
    pub(super) fn go_to(&mut self, position: InputPosition) -> Result<(), String> {
        // A relative seek keeps the buffer. Most seeks go back by one line.
        let offset = self.source.stream_position().map_err(|error| error.to_string())?;
        let distance = position.offset.cast_signed() - offset.cast_signed();
        self.source.seek_relative(distance).map_err(|error| error.to_string())?;
        self.at = position;
        Ok(())
    }

    /// Copies the lines from `begin` up to the current position into memory. They keep their numbers.
    pub(super) fn copy_from(&mut self, begin: InputPosition) -> Result<Input, String> {
        let (at, end) = (self.at, self.at.offset - begin.offset);
        let mut bytes = vec![0; end as usize];
        self.go_to(begin)?;
        self.source.read_exact(&mut bytes).map_err(|error| error.to_string())?;
        self.at = at;
        let source: Box<dyn Source> = Box::new(io::Cursor::new(bytes));
        let begin = InputPosition { offset: 0, lines: begin.lines };
        Ok(Input { source: BufReader::new(source), begin, end, line_end: self.line_end, at: begin })
    }

    pub(super) fn go_to_begin(&mut self) -> Result<(), String> {
        self.go_to(self.begin)
    }

    pub(super) fn position(&self) -> InputPosition {
        self.at
    }

    pub(super) fn bytes(&self) -> u64 {
        self.end.saturating_sub(self.begin.offset)
    }

    pub(super) fn read_bytes(&self) -> u64 {
        self.at.offset - self.begin.offset
    }

    /// For input that is not read by lines: its bytes, and the position at which they begin.
    pub(super) fn into_source(self) -> (Box<dyn Source>, u64) {
        (self.source.into_inner(), self.begin.offset)
    }

    /// Returns the beginning of the text, enough to recognise the kind of the file. Reading has to be
    /// restarted afterwards with [`Input::go_to`].
    pub(super) fn beginning(&mut self) -> Result<String, String> {
        self.go_to_begin()?;
        let mut bytes = Vec::new();
        self.source
            .by_ref()
            .take(BEGINNING_BYTES)
            .read_to_end(&mut bytes)
            .map_err(|error| error.to_string())?;
        Ok(text::with_line_feeds(&String::from_utf8_lossy(&bytes)))
    }
}

/// Whether `fastpaca export` wrote this line to begin a conversation. It holds all summaries and queued
/// messages, so the limit of one message does not apply.
fn begins_exported_conversation(line: &[u8]) -> bool {
    line.starts_with(br#"{"conversation":{"#) && memchr::memmem::find(line, br#","last_seq":"#).is_some()
}

/// Reads a whole file, or standard input, as text.
pub(super) fn read_text(path: Option<&Path>) -> Result<String, String> {
    let read = || {
        let mut bytes = Vec::new();
        if opened(path)?.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)? as u64 == TEXT_BYTES_MAX {
            return Err(io::Error::other(TOO_LARGE));
        }
        text::decode(bytes).map_err(io::Error::other)
    };
    read().map_err(|error| format!("{}: {error}", name(path)))
}

/// Reads all of standard input as text, without its last line break.
pub(super) fn standard_input() -> Result<String, String> {
    let mut text = read_text(None)?;
    let end =
        text.strip_suffix('\n').map_or(text.len(), |text| text.strip_suffix('\r').unwrap_or(text).len());
    text.truncate(end);
    Ok(text)
}

/// Opens this file, or standard input for `-` or `None`.
fn opened(path: Option<&Path>) -> io::Result<File> {
    if let Some(path) = path.filter(|path| *path != Path::new("-")) {
        return File::open(path);
    }
    if io::stdin().is_terminal() {
        super::remark("reading what you type; Ctrl-D on a line of its own ends it, Ctrl-C gives up");
    }
    io::stdin().as_fd().try_clone_to_owned().map(File::from)
}

/// Returns a file as it is. Copies the contents of a pipe or a terminal.
fn repeatable(mut file: File, spool_dir: &SpoolDir) -> io::Result<Box<dyn Source>> {
    if file.metadata()?.is_file() {
        return Ok(Box::new(file));
    }
    let mut aside = spool_dir.spool(MEMORY_BYTES_MAX);
    io::copy(&mut file, &mut aside)?;
    aside.rewind()?;
    Ok(Box::new(aside))
}

pub(super) fn name(path: Option<&Path>) -> String {
    let named = path.filter(|path| *path != Path::new("-"));
    named.map_or_else(|| "standard input".to_owned(), |path| path.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(bytes: &[u8]) -> Input {
        Input::of(Box::new(io::Cursor::new(bytes.to_vec())), &SpoolDir::choose(&Config::for_test(".")))
            .unwrap()
    }

    fn lines(bytes: &[u8]) -> Vec<(u64, String)> {
        let mut input = input(bytes);
        let mut read = || -> Vec<_> {
            input.go_to_begin().unwrap();
            let lines = std::iter::from_fn(|| input.next().unwrap());
            lines.map(|line| (line.number, line.text.trim_end().to_owned())).collect()
        };
        let first = read();
        assert_eq!(read(), first, "a second look sees the same");
        first
    }

    #[test]
    fn lines_have_the_numbers_that_editors_show() {
        let expected = [(3, "a".to_owned()), (5, "ë".to_owned())];
        let text = "\u{feff}\r\n\r\na\r\n  \r\në\r\n";
        assert_eq!(lines(text.as_bytes()), expected);
        assert_eq!(lines(&text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()), expected);
        assert_eq!(lines("\n\na\n\në".as_bytes()), expected);
        assert_eq!(lines("\r\ra\r\rë\r".as_bytes()), expected);
        assert_eq!(lines("\r\ra\r\rë\n".as_bytes()), expected);
        assert_eq!(lines(b""), []);
    }

    #[test]
    fn reading_continues_at_a_saved_position() {
        let mut input = input("\u{feff}a\n\nb\nc\n".as_bytes());
        input.next().unwrap();
        let position = input.position();
        for _ in 0..2 {
            assert_eq!(
                input.next().unwrap().map(|line| (line.number, line.text)),
                Some((3, "b\n".to_owned()))
            );
            input.go_to(position).unwrap();
        }
        assert_eq!((input.bytes(), input.read_bytes(), &*input.beginning().unwrap()), (7, 2, "a\n\nb\nc\n"));
    }

    #[test]
    fn text_that_is_not_utf8_is_rejected_with_its_line() {
        let mut input = input(b"a\nZo\xeb\n");
        input.next().unwrap();
        let error = input.next().err().unwrap();
        assert!(error.starts_with("line 2 is not UTF-8"), "{error}");
    }
}
