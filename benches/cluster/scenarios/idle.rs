//! What nodes with nothing to do take, before and after heavy writing.

use super::{Bench, PREPARING_CONNECTIONS};
use crate::Error;
use crate::load::{APPEND, CONNECTIONS};
use crate::nodes::{Cluster, NODES};
use crate::report::Verdict;

/// Most CPU of an idle node, as a share of one core.
const IDLE_CORE_MAX: f64 = 0.007;
/// What nodes may take after a rest, × before the writing. Such small values vary by a fifth.
const RESTED_MAX: f64 = 1.5;

impl Bench {
    pub(super) fn idle(&mut self) -> Result<(), Error> {
        let cluster = Cluster::start(self.temp_dir()?)?;
        let at = cluster.at();
        let written = 0..self.scale.written_conversations;
        let heartbeats = || -> Result<Vec<f64>, Error> {
            (0..NODES).map(|node| cluster.metric(node, "fastpaca_heartbeats_total")).collect()
        };
        // A start ends with work in the background, too.
        cluster.settle()?;
        let sent_before = heartbeats()?;
        let idle = at.cores_used(self.scale.idle)?;
        let sent = heartbeats()?;
        for (node, (sent, before)) in sent.iter().zip(&sent_before).enumerate() {
            let per_second = (sent - before) / self.scale.idle.as_secs_f64();
            let label = format!("heartbeats sent per second, node-{}", node + 1);
            self.report.detail(&label, format!("{per_second:.1}"));
        }
        at.create(written.clone(), PREPARING_CONNECTIONS)?;
        self.timed(&at, APPEND, written, CONNECTIONS).send()?;
        let resting = at.cores_used(self.scale.rest)?;
        let rested = at.cores_used(self.scale.idle)?;
        self.report_idle(&idle, &resting, &rested);
        Ok(())
    }

    /// Takes the CPU of each node as a share of a core.
    fn report_idle(&mut self, idle: &[f64], resting: &[f64], rested: &[f64]) {
        self.report.title("Nodes with nothing to do");
        let percent = |core: f64| format!("{:.2} %", core * 100.0);
        let most = |cores: &[f64]| cores.iter().copied().fold(0.0, f64::max);
        self.report.target(
            "idle CPU of the busiest node, of one core",
            percent(most(idle)),
            format!("≤ {}", percent(IDLE_CORE_MAX)),
            Verdict::of(most(idle) <= IDLE_CORE_MAX),
        );
        let written = self.scale.written_conversations;
        let rest = self.scale.rest.as_secs();
        let label = format!("the same in {rest} s after writing to {written} conversations");
        self.report.value(&label, percent(most(resting)));
        let ratio = rested.iter().sum::<f64>() / idle.iter().sum::<f64>();
        self.report.at_most(&format!("CPU of all nodes {rest} s after writing, × before"), ratio, RESTED_MAX);
    }
}
