//! Chats in a made-up language. Its words follow Zipf's law, so a keyword matches as seldom as in real prose.

use crate::text::Random;
use std::ops::Range;

const VOCABULARY: f64 = 50_000.0;
/// About as frequent as in English.
const LETTERS: &[u8] = b"eeeeeetttttaaaaooooiiiinnnnssshhhrrrddllcumwfgypbvk";
/// The frequency ranks of the query's words. Nine in ten chats of 10 KB contain at least one of them.
const KEYWORD_RANKS: [u64; 5] = [100, 300, 1_000, 3_000, 10_000];
/// The role and the bytes of each message of a turn.
const TURN: [(&str, usize); 2] = [("user", 300), ("assistant", 1_700)];

/// The chats of some users, who all have the same amount of text.
#[derive(Clone, Copy)]
pub(super) struct Histories {
    /// Makes the names of the users unique.
    pub(super) name: &'static str,
    pub(super) users: u64,
    /// Of each user.
    pub(super) chats: u64,
    /// Of each chat.
    pub(super) kilobytes: usize,
}

impl Histories {
    pub(super) fn user_names(self) -> impl Iterator<Item = String> {
        (0..self.users).map(move |user| format!("{}{user}", self.name))
    }

    pub(super) fn text_bytes(self) -> u64 {
        self.users * self.chats * self.kilobytes as u64 * 1_000
    }

    /// The chats of the user with this number. A chat's number is also the seed of its text.
    pub(super) fn chats_of(self, user: u64) -> Range<u64> {
        user * self.chats..(user + 1) * self.chats
    }

    /// The role and the text of each message.
    pub(super) fn messages(self, chat: u64) -> Vec<(&'static str, String)> {
        let mut random = Random::new(chat);
        let turns = self.kilobytes * 1_000 / (TURN[0].1 + TURN[1].1);
        TURN.repeat(turns).into_iter().map(|(role, bytes)| (role, prose(&mut random, bytes))).collect()
    }
}

pub(super) fn keywords() -> [String; 5] {
    KEYWORD_RANKS.map(|rank| word(rank).collect())
}

fn prose(random: &mut Random, bytes: usize) -> String {
    let mut text = String::new();
    while text.len() < bytes {
        let rank = VOCABULARY.powf(random.below(1_000_000) as f64 / 1e6);
        text.extend(word(rank as u64));
        text.push_str(match random.below(100) {
            0..2 => ".\n\n",
            2..7 => ". ",
            7..13 => ", ",
            _ => " ",
        });
    }
    text.truncate(bytes);
    text
}

/// Rarer words are longer.
fn word(rank: u64) -> impl Iterator<Item = char> {
    let mut random = Random::new(rank);
    (0..2 + rank.ilog2() / 2).map(move |_| LETTERS[random.below(LETTERS.len() as u64) as usize].into())
}
