//! Prints results as Markdown tables, each row when it is measured. `docs/benchmarks.md` has a selection of
//! them. Details go to standard error, and so do the targets that were missed, at the end.

use crate::run::Measured;
use std::fmt::Display;
use std::time::Duration;

/// Prints values and remembers which of them miss their target.
#[derive(Default)]
pub(crate) struct Report {
    /// The table that the last row belongs to.
    table: Option<Table>,
    missed: Vec<String>,
}

/// The kinds of tables. Each has its own columns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Table {
    Measurements,
    Values,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Pass,
    Miss,
    /// The lower bound itself is too slow for a comparison.
    Void,
}

impl Verdict {
    pub(crate) fn of(met: bool) -> Verdict {
        if met { Verdict::Pass } else { Verdict::Miss }
    }

    fn name(self) -> &'static str {
        match self {
            Verdict::Pass => "met",
            Verdict::Miss => "**missed**",
            Verdict::Void => "void",
        }
    }
}

impl Report {
    /// Begins a section of the page.
    pub(crate) fn title(&mut self, title: &str) {
        println!("\n### {title}");
        self.table = None;
    }

    /// Prints the head of a table, unless the last row belongs to a table of this kind.
    fn continue_table(&mut self, table: Table) {
        if self.table == Some(table) {
            return;
        }
        self.table = Some(table);
        match table {
            Table::Measurements => {
                println!(
                    "\n| {:36} | {:>10} | {:>9} | {:>9} | {:>9} | CPU/request | load | × first |",
                    "", "per second", "p50", "p99", "max"
                );
                println!("| --- | --- | --- | --- | --- | --- | --- | --- |");
            }
            Table::Values => {
                println!("\n| {:48} | {:>14} | {:10} | |", "", "measured", "target");
                println!("| --- | --- | --- | --- |");
            }
        }
    }

    /// Prints a measurement. `per_request` is the number of counted items in a request. `first` is the
    /// measurement to compare with.
    pub(crate) fn row(&mut self, label: &str, measured: &Measured, per_request: u64, first: &Measured) {
        self.continue_table(Table::Measurements);
        let outcome = &measured.outcome;
        // The processes of some servers are not known.
        let cpu = measured.cpu_of_each.first().map(|_| format!("{:.1} µs", measured.cpu_us()));
        println!(
            "| {label:36} | {:>10} | {:>9} | {:>9} | {:>9} | {:>11} | {:>4} | {:>7.2} |",
            grouped(measured.rate() * per_request as f64),
            time(outcome.p50_us),
            time(outcome.p99_us),
            time(outcome.max_us),
            cpu.unwrap_or_default(),
            format!("{:.0} %", measured.load_cpu.as_secs_f64() * 100.0 / outcome.seconds),
            measured.rate() / first.rate(),
        );
    }

    /// Prints measurements, each compared with the first.
    pub(crate) fn rows<const N: usize>(&mut self, labels: [&str; N], measured: &[Measured; N]) {
        for (label, one) in labels.into_iter().zip(measured) {
            self.row(label, one, 1, &measured[0]);
        }
    }

    /// Prints a single value.
    pub(crate) fn value(&mut self, label: &str, value: impl Display) {
        self.continue_table(Table::Values);
        println!("| {label:48} | {:>14} | {:10} | |", value.to_string(), "");
    }

    /// Prints a value that is too detailed for the page.
    pub(crate) fn detail(&self, label: &str, value: impl Display) {
        eprintln!("  {label:48} {value}");
    }

    /// Prints a value with its target.
    pub(crate) fn target(&mut self, what: &str, value: impl Display, limit: impl Display, verdict: Verdict) {
        self.continue_table(Table::Values);
        let value = value.to_string();
        let limit = limit.to_string();
        println!("| {what:48} | {value:>14} | {limit:10} | {} |", verdict.name());
        if verdict != Verdict::Pass {
            self.missed.push(format!("{what}: {value}, not {limit}"));
        }
    }

    /// Prints a ratio that should be at least `least`.
    pub(crate) fn at_least(&mut self, what: &str, ratio: f64, least: f64) {
        self.target(what, format!("{ratio:.2}"), format!("≥ {least}"), Verdict::of(ratio >= least));
    }

    /// Prints a ratio that should be at most `most`.
    pub(crate) fn at_most(&mut self, what: &str, ratio: f64, most: f64) {
        self.target(what, format!("{ratio:.2}"), format!("≤ {most}"), Verdict::of(ratio <= most));
    }

    /// Prints a value that should be below `limit`.
    pub(crate) fn below<T: PartialOrd + Copy>(
        &mut self,
        what: &str,
        value: T,
        limit: T,
        show: fn(T) -> String,
    ) {
        self.target(what, show(value), format!("< {}", show(limit)), Verdict::of(value < limit));
    }

    /// Names the targets that were missed.
    pub(crate) fn summary(&self) {
        eprintln!("\nmissed targets: {}", self.missed.len());
        for missed in &self.missed {
            eprintln!("  {missed}");
        }
    }
}

/// A whole number with a comma before each group of three digits.
pub(crate) fn grouped(number: f64) -> String {
    let digits = format!("{number:.0}");
    let mut grouped = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

fn time(us: u64) -> String {
    match us {
        0..1_000 => format!("{us} µs"),
        1_000..1_000_000 => format!("{:.2} ms", us as f64 / 1e3),
        _ => format!("{:.2} s", us as f64 / 1e6),
    }
}

pub(crate) fn seconds(duration: Duration) -> String {
    format!("{:.2} s", duration.as_secs_f64())
}

pub(crate) fn megabytes(bytes: u64) -> String {
    format!("{:.0} MB", bytes as f64 / 1e6)
}
