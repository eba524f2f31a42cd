//! Counts tokens with the encodings of current OpenAI models. The counts are those of `tiktoken`, at many
//! times its speed.
//!
//! Hand-written code splits text into pieces. Most pieces are tokens of the vocabulary; only the others are
//! merged from their bytes. Memory is needed only for unusually long pieces, and time grows in proportion to
//! the text.

mod classes;
mod merge;
mod split;
mod table;
mod vocabulary;

use std::sync::LazyLock;

use vocabulary::Vocabulary;

/// A vocabulary, and the function that finds the end of the piece at a position.
pub(super) struct Encoding {
    vocabulary: Vocabulary,
    piece_end: fn(&[u8], usize) -> usize,
}

/// `o200k_base`: GPT-4o and all later OpenAI models.
pub(super) static O200K: LazyLock<Encoding> = LazyLock::new(|| Encoding {
    vocabulary: Vocabulary::new(include_bytes!(concat!(env!("OUT_DIR"), "/o200k_base"))),
    piece_end: split::o200k,
});

/// `cl100k_base`: GPT-4 and GPT-3.5.
pub(super) static CL100K: LazyLock<Encoding> = LazyLock::new(|| Encoding {
    vocabulary: Vocabulary::new(include_bytes!(concat!(env!("OUT_DIR"), "/cl100k_base"))),
    piece_end: split::cl100k,
});

impl Encoding {
    /// Counts the tokens of a text. Names of special tokens count as ordinary text.
    pub(super) fn count(&self, text: &str) -> usize {
        let text = text.as_bytes();
        let mut at = 0;
        let mut tokens = 0;
        while at < text.len() {
            if let Some((end, key)) = split::short_word(text, at)
                && self.vocabulary.has_short(key)
            {
                at = end;
                tokens += 1;
                continue;
            }
            let end = (self.piece_end)(text, at);
            tokens += self.piece_tokens(text, at, end);
            at = end;
        }
        tokens
    }

    fn piece_tokens(&self, text: &[u8], start: usize, end: usize) -> usize {
        if end - start == 1 || self.vocabulary.has(text, start, end) {
            return 1;
        }
        merge::count(&self.vocabulary, &text[start..end])
    }
}

#[cfg(test)]
mod tests;
