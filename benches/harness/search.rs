//! Times a search of one user's chats, in Fastpaca and in Postgres, and what searches cost appends.

use crate::Error;
use crate::load::{Endpoints, LISTED, Load};
use crate::nodes::get_json;
use crate::report::Report;
use crate::run::{Measured, median_by, median_pair};
use std::time::Instant;
use support::postgres::Postgres;

/// What searches may do to the p99 of appends.
const P99_MAX: f64 = 1.5;

/// The median of seven measurements. `measure` gets the number of each.
pub(crate) fn median_ms(measure: impl Fn(u64) -> Result<f64, Error>) -> Result<f64, Error> {
    Ok(median_by((0..7).map(measure).collect::<Result<_, _>>()?, |ms| *ms))
}

/// Follows the cursor until a page has conversations, which must be as many as `expected`. `q` may be
/// followed by more parameters.
pub(crate) fn search_ms(at: &Endpoints, user: u64, q: &str, expected: u64) -> Result<f64, Error> {
    let begin = Instant::now();
    let mut cursor = String::new();
    loop {
        let path = format!("/v1/conversations?metadata.user=u{user}&limit={LISTED}&q={q}{cursor}");
        let page = get_json(at.addresses[0], &path)?;
        match (page["conversations"].as_array().map_or(0, Vec::len) as u64, page["next_cursor"].as_str()) {
            (0, Some(next)) => cursor = format!("&cursor={next}"),
            (found, _) if found == expected => return Ok(begin.elapsed().as_secs_f64() * 1e3),
            (found, _) => return Err(format!("{q:?} was found in {found} conversations").into()),
        }
    }
}

/// The time of a query inside Postgres, without connecting and planning.
pub(crate) fn query_ms(postgres: &Postgres, query: &str) -> Result<f64, Error> {
    let plan = postgres.sql(&format!("EXPLAIN (ANALYZE, TIMING OFF, FORMAT JSON) {query}"));
    let plan: serde_json::Value = serde_json::from_str(&plan)?;
    Ok(plan[0]["Execution Time"].as_f64().ok_or("Postgres reports no time")?)
}

/// Measures appends alone, and while one client repeats `search` without a pause.
pub(crate) fn appends_during_searches(
    appends: &Load,
    rounds: usize,
    search: impl Fn() -> Result<(), Error>,
    report: &mut Report,
) -> Result<(), Error> {
    let pair = || {
        let alone = appends.measure()?;
        std::thread::scope(|threads| {
            let measuring = threads.spawn(|| appends.measure());
            while !measuring.is_finished() {
                search()?;
            }
            Ok([alone, measuring.join().map_err(|_| "the measurement panicked")??])
        })
    };
    let (ratio, median) = median_pair(rounds, Measured::p99_us, pair)?;
    report.title("Durable single appends during searches");
    report.rows(["without", "during"], &median);
    report.at_most("p99 of appends during searches, × without", ratio, P99_MAX);
    Ok(())
}
