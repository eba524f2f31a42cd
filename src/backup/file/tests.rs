//! Writes backups without a server, and reads or resumes them.

use std::fs;
use std::sync::Arc;

use super::*;
use crate::backup::chain::Chain;
use crate::backup::erased::Erased;
use crate::conversation::{
    Action, ChangeKind, Command, ConversationId, IdempotencyRecord, Restore, RestoredKeys, RestoredVersion,
};
use crate::shards::{Cursor, RestoringCommand};

/// An excerpt of a conversation without events: its creation if `after` is `None`, then these keys.
fn excerpt(id: &str, after: Option<u64>, keys: &[u8], next: Option<Cursor>) -> Excerpt {
    let body = [1; 16];
    let at_ms = 5;
    let record =
        IdempotencyRecord { first_seq: 1, count: 1, version: 1, body, at_ms, created: false, rewound: None };
    let restored = keys.iter().map(|key| ([*key; 16], record)).collect();
    let versions = if after.is_none() {
        vec![RestoredVersion::Change(ChangeKind::Created(Arc::default()))]
    } else {
        vec![]
    };
    let restored = RestoredKeys { after: 0, keys: restored };
    let restore = Restore { after, versions, keys: Some(restored), ..Restore::default() };
    let id = ConversationId::parse(id).unwrap();
    let command = Command::new(id.clone(), 5, Action::Restore(restore)).encode();
    let digest = (0, 0);
    let keys = keys.len() as u64;
    let first_version = 0;
    let command =
        RestoringCommand { after, upto: 0, digest, keys, command, first_version, links: Vec::new() };
    Excerpt { id: id.as_str().to_owned(), commands: vec![command], next }
}

fn keep(excerpt: &Excerpt, walk: &mut Walk, writer: &mut Writer) {
    walk.take(excerpt).unwrap();
    writer.add(&excerpt.encode()).unwrap();
    writer.flush().unwrap();
}

#[test]
fn a_backup_interrupted_within_keys_resumes_before_them() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("b.partial");
    let mut walk = Walk::default();
    let header = Header::new("cluster");
    let mut writer = Writer::open(&path, &header, &[], &mut walk).unwrap();
    let amid = Cursor { version: 1, key: 2, keys: 2, ..Cursor::default() };
    keep(&excerpt("a", None, &[1, 2], None), &mut walk, &mut writer);
    let whole = fs::metadata(&path).unwrap().len();
    keep(&excerpt("b", None, &[1, 2], Some(amid)), &mut walk, &mut writer);
    drop(writer);

    let mut walk = Walk::default();
    let mut writer = Writer::open(&path, &header, &[], &mut walk).unwrap();
    assert_eq!((walk.position(), walk.sum().keys), ((Some("a"), None), 2));
    assert_eq!(fs::metadata(&path).unwrap().len(), whole);
    keep(&excerpt("b", None, &[2, 3], Some(amid)), &mut walk, &mut writer);
    let again = walk.take(&excerpt("b", Some(0), &[4, 2], None)).unwrap_err().0;
    assert!(again.contains("forgotten and used again"), "{again}");
}

#[test]
fn an_interrupted_backup_resumes_before_what_was_missing() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("b.partial");
    let header = Header::new("cluster");
    let mut walk = Walk::default();
    let mut writer = Writer::open(&path, &header, &[], &mut walk).unwrap();
    keep(&excerpt("a", None, &[], None), &mut walk, &mut writer);
    let conversations = [("b".to_owned(), "damaged".to_owned())].into();
    writer.add_missing(Missing { conversations, ..Missing::default() }).unwrap();
    keep(&excerpt("c", None, &[], None), &mut walk, &mut writer);
    drop(writer);

    let mut walk = Walk::default();
    Writer::open(&path, &header, &[], &mut walk).unwrap();
    assert_eq!((walk.position(), walk.missing().len()), ((Some("a"), None), 0));
}

