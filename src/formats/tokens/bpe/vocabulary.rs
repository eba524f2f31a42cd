//! The tokens of an encoding, by their bytes and by the two tokens that each is merged from.
//!
//! Most tokens have up to 8 bytes and are looked up as one integer, nearly all others as one of 16 bytes. A
//! merge and its result are one integer too.

use std::collections::HashSet;

use super::classes::decode;
use super::table::{Merges, Set};

/// Stands for "no token". It is greater than every rank.
pub(super) const NO_TOKEN: u32 = u32::MAX;

pub(super) struct Vocabulary {
    short: Set<u64>,
    middle: Set<u128>,
    long: HashSet<&'static [u8]>,
    long_bytes_max: usize,
    bytes: [u32; 256],
    /// The token that two bytes merge into, by [`pair`]. Every merge begins with two bytes.
    byte_pairs: Vec<u32>,
    merges: Merges,
    /// The token of a single character, by its code point up to U+FFFF.
    chars: Vec<u32>,
    /// For each border between two characters, the lowest rank of a token that joins one character with only
    /// a part of the other. Indexed by the bytes on both sides: see [`border`].
    tearing: Vec<u32>,
}

impl Vocabulary {
    /// Reads all tokens in order of rank, as `build.rs` writes them.
    pub(super) fn new(tokens: &'static [u8]) -> Vocabulary {
        let mut short = Vec::new();
        let mut middle = Vec::new();
        let mut long = HashSet::new();
        let mut merges = Vec::new();
        let by_two_bytes = || vec![NO_TOKEN; 1 << 16];
        let mut bytes = [NO_TOKEN; 256];
        let mut byte_pairs = by_two_bytes();
        let mut chars = by_two_bytes();
        let mut tearing = by_two_bytes();
        for (rank, TokenRecord { token, merged_from }) in (0..).zip(entries(tokens)) {
            if let Some((left, right)) = merged_from {
                debug_assert!(left.max(right) < rank, "a token comes before its parts");
                merges.push((left, right, rank));
                if let Some(char) = only_char(token).filter(|char| *char < chars.len()) {
                    chars[char] = rank;
                }
            }
            for border in torn_borders(token).into_iter().flatten() {
                tearing[border] = tearing[border].min(rank);
            }
            match token {
                [byte] => bytes[usize::from(*byte)] = rank,
                [first, second] => byte_pairs[pair(*first, *second)] = rank,
                _ => {}
            }
            match token.len() {
                len if is_short(token, len) => short.push(short_key(token, 0, len)),
                len if is_middle(token, len) => middle.push(middle_key(token, 0, len)),
                _ => drop(long.insert(token)),
            }
        }
        let long_bytes_max = long.iter().map(|token| token.len()).max().unwrap_or(0);
        let short = Set::new(&short);
        let middle = Set::new(&middle);
        let merges = Merges::new(&merges);
        Vocabulary { short, middle, long, long_bytes_max, bytes, byte_pairs, merges, chars, tearing }
    }

    /// Whether up to 8 bytes, the last of which is not 0, are a token. `key` is made by [`short_key`].
    #[inline]
    pub(super) fn has_short(&self, key: u64) -> bool {
        self.short.contains(key)
    }

    /// Whether `text[start..end]` is a token. It must not be empty.
    #[inline]
    pub(super) fn has(&self, text: &[u8], start: usize, end: usize) -> bool {
        let last = &text[..end];
        let len = end - start;
        if is_short(last, len) {
            self.short.contains(short_key(text, start, end))
        } else if is_middle(last, len) {
            self.middle.contains(middle_key(text, start, end))
        } else {
            len <= self.long_bytes_max && self.long.contains(&text[start..end])
        }
    }

    /// The first token at `at` when `text` is merged, and its length. It is the whole character, if its bytes
    /// are merged before one of them can be joined with a neighbouring character. Otherwise it is the byte.
    #[inline]
    pub(super) fn first(&self, text: &[u8], at: usize) -> (u32, usize) {
        let byte = text[at];
        if byte >= 0xc0 {
            let (char, len) = decode(text, at, byte);
            let token = self.chars.get(char).copied().unwrap_or(NO_TOKEN);
            let is_torn = |right: usize| {
                right > 0 && right < text.len() && self.tearing[border(text[right - 1], text[right])] < token
            };
            if token != NO_TOKEN && at + len <= text.len() && !is_torn(at) && !is_torn(at + len) {
                return (token, len);
            }
        }
        (self.bytes[usize::from(byte)], 1)
    }

