//! Tests the alert rules with Prometheus' own tool. Each fires when its threshold is crossed for long enough,
//! and none fires on a system that is fine.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use super::{has, passes, printed};

/// Series of three nodes that are fine, in promtool's notation. Counters grow by the minute.
const FINE: &[(&str, &str)] = &[
    ("up", "1x60"),
    ("process_resident_memory_bytes", "600000000x60"),
    ("fastpaca_available_memory_bytes", "4000000000x60"),
    ("process_cpu_seconds_total", "0+12x60"),
    ("fastpaca_available_cores", "2x60"),
    ("fastpaca_host_cores", "2x60"),
    ("fastpaca_host_cpu_seconds_total", "0+30x60"),
    ("fastpaca_host_stolen_cpu_seconds_total", "0x60"),
    ("fastpaca_host_memory_bytes", "4000000000x60"),
    ("fastpaca_host_memory_available_bytes", "2000000000x60"),
    ("fastpaca_cpu_periods_total", "0+600x60"),
    ("fastpaca_throttled_cpu_periods_total", "0x60"),
    ("fastpaca_append_latency_ms_bucket{le=\"5\"}", "0+600x60"),
    ("fastpaca_append_latency_ms_bucket{le=\"5000\"}", "0+600x60"),
    ("fastpaca_append_latency_ms_bucket{le=\"+Inf\"}", "0+600x60"),
    ("fastpaca_window_latency_ms_bucket{le=\"5\"}", "0+600x60"),
    ("fastpaca_window_latency_ms_bucket{le=\"5000\"}", "0+600x60"),
    ("fastpaca_window_latency_ms_bucket{le=\"+Inf\"}", "0+600x60"),
    ("fastpaca_journal_fsync_seconds_bucket{le=\"0.001\"}", "0+600x60"),
    ("fastpaca_journal_fsync_seconds_bucket{le=\"0.5\"}", "0+600x60"),
    ("fastpaca_journal_fsync_seconds_bucket{le=\"+Inf\"}", "0+600x60"),
    ("fastpaca_overloaded_total", "0x60"),
    ("fastpaca_rate_limited_total", "0x60"),
    ("fastpaca_connections_refused_total", "0x60"),
    ("fastpaca_http_requests_total{status=\"2xx\"}", "0+600x60"),
    ("fastpaca_http_requests_total{status=\"5xx\"}", "0x60"),
    ("fastpaca_disk_free_bytes", "60000000000x60"),
    ("fastpaca_disk_size_bytes", "80000000000x60"),
    ("fastpaca_disk_full", "0x60"),
    ("fastpaca_streams", "100x60"),
    ("fastpaca_stream_limit", "512x60"),
    ("fastpaca_connections", "100x60"),
    ("fastpaca_connection_limit", "4096x60"),
    ("fastpaca_raft_pending_flush_messages", "0x60"),
    ("fastpaca_archive_stopped_conversations", "0x60"),
    ("fastpaca_trims_refused_total", "3x60"),
    ("fastpaca_lost_entries_total", "2x60"),
    ("fastpaca_damaged_reads_total", "1x60"),
    ("fastpaca_damaged_files", "0x60"),
    ("fastpaca_lost_conversations", "0x60"),
    ("fastpaca_differing_conversations", "0x60"),
    ("fastpaca_uncompared_groups", "0x60"),
    ("fastpaca_erasure_late_seconds", "0x60"),
    ("fastpaca_oldest_due_seconds", "2x60"),
    ("fastpaca_groups_halted", "0x60"),
    ("fastpaca_clock_wrong", "0x60"),
    ("fastpaca_demoted{reason=\"slow\"}", "0x60"),
    ("fastpaca_peer_links_up", "2x60"),
    ("fastpaca_groups_at_zone_risk", "0x60"),
    ("fastpaca_certificate_expiry_timestamp_seconds", "0x60"),
    ("fastpaca_certificate_lifetime_seconds", "7776000x60"),
    ("fastpaca_log_lines_dropped_total", "5x60"),
];

