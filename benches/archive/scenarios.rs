//! Appends with and without an archive, and a backlog compared with a plain `COPY` of the same rows.

use crate::Error;
use crate::layouts::{self, psql};
use crate::load::{Conversations, Extent, Load, Order, Request};
use crate::postgres::Postgres;
use crate::process::{Node, Process};
use crate::report::{Report, seconds};
use crate::run::{Measured, measure};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const MESSAGE_BYTES: usize = 600;
const CONVERSATIONS: u64 = 1_000;
const CONNECTIONS: usize = 64;
/// Events in each request that builds the backlog.
const BATCH: usize = 100;
/// Longest wait for a backlog to drain.
const DRAIN_MAX: Duration = Duration::from_secs(600);

pub(crate) struct Settings {
    pub(crate) seconds: f64,
    pub(crate) rounds: usize,
    pub(crate) backlog: u64,
    /// Compare table layouts too.
    pub(crate) layouts: bool,
    pub(crate) dir: PathBuf,
}

pub(crate) fn run(settings: &Settings) -> Result<(), Error> {
    let mut report = Report::default();
    appends(settings, &mut report)?;
    backlog(settings, &mut report)?;
    report.summary();
    Ok(())
}

/// The state of the archive while appends are measured.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Archive {
    Off,
    On,
    Paused,
    Stopped,
}

