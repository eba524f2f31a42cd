//! Omits from a window the messages that the client has from its last read, so that a turn downloads only new
//! ones.
//!
//! The server remembers nothing. Each response has a [`Delta`] token, with digests of blocks of its list of
//! messages. The next read finds those blocks in its own list, and writes `[from, count]` in their place.
//! Since blocks are found by their content, nothing has to invalidate a token, and any node accepts it.
//!
//! Windows change at their ends, so blocks double in size towards the middle:
//!
//! ```text
//! last list    a | b c | d e f g | h i | j
//! this list          c   d e f g   h i   j k l
//! response     [c, [3, 7], k, l]
//! ```

use std::fmt;
use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_64;

use super::response::WindowResponse;
use crate::api::error::ApiError;
use crate::formats::request::Section;

/// Stands for the entries of a section, which are objects, while the rest of a response is parsed.
const SECTION: &str = "0";

/// Describes a list that a client has.
#[derive(Default)]
pub(crate) struct Delta {
    count: usize,
    /// A digest for each range of entries into which [`blocks`] cuts the list.
    digests: Vec<u64>,
}

impl Delta {
    pub(crate) fn parse(token: &str) -> Result<Delta, ApiError> {
        let parsed = || {
            let (count, digests) = token.split_once('.')?;
            let count = count.parse::<u32>().ok()? as usize;
            let bytes = URL_SAFE_NO_PAD.decode(digests).ok()?;
            let digests = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
            (bytes.len() == blocks(count).len() * size_of::<u64>()).then_some(Delta { count, digests })
        };
        let invalid = || ApiError::InvalidRequest("delta must be `start`, or a window's next_delta".into());
        if token == "start" { Ok(Delta::default()) } else { parsed().ok_or_else(invalid) }
    }

    /// The JSON of a response without the entries that this token describes, and with the next token.
    pub(crate) fn apply(&self, response: &WindowResponse) -> Result<Vec<u8>, ApiError> {
        self.write(response).map_err(|error| ApiError::Internal(format!("a window is no JSON: {error}")))
    }

    fn write(&self, response: &WindowResponse) -> serde_json::Result<Vec<u8>> {
        let outline = response.with_sections_as(SECTION);
        let outlined = serde_json::from_slice::<Lists<'_>>(&outline)?.into_list();
        let mut entries = Vec::new();
        let mut sections = response.sections.iter();
        for json in outlined.iter().map(|entry| entry.get()) {
            if json != SECTION {
                entries.push((json.as_bytes(), xxh3_64(json.as_bytes())));
            } else if let Some(section) = sections.next() {
                let with_json =
                    |(range, digest): &(Range<usize>, u64)| (&section.json[range.clone()], *digest);
                entries.extend(entries_of(section)?.iter().map(with_json));
            }
        }
        let digests = RollingDigests::of(entries.iter().map(|(_, digest)| *digest));
        let start = outlined.first().map_or(0, |first| range_in(&outline, first).start);
        let end = outlined.last().map_or(0, |last| range_in(&outline, last).end);

        let mut json = outline[..start].to_vec();
        let mut at = 0;
        let follows = |a: &Option<usize>, b: &Option<usize>| a.is_some_and(|a| *b == Some(a + 1));
        for run in self.old_positions(&digests).chunk_by(follows) {
            json.extend((at > 0).then_some(b','));
            match run[0] {
                Some(from) => json.extend_from_slice(format!("[{from},{}]", run.len()).as_bytes()),
                None => json.extend_from_slice(entries[at].0),
            }
            at += run.len();
        }
        json.extend_from_slice(&outline[end..outline.len() - "}".len()]);
        let count = entries.len();
        let next = Delta {
            count,
            digests: blocks(count).into_iter().map(|block| digests.of_range(block)).collect(),
        };
        json.extend_from_slice(format!(r#","next_delta":"{next}"}}"#).as_bytes());
        Ok(json)
    }

    /// For each entry of a new list, its position in the client's list, if it is in one of its blocks.
    fn old_positions(&self, new: &RollingDigests) -> Vec<Option<usize>> {
        let mut positions = vec![None; new.count()];
        let mut blocks: Vec<_> = blocks(self.count).into_iter().zip(&self.digests).collect();
        // Match the largest blocks first. A range is then unclaimed if both its ends are, and a repeated
        // message cannot displace a larger block.
        blocks.sort_by_key(|(block, _)| std::cmp::Reverse(block.len()));
        for (block, digest) in blocks {
            let mut ranges = (block.len()..=new.count()).map(|end| end - block.len()..end);
            let is_block = |range: &Range<usize>| {
                positions[range.start].is_none()
                    && positions[range.end - 1].is_none()
                    && new.of_range(range.clone()) == *digest
            };
            if let Some(range) = ranges.find(is_block) {
                range.zip(block).for_each(|(new, old)| positions[new] = Some(old));
            }
        }
        positions
    }
}

impl fmt::Display for Delta {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes: Vec<u8> = self.digests.iter().flat_map(|digest| digest.to_le_bytes()).collect();
        write!(f, "{}.{}", self.count, URL_SAFE_NO_PAD.encode(bytes))
    }
}

/// Cuts a list into blocks, taking them from its end and its start in turn.
fn blocks(count: usize) -> Vec<Range<usize>> {
    let mut blocks = Vec::new();
    let mut rest = 0..count;
    while !rest.is_empty() {
        let size = rest.len().min(1 << (blocks.len() / 2));
        if blocks.len().is_multiple_of(2) {
            rest.end -= size;
            blocks.push(rest.end..rest.end + size);
        } else {
            rest.start += size;
            blocks.push(rest.start - size..rest.start);
        }
    }
    blocks
}

/// Where a window, or the request in it, has its messages.
#[derive(Deserialize)]
struct Lists<'a> {
    #[serde(borrow, default, alias = "input", alias = "contents")]
    messages: Vec<&'a RawValue>,
    #[serde(borrow)]
    request: Option<Box<Lists<'a>>>,
}

