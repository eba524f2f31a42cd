//! The same clients, faults and checks with a single node, where each fault is an outage.

use support::cluster::Shape;

use crate::fault::{Fault, Target};
use crate::scenarios::scenario;

#[tokio::test(flavor = "multi_thread")]
async fn killed_stopped_and_restarted() {
    let faults = [Fault::Kill(Target::Leader), Fault::Pause(Target::Leader), Fault::RollingRestart];
    scenario("one-killed", Shape::of(1), &faults).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn its_clock_jumps_and_its_disk_is_full() {
    let faults = [
        Fault::ClockJump(Target::Leader, 3600),
        Fault::ClockJump(Target::Leader, -3600),
        Fault::FillDisk(Target::Leader),
    ];
    scenario("one-clock-and-disk", Shape { clocks: true, disks: true, ..Shape::of(1) }, &faults).await;
}