/// Series of a backup runner that is fine. The tests begin at Unix time 0, so earlier times are negative.
const RUNNER: &[(&str, &str)] = &[
    // The braces distinguish it from the nodes' `up` in the cases.
    ("up{}", "1x60"),
    ("fastpaca_backup_interval_seconds", "300x60"),
    ("fastpaca_backup_start_timestamp_seconds", "0x60"),
    ("fastpaca_backup_rest_seconds", "0x60"),
    ("fastpaca_backup_failing_seconds", "0x60"),
    ("fastpaca_backup_newest_timestamp_seconds", "-300+60x60"),
    ("fastpaca_backup_newest_full_timestamp_seconds", "-86400x60"),
    ("fastpaca_backup_lost_erasures", "0x60"),
];

/// What is different on the first node or the runner, and the alerts that must fire: one for each level that
/// is crossed.
const CASES: &[(&str, &str, &[&str])] = &[
    ("up", "0x60", &["NodeDown"]),
    ("process_resident_memory_bytes", "3300000000x60", &["Memory"]),
    ("process_resident_memory_bytes", "3500000000x60", &["Memory", "MemoryCritical"]),
    ("process_cpu_seconds_total", "0+90x60", &["Cpu"]),
    ("process_cpu_seconds_total", "0+110x60", &["Cpu", "CpuCritical"]),
    ("fastpaca_host_cpu_seconds_total", "0+108x60", &["HostCpu"]),
    ("fastpaca_host_cpu_seconds_total", "0+118x60", &["HostCpu", "HostCpuCritical"]),
    ("fastpaca_host_stolen_cpu_seconds_total", "0+80x60", &["HostCpu"]),
    ("fastpaca_host_memory_available_bytes", "500000000x60", &["HostMemory"]),
    ("fastpaca_host_memory_available_bytes", "100000000x60", &["HostMemory", "HostMemoryCritical"]),
    ("fastpaca_throttled_cpu_periods_total", "0+200x60", &["CpuThrottled"]),
    // 2.9 GB a day last for 20 days, 29 GB for two.
    ("fastpaca_disk_free_bytes", "60000000000-2000000x60", &["DiskDays"]),
    ("fastpaca_disk_free_bytes", "60000000000-20000000x60", &["DiskDays", "DiskDaysCritical"]),
    ("fastpaca_append_latency_ms_bucket{le=\"5\"}", "0+300x60", &["AppendLatency", "AppendLatencyCritical"]),
    ("fastpaca_append_latency_ms_bucket{le=\"5\"}", "0+566x60", &["AppendLatency"]),
    ("fastpaca_window_latency_ms_bucket{le=\"5\"}", "0+300x60", &["WindowLatency", "WindowLatencyCritical"]),
    ("fastpaca_journal_fsync_seconds_bucket{le=\"0.001\"}", "0+300x60", &["Fsync", "FsyncCritical"]),
    ("fastpaca_overloaded_total", "0+60x60", &["Overload"]),
    ("fastpaca_connections_refused_total", "0+660x60", &["Overload", "OverloadCritical"]),
    ("fastpaca_http_requests_total{status=\"5xx\"}", "0+12x60", &["Errors"]),
    ("fastpaca_http_requests_total{status=\"5xx\"}", "0+60x60", &["Errors", "ErrorsCritical"]),
    ("fastpaca_disk_free_bytes", "15000000000x60", &["Disk"]),
    ("fastpaca_disk_free_bytes", "7000000000x60", &["Disk", "DiskCritical"]),
    ("fastpaca_disk_full", "1x60", &["DiskFullCritical"]),
    ("fastpaca_streams", "420x60", &["Streams"]),
    ("fastpaca_streams", "500x60", &["Streams", "StreamsCritical"]),
    ("fastpaca_connections", "3500x60", &["Connections"]),
    ("fastpaca_connections", "4000x60", &["Connections", "ConnectionsCritical"]),
    ("fastpaca_raft_pending_flush_messages", "60000x60", &["ArchiveBacklog"]),
    ("fastpaca_raft_pending_flush_messages", "600000x60", &["ArchiveBacklog", "ArchiveBacklogCritical"]),
    ("fastpaca_archive_stopped_conversations", "1x60", &["ArchiveStopped"]),
    ("fastpaca_trims_refused_total", "3x30 4x30", &["TrimsRefused"]),
    ("fastpaca_lost_entries_total", "2x30 9x30", &["EntriesLost"]),
    ("fastpaca_damaged_reads_total", "1x30 2x30", &["DiskDamage"]),
    ("fastpaca_damaged_files", "1x60", &["DiskDamage"]),
    ("fastpaca_lost_conversations", "0x30 1x30", &["LostMessagesCritical"]),
    ("fastpaca_differing_conversations", "0x30 1x30", &["ReplicasDifferCritical"]),
    ("fastpaca_uncompared_groups", "1x60", &["ReplicasNotCompared"]),
    ("fastpaca_uncompared_groups", "0x20 257x40", &[]),
    ("fastpaca_erasure_late_seconds", "0x30 60x30", &["ErasureLate"]),
    ("fastpaca_oldest_due_seconds", "0x30 0+60x30", &["TurnsWaiting"]),
    ("fastpaca_groups_halted", "0x30 1x30", &["GroupsHaltedCritical"]),
    ("fastpaca_clock_wrong", "0x30 1x30", &["ClockWrong"]),
    ("fastpaca_demoted{reason=\"slow\"}", "0x20 1x40", &["NodeDemoted"]),
    // The node misses a scrape.
    ("fastpaca_demoted{reason=\"slow\"}", "1x35 stale 1x20", &["NodeDemoted"]),
    ("fastpaca_demoted{reason=\"slow\"}", "0x35 1x25", &[]),
    ("fastpaca_group_leaders", "60x60", &["GroupsWithoutLeaderCritical"]),
    ("fastpaca_peer_links_up", "1x60", &["Links"]),
    ("fastpaca_groups_at_zone_risk", "64x60", &[]),
    ("fastpaca_certificate_expiry_timestamp_seconds", "2000000x60", &[]),
    ("fastpaca_certificate_expiry_timestamp_seconds", "1000000x60", &["CertificateExpiry"]),
    (
        "fastpaca_certificate_expiry_timestamp_seconds",
        "1x60",
        &["CertificateExpiry", "CertificateExpiryCritical"],
    ),
    ("fastpaca_log_lines_dropped_total", "5x30 6x30", &["LogLinesDropped"]),
    ("up{}", "0x60", &["BackupsDown"]),
    // Within 20 minutes: the runner stops, its pod is deleted, or it keeps crashing. A restart is no fault.
    ("up{}", "1x20 0x40", &["BackupsDown"]),
    ("up{}", "1x20 stale", &["BackupsDown"]),
    ("up{}", "1x20 0x3 1 0x3 1 0x3 1 0x3 1", &["BackupsDown"]),
    ("up{}", "1x30 0x4 1x20", &[]),
    // It is killed in every round, such as for lack of memory, and is back before the next scrape.
    ("fastpaca_backup_start_timestamp_seconds", "0x20 1x2 2x2 3x2 4x2 5x2 6x2 7x2", &["BackupsDown"]),
    ("fastpaca_backup_start_timestamp_seconds", "0x28 1 2 3x30", &[]),
    // Rounds fail from minute 20 on: at once, or each after the storage's timeouts of over four minutes.
    ("fastpaca_backup_failing_seconds", "0x20 35 75 155x2 315x4 615x4 915x4", &["BackupsFailing"]),
    ("fastpaca_backup_failing_seconds", "0x28 275x4 555x4 845x4", &["BackupsFailing"]),
    // The first backup takes long, also after some failures while the cluster was starting.
    ("fastpaca_backup_failing_seconds", "35x60", &[]),
    ("fastpaca_backup_newest_timestamp_seconds", "0x60", &[]),
    // The runner disappears before its backup is overdue.
    ("fastpaca_backup_newest_timestamp_seconds", "-1000x2 stale", &["BackupLate"]),
    ("fastpaca_backup_newest_timestamp_seconds", "-30000x60", &["BackupLate", "BackupLateCritical"]),
    ("fastpaca_backup_newest_full_timestamp_seconds", "-120000x60", &["FullBackupLate"]),
    ("fastpaca_backup_lost_erasures", "0x30 1x30", &["ErasuresLostCritical"]),
];

