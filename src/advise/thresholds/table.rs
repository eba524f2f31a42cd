//! The thresholds themselves.

use super::{Scope, Signal, Threshold, Unit, Worse};

/// Default fields. Every row sets the fields from `signal` on.
const DEFAULTS: Threshold = Threshold {
    scope: Scope::Node,
    worse: Worse::Higher,
    soon: None,
    now: None,
    essential: false,
    optional: false,
    signal: Signal::NodeDown,
    id: "",
    title: "",
    unit: Unit::Count,
    expr: None,
    minutes: 0,
    action: "",
    source: "",
};

/// All thresholds, in the order of checking: causes come before their symptoms.
pub static THRESHOLDS: &[Threshold] = &[
    Threshold {
        signal: Signal::NodeDown,
        id: "node_down",
        title: "nodes that do not respond",
        scope: Scope::Cluster,
        unit: Unit::Count,
        // `FastpacaNodeDown` is written separately, because its expression needs the job's name.
        expr: None,
        now: Some(0.0),
        minutes: 1,
        essential: true,
        action: "start them again",
        source: "a cluster of three continues with two nodes, but not with one",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::Memory,
        id: "memory",
        title: "resident memory, of what the node may use",
        unit: Unit::Share,
        expr: Some("process_resident_memory_bytes / fastpaca_available_memory_bytes"),
        soon: Some(0.80),
        now: Some(0.85),
        minutes: 5,
        essential: true,
        action: "move to a machine with more memory, or make the FASTPACA_*_CACHE_BYTES smaller",
        source: "above 85 %, one import or burst of streams can get the process killed",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::HostMemory,
        id: "host_memory",
        title: "memory of all processes on the machine",
        unit: Unit::Share,
        expr: Some("1 - fastpaca_host_memory_available_bytes / fastpaca_host_memory_bytes"),
        soon: Some(0.85),
        now: Some(0.95),
        minutes: 5,
        action: "find who has it (`top -o %MEM`), or move to a machine with more",
        source: "free memory caches the index; near 100 % the kernel kills the largest process",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::HostCpu,
        id: "host_cpu",
        title: "CPU of all processes on the machine",
        unit: Unit::Share,
        expr: Some(
            "(rate(fastpaca_host_cpu_seconds_total[5m]) + rate(fastpaca_host_stolen_cpu_seconds_total[5m])) / fastpaca_host_cores",
        ),
        soon: Some(0.85),
        now: Some(0.95),
        minutes: 5,
        action: "find who uses it (`top`), and move them or the node",
        source: "even an idle node waits for a core when other processes leave none",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::CpuThrottled,
        id: "cpu_throttled",
        title: "periods in which the container's CPU quota held the node back",
        unit: Unit::Share,
        expr: Some("rate(fastpaca_throttled_cpu_periods_total[5m]) / rate(fastpaca_cpu_periods_total[5m])"),
        soon: Some(0.25),
        minutes: 5,
        action: "raise the container's CPU limit: a burst uses it up within a period, though the average is low",
        source: "a process that has used up its quota waits up to 100 ms",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::FsyncP99,
        id: "fsync",
        title: "journal fsync, 99th percentile",
        unit: Unit::Milliseconds,
        expr: Some("1000 * histogram_quantile(0.99, rate(fastpaca_journal_fsync_seconds_bucket[5m]))"),
        soon: Some(10.0),
        now: Some(100.0),
        minutes: 5,
        action: "give the journal a faster disk (NVMe), of its own; look for neighbours that write",
        source: "every append waits for one; NVMe takes under 1 ms, and consensus logs expect under 10 ms",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::Cpu,
        id: "cpu",
        title: "CPU, of the cores the node may use",
        unit: Unit::Share,
        expr: Some("rate(process_cpu_seconds_total[5m]) / fastpaca_available_cores"),
        soon: Some(0.70),
        now: Some(0.80),
        minutes: 5,
        essential: true,
        action: "move to a machine with more cores; at the largest, add nodes",
        source: "requests come in bursts, which begin to queue above 70 % on average",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::AppendLatencyP95,
        id: "append_latency",
        title: "append latency, 95th percentile",
        unit: Unit::Milliseconds,
        expr: Some("histogram_quantile(0.95, rate(fastpaca_append_latency_ms_bucket[5m]))"),
        soon: Some(100.0),
        now: Some(1_000.0),
        minutes: 5,
        action: "look for the cause: a machine that others keep busy, a slow disk, a busy CPU, or too many concurrent requests",
        source: "100 ms is several times the p99 of a saturated server, and people notice a second",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::WindowLatencyP95,
        id: "window_latency",
        title: "window latency, 95th percentile",
        unit: Unit::Milliseconds,
        expr: Some("histogram_quantile(0.95, rate(fastpaca_window_latency_ms_bucket[5m]))"),
        soon: Some(100.0),
        now: Some(1_000.0),
        minutes: 5,
        action: "raise FASTPACA_MESSAGE_CACHE_BYTES if reads miss it, then more CPU",
        source: "100 ms is over twice the p99 of uncached windows on a saturated server",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::Overload,
        id: "overload",
        title: "requests and connections turned away",
        unit: Unit::PerSecond,
        expr: Some(
            "rate(fastpaca_overloaded_total[5m]) + rate(fastpaca_rate_limited_total[5m]) + rate(fastpaca_connections_refused_total[5m])",
        ),
        soon: Some(0.0),
        now: Some(10.0),
        minutes: 5,
        action: "raise FASTPACA_MAX_INFLIGHT_REQUESTS, FASTPACA_MAX_CONNECTIONS or the rate limit if CPU and memory allow; else more CPU",
        source: "lasting rejections mean that a limit is too low or the node too small",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::Errors,
        id: "errors",
        title: "responses that are server errors",
        unit: Unit::Share,
        expr: Some(
            "sum without (status) (rate(fastpaca_http_requests_total{status=\"5xx\"}[5m])) / sum without (status) (rate(fastpaca_http_requests_total[5m]))",
        ),
        soon: Some(0.01),
        now: Some(0.05),
        minutes: 5,
        action: "read the logs for what fails; with overload above, it is that",
        source: "a healthy server returns none, except briefly after a node is lost",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::DiskUsed,
        id: "disk",
        title: "disk used, of the data directory's disk",
        unit: Unit::Share,
        expr: Some("1 - fastpaca_disk_free_bytes / fastpaca_disk_size_bytes"),
        soon: Some(0.80),
        now: Some(0.90),
        minutes: 0,
        essential: true,
        action: "make the disk larger, or move the node to one that is",
        source: "80 % leaves time to get a larger disk; at 90 % reclaiming has little room",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::DiskDays,
        id: "disk_days",
        title: "time until the disk is full, at its growth so far",
        worse: Worse::Lower,
        unit: Unit::Days,
        expr: Some("fastpaca_disk_free_bytes / clamp_min(-86400 * deriv(fastpaca_disk_free_bytes[1d]), 1)"),
        soon: Some(30.0),
        now: Some(7.0),
        minutes: 30,
        action: "make the disk larger, or keep less: FASTPACA_TAIL_KEEP with an archive",
        source: "a month to plan a larger disk, a week to get one",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::DiskFull,
        id: "disk_full",
        title: "appends rejected for lack of disk space",
        unit: Unit::Count,
        expr: Some("fastpaca_disk_full"),
        now: Some(0.0),
        minutes: 0,
        essential: true,
        action: "free space below FASTPACA_DATA_DIR now; appends resume automatically once there is some",
        source: "the node rejects appends below FASTPACA_DISK_RESERVE_BYTES",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::Streams,
        id: "streams",
        title: "open streams, of FASTPACA_STREAM_MAX_CONNECTIONS",
        unit: Unit::Share,
        expr: Some("fastpaca_streams / fastpaca_stream_limit"),
        soon: Some(0.80),
        now: Some(0.95),
        minutes: 5,
        essential: true,
        action: "raise FASTPACA_STREAM_MAX_CONNECTIONS; a stream takes little memory (advise explain memory.streams)",
        source: "beyond the limit clients are rejected, and raising it takes a restart",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::Connections,
        id: "connections",
        title: "open connections, of FASTPACA_MAX_CONNECTIONS",
        unit: Unit::Share,
        expr: Some("fastpaca_connections / fastpaca_connection_limit"),
        soon: Some(0.80),
        now: Some(0.95),
        minutes: 5,
        essential: true,
        action: "raise FASTPACA_MAX_CONNECTIONS, or have clients keep fewer",
        source: "beyond the limit clients are rejected, and raising it takes a restart",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::ArchiveBacklog,
        id: "archive_backlog",
        title: "messages not yet in Postgres",
        unit: Unit::Messages,
        expr: Some("fastpaca_raft_pending_flush_messages"),
        soon: Some(50_000.0),
        now: Some(500_000.0),
        minutes: 10,
        action: "look at Postgres: is it up, are its connections used up, is its disk slow? docs/archive.md says what may stop it",
        source: "ten batches of 5,000 for 10 minutes: Postgres does not keep up",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::ArchiveStopped,
        id: "archive_stopped",
        title: "conversations that are no longer archived",
        unit: Unit::Count,
        // Look back, because a conversation is briefly not counted while it is retried.
        expr: Some("max_over_time(fastpaca_archive_stopped_conversations[10m])"),
        soon: Some(0.0),
        minutes: 0,
        action: "the archive holds something else for them (archive_conflict in the log): `fastpaca archive verify --conversation ID` names what differs",
        source: "a conflict does not resolve itself",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::TrimsRejected,
        id: "trims_refused",
        title: "trims rejected in an hour, because Postgres lacks events that were archived",
        unit: Unit::Count,
        // Look back an hour, because the trimmer's scans are minutes apart, or more with a long flush
        // interval.
        expr: Some("increase(fastpaca_trims_refused_total[1h])"),
        soon: Some(0.0),
        minutes: 0,
        action: "Postgres has lost rows (a standby promoted too early, an older restore, another database): `fastpaca archive verify` names them; the nodes keep what they have and send it again",
        source: "events that were already trimmed may be lost",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::EntriesLost,
        id: "entries_lost",
        title: "log entries in an hour that replicas had acknowledged and lost",
        unit: Unit::Count,
        expr: Some("increase(fastpaca_lost_entries_total[1h])"),
        soon: Some(0.0),
        minutes: 0,
        action: "a disk lost what it had confirmed: `acknowledged_entries_lost` in the log names the node; replace that disk, or turn off its volatile write cache",
        source: "a second loss before the entries are resent could be permanent",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::DiskDamage,
        id: "disk_damage",
        title: "damaged files that were found in an hour, or are not repaired yet",
        unit: Unit::Count,
        expr: Some("fastpaca_damaged_files > 0 or increase(fastpaca_damaged_reads_total[1h])"),
        soon: Some(0.0),
        minutes: 0,
        action: "run `fastpaca scrub`, which finds all damage now and repairs what another replica has, and check the disk's health",
        source: "a disk that has damaged one file may damage more",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::LostMessages,
        id: "lost_messages",
        title: "conversations with a damaged message that no replica in reach has",
        unit: Unit::Count,
        expr: Some("fastpaca_lost_conversations"),
        now: Some(0.0),
        minutes: 5,
        action: "replace no node: start those that are down, list the conversations with `fastpaca scrub`, and run `fastpaca repair --from DESTINATION`",
        source: "reads that need such a message fail, and erasures may wait for its file",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::ReplicasDiffer,
        id: "replicas_differ",
        title: "conversations on which two replicas differ",
        unit: Unit::Count,
        expr: Some("fastpaca_differing_conversations"),
        now: Some(0.0),
        minutes: 0,
        action: "replace no node yet: `fastpaca scrub --list` names the nodes and the conversations; export them from each node first",
        source: "either replica may have the only copy of an acknowledged write, or serve a redacted message",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::ReplicasNotCompared,
        id: "replicas_not_compared",
        title: "groups whose replicas could not be compared",
        unit: Unit::Count,
        expr: Some("fastpaca_uncompared_groups"),
        soon: Some(0.0),
        minutes: 30,
        action: "`fastpaca scrub --list` says why: start the nodes that are down, or finish the upgrade",
        source: "a difference would go unnoticed; a restart or a rolling upgrade ends sooner",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::ErasureLate,
        id: "erasure_late",
        title: "seconds that an erasure is overdue",
        unit: Unit::Count,
        expr: Some("fastpaca_erasure_late_seconds"),
        soon: Some(0.0),
        minutes: 0,
        action: "`GET /v1/erasures/N` says what it waits for: bring that node back or remove it, or let the archive delete",
        source: "FASTPACA_ERASE_WITHIN_MS is what users were promised",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::TurnsWaiting,
        id: "turns_waiting",
        title: "seconds that a due conversation has waited for a worker",
        unit: Unit::Count,
        expr: Some("fastpaca_oldest_due_seconds"),
        soon: Some(300.0),
        minutes: 0,
        action: "`GET /v1/conversations?queue=due&order=oldest` lists them: start or add the workers that reply to them",
        source: "a user waits for the reply, and nothing fails while no worker claims it",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::GroupsHalted,
        id: "groups_halted",
        title: "Raft groups that could not apply a committed log entry",
        unit: Unit::Count,
        expr: Some("fastpaca_groups_halted"),
        now: Some(0.0),
        minutes: 0,
        action: "`group_halted` in the log names the group and the cause: restart the node; if the group halts again, report the bug and upgrade to the fix",
        source: "a halted group rejects requests, and its nodes neither reclaim disk space nor finish erasures",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::ClockWrong,
        id: "clock_wrong",
        title: "clocks that are 5 seconds or more from those of most nodes",
        unit: Unit::Count,
        expr: Some("fastpaca_clock_wrong"),
        soon: Some(0.0),
        minutes: 2,
        action: "synchronise the machine's clock with NTP: until then the node uses the time of the others",
        source: "with a second wrong clock or a lost node, the clocks may have no majority",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::NodeDemoted,
        id: "node_demoted",
        title: "demotions of the node",
        unit: Unit::Count,
        // Looking back keeps the value while a flapping node misses scrapes.
        expr: Some("max_over_time(fastpaca_demoted[2m]) > 0"),
        soon: Some(0.0),
        minutes: 10,
        optional: true,
        action: "`fastpaca cluster status` says why it leads no groups: check its CPU and its network, and take it out of the load balancer while it is slow",
        source: "its own clients stay slow, and no second node is demoted automatically; a short demotion needs no operator",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::GroupsWithoutLeader,
        id: "groups_without_leader",
        title: "Raft groups without a leader",
        scope: Scope::Cluster,
        unit: Unit::Count,
        expr: Some("257 - sum by (job, cluster, namespace) (fastpaca_group_leaders)"),
        now: Some(0.0),
        minutes: 1,
        essential: true,
        action: "bring lost nodes back: a group without a majority takes no writes",
        source: "an election takes only seconds",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::LinksMissing,
        id: "links",
        title: "other nodes that a node has no link to",
        unit: Unit::Count,
        expr: Some(
            "count by (job, cluster, namespace) (fastpaca_peer_links_up) - 1 - on(job, cluster, namespace) group_right fastpaca_peer_links_up",
        ),
        soon: Some(0.0),
        minutes: 5,
        action: "look at `fastpaca cluster status`: a node is down, or the network between two of them",
        source: "a restart takes far less time",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::RoundTrip,
        id: "rtt",
        title: "round trip of the last ping to another node",
        scope: Scope::Cluster,
        unit: Unit::Milliseconds,
        expr: None,
        soon: Some(5.0),
        minutes: 0,
        action: "every write waits for it: keep the nodes in one zone or region; look at the network between them, and at the CPU of the one that responds late",
        source: "every write waits for it, and nodes of one region are closer than that",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::LeaderImbalance,
        id: "leader_balance",
        title: "leaders on the node with most of them, of an even share",
        scope: Scope::Cluster,
        unit: Unit::Ratio,
        expr: Some(
            "max by (job, cluster, namespace) (fastpaca_group_leaders) \
             / avg by (job, cluster, namespace) (fastpaca_group_leaders unless ignoring (reason) fastpaca_demoted > 0)",
        ),
        soon: Some(1.5),
        minutes: 15,
        action: "the cluster evens leaders out by itself over the nodes that are up and active: look for one that is draining, undrain or remove it",
        source: "leaders move a few at a time; with one of three nodes drained, it stays at 1.5 or more",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::ZoneRisk,
        id: "zone_risk",
        title: "Raft groups that would lose their majority with one zone",
        scope: Scope::Cluster,
        unit: Unit::Count,
        expr: Some("max by (job, cluster, namespace) (fastpaca_groups_at_zone_risk > 0)"),
        soon: Some(0.0),
        minutes: 60,
        optional: true,
        action: "`fastpaca cluster status` says why: every node needs a zone, and there must be at least three zones",
        source: "the loss of a zone would stop their conversations and all listings; replicas take a while to move",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::CertificateDays,
        id: "certificate_expiry",
        title: "time until the TLS certificate expires",
        worse: Worse::Lower,
        unit: Unit::Days,
        // A certificate that lives less than 30 days counts only in the last quarter of its life.
        expr: Some(
            "clamp_min((fastpaca_certificate_expiry_timestamp_seconds > 0) - time(), 0) / 86400 \
             unless fastpaca_certificate_expiry_timestamp_seconds - time() \
             > (fastpaca_certificate_lifetime_seconds < 30 * 86400) / 4",
        ),
        soon: Some(14.0),
        now: Some(2.0),
        minutes: 0,
        optional: true,
        action: "renew the certificate, and restart the nodes one at a time: a node reads it only when it starts",
        source: "clients and other nodes reject an expired certificate",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::LogLinesDropped,
        id: "log_lines_dropped",
        title: "log lines that were dropped recently",
        unit: Unit::Count,
        expr: Some("increase(fastpaca_log_lines_dropped_total[1h])"),
        soon: Some(0.0),
        minutes: 0,
        action: "check what reads the node's standard error: the container runtime, journald or the log collector",
        source: "the log has a gap, which matters where it is an audit trail",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::BackupsFailing,
        id: "backups_failing",
        title: "time for which every backup round has failed",
        unit: Unit::Minutes,
        expr: Some("fastpaca_backup_failing_seconds / 60"),
        soon: Some(8.0),
        minutes: 0,
        optional: true,
        action: "`backup_failed` in the runner's log names the cause",
        source: "a restart or an election is over sooner, so the cause needs an operator",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::BackupLate,
        id: "backup_late",
        title: "time by which the next backup is overdue",
        scope: Scope::Cluster,
        unit: Unit::Hours,
        // Looking back keeps the value when the runner has restarted, or is no longer scraped. Runners of
        // release 0.8.0 lack `fastpaca_backup_rest_seconds`. The first backup is due six hours after the
        // runner was first seen.
        expr: Some(
            "clamp_min(time() - (max by (job, cluster, namespace) ((max_over_time(fastpaca_backup_newest_timestamp_seconds[2d]) != 0) \
             + last_over_time(fastpaca_backup_interval_seconds[2d]) \
             + (last_over_time(fastpaca_backup_rest_seconds[2d]) or 0 * last_over_time(fastpaca_backup_interval_seconds[2d]))) \
             or min by (job, cluster, namespace) (min_over_time(timestamp(fastpaca_backup_interval_seconds)[2d:5m])) + 21600), 0) / 3600",
        ),
        soon: Some(0.5),
        now: Some(6.0),
        minutes: 15,
        optional: true,
        action: "check that `fastpaca backups run` is running; `backup_failed` in its log names the cause",
        source: "a disaster would lose the writes and erasures since the last complete backup",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::FullBackupLate,
        id: "full_backup_late",
        title: "time by which the daily full backup is overdue",
        unit: Unit::Hours,
        // Before the first full backup, `backup_late` applies.
        expr: Some(
            "clamp_min(time() - (fastpaca_backup_newest_full_timestamp_seconds != 0) - fastpaca_backup_interval_seconds - 86400, 0) / 3600",
        ),
        soon: Some(6.0),
        minutes: 0,
        optional: true,
        action: "`backup_failed` in the runner's log names the cause, such as a lost message or too little scratch space",
        source: "only a complete full backup prunes old ones, so erased data stays for longer than `--keep`",
        ..DEFAULTS
    },
    Threshold {
        signal: Signal::ErasuresLost,
        id: "erasures_lost",
        title: "erasures that the backups record, but the cluster has lost",
        unit: Unit::Count,
        expr: Some("fastpaca_backup_lost_erasures"),
        now: Some(0.0),
        minutes: 0,
        optional: true,
        action: "find out whether volumes were rolled back; `fastpaca backups reapply-erasures DESTINATION --dry-run` lists the erasures",
        source: "after a rollback of volumes, erased data is readable again; otherwise a restore would omit live chats",
        ..DEFAULTS
    },
];
