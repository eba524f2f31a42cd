//! Runs the reference servers, and the load generator against a server.

use crate::Error;
use crate::load::{Load, MEASURING, Outcome};
use crate::process::cpu_time;
use clap::ValueEnum;
use serde::Serialize;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

/// What this executable is when a bench starts it again, as a process beside the servers.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Role {
    Noop,
    Floor,
    Relay,
    Load,
    /// The load generator that only this bench has.
    Clients,
}

/// A running reference server. Dropping the value ends it.
pub(crate) struct Reference {
    child: Child,
    pub(crate) address: SocketAddr,
}

impl Reference {
    pub(crate) fn noop(answer_bytes: Option<usize>) -> Result<Reference, Error> {
        let mut command = this_executable(Role::Noop)?;
        if let Some(bytes) = answer_bytes {
            command.arg("--answer-bytes").arg(bytes.to_string());
        }
        Reference::start(&mut command)
    }

    /// Starts the floor server. Its file is in `dir`, which should be on the same disk as the real server's
    /// data.
    pub(crate) fn floor(dir: &Path) -> Result<Reference, Error> {
        Reference::start(this_executable(Role::Floor)?.arg("--dir").arg(dir))
    }

    pub(crate) fn relay() -> Result<Reference, Error> {
        Reference::start(&mut this_executable(Role::Relay)?)
    }

    fn start(command: &mut Command) -> Result<Reference, Error> {
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let mut lines = LineReader::of(&mut child)?;
        // From here on, `drop` ends the process, also after an error.
        let mut reference = Reference { child, address: ([127, 0, 0, 1], 0).into() };
        reference.address = lines.next()?.parse()?;
        Ok(reference)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Reference {
    fn drop(&mut self) {
        // The process may have ended already. In either case it has ended after `wait`.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// The result of a run of the load generator, and the CPU it took.
#[derive(Clone, Debug)]
pub(crate) struct Measured {
    pub(crate) outcome: Outcome,
    pub(crate) server_cpu: Duration,
    /// The CPU time of each server process, in the order of the given ids.
    pub(crate) cpu_of_each: Vec<Duration>,
    pub(crate) load_cpu: Duration,
}

impl Measured {
    /// Requests per second.
    pub(crate) fn rate(&self) -> f64 {
        self.outcome.requests as f64 / self.outcome.seconds
    }

    /// CPU time of all server processes per request, in microseconds.
    pub(crate) fn cpu_us(&self) -> f64 {
        self.server_cpu.as_secs_f64() * 1e6 / self.outcome.requests as f64
    }

    /// CPU time of one process per request, in microseconds.
    pub(crate) fn cpu_us_of(&self, process: usize) -> f64 {
        self.cpu_of_each[process].as_secs_f64() * 1e6 / self.outcome.requests as f64
    }
}

/// Runs a load against the server with this process id. Any unexpected answer is an error, because figures
/// with failures would mean nothing.
pub(crate) fn measure(load: &Load, server_pid: u32) -> Result<Measured, Error> {
    measure_over(load, &[server_pid])
}

/// Like [`measure`], for several server processes, and for all that the bench's load generator understands.
pub(crate) fn measure_over(load: &impl Serialize, server_pids: &[u32]) -> Result<Measured, Error> {
    measure_as(Role::Load, load, server_pids)
}

/// Like [`measure_over`], with this executable in another role as the load generator.
pub(crate) fn measure_as(role: Role, load: &impl Serialize, server_pids: &[u32]) -> Result<Measured, Error> {
    let cpu_of_each = || server_pids.iter().map(|pid| cpu_time(*pid)).collect::<Result<Vec<_>, _>>();
    let mut child = this_executable(role)?.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut lines = LineReader::of(&mut child)?;
    let mut input = child.stdin.take().ok_or("the load generator has no input")?;
    input.write_all(&serde_json::to_vec(load)?)?;
    drop(input);
    let run = (|| {
        let line = lines.next()?;
        if line != MEASURING {
            return Err(format!("the load generator said {line:?}").into());
        }
        let (servers_before, load_before) = (cpu_of_each()?, cpu_time(child.id())?);
        let outcome: Outcome = serde_json::from_str(&lines.next()?)?;
        // The generator may have ended, but /proc has its CPU time until `wait` is called.
        let (servers_after, load_after) = (cpu_of_each()?, cpu_time(child.id())?);
        let cpu_of_each: Vec<Duration> =
            servers_after.iter().zip(&servers_before).map(|(after, before)| *after - *before).collect();
        Ok::<_, Error>(Measured {
            outcome,
            server_cpu: cpu_of_each.iter().sum(),
            cpu_of_each,
            load_cpu: load_after - load_before,
        })
    })();
    child.kill().ok();
    child.wait()?;
    let measured = run?;
    match &measured.outcome.first_failure {
        None => Ok(measured),
        Some(first) => Err(format!(
            "{} of {} requests failed, the first with {first}",
            measured.outcome.failures, measured.outcome.requests
        )
        .into()),
    }
}

/// Runs several loads in turns and returns the median of each by rate. With turns, a slow minute of the
/// machine affects all of them.
pub(crate) fn measure_in_turns(loads: &[(Load, u32)], rounds: usize) -> Result<Vec<Measured>, Error> {
    let loads: Vec<_> = loads.iter().map(|(load, pid)| (load.clone(), vec![*pid])).collect();
    measure_over_in_turns(&loads, rounds)
}

/// Like [`measure_in_turns`], for loads that several processes serve.
pub(crate) fn measure_over_in_turns(
    loads: &[(Load, Vec<u32>)],
    rounds: usize,
) -> Result<Vec<Measured>, Error> {
    let mut runs: Vec<Vec<Measured>> = vec![Vec::new(); loads.len()];
    for _ in 0..rounds.max(1) {
        for ((load, server_pids), runs) in loads.iter().zip(&mut runs) {
            runs.push(measure_over(load, server_pids)?);
        }
    }
    Ok(runs.into_iter().map(median).collect())
}

/// The median by rate.
pub(crate) fn median(runs: Vec<Measured>) -> Measured {
    median_by(runs, Measured::rate)
}

/// The median by the figure that `figure` takes from each run.
pub(crate) fn median_by<T>(mut runs: Vec<T>, figure: impl Fn(&T) -> f64) -> T {
    runs.sort_by(|one, other| figure(one).total_cmp(&figure(other)));
    runs.swap_remove(runs.len() / 2)
}

/// A command that starts this bench in another role.
pub(crate) fn this_executable(role: Role) -> Result<Command, Error> {
    let role = role.to_possible_value().ok_or("the role has no name")?;
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("--role").arg(role.get_name());
    Ok(command)
}

/// Reads the output of a child process line by line.
pub(crate) struct LineReader(BufReader<ChildStdout>);

impl LineReader {
    pub(crate) fn of(child: &mut Child) -> Result<LineReader, Error> {
        Ok(LineReader(BufReader::new(child.stdout.take().ok_or("the process has no output")?)))
    }

    pub(crate) fn next(&mut self) -> Result<String, Error> {
        let mut line = String::new();
        match self.0.read_line(&mut line)? {
            0 => Err("the process ended early".into()),
            _ => Ok(line.trim_end().into()),
        }
    }
}
