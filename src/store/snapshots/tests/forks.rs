//! Snapshots of a fork that is still being copied.

use std::ops::Range;

use bytes::Bytes;

use crate::conversation::{
    Action, Due, EVENT_RUN, Fill, FillPart, FrameLocation, Outcome, Records, SourceRef, Uncopied,
};
use crate::store::testing::{Fixture, id};
use crate::store::{Applied, Extent};

const EVENTS: u64 = 900;

/// A conversation with many events, each with an id of its own.
fn long() -> Fixture {
    let mut source = Fixture::new(0);
    source.put(0);
    for event in 1..=EVENTS {
        source.append_with_id(0, event);
    }
    source
}

fn records(source: &Fixture, seqs: Range<u64>) -> Records {
    let id = id("c0");
    source.store.read(&id, |c, outside| c.records(&id, outside, seqs)).unwrap().unwrap().unwrap()
}

#[test]
fn a_snapshot_has_what_a_fork_has_so_far() {
    let source = long();
    let planned = source.store.read(&id("c0"), |c, outside| c.plan_fork(&id("c0"), outside, EVENTS));
    let mut begun = planned.unwrap().unwrap().unwrap().finish(Vec::new(), &[]);
    begun.source.reference = SourceRef::Pin { group: 7, first_pin: 20, pin: 30 };
    let from = begun.source.clone();
    let fill = |part| Action::Fill(Fill { source: from.clone(), part });

    let mut here = Fixture::new(0);
    here.command("fork", Action::Fork(Box::new(begun)));
    let Outcome::Filled(Uncopied { records_before, .. }) = here.command("fork", fill(FillPart::Nothing))
    else {
        panic!("it is a fork")
    };
    let first_seq = records_before - EVENT_RUN;
    assert!(first_seq > 1);
    here.command("fork", fill(FillPart::Records(records(&source, first_seq..records_before))));

    let mut blocks = Vec::new();
    let exported = here.store.export(&Default::default(), &mut |block| {
        blocks.push(block.encode());
        Ok(())
    });
    exported.unwrap();
    let mut blocks = blocks.into_iter().map(|block| Ok((FrameLocation::default(), block)));
    let at = Applied { term: 1, leader: 1, index: here.index };
    let mut there = Fixture::new(0);
    there.store.install(Extent::Whole, at, Bytes::new(), &mut blocks).unwrap();
    there.store.verify().unwrap();
    assert_eq!(there.store.by_lookup_key(Due::Fork { group: 7, pin: 30 }).unwrap(), Some(id("fork")));
    there.index = here.index;
    assert_eq!(there.store.logical_digest().unwrap(), here.store.logical_digest().unwrap());

    // Both can go on from there.
    let body = Bytes::from_static(br#""role":"user","parts":[],"metadata":{}"#);
    let bodies = vec![body; EVENTS as usize];
    for part in [FillPart::Records(records(&source, 1..first_seq)), FillPart::Bodies { first_seq: 1, bodies }]
    {
        for replica in [&mut here, &mut there] {
            replica.command("fork", fill(part.clone()));
            replica.store.checkpoint().unwrap();
        }
    }
    there.store.verify().unwrap();
    assert_eq!(there.store.logical_digest().unwrap(), here.store.logical_digest().unwrap());
    assert_eq!(there.store.read(&id("fork"), |c, _| c.copied_from().is_none()).unwrap(), Some(true));
    assert_eq!(there.store.find_event(&id("fork"), 7).unwrap(), Some((vec![7], EVENTS)));
}
