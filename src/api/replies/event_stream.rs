//! Reads server-sent events as their bytes arrive (HTML Standard, 9.2.6), in time linear to their length.

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// The limit for collected lines that belong to no event. Further such lines are dropped.
const STRAY_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Event {
    pub data: Vec<u8>,
    /// Whether the event's name is `error`.
    pub is_error: bool,
}

#[derive(Default)]
pub(super) struct EventReader {
    line: Vec<u8>,
    /// The event that is being read. Each line of its data is followed by a line feed.
    event: Event,
    /// The last line ended with CR, so an LF that follows belongs to it.
    is_after_cr: bool,
    /// The lines that belong to no event. Providers send errors this way, even after events.
    pub stray: Vec<u8>,
}

impl EventReader {
    /// Reads `bytes` up to the end of the next event. `None` once they are used up.
    pub(super) fn next(&mut self, bytes: &mut &[u8]) -> Option<Event> {
        while !bytes.is_empty() {
            if std::mem::take(&mut self.is_after_cr) && bytes[0] == b'\n' {
                *bytes = &bytes[1..];
                continue;
            }
            let Some(end) = memchr::memchr2(b'\n', b'\r', bytes) else {
                self.line.extend_from_slice(std::mem::take(bytes));
                break;
            };
            let last_piece = &bytes[..end];
            self.is_after_cr = bytes[end] == b'\r';
            *bytes = &bytes[end + 1..];
            if let Some(event) = self.end_line(last_piece) {
                return Some(event);
            }
        }
        None
    }

    /// Returns the event that was unfinished when the stream ended. Some providers omit the final blank line.
    pub(super) fn finish(&mut self) -> Option<Event> {
        self.end_line(&[]).or_else(|| self.end_line(&[]))
    }

    /// The bytes of the unfinished event.
    pub(super) fn held_bytes(&self) -> usize {
        self.line.len() + self.event.data.len()
    }

    fn end_line(&mut self, last_piece: &[u8]) -> Option<Event> {
        // Most lines arrive in one piece, and need no copy.
        let mut begun = std::mem::take(&mut self.line);
        let line = if begun.is_empty() {
            last_piece
        } else {
            begun.extend_from_slice(last_piece);
            &begun
        };
        let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line);
        if line.is_empty() {
            let mut event = std::mem::take(&mut self.event);
            return event.data.pop().map(|_| event);
        }
        let (name, value) =
            memchr::memchr(b':', line).map_or((line, &[][..]), |at| (&line[..at], &line[at + 1..]));
        let value = value.strip_prefix(b" ").unwrap_or(value);
        match name {
            b"data" => {
                self.event.data.reserve(value.len() + 1);
                self.event.data.extend_from_slice(value);
                self.event.data.push(b'\n');
            }
            b"event" => self.event.is_error = value == b"error",
            b"" | b"id" | b"retry" => {}
            _ => {
                let room = STRAY_BYTES_MAX.saturating_sub(self.stray.len());
                self.stray.extend(line.iter().chain(b"\n").take(room));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_the_same_for_any_line_ends_and_pieces() {
        let stream =
            "\u{feff}data: é\n\n: comment\n\nid: 1\ndata:a\ndata\ndata:  b\n\n\nevent: error\ndata: last";
        let event = |data: &str, is_error| Event { data: data.into(), is_error };
        let expected = [event("é", false), event("a\n\n b", false), event("last", true)];
        for line_end in ["\n", "\r\n", "\r"] {
            let stream = stream.replace('\n', line_end);
            for size in 1..=stream.len() {
                let mut reader = EventReader::default();
                let mut events = Vec::new();
                for mut piece in stream.as_bytes().chunks(size) {
                    events.extend(std::iter::from_fn(|| reader.next(&mut piece)));
                }
                events.extend(reader.finish());
                assert_eq!(events, expected, "{line_end:?} in pieces of {size}");
            }
        }
    }
}
