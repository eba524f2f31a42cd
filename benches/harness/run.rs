//! The processes that assist a bench, which are reference servers and load generators, and their results.

use crate::Error;
use crate::driver::{Outcome, block_on};
use crate::load::{Endpoints, Load};
use clap::ValueEnum;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

/// What this executable does when a bench starts it again, as a process alongside the servers.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Role {
    Noop,
    Floor,
    Relay,
    Load,
    /// The load generator that only this bench has.
    Clients,
}

/// This executable, running in a role. Dropping the value ends it.
pub(crate) struct Assistant {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Assistant {
    pub(crate) fn start(role: Role, arguments: &[&OsStr]) -> Result<Assistant, Error> {
        let role = role.to_possible_value().ok_or("the role has no name")?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--role", role.get_name()]).args(arguments);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        Ok(Assistant { output: BufReader::new(child.stdout.take().expect("the output is piped")), child })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends the input that [`assist`] reads.
    pub(crate) fn send(&mut self, input: &impl Serialize) -> Result<(), Error> {
        let line = serde_json::to_string(input)? + "\n";
        Ok(self.child.stdin.as_mut().ok_or("the input is closed")?.write_all(line.as_bytes())?)
    }

    pub(crate) fn close_input(&mut self) {
        self.child.stdin = None;
    }

    /// Reads the next line of the output.
    pub(crate) fn line(&mut self) -> Result<String, Error> {
        Ok((&mut self.output).lines().next().ok_or("the process ended early")??)
    }
}

impl Drop for Assistant {
    fn drop(&mut self) {
        // The process may have ended already. In either case it has ended after `wait`.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Runs a load generator in this process: reads its input as one line of JSON, and prints its result as one.
pub(crate) fn assist<I: DeserializeOwned, O: Serialize>(
    generate: impl AsyncFnOnce(I) -> Result<O, Error>,
) -> Result<(), Error> {
    let input = serde_json::from_str(&std::io::stdin().lines().next().ok_or("there is no input")??)?;
    println!("{}", serde_json::to_string(&block_on(generate(input))?)?);
    Ok(())
}

/// A running reference server.
pub(crate) struct Reference {
    pub(crate) at: Endpoints,
    _process: Assistant,
}

impl Reference {
    pub(crate) fn noop(response_bytes: Option<usize>) -> Result<Reference, Error> {
        let size = response_bytes.map(|bytes| format!("--answer-bytes={bytes}"));
        Reference::start(Role::Noop, size.as_ref().map(OsStr::new).as_slice())
    }

    /// Starts the floor server. Its file is in `dir`, which should be on the same disk as the real server's
    /// data.
    pub(crate) fn floor(dir: &Path) -> Result<Reference, Error> {
        Reference::start(Role::Floor, &["--dir".as_ref(), dir.as_ref()])
    }

    pub(crate) fn start(role: Role, arguments: &[&OsStr]) -> Result<Reference, Error> {
        let mut process = Assistant::start(role, arguments)?;
        let at = Endpoints { addresses: vec![process.line()?.parse()?], pids: vec![process.pid()] };
        Ok(Reference { at, _process: process })
    }
}

/// The outcome of a load, and the CPU that it took.
#[derive(Clone, Debug)]
pub(crate) struct Measured {
    pub(crate) outcome: Outcome,
    /// The CPU time of each server process, in the order of their IDs.
    pub(crate) cpu_of_each: Vec<Duration>,
    pub(crate) load_cpu: Duration,
}

impl Measured {
    /// Requests per second.
    pub(crate) fn rate(&self) -> f64 {
        self.outcome.requests as f64 / self.outcome.seconds
    }

    pub(crate) fn p50_us(&self) -> f64 {
        self.outcome.p50_us as f64
    }

    pub(crate) fn p99_us(&self) -> f64 {
        self.outcome.p99_us as f64
    }

    /// CPU time of all server processes per request, in microseconds.
    pub(crate) fn cpu_us(&self) -> f64 {
        (0..self.cpu_of_each.len()).map(|process| self.cpu_us_of(process)).sum()
    }

    /// CPU time of one process per request, in microseconds.
    pub(crate) fn cpu_us_of(&self, process: usize) -> f64 {
        self.cpu_of_each[process].as_secs_f64() * 1e6 / self.outcome.requests as f64
    }
}

/// Runs several loads in turns, so that a slow minute of the machine affects all of them. Returns the median
/// of each by rate.
pub(crate) fn in_turns<const N: usize>(loads: [Load; N], rounds: usize) -> Result<[Measured; N], Error> {
    let mut runs = [const { Vec::new() }; N];
    for _ in 0..rounds {
        for (load, runs) in loads.iter().zip(&mut runs) {
            runs.push(load.measure()?);
        }
    }
    Ok(runs.map(|runs| median_by(runs, Measured::rate)))
}

/// Measures a pair `rounds` times. Returns the median ratio of the second's value to the first's, and the
/// pair that has it.
pub(crate) fn median_pair(
    rounds: usize,
    value: fn(&Measured) -> f64,
    pair: impl Fn() -> Result<[Measured; 2], Error>,
) -> Result<(f64, [Measured; 2]), Error> {
    let pairs = (0..rounds).map(|_| pair().map(|pair| (value(&pair[1]) / value(&pair[0]), pair)));
    Ok(median_by(pairs.collect::<Result<_, _>>()?, |(ratio, _)| *ratio))
}

/// The run with the median value.
pub(crate) fn median_by<T>(mut runs: Vec<T>, value: impl Fn(&T) -> f64) -> T {
    runs.sort_by(|one, other| value(one).total_cmp(&value(other)));
    runs.swap_remove(runs.len() / 2)
}
