//! Chooses the advice for a finding: the cause of slow requests, or the processes that keep a machine busy.

use super::{Machine, Observed};
use crate::advise::thresholds::{Level, Signal, Threshold, of};
use crate::advise::units::{bytes, percent};

/// The possible causes of slow requests, by priority. A lack of CPU comes first, because it slows everything
/// else.
const CAUSES: [Signal; 9] = [
    Signal::HostCpu,
    Signal::CpuThrottled,
    Signal::FsyncP99,
    Signal::Cpu,
    Signal::HostMemory,
    Signal::Memory,
    Signal::Overload,
    Signal::Connections,
    Signal::RoundTrip,
];

/// Signals that mean the node is starved of CPU.
const STARVING: [Signal; 2] = [Signal::HostCpu, Signal::CpuThrottled];

/// Other processes' writes below this rate are too small to slow a disk.
const NOTICED_BYTES_PER_SECOND: f64 = 1e6;

/// Returns the advice for this signal on this node.
pub(super) fn action(signal: Signal, node: &str, observed: &Observed) -> String {
    let machine = observed.machines.iter().find(|machine| machine.of == node);
    let known = match signal {
        Signal::AppendLatencyP95 | Signal::WindowLatencyP95 => Some(because(node, observed)),
        Signal::HostCpu => machine.and_then(cpu),
        Signal::HostMemory => machine.and_then(memory),
        Signal::DiskUsed | Signal::DiskDays => machine.and_then(reclaiming),
        Signal::FsyncP99 => machine.and_then(disk).or_else(|| starved(node, observed)),
        Signal::ZoneRisk => observed.zone_advice.clone(),
        Signal::NodeDemoted => observed.demotions.get(node).map(|detail| demoted(detail)),
        _ => None,
    };
    known.unwrap_or_else(|| of(signal).action.to_owned())
}

fn demoted(detail: &str) -> String {
    format!("{detail} If it is slow, check its CPU and its network, and take it out of the load balancer")
}

/// Returns the node's value, or else its cluster's, if it exceeds its limit.
fn beyond(signal: Signal, node: &str, observed: &Observed) -> Option<(&'static Threshold, f64)> {
    let is_it = |of: &str| of == node || (signal == Signal::RoundTrip && of == "cluster");
    let seen = observed.values.iter().find(|seen| seen.signal == signal && is_it(&seen.of))?;
    let value = *seen.value.as_ref().ok()?;
    let threshold = of(signal);
    (threshold.level(value) != Level::Fine).then_some((threshold, value))
}

fn because(node: &str, observed: &Observed) -> String {
    let found: Vec<_> = CAUSES.iter().filter_map(|cause| beyond(*cause, node, observed)).collect();
    let describe = |(threshold, value): &(&Threshold, f64)| threshold.stating(*value);
    match found.as_slice() {
        [] => "neither disk, CPU, memory nor limits explain it: look at the requests (size of windows, budgets, batches) and at the links between nodes".to_owned(),
        [first, rest @ ..] => {
            // A lack of CPU explains the other symptoms, so leave them out.
            let rest = if STARVING.contains(&first.0.signal) { &[] } else { rest };
            let rest: String = rest.iter().map(|cause| format!("; {}", describe(cause))).collect();
            format!("because: {}: {}{rest}", describe(first), action(first.0.signal, node, observed))
        }
    }
}

/// Describes how the machine's CPU divides between the node and other processes.
fn cpu(machine: &Machine) -> Option<String> {
    let all = machine.all_cpu?;
    let own = machine.own_cpu?;
    let stolen = machine.stolen_cpu.unwrap_or(0.0);
    let others = (all - own - stolen).max(0.0);
    let shares = format!("this node uses {}, other processes {}", percent(own), percent(others));
    Some(if stolen > others.max(own) {
        format!(
            "{shares}, and its hypervisor withholds {}: take a machine whose cores are its own",
            percent(stolen)
        )
    } else if others > own {
        format!("{shares}: find them (`top`) and move them, or give the node a machine of its own")
    } else {
        format!("{shares}: {}", of(Signal::Cpu).action)
    })
}

/// Describes how the machine's memory divides between the node and other processes.
fn memory(machine: &Machine) -> Option<String> {
    let all = machine.all_memory?;
    let own = machine.own_memory?;
    let others = (all - own).max(0.0);
    let shares = format!("this node has {}, other processes {}", percent(own), percent(others));
    Some(if others > own {
        format!("{shares}: find them (`top -o %MEM`) and move them, or give the node a machine of its own")
    } else {
        format!("{shares}: {}", of(Signal::Memory).action)
    })
}

/// Notes that the disk may be full only temporarily, while the node reclaims segments.
fn reclaiming(machine: &Machine) -> Option<String> {
    machine.is_reclaiming.then(|| {
        let action = of(Signal::DiskUsed).action;
        format!(
            "the node is making room: it writes again what is live in old files, and removes them after that. If the disk stays as full: {action}"
        )
    })
}

/// Blames other processes if they write more to the journal's disk than the node does.
fn disk(machine: &Machine) -> Option<String> {
    let own = machine.own_written_bytes_per_second?;
    let others = machine.all_written_bytes_per_second? - own;
    (others > own.max(NOTICED_BYTES_PER_SECOND)).then(|| {
        format!(
            "other processes write {}/s to this disk, this node {}/s: find them (`iotop`) and move them, or give the journal a disk of its own",
            bytes(others),
            bytes(own)
        )
    })
}

/// Notes that a slow fsync may be a thread waiting for a core, and not a slow disk.
fn starved(node: &str, observed: &Observed) -> Option<String> {
    let (threshold, value) = beyond(Signal::HostCpu, node, observed)?;
    Some(format!(
        "the disk may be fine: {} is {}, and a sync that is done waits for a core. See host_cpu first",
        threshold.title,
        threshold.show(value)
    ))
}
