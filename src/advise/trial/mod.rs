//! Evaluates a load test: generates a plan's traffic, and compares the results with the plan.

mod latencies;
mod report;
pub mod text;
mod traffic;

use serde::Serialize;

pub use latencies::Latencies;
pub use report::report;
pub use traffic::{Arrival, Arrivals, BODIES, Traffic};

use super::check::{NodeSamples, Verdict};
use super::factors::Factors;
use super::rule::Rule;
use super::thresholds::{Signal, Threshold, of};
use super::tiers::Demand;
use super::units::{number, percent, rate};
use super::workload::Workload;

/// Share of the due requests that must have a response by the end.
const COMPLETED_MIN: f64 = 0.95;
/// Requests that may lack a response at the end of any test, because they have just been sent.
const UNDER_WAY: u64 = 3;

pub const TRIAL: Rule = Rule {
    id: "check.trial",
    title: "when a load test holds",
    words: Some(
        "95 % of the requests that were due have a response by the end, at most 1 % of them with an error; the 95th percentile of appends and windows is within the \
              thresholds, counted from when a request was due; all streams are open",
    ),
    inputs: "`fastpaca advise load`, check.thresholds",
    source: "arrivals do not wait for earlier responses, as users do not: a server that falls behind shows it in its times",
    departs: "",
};

/// Results for one kind of request.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Requests {
    pub due: u64,
    /// Requests that finished in time, including failed ones.
    #[serde(rename = "answered")]
    pub completed: u64,
    pub failed: u64,
    pub first_failure: Option<String>,
    /// The median latency. Latencies are measured from the time when a request was due, not when it was sent.
    pub p50_ms: f64,
    pub p95_ms: f64,
    pub p99_ms: f64,
}

/// The measurements of a load test.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Reached {
    pub seconds: f64,
    pub appends: Requests,
    pub windows: Requests,
    pub streams_due: u64,
    pub streams_open: u64,
    pub first_stream_failure: Option<String>,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// CPU that the load generator used.
    pub own_cores: f64,
}

/// A value of the plan, and what was measured.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Comparison {
    pub what: &'static str,
    pub unit: &'static str,
    pub planned: f64,
    pub measured: f64,
}

/// The result of a load test.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Trial {
    pub holds: bool,
    /// Why the test failed, the most important reason first.
    pub reasons: Vec<String>,
    /// Share of the plan's peak that was sent.
    pub share: f64,
    pub reached: Reached,
    #[serde(rename = "beside_plan")]
    pub comparisons: Vec<Comparison>,
    /// The check of the nodes during the test.
    pub verdict: Verdict,
}

impl Trial {
    /// `workload` is what was sent, a `share` of the plan's; `nodes` is how many the cluster has.
    pub fn of(
        workload: &Workload,
        share: f64,
        nodes: u64,
        reached: Reached,
        sampled: &[&NodeSamples],
        verdict: Verdict,
    ) -> Trial {
        let reasons = reasons(&reached);
        let comparisons = comparisons(workload, nodes, &reached, sampled);
        Trial { holds: reasons.is_empty(), reasons, share, reached, comparisons, verdict }
    }
}

fn reasons(reached: &Reached) -> Vec<String> {
    if reached.appends.due == 0 {
        let seconds = number(reached.seconds);
        return vec![format!("no append was due within {seconds} s, so nothing was tested: raise --seconds")];
    }
    let mut reasons = Vec::new();
    let kinds = [
        ("appends", &reached.appends, of(Signal::AppendLatencyP95)),
        ("window reads", &reached.windows, of(Signal::WindowLatencyP95)),
    ];
    for (what, requests, latency) in kinds {
        reasons.extend(shortfall(what, requests));
        reasons.extend(failures(what, requests));
        reasons.extend(too_slow(what, requests, latency));
    }
    if reached.streams_open < reached.streams_due {
        let why = reached.first_stream_failure.as_deref().unwrap_or("they were not open in time");
        reasons.push(format!("{} of {} streams are open: {why}", reached.streams_open, reached.streams_due));
    }
    reasons
}

fn shortfall(what: &str, requests: &Requests) -> Option<String> {
    let missing = requests.due.saturating_sub(requests.completed);
    let share = requests.completed as f64 / requests.due.max(1) as f64;
    (missing > UNDER_WAY && share < COMPLETED_MIN)
        .then(|| format!("{} of the {what} were completed in time", percent(share)))
}

