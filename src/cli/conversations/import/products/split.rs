//! Cuts a stream of JSON into its chats: the objects of an array, of several lines, or a single one.

use std::io::{BufRead, BufReader, Read};

use memchr::{memchr, memchr_iter, memchr2};
use serde_json::value::RawValue;

use super::LeftOut;
use crate::text::NotText;

/// The maximum size of one chat, which takes about twice its size in memory.
const CHAT_BYTES_MAX: usize = 128 << 20;

/// The line on which a chat begins, and its valid JSON or what is wrong with it.
type Piece = (u64, Result<String, String>);

pub(super) struct Chats<R> {
    source: BufReader<R>,
    line: u64,
    is_in_array: bool,
}

impl<R: Read> Chats<R> {
    pub(super) fn of(source: R) -> Chats<R> {
        Chats { source: BufReader::with_capacity(256 << 10, source), line: 1, is_in_array: false }
    }

    /// Returns the next chat, or `None` at the end. Fails if the rest of the stream cannot be read.
    pub(super) fn next(&mut self, left_out: &mut LeftOut) -> Result<Option<Piece>, String> {
        if !self.find_object()? {
            return Ok(None);
        }
        let line = self.line;
        let mut bytes = Vec::new();
        let mut len = 0;
        let mut scan = Scan::default();
        loop {
            let buffer = self.source.fill_buf().map_err(|error| error.to_string())?;
            if buffer.is_empty() {
                return Err(format!("the file is cut off in the chat that begins on line {line}"));
            }
            let end = scan.end(buffer);
            let piece = &buffer[..end.unwrap_or(buffer.len())];
            self.line += memchr_iter(b'\n', piece).count() as u64;
            len += piece.len();
            if len <= CHAT_BYTES_MAX {
                bytes.extend_from_slice(piece);
            }
            let read = piece.len();
            self.source.consume(read);
            match end {
                Some(_) if len > CHAT_BYTES_MAX => {
                    return Ok(Some((line, Err(format!("it is larger than {} MiB", CHAT_BYTES_MAX >> 20)))));
                }
                Some(_) => return Ok(Some((line, checked(bytes, line, left_out)))),
                None => {}
            }
        }
    }

    /// Skips what is between chats. `false` at the end.
    fn find_object(&mut self) -> Result<bool, String> {
        loop {
            match self.source.fill_buf().map_err(|error| error.to_string())?.first() {
                None if self.is_in_array => return Err("the file is cut off after a chat".to_owned()),
                None => return Ok(false),
                Some(b'{') => return Ok(true),
                Some(bracket @ (b'[' | b']')) => self.is_in_array = *bracket == b'[',
                Some(b'\n') => self.line += 1,
                // The last three are a byte-order mark.
                Some(b',' | b' ' | b'\t' | b'\r' | 0xef | 0xbb | 0xbf) => {}
                Some(_) => return Err(format!("line {}: a chat must be a JSON object", self.line)),
            }
            self.source.consume(1);
        }
    }
}

/// Looks for the end of an object that arrives in pieces.
#[derive(Default)]
struct Scan {
    depth: u64,
    is_in_string: bool,
    /// The offset at which to continue in the next piece: 1 if the last one ended with the backslash of an
    /// escape.
    at: usize,
}

impl Scan {
    /// The position after the object, if that is in this piece.
    fn end(&mut self, piece: &[u8]) -> Option<usize> {
        while self.at < piece.len() {
            if self.is_in_string {
                let Some(len) = memchr2(b'"', b'\\', &piece[self.at..]) else { break };
                self.is_in_string = piece[self.at + len] == b'\\';
                self.at += len + 1 + usize::from(self.is_in_string);
                continue;
            }
            match piece[self.at] {
                b'"' => self.is_in_string = true,
                b'{' => self.depth += 1,
                b'}' if self.depth == 1 => return Some(self.at + 1),
                b'}' => self.depth -= 1,
                _ => {}
            }
            self.at += 1;
        }
        self.at = self.at.saturating_sub(piece.len());
        None
    }
}

/// Checks a chat that begins on this line.
fn checked(mut bytes: Vec<u8>, line: u64, left_out: &mut LeftOut) -> Result<String, String> {
    replace_lone_surrogates(&mut bytes, left_out);
    let text = String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        NotText::Utf8 { line: line + memchr_iter(b'\n', valid).count() as u64 }.to_string()
    })?;
    if let Err(error) = serde_json::from_str::<&RawValue>(&text) {
        let said = error.to_string();
        let what = said.split(" at line ").next().unwrap_or(&said);
        return Err(format!("it is not valid JSON: {what} on line {}", line + error.line() as u64 - 1));
    }
    Ok(text)
}

/// Replaces unpaired surrogates by U+FFFD, as browsers show them. They occur because JavaScript cuts titles
/// and streamed text in the middle of an emoji.
fn replace_lone_surrogates(json: &mut [u8], left_out: &mut LeftOut) {
    let unit = |json: &[u8], at: usize| {
        let digits = json.get(at..at + 6)?.strip_prefix(br"\u")?;
        u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    };
    let mut at = 0;
    while let Some(len) = json.get(at..).and_then(|rest| memchr(b'\\', rest)) {
        at += len;
        match unit(json, at) {
            Some(0xd800..0xdc00) if matches!(unit(json, at + 6), Some(0xdc00..0xe000)) => at += 6,
            Some(0xd800..0xe000) => {
                json[at + 2..at + 6].copy_from_slice(b"fffd");
                left_out.add("halves of characters");
            }
            _ => {}
        }
        at += 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chats_are_found_wherever_the_stream_is_cut() {
        let chats = [r#"{"a":"}\"\\","b":{"c":["{"]}}"#, r#"{"a":"\\ud83d \ud83d\ude00 \ud83d"}"#];
        let text = format!("\u{feff}[{},\n {}]\n", chats[0], chats[1]);
        for cut in 0..text.len() {
            let (before, after) = text.as_bytes().split_at(cut);
            let mut stream = Chats::of(before.chain(after));
            let found = Vec::from_iter(std::iter::from_fn(|| stream.next(&mut LeftOut::default()).unwrap()));
            let repaired = r#"{"a":"\\ud83d \ud83d\ude00 \ufffd"}"#;
            assert_eq!(found, [(1, Ok(chats[0].to_owned())), (2, Ok(repaired.to_owned()))], "{cut}");
        }
    }
}
