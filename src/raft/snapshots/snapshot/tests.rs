//! Snapshots between nodes: complete ones, interrupted ones, and one that is installed after a crash.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::entry::RaftEntry;

use super::*;
use crate::conversation::{Action, ConversationId, ErasuresDone, FrameLocation, Switch};
use crate::journal::Disk;
use crate::metrics::Metrics;
use crate::raft::recovery;
use crate::raft::replication::rpc::{Wanted, method};
use crate::raft::testing::{
    Call, Cluster, Fate, GROUPS, append, check_lists, crash, dump, dump_all, fill, group_of, id,
    journal_options, locations, lose_index, numbered, open_disk, put, recovery_settings, start, write,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_rebuilds_a_group_on_an_empty_node() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let source = start(from.path()).await;
    fill(&source, 0, 8).await;
    source.checkpoint().await;
    let target = start(to.path()).await;
    for group in 0..usize::from(GROUPS) {
        let snapshot = group_of(&source, group).raft.get_snapshot().await.unwrap().unwrap();
        let group = group_of(&target, group);
        install(&group.store, &group.log, &snapshot.meta, snapshot.snapshot).await.unwrap();
        group.store.ensure_verified().unwrap();
    }
    let expected = dump_all(&source, 9);
    assert_eq!(dump_all(&target, 9), expected);
    check_lists(&target).await;

    // The installed state is in the journal, so it survives without a checkpoint and without the index.
    crash(target).await;
    lose_index(to.path());
    let disk: Arc<dyn Disk> = open_disk(to.path());
    let recovery = recovery_settings(to.path(), GROUPS);
    let recovered = recovery::recover(&recovery, &journal_options(), &disk, &Metrics::new()).unwrap();
    let seen: Vec<String> = (0..9).map(|n| dump(&recovered.groups[n % usize::from(GROUPS)].0, n)).collect();
    assert_eq!(seen, expected);
    recovered.journal.shutdown();
    source.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incomplete_snapshot_is_rejected() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let source = start(from.path()).await;
    let target = start(to.path()).await;
    fill(&source, 0, 1).await;
    source.checkpoint().await;
    let mut blocks = Vec::new();
    let mut collect = |block: Block| {
        blocks.push(block.encode());
        Ok(())
    };
    let store = group_of(&source, 0).store.clone();
    store.export(&Receiver::default(), &mut collect).unwrap();
    blocks.remove(0);
    let location = FrameLocation { segment: 0, offset: 0 };
    let mut damaged = blocks.into_iter().map(|block| Ok((location, block)));
    let (at, membership) = store.persisted_state();
    let rejected = group_of(&target, 0).store.install(Extent::Whole, at.unwrap(), membership, &mut damaged);
    assert!(rejected.is_err());
    source.shutdown().await;
    target.shutdown().await;
}

/// For each transfer: the base that the receiver named, and whether it continued an interrupted one.
fn announced(cluster: &Cluster) -> Vec<(Option<u64>, bool)> {
    let wanted = cluster.net.seen(method::SNAPSHOT_BEGIN, |_, response| Wanted::decode(response).unwrap());
    wanted
        .into_iter()
        .filter_map(|wanted| match wanted {
            Wanted::Changes { base, resume, .. } => Some((base, resume.is_some())),
            Wanted::Nothing(_) => None,
        })
        .collect()
}

