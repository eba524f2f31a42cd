//! Predicts when a node's disk will be full, from its growth so far.

use super::{Lasting, NodeSamples, Seen, Unseen};
use crate::advise::factors::Factors;
use crate::advise::thresholds::Signal;
use crate::advise::units::{SECONDS_PER_DAY, bytes, number};

/// The minimum uptime from which daily growth is extrapolated.
const UP_SECONDS_MIN: f64 = 3_600.0;
/// The minimum interval between two samples from which growth is extrapolated. Shorter intervals are
/// misleading, because files grow by whole segments.
const INTERVAL_SECONDS_MIN: f64 = 600.0;
/// Predictions are capped here.
pub const DAYS_MAX: f64 = 3_650.0;

/// A disk's rate of growth, and the source of that figure.
struct Growth {
    bytes_per_day: f64,
    by: String,
}

/// Days until the disk is full. The node's own counters take precedence, because they cover the longest time.
pub(super) fn days_left(node: &NodeSamples) -> Seen {
    let days = |growth: &Growth| {
        let free = node.after.get("fastpaca_disk_free_bytes")?;
        Ok(if growth.bytes_per_day > 0.0 { (free / growth.bytes_per_day).min(DAYS_MAX) } else { DAYS_MAX })
    };
    let growth = growth(node);
    let value = growth.as_ref().map_err(Unseen::clone).and_then(days);
    // Both sources of the growth rate cover a long enough period to count as sustained.
    let lasting = Lasting::Sustained;
    Seen {
        by: growth.ok().map(|growth| growth.by),
        lasting,
        ..Seen::new(Signal::DiskDays, &node.name, value)
    }
}

fn growth(node: &NodeSamples) -> Result<Growth, Unseen> {
    let up_seconds = node.up_seconds()?;
    if up_seconds >= UP_SECONDS_MIN {
        let removed = node.after.get("fastpaca_reclaimed_bytes_total")?;
        let kept =
            (node.after.get("fastpaca_journal_bytes_total")? + sealed_since_start(node) - removed).max(0.0);
        let bytes_per_day = kept * with_index(node) / up_seconds * SECONDS_PER_DAY;
        let later = if removed > 0.0 { "" } else { "; later, if some of it can be reclaimed" };
        let by = format!(
            "what it wrote in the {} since its start, {} a day{later}",
            span(up_seconds),
            bytes(bytes_per_day)
        );
        return Ok(Growth { bytes_per_day, by });
    }
    if node.seconds >= INTERVAL_SECONDS_MIN {
        let free = "fastpaca_disk_free_bytes";
        let taken = node.before.get(free)? - node.after.get(free)?;
        let bytes_per_day = taken.max(0.0) / node.seconds * SECONDS_PER_DAY;
        let by = format!(
            "what it took in the {} between two samples, {} a day",
            span(node.seconds),
            bytes(bytes_per_day)
        );
        return Ok(Growth { bytes_per_day, by });
    }
    Err(Unseen::Missing(format!(
        "it has run for less than an hour: --prometheus knows its growth, or an --interval of {INTERVAL_SECONDS_MIN} and more"
    )))
}

/// What sealing has added to the disk. The node counts it only before compression, so this is an estimate.
fn sealed_since_start(node: &NodeSamples) -> f64 {
    let text = size(node, "fastpaca_sealed_message_bytes_total");
    (text * Factors::built_in().sealed_bytes_per_byte).min(size(node, "fastpaca_sealed_disk_bytes"))
}

/// The value of a series, or 0 if the node does not report it. Older versions have no series for sealing.
fn size(node: &NodeSamples, series: &str) -> f64 {
    node.after.get(series).unwrap_or(0.0)
}

/// The size of journal and index together, as a multiple of the journal's with its sealed files.
fn with_index(node: &NodeSamples) -> f64 {
    let journal = size(node, "fastpaca_journal_disk_bytes") + size(node, "fastpaca_sealed_disk_bytes");
    let index = if journal > 0.0 { size(node, "fastpaca_index_disk_bytes") / journal } else { 0.0 };
    // Cap the ratio, because an index's initial size exceeds that of a new journal.
    1.0 + index.min(1.0)
}

/// Formats a duration in the largest unit of which it has at least two: `3 days`, `5 hours`, `40 seconds`.
pub fn span(seconds: f64) -> String {
    let (value, unit) = match seconds {
        _ if seconds >= 2.0 * SECONDS_PER_DAY => ((seconds / SECONDS_PER_DAY).round(), "days"),
        _ if seconds >= 2.0 * 3_600.0 => ((seconds / 3_600.0).round(), "hours"),
        _ if seconds >= 120.0 => ((seconds / 60.0).round(), "minutes"),
        _ => (seconds.round(), "seconds"),
    };
    if value == 1.0 { "1 second".to_owned() } else { format!("{} {unit}", number(value)) }
}

#[cfg(test)]
mod tests {
    use super::super::sample::tests::sampled;
    use super::*;

    /// A node that has run for `up` seconds, sampled at Unix time 1,000,000.
    fn running(up: u64, written: u64, reclaimed: u64) -> NodeSamples {
        let text = format!(
            "process_start_time_seconds {}\nfastpaca_journal_bytes_total {written}\nfastpaca_reclaimed_bytes_total {reclaimed}\n\
             fastpaca_disk_free_bytes 90000000000\nfastpaca_index_disk_bytes 1\nfastpaca_journal_disk_bytes 4\n",
            1_000_000 - up
        );
        sampled("fastpaca_disk_free_bytes 90100000000\n", &text)
    }

    #[test]
    fn growth_follows_from_the_counters_of_the_node() {
        let two_days = days_left(&running(172_800, 5_000_000_000, 1_000_000_000));
        // 4 GB, and a quarter more of index, in two days: 2.5 GB a day.
        assert_eq!(two_days.value, Ok(36.0));
        assert_eq!(two_days.by.as_deref(), Some("what it wrote in the 2 days since its start, 2.5 GB a day"));
        let never = days_left(&running(172_800, 5, 5));
        assert_eq!(never.value, Ok(DAYS_MAX));
        assert!(days_left(&running(172_800, 5_000, 0)).by.unwrap().contains("reclaimed"));
    }

    /// Sealing removes the segments, but their messages stay on the disk.
    #[test]
    fn sealed_files_count_as_growth() {
        let mut node = running(172_800, 50_000_000_000, 50_000_000_000);
        let sealed =
            "fastpaca_sealed_message_bytes_total 40000000000\nfastpaca_sealed_disk_bytes 4000000000\n";
        node.after = node.after.or(super::super::Sample::parse(sealed));
        let days = days_left(&node).value.unwrap();
        assert!((days - 45.0).abs() < 1e-6, "{days}");
    }

    #[test]
    fn a_young_one_needs_samples_that_are_far_apart() {
        let young = running(600, 5_000, 0);
        let why = days_left(&young).value.unwrap_err().to_string();
        assert!(why.contains("less than an hour") && why.contains("--prometheus"), "{why}");
        // 100 MB in 864 seconds are 10 GB a day.
        let patient = days_left(&NodeSamples { seconds: 864.0, ..young });
        assert!((patient.value.unwrap() - 9.0).abs() < 1e-9);
        assert!(patient.by.unwrap().contains("between two samples"));
    }
}
