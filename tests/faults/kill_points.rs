//! Kills the server at exact points: at the n-th `fdatasync`, `pwrite`, `rename` or `unlink` of a thread,
//! during its start and under load. The next start must find everything that was acknowledged.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use support::client::Client;
use support::faults::{Injected, calls, can_trace, strace};
use support::ledger::Ledger;
use support::process::{Node, START_MAX, StartError};
use support::{create_conversations, cycles, small_node, test_dir};

const SIGKILL: i32 = 9;
const KILLED_MAX: Duration = Duration::from_secs(60);

/// The n for each kill. During a start, each of the first calls leaves a different state; later ones are
/// similar.
const POINTS: [u64; 16] = [1, 2, 3, 5, 8, 20, 60, 150, 4, 6, 7, 10, 15, 30, 100, 300];
const POINTS_IN_CI: u64 = 8;
/// No thread renames or unlinks twenty files in such a short run.
const RARE_POINTS_IN_CI: u64 = 5;

/// If the server was not killed within this many appends, it will not be.
const APPENDS_MAX: usize = 250;

/// How many kills happened before the process ended for another reason.
#[derive(Debug, Default)]
struct Kills {
    starting: usize,
    serving: usize,
}

async fn killed_at(calls: &str, points_in_ci: u64) -> Option<Kills> {
    if !can_trace() {
        return None;
    }
    let dir = test_dir();
    let node = small_node(&dir);
    let ledger = Ledger::default();
    let conversations = create_conversations(&Client::of(&node.start().unwrap()), "point", 16).await;
    let mut kills = Kills::default();
    for point in POINTS.iter().take(cycles(points_in_ci) as usize) {
        let fault = format!("signal=SIGKILL:when={point}");
        kills.starting += usize::from(killed_starting(&node, calls, &fault));
        kills.serving += usize::from(killed_serving(&node, &ledger, &conversations, calls, &fault).await);
    }
    let process = node.start().unwrap();
    let client = Client::of(&process);
    ledger.check(&client).await;
    eprintln!("{calls}: {kills:?}, {:?}", ledger.counts());
    Some(kills)
}

fn killed_starting(node: &Node, calls: &str, fault: &str) -> bool {
    let mut process = node.spawn_under(&strace(calls, fault)).unwrap();
    match process.wait_ready(START_MAX) {
        Ok(()) => false,
        Err(StartError::Exited(status, _)) if was_killed(status) => true,
        Err(error) => panic!("{error}"),
    }
}

/// Also checks what the earlier kills have left.
async fn killed_serving(node: &Node, ledger: &Ledger, ids: &[String], calls: &str, fault: &str) -> bool {
    let mut process = node.start().unwrap();
    let client = Client::of(&process);
    ledger.check_logs(&client).await;
    let writers = ledger.write(&client, ids, 4);
    let _injected = Injected::into(&process, calls, fault);
    ledger.acknowledged_more(&writers, APPENDS_MAX).await;
    let killed = writers.all_ended();
    if killed {
        let status = process.wait_exit(KILLED_MAX).expect("a killed process ends");
        assert!(was_killed(status), "it ended without being killed; its log ends:\n{}", process.log_end());
    }
    process.kill();
    writers.ended().await;
    killed
}

pub(crate) fn was_killed(status: ExitStatus) -> bool {
    status.signal() == Some(SIGKILL)
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_at_a_sync() {
    let Some(kills) = killed_at(calls::SYNC, POINTS_IN_CI).await else { return };
    assert!(kills.starting > 4 && kills.serving > 4, "{kills:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_at_a_write() {
    let Some(kills) = killed_at(calls::WRITE, POINTS_IN_CI).await else { return };
    assert!(kills.starting > 4 && kills.serving > 4, "{kills:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_at_a_rename() {
    let Some(kills) = killed_at(calls::RENAME, RARE_POINTS_IN_CI).await else { return };
    assert!(kills.starting + kills.serving > 0, "{kills:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_at_an_unlink() {
    let Some(kills) = killed_at(calls::UNLINK, RARE_POINTS_IN_CI).await else { return };
    assert!(kills.starting + kills.serving > 0, "{kills:?}");
}
