//! Shortens the results for a provider's [code](crate::stored::callers) when their messages are rewritten. A
//! plain request has no code, so the model would read these results, although the window has not counted
//! them.

use std::collections::BTreeSet;

use fastpaca_conversation::{Shortened, ToolRef, inspect_part};

use crate::reduce::with_shortened;
use crate::stored::Stored;
use crate::stored::callers::Caller;

/// What a result keeps.
const KEPT_TOKENS: u32 = 256;
/// A low estimate, since these results are mostly tables and JSON.
const BYTES_PER_TOKEN: usize = 3;

/// The digests of the IDs of the calls that code has made so far.
#[derive(Default)]
pub(super) struct CallsOfCode(BTreeSet<u64>);

impl CallsOfCode {
    /// Takes the next stored message, and returns it with its results for code shortened.
    pub(super) fn shorten(&mut self, seq: u64, body: String) -> String {
        if self.0.is_empty() && !body.contains("\"caller\"") {
            return body;
        }
        let mut results = Vec::new();
        for (json, part) in Stored::read(&body).into_iter().flat_map(|stored| stored.parts).zip(0..) {
            let tool = inspect_part(json).map_or(ToolRef::None, |facts| facts.tool);
            if let (ToolRef::Call(Some(id)) | ToolRef::Exchange(Some(id)), Some(_)) = (tool, Caller::of(json))
            {
                self.0.insert(id);
            }
            let whole = u32::try_from(json.len() / BYTES_PER_TOKEN).unwrap_or(u32::MAX);
            if let ToolRef::Result(Some(id)) | ToolRef::Exchange(Some(id)) = tool
                && self.0.contains(&id)
                && whole > KEPT_TOKENS
            {
                results.push(Shortened { seq, part, tokens: KEPT_TOKENS, whole });
            }
        }
        if results.is_empty() { body } else { with_shortened(&body, &results, false) }
    }
}
