//! Derives the values of a node and its machine from two samples.

use super::{Machine, NodeSamples, Seen, Unseen, disk};
use crate::advise::thresholds::{Signal, THRESHOLDS};

/// CPU time of the node.
const OWN_SECONDS: &str = "process_cpu_seconds_total";
/// Time in which other guests of the host had this machine's cores.
const STOLEN_SECONDS: &str = "fastpaca_host_stolen_cpu_seconds_total";
const HOST_CORES: &str = "fastpaca_host_cores";
/// A certificate with a shorter lifetime counts as short-lived, since it would be near its expiry most of the
/// time. The alert has the same limit.
const SHORT_LIFETIME_SECONDS: f64 = 30.0 * 86_400.0;

/// Every value of a node that two samples yield.
pub fn node_values(node: &NodeSamples) -> Vec<Seen> {
    let seen = |signal: Signal| {
        if signal == Signal::DiskDays {
            return Some(disk::days_left(node));
        }
        Some(Seen::new(signal, &node.name, value(node, signal)?))
    };
    THRESHOLDS.iter().filter_map(|threshold| seen(threshold.signal)).collect()
}

/// Returns the days until the node's certificate expires. `None` without TLS, or if a short-lived certificate
/// has more than a quarter of its life left, since tools usually renew it when a third is left.
fn certificate_days(node: &NodeSamples) -> Option<f64> {
    let left = node.after.known("fastpaca_certificate_expiry_timestamp_seconds").ok()? - node.at;
    let lifetime = node.after.known("fastpaca_certificate_lifetime_seconds");
    let is_fresh = lifetime.is_ok_and(|lifetime| lifetime < SHORT_LIFETIME_SECONDS && left > lifetime / 4.0);
    (!is_fresh).then_some(left.max(0.0) / 86_400.0)
}

/// `None` if the signal describes the cluster or its backups, or a feature that the node does not use.
fn value(node: &NodeSamples, signal: Signal) -> Option<Result<f64, Unseen>> {
    let after = &node.after;
    Some(match signal {
        Signal::Memory => node.ratio("process_resident_memory_bytes", "fastpaca_available_memory_bytes"),
        Signal::HostMemory => host_memory(node),
        Signal::Cpu => cpu(node, OWN_SECONDS, "fastpaca_available_cores"),
        Signal::HostCpu => host_cpu(node),
        Signal::CpuThrottled => throttled(node),
        Signal::AppendLatencyP95 => node.quantile("fastpaca_append_latency_ms", 0.95),
        Signal::WindowLatencyP95 => node.quantile("fastpaca_window_latency_ms", 0.95),
        Signal::FsyncP99 => {
            node.quantile("fastpaca_journal_fsync_seconds", 0.99).map(|seconds| seconds * 1e3)
        }
        Signal::DiskUsed => {
            node.ratio("fastpaca_disk_free_bytes", "fastpaca_disk_size_bytes").map(|free| 1.0 - free)
        }
        Signal::DiskFull => after.get("fastpaca_disk_full"),
        Signal::Streams => node.ratio("fastpaca_streams", "fastpaca_stream_limit"),
        Signal::Connections => node.ratio("fastpaca_connections", "fastpaca_connection_limit"),
        Signal::ArchiveBacklog => after.get("fastpaca_raft_pending_flush_messages"),
        Signal::ArchiveStopped => after.get("fastpaca_archive_stopped_conversations"),
        // Use the total: trims are minutes apart, so none would fall between two samples.
        Signal::TrimsRejected => after.get("fastpaca_trims_refused_total"),
        // Use the total: losses follow power cuts, which may be hours apart.
        Signal::EntriesLost => after.get("fastpaca_lost_entries_total"),
        // Use the total: a repair is over within moments, but the disk may be failing.
        Signal::DiskDamage => after.get("fastpaca_damaged_reads_total"),
        Signal::LostMessages => after.get("fastpaca_lost_conversations"),
        Signal::ReplicasDiffer => after.get("fastpaca_differing_conversations"),
        Signal::ReplicasNotCompared => after.get("fastpaca_uncompared_groups"),
        Signal::ErasureLate => after.get("fastpaca_erasure_late_seconds"),
        Signal::TurnsWaiting => after.get("fastpaca_oldest_due_seconds"),
        Signal::GroupsHalted => after.get("fastpaca_groups_halted"),
        Signal::ClockWrong => after.get("fastpaca_clock_wrong"),
        Signal::Errors => errors(node),
        Signal::Overload => overload(node),
        Signal::LogLinesDropped => node.grown("fastpaca_log_lines_dropped_total"),
        Signal::CertificateDays => Ok(certificate_days(node)?),
        Signal::DiskDays
        | Signal::ZoneRisk
        | Signal::BackupsFailing
        | Signal::BackupLate
        | Signal::FullBackupLate
        | Signal::ErasuresLost
        | Signal::NodeDown
        | Signal::NodeDemoted
        | Signal::GroupsWithoutLeader
        | Signal::LinksMissing
        | Signal::RoundTrip
        | Signal::LeaderImbalance => return None,
    })
}

/// The CPU time of the series `seconds`, as a share of the cores in the series `cores`.
fn cpu(node: &NodeSamples, seconds: &str, cores: &str) -> Result<f64, Unseen> {
    Ok(node.rate(seconds)? / node.after.known(cores)?)
}

fn host_cpu(node: &NodeSamples) -> Result<f64, Unseen> {
    let used = cpu(node, "fastpaca_host_cpu_seconds_total", HOST_CORES)?;
    // The kernel counts in ticks, so a busy machine can appear to exceed 100%.
    Ok((used + cpu(node, STOLEN_SECONDS, HOST_CORES)?).min(1.0))
}

