//! The values of the model: CPU for a request by rate, size and kind, memory and disk for what is kept.
//!
//! CPU is converted to that of the reference machine ([`crate::speed`]). The last table has the values that
//! follow from it, and those of `Factors::built_in`.

use crate::Error;
use crate::fit::{Point, SOUGHT, fit};
use crate::server::Server;
use crate::speed::Machine;
use crate::traffic;
use fastpaca::advise::factors::Factors;
use fastpaca::advise::load::Load;
use fastpaca::advise::trial::Traffic;
use fastpaca::advise::units::{number, percent};
use fastpaca::advise::workload::Workload;
use std::path::Path;
use std::time::Duration;

const CONVERSATIONS: u64 = 1_000;
const WINDOW_MESSAGES: u64 = 50;
const WARMUP: Duration = Duration::from_secs(2);
/// Room for all streams and windows, as a plan would advise.
const SETTINGS: [(&str, &str); 3] = [
    ("FASTPACA_STREAM_MAX_CONNECTIONS", "1000"),
    ("FASTPACA_MESSAGE_CACHE_BYTES", "192MiB"),
    ("FASTPACA_WINDOW_CACHE_BYTES", "192MiB"),
];
const BASE: Traffic = Traffic {
    appends_per_second: 1_000.0,
    windows_per_append: 0.0,
    message_bytes: 600,
    own_token_count: true,
    conversations: CONVERSATIONS,
    streams: 0,
};

pub(crate) async fn run(dir: &Path, seconds: f64) -> Result<(), Error> {
    let measure = Duration::from_secs_f64(seconds);
    let machine = Machine::start(dir)?;
    let idle_cores = idle(dir, &machine, measure).await?;
    println!(
        "\n| case | appends/s | windows/s | cores | CPU here | µs/append | MB before | MB after | journal B/append | index B/append | sent B/append | received B/append |"
    );
    println!("|{}", " --- |".repeat(12));
    let mut points = Vec::new();
    for (name, traffic) in cases() {
        let server = Server::start(dir, &SETTINGS)?;
        server.create(CONVERSATIONS, WINDOW_MESSAGES)?;
        if traffic.windows_per_append > 0.0 {
            server.fill(CONVERSATIONS, WINDOW_MESSAGES, traffic.message_bytes)?;
        }
        points.push(one(&server, &machine, &name, traffic, measure).await?);
    }
    memory(dir).await?;
    compare_values(&points, idle_cores)
}

/// What `src/advise/factors.rs` has, compared with what was measured.
fn compare_values(points: &[Point], idle_cores: f64) -> Result<(), Error> {
    let (measured, missed) = fit(points, idle_cores);
    let [built_in, measured] = [&Factors::built_in(), &measured].map(serde_json::to_value);
    let built_in = built_in?;
    let measured = measured?;
    println!("\n| value | built in | measured |\n| --- | --- | --- |");
    for name in SOUGHT.iter().map(|(name, _)| *name).chain(["idle_cores"]) {
        let [built_in, measured] =
            [&built_in, &measured].map(|factors| factors[name].as_f64().map_or("none".to_owned(), number));
        println!("| {name} | {built_in} | {measured} |");
    }
    println!("\nA plan with the measured ones misses no CPU above by more than {}.", percent(missed));
    Ok(())
}

fn cases() -> Vec<(String, Traffic)> {
    let rates = [10.0, 50.0, 200.0, 1_000.0, 3_000.0, 6_000.0];
    let rate = |rate: f64| (format!("{rate} appends a second"), Traffic { appends_per_second: rate, ..BASE });
    let windows =
        |windows_per_append, appends_per_second| Traffic { windows_per_append, appends_per_second, ..BASE };
    let others = [
        ("2,400 bytes", Traffic { message_bytes: 2_400, ..BASE }),
        ("2,400 bytes, counted here", Traffic { message_bytes: 2_400, own_token_count: false, ..BASE }),
        ("a window each", windows(1.0, 500.0)),
        ("a window each, 2,400 bytes", Traffic { message_bytes: 2_400, ..windows(1.0, 500.0) }),
        ("three windows each", windows(3.0, 500.0)),
        ("a window each, calm", windows(1.0, 20.0)),
        ("a stream on half of them", Traffic { streams: CONVERSATIONS / 2, ..BASE }),
    ];
    rates.map(rate).into_iter().chain(others.map(|(name, traffic)| (name.to_owned(), traffic))).collect()
}

