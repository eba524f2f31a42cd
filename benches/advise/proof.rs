//! Compares what the model predicts with what a server takes, under presets scaled to one machine.
//!
//! A preset is scaled by its number of users, to a rate that one machine serves alongside the load generator,
//! and runs with its own size of messages and with twice that. First the traffic of the peak shows CPU,
//! memory and network. Then the same conversations grow until the server reclaims, which shows the disk.
//! Predictions are for what was written by then, and CPU is predicted for a machine as fast as this one is
//! meanwhile ([`crate::speed`]).

use crate::Error;
use crate::reclaim::{self, PREPARED_BYTES, QUICKLY};
use crate::server::{Sample, Server, Taken};
use crate::speed::Machine;
use crate::traffic::{self, Seen};
use fastpaca::advise::cpu::{At, Cpu};
use fastpaca::advise::disk::Disk;
use fastpaca::advise::factors::Factors;
use fastpaca::advise::load::Load;
use fastpaca::advise::memory::Memory;
use fastpaca::advise::network::Network;
use fastpaca::advise::settings::{Known, NodeLimits, PER_SITE, settings};
use fastpaca::advise::trial::Traffic;
use fastpaca::advise::workload::{Nodes, Workload};
use std::path::Path;
use std::time::Duration;

/// Parts of the traffic. The machine's speed is measured before and after each, because it may change within
/// a minute.
const PARTS: u32 = 3;
/// Of each part.
const WARMUP: Duration = Duration::from_secs(4);

/// Presets, and users to scale them to.
const CASES: [(&str, u64); 3] = [("small-team", 400), ("1k-users", 4_000), ("large", 10_000)];

/// Times the preset's size of a message.
const SIZES: [u64; 2] = [1, 2];

/// By how much a prediction may be off.
const OFF_MAX: f64 = 0.20;

/// What was seen in a part of the traffic.
struct Part {
    seen: Seen,
    taken: Taken,
    after: Sample,
    /// See [`Machine::around`].
    slowness: f64,
}

/// One value, predicted and measured.
struct Row {
    what: String,
    unit: &'static str,
    predicted: f64,
    measured: f64,
}

pub(crate) async fn run(dir: &Path, seconds: f64) -> Result<(), Error> {
    let machine = Machine::start(dir)?;
    println!(
        "| preset | message | value | predicted | measured | off by | |\n| --- | --- | --- | --- | --- | --- | --- |"
    );
    let mut missed = 0;
    for (preset, users) in CASES {
        for times in SIZES {
            let workload = Workload::preset(preset).ok_or("a preset has gone")?;
            let message_bytes = workload.message_bytes * times;
            let tokens_per_message = workload.tokens_per_message * times;
            let workload =
                Workload { users, nodes: Nodes::One, message_bytes, tokens_per_message, ..workload };
            for row in prove(dir, &machine, &workload, Duration::from_secs_f64(seconds)).await? {
                let off = row.predicted / row.measured - 1.0;
                let is_within = off.abs() <= OFF_MAX;
                missed += usize::from(!is_within);
                println!(
                    "| {preset}, {users} users | {message_bytes} B | {} | {:.3} {} | {:.3} {} | {:+.0} % | {} |",
                    row.what,
                    row.predicted,
                    row.unit,
                    row.measured,
                    row.unit,
                    off * 100.0,
                    if is_within { "within" } else { "**off**" }
                );
            }
        }
    }
    if missed == 0 { Ok(()) } else { Err(format!("{missed} values are off by more than 20 %").into()) }
}

