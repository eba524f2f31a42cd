//! Says where and how a bench measures, as `docs/benchmarks.md` does.

use crate::Error;
use crate::arguments::Common;
use std::fs;
use std::process::Command;

pub(crate) fn introduce(common: &Common) -> Result<(), Error> {
    let Common { quick, rounds, seconds, start } = common;
    let cores = std::thread::available_parallelism()?;
    let model = field("/proc/cpuinfo", "model name").unwrap_or_else(|| "an unnamed CPU".into());
    let memory = field("/proc/meminfo", "MemTotal").ok_or("no size of the memory")?;
    let gigabytes = memory.trim_end_matches(" kB").parse::<f64>()? * 1_024.0 / 1e9;
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    println!(
        "{cores} cores of {model}, {gigabytes:.0} GB of memory, Linux {}; commit `{}`. Measured up to {seconds} s at a \
         time, in {rounds} rounds in which all take turns; the median counts.",
        kernel.trim(),
        commit().unwrap_or_else(|| "unknown".into())
    );
    eprintln!("the server is {}, with its data in {}", support::process::server(), start.dir.display());
    if *quick {
        eprintln!(
            "--quick: that everything runs is all this shows; neither values nor verdicts mean anything"
        );
    }
    Ok(())
}

/// The value of the first line with this name.
fn field(path: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let (_, value) = text.lines().find_map(|line| line.strip_prefix(name)?.split_once(':'))?;
    Some(value.trim().to_owned())
}

/// The commit that is checked out, with a suffix if files differ from it.
fn commit() -> Option<String> {
    let arguments = ["-C", env!("CARGO_MANIFEST_DIR"), "describe", "--always", "--dirty", "--exclude=*"];
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