fn appends(settings: &Settings, report: &mut Report) -> Result<(), Error> {
    report.title("Durable single appends, 600 bytes, 1,000 conversations, 64 connections");
    let mut postgres = start_postgres()?;
    let first = appended(settings, &mut postgres, Archive::Off)?;
    report.row("no archive", &first, 1, &first);
    let (mut rates, mut paused_p99s, mut stopped_p99s) = (Vec::new(), Vec::new(), Vec::new());
    let (mut rate_before, mut p99_before) = (first.rate(), first.outcome.p99_us);
    for _ in 0..settings.rounds {
        let mut measured = |label: &str, archive| {
            let measured = appended(settings, &mut postgres, archive)?;
            report.row(label, &measured, 1, &first);
            Ok::<_, Error>(measured)
        };
        let on = measured("archive", Archive::On)?;
        let paused = measured("archive, Postgres paused (SIGSTOP)", Archive::Paused)?;
        let stopped = measured("archive, Postgres stopped", Archive::Stopped)?;
        let off = measured("no archive", Archive::Off)?;
        // The rate without an archive is measured before and after, so that a machine that slows down does
        // not distort the ratio.
        let (rate, p99) = ((rate_before + off.rate()) / 2.0, (p99_before + off.outcome.p99_us) as f64 / 2.0);
        rates.push(on.rate() / rate);
        paused_p99s.push(paused.outcome.p99_us as f64 / p99);
        stopped_p99s.push(stopped.outcome.p99_us as f64 / p99);
        (rate_before, p99_before) = (off.rate(), off.outcome.p99_us);
    }
    report.at_least("append rate with archive, × without", median(rates), 0.8);
    report.at_most("append p99, Postgres paused, × without", median(paused_p99s), 1.1);
    report.at_most("append p99, Postgres stopped, × without", median(stopped_p99s), 1.1);
    Ok(())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Measures a new server. Postgres runs before and after, and beside a server without an archive too.
fn appended(settings: &Settings, postgres: &mut Postgres, archive: Archive) -> Result<Measured, Error> {
    let dir = scratch(&settings.dir)?;
    let node = Node::in_dir(dir.path());
    let node =
        if archive == Archive::Off { node } else { node.with_env("FASTPACA_POSTGRES_URL", postgres.url()) };
    let server = node.start()?;
    prepare(&server)?;
    match archive {
        Archive::Off | Archive::On => {}
        Archive::Paused => postgres.pause(),
        Archive::Stopped => postgres.kill(),
    }
    let request = Request::Append { events: 1, message_bytes: MESSAGE_BYTES, own_token_count: true };
    let load = Load {
        addresses: vec![server.address()],
        connections: CONNECTIONS,
        extent: Extent::timed(request, CONNECTIONS, Duration::from_secs_f64(settings.seconds)),
        request,
        conversations: Conversations::first(CONVERSATIONS),
        order: Order::Scattered,
    };
    let measured = measure(&load, server.pid());
    drop(server);
    match archive {
        Archive::Off | Archive::On => {}
        Archive::Paused => postgres.resume(),
        Archive::Stopped => postgres.run(),
    }
    measured
}

fn backlog(settings: &Settings, report: &mut Report) -> Result<(), Error> {
    report.title("A backlog of messages of 600 bytes, 1,000 conversations");
    let postgres = start_postgres()?;
    let dir = scratch(&settings.dir)?;
    let node = Node::in_dir(dir.path());
    let mut server = node.start()?;
    prepare(&server)?;
    let requests = settings.backlog / BATCH as u64;
    let load = Load {
        addresses: vec![server.address()],
        connections: CONNECTIONS / 2,
        extent: Extent::Requests(requests),
        request: Request::Append { events: BATCH, message_bytes: MESSAGE_BYTES, own_token_count: true },
        conversations: Conversations::first(CONVERSATIONS),
        order: Order::InTurn,
    };
    measure(&load, server.pid())?;
    server.terminate();
    server.wait_exit(DRAIN_MAX).ok_or("the server does not stop")?;
    let node = node.with_env("FASTPACA_POSTGRES_URL", postgres.url());
    let server = node.start()?;
    let begun = Instant::now();
    let rows = requests * BATCH as u64;
    let mut first = None;
    while count(&postgres) < rows {
        first = first.or_else(|| (count(&postgres) > 0).then(|| (Instant::now(), count(&postgres))));
        if begun.elapsed() > DRAIN_MAX {
            return Err(format!("the backlog does not drain:\n{}", server.log_end()).into());
        }
        // Counting reads the whole table, so do it seldom.
        std::thread::sleep(Duration::from_secs(1));
    }
    // Start after the first rows have arrived: the first scan of the groups and the creation of the schema do
    // not count.
    let (at, there) = first.ok_or("the backlog drained at once")?;
    let drained = (rows - there) as f64 / at.elapsed().as_secs_f64();
    drop(server);
    report.figure("drained, rows a second", format!("{drained:.0}"));
    let (took, copied) = copy(&postgres, dir.path(), rows)?;
    report.figure("bare COPY, rows a second", format!("{copied:.0} (in {})", seconds(took)));
    report.at_least("drain rate, × bare COPY", drained / copied, 0.5);
    if settings.layouts { layouts::run(&postgres, dir.path(), report) } else { Ok(()) }
}

/// Measures how long `psql` takes to load the same rows into an equal table.
fn copy(postgres: &Postgres, dir: &Path, rows: u64) -> Result<(Duration, f64), Error> {
    let file = dir.join("events.copy");
    psql(postgres, &format!("\\copy fastpaca.events TO '{}'", file.display()))?;
    psql(postgres, "CREATE TABLE fastpaca.copied (LIKE fastpaca.events INCLUDING ALL)")?;
    let begun = Instant::now();
    psql(postgres, &format!("\\copy fastpaca.copied FROM '{}'", file.display()))?;
    let took = begun.elapsed();
    Ok((took, rows as f64 / took.as_secs_f64()))
}

fn count(postgres: &Postgres) -> u64 {
    let exists = postgres.sql("SELECT to_regclass('fastpaca.events') IS NOT NULL") == "t";
    if !exists {
        return 0;
    }
    postgres.sql("SELECT count(*) FROM fastpaca.events").parse().unwrap_or(0)
}

fn prepare(server: &Process) -> Result<(), Error> {
    let load = Load {
        addresses: vec![server.address()],
        connections: 32,
        extent: Extent::Requests(CONVERSATIONS),
        request: Request::Create { window: 50 },
        conversations: Conversations::first(CONVERSATIONS),
        order: Order::InTurn,
    };
    measure(&load, server.pid()).map(drop)
}

fn start_postgres() -> Result<Postgres, Error> {
    Postgres::start_with(&["shared_buffers=256MB", "max_wal_size=4GB"])
        .ok_or_else(|| "Postgres is not installed".into())
}

fn scratch(dir: &Path) -> Result<TempDir, Error> {
    Ok(tempfile::Builder::new().prefix("bench-").tempdir_in(dir)?)
}
