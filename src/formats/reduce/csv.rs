//! Finds CSV files that Windows has given Excel's media type. Releases up to 0.6.0 counted their tokens as
//! for workbooks, but a request contains their whole text.

use memchr::memmem;

use crate::files::files;
use crate::files::media_type::EXCEL;
use crate::stored::Stored;

const INPUT_FILE: &str = r#""input_file""#;
/// The approximate size of the JSON around a message's content, which costs no tokens.
const ENVELOPE_BYTES: usize = 512;

/// A quick check that rules out nearly all messages, most of them by their size alone.
pub(super) fn may_be_undercounted(body: &[u8], planned_tokens: u32) -> bool {
    text_tokens(body.len().saturating_sub(ENVELOPE_BYTES)) > planned_tokens
        && memmem::find(body, b"ms-excel").is_some()
}

/// Returns the parts that contain a CSV file typed as Excel, each with the tokens of the whole text.
pub(super) fn sent_whole<'a>(stored: &Stored<'a>, for_responses: bool) -> Vec<(&'a str, u32)> {
    let with_tokens = |part: &'a str| {
        // OpenAI Responses reads only the first rows of an `input_file`.
        if for_responses && part.contains(INPUT_FILE) {
            return None;
        }
        let csvs = files(part).filter(|file| file.is_text() && file.declared_type() == EXCEL);
        let tokens = text_tokens(csvs.map(|file| file.json.len()).sum());
        (tokens > 0).then_some((part, tokens))
    };
    stored.parts.iter().copied().filter_map(with_tokens).collect()
}

/// The tokens of a text file with this much base64, at four bytes for each token.
fn text_tokens(base64_len: usize) -> u32 {
    u32::try_from(base64_len / 16 * 3).unwrap_or(u32::MAX)
}
