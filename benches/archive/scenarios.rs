//! Appends with and without an archive, and a backlog compared with a plain `COPY` of the same rows.

use crate::arguments::Common;
use crate::load::{APPEND, BATCH, CONNECTIONS, MESSAGE_BYTES, Request};
use crate::nodes::Single;
use crate::report::{Report, seconds};
use crate::run::{Measured, median_by};
use crate::{Error, machine};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use support::postgres::Postgres;

const CONVERSATIONS: u64 = 1_000;
const PREPARING_CONNECTIONS: usize = 32;
/// Longest wait for a backlog to drain.
const DRAIN_MAX: Duration = Duration::from_secs(600);

pub(crate) fn run(common: &Common, backlog_messages: u64) -> Result<(), Error> {
    machine::introduce(common)?;
    println!(
        "A Postgres with `fsync` on shares the cores, too. Runs with an archive are compared with those without one \
         before and after them."
    );
    let mut report = Report::default();
    appends(common, &mut report)?;
    backlog(common, common.size(backlog_messages, 20_000), &mut report)?;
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

fn appends(common: &Common, report: &mut Report) -> Result<(), Error> {
    report.title("Durable single appends, 600 bytes, 1,000 conversations, 64 connections");
    let mut postgres = start_postgres()?;
    let first = appended(common, &mut postgres, Archive::Off)?;
    report.row("no archive", &first, 1, &first);
    let mut rates = Vec::new();
    let mut p99s = Vec::new();
    let mut paused_p99s = Vec::new();
    let mut stopped_p99s = Vec::new();
    let mut rate_before = first.rate();
    let mut p99_before = first.outcome.p99_us;
    for _ in 0..common.rounds() {
        let mut measured = |label: &str, archive| {
            let measured = appended(common, &mut postgres, archive)?;
            report.row(label, &measured, 1, &first);
            Ok::<_, Error>(measured)
        };
        let on = measured("archive", Archive::On)?;
        let paused = measured("archive, Postgres paused (SIGSTOP)", Archive::Paused)?;
        let stopped = measured("archive, Postgres stopped", Archive::Stopped)?;
        let off = measured("no archive", Archive::Off)?;
        // The rate without an archive is measured before and after, so that a machine that slows down does
        // not distort the ratio.
        let rate = (rate_before + off.rate()) / 2.0;
        let p99 = (p99_before + off.outcome.p99_us) as f64 / 2.0;
        rates.push(on.rate() / rate);
        p99s.push(on.outcome.p99_us as f64 / p99);
        paused_p99s.push(paused.outcome.p99_us as f64 / p99);
        stopped_p99s.push(stopped.outcome.p99_us as f64 / p99);
        rate_before = off.rate();
        p99_before = off.outcome.p99_us;
    }
    let median = |ratios| median_by(ratios, |ratio: &f64| *ratio);
    report.at_least("append rate with archive, × without", median(rates), 0.8);
    report.value("append p99 with archive, × without", format!("{:.2}", median(p99s)));
    report.at_most("append p99, Postgres paused, × without", median(paused_p99s), 1.1);
    report.at_most("append p99, Postgres stopped, × without", median(stopped_p99s), 1.1);
    Ok(())
}

/// Measures a new server. Postgres also runs alongside a server without an archive.
fn appended(common: &Common, postgres: &mut Postgres, archive: Archive) -> Result<Measured, Error> {
    let server = Single::start(common.temp_dir()?, |node| match archive {
        Archive::Off => node,
        _ => node.with_env("FASTPACA_POSTGRES_URL", postgres.url()),
    })?;
    server.at().create(0..CONVERSATIONS, PREPARING_CONNECTIONS)?;
    match archive {
        Archive::Off | Archive::On => {}
        Archive::Paused => postgres.pause(),
        Archive::Stopped => postgres.kill(),
    }
    let length = Duration::from_secs_f64(common.size(common.seconds, 1.0));
    let measured = server.at().load(APPEND, 0..CONVERSATIONS, CONNECTIONS).timed(length).measure();
    drop(server);
    match archive {
        Archive::Off | Archive::On => {}
        Archive::Paused => postgres.resume(),
        Archive::Stopped => postgres.run(),
    }
    measured
}

fn backlog(common: &Common, messages: u64, report: &mut Report) -> Result<(), Error> {
    report.title("A backlog of messages of 600 bytes, 1,000 conversations");
    let postgres = start_postgres()?;
    let mut server = Single::start(common.temp_dir()?, |node| node)?;
    server.at().create(0..CONVERSATIONS, PREPARING_CONNECTIONS)?;
    let append = Request::append(BATCH, MESSAGE_BYTES);
    let requests = messages / BATCH as u64;
    server.at().load(append, 0..CONVERSATIONS, PREPARING_CONNECTIONS).requests(requests).send()?;
    server.restart(&[("FASTPACA_POSTGRES_URL", &postgres.url())])?;
    let begun = Instant::now();
    let rows = requests * BATCH as u64;
    let mut first = None;
    while count(&postgres) < rows {
        first = first.or_else(|| (count(&postgres) > 0).then(|| (Instant::now(), count(&postgres))));
        if begun.elapsed() > DRAIN_MAX {
            return Err(format!("the backlog does not drain:\n{}", server.process.log_end()).into());
        }
        // Counting reads the whole table, so do it seldom.
        std::thread::sleep(Duration::from_secs(1));
    }
    // Start after the first rows have arrived: the first scan of the groups and the creation of the schema do
    // not count.
    let (at, there) = first.ok_or("the backlog drained immediately")?;
    let drained = (rows - there) as f64 / at.elapsed().as_secs_f64();
    server.process.kill();
    report.value("drained, rows a second", format!("{drained:.0}"));
    let (took, copied) = copy(&postgres, server.dir.path(), rows)?;
    report.value("bare COPY, rows a second", format!("{copied:.0} (in {})", seconds(took)));
    report.at_least("drain rate, × bare COPY", drained / copied, 0.5);
    Ok(())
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

fn start_postgres() -> Result<Postgres, Error> {
    Postgres::start_with(&["shared_buffers=256MB", "max_wal_size=4GB"])
        .ok_or_else(|| "Postgres is not installed".into())
}

/// Runs SQL or a `psql` command as the archive's user.
fn psql(postgres: &Postgres, sql: &str) -> Result<(), Error> {
    let arguments = [&postgres.url(), "-X", "-q", "-v", "ON_ERROR_STOP=1", "-c", sql];
    if Command::new("psql").args(arguments).status()?.success() { Ok(()) } else { Err("psql failed".into()) }
}
