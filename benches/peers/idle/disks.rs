//! What it costs to keep the replicas of idle conversations whole: filling a new node, and a scrub.

use super::chats::{self, Chats};
use super::node::{IdleNode, POLL, WAIT_MAX, segment_settings};
use super::{Options, ratio};
use crate::arguments::Common;
use crate::load::{APPEND_UNCOUNTED, CONNECTIONS};
use crate::nodes::{begin_scrub, bytes_below, is_scrubbing, with_settings};
use crate::report::{Report, megabytes, seconds};
use crate::run::{Measured, median_by};
use crate::{Error, machine};
use serde_json::Value;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};
use support::process::Node;

/// What filling a node took.
struct Refill {
    peak_bytes: u64,
    sent_bytes: u64,
    time: Duration,
}

pub(crate) fn run(common: &Common, options: &Options) -> Result<(), Error> {
    machine::introduce(common)?;
    let text = chats::read_text(options.text.as_deref().ok_or("--text is missing")?)?;
    let chats = Chats::cut(&text, common.size(options.conversations, 300), 1)?;
    let mut report = Report::default();
    let mut node = IdleNode::fill(common, &chats)?;
    node.seal()?;
    // A wipe seals the newest segment too.
    node.erase(1)?;
    let copy = node.copy(common)?;
    let peer = node.disk();
    let Refill { peak_bytes, sent_bytes, time } = refill(common, &node)?;
    drop(node);

    report.title(&format!("A new node is filled with {} of text", megabytes(chats.text_bytes())));
    report.value("disk of its peer", megabytes(peer.total()));
    report.value("peak disk", megabytes(peak_bytes));
    report.value("sent", megabytes(sent_bytes));
    report.value("time", seconds(time));
    report.at_most("peak disk, × its peer's", ratio(peak_bytes, peer.total()), 1.2);
    appends_while_scrubbing(common, &copy, chats.count(), &mut report)?;
    report.summary();
    Ok(())
}

/// Starts an empty node that joins `peer`, and waits until it has all groups.
fn refill(common: &Common, peer: &IdleNode) -> Result<Refill, Error> {
    let dir = common.temp_dir()?;
    let node = with_settings(Node::in_dir(dir.path()), segment_settings(common))
        .with_env("FASTPACA_NODE_NAME", "refilled")
        .with_env("FASTPACA_CLUSTER_SEED", peer.0.process.address().to_string());
    let begin = Instant::now();
    let mut process = node.spawn()?;
    let mut peak_bytes = 0;
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| process.wait_ready(WAIT_MAX).map_err(|error| error.to_string()));
        while !waiting.is_finished() {
            peak_bytes = bytes_below(node.data_dir(), |file| file.blocks() * 512).max(peak_bytes);
            std::thread::sleep(POLL);
        }
        waiting.join().map_err(|_| "waiting for the node panicked".to_owned())?
    })?;
    // Release 0.3.0 does not compress snapshots, so it logs only `bytes`.
    let on_network = |sent: &Value| sent["sent_bytes"].as_u64().or(sent["bytes"].as_u64());
    let sent_bytes = peer.logged("snapshot_sent").iter().filter_map(on_network).sum();
    Ok(Refill { peak_bytes, sent_bytes, time: begin.elapsed() })
}

/// The scrub is one that an operator asks for. One in the background has the same pace, and pauses besides.
fn appends_while_scrubbing(
    common: &Common,
    node: &IdleNode,
    chats: u64,
    report: &mut Report,
) -> Result<(), Error> {
    let address = node.0.process.address();
    let active = chats..chats + common.conversations();
    node.0.at().create(active.clone(), CONNECTIONS)?;
    let appends =
        || node.0.at().load(APPEND_UNCOUNTED, active.clone(), CONNECTIONS).timed(common.longest()).measure();
    // The node has just started, and its first seconds are slow.
    appends()?;
    let mut rounds = Vec::new();
    let mut ended_early = 0;
    for _ in 0..common.rounds() {
        let without = appends()?;
        begin_scrub(address)?;
        rounds.push([without, appends()?]);
        ended_early += usize::from(!is_scrubbing(address)?);
        while is_scrubbing(address)? {
            std::thread::sleep(POLL);
        }
    }
    let ratio = |[without, during]: &[Measured; 2]| during.p99_us() / without.p99_us();
    let median = median_by(rounds, ratio);
    report.title("Durable single appends during a scrub");
    report.rows(["without", "while scrubbing"], &median);
    report.at_most("p99 of appends while scrubbing, × without", ratio(&median), 1.2);
    report.value("rounds in which the scrub ended before the appends", ended_early);
    Ok(())
}