fn failures(what: &str, requests: &Requests) -> Option<String> {
    let share = requests.failed as f64 / requests.completed.max(1) as f64;
    let first = requests.first_failure.as_deref().unwrap_or_default();
    (share > of(Signal::Errors).first_limit())
        .then(|| format!("{} of the {what} failed, the first with: {first}", percent(share)))
}

fn too_slow(what: &str, requests: &Requests, latency: &Threshold) -> Option<String> {
    let limit = latency.first_limit();
    (requests.p95_ms > limit).then(|| {
        format!(
            "{what} took {} at the 95th percentile, above {}",
            latency.show(requests.p95_ms),
            latency.show(limit)
        )
    })
}

fn comparisons(
    workload: &Workload,
    nodes: u64,
    reached: &Reached,
    sampled: &[&NodeSamples],
) -> Vec<Comparison> {
    let factors = Factors::built_in();
    // A load test sends no listings.
    let workload = &workload.without_listings();
    let node = Demand::of(workload, &factors, nodes);
    let alone = Demand::of(workload, &factors, 1);
    let highest =
        |series: &str| sampled.iter().filter_map(|samples| samples.rate(series).ok()).fold(0.0, f64::max);
    let mbit = |bytes: u64| bytes as f64 * 8e-6 / reached.seconds;
    let network = &alone.network;
    let out = network.clients_out_bytes_per_second + network.streams_out_bytes_per_second;
    let cores = node.cpu_peak.total_cores();
    let journal = node.disk.write_bytes_per_second_peak / 1e6;
    let rows = [
        ("CPU of the busiest node", "cores", cores, highest("process_cpu_seconds_total")),
        ("journal of the busiest node", "MB/s", journal, highest("fastpaca_journal_bytes_total") / 1e6),
        ("from clients", "Mbit/s", network.clients_in_bytes_per_second * 8e-6, mbit(reached.sent_bytes)),
        ("to clients", "Mbit/s", out * 8e-6, mbit(reached.received_bytes)),
    ];
    rows.map(|(what, unit, planned, measured)| Comparison { what, unit, planned, measured }).into()
}

impl Requests {
    fn shown(&self, seconds: f64) -> [String; 3] {
        let per_second = |count: u64| rate(count as f64 / seconds);
        [per_second(self.due), per_second(self.completed - self.failed), number(self.failed as f64)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests() -> Requests {
        Requests { due: 1_000, completed: 998, p50_ms: 1.0, p95_ms: 5.0, p99_ms: 9.0, ..Requests::default() }
    }

    fn reached() -> Reached {
        let appends = requests();
        let windows = requests();
        Reached { seconds: 20.0, appends, windows, streams_due: 10, streams_open: 10, ..Reached::default() }
    }

    #[test]
    fn a_trial_is_compared_with_a_plan_without_listings() {
        let workload = Workload::preset("medium").unwrap();
        let planned_cores = |workload: &Workload| comparisons(workload, 3, &reached(), &[])[0].planned;
        let with_sidebars = Workload { sidebars_share: 1.0, ..workload.clone() };
        assert_eq!(planned_cores(&with_sidebars), planned_cores(&workload));
    }

    #[test]
    fn a_trial_holds_until_something_falls_behind() {
        assert_eq!(reasons(&reached()), Vec::<String>::new());
        let with = |change: fn(&mut Reached)| {
            let mut reached = reached();
            change(&mut reached);
            let [reason] = reasons(&reached).try_into().expect("one reason");
            reason
        };
        assert_eq!(with(|seen| seen.appends.completed = 500), "50 % of the appends were completed in time");
        assert!(with(|seen| seen.windows.failed = 20).starts_with("2 % of the window reads failed"));
        assert_eq!(
            with(|seen| seen.appends.p95_ms = 488.0),
            "appends took 488 ms at the 95th percentile, above 100 ms"
        );
        assert!(with(|seen| seen.streams_open = 4).starts_with("4 of 10 streams are open"));
        assert!(with(|seen| seen.appends = Requests::default()).starts_with("no append was due within 20 s"));
        // A short test ends with some under way.
        let short = Requests { due: 10, completed: 8, ..requests() };
        assert_eq!(shortfall("appends", &short), None);
    }
}