    pub(super) fn byte(&self, byte: u8) -> u32 {
        self.bytes[usize::from(byte)]
    }

    #[inline]
    pub(super) fn joined_bytes(&self, first: u8, second: u8) -> u32 {
        self.byte_pairs[pair(first, second)]
    }

    /// The token that two neighbours merge into, or [`NO_TOKEN`].
    #[inline]
    pub(super) fn joined(&self, left: u32, right: u32) -> u32 {
        self.merges.get(left, right).unwrap_or(NO_TOKEN)
    }
}

struct TokenRecord {
    token: &'static [u8],
    /// `None` for a byte, and for a token that merging never gives.
    merged_from: Option<(u32, u32)>,
}

fn entries(mut tokens: &'static [u8]) -> impl Iterator<Item = TokenRecord> {
    std::iter::from_fn(move || {
        let ([l0, l1, l2, r0, r1, r2, len], rest) = tokens.split_first_chunk()?;
        let (token, rest) = rest.split_at(usize::from(*len));
        tokens = rest;
        let parts = (u32::from_le_bytes([*l0, *l1, *l2, 0]), u32::from_le_bytes([*r0, *r1, *r2, 0]));
        Some(TokenRecord { token, merged_from: Some(parts).filter(|parts| *parts != (0, 0)) })
    })
}

fn pair(first: u8, second: u8) -> usize {
    usize::from(first) << 8 | usize::from(second)
}

/// The index of a border between two bytes. The right byte comes first, so that the borders within one script
/// lie together in memory.
fn border(left: u8, right: u8) -> usize {
    pair(right, left)
}

fn only_char(token: &[u8]) -> Option<usize> {
    let mut chars = std::str::from_utf8(token).ok()?.chars();
    chars.next().filter(|_| chars.next().is_none()).map(|char| char as usize)
}

/// The first and the last border between characters in a token. The first is `None` unless the token begins
/// inside a character, and the last is `None` unless it ends inside one.
fn torn_borders(token: &[u8]) -> [Option<usize>; 2] {
    let is_inner = |byte: &u8| matches!(byte, 0x80..=0xbf);
    let begun = token.iter().take_while(|byte| is_inner(byte)).count();
    let last =
        token.len() - 1 - token.iter().rev().take_while(|byte| is_inner(byte)).count().min(token.len() - 1);
    let char_len = match token[last] {
        0xc0..=0xdf => 2,
        0xe0..=0xef => 3,
        0xf0.. => 4,
        _ => 1,
    };
    let at = |position: usize| border(token[position - 1], token[position]);
    let first = (begun > 0 && begun < token.len()).then(|| at(begun));
    [first, (last > 0 && last + char_len > token.len()).then(|| at(last))]
}

/// Whether a token fits a key of 8 bytes. Keys are padded with zeros, so a token that ends with 0 is
/// excluded: it would have the same key as the token without that 0.
#[inline]
fn is_short(token: &[u8], len: usize) -> bool {
    len <= 8 && token.last() != Some(&0)
}

#[inline]
fn is_middle(token: &[u8], len: usize) -> bool {
    (9..=16).contains(&len) && token.last() != Some(&0)
}

/// The bytes from `start` to `end`, 1 to 8 of them, as one integer padded with zeros.
#[inline]
fn short_key(text: &[u8], start: usize, end: usize) -> u64 {
    match text.get(start..).and_then(<[u8]>::first_chunk) {
        Some(eight) => u64::from_le_bytes(*eight) & (u64::MAX >> (64 - 8 * (end - start))),
        None => text[start..end].iter().rev().fold(0, |key, byte| key << 8 | u64::from(*byte)),
    }
}

/// Like [`short_key`], for up to 16 bytes.
#[inline]
fn middle_key(text: &[u8], start: usize, end: usize) -> u128 {
    match text.get(start..).and_then(<[u8]>::first_chunk) {
        Some(sixteen) => u128::from_le_bytes(*sixteen) & (u128::MAX >> (128 - 8 * (end - start))),
        None => text[start..end].iter().rev().fold(0, |key, byte| key << 8 | u128::from(*byte)),
    }
}