fn was_sent(cluster: &Cluster, conversation: &ConversationId) -> bool {
    let needle = conversation.as_str().as_bytes();
    // The id is followed by a length and not by a digit. Otherwise longer ids would match too.
    let is_it = |window: &[u8]| window.starts_with(needle) && !window[needle.len()].is_ascii_digit();
    let is_in = |call: &Call, _: &Bytes| call.body.windows(needle.len() + 4).any(is_it);
    cluster.net.seen(method::SNAPSHOT_BLOCKS, is_in).contains(&true)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_replica_gets_what_it_lacks_by_snapshot() {
    let mut cluster = Cluster::start().await;
    cluster.fill(0..6).await;
    cluster.agree(6).await;
    cluster.cut(2);
    cluster.fill(4..8).await;
    cluster.leader().purge().await;
    cluster.heal(2);
    let expected = cluster.agree(8).await;
    let announced = announced(&cluster);
    assert!(matches!(announced[..], [(Some(_), false)]), "{announced:?}");
    let sent: Vec<bool> = (0..8).map(|n| was_sent(&cluster, &id(n))).collect();
    assert_eq!(sent, [false, false, false, false, true, true, true, true]);

    // The installed state is in the journal. Restart first with the index, then without it.
    cluster.restart(2).await;
    assert_eq!(cluster.agree(8).await, expected);
    cluster.kill(2).await;
    lose_index(cluster.dirs[2].path());
    cluster.launch(2).await;
    cluster.leader().fill(1).await;
    cluster.agree(8).await;
    cluster.stop().await;
}

/// Its log is purged, and conversations that do not exist are in no block.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_replica_loses_what_was_erased_meanwhile() {
    let mut cluster = Cluster::start().await;
    cluster.fill(0..6).await;
    cluster.agree(6).await;
    cluster.cut(2);
    let leader = cluster.leader();
    for n in [1, 2, 4] {
        leader.write(n, Action::Erase).await;
    }
    leader.write(4, put()).await;
    leader.write(4, append(&["another generation".to_owned()], None)).await;
    leader.purge().await;
    cluster.heal(2);
    let expected = cluster.agree(6).await;
    assert!(expected[1].ends_with("absent") && expected[2].ends_with("absent"), "{expected:?}");
    assert!(expected[4].contains("another generation") && !expected[4].contains("message 4"));
    assert!(matches!(announced(&cluster)[..], [(Some(_), false)]));
    let digests =
        |cluster: &Cluster| [0, 1, 2].map(|n| cluster.node(n).group.store.logical_digest().unwrap());
    assert!(digests(&cluster).iter().all(|digest| digest.is_some() && *digest == digests(&cluster)[0]));

    // The lists of generations and erasures lie in the journal, too.
    cluster.kill(2).await;
    lose_index(cluster.dirs[2].path());
    cluster.launch(2).await;
    cluster.leader().write(2, put()).await;
    cluster.agree(6).await;
    assert!(digests(&cluster).iter().all(|digest| *digest == digests(&cluster)[0]));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_transfer_continues_where_it_stopped() {
    interrupt_a_transfer(method::SNAPSHOT_BLOCKS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_compressed_transfer_continues_where_it_stopped() {
    interrupt_a_transfer(method::SNAPSHOT_COMPRESSED).await;
}

async fn interrupt_a_transfer(carrier: u16) {
    let mut cluster = Cluster::start().await;
    let compresses = carrier == method::SNAPSHOT_COMPRESSED;
    for node in 0..3 {
        cluster.node(node).shared.compresses_snapshots.store(compresses, Ordering::Relaxed);
    }
    cluster.cut(2);
    cluster.fill(0..12).await;
    cluster.leader().purge().await;
    let mut blocks = 0;
    cluster.net.judge(move |_, call| {
        let is_block = call.method == carrier;
        blocks += u32::from(is_block);
        if is_block && [3, 11].contains(&blocks) { Fate::Lost } else { Fate::Served }
    });
    cluster.heal(2);
    // A conversation that arrived before the interruption changes while the transfer continues.
    cluster.leader().fill(0).await;
    cluster.agree(12).await;
    let announced = announced(&cluster);
    assert!(announced.iter().filter(|(_, resumed)| *resumed).count() >= 1, "{announced:?}");
    cluster.restart(2).await;
    // Without heartbeats, only a write tells it what is committed.
    cluster.leader().fill(1).await;
    cluster.agree(12).await;
    cluster.stop().await;
}

/// The next sender would send the erased conversation, which must not follow the record of its erasure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_continued_transfer_keeps_no_erasure_that_its_sender_has_not_applied() {
    let cluster = Cluster::start().await;
    cluster.cut(2);
    cluster.fill(0..2).await;
    let leader = cluster.leader();
    leader.write(1, Action::Erase).await;
    let erased_at = leader.group.store.applied().unwrap().index;
    let mut blocks = Vec::new();
    let mut collect = |block: Block| {
        blocks.push(block.encode());
        Ok(())
    };
    leader.group.store.export(&Receiver::default(), &mut collect).unwrap();
    let target = &cluster.node(2).group;
    let mut import = Import::begin(target.log.clone(), &target.store, None, erased_at).await.unwrap();
    import.write(blocks).await.unwrap();
    import.resume(erased_at).await.unwrap();
    assert_eq!(import.told().unwrap().upto, Some(id(0)));
    import.resume(erased_at - 1).await.unwrap();
    assert_eq!(import.told(), None);
    drop(import);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receiver_that_dies_between_blocks_begins_again() {
    let mut cluster = Cluster::start().await;
    cluster.fill(0..4).await;
    cluster.agree(4).await;
    cluster.cut(2);
    cluster.fill(2..10).await;
    cluster.leader().purge().await;
    let (tx, mut died) = tokio::sync::mpsc::unbounded_channel();
    let mut blocks = 0;
    cluster.net.judge(move |net, call| {
        let is_block = call.method == method::SNAPSHOT_BLOCKS;
        blocks += u32::from(is_block);
        if is_block && blocks == 5 {
            net.cut(call.to);
            tx.send(call.to).unwrap();
        }
        Fate::Served
    });
    cluster.heal(2);
    assert_eq!(died.recv().await, Some(3));
    cluster.restart(2).await;
    cluster.heal(2);
    cluster.agree(10).await;
    cluster.restart(2).await;
    cluster.agree(10).await;
    cluster.stop().await;
}

/// A crash in the middle of an installation leaves a partial state in the index. Recovery installs the
/// snapshot again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_install_is_finished_by_recovery() {
    let mut cluster = Cluster::start().await;
    cluster.fill(0..6).await;
    cluster.agree(6).await;
    cluster.cut(2);
    cluster.fill(3..9).await;
    let leader = cluster.leader();
    let node = cluster.node(2);
    leader.checkpoint().await;
    let source = &leader.group.store;
    let store = &node.group.store;
    let log = &node.group.log;
    let here = store.applied().unwrap().index;
    let (at, membership) = source.persisted_state();
    let mut import = Import::begin(log.clone(), store, Some(here), at.unwrap().index).await.unwrap();
    let mut export = Export::start(source.clone(), Receiver { base: Some(here), ..Receiver::default() });
    while let Some(blocks) = export.next().await.unwrap() {
        import.write(blocks).await.unwrap();
    }
    let commit = encode_commit(at.unwrap(), &codec::membership_of(&membership).unwrap());
    log.write_synced(FrameKind::ImportCommit, &commit).await.unwrap();
    let (base, frames) = import.committed();
    let last = frames[frames.len() - 2].0;
    let journal = node.journal.clone();
    let installed = Installed { extent: Extent::after(base), applied: at.unwrap(), membership, frames };
    let interrupted = installed.load(store, &|at, len| {
        if at == last { Err(io::Error::other("killed")) } else { journal.read(at.segment, at.offset, len) }
    });
    assert!(interrupted.is_err());
    drop(journal);

    let expected = leader.dumps(9);
    cluster.restart(2).await;
    assert_eq!(cluster.node(2).group.store.applied(), at);
    cluster.node(2).group.store.ensure_verified().unwrap();
    assert_eq!(cluster.node(2).dumps(9), expected);
    cluster.heal(2);
    cluster.leader().fill(0).await;
    cluster.agree(9).await;

    // The index contains the snapshot now, and the journal has no frame that says what was purged for it.
    cluster.node(2).checkpoint().await;
    cluster.restart(2).await;
    assert_eq!(cluster.node(2).group.log.with(|log| log.purged.map(|id| id.index)), at.map(|at| at.index));
    cluster.leader().fill(1).await;
    cluster.agree(9).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_share_their_bodies_after_a_wipe_and_on_another_node() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let source = start(from.path()).await;
    let target = start(to.path()).await;
    write(&source, 0, put()).await;
    write(&source, 0, append(&numbered("first", 301), None)).await;
    write(&source, 0, Action::rewind(1, None)).await;
    write(&source, 0, append(&numbered("second", 300), None)).await;
    for to_seq in [2, 302, 2, 302] {
        write(&source, 0, Action::Switch(Switch { to_seq, ..Switch::default() })).await;
    }
    let events_and_bodies = |node| {
        let all = locations(&group_of(node, 0).store, 0, u64::MAX);
        (all.len(), all.iter().map(|at| (at.segment, at.offset)).collect::<HashSet<_>>().len())
    };
    assert_eq!(events_and_bodies(&source), (1801, 601));
    source.wipe().await.unwrap();
    assert_eq!(events_and_bodies(&source), (1801, 601));

    source.checkpoint().await;
    let snapshot = group_of(&source, 0).raft.get_snapshot().await.unwrap().unwrap();
    let group = group_of(&target, 0);
    install(&group.store, &group.log, &snapshot.meta, snapshot.snapshot).await.unwrap();
    group.store.ensure_verified().unwrap();
    assert_eq!(events_and_bodies(&target), (1801, 601));
    assert_eq!(dump_all(&target, 1), dump_all(&source, 1));
    source.shutdown().await;
    target.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_replica_that_never_had_an_entry_skips_the_wipe_of_earlier_erasures() {
    let from = tempfile::tempdir().unwrap();
    let source = start(from.path()).await;
    write(&source, 0, put()).await;
    write(&source, 0, Action::Erase).await;
    let group = group_of(&source, 0);
    group.write(ErasuresDone::new(group.store.applied().unwrap().index, 2_000).encode()).await.unwrap();
    source.checkpoint().await;
    for has_entry in [false, true] {
        let to = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = open_disk(to.path());
        let settings = recovery_settings(to.path(), GROUPS);
        let target = recovery::recover(&settings, &journal_options(), &disk, &Metrics::new()).unwrap();
        let (store, log) = &target.groups[0];
        let log = LogStore::new(0, target.journal.clone(), log.clone());
        if has_entry {
            // The entry is never applied, as if the node had stopped before it learnt of the commit.
            let first = types::log_id(Applied { index: 0, ..group.store.applied().unwrap() });
            log.begin_with(types::Entry::new_blank(first)).await.unwrap();
        }
        let snapshot = group.raft.get_snapshot().await.unwrap().unwrap();
        install(store, &log, &snapshot.meta, snapshot.snapshot).await.unwrap();
        assert_eq!(store.shared.wipes.due_at(Duration::ZERO).is_some(), has_entry);
        target.journal.shutdown();
    }
    source.shutdown().await;
}
