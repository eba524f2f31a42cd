//! What it costs to keep the replicas of idle conversations whole: filling a new node, and a scrub.

use super::chats::{self, Chats};
use super::node::{IdleNode, POLL, WAIT_MAX, segment_settings};
use super::{Options, ratio};
use crate::arguments::Common;
use crate::driver::block_on;
use crate::http::Connection;
use crate::load::{APPEND_UNCOUNTED, CONNECTIONS};
use crate::nodes::{bytes_below, get_json, with_settings};
use crate::report::{Report, megabytes, seconds};
use crate::run::{Measured, median_by};
use crate::{Error, machine};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};
use support::process::Node;

/// Nodes that speak only this protocol send snapshots as release 0.3.0 does: uncompressed, into segments.
const AS_BEFORE: [(&str, &str); 1] = [("TEST_FASTPACA_PROTOCOLS", "14-14")];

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
    let sealed = |settings: &[(&str, &str)]| -> Result<IdleNode, Error> {
        let mut node = IdleNode::fill(common, &chats, settings)?;
        node.seal()?;
        // A wipe seals the newest segment too.
        node.erase(1)?;
        Ok(node)
    };
    let before = refill(common, &sealed(&AS_BEFORE)?, &AS_BEFORE)?;
    let mut node = sealed(&[])?;
    let copy = node.copy(common)?;
    let peer = node.disk();
    let now = refill(common, &node, &[])?;
    drop(node);

    report.title(&format!("A new node is filled with {} of text", megabytes(chats.text_bytes())));
    report.value("disk of its peer", megabytes(peer.total()));
    for (label, Refill { peak_bytes, sent_bytes, time }) in [("as in release 0.3.0", &before), ("now", &now)]
    {
        let peak = megabytes(*peak_bytes);
        let sent = megabytes(*sent_bytes);
        report.value(label, format_args!("peak disk {peak}, {sent} sent in {}", seconds(*time)));
    }
    report.at_most("peak disk, × its peer's", ratio(now.peak_bytes, peer.total()), 1.2);
    appends_while_scrubbing(common, &copy, chats.count(), &mut report)?;
    report.summary();
    Ok(())
}

/// Starts an empty node that joins `peer`, and waits until it has all groups.
fn refill(common: &Common, peer: &IdleNode, settings: &[(&str, &str)]) -> Result<Refill, Error> {
    let dir = common.temp_dir()?;
    let node = with_settings(Node::in_dir(dir.path()), &[segment_settings(common), settings].concat())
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
    let sent_bytes = peer.logged("snapshot_sent").iter().filter_map(|sent| sent["sent_bytes"].as_u64()).sum();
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
    let is_scrubbing =
        || Ok::<_, Error>(get_json(address, "/v1/cluster")?["nodes"][0]["disk"]["busy"] == true);
    // The node has just started, and its first seconds are slow.
    appends()?;
    let mut rounds = Vec::new();
    let mut ended_early = 0;
    for _ in 0..common.rounds() {
        let without = appends()?;
        block_on(async {
            Connection::open(address).await?.call(format_args!("POST /internal/scrub"), "", b"").await?;
            Ok(())
        })?;
        rounds.push([without, appends()?]);
        ended_early += usize::from(!is_scrubbing()?);
        while is_scrubbing()? {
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
