//! The CPU that requests take on this build of the server and on another one. Both run side by side and serve
//! short loads in turns, so that a slow minute of the machine affects both. They also take turns at being
//! first, since the order alone can make a difference of several percent.

use super::serving::single;
use super::{Bench, Fresh, MESSAGE_BYTES};
use crate::Error;
use crate::load::{Extent, Load, Order, Request};
use crate::nodes::Cluster;
use crate::process::{self, Node};
use crate::run::measure_over;
use fastpaca::formats::Format;
use std::iter;
use std::net::SocketAddr;

/// Messages of a conversation. Its window is the newest 50.
const MESSAGES: usize = 51;
/// Turns of a window for each round: they are shorter than those of appends.
const WINDOW_TURNS: usize = 3;

/// Both builds in some order. 0 is this one.
type Builds = [usize; 2];
/// The orders in which they start and are measured.
const ORDERS: [Builds; 2] = [[0, 1], [1, 0]];

/// A server, or the nodes of a cluster: addresses and process ids.
type Served = (Vec<SocketAddr>, Vec<u32>);
/// The µs of CPU that a request took on this build and on the other one.
type Turn = [f64; 2];

impl Bench {
    /// Compares this build with `other`, the path of another one's program.
    pub(super) fn compare(&mut self, other: &str) -> Result<(), Error> {
        let this = process::server();
        let programs = [this.as_str(), other];
        self.report.title("CPU per request: this build, the other one, and their ratio (quartiles)");
        for (label, own_token_count) in [("append, tokens counted", false), ("append, own token count", true)]
        {
            let mut measured = Vec::new();
            for order in ORDERS {
                let served = in_order(order, |build| self.server(programs[build]))?;
                let served = served.each_ref().map(served_by);
                measured.extend(self.compare_appends(order, &served, own_token_count)?);
            }
            self.report.figure(label, quartiles(measured));
        }
        let mut measured = Vec::new();
        for order in ORDERS {
            let clusters = in_order(order, |build| {
                Cluster::start_with(self.temp_dir()?, |node: Node| node.with_server(programs[build]))
            })?;
            let served = clusters.each_ref().map(|cluster| (cluster.addresses().to_vec(), cluster.pids()));
            measured.extend(self.compare_appends(order, &served, true)?);
        }
        self.report.figure("append on three nodes, own token count", quartiles(measured));
        self.compare_windows(programs)
    }

    fn server(&self, program: &str) -> Result<Fresh, Error> {
        self.server_with(|node| node.with_server(program))
    }

    fn compare_appends(&self, order: Builds, served: &[Served; 2], own: bool) -> Result<Vec<Turn>, Error> {
        let count = self.scale.conversations;
        in_order(order, |build| {
            let (addresses, pids) = &served[build];
            let create = self.load_of(addresses, Request::Create { window: 50 }, count);
            measure_over(&Load { extent: Extent::Requests(count), order: Order::InTurn, ..create }, pids)
        })?;
        let load = |build: usize, _| self.load_of(&served[build].0, single(own), count);
        in_turns(order, self.scale.rounds, served, load)
    }

    fn compare_windows(&mut self, programs: [&str; 2]) -> Result<(), Error> {
        let formats: Vec<Option<usize>> = iter::once(None).chain((0..Format::ALL.len()).map(Some)).collect();
        let mut measured = vec![Vec::new(); formats.len()];
        // So few that the messages of all of them stay in the server's cache.
        let count = self.scale.conversations / 4;
        for order in ORDERS {
            let servers = in_order(order, |build| {
                let server = self.server(programs[build])?;
                self.create_conversations(&server.process, count)?;
                let fill =
                    Request::Append { events: MESSAGES, message_bytes: MESSAGE_BYTES, own_token_count: true };
                self.prepare(&server.process, fill, count, count)?;
                Ok(server)
            })?;
            let served = servers.each_ref().map(served_by);
            for (row, (format, measured)) in formats.iter().zip(&mut measured).enumerate() {
                // An answer that was made before would come from a cache.
                let load = |build: usize, turn| {
                    let turn = (row * self.scale.rounds * WINDOW_TURNS + turn) as u64;
                    let request = Request::NewWindow { format: *format, turn };
                    self.load_of(&served[build].0, request, count)
                };
                measured.extend(in_turns(order, self.scale.rounds * WINDOW_TURNS, &served, load)?);
            }
        }
        for (format, measured) in formats.into_iter().zip(measured) {
            let label = match format {
                None => "window".into(),
                Some(index) => format!("format={}", Format::ALL[index].name()),
            };
            self.report.figure(&label, quartiles(measured));
        }
        Ok(())
    }

    fn load_of(&self, addresses: &[SocketAddr], request: Request, count: u64) -> Load {
        let load = self.timed(addresses[0], request, count, self.scale.connections);
        Load { addresses: addresses.to_vec(), ..load }
    }
}

fn served_by(server: &Fresh) -> Served {
    (vec![server.process.address()], vec![server.process.pid()])
}

/// Calls `of` for both builds in this order. Returns its results, that for this build first.
fn in_order<T>(order: Builds, of: impl Fn(usize) -> Result<T, Error>) -> Result<[T; 2], Error> {
    let (first, last) = (of(order[0])?, of(order[1])?);
    Ok(if order[0] == 0 { [first, last] } else { [last, first] })
}

/// Measures both builds in turns, the first time in this order. `load` makes the load for a build and a turn.
fn in_turns(
    order: Builds,
    turns: usize,
    served: &[Served; 2],
    load: impl Fn(usize, usize) -> Load,
) -> Result<Vec<Turn>, Error> {
    let turn = |turn: usize| {
        let order = ORDERS[(order[0] + turn) % 2];
        in_order(order, |build| Ok(measure_over(&load(build, turn), &served[build].1)?.cpu_us()))
    };
    (0..turns).map(turn).collect()
}

fn quartiles(measured: Vec<Turn>) -> String {
    let sorted = |of: fn(&Turn) -> f64| {
        let mut values: Vec<f64> = measured.iter().map(of).collect();
        values.sort_by(f64::total_cmp);
        values
    };
    let ratios = sorted(|[ours, theirs]| ours / theirs);
    let (ours, theirs) = (quantile(&sorted(|turn| turn[0]), 0.5), quantile(&sorted(|turn| turn[1]), 0.5));
    let [low, middle, high] = [0.25, 0.5, 0.75].map(|share| quantile(&ratios, share));
    format!("{ours:7.1} µs {theirs:7.1} µs {middle:6.2} × ({low:.2} to {high:.2})")
}

/// The value below which this share of the values lies, between two of them if need be.
fn quantile(sorted: &[f64], share: f64) -> f64 {
    let at = share * (sorted.len() - 1) as f64;
    let (below, above) = (sorted[at.floor() as usize], sorted[at.ceil() as usize]);
    below + (above - below) * at.fract()
}