async fn one(
    server: &Server,
    machine: &Machine,
    name: &str,
    traffic: Traffic,
    measure: Duration,
) -> Result<Point, Error> {
    let work = traffic::run(server, traffic, (WARMUP, measure));
    let ((seen, before, after), slowness) = machine.around(work).await?;
    let taken = after.since(&before);
    let cores = taken.cores / slowness;
    let per = |value: f64| value / seen.appends as f64;
    println!(
        "| {name} | {:.0} | {:.0} | {cores:.4} | × {slowness:.2} | {:.1} | {:.1} | {:.1} | {:.0} | {:.0} | {:.0} | {:.0} |",
        seen.appends as f64 / taken.seconds,
        seen.windows as f64 / taken.seconds,
        cores * taken.seconds * 1e6 / taken.appended,
        before.resident_bytes / 1e6,
        after.resident_bytes / 1e6,
        taken.journal_bytes / taken.appended,
        taken.index_bytes / taken.appended,
        per(seen.sent_bytes as f64),
        per(seen.received_bytes as f64),
    );
    let (workload, load) = planned(traffic, taken.appended / taken.seconds)?;
    Ok(Point { workload, load, cores })
}

/// The traffic as a plan describes it, with the rate that was measured.
fn planned(traffic: Traffic, appends_per_second: f64) -> Result<(Workload, Load), Error> {
    let message_bytes = traffic.message_bytes as u64;
    let workload = Workload {
        message_bytes,
        // One for five bytes, as in the presets.
        tokens_per_message: if traffic.own_token_count { 0 } else { message_bytes / 5 },
        windows_per_message: traffic.windows_per_append,
        window_messages: WINDOW_MESSAGES,
        ..Workload::preset("1k-users").ok_or("a preset has gone")?
    };
    let load = Load {
        appends_per_second_peak: appends_per_second,
        windows_per_second_peak: appends_per_second * traffic.windows_per_append,
        stream_frames_per_second_peak: appends_per_second * traffic.streams as f64
            / traffic.conversations as f64,
        ..Load::of(&workload)
    };
    Ok((workload, load))
}

/// Cores of a server with nothing to do.
async fn idle(dir: &Path, machine: &Machine, measure: Duration) -> Result<f64, Error> {
    /// Time for a start's own work to end.
    const SETTLE: Duration = Duration::from_secs(5);
    let server = Server::start(dir, &[])?;
    tokio::time::sleep(SETTLE).await;
    let waiting = async {
        let before = server.sample().await?;
        tokio::time::sleep(measure).await;
        Ok::<_, Error>((before, server.sample().await?))
    };
    let ((before, after), slowness) = machine.around(waiting).await?;
    let cores = after.since(&before).cores / slowness;
    println!("idle: {cores:.4} cores, {:.1} MB resident", after.resident_bytes / 1e6);
    Ok(cores)
}

/// A server without a vocabulary, and one that is filled.
async fn memory(dir: &Path) -> Result<(), Error> {
    let server = Server::start(dir, &[("FASTPACA_TOKEN_ESTIMATOR", "chars:4")])?;
    println!("\nwithout a vocabulary: {:.1} MB resident", server.0.resident_bytes()? as f64 / 1e6);
    for (conversations, each) in
        [(1_000, 1), (20_000, 1), (20_000, 10), (20_000, 10), (20_000, 20), (20_000, 40)]
    {
        server.create(conversations, WINDOW_MESSAGES)?;
        server.fill(conversations, each, 600)?;
        let sample = server.sample().await?;
        println!(
            "{conversations} conversations, {each} messages more each: {:.0} messages, {:.1} MB resident, {:.1} MB of index",
            sample.appended,
            sample.resident_bytes / 1e6,
            sample.index_bytes / 1e6
        );
    }
    Ok(())
}
