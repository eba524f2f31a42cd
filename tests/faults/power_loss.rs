//! Power cuts: records everything that a server does to its files. For many moments of this record, it
//! reconstructs the disk that a power cut would have left, and starts a server on it that believes the
//! machine was rebooted.

use std::path::Path;
use std::time::SystemTime;

use support::client::Client;
use support::faults::{can_change_boot, can_trace, under_new_boot};
use support::ledger::Ledger;
use support::process::Node;
use support::recording::{Recording, Unsynced, strace_to};
use support::{create_conversations, cycles, small_node, test_dir};

/// Number of power cuts in CI.
const CUTS_IN_CI: u64 = 10;

const APPENDS: usize = 150;
const CONVERSATIONS: usize = 8;

#[tokio::test(flavor = "multi_thread")]
async fn a_power_cut_at_any_moment() {
    if !can_trace() || !can_change_boot() {
        return;
    }
    let dir = test_dir();
    let node = small_node(&dir);
    let ledger = Ledger::default();
    let mut recording = Recording::of(node.data_dir());
    let created = recorded_run(&node, &ledger, &dir.path().join("first"), &mut recording).await;
    recorded_run(&node, &ledger, &dir.path().join("second"), &mut recording).await;

    let cuts = cycles(CUTS_IN_CI) as usize;
    for cut in 0..cuts {
        // The moments are spread equally over the record, beginning with the very first start. More cuts give
        // moments between those of fewer cuts.
        let moment = (recording.moments() - 1) * (2 * cut + 1) / (2 * cuts);
        for unsynced in [Unsynced::Lost, Unsynced::Torn { seed: cut as u64 }] {
            eprintln!("cut {cut} of {cuts}, before operation {moment}, unsynced {unsynced:?}");
            survives(&recording, moment, unsynced, &ledger, created).await;
        }
    }
}

/// Records a start, load until enough appends are acknowledged, and a kill. Returns the time when the
/// conversations existed.
async fn recorded_run(node: &Node, ledger: &Ledger, log: &Path, recording: &mut Recording) -> SystemTime {
    let mut process = node.spawn_under(&strace_to(log)).unwrap();
    process.wait_ready(support::process::START_MAX).unwrap();
    let client = Client::of(&process);
    let conversations = create_conversations(&client, "power", CONVERSATIONS).await;
    let created = SystemTime::now();
    let writers = ledger.write(&client, &conversations, 4);
    ledger.acknowledged_more(&writers, APPENDS).await;
    process.kill();
    writers.ended().await;
    recording.add(log);
    created
}

async fn survives(
    recording: &Recording,
    moment: usize,
    unsynced: Unsynced,
    ledger: &Ledger,
    created: SystemTime,
) {
    let dir = test_dir();
    let node = small_node(&dir);
    recording.restore(moment, unsynced, node.data_dir());
    let mut process = node.spawn_under(&under_new_boot(dir.path())).unwrap();
    process.wait_ready(support::process::START_MAX).unwrap();
    let client = Client::of(&process);
    let lost_from = recording.time_of(moment);
    if lost_from > created {
        ledger.check_logs_as_of(&client, lost_from).await;
        ledger.check_keys_as_of(&client, 5, lost_from).await;
    }
    client.check_listings().await;
    // After any cut, the server must be usable.
    let ids = create_conversations(&client, "power", CONVERSATIONS).await;
    for id in ids {
        let len = client.log(&id).await.len() as u64;
        assert_eq!(client.append(&id, "after the cut").await.expect(201).json["seq"], len + 1);
    }
    client.check_listings().await;
}
