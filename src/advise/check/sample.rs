//! Two samples of a node's `/metrics`, and the rates and quantiles that follow from them.

use std::collections::BTreeMap;

use super::Unseen;

/// One sample: values by series, keyed as `name` or `name{label="value"}`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sample(BTreeMap<String, f64>);

impl Sample {
    /// Parses Prometheus's text format, and skips lines without a value.
    pub fn parse(text: &str) -> Sample {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let samples = lines.filter_map(|line| {
            let (series, value) = line.rsplit_once(' ')?;
            Some((series.to_owned(), value.parse().ok()?))
        });
        Sample(samples.collect())
    }

    /// Adds the series that only `other` has.
    #[must_use]
    pub fn or(self, mut other: Sample) -> Sample {
        other.0.extend(self.0);
        other
    }

    pub fn get(&self, series: &str) -> Result<f64, Unseen> {
        self.0.get(series).copied().ok_or_else(|| Unseen::Missing(format!("the node shows no {series}")))
    }

    /// Returns a series' value, and treats 0 as unknown: the platform does not report it.
    pub(super) fn known(&self, series: &str) -> Result<f64, Unseen> {
        match self.get(series)? {
            0.0 => Err(Unseen::Missing(format!("{series} is unknown to the node"))),
            value => Ok(value),
        }
    }

    /// The counts of a histogram's buckets by upper bound.
    fn buckets(&self, name: &str) -> Vec<(f64, f64)> {
        let prefix = format!("{name}_bucket{{le=\"");
        let bound = |series: &str| series.strip_prefix(&prefix)?.strip_suffix("\"}")?.parse::<f64>().ok();
        let mut buckets: Vec<(f64, f64)> =
            self.0.iter().filter_map(|(series, count)| Some((bound(series)?, *count))).collect();
        buckets.sort_by(|one, other| one.0.total_cmp(&other.0));
        buckets
    }
}

/// Two samples of one node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NodeSamples {
    pub name: String,
    pub before: Sample,
    pub after: Sample,
    /// Time between the samples.
    pub seconds: f64,
    /// Unix time of the second sample, in seconds.
    pub at: f64,
}

impl NodeSamples {
    /// A counter's increase between the samples.
    pub fn grown(&self, series: &str) -> Result<f64, Unseen> {
        // A restart between the samples resets the counter.
        Ok((self.after.get(series)? - self.before.get(series).unwrap_or(0.0)).max(0.0))
    }

    pub fn rate(&self, series: &str) -> Result<f64, Unseen> {
        Ok(self.grown(series)? / self.seconds)
    }

    pub(super) fn ratio(&self, part: &str, whole: &str) -> Result<f64, Unseen> {
        let whole = self.after.known(whole)?;
        Ok(self.after.get(part)? / whole)
    }

    /// The node's uptime.
    pub fn up_seconds(&self) -> Result<f64, Unseen> {
        Ok((self.at - self.after.known("process_start_time_seconds")?).max(0.0))
    }

    /// Interpolates linearly within the bucket, like Prometheus's `histogram_quantile`.
    pub fn quantile(&self, name: &str, quantile: f64) -> Result<f64, Unseen> {
        let before: BTreeMap<u64, f64> =
            self.before.buckets(name).into_iter().map(|(bound, count)| (bound.to_bits(), count)).collect();
        let after = self.after.buckets(name);
        let counts: Vec<(f64, f64)> = after
            .iter()
            .map(|(bound, count)| (*bound, (count - before.get(&bound.to_bits()).unwrap_or(&0.0)).max(0.0)))
            .collect();
        let none = || Unseen::Missing(format!("the node shows no {name}"));
        let total = counts.last().ok_or_else(none)?.1;
        if total == 0.0 {
            return Err(Unseen::NoTraffic);
        }
        let rank = quantile * total;
        let mut low = 0.0;
        let mut below = 0.0;
        for (bound, count) in counts {
            if count >= rank {
                let within = if count > below { (rank - below) / (count - below) } else { 1.0 };
                return Ok(if bound.is_finite() { low + (bound - low) * within } else { low });
            }
            low = bound;
            below = count;
        }
        Ok(low)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::advise::check) fn sampled(before: &str, after: &str) -> NodeSamples {
        let before = Sample::parse(before);
        let after = Sample::parse(after);
        NodeSamples { name: "n".into(), before, after, seconds: 10.0, at: 1_000_000.0 }
    }

    #[test]
    fn quantiles_are_of_what_came_in_between() {
        let bucket =
            |le: &str, count: u64| format!("fastpaca_append_latency_ms_bucket{{le=\"{le}\"}} {count}\n");
        let before = [bucket("1", 1_000), bucket("10", 1_000), bucket("+Inf", 1_000)].concat();
        let after = [bucket("1", 1_000), bucket("10", 1_100), bucket("+Inf", 1_100)].concat();
        let p95 = |node: NodeSamples| node.quantile("fastpaca_append_latency_ms", 0.95);
        let among_new = p95(sampled(&before, &after)).unwrap();
        assert!((among_new - 9.55).abs() < 1e-9, "{among_new}");
        assert_eq!(p95(sampled(&after, &after)), Err(Unseen::NoTraffic));
        let beyond = [bucket("1", 0), bucket("10", 0), bucket("+Inf", 5)].concat();
        assert_eq!(p95(sampled("", &beyond)), Ok(10.0));
        assert!(matches!(p95(sampled("", "")), Err(Unseen::Missing(_))));
    }

    #[test]
    fn a_sample_is_completed_by_another() {
        let both = Sample::parse("a 1\n").or(Sample::parse("a 2\nb 3\n"));
        assert_eq!((both.get("a"), both.get("b")), (Ok(1.0), Ok(3.0)));
    }
}
