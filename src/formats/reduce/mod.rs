//! Makes a stored message smaller for a window. The log keeps the original.
//!
//! - [`without_media`] replaces inline images and files with placeholders.
//! - [`with_shortened`] cuts the middle out of tool results, arguments and texts.
//! - [`without_unplanned`] removes the files and calls that are [`Unplanned`].
//! - [`without_reasoning`] removes what a model would not read again. Only this changes the number of parts.
//!
//! The result is again a stored message, in the shape of the same provider. Everything else in it stays byte
//! for byte.

pub mod converted;
mod csv;
mod media;
mod reasoning;
mod results;
mod unplanned;

use std::ops::Range;

pub use self::media::without_media;
pub(super) use self::media::{BLANK_IMAGE, IMAGE_SIGNATURE_BYTES_MIN};
pub(crate) use self::media::{without_base64, without_binary_media, without_files};
pub(crate) use self::reasoning::{
    END_TAG, FIELDS as REASONING_FIELDS, has_reasoning, is_reasoning, is_silent,
};
pub use self::reasoning::{without_reasoning, without_think_block};
pub use self::results::with_shortened;
pub(super) use self::results::{OMITTED, ends, output_of, unwrapped};
pub use self::unplanned::{Removals, Unplanned, without_unplanned};

/// Values that are nested deeper are left alone. Each level scans its content again.
const DEPTH_MAX: usize = 16;

/// Replacements of values in a JSON text.
struct Patch<'a> {
    text: &'a str,
    edits: Vec<(Range<usize>, String)>,
    /// The seq under which the recall tool finds what is cut, if the model has that tool.
    recalled_as: Option<u64>,
}

impl<'a> Patch<'a> {
    fn new(text: &'a str) -> Patch<'a> {
        Patch { text, edits: Vec::new(), recalled_as: None }
    }

    /// `value` must be a slice of the text, and must not overlap another replaced value.
    fn replace(&mut self, value: &'a str, with: String) {
        let start = value.as_ptr().addr() - self.text.as_ptr().addr();
        self.edits.push((start..start + value.len(), with));
    }

    fn apply(mut self) -> String {
        self.edits.sort_by_key(|(range, _)| range.start);
        let mut out = String::new();
        let mut kept = 0;
        for (range, with) in &self.edits {
            out.push_str(&self.text[kept..range.start]);
            out.push_str(with);
            kept = range.end;
        }
        out + &self.text[kept..]
    }
}

#[cfg(test)]
mod tests;