async fn prove(
    dir: &Path,
    machine: &Machine,
    workload: &Workload,
    measure: Duration,
) -> Result<Vec<Row>, Error> {
    let load = Load::of(workload);
    let limits = NodeLimits::of(workload, &load, 1);
    let advised =
        settings(workload, 1, &limits, fastpaca::config::ReadCaches::default(), &Known::this_build());
    let advised: Vec<(&str, &str)> =
        advised.iter().filter(|s| s.value != PER_SITE).map(|s| (s.name, s.value.as_str())).collect();
    let mut server = Server::start(dir, &advised)?;
    let traffic = Traffic {
        appends_per_second: load.appends_per_second_peak,
        windows_per_append: workload.windows_per_message,
        message_bytes: workload.message_bytes as usize,
        own_token_count: workload.tokens_per_message == 0,
        conversations: load.conversations_active as u64,
        streams: load.open_streams as u64,
    };
    server.create(traffic.conversations, workload.window_messages)?;
    server.fill(traffic.conversations, workload.window_messages, traffic.message_bytes)?;
    let mut parts = Vec::new();
    for _ in 0..PARTS {
        let part = traffic::run(&server, traffic, (WARMUP, measure / PARTS));
        let ((seen, before, after), slowness) = machine.around(part).await?;
        parts.push(Part { seen, taken: after.since(&before), after, slowness });
    }
    let after = parts.last().ok_or("there was no traffic")?.after;
    let mut rows = rows(workload, &load, &parts, &after);
    server.0.restart(&QUICKLY)?;
    let fullest = reclaim::fullest(&server, traffic, after.appended).await?;
    let messages = after.appended + fullest.messages;
    rows.push(Row {
        what: "disk before segments go".to_owned(),
        unit: "MB",
        predicted: disk_when_fullest(workload, traffic.conversations as f64, messages) / 1e6,
        measured: fullest.disk_bytes / 1e6,
    });
    Ok(rows)
}

/// The largest size that the data reaches on disk, including the copies that reclaiming writes. No
/// conversation is idle for long enough to be sealed: `cargo bench --bench peers -- idle` measures that.
fn disk_when_fullest(workload: &Workload, conversations: f64, messages: f64) -> f64 {
    let factors = Factors::built_in();
    let live = messages * (workload.message_bytes as f64 + factors.live_bytes_per_message)
        + conversations * factors.live_bytes_per_conversation;
    let journal =
        Disk { written_bytes: f64::INFINITY, live_bytes: live, ..Disk::default() }.fullest(&factors, 1, 1);
    let index =
        conversations * factors.index_bytes_per_conversation + messages * factors.index_bytes_per_message;
    journal.journal_bytes + journal.unsealed_bytes + index + PREPARED_BYTES
}

fn rows(workload: &Workload, load: &Load, parts: &[Part], after: &Sample) -> Vec<Row> {
    let factors = Factors::built_in();
    let mean = |of: fn(&Part) -> f64| parts.iter().map(of).sum::<f64>() / parts.len() as f64;
    let slowness = mean(|part| part.slowness);
    let cpu = Cpu::of(workload, load, &factors, 1, At::Peak).total_cores();
    // In the journal's log, an entry is an append: the first messages of a conversation came in one.
    let messages = after.appended;
    let entries = messages - load.conversations_active * (workload.window_messages as f64 - 2.0);
    let factors =
        Factors { ring_bytes_per_append: factors.ring_bytes_per_append * entries / messages, ..factors };
    let kept = Load { messages_kept: messages, conversations_kept: load.conversations_active, ..*load };
    let disk = Disk { index_bytes: after.index_bytes, ..Disk::default() };
    let memory = Memory::of(workload, &kept, &factors, 1, &disk);
    // The load generator's clients share a few connections.
    let connections = load.active_users - traffic::CONNECTIONS as f64;
    let resident = memory.resident_bytes() - connections * factors.connection_bytes;
    let network = Network::of(workload, load, &factors, 1);
    let out = network.clients_out_bytes_per_second + network.streams_out_bytes_per_second;
    let row =
        |what: &str, unit, predicted, measured| Row { what: what.to_owned(), unit, predicted, measured };
    let sent = mean(|part| part.seen.sent_bytes as f64 / part.taken.seconds);
    let received = mean(|part| part.seen.received_bytes as f64 / part.taken.seconds);
    vec![
        row(&format!("CPU × {slowness:.2}"), "cores", cpu * slowness, mean(|part| part.taken.cores)),
        row("resident memory", "MB", resident / 1e6, after.resident_bytes / 1e6),
        row("network in", "kB/s", network.clients_in_bytes_per_second / 1e3, sent / 1e3),
        row("network out", "kB/s", out / 1e3, received / 1e3),
    ]
}
