//! What a whole chat product costs as a cluster grows, with the same load on each node.

use super::{Bench, SIZES};
use crate::Error;
use crate::driver::block_on;
use crate::nodes::Cluster;
use crate::product::{self, Activity, WAIT};
use crate::report::Verdict;
use crate::run::Measured;
use std::time::Duration;

/// Most CPU per turn of the largest cluster, × that of the smallest.
const GROWTH_MAX: f64 = 1.5;
/// If turns take longer than this, × those on three nodes, the machine is overloaded. Writes then share
/// batches, which flatters a large cluster.
const SLOWDOWN_MAX: f64 = 1.25;
/// Nine nodes with this load fit on two cores.
const PRODUCT: Activity = Activity { chatting: 10, watching: 100 };
const WITHOUT_SIDEBARS: Activity = Activity { watching: 0, ..PRODUCT };

impl Bench {
    /// One cluster runs at a time, since the idle nodes of the others would be a part of the machine's load.
    pub(super) fn product(&mut self) -> Result<(), Error> {
        let common = &self.settings.common;
        let length = Duration::from_secs(common.size(30, 10));
        let settle = Duration::from_secs(3);
        let (mut alone, mut whole) = (Vec::new(), Vec::new());
        for size in SIZES {
            let cluster = Cluster::start_of(size, self.temp_dir()?, product::index_owners)?;
            let at = cluster.at();
            block_on(product::prepare(&at, PRODUCT.watching))?;
            whole.push(block_on(product::measure(&at, PRODUCT, common.size(WAIT, settle), length))?);
            alone.push(block_on(product::measure(&at, WITHOUT_SIDEBARS, settle, length))?.0);
        }
        let (whole, listings): (Vec<Measured>, Vec<u64>) = whole.into_iter().unzip();

        for (title, measured) in [("without sidebars", &alone), ("with sidebars", &whole)] {
            self.report.title(&format!("A chat product: turns {title}"));
            for (size, one) in SIZES.iter().zip(measured) {
                self.report.row(&format!("{size} nodes"), one, 1, &measured[0]);
            }
        }
        for (at, size) in SIZES.iter().enumerate() {
            let per_turn = listings[at] as f64 / whole[at].outcome.requests as f64;
            let each_us = (whole[at].cpu_us() - alone[at].cpu_us()) / per_turn;
            let value = format!("{per_turn:.1}, {each_us:.0} µs");
            self.report.value(&format!("polls per turn and CPU of each, {size} nodes"), value);
        }
        let growth = whole[SIZES.len() - 1].cpu_us() / whole[0].cpu_us();
        let is_overloaded = whole.iter().any(|one| one.p50_us() > SLOWDOWN_MAX * alone[0].p50_us());
        let verdict = if is_overloaded { Verdict::Void } else { Verdict::of(growth <= GROWTH_MAX) };
        let what = "CPU per turn on 9 nodes, × 3 nodes";
        self.report.target(what, format!("{growth:.2}"), format!("≤ {GROWTH_MAX}"), verdict);
        Ok(())
    }
}
