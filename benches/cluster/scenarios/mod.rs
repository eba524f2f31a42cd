//! The scenarios, in the order in which they run.

mod faults;
mod idle;
mod replace;
mod scale_out;
mod steady;
mod uploads;

pub(crate) use self::replace::Replacement;
use crate::Error;
use crate::arguments::Common;
use crate::load::{Conversations, Extent, Load, Order, Request};
use crate::machine;
use crate::nodes::Cluster;
use crate::report::Report;
use crate::run::measure_over;
use clap::ValueEnum;
use std::net::SocketAddr;
use std::time::Duration;
use tempfile::TempDir;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// CPU of nodes with nothing to do, before and after heavy writing
    Idle,
    /// Durable quorum appends over 1,000 conversations by 64 connections, beside the single node's
    Appends,
    /// Appends sent to the leader's node and to another one
    Forwarded,
    /// Linearizable reads at the leader's node and at another one
    Reads,
    /// CPU of all nodes per append on 3, 6 and 9 nodes
    ScaleOut,
    /// Small appends while twenty clients upload photos
    Uploads,
    /// kill -9 of one node after the other under load, and their return
    Kill,
    /// SIGTERM of one node after the other under load
    Stop,
    /// A node that lost its data
    Replace,
}

#[derive(Clone)]
pub(crate) struct Settings {
    /// Empty: all scenarios.
    pub(crate) chosen: Vec<Scenario>,
    pub(crate) common: Common,
    /// Delay of the fault scenarios' clients between an answer and the next request.
    pub(crate) pause: Duration,
    pub(crate) replace: Replacement,
    pub(crate) keep: bool,
}

/// The sizes of a run, for a measurement or a smoke test.
struct Scale {
    /// The longest measurement; see [`Extent::timed`].
    measure: Duration,
    rounds: usize,
    conversations: u64,
    connections: usize,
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

/// Size of a message's JSON in bytes.
const MESSAGE_BYTES: usize = 600;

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
        if common.quick {
            return Scale {
                measure: Duration::from_millis(800),
                rounds: 1,
                conversations: 100,
                connections: 64,
                idle: Duration::from_secs(2),
                written_conversations: 1_000,
                rest: Duration::from_secs(2),
                before_fault: Duration::from_secs(2),
                after_fault: Duration::from_secs(4),
                replaced_bytes: 20_000_000,
                around_replacement: Duration::from_secs(2),
            };
        }
        Scale {
            measure: Duration::from_secs_f64(common.seconds),
            rounds: common.rounds.into(),
            conversations: 1_000,
            connections: 64,
            idle: Duration::from_secs(30),
            written_conversations: 40_000,
            rest: Duration::from_secs(15),
            before_fault: Duration::from_secs_f64(common.seconds / 2.0),
            after_fault: Duration::from_secs(6),
            replaced_bytes: replace.stored_mb * 1_000_000,
            around_replacement: Duration::from_secs(30),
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
        if wanted(Scenario::Uploads) {
            self.uploads()?;
        }
        if [Scenario::Kill, Scenario::Stop].into_iter().any(wanted) {
            let (mut cluster, conversations) = self.cluster_of_all_groups()?;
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
        Ok(())
    }

    fn print_settings(&self) {
        println!(
            "Messages have {MESSAGE_BYTES} bytes and their own token counts, and go to {} conversations. While a node \
             fails, there is a client for each group, which waits {:?} between an answer and the next request.",
            self.scale.conversations, self.settings.pause
        );
    }

    fn temp_dir(&self) -> Result<TempDir, Error> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("bench-").disable_cleanup(self.settings.keep);
        Ok(builder.tempdir_in(&self.settings.common.start.dir)?)
    }

    /// A cluster with the conversations `0..count`, all of them empty.
    fn cluster_with(&self, count: u64) -> Result<Cluster, Error> {
        let cluster = Cluster::start(self.temp_dir()?)?;
        self.create(cluster.addresses(), &cluster.pids(), Conversations::first(count), count)?;
        Ok(cluster)
    }

    fn create(
        &self,
        addresses: &[SocketAddr],
        pids: &[u32],
        conversations: Conversations,
        count: u64,
    ) -> Result<(), Error> {
        let load = Load {
            addresses: addresses.to_vec(),
            connections: PREPARING_CONNECTIONS,
            extent: Extent::Requests(count),
            request: Request::Create { window: 50 },
            conversations,
            order: Order::InTurn,
        };
        measure_over(&load, pids).map(drop)
    }

    /// A load for the duration of a measurement.
    fn timed(
        &self,
        addresses: &[SocketAddr],
        request: Request,
        conversations: Conversations,
        connections: usize,
    ) -> Load {
        let extent = Extent::timed(request, connections, self.scale.measure);
        let addresses = addresses.to_vec();
        Load { addresses, connections, extent, request, conversations, order: Order::Scattered }
    }
}

fn milliseconds(duration: Duration) -> String {
    format!("{:.0} ms", duration.as_secs_f64() * 1e3)
}