/// The number of groups that each of the three nodes leads.
const LEADERS: [&str; 3] = ["86x60", "86x60", "85x60"];

/// One test of the file: the series of a system, and exactly which alerts fire at minute 40.
fn unit(changed: Option<(&str, &str)>, leaders: [&str; 3], fire: &[&str]) -> String {
    unit_of(&[""], changed, leaders, fire)
}

/// The same with several clusters in one job, which these labels tell apart. Only the first one is changed.
fn unit_of(clusters: &[&str], changed: Option<(&str, &str)>, leaders: [&str; 3], fire: &[&str]) -> String {
    let mut text = String::from("  - interval: 1m\n    input_series:\n");
    for (number, labels) in clusters.iter().enumerate() {
        let (changed, leaders) = if number == 0 { (changed, leaders) } else { (None, LEADERS) };
        text.push_str(&series_of(number, labels, changed, leaders));
    }
    text.push_str("    promql_expr_test:\n");
    text.push_str("      - expr: 'group by (alertname) (ALERTS{alertstate=\"firing\"})'\n");
    text.push_str("        eval_time: 40m\n        exp_samples:\n");
    for name in fire {
        text.push_str(&format!("          - {{value: 1, labels: '{{alertname=\"Fastpaca{name}\"}}'}}\n"));
    }
    text
}

