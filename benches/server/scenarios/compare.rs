//! The CPU that requests take on this build of the server and on another one. Both run side by side and serve
//! short loads in turns, so that a slow minute of the machine affects both. They also take turns at being
//! first, since the order alone can make a difference of several percent.

use super::{Bench, PREPARING_CONNECTIONS};
use crate::Error;
use crate::load::{APPEND, APPEND_UNCOUNTED, CONNECTIONS, Endpoints, Load, MESSAGE_BYTES, Request};
use crate::nodes::{Cluster, NODES, Single};
use fastpaca::formats::Format;
use std::iter;
use support::process;

/// Messages of a conversation. Its window is the newest 50.
const MESSAGES: usize = 51;
/// Turns of a window for each round: they are shorter than those of appends.
const WINDOW_TURNS: usize = 3;

/// Both builds in some order. 0 is this one.
type Builds = [usize; 2];
/// The orders in which they start and are measured.
const ORDERS: [Builds; 2] = [[0, 1], [1, 0]];

/// The µs of CPU that a request took on this build and on the other one.
type Turn = [f64; 2];

impl Bench {
    /// Compares this build with `other`, the path of another one's program.
    pub(super) fn compare(&mut self, other: &str) -> Result<(), Error> {
        let this = process::server();
        let programs = [this.as_str(), other];
        self.report.title("CPU per request: this build, the other one, and their ratio (quartiles)");
        for (label, append) in
            [("append, tokens counted", APPEND_UNCOUNTED), ("append, own token count", APPEND)]
        {
            let mut measured = Vec::new();
            for order in ORDERS {
                let servers =
                    in_order(order, |build| self.server_with(|node| node.with_server(programs[build])))?;
                measured.extend(self.compare_appends(order, servers.each_ref().map(Single::at), append)?);
            }
            self.report.value(label, quartiles(measured));
        }
        let mut measured = Vec::new();
        for order in ORDERS {
            let clusters = in_order(order, |build| {
                Cluster::start_of(NODES, self.common.temp_dir()?, |node| node.with_server(programs[build]))
            })?;
            measured.extend(self.compare_appends(order, clusters.each_ref().map(Cluster::at), APPEND)?);
        }
        self.report.value("append on three nodes, own token count", quartiles(measured));
        self.compare_windows(programs)
    }

    fn compare_appends(
        &self,
        order: Builds,
        at: [Endpoints; 2],
        append: Request,
    ) -> Result<Vec<Turn>, Error> {
        let count = self.conversations;
        in_order(order, |build| at[build].create(0..count, CONNECTIONS))?;
        in_turns(order, self.common.rounds(), |build, _| self.timed(&at[build], append, count, CONNECTIONS))
    }

    fn compare_windows(&mut self, programs: [&str; 2]) -> Result<(), Error> {
        // The other build may be the last release, which lacks this format.
        let shared = (0..Format::ALL.len()).filter(|index| Format::ALL[*index] != Format::GeminiInteractions);
        let formats: Vec<Option<usize>> = iter::once(None).chain(shared.map(Some)).collect();
        let mut measured = vec![Vec::new(); formats.len()];
        // So few that the messages of all of them stay in the server's cache.
        let count = self.conversations / 4;
        let turns = self.common.rounds() * WINDOW_TURNS;
        for order in ORDERS {
            let servers = in_order(order, |build| {
                let server = self.server_with(|node| node.with_server(programs[build]))?;
                let at = server.at();
                let fill = Request::append(MESSAGES, MESSAGE_BYTES);
                at.create(0..count, PREPARING_CONNECTIONS)?;
                at.load(fill, 0..count, PREPARING_CONNECTIONS).send()?;
                Ok(server)
            })?;
            for (row, (format, measured)) in formats.iter().zip(&mut measured).enumerate() {
                // A repeated request would be served from a cache.
                let load = |build: usize, turn: usize| {
                    let request = Request::NewWindow { format: *format, turn: (row * turns + turn) as u64 };
                    self.timed(&servers[build].at(), request, count, CONNECTIONS)
                };
                measured.extend(in_turns(order, turns, load)?);
            }
        }
        for (format, measured) in formats.into_iter().zip(measured) {
            let label = match format {
                None => "window".into(),
                Some(index) => format!("format={}", Format::ALL[index].name()),
            };
            self.report.value(&label, quartiles(measured));
        }
        Ok(())
    }
}

/// Calls `of` for both builds in this order. Returns its results, that for this build first.
fn in_order<T>(order: Builds, of: impl Fn(usize) -> Result<T, Error>) -> Result<[T; 2], Error> {
    let first = of(order[0])?;
    let last = of(order[1])?;
    Ok(if order[0] == 0 { [first, last] } else { [last, first] })
}

/// Measures both builds in turns, the first time in this order. `load` makes the load for a build and a turn.
fn in_turns(order: Builds, turns: usize, load: impl Fn(usize, usize) -> Load) -> Result<Vec<Turn>, Error> {
    let turn = |turn: usize| {
        let order = ORDERS[(order[0] + turn) % 2];
        in_order(order, |build| Ok(load(build, turn).measure()?.cpu_us()))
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
    let ours = quantile(&sorted(|turn| turn[0]), 0.5);
    let theirs = quantile(&sorted(|turn| turn[1]), 0.5);
    let [low, middle, high] = [0.25, 0.5, 0.75].map(|share| quantile(&ratios, share));
    format!("{ours:7.1} µs {theirs:7.1} µs {middle:6.2} × ({low:.2} to {high:.2})")
}

/// The value below which this share of the values lies, between two of them if need be.
fn quantile(sorted: &[f64], share: f64) -> f64 {
    let at = share * (sorted.len() - 1) as f64;
    let below = sorted[at.floor() as usize];
    let above = sorted[at.ceil() as usize];
    below + (above - below) * at.fract()
}
