//! What the model predicts of a server, beside what the server takes, under presets scaled to one machine.
//!
//! A preset is scaled by its number of users, to a rate that one machine serves beside the load generator,
//! and runs with its own size of messages and with twice that. First the traffic of the peak shows CPU,
//! memory and network. Then the same conversations grow until the server reclaims, which shows the disk.
//! Predictions are for what was written by then, and CPU is predicted for a machine as fast as this one is
//! meanwhile ([`crate::speed`]).

use crate::Error;
use crate::drive::{self, Seen, Traffic};
use crate::reclaim::{self, PREPARED_BYTES, QUICKLY};
use crate::server::{Sample, Server, Taken};
use crate::speed::Machine;
use fastpaca::advise::cpu::{At, Cpu};
use fastpaca::advise::disk;
use fastpaca::advise::figures::Figures;
use fastpaca::advise::load::Load;
use fastpaca::advise::memory::{Memory, Written};
use fastpaca::advise::network::Network;
use fastpaca::advise::settings::{Known, NodeLimits, PER_SITE, settings};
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
    /// See [`Machine::beside`].
    slowness: f64,
}

/// One figure, predicted and measured.
struct Row {
    what: String,
    unit: &'static str,
    predicted: f64,
    measured: f64,
}

pub(crate) async fn run(dir: &Path, seconds: f64) -> Result<(), Error> {
    let machine = Machine::start(dir)?;
    println!(
        "| preset | message | figure | predicted | measured | off by | |\n| --- | --- | --- | --- | --- | --- | --- |"
    );
    let mut missed = 0;
    for (preset, users) in CASES {
        for times in SIZES {
            let workload = Workload::preset(preset).ok_or("a preset has gone")?;
            let (message_bytes, tokens_per_message) =
                (workload.message_bytes * times, workload.tokens_per_message * times);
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
    if missed == 0 { Ok(()) } else { Err(format!("{missed} figures are off by more than 20 %").into()) }
}

async fn prove(
    dir: &Path,
    machine: &Machine,
    workload: &Workload,
    measure: Duration,
) -> Result<Vec<Row>, Error> {
    let load = Load::of(workload);
    let limits = NodeLimits::of(workload, &load, 1);
    let advised = settings(workload, 1, &limits, &Known::this_build());
    let advised: Vec<(String, String)> =
        advised.into_iter().filter(|s| s.value != PER_SITE).map(|s| (s.name.to_owned(), s.value)).collect();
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
        let part = watched(&server, traffic, (WARMUP, measure / PARTS));
        let ((seen, before, after), slowness) = machine.beside(part).await?;
        parts.push(Part { seen, taken: after.since(&before), after, slowness });
    }
    let after = parts.last().ok_or("there was no traffic")?.after;
    let mut rows = rows(workload, &load, &limits, &parts, &after);
    server.restart(&QUICKLY)?;
    let fullest = reclaim::fullest(&server, traffic, after.appended()).await?;
    let messages = after.appended() + fullest.messages;
    rows.push(Row {
        what: "disk before segments go".to_owned(),
        unit: "MB",
        predicted: disk_when_fullest(workload, traffic.conversations as f64, messages) / 1e6,
        measured: fullest.disk_bytes / 1e6,
    });
    Ok(rows)
}

/// The largest size that the data reaches on disk, including the copies that reclaiming writes.
fn disk_when_fullest(workload: &Workload, conversations: f64, messages: f64) -> f64 {
    let figures = Figures::built_in();
    let live = messages * (workload.message_bytes as f64 + figures.live_bytes_per_message)
        + conversations * figures.live_bytes_per_conversation;
    let journal = disk::Fullest::of(f64::INFINITY, live, 1, false);
    let index =
        conversations * figures.index_bytes_per_conversation + messages * figures.index_bytes_per_message;
    journal.journal_bytes + journal.reclaim_bytes + index + PREPARED_BYTES
}

/// Runs the traffic, and looks at the server at both ends of the measurement.
pub(crate) async fn watched(
    server: &Server,
    traffic: Traffic,
    times: (Duration, Duration),
) -> Result<(Seen, Sample, Sample), Error> {
    let (tell, mut edges) = tokio::sync::mpsc::unbounded_channel();
    let load = drive::run(server.address(), traffic, times, move || Ok(tell.send(())?));
    let samples = async {
        edges.recv().await.ok_or("the load did not begin")?;
        let before = server.sample().await?;
        edges.recv().await.ok_or("the load did not end")?;
        Ok::<_, Error>((before, server.sample().await?))
    };
    let (seen, samples) = tokio::join!(load, samples);
    let (before, after) = samples?;
    Ok((seen?, before, after))
}

fn rows(workload: &Workload, load: &Load, limits: &NodeLimits, parts: &[Part], after: &Sample) -> Vec<Row> {
    let figures = Figures::built_in();
    let mean = |of: fn(&Part) -> f64| parts.iter().map(of).sum::<f64>() / parts.len() as f64;
    let slowness = mean(|part| part.slowness);
    let cpu = Cpu::of(workload, load, &figures, 1, At::Peak).total_cores();
    // In the journal's log, an entry is an append: the first messages of a conversation came in one.
    let messages = after.appended();
    let entries = messages - load.conversations_active * (workload.window_messages as f64 - 2.0);
    let written = Written { messages, entries, conversations: load.conversations_active };
    let memory = Memory::after(workload, load, &figures, (1, limits), written, after.index());
    // The load generator's clients share a few connections.
    let connections = load.active_users - drive::CONNECTIONS as f64;
    let resident = memory.resident_bytes() - connections * figures.connection_bytes;
    let network = Network::of(workload, load, &figures, 1);
    let out = network.clients_out_bytes_per_second + network.streams_out_bytes_per_second;
    let row =
        |what: &str, unit, predicted, measured| Row { what: what.to_owned(), unit, predicted, measured };
    let sent = mean(|part| part.seen.sent_bytes as f64 / part.taken.seconds);
    let received = mean(|part| part.seen.received_bytes as f64 / part.taken.seconds);
    vec![
        row(&format!("CPU × {slowness:.2}"), "cores", cpu * slowness, mean(|part| part.taken.cores)),
        row("resident memory", "MB", resident / 1e6, after.resident() / 1e6),
        row("network in", "kB/s", network.clients_in_bytes_per_second / 1e3, sent / 1e3),
        row("network out", "kB/s", out / 1e3, received / 1e3),
    ]
}