fn series_of(cluster: usize, more: &str, changed: Option<(&str, &str)>, leaders: [&str; 3]) -> String {
    let mut text = String::new();
    let mut add = |job: &str, series: &str, node: usize, values: &str| {
        let labels = format!("job=\"{job}\",instance=\"node-{cluster}-{node}\"{more}");
        let series = match series.split_once('{') {
            Some((name, rest)) => format!("{name}{{{labels},{rest}"),
            None => format!("{series}{{{labels}}}"),
        };
        text.push_str(&format!("      - series: '{series}'\n        values: '{values}'\n"));
    };
    for (node, leaders) in leaders.iter().enumerate() {
        for (series, values) in FINE {
            let values =
                changed.filter(|(name, _)| node == 0 && name == series).map_or(*values, |(_, values)| values);
            add("fastpaca", series, node, values);
        }
        let own = changed.filter(|(name, _)| node == 0 && *name == "fastpaca_group_leaders");
        add("fastpaca", "fastpaca_group_leaders", node, own.map_or(*leaders, |(_, values)| values));
    }
    for (series, values) in RUNNER {
        let values = changed.filter(|(name, _)| name == series).map_or(*values, |(_, values)| values);
        add("fastpaca-backups", series, 0, values);
    }
    text
}

#[test]
fn prometheus_takes_the_rules_and_every_alert_fires_when_it_should() {
    if !has("promtool") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let rules = dir.path().join("rules.yml");
    let tests = dir.path().join("tests.yml");
    let text = printed(&["alerts"]);
    fs::write(&rules, &text).unwrap();
    let checked = passes(Command::new("promtool").args(["check", "rules"]).arg(&rules));
    let all: BTreeSet<String> =
        text.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).map(str::to_owned).collect();
    assert!(checked.contains(&format!("{} rules found", all.len())), "{checked}");

    let mut units = String::from("rule_files:\n  - rules.yml\nevaluation_interval: 1m\ntests:\n");
    units.push_str(&unit(None, LEADERS, &[]));
    for (series, values, fire) in CASES {
        units.push_str(&unit(Some((series, values)), LEADERS, fire));
    }
    units.push_str(&unit(None, ["200x60", "40x60", "17x60"], &["LeaderBalance"]));
    let demoted = Some(("fastpaca_demoted{reason=\"slow\"}", "1x60"));
    units.push_str(&unit(demoted, ["0x60", "140x60", "117x60"], &["NodeDemoted"]));
    units.push_str(&unit(demoted, ["0x60", "217x60", "40x60"], &["NodeDemoted", "LeaderBalance"]));
    let at_risk = unit(Some(("fastpaca_groups_at_zone_risk", "64x60")), LEADERS, &["ZoneRisk"]);
    units.push_str(&at_risk.replace("eval_time: 40m", "eval_time: 60m"));
    // A rest of an hour is not late. A runner of release 0.8.0 reports none.
    let stale =
        |fire: &[&str]| unit(Some(("fastpaca_backup_newest_timestamp_seconds", "-1800x60")), LEADERS, fire);
    let rest =
        "fastpaca_backup_rest_seconds{job=\"fastpaca-backups\",instance=\"node-0-0\"}'\n        values: '";
    units.push_str(&stale(&[]).replace(&format!("{rest}0x60"), &format!("{rest}3300x60")));
    units.push_str(&stale(&["BackupLate"]).replace("fastpaca_backup_rest_seconds", "unknown"));
    // The first backup has not ended after seven hours.
    let first = unit(Some(("fastpaca_backup_newest_timestamp_seconds", "0x60")), LEADERS, &["BackupLate"]);
    let (_, expected) = first.split_once("    promql_expr_test:").unwrap();
    units.push_str("  - interval: 5m\n    input_series:\n");
    for (series, values) in [("newest_timestamp", "0x90"), ("interval", "300x90")] {
        units.push_str(&format!("      - {{series: fastpaca_backup_{series}_seconds, values: {values}}}\n"));
    }
    units.push_str(&format!("    promql_expr_test:{}", expected.replace("40m", "7h")));
    // A certificate that lives for a week instead of 90 days is fine with three days left.
    for (expiry, fire) in
        [("260000x60", &[][..]), ("90000x60", &["CertificateExpiry", "CertificateExpiryCritical"][..])]
    {
        let expiring = unit(Some(("fastpaca_certificate_expiry_timestamp_seconds", expiry)), LEADERS, fire);
        units.push_str(&expiring.replace("7776000x60", "604800x60"));
    }
    // Two clusters in one job hide none of each other's faults, and are a fault only if labels do not tell
    // them apart.
    for labels in [
        [",cluster=\"eu\"", ",cluster=\"us\""],
        [",namespace=\"a\"", ",namespace=\"b\""],
        [",cluster=\"eu\"", ""],
    ] {
        units.push_str(&unit_of(&labels, None, LEADERS, &[]));
        let leaderless = Some(("fastpaca_group_leaders", "60x60"));
        units.push_str(&unit_of(&labels, leaderless, LEADERS, &["GroupsWithoutLeaderCritical"]));
        units.push_str(&unit_of(&labels, Some(("fastpaca_peer_links_up", "1x60")), LEADERS, &["Links"]));
    }
    units.push_str(&unit_of(&["", ""], None, LEADERS, &["ClustersMixed", "Links"]));
    let covered = CASES.iter().flat_map(|(_, _, fire)| *fire).map(|name| format!("Fastpaca{name}"));
    let covered: BTreeSet<String> = covered
        .chain(["FastpacaLeaderBalance", "FastpacaZoneRisk", "FastpacaClustersMixed"].map(str::to_owned))
        .collect();
    assert_eq!(covered, all, "every alert has a case");
    fs::write(&tests, units).unwrap();
    passes(Command::new("promtool").args(["test", "rules"]).arg(&tests));
}

/// An alert may only name labels that its series have. Those that are added up over the nodes have no
/// instance.
#[test]
fn summaries_name_a_label_that_is_there() {
    let rules = printed(&["alerts"]);
    for alert in rules.split("      - alert: ").skip(1) {
        let is_of_the_cluster = alert.contains("by (job, ") && !alert.contains("group_right");
        let label =
            if is_of_the_cluster { "{{ $labels.job }}{{ with $labels" } else { "{{ $labels.instance }}: " };
        assert!(alert.contains(&format!("summary: \"{label}")), "{alert}");
        let of_a_share = alert.lines().any(|line| line.contains("summary: ") && line.ends_with(" %\""));
        assert_eq!(of_a_share, alert.contains("{{ $value | humanizePercentage }}"), "{alert}");
    }
}

#[test]
fn the_job_is_a_parameter() {
    let rules = printed(&["alerts", "--job", "chat"]);
    assert!(rules.contains(r#"up{job=\"chat\"} == 0"#), "{rules}");
}
