//! Every fault with three nodes, in a short version for CI. `FASTPACA_TEST_CYCLES` repeats the faults.
//!
//! The leader of the first conversation follows in others, so a fault of [`Target::Leader`] hits both roles.

use support::cluster::Shape;
use support::cycles;
use support::faults::can_trace;

use crate::ONE_AT_A_TIME;
use crate::damaged::Harm;
use crate::fault::{Fault, Target};
use crate::run::{Plan, run, seed};

/// Number of operations for each fault, and for the time before the first one.
const SHARE: usize = 300;
/// The same if each operation is slow.
const SLOW_SHARE: usize = 40;

const NODES: usize = 3;

/// Applies the faults in turn under load, repeated by `FASTPACA_TEST_CYCLES`.
pub(crate) async fn scenario(name: &'static str, shape: Shape, faults: &[Fault]) {
    let _alone = ONE_AT_A_TIME.lock().await;
    let faults = faults.repeat(cycles(1) as usize);
    let operations = SHARE * (faults.len() + 1);
    run(seed(), Plan { name, shape, faults, operations }).await;
}

const ON_LOOPBACK: Shape = Shape {
    size: NODES,
    hosts: false,
    clocks: false,
    disks: false,
    more_disk_bytes: 0,
    slow_syncs: false,
    seals: false,
};
const ON_HOSTS: Shape = Shape { hosts: true, ..ON_LOOPBACK };

#[tokio::test(flavor = "multi_thread")]
async fn kills_of_each_role_and_of_all_together() {
    let faults = [Fault::Kill(Target::Leader), Fault::Kill(Target::Follower), Fault::KillAll];
    scenario("kills", ON_LOOPBACK, &faults).await;
}

/// The clients' erasures make every node seal and seal again all the time. After the damage, only one node's
/// sealed files are whole. The second time, it is a node that has just repaired them.
#[tokio::test(flavor = "multi_thread")]
async fn kills_and_damage_while_sealing() {
    let faults = [Fault::KillAll, Fault::DamageAllBut(0), Fault::DamageAllBut(1)];
    scenario("sealing", Shape { seals: true, ..ON_LOOPBACK }, &faults).await;
}

/// The node has lost entries that it had acknowledged, and perhaps votes.
#[tokio::test(flavor = "multi_thread")]
async fn restarts_with_a_damaged_journal() {
    let faults = [
        Fault::KillAndDamage(Target::Leader, Harm::Truncate),
        Fault::KillAndDamage(Target::Follower, Harm::Flip),
    ];
    scenario("damaged-journal", ON_LOOPBACK, &faults).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: `make soak` runs it"]
async fn damage_while_nodes_are_replaced() {
    let faults = [0, 1].map(Fault::ReplaceWithDamageAllBut);
    scenario("damage-replaced", Shape { seals: true, ..ON_LOOPBACK }, &faults).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_replaced_slowly() {
    scenario("replaced", ON_LOOPBACK, &[Fault::ReplaceSlowly(2)]).await;
}

/// A node stops for longer than its lease, is starved, or has a disk that hangs, like a cloud volume that is
/// detached without an error. With a starved leader, followers may have applied entries that it has not
/// applied yet.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_stand_still() {
    let mut faults = vec![Fault::Pause(Target::Leader), Fault::Starve(Target::Leader)];
    if can_trace() {
        faults.push(Fault::HangDisk(Target::Leader));
    }
    scenario("stopped", ON_LOOPBACK, &faults).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_killed_while_another_is_demoted() {
    scenario("demoted", ON_LOOPBACK, &[Fault::DemoteAndKillNext(Target::Leader)]).await;
}

/// Packets are only delayed if the kernel has netem. Otherwise the test prints that they are not.
#[tokio::test(flavor = "multi_thread")]
async fn partitions_loss_and_delay() {
    let faults = [
        Fault::Isolate(Target::Leader),
        Fault::Deafen(Target::Leader),
        Fault::Mute(Target::Leader),
        Fault::Lossy { percent: 5, delay_ms: 20 },
    ];
    scenario("partitions", ON_HOSTS, &faults).await;
}

/// `clocks.rs` also sets a clock back.
#[tokio::test(flavor = "multi_thread")]
async fn a_clock_jumps_ahead() {
    let faults = [Fault::ClockJump(Target::Leader, 30 * 86_400)];
    scenario("clocks", Shape { clocks: true, ..ON_LOOPBACK }, &faults).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk() {
    let faults = [Fault::FillDisk(Target::Leader)];
    scenario("full-disk", Shape { disks: true, ..ON_LOOPBACK }, &faults).await;
}

/// Votes are synced, which on these disks takes most of the time of an election.
#[tokio::test(flavor = "multi_thread")]
async fn disks_that_sync_slowly() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let faults = [Fault::Kill(Target::Leader)].repeat(cycles(1) as usize);
    let operations = SLOW_SHARE * (faults.len() + 1);
    let shape = Shape { slow_syncs: true, ..ON_LOOPBACK };
    run(seed(), Plan { name: "slow-syncs", shape, faults, operations }).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: `make soak` runs it"]
async fn a_rolling_restart_loses_nothing() {
    scenario("rolling", ON_LOOPBACK, &[Fault::RollingRestart]).await;
}

/// Each pair of nodes uses a version that both speak. Clients notice no difference between the versions.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_upgrade() {
    let faults = [Fault::Upgrade(0), Fault::Upgrade(1), Fault::Kill(Target::Leader), Fault::Upgrade(2)];
    let _alone = ONE_AT_A_TIME.lock().await;
    let plan = Plan { name: "upgrade", shape: ON_LOOPBACK, faults: faults.into(), operations: 5 * SHARE };
    run(seed(), plan).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn membership_changes_while_killing() {
    let faults = [Fault::GrowWhileKilling, Fault::ShrinkWhileKilling];
    // A removed node is not added again, so each repetition needs its own run.
    for _ in 0..cycles(1) {
        let _alone = ONE_AT_A_TIME.lock().await;
        let plan =
            Plan { name: "membership", shape: ON_LOOPBACK, faults: faults.into(), operations: 3 * SHARE };
        run(seed(), plan).await;
    }
}

/// Faults of all kinds, in an order that depends on the seed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: `make soak` runs it"]
async fn random_faults() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let seed = seed();
    let mut rng = support::rng::Rng::new(seed);
    let kinds = [
        Fault::Kill(Target::Any),
        Fault::Kill(Target::Leader),
        Fault::KillAll,
        Fault::DemoteAndKillNext(Target::Any),
        Fault::Pause(Target::Any),
        Fault::Isolate(Target::Any),
        Fault::Deafen(Target::Any),
        Fault::Mute(Target::Any),
        Fault::Lossy { percent: 3, delay_ms: 10 },
        Fault::ClockJump(Target::Any, 600),
        Fault::FillDisk(Target::Any),
    ];
    let faults: Vec<Fault> = (0..4 * cycles(1)).map(|_| *rng.pick(&kinds)).collect();
    let operations = SHARE * (faults.len() + 1);
    let shape =
        Shape { clocks: true, disks: true, more_disk_bytes: (cycles(1) - 1) * (16 << 20), ..ON_HOSTS };
    run(seed, Plan { name: "everything", shape, faults, operations }).await;
}
