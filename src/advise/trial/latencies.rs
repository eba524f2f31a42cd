//! A histogram of request latencies, with bounded memory and a precision of 1%.

/// Ratio between consecutive buckets.
const STEP: f64 = 1.01;

/// Counts of latencies in microseconds, in logarithmic buckets.
#[derive(Debug, Clone, Default)]
pub struct Latencies(Vec<u64>);

impl Latencies {
    pub fn add(&mut self, us: u64) {
        let bucket = (us.max(1) as f64).ln() / STEP.ln();
        let bucket = bucket.round() as usize;
        if self.0.len() <= bucket {
            self.0.resize(bucket + 1, 0);
        }
        self.0[bucket] += 1;
    }

    /// The latency at a quantile, in milliseconds. 0 if the histogram is empty.
    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        let rank = (self.0.iter().sum::<u64>() as f64 * quantile).ceil() as u64;
        let mut seen = 0;
        let bucket = self.0.iter().position(|count| {
            seen += count;
            seen >= rank.max(1)
        });
        bucket.map_or(0.0, |bucket| STEP.powi(bucket as i32) / 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_right_to_a_hundredth() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.quantile_ms(0.95), 0.0);
        (1..=100_000).for_each(|us| latencies.add(us));
        for (quantile, ms) in [(0.5, 50.0), (0.95, 95.0), (0.99, 99.0), (1.0, 100.0)] {
            let seen = latencies.quantile_ms(quantile);
            assert!((seen / ms - 1.0).abs() < 0.01, "{seen} of {ms}");
        }
    }
}
