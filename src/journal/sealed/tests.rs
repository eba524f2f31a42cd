//! Sealed files on the simulated disk.

use std::io::ErrorKind;

use super::*;
use crate::journal::format::{AnyHeader, SegmentHeader};
use crate::journal::sim::{Op, SimDisk};
use crate::journal::{Journal, Options, ScanFrom};
use crate::testing::{Rng, for_seeds, hex};

fn open(disk: &SimDisk) -> Journal {
    let options = Options { segment_bytes: 16 << 10, reserve_bytes: 0, ..Options::new(7) };
    Journal::open(options, Arc::new(disk.clone()), ScanFrom::Beginning, &mut |_| Ok(())).unwrap().0
}

fn read(files: &SealedFiles, body: Position) -> Option<Bytes> {
    let (block, ordinal) = block_of(body);
    files.read_block(block).unwrap().map(|mut bodies| bodies.swap_remove(ordinal))
}

fn one_file(files: &SealedFiles, bodies: &[&str]) -> Vec<Position> {
    let mut draft = files.draft().unwrap();
    let positions = bodies.iter().map(|body| draft.add(body.as_bytes()).unwrap()).collect();
    files.write(draft).unwrap();
    positions
}

#[test]
fn bodies_of_any_size_come_back_after_a_restart() {
    for_seeds(20, |seed| {
        let disk = SimDisk::new();
        let mut rng = Rng::new(seed);
        let journal = open(&disk);
        let mut draft = journal.sealed().draft().unwrap();
        let mut written = Vec::new();
        // With so many empty bodies, a block runs out of ordinals.
        let (count, longest) = [(10_000_usize, 1), (300, 300), (10, 40_000)][seed as usize % 3];
        for _ in 0..count {
            if draft.is_full() {
                let full = std::mem::replace(&mut draft, journal.sealed().draft().unwrap());
                journal.sealed().write(full).unwrap();
            }
            let body: Vec<u8> = (0..rng.below(longest)).map(|_| rng.below(200) as u8).collect();
            written.push((draft.add(&body).unwrap(), body));
            if longest > 1 && rng.chance(10) {
                draft.end_conversation().unwrap();
            }
        }
        journal.sealed().write(draft).unwrap();
        let stats = journal.sealed().stats().unwrap();

        let journal = open(&disk.after_kill());
        assert_eq!(journal.sealed().stats().unwrap(), stats);
        let text: u64 = written.iter().map(|(_, body)| text_bytes(body.len() as u32)).sum();
        assert_eq!(stats.values().map(|file| file.text_bytes.unwrap()).sum::<u64>(), text);
        for (position, body) in written.iter().step_by(count.div_ceil(300)) {
            assert_eq!(read(journal.sealed(), *position).unwrap(), body);
        }
        assert!(!stats.contains_key(&journal.sealed().draft().unwrap().number()));
        String::new()
    });
}

#[test]
fn every_flipped_bit_and_every_cut_is_noticed() {
    let disk = SimDisk::new();
    let journal = open(&disk);
    let files = journal.sealed();
    let body = one_file(files, &["quince", "medlar"])[1];
    let name = segment_file(body.segment);
    let whole = disk.contents(&name).unwrap();
    for offset in 0..whole.len() {
        disk.flip_bit(&name, offset, offset as u8 % 8);
        let is_in_header = offset < format::HEADER_BYTES;
        assert_eq!(files.read_header(body.segment).unwrap().text_bytes.is_none(), is_in_header);
        assert_eq!(read(files, body).is_some(), is_in_header, "byte {offset}");
        disk.tamper(&name, |bytes| bytes.truncate(offset));
        assert_eq!(read(files, body), None, "cut at {offset}");
        disk.tamper(&name, |bytes| bytes.clone_from(&whole));
    }
    let other = one_file(files, &["quince", "sorb"])[1];
    disk.tamper(&segment_file(other.segment), |bytes| bytes.clone_from(&whole));
    assert_eq!(read(files, other), None, "the content of another file");
    files.remove([body.segment]).unwrap();
    assert_eq!(read(files, body), None);
}

#[test]
fn a_file_that_does_not_fit_leaves_nothing() {
    let disk = SimDisk::new();
    let journal = open(&disk);
    let kept = one_file(journal.sealed(), &["quince"])[0];
    disk.set_capacity(Some(0));
    let mut draft = journal.sealed().draft().unwrap();
    let lost = draft.add(b"medlar").unwrap();
    assert_eq!(journal.sealed().write(draft).unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(disk.contents(&segment_file(lost.segment)), None);
    assert_eq!(read(journal.sealed(), kept).unwrap(), "quince");
    assert_eq!(journal.poisoned(), None);
}

#[test]
fn the_first_file_marks_the_journal_for_older_releases() {
    let disk = SimDisk::new();
    let journal = open(&disk);
    assert_eq!(disk.contents("0000000000.segment"), None);
    one_file(journal.sealed(), &["quince"]);
    let marker = disk.contents("0000000000.segment").unwrap();
    assert_eq!(SegmentHeader::decode(&marker), Ok(AnyHeader::Newer(2)));
}

#[test]
fn the_number_of_a_lost_file_is_not_used_again() {
    for has_old_marker in [false, true] {
        let disk = SimDisk::new();
        let lost = one_file(open(&disk).sealed(), &["quince"])[0].segment;
        disk.remove(&segment_file(lost)).unwrap();
        if has_old_marker {
            disk.tamper("0000000000.segment", |bytes| *bytes = marker(0));
        }
        assert!(open(&disk).sealed().draft().unwrap().number() > lost);
    }
}

#[test]
fn an_unreadable_file_is_damaged_and_still_listed() {
    let disk = SimDisk::new();
    let body = one_file(open(&disk).sealed(), &["quince"])[0];
    let journal = open(&disk);
    let files = journal.sealed();
    disk.fail(Op::Read, 1, ErrorKind::Other);
    assert_eq!(files.stats().unwrap()[&body.segment].text_bytes, None);
    disk.fail(Op::Read, 1, ErrorKind::Other);
    assert_eq!(read(files, body), None);
    assert_eq!(read(files, body).unwrap(), "quince", "the error has passed");
}

#[test]
fn golden_bytes() {
    assert_eq!(hex(&marker(FIRST_SEALED + 1)[..16]), "46504a4f55524e4c0200000001000080");
    let disk = SimDisk::new();
    let positions = one_file(open(&disk).sealed(), &["a", "", "bc"]);
    assert_eq!(positions[2], Position::new(FIRST_SEALED, 24 << 12 | 2));
    let header = "46505345414c4544000000800f000000000000004105db31";
    let block = "bee5e292180000000f00000028b52ffd200f790000010000006100000000020000006263";
    assert_eq!(hex(&disk.contents("2147483648.sealed").unwrap()), format!("{header}{block}"));
}
