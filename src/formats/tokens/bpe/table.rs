//! Hash tables of integers, filled once: open addressing in one array.
//!
//! Invariants:
//! - About a third of the slots or more is empty, so that a search ends after a few slots, whatever the key.
//! - 0 marks an empty slot. No key and no entry is 0.
//! - The content never changes after `new`.

/// The multiplier for hashing: 2^64 divided by the golden ratio. It is odd, and its bits look random.
const MIX: u64 = 0x9e37_79b9_7f4a_7c15;

/// An integer that can be in a [`Set`]. It must not be 0.
pub(super) trait Key: Copy + PartialEq + Default {
    /// The upper bits of the hash should differ if the keys do.
    fn hash(self) -> u64;
}

impl Key for u64 {
    #[inline]
    fn hash(self) -> u64 {
        // Multiplication moves bits only upwards. Without this, the upper half of a key would change only few
        // of the upper bits of the product.
        (self ^ (self >> 32)).wrapping_mul(MIX)
    }
}

impl Key for u128 {
    #[inline]
    fn hash(self) -> u64 {
        let low = self as u64;
        let high = (self >> 64) as u64;
        (low.hash() ^ high).hash()
    }
}

/// The number of slots for `entries`, and how far a hash is shifted right to give a slot.
fn slots(entries: usize) -> (usize, u32) {
    let slots = (entries + entries / 2).next_power_of_two().max(2);
    (slots, u64::BITS - slots.trailing_zeros())
}

pub(super) struct Set<K> {
    keys: Vec<K>,
    shift: u32,
}

impl<K: Key> Set<K> {
    pub(super) fn new(keys: &[K]) -> Set<K> {
        let (slots, shift) = slots(keys.len());
        let mut set = Set { keys: vec![K::default(); slots], shift };
        for key in keys {
            let slot = set.slot(*key);
            debug_assert!(*key != K::default(), "0 marks an empty slot");
            set.keys[slot] = *key;
        }
        set
    }

    #[inline]
    pub(super) fn contains(&self, key: K) -> bool {
        self.keys[self.slot(key)] == key
    }

    /// The slot that has the key, or else the empty slot where it belongs.
    #[inline]
    fn slot(&self, key: K) -> usize {
        let last = self.keys.len() - 1;
        let mut slot = (key.hash() >> self.shift) as usize & last;
        while self.keys[slot] != key && self.keys[slot] != K::default() {
            slot = (slot + 1) & last;
        }
        slot
    }
}

/// Maps two tokens to the one that they merge into. An entry holds all three in one integer.
///
/// Most pairs of tokens do not merge. `occurring` is a bit filter with a bit for the hash of each pair that
/// merges, and rules out nine in ten of the other pairs. Unlike the entries, it is small enough to stay in
/// the processor's cache.
pub(super) struct Merges {
    entries: Vec<u64>,
    shift: u32,
    occurring: Vec<u64>,
}

impl Merges {
    /// Tokens are less than 2^18.
    const TOKEN_BITS: u32 = 18;
    /// Set in every entry, so that none is 0.
    const TAKEN: u64 = 1 << 63;
    /// 2^21 bits are at least ten for each merge.
    const OCCURRING_BITS: u32 = 21;

    pub(super) fn new(merges: &[(u32, u32, u32)]) -> Merges {
        let (slots, shift) = slots(merges.len());
        let occurring = vec![0; 1 << (Merges::OCCURRING_BITS - u64::BITS.trailing_zeros())];
        let mut table = Merges { entries: vec![0; slots], shift, occurring };
        for (left, right, joined) in merges {
            assert!(
                left.max(right).max(joined) >> Merges::TOKEN_BITS == 0,
                "a larger vocabulary than was thought of"
            );
            let key = Merges::key(*left, *right);
            let slot = table.slot(key);
            table.entries[slot] = key << Merges::TOKEN_BITS | u64::from(*joined) | Merges::TAKEN;
            let (word, bit) = Merges::occurrence(key);
            table.occurring[word] |= bit;
        }
        table
    }

    #[inline]
    pub(super) fn get(&self, left: u32, right: u32) -> Option<u32> {
        let key = Merges::key(left, right);
        let (word, bit) = Merges::occurrence(key);
        if self.occurring[word] & bit == 0 {
            return None;
        }
        let entry = self.entries[self.slot(key)];
        (entry != 0).then_some(entry as u32 & ((1 << Merges::TOKEN_BITS) - 1))
    }

    #[inline]
    fn key(left: u32, right: u32) -> u64 {
        u64::from(left) << Merges::TOKEN_BITS | u64::from(right)
    }

    /// The word in `occurring`, and the bit in it, for the hash of a key.
    #[inline]
    fn occurrence(key: u64) -> (usize, u64) {
        let hash = key.wrapping_mul(MIX) >> (u64::BITS - Merges::OCCURRING_BITS);
        ((hash / 64) as usize, 1 << (hash % 64))
    }

    #[inline]
    fn slot(&self, key: u64) -> usize {
        let last = self.entries.len() - 1;
        let mut slot = (key.wrapping_mul(MIX) >> self.shift) as usize & last;
        while self.entries[slot] != 0 && (self.entries[slot] & !Merges::TAKEN) >> Merges::TOKEN_BITS != key {
            slot = (slot + 1) & last;
        }
        slot
    }
}
