//! Formats a load test as a report, with the result first.

use super::{Reached, Requests, Trial};
use crate::advise::check;
use crate::advise::document::{Document, Section};
use crate::advise::thresholds::{Level, Signal, of};
use crate::advise::units::{number, percent};

/// Beyond this share of a core, the load generator itself may be the bottleneck.
const OWN_CORES_MAX: f64 = 0.8;

pub fn report(trial: &Trial) -> Document {
    let share = percent(trial.share);
    let title = if trial.holds {
        let but = if trial.verdict.level == Some(Level::Now) { ", but act now" } else { "" };
        format!("It holds: {share} of the planned peak{but}")
    } else {
        format!("It does not hold {share} of the planned peak")
    };
    let mut document = Document::new(title);
    if !trial.reasons.is_empty() {
        document.push(Section::new("Why not").list(trial.reasons.clone()));
    }
    document.push(reached(&trial.reached));
    let rows = trial.comparisons.iter().map(|row| {
        let shown = |value: f64| format!("{} {}", number(value), row.unit);
        [row.what.to_owned(), shown(row.planned), shown(row.measured)]
    });
    document
        .push(Section::new("Compared with the plan").table(["what", "planned", "measured"], rows.collect()));
    // Give the advice that `check` would give now.
    let nodes = check::report(&trial.verdict);
    document.sections.extend(nodes.sections.into_iter().filter(|section| section.title == check::WHAT_TO_DO));
    document
}

fn reached(reached: &Reached) -> Section {
    let seconds = reached.seconds;
    let row = |what: &str, requests: &Requests, signal: Signal| {
        let [due, completed, failed] = requests.shown(seconds);
        let limit = of(signal);
        let [p50, p95, p99] = [requests.p50_ms, requests.p95_ms, requests.p99_ms].map(|ms| limit.show(ms));
        [what.to_owned(), due, completed, failed, p50, p95, p99, limit.show(limit.first_limit())]
    };
    let rows = vec![
        row("appends", &reached.appends, Signal::AppendLatencyP95),
        row("window reads", &reached.windows, Signal::WindowLatencyP95),
    ];
    let head = ["request", "due", "completed", "failed", "p50", "p95", "p99", "p95 at most"];
    let mut section = Section::new(format!("Reached in {} s", number(seconds))).table(head, rows);
    if reached.streams_due > 0 {
        section =
            section.paragraph(format!("Streams open: {} of {}.", reached.streams_open, reached.streams_due));
    }
    if reached.own_cores > OWN_CORES_MAX {
        section = section.paragraph(format!(
            "This command itself took {} cores, about all that it can: start several, on other machines, with a part of the share each.",
            number(reached.own_cores)
        ));
    }
    section
}