impl<'a> Lists<'a> {
    fn into_list(self) -> Vec<&'a RawValue> {
        self.request.map_or(self.messages, |request| request.messages)
    }
}

/// Parses a section once, however many responses share it.
fn entries_of(section: &Section) -> serde_json::Result<&[(Range<usize>, u64)]> {
    if let Some(entries) = section.entries.get() {
        return Ok(entries);
    }
    // The bracket takes the place of the leading comma, so offsets are the section's.
    let list = [b"[", &section.json[1..], b"]"].concat();
    let entries: Vec<&RawValue> = serde_json::from_slice(&list)?;
    let entry = |json: &&RawValue| (range_in(&list, json), xxh3_64(json.get().as_bytes()));
    Ok(section.entries.get_or_init(|| entries.iter().map(entry).collect()))
}

/// Where a value is in the JSON that it was parsed from.
fn range_in(json: &[u8], value: &RawValue) -> Range<usize> {
    let start = value.get().as_ptr().addr() - json.as_ptr().addr();
    start..start + value.get().len()
}

/// Gives the digest of any range of a list in constant time: a polynomial hash, as in Rabin-Karp search.
struct RollingDigests {
    prefixes: Vec<u64>,
    powers: Vec<u64>,
}

impl RollingDigests {
    /// A prime modulus. Modulo a power of two, lists that order the same two messages differently can
    /// collide.
    const PRIME: u64 = (1 << 61) - 1;
    const BASE: u64 = 0x0e37_79b9_7f4a_7c15;

    fn of(entries: impl Iterator<Item = u64>) -> RollingDigests {
        let mut prefixes = vec![0];
        let mut powers = vec![1];
        for (at, entry) in entries.enumerate() {
            prefixes.push((Self::product(prefixes[at], Self::BASE) + entry % Self::PRIME) % Self::PRIME);
            powers.push(Self::product(powers[at], Self::BASE));
        }
        RollingDigests { prefixes, powers }
    }

    fn count(&self) -> usize {
        self.prefixes.len() - 1
    }

    fn of_range(&self, range: Range<usize>) -> u64 {
        let before = Self::product(self.prefixes[range.start], self.powers[range.len()]);
        (self.prefixes[range.end] + Self::PRIME - before) % Self::PRIME
    }

    fn product(a: u64, b: u64) -> u64 {
        (u128::from(a) * u128::from(b) % u128::from(Self::PRIME)) as u64
    }
}
