//! Writes JSON into one buffer, piece by piece.

use std::ops::RangeInclusive;

use super::time::Timestamps;

/// Builds a JSON text. The caller is responsible for its grammar.
pub(crate) struct Json {
    out: Vec<u8>,
    timestamps: Timestamps,
}

impl Json {
    pub(crate) fn with_capacity(bytes: usize) -> Json {
        Json { out: Vec::with_capacity(bytes), timestamps: Timestamps::new() }
    }

    /// Appends JSON text, or a piece of it.
    pub(crate) fn raw(&mut self, text: impl AsRef<[u8]>) -> &mut Json {
        self.out.extend_from_slice(text.as_ref());
        self
    }

    /// Appends JSON text on one line. In valid JSON, line breaks are whitespace between tokens, never inside
    /// a string.
    pub(crate) fn raw_on_one_line(&mut self, text: impl AsRef<[u8]>) -> &mut Json {
        let mut text = text.as_ref();
        while let Some(at) = memchr::memchr2(b'\n', b'\r', text) {
            self.out.extend_from_slice(&text[..at]);
            self.out.push(b' ');
            text = &text[at + 1..];
        }
        self.out.extend_from_slice(text);
        self
    }

    /// Lets `write` append JSON text.
    pub(crate) fn written(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> &mut Json {
        write(&mut self.out);
        self
    }

    pub(crate) fn number(&mut self, number: u64) -> &mut Json {
        self.raw(itoa::Buffer::new().format(number))
    }

    pub(crate) fn bool(&mut self, value: bool) -> &mut Json {
        self.raw(if value { "true" } else { "false" })
    }

    pub(crate) fn optional(&mut self, number: Option<u64>) -> &mut Json {
        match number {
            Some(number) => self.number(number),
            None => self.raw("null"),
        }
    }

    pub(crate) fn string(&mut self, text: &str) -> &mut Json {
        serde_json::to_writer(&mut self.out, text).expect("writing a string to memory cannot fail");
        self
    }

    pub(crate) fn time(&mut self, ms: u64) -> &mut Json {
        self.raw("\"");
        self.timestamps.push(&mut self.out, ms);
        self.raw("\"")
    }

    /// `[item,item]`.
    pub(crate) fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut push: impl FnMut(&mut Json, T),
    ) -> &mut Json {
        self.raw("[");
        for (index, item) in items.into_iter().enumerate() {
            if index > 0 {
                self.raw(",");
            }
            push(self, item);
        }
        self.raw("]")
    }

    /// `"from_seq":1,"to_seq":9`.
    pub(crate) fn range(&mut self, range: RangeInclusive<u64>) -> &mut Json {
        self.raw(r#""from_seq":"#).number(*range.start()).raw(r#","to_seq":"#).number(*range.end())
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.out
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.out
    }

    pub(crate) fn len(&self) -> usize {
        self.out.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_appended() {
        let mut json = Json::with_capacity(16);
        json.raw("{\"a\":").written(|out| out.extend("\"é\"".bytes())).raw("}");
        assert_eq!(json.finish(), "{\"a\":\"é\"}".as_bytes());
    }

    #[test]
    fn lines_are_joined() {
        let mut json = Json::with_capacity(16);
        json.raw_on_one_line("{\"a\":\r\n [1,\n2]}");
        assert_eq!(json.finish(), b"{\"a\":   [1, 2]}");
    }
}
