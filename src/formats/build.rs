//! Generates the data of `tokens::bpe`: two vocabularies, and the classes of all characters.
//!
//! The data come from the libraries that the tests compare token counts with, so both agree. Generated at
//! build time, they spare the server the time and memory that the libraries need to construct them at start.

use std::collections::HashMap;
use std::path::Path;
use std::{env, fs};

use regex_syntax::hir::{Class, HirKind};
use tiktoken_rs::CoreBPE;

/// Number of characters in a block. Equal blocks are stored once.
const BLOCK_CHARS: usize = 256;

/// The character classes in the patterns of the encodings, one bit each. `tokens/bpe/classes.rs` names them.
const CLASSES: [(u8, &str); 7] = [
    (1, r"[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]"),
    (2, r"[\p{Ll}\p{Lm}\p{Lo}\p{M}]"),
    (4, r"\p{N}"),
    (8, r"\s"),
    (16, r"[\r\n]"),
    (32, r"[^\s\p{L}\p{N}]"),
    (64, r"[^\r\n\p{L}\p{N}]"),
];

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let out = env::var_os("OUT_DIR").expect("cargo names it");
    let write =
        |name: &str, bytes: Vec<u8>| fs::write(Path::new(&out).join(name), bytes).expect("it is ours");
    write("o200k_base", vocabulary(&tiktoken_rs::o200k_base().expect("it is built in")));
    write("cl100k_base", vocabulary(&tiktoken_rs::cl100k_base().expect("it is built in")));
    write("classes", classes());
}

/// All tokens in the order of their rank. Each one has the ranks of the two tokens that it is merged from (3
/// bytes each, little-endian), its length (1 byte) and its bytes.
fn vocabulary(bpe: &CoreBPE) -> Vec<u8> {
    let tokens: Vec<Vec<u8>> = (0..).map_while(|rank| bpe.decode_bytes(&[rank]).ok()).collect();
    let ranks: HashMap<&[u8], u32> = tokens.iter().map(Vec::as_slice).zip(0..).collect();
    let mut out = Vec::new();
    for token in &tokens {
        let (left, right) = merged_from(token, &ranks).unwrap_or_default();
        out.extend(&left.to_le_bytes()[..3]);
        out.extend(&right.to_le_bytes()[..3]);
        out.push(u8::try_from(token.len()).expect("tokens are short"));
        out.extend(token);
    }
    out
}

/// The ranks of the two tokens that byte-pair merging joins last to form this token; `None` if merging does
/// not produce it.
fn merged_from(token: &[u8], ranks: &HashMap<&[u8], u32>) -> Option<(u32, u32)> {
    const NONE: u32 = u32::MAX;
    let rank = |from: usize, to: usize| ranks.get(&token[from..to]).copied().unwrap_or(NONE);
    let mut borders: Vec<usize> = (0..=token.len()).collect();
    // The rank of each part joined with the next part.
    let mut joined: Vec<u32> = (1..token.len()).map(|end| rank(end - 1, end + 1)).collect();
    while joined.len() > 1 {
        let lowest = *joined.iter().min()?;
        let at = joined.iter().position(|rank| *rank == lowest).filter(|_| lowest != NONE)?;
        borders.remove(at + 1);
        joined.remove(at);
        if at < joined.len() {
            joined[at] = rank(borders[at], borders[at + 2]);
        }
        if at > 0 {
            joined[at - 1] = rank(borders[at - 1], borders[at + 1]);
        }
    }
    let [start, middle, end] = borders[..] else { return None };
    Some((rank(start, middle), rank(middle, end)))
}

/// The block number of each group of [`BLOCK_CHARS`] characters, then the blocks.
fn classes() -> Vec<u8> {
    let mut all = vec![0u8; 0x11_0000];
    for (bit, pattern) in CLASSES {
        let parsed = regex_syntax::parse(pattern).expect("a pattern");
        let HirKind::Class(Class::Unicode(class)) = parsed.kind() else { panic!("{pattern} is no class") };
        for range in class.ranges() {
            all[range.start() as usize..=range.end() as usize].iter_mut().for_each(|class| *class |= bit);
        }
    }
    let mut blocks: Vec<&[u8]> = Vec::new();
    let mut out: Vec<u8> = Vec::new();
    for block in all.chunks(BLOCK_CHARS) {
        let at = blocks.iter().position(|known| *known == block).unwrap_or_else(|| {
            blocks.push(block);
            blocks.len() - 1
        });
        out.push(u8::try_from(at).expect("most blocks are alike"));
    }
    out.extend(blocks.concat());
    out
}