/// The share of the machine's memory in use. Memory that can be freed immediately, such as the page cache,
/// does not count.
fn host_memory(node: &NodeSamples) -> Result<f64, Unseen> {
    let free = node.ratio("fastpaca_host_memory_available_bytes", "fastpaca_host_memory_bytes")?;
    Ok(1.0 - free)
}

/// The share of CPU periods in which the node was throttled. 0 without a CPU quota.
fn throttled(node: &NodeSamples) -> Result<f64, Unseen> {
    let periods = node.grown("fastpaca_cpu_periods_total")?;
    Ok(if periods > 0.0 { node.grown("fastpaca_throttled_cpu_periods_total")? / periods } else { 0.0 })
}

fn errors(node: &NodeSamples) -> Result<f64, Unseen> {
    let of = |class: &str| node.grown(&format!("fastpaca_http_requests_total{{status=\"{class}\"}}"));
    let all = of("2xx")? + of("3xx")? + of("4xx")? + of("5xx")?;
    if all > 0.0 { Ok(of("5xx")? / all) } else { Err(Unseen::NoTraffic) }
}

fn overload(node: &NodeSamples) -> Result<f64, Unseen> {
    Ok(node.rate("fastpaca_overloaded_total")?
        + node.rate("fastpaca_rate_limited_total")?
        + node.rate("fastpaca_connections_refused_total")?)
}

/// The machine's usage by the node and by all processes.
pub fn machine_of(node: &NodeSamples) -> Machine {
    let written = |series: &str| node.after.known(series).and_then(|_| node.rate(series)).ok();
    Machine {
        of: node.name.clone(),
        all_cpu: host_cpu(node).ok(),
        own_cpu: cpu(node, OWN_SECONDS, HOST_CORES).ok(),
        stolen_cpu: cpu(node, STOLEN_SECONDS, HOST_CORES).ok(),
        all_memory: host_memory(node).ok(),
        own_memory: node.ratio("process_resident_memory_bytes", "fastpaca_host_memory_bytes").ok(),
        own_written_bytes_per_second: written("fastpaca_written_bytes_total"),
        all_written_bytes_per_second: written("fastpaca_disk_written_bytes_total"),
        is_reclaiming: node.grown("fastpaca_reclaim_written_bytes_total").is_ok_and(|bytes| bytes > 0.0),
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::tests::sampled;
    use super::*;

    fn of(node: &NodeSamples, signal: Signal) -> Result<f64, Unseen> {
        value(node, signal).unwrap()
    }

    #[test]
    fn rates_and_ratios() {
        let node = sampled(
            "process_cpu_seconds_total 1\nfastpaca_overloaded_total 0\nfastpaca_rate_limited_total 0\nfastpaca_connections_refused_total 5\n",
            "# HELP x y\nprocess_cpu_seconds_total 11\nfastpaca_available_cores 2\nfastpaca_streams 5\nfastpaca_stream_limit 10\n\
             fastpaca_disk_free_bytes 25\nfastpaca_disk_size_bytes 100\nfastpaca_overloaded_total 20\nfastpaca_rate_limited_total 0\n\
             fastpaca_connections_refused_total 5\nprocess_resident_memory_bytes 1\nfastpaca_available_memory_bytes 0\n",
        );
        assert_eq!(of(&node, Signal::Cpu), Ok(0.5));
        assert_eq!(of(&node, Signal::Streams), Ok(0.5));
        assert_eq!(of(&node, Signal::DiskUsed), Ok(0.75));
        assert_eq!(of(&node, Signal::Overload), Ok(2.0));
        let unseen = |signal| of(&node, signal).unwrap_err().to_string();
        assert!(unseen(Signal::Memory).contains("fastpaca_available_memory_bytes"));
        assert!(unseen(Signal::DiskFull).contains("fastpaca_disk_full"));
        assert!(unseen(Signal::HostCpu).contains("fastpaca_host_cpu_seconds_total"), "an older node");
    }

    #[test]
    fn a_machine_is_more_than_its_node() {
        let node = sampled(
            "process_cpu_seconds_total 0\nfastpaca_host_cpu_seconds_total 100\nfastpaca_host_stolen_cpu_seconds_total 0\n\
             fastpaca_cpu_periods_total 100\nfastpaca_throttled_cpu_periods_total 0\n\
             fastpaca_written_bytes_total 10\nfastpaca_disk_written_bytes_total 1000\nfastpaca_reclaim_written_bytes_total 5\n",
            "process_cpu_seconds_total 2\nfastpaca_host_cpu_seconds_total 115\nfastpaca_host_stolen_cpu_seconds_total 2.5\n\
             fastpaca_host_cores 2\nfastpaca_cpu_periods_total 200\nfastpaca_throttled_cpu_periods_total 40\n\
             fastpaca_host_memory_bytes 1000\nfastpaca_host_memory_available_bytes 50\nprocess_resident_memory_bytes 100\n\
             fastpaca_written_bytes_total 60\nfastpaca_disk_written_bytes_total 9000\nfastpaca_reclaim_written_bytes_total 45\n",
        );
        assert_eq!(of(&node, Signal::HostCpu), Ok(0.875));
        assert_eq!(of(&node, Signal::HostMemory), Ok(0.95));
        assert_eq!(of(&node, Signal::CpuThrottled), Ok(0.4));
        let expected = Machine {
            of: "n".into(),
            all_cpu: Some(0.875),
            own_cpu: Some(0.1),
            stolen_cpu: Some(0.125),
            all_memory: Some(0.95),
            own_memory: Some(0.1),
            own_written_bytes_per_second: Some(5.0),
            all_written_bytes_per_second: Some(800.0),
            is_reclaiming: true,
        };
        assert_eq!(machine_of(&node), expected);
    }
}