/// A backup that ends with these erasures. Conversation `a` breaks off after its creation.
fn broken_off(path: &Path, erasures: &str) -> Result<Sum, String> {
    let mut walk = Walk::default();
    let mut writer = Writer::open(path, &Header::new("cluster"), &[], &mut walk).unwrap();
    let next = Some(Cursor { version: 1, ..Cursor::default() });
    keep(&excerpt("a", None, &[], next), &mut walk, &mut writer);
    keep(&Excerpt { id: "a".to_owned(), commands: Vec::new(), next: None }, &mut walk, &mut writer);
    keep(&excerpt("b", None, &[], None), &mut walk, &mut writer);
    let erasures = erased::parse(erasures).unwrap();
    walk.take_erased(&erasures).unwrap();
    writer.add_erased(&erasures).unwrap();
    writer.finish(End { sum: walk.sum(), ..End::default() }).unwrap();

    let mut reader = Reader::open(path).unwrap();
    let mut walk = Walk::default();
    while reader.next(&mut walk)?.is_some() {}
    Ok(walk.sum())
}

#[test]
fn only_an_erased_conversation_may_break_off() {
    let dir = tempfile::tempdir().unwrap();
    let [a, b] = ["a", "b"].map(|id| ConversationId::parse(id).unwrap());
    let digest = |id: &ConversationId| u128::from_be_bytes(id.digest());
    let erasure = |id| {
        format!(r#"{{"digest":"{:032x}","below_version":2,"erased_at":"2026-11-21T08:00:00Z"}}"#, digest(id))
    };
    let path = dir.path().join("whole");
    let sum = Sum { conversations: 2, versions: 2, keys: 0, erasures: 1 };
    assert_eq!(broken_off(&path, &erasure(&a)), Ok(sum));
    let mut erased = Erased::default();
    Chain::open(&[path]).unwrap().erasures(|erasures| Ok(erased.add_saved(&erasures)?)).unwrap();
    assert!(erased.has(&a, 0) && !erased.has(&a, 2) && !erased.has(&b, 0));
    let rejected = broken_off(&dir.path().join("other"), &erasure(&b)).unwrap_err();
    assert!(rejected.contains("a is not whole"), "{rejected}");
}

#[test]
fn end_blocks_with_and_without_log_positions_are_read() {
    let older = r#"{"conversations":1,"versions":2,"keys":3,"erasures":4}"#;
    let mut end: End = serde_json::from_str(older).unwrap();
    assert_eq!((end.sum.keys, end.applied.len()), (3, 0));
    end.applied.insert(7, 9);
    let newer = serde_json::to_string(&end).unwrap();
    assert_eq!(newer, r#"{"conversations":1,"versions":2,"keys":3,"erasures":4,"applied":{"7":9}}"#);
    assert_eq!(serde_json::from_str::<Sum>(&newer).unwrap(), end.sum, "as older versions read it");
}

#[test]
fn a_file_that_is_no_backup_is_not_changed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("b.partial");
    let header = Header::new("cluster");
    for theirs in ["mine", &"mine ".repeat(100), "fastpaca backup\n and more"] {
        fs::write(&path, theirs).unwrap();
        let rejected = Writer::open(&path, &header, &[], &mut Walk::default()).err().unwrap().to_string();
        assert!(rejected.contains("it is left as it is"), "{rejected}");
        assert_eq!(fs::read(&path).unwrap(), theirs.as_bytes());
    }
    fs::write(&path, "").unwrap();
    Writer::open(&path, &header, &[], &mut Walk::default()).map(drop).unwrap();
    assert_eq!(Reader::open(&path).unwrap().header(), &header);
}

#[test]
fn a_backup_resumes_with_its_own_inventory_unless_that_is_cut_off() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("b.partial");
    let open = |entry: u8| {
        let header = Header { inventory: Some(2), ..Header::new("cluster") };
        Writer::open(&path, &header, &[[entry; 24]; 2], &mut Walk::default()).map(drop).unwrap();
        Reader::open(&path).unwrap().inventory().unwrap().0[1][0]
    };
    assert_eq!([open(1), open(2)], [1, 1]);
    let whole = fs::read(&path).unwrap();
    assert!(whole.ends_with(&[&b"\x50\x2a\x4d\x18\x30\0\0\0"[..], &[1; 48]].concat()));
    fs::write(&path, &whole[..whole.len() - 1]).unwrap();
    assert_eq!(open(3), 3);
}

#[test]
fn an_incomplete_backup_is_no_base() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("b");
    let mut writer = Writer::open(&path, &Header::new("cluster"), &[], &mut Walk::default()).unwrap();
    writer.add_missing(Missing::of_groups([(7, "halted".to_owned())].into())).unwrap();
    writer.finish(End::default()).unwrap();
    assert!(
        Reader::open(&path).unwrap().check_complete().unwrap_err().to_string().ends_with("it is incomplete")
    );
}
