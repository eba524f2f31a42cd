//! The scenarios, in the order in which they run.

mod compare;
mod faults;
mod idle;
mod product;
mod replace;
mod scale_out;
mod steady;
mod train;
mod uploads;

pub(crate) use self::replace::Replacement;
use crate::Error;
use crate::arguments::Common;
use crate::load::{Conversations, Endpoints, Load, MESSAGE_BYTES, Request};
use crate::machine;
use crate::nodes::{Cluster, NODES, one_of_each_group};
use crate::report::Report;
use clap::ValueEnum;
use std::time::Duration;
use tempfile::TempDir;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// CPU of nodes with nothing to do, before and after heavy writing
    Idle,
    /// Durable quorum appends over 1,000 conversations by 64 connections, compared with the single node's
    Appends,
    /// Appends sent to the leader's node and to another one
    Forwarded,
    /// Linearizable reads at the leader's node and at another one
    Reads,
    /// CPU of all nodes per append on 3, 6 and 9 nodes
    ScaleOut,
    /// CPU of all nodes per turn of a chat product with open sidebars, on 3, 6 and 9 nodes
    Product,
    /// Small appends while twenty clients upload photos
    Uploads,
    /// kill -9 of one node after the other under load, and their return
    Kill,
    /// SIGTERM of one node after the other under load
    Stop,
    /// A node that lost its data
    Replace,
    /// Appends while all nodes compare their replicas
    Compare,
    /// The training of a profile-guided build. It runs only if it is named
    Train,
}

#[derive(Clone)]
pub(crate) struct Settings {
    /// Empty: all scenarios.
    pub(crate) chosen: Vec<Scenario>,
    pub(crate) common: Common,
    /// Delay of the fault scenarios' clients between a response and the next request.
    pub(crate) pause: Duration,
    pub(crate) replace: Replacement,
    pub(crate) keep: bool,
}

/// The sizes of a run, for a measurement or a smoke test.
struct Scale {
    rounds: usize,
    conversations: u64,
    idle: Duration,
    /// Conversations that are written to before nodes are measured at rest again.
    written_conversations: u64,
    /// Time after the writing in which nodes may finish their work in the background.
    rest: Duration,
    /// How long clients run before a fault. This gives the gaps and rates without faults.
    before_fault: Duration,
    /// How long clients run after a fault.
    after_fault: Duration,
    replaced_bytes: u64,
    /// How long clients run before and after a replacement. Long enough for checkpoints of every node in both
    /// parts.
    around_replacement: Duration,
}

/// The numbers of nodes that are compared as a cluster grows.
const SIZES: [usize; 3] = [3, 6, 9];
/// Connections that prepare data. More of them would only queue.
const PREPARING_CONNECTIONS: usize = 32;

struct Bench {
    scale: Scale,
    settings: Settings,
    report: Report,
}

pub(crate) fn run(settings: &Settings) -> Result<(), Error> {
    let mut bench =
        Bench { scale: Scale::of(settings), settings: settings.clone(), report: Report::default() };
    machine::introduce(&bench.settings.common)?;
    bench.print_settings();
    bench.run()?;
    bench.report.summary();
    Ok(())
}

impl Scale {
    fn of(Settings { common, replace, .. }: &Settings) -> Scale {
        let seconds = |full, quick| Duration::from_secs_f64(common.size(full, quick));
        Scale {
            rounds: common.rounds(),
            conversations: common.conversations(),
            idle: seconds(30.0, 2.0),
            written_conversations: common.size(40_000, 1_000),
            rest: seconds(15.0, 2.0),
            before_fault: seconds(common.seconds / 2.0, 2.0),
            after_fault: seconds(6.0, 4.0),
            replaced_bytes: common.size(replace.stored_mb, 20) * 1_000_000,
            around_replacement: seconds(30.0, 2.0),
        }
    }
}

impl Bench {
    /// Runs the chosen scenarios. Those that leave their servers as they were share them.
    fn run(&mut self) -> Result<(), Error> {
        let chosen = self.settings.chosen.clone();
        let wanted = |scenario| chosen.is_empty() || chosen.contains(&scenario);
        if wanted(Scenario::Idle) {
            self.idle()?;
        }
        if [Scenario::Appends, Scenario::Forwarded, Scenario::Reads].into_iter().any(wanted) {
            let servers = self.single_and_cluster()?;
            if wanted(Scenario::Appends) {
                self.appends(&servers)?;
            }
            if wanted(Scenario::Forwarded) {
                self.forwarded(&servers)?;
            }
            if wanted(Scenario::Reads) {
                self.reads(&servers)?;
            }
        }
        if wanted(Scenario::ScaleOut) {
            self.scale_out()?;
        }
        if wanted(Scenario::Product) {
            self.product()?;
        }
        if wanted(Scenario::Uploads) {
            self.uploads()?;
        }
        if [Scenario::Kill, Scenario::Stop].into_iter().any(wanted) {
            let conversations = one_of_each_group();
            let mut cluster = self.cluster_with(Conversations::These(conversations.clone()))?;
            if wanted(Scenario::Kill) {
                self.kill(&mut cluster, &conversations)?;
            }
            if wanted(Scenario::Stop) {
                self.stop(&mut cluster, &conversations)?;
            }
        }
        if wanted(Scenario::Replace) {
            self.replace()?;
        }
        if wanted(Scenario::Compare) {
            self.compare()?;
        }
        if chosen.contains(&Scenario::Train) {
            self.train()?;
        }
        Ok(())
    }

    fn print_settings(&self) {
        println!(
            "Messages have {MESSAGE_BYTES} bytes and their own token counts, and go to {} conversations. While a node \
             fails, there is a client for each group, which waits {:?} between a response and the next request.",
            self.scale.conversations, self.settings.pause
        );
    }

    fn temp_dir(&self) -> Result<TempDir, Error> {
        let mut dir = self.settings.common.temp_dir()?;
        dir.disable_cleanup(self.settings.keep);
        Ok(dir)
    }

    /// Starts three nodes with these conversations, all of them empty.
    fn cluster_with(&self, conversations: impl Into<Conversations>) -> Result<Cluster, Error> {
        self.cluster_of(NODES, conversations)
    }

    fn cluster_of(&self, size: usize, conversations: impl Into<Conversations>) -> Result<Cluster, Error> {
        let cluster = Cluster::start_of(size, self.temp_dir()?, |node| node)?;
        cluster.at().create(conversations, PREPARING_CONNECTIONS)?;
        Ok(cluster)
    }

    /// A load for the duration of a measurement.
    fn timed(
        &self,
        at: &Endpoints,
        request: Request,
        to: impl Into<Conversations>,
        connections: usize,
    ) -> Load {
        at.load(request, to, connections).timed(self.settings.common.longest())
    }
}

fn milliseconds(duration: Duration) -> String {
    format!("{:.0} ms", duration.as_secs_f64() * 1e3)
}
