//! Byte pair merging: counts the tokens of a piece that is not a token itself.
//!
//! The rule: of all neighbouring tokens that can be joined, join those whose result has the lowest rank, the
//! leftmost first. Repeat until none can be joined. For example, if `bc` has a lower rank than `ab`, then
//! `abc` becomes `a` and `bc`.
//!
//! For a short piece, each step looks at all neighbours to find the lowest rank. Longer pieces are merged in
//! stretches that overlap by one token. If both stretches give the same token there, the whole piece gives it
//! too.
//!
//! The reason: a token sequence is the result of merging its text if and only if each pair of neighbours is
//! the result of merging that pair's own text. The first merge across a border would also happen if the pair
//! stood alone.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::vocabulary::{NO_TOKEN, Vocabulary};

/// The most bytes that are merged in one stretch. A power of two.
const STRETCH_BYTES: usize = 64;
/// Tokens that begin this close to the end of a stretch may change when the text goes on.
const UNCERTAIN_BYTES: usize = 16;

/// Tokens of a piece of at least two bytes.
pub(super) fn count(vocabulary: &Vocabulary, piece: &[u8]) -> usize {
    if piece.len() <= STRETCH_BYTES / 2 {
        Stretch::<{ STRETCH_BYTES / 2 }>::merge(vocabulary, piece).tokens
    } else if piece.len() <= STRETCH_BYTES {
        Stretch::<STRETCH_BYTES>::merge(vocabulary, piece).tokens
    } else {
        count_by_stretches(vocabulary, piece).unwrap_or_else(|| count_whole(vocabulary, piece))
    }
}

/// `None` if two stretches disagree, or if the first token of a stretch reaches into its uncertain end.
fn count_by_stretches(vocabulary: &Vocabulary, piece: &[u8]) -> Option<usize> {
    let mut start = 0;
    let mut tokens = 0;
    let mut shared_len = None;
    loop {
        let end = piece.len().min(start + STRETCH_BYTES);
        let stretch = Stretch::<STRETCH_BYTES>::merge(vocabulary, &piece[start..end]);
        if shared_len.is_some_and(|len| len != stretch.next[0]) {
            return None;
        }
        if end == piece.len() {
            return Some(tokens + stretch.tokens);
        }
        let mut before = 0;
        let mut position = 0;
        while usize::from(stretch.next[position]) <= STRETCH_BYTES - UNCERTAIN_BYTES {
            before += 1;
            position = usize::from(stretch.next[position]);
        }
        if before == 0 {
            return None;
        }
        shared_len = Some(stretch.next[position] - position as u8);
        start += position;
        tokens += before;
    }
}

/// The result of merging a text of up to `MAX` bytes.
struct Stretch<const MAX: usize> {
    tokens: usize,
    /// For each position where a token begins, the position where the next one begins. Other entries have no
    /// meaning.
    next: [u8; MAX],
}

impl<const MAX: usize> Stretch<MAX> {
    /// Merges a text. A token is identified by the position of its first byte. A joint is the token that two
    /// neighbours would make (upper bits) and the position of the left one (lower bits). So the smallest
    /// joint is the next one to be merged.
    fn merge(vocabulary: &Vocabulary, text: &[u8]) -> Stretch<MAX> {
        const NONE: i32 = i32::MAX;
        const POSITION_BITS: u32 = STRETCH_BYTES.trailing_zeros();
        let joint = |token: u32, position: usize| match token {
            NO_TOKEN => NONE,
            token => (token << POSITION_BITS | position as u32) as i32,
        };

        debug_assert!(text.len() <= MAX, "a text longer than its stretch");
        let len = text.len();
        let mut ids = [0u32; MAX];
        let mut next = [0u8; MAX];
        let mut previous = [0u8; MAX];
        let mut joints = [NONE; MAX];
        let mut tokens = 0;
        let mut position = 0;
        let mut before = 0;
        while position < len {
            let (id, id_len) = vocabulary.first(text, position);
            ids[position] = id;
            next[position] = (position + id_len) as u8;
            previous[position] = before as u8;
            if tokens > 0 {
                let are_bytes = id_len == 1 && before + 1 == position;
                joints[before] = joint(
                    if are_bytes {
                        vocabulary.joined_bytes(text[before], text[position])
                    } else {
                        vocabulary.joined(ids[before], id)
                    },
                    before,
                );
            }
            tokens += 1;
            before = position;
            position += id_len;
        }
        loop {
            let least = joints.iter().fold(NONE, |least, joint| least.min(*joint));
            if least == NONE {
                return Stretch { tokens, next };
            }
            tokens -= 1;
            let id = least as u32 >> POSITION_BITS;
            let position = least as usize & (STRETCH_BYTES - 1);
            let right = usize::from(next[position]);
            let after = usize::from(next[right]);
            ids[position] = id;
            next[position] = after as u8;
            joints[position] = NONE;
            joints[right] = NONE;
            if after < len {
                previous[after] = position as u8;
                joints[position] = joint(vocabulary.joined(id, ids[after]), position);
            }
            if position > 0 {
                let before = usize::from(previous[position]);
                joints[before] = joint(vocabulary.joined(ids[before], id), before);
            }
        }
    }
}

/// Merges a text of any length, with a heap of the neighbours that can be joined.
fn count_whole(vocabulary: &Vocabulary, piece: &[u8]) -> usize {
    let len = piece.len();
    let joint = |token: u32, position: usize| Reverse(u64::from(token) << 32 | position as u64);
    let mut ids: Vec<u32> = piece.iter().map(|byte| vocabulary.byte(*byte)).collect();
    let mut next: Vec<u32> = (1..=len as u32).collect();
    let mut previous: Vec<u32> = (0..len as u32).map(|position| position.wrapping_sub(1)).collect();
    let mut joints: Vec<u32> = piece.windows(2).map(|two| vocabulary.joined_bytes(two[0], two[1])).collect();
    joints.push(NO_TOKEN);
    let known = joints.iter().enumerate().filter(|(_, token)| **token != NO_TOKEN);
    let mut heap: BinaryHeap<Reverse<u64>> = known.map(|(position, token)| joint(*token, position)).collect();
    let mut tokens = len;
    while let Some(Reverse(least)) = heap.pop() {
        let id = (least >> 32) as u32;
        let position = least as u32 as usize;
        if joints[position] != id {
            // The entry is out of date: one of the two tokens has been joined with another.
            continue;
        }
        tokens -= 1;
        let right = next[position] as usize;
        let after = next[right] as usize;
        ids[position] = id;
        next[position] = after as u32;
        joints[position] = NO_TOKEN;
        joints[right] = NO_TOKEN;
        let mut look = |position: usize, id: u32| {
            joints[position] = id;
            if id != NO_TOKEN {
                heap.push(joint(id, position));
            }
        };
        if after < len {
            previous[after] = position as u32;
            look(position, vocabulary.joined(id, ids[after]));
        }
        if position > 0 {
            let before = previous[position] as usize;
            look(before, vocabulary.joined(ids[before], id));
        }
    }
    tokens
}
