//! Counts tokens with `tiktoken-rs`, for the older encodings. Long text is split into chunks that its regular
//! expressions can handle.
//!
//! A split may change the count by a token or two. Text on which the tokenizer fails is estimated.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tiktoken_rs::CoreBPE;

/// The most text that the tokenizer gets in one call. This bounds its memory and the backtracking of its
/// regular expression, which panics after a million steps.
const CHUNK_BYTES_MAX: usize = 32 << 10;

/// Estimate for text on which the tokenizer fails.
const BYTES_PER_TOKEN: usize = 4;

/// Tokens of a text.
pub(super) fn count(bpe: &CoreBPE, text: &str) -> usize {
    chunks(text).map(|chunk| count_contained(bpe, chunk)).sum()
}

fn count_contained(bpe: &CoreBPE, text: &str) -> usize {
    // The tokenizer is only read, so a panic leaves it consistent.
    catch_unwind(AssertUnwindSafe(|| bpe.count_ordinary(text)))
        .unwrap_or_else(|_| text.len().div_ceil(BYTES_PER_TOKEN))
}

/// Splits `text` into chunks of at most [`CHUNK_BYTES_MAX`]. It cuts before a space if possible, because
/// words, and most tokens, begin there.
fn chunks(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let (chunk, after) = rest.split_at(chunk_end(rest));
        rest = after;
        Some(chunk)
    })
}

/// The length of the first chunk. It is 0 only for an empty text.
fn chunk_end(text: &str) -> usize {
    if text.len() <= CHUNK_BYTES_MAX {
        return text.len();
    }
    let end = text.floor_char_boundary(CHUNK_BYTES_MAX);
    text[..end].rfind(' ').filter(|space| *space > end / 2).unwrap_or(end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn long_text_is_counted_in_chunks_that_change_next_to_nothing() {
        let text = "The quick brown fox jumps over the lazy dog, again and again. ".repeat(2_000);
        let bpe = tiktoken_rs::r50k_base_singleton();
        assert!(count(bpe, &text).abs_diff(bpe.count_ordinary(&text)) <= 8);
    }

    #[test]
    fn a_panic_of_the_tokenizer_gives_an_estimate() {
        // In a single call, this many spaces overflow the stack of the tokenizer's regular expression.
        let text = " ".repeat(4 << 20);
        let bpe = tiktoken_rs::o200k_base_singleton();
        assert!(catch_unwind(AssertUnwindSafe(|| bpe.count_ordinary(&text))).is_err());
        assert_eq!(count_contained(bpe, &text), 1 << 20);
    }

    proptest! {
        #[test]
        fn chunks_are_the_text(text in "[ a-c字]{0,200}", times in 1usize..600) {
            let text = text.repeat(times);
            prop_assert_eq!(chunks(&text).collect::<String>(), text.clone());
            prop_assert!(chunks(&text).all(|chunk| !chunk.is_empty() && chunk.len() <= CHUNK_BYTES_MAX));
        }
    }
}
