//! Gauges of current activity, such as open streams or requests in progress.

use prometheus::IntGauge;

/// Adds one to a gauge until it is dropped.
pub(crate) struct Counted(IntGauge);

impl Counted {
    pub(crate) fn one(gauge: &IntGauge) -> Counted {
        gauge.inc();
        Counted(gauge.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}
