//! Counts a large CSV file as OpenAI Responses reads it in an `input_file`: the header and 1,000 rows.
//!
//! The stored count covers the whole file, because other providers read all of it.

use serde_json::{Map, Value};

use super::{BYTES_PER_TOKEN, Estimator, Measured, media};
use crate::stored::Stored;

const INPUT_FILE: &str = "input_file";
const ROWS_READ: usize = 1_001;
/// A CSV with fewer tokens fits the packages' default budget, so it keeps its stored count.
pub const LARGE_CSV_TOKENS: u32 = 90_000;
/// The size in base64 of a CSV file with [`LARGE_CSV_TOKENS`].
const LARGE_CSV_BYTES: usize = LARGE_CSV_TOKENS as usize * BYTES_PER_TOKEN * 4 / 3;

impl Estimator {
    /// Counts a stored message without the rows that OpenAI Responses does not read. `None` if it contains
    /// no large CSV.
    pub fn measure_first_rows(&self, body: &str, stored_tokens: u32) -> Option<Measured> {
        if body.len() <= LARGE_CSV_BYTES || !body.contains(INPUT_FILE) {
            return None;
        }
        let stored = Stored::read(body)?;
        let unread: Vec<_> = stored.parts.iter().copied().map(unread_tokens).collect();
        if unread.iter().all(Option::is_none) {
            return None;
        }
        let mut measured = self.measure_stored(body)?;
        for (tokens, unread) in measured.parts.iter_mut().zip(unread) {
            let unread = unread.unwrap_or(0).min(*tokens);
            *tokens -= unread;
            measured.total -= unread;
        }
        // A count this small does not cover the whole file. It may be the client's own, so never lower it.
        if stored_tokens < LARGE_CSV_TOKENS {
            measured.total = measured.total.max(stored_tokens);
        }
        Some(measured)
    }
}

/// The tokens of the rows that are not read. `None` if the part is not a CSV with that many rows.
fn unread_tokens(part: &str) -> Option<u32> {
    let part: Map<String, Value> = serde_json::from_str(part).ok()?;
    if part.get("type")? != INPUT_FILE {
        return None;
    }
    let csv = media::csv(&part)?.decoded();
    let mut is_quoted = false;
    let ends_row = |(_, byte): &(usize, &u8)| {
        is_quoted ^= **byte == b'"';
        **byte == b'\n' && !is_quoted
    };
    let (last_read, _) = csv.iter().enumerate().filter(ends_row).nth(ROWS_READ - 1)?;
    u32::try_from((csv.len() - last_read - 1) / BYTES_PER_TOKEN).ok()
}
