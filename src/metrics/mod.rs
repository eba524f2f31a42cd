//! The metrics of the server: name, help text and the field that sets each of them. Metrics that are read
//! from the system are in `capacity`, `host` and `process`.
//!
//! Exposed as Prometheus text on `/metrics`. No metric carries an id as a label. Children of labelled metrics
//! are resolved when the registry is built, so that the hot path never looks a label up.

mod backups;
mod capacity;
mod counted;
mod host;
mod process;

use std::path::Path;
use std::sync::Arc;

use prometheus::core::{Collector, Desc, MetricVec, MetricVecBuilder};
use prometheus::proto::MetricFamily;
use prometheus::{
    Counter, Encoder, Gauge, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge,
    IntGaugeVec, Opts, Registry, TextEncoder,
};

pub(crate) use self::backups::BackupMetrics;
pub(crate) use self::counted::Counted;
pub(crate) use self::process::DROPPED_LOG_LINES;
use crate::version::{COMMIT, VERSION};

/// 0.1 ms to 10 s.
const LATENCY_MS: &[f64] = &[
    0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 25.0, 50.0, 100.0, 250.0, 500.0, 1_000.0, 2_500.0, 5_000.0, 10_000.0,
];
const SYNC_SECONDS: &[f64] =
    &[0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.1, 0.5, 2.0];
const COUNT_SECONDS: &[f64] = &[0.000_01, 0.000_05, 0.000_1, 0.000_5, 0.001, 0.005, 0.025, 0.1, 0.5, 2.5];
const BATCH_BYTES: &[f64] = &[4_096.0, 16_384.0, 65_536.0, 262_144.0, 1_048_576.0, 4_194_304.0, 16_777_216.0];
const COUNTS: &[f64] = &[1.0, 4.0, 16.0, 64.0, 256.0, 1_024.0, 4_096.0];
const TOKENS: &[f64] =
    &[100.0, 500.0, 1_000.0, 4_000.0, 16_000.0, 64_000.0, 128_000.0, 256_000.0, 1_000_000.0];
const CALL_SECONDS: &[f64] =
    &[0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.1, 0.5, 2.5, 10.0];
/// The label values for the lanes of a link, indexed by lane number.
pub(crate) const LANES: [&str; 3] = ["control", "log", "bulk"];
/// The label values for rejected handshakes, indexed by the number of the reason.
pub(crate) const REJECTIONS: [&str; 10] = [
    "other",
    "malformed",
    "wrong_secret",
    "other_cluster",
    "no_common_protocol",
    "same_name",
    "same_id",
    "yourself",
    "full",
    "outdated_data",
];
/// Why a model call has failed, as a client has reported it.
pub(crate) const MODEL_ERRORS: [&str; 5] = ["other", "overflow", "invalid", "content", "account"];
/// The label values for the fallback step after which a provider accepted a request.
pub(crate) const RECOVERIES: [&str; 8] =
    ["overflow", "same", "strict", "clean", "files", "text", "half", "uncached"];
/// Why a node is demoted.
pub(crate) const DEMOTIONS: [&str; 3] = ["operator", "slow", "flapping"];
/// The label values for what a leader sends again, indexed by [`Retried`].
const RETRIED: [&str; 3] = ["entries", "commits", "snapshot"];
/// The label values for failures to write the archive, indexed by the number of the kind.
const ARCHIVE_FAILURES: [&str; 12] = [
    "other",
    "connection",
    "denied",
    "schema",
    "read_only",
    "disk_full",
    "pool_exhausted",
    "timeout",
    "data",
    "conflict",
    "log",
    "mark",
];
const FLUSH_SECONDS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];
const CHECKPOINT_SECONDS: &[f64] = &[0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];

/// What a leader sends to a replica again.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Retried {
    Entries,
    Commits,
    Snapshot,
}

macro_rules! metrics {
    ($( $(#[doc = $help:literal])+ $field:ident: $kind:ident $args:tt = $name:literal, )+) => {
        /// The registry and a handle to each metric. Clones share them.
        #[derive(Clone)]
        pub struct Metrics(Arc<Registered>);

        /// See [`Metrics`]; a field's documentation is the metric's help text.
        pub struct Registered {
            registry: Registry,
            $( $(#[doc = $help])+ pub $field: metrics!(@type $kind), )+
        }

        impl Metrics {
            /// A registry of its own, so that several servers can live in one process.
            pub fn new() -> Self {
                let registry = Registry::new();
                $( let $field = metrics!(@make $kind $args $name, concat!($($help),+).trim_start()); )+
                $( register(&registry, $field.clone()); )+
                process::register(&registry);
                Self(Arc::new(Registered { registry, $( $field: $field.into(), )+ }))
            }
        }
    };
    (@type Counter) => { IntCounter };
    (@type Gauge) => { IntGauge };
    (@type Float) => { Gauge };
    (@type Histogram) => { Histogram };
    (@type StatusClasses) => { StatusClasses };
    (@type BuildInfo) => { IntGauge };
    (@type LaneHistograms) => { Children<Histogram> };
    (@type Gauges) => { Children<IntGauge> };
    (@type Counters) => { Children<IntCounter> };
    (@make Counter () $name:literal, $help:expr) => { valid(IntCounter::new($name, $help)) };
    (@make Gauge () $name:literal, $help:expr) => { valid(IntGauge::new($name, $help)) };
    (@make Float () $name:literal, $help:expr) => { valid(Gauge::new($name, $help)) };
    (@make Histogram ($buckets:expr) $name:literal, $help:expr) => {
        valid(Histogram::with_opts(HistogramOpts::new($name, $help).buckets($buckets.to_vec())))
    };
    (@make BuildInfo () $name:literal, $help:expr) => { build_info(Opts::new($name, $help)) };
    (@make StatusClasses () $name:literal, $help:expr) => {
        valid(IntCounterVec::new(Opts::new($name, $help), &["status"]))
    };
    (@make Counters ($label:literal, $values:expr) $name:literal, $help:expr) => {
        Family::new(valid(IntCounterVec::new(Opts::new($name, $help), &[$label])), &$values)
    };
    (@make Gauges ($label:literal, $values:expr) $name:literal, $help:expr) => {
        Family::new(valid(IntGaugeVec::new(Opts::new($name, $help), &[$label])), &$values)
    };
    (@make LaneHistograms ($buckets:expr) $name:literal, $help:expr) => {{
        let options = HistogramOpts::new($name, $help).buckets($buckets.to_vec());
        Family::new(valid(HistogramVec::new(options, &["lane"])), &LANES)
    }};
}

metrics! {
    /// Always 1. The labels have the version and the commit, or `unknown`.
    build_info: BuildInfo() = "fastpaca_build_info",
    /// Append latency from the parsed request to the response, in milliseconds.
    append_latency_ms: Histogram(LATENCY_MS) = "fastpaca_append_latency_ms",
    /// Window latency, in milliseconds.
    window_latency_ms: Histogram(LATENCY_MS) = "fastpaca_window_latency_ms",
    /// Tokens of the windows served.
    snapshot_token_count: Histogram(TOKENS) = "fastpaca_snapshot_token_count",
    /// Windows served while the billed input showed that the model's server cuts requests without an error.
    truncated_windows: Counter() = "fastpaca_truncated_windows_total",
    /// Failed model calls that clients have reported, by reason.
    model_errors: Counters("reason", MODEL_ERRORS) = "fastpaca_model_errors_total",
    /// Rejected model calls that succeeded with another request, by the step that helped.
    recoveries: Counters("step", RECOVERIES) = "fastpaca_recoveries_total",
    /// Compaction requests that were applied.
    compaction_requests_total: Counter() = "fastpaca_compaction_requests_total",
    /// Committed versions (messages and other changes) that the archive lacks, of the groups that this node
    /// leads. After a change of leader they are counted step by step. 0 without an archive.
    raft_pending_flush_messages: Gauge() = "fastpaca_raft_pending_flush_messages",
    /// How far the archive lags for the groups that this node leads, in seconds.
    archive_lag_seconds: Float() = "fastpaca_archive_lag_seconds",
    /// Time to write one batch to the archive, in seconds.
    archive_flush_seconds: Histogram(FLUSH_SECONDS) = "fastpaca_archive_flush_seconds",
    /// Rows in one batch written to the archive.
    archive_batch_rows: Histogram(COUNTS) = "fastpaca_archive_batch_rows",
    /// Rows sent to the archive in batches that were committed.
    archive_rows_attempted_total: Counter() = "fastpaca_archive_rows_attempted_total",
    /// Rows in committed batches that the archive did not have yet.
    archive_rows_inserted_total: Counter() = "fastpaca_archive_rows_inserted_total",
    /// Failures to write the archive, by kind.
    archive_failures: Counters("kind", ARCHIVE_FAILURES) = "fastpaca_archive_failures_total",
    /// Conversations that are no longer archived because of a conflict, of the groups that this node leads.
    archive_stopped_conversations: Gauge() = "fastpaca_archive_stopped_conversations",
    /// Events that were trimmed, of the groups that this node leads.
    trimmed_events_total: Counter() = "fastpaca_trimmed_events_total",
    /// Trims that were skipped because the archive has lost events.
    trims_refused_total: Counter() = "fastpaca_trims_refused_total",
    /// Trimmed events that were read from the archive.
    archive_reads_total: Counter() = "fastpaca_archive_read_events_total",
    /// Failures to read trimmed events from the archive.
    archive_read_failures_total: Counter() = "fastpaca_archive_read_failures_total",
    /// Heartbeats sent to other nodes; one covers all groups.
    heartbeats_total: Counter() = "fastpaca_heartbeats_total",
    /// 1 while this node's clock differs by 5 seconds or more from most of the others. It then uses the
    /// time that a majority of the members has confirmed, if there is one.
    clock_wrong: Gauge() = "fastpaca_clock_wrong",
    /// Conversations that expired, of the groups that this node leads.
    expired_conversations_total: Counter() = "fastpaca_expired_conversations_total",
    /// Open replies in the groups that this node leads.
    replies_open: Gauge() = "fastpaca_replies_open",
    /// Log entries with chunks of replies that this node proposed as leader.
    reply_entries_total: Counter() = "fastpaca_reply_entries_total",
    /// Replies that this node ended as leader, because their writer was silent or took more than an hour.
    replies_abandoned_total: Counter() = "fastpaca_replies_abandoned_total",
    /// Leases that this node ended as leader, because a worker ran tools for longer than `tool_seconds`.
    leases_expired_total: Counter() = "fastpaca_leases_expired_total",
    /// Conversations in which a reply is due, in the groups that this node leads. At most 100,000.
    due_conversations: Gauge() = "fastpaca_due_conversations",
    /// How long the oldest due conversation has waited for a worker, in the groups that this node leads.
    oldest_due_seconds: Gauge() = "fastpaca_oldest_due_seconds",
    /// Conversations whose turn has failed, in the groups that this node leads. At most 100,000.
    failed_conversations: Gauge() = "fastpaca_failed_conversations",
    /// Events appended to the groups that this node leads, finished replies included.
    appended_events_total: Counter() = "fastpaca_appended_events_total",
    /// Bytes of message bodies appended to the groups that this node leads.
    appended_bytes_total: Counter() = "fastpaca_appended_bytes_total",
    /// Appends that were deduplicated by idempotency key or message ID.
    idempotent_replays_total: Counter() = "fastpaca_idempotent_replays_total",
    /// Time to count the tokens of one request, in seconds.
    token_count_seconds: Histogram(COUNT_SECONDS) = "fastpaca_token_count_seconds",
    /// HTTP responses, by status class. Health checks are not counted.
    http_requests: StatusClasses() = "fastpaca_http_requests_total",
    /// HTTP requests being served.
    http_inflight: Gauge() = "fastpaca_http_requests_inflight",
    /// Requests rejected by the rate limit.
    rate_limited_total: Counter() = "fastpaca_rate_limited_total",
    /// Requests rejected by the limits on concurrency and response memory.
    overloaded_total: Counter() = "fastpaca_overloaded_total",
    /// Limit of open client connections.
    connection_limit: Gauge() = "fastpaca_connection_limit",
    /// Open client connections.
    connections: Gauge() = "fastpaca_connections",
    /// Connections rejected at a limit.
    connections_refused_total: Counter() = "fastpaca_connections_refused_total",
    /// When the TLS certificate that this node has loaded expires, as a Unix time; 0 without TLS.
    certificate_expiry: Float() = "fastpaca_certificate_expiry_timestamp_seconds",
    /// The whole period of validity of the TLS certificate that this node has loaded; 0 without TLS.
    certificate_lifetime: Float() = "fastpaca_certificate_lifetime_seconds",
    /// Limit of open streams, exports and long polls.
    stream_limit: Gauge() = "fastpaca_stream_limit",
    /// Open streams (WebSocket and SSE), exports and long polls.
    streams: Gauge() = "fastpaca_streams",
    /// Frames sent on streams.
    stream_frames_total: Counter() = "fastpaca_stream_frames_total",
    /// Streams closed because their reader stalled.
    slow_streams_closed_total: Counter() = "fastpaca_slow_streams_closed_total",
    /// Streaming replies that were begun through this node.
    replies_begun_total: Counter() = "fastpaca_replies_begun_total",
    /// Chunks of replies that were written through this node, repeated ones included.
    reply_chunks_written_total: Counter() = "fastpaca_reply_chunks_written_total",
    /// Chunks of replies that were sent to readers.
    reply_chunks_sent_total: Counter() = "fastpaca_reply_chunks_sent_total",
    /// Time to commit a batch of chunks, with the wait for its group's next log entry, in milliseconds.
    reply_write_latency_ms: Histogram(LATENCY_MS) = "fastpaca_reply_write_latency_ms",
    /// Open streams of single replies, and waits for their ends.
    reply_readers: Gauge() = "fastpaca_reply_readers",
    /// Open pipes, and writes of chunks in progress.
    reply_writers: Gauge() = "fastpaca_reply_writers",
    /// Limit of reply readers, and separately of writers.
    reply_connection_limit: Gauge() = "fastpaca_reply_connection_limit",
    /// Raft groups with a replica on this node, including the group of the cluster state (256).
    groups_hosted: Gauge() = "fastpaca_groups_hosted",
    /// Raft groups whose replica on this node has halted, because it could not apply a committed log entry.
    groups_halted: Gauge() = "fastpaca_groups_halted",
    /// Raft groups of the whole cluster that could lose their majority if one zone failed. 0 if no node has a
    /// zone, or if the cluster has only one node.
    groups_at_zone_risk: Gauge() = "fastpaca_groups_at_zone_risk",
    /// Raft groups that this node leads, including the group of the cluster state (256). All nodes together
    /// lead 257.
    group_leaders: Gauge() = "fastpaca_group_leaders",
    /// 1 while this node is demoted, by reason. It then leads a group only if no other node can.
    demoted: Gauges("reason", DEMOTIONS) = "fastpaca_demoted",
    /// Log entries that the slowest replica still has to receive, of the groups that this node leads.
    replica_lag_entries: Gauge() = "fastpaca_replica_lag_entries",
    /// Log entries that replicas lost after they had acknowledged them to this node, because their disks
    /// failed. They were sent again.
    lost_entries_total: Counter() = "fastpaca_lost_entries_total",
    /// Retried calls to other replicas, by what they carried.
    replication_retries: Counters("of", RETRIED) = "fastpaca_replication_retries_total",
    /// Pending Raft proposals.
    proposals_inflight: Gauge() = "fastpaca_proposals_inflight",
    /// Bytes of pending Raft proposals.
    proposed_bytes: Gauge() = "fastpaca_proposed_bytes",
    /// Requests forwarded to another node.
    forwarded_requests_total: Counter() = "fastpaca_forwarded_requests_total",
    /// Forwarded requests that got no usable response.
    forward_failures_total: Counter() = "fastpaca_forward_failures_total",
    /// Requests retried because the leader was unknown or had changed.
    routing_retries_total: Counter() = "fastpaca_routing_retries_total",
    /// Requests served for other nodes.
    served_for_peers_total: Counter() = "fastpaca_served_for_peers_total",
    /// Appends that returned `unknown_outcome`.
    unknown_outcomes_total: Counter() = "fastpaca_unknown_outcomes_total",
    /// Time of a journal fsync, in seconds.
    journal_fsync_seconds: Histogram(SYNC_SECONDS) = "fastpaca_journal_fsync_seconds",
    /// Bytes written per journal batch, with headers and padding.
    journal_batch_bytes: Histogram(BATCH_BYTES) = "fastpaca_journal_batch_bytes",
    /// Frames per journal batch.
    journal_batch_frames: Histogram(COUNTS) = "fastpaca_journal_batch_frames",
    /// Bytes queued for the journal and not yet on disk.
    journal_queue_bytes: Gauge() = "fastpaca_journal_queue_bytes",
    /// Bytes written to the journal, with headers and padding.
    journal_bytes_total: Counter() = "fastpaca_journal_bytes_total",
    /// Segment files of the journal.
    journal_segments: Gauge() = "fastpaca_journal_segments",
    /// Bytes of the journal's segment files, as of the last scan for reclaiming.
    journal_disk_bytes: Gauge() = "fastpaca_journal_disk_bytes",
    /// Bytes of messages and records in the journal that are still needed, as of the last scan for
    /// reclaiming. On a large node it is mostly estimated from a sample.
    journal_live_bytes: Gauge() = "fastpaca_journal_live_bytes",
    /// Bytes of the sealed files, as of the last scan for reclaiming.
    sealed_disk_bytes: Gauge() = "fastpaca_sealed_disk_bytes",
    /// Bytes of messages that were sealed, before compression. One that is sealed again counts again.
    sealed_message_bytes_total: Counter() = "fastpaca_sealed_message_bytes_total",
    /// Bytes of segments and of unused parts of sealed files that were removed.
    reclaimed_bytes_total: Counter() = "fastpaca_reclaimed_bytes_total",
    /// Bytes that were written again so that files could be removed.
    reclaim_written_bytes_total: Counter() = "fastpaca_reclaim_written_bytes_total",
    /// Reads and scrubs that found a file damaged or missing. Each file counts once for each start of the
    /// node.
    damaged_reads_total: Counter() = "fastpaca_damaged_reads_total",
    /// Damaged or missing files that are not repaired yet.
    damaged_files: Gauge() = "fastpaca_damaged_files",
    /// Damaged or missing files that were repaired.
    repaired_files_total: Counter() = "fastpaca_repaired_files_total",
    /// Reads of damaged messages that another replica served.
    salvaged_messages_total: Counter() = "fastpaca_salvaged_messages_total",
    /// Conversations on this node with a damaged message that no replica in reach has.
    lost_conversations: Gauge() = "fastpaca_lost_conversations",
    /// Conversations on which a replica on this node differs from another replica. A group's erasures count
    /// as one.
    differing_conversations: Gauge() = "fastpaca_differing_conversations",
    /// Groups whose replica on this node could not be compared in full with another one, at the last attempt.
    uncompared_groups: Gauge() = "fastpaca_uncompared_groups",
    /// Bytes of messages and segments that scrubs have verified.
    scrubbed_bytes_total: Counter() = "fastpaca_scrubbed_bytes_total",
    /// How much of the current scrub is done, in percent.
    scrub_progress_percent: Gauge() = "fastpaca_scrub_progress_percent",
    /// When the last scrub finished, as a Unix time; 0 if none has.
    scrub_time_seconds: Gauge() = "fastpaca_scrub_time_seconds",
    /// Reclaiming passes that failed.
    reclaim_failures_total: Counter() = "fastpaca_reclaim_failures_total",
    /// How many more bytes must be free on the disk before the journal can shrink; 0 if there is room.
    reclaim_missing_bytes: Gauge() = "fastpaca_reclaim_missing_bytes",
    /// Completed wipes of erased data from this node's files.
    wipes_total: Counter() = "fastpaca_wipes_total",
    /// Age of the oldest erased data or removed replica that awaits a wipe, in seconds; 0 if there is none.
    wipe_oldest_seconds: Gauge() = "fastpaca_wipe_oldest_seconds",
    /// Write rate allowed for the running wipe; 0 if there is none.
    wipe_bytes_per_second: Gauge() = "fastpaca_wipe_bytes_per_second",
    /// Open erasures, of the groups that this node leads.
    erasures_open: Gauge() = "fastpaca_erasures_open",
    /// Age of the oldest open erasure, of the groups that this node leads, in seconds; 0 if there is none.
    erasure_oldest_seconds: Gauge() = "fastpaca_erasure_oldest_seconds",
    /// How long the oldest open erasure is overdue, of the groups that this node leads, in seconds; 0 if it
    /// is not.
    erasure_late_seconds: Gauge() = "fastpaca_erasure_late_seconds",
    /// Free bytes on the disk of the data directory.
    disk_free_bytes: Gauge() = "fastpaca_disk_free_bytes",
    /// 1 while appends are rejected for lack of disk space.
    disk_full: Gauge() = "fastpaca_disk_full",
    /// Bytes the index occupies on disk.
    index_disk_bytes: Gauge() = "fastpaca_index_disk_bytes",
    /// Time of an index checkpoint, in seconds.
    checkpoint_seconds: Histogram(CHECKPOINT_SECONDS) = "fastpaca_checkpoint_seconds",
    /// Unix time of the last index checkpoint, in seconds.
    checkpoint_time_seconds: Float() = "fastpaca_checkpoint_time_seconds",
    /// Times the index was rebuilt from the journal.
    index_rebuilds: Counter() = "fastpaca_index_rebuilds_total",
    /// Bytes of conversation records in memory.
    record_bytes: Gauge() = "fastpaca_record_bytes",
    /// Conversation records found in memory.
    record_cache_hits: Counter() = "fastpaca_record_cache_hits_total",
    /// Conversation records looked up in the index.
    record_cache_misses: Counter() = "fastpaca_record_cache_misses_total",
    /// Message bodies found in memory.
    body_cache_hits: Counter() = "fastpaca_body_cache_hits_total",
    /// Message bodies read from the journal.
    body_cache_misses: Counter() = "fastpaca_body_cache_misses_total",
    /// Reads of a window whose last response was still cached, so that it could be reused.
    window_cache_hits: Counter() = "fastpaca_window_cache_hits_total",
    /// Reads of a window without a cached response. If most reads miss, raise `FASTPACA_WINDOW_CACHE_BYTES`.
    window_cache_misses: Counter() = "fastpaca_window_cache_misses_total",
    /// Other nodes that this node has a link to.
    peer_links_up: Gauge() = "fastpaca_peer_links_up",
    /// Open connections that other nodes have made to this one.
    peer_connections: Gauge() = "fastpaca_peer_connections",
    /// Connections to other nodes that broke and were dialled again.
    peer_reconnects_total: Counter() = "fastpaca_peer_reconnects_total",
    /// Frames sent to other nodes, by lane.
    peer_frames_sent: Counters("lane", LANES) = "fastpaca_peer_frames_sent_total",
    /// Bytes of frames sent to other nodes, by lane.
    peer_bytes_sent: Counters("lane", LANES) = "fastpaca_peer_bytes_sent_total",
    /// Latency of calls to other nodes, in seconds, by lane.
    peer_call_seconds: LaneHistograms(CALL_SECONDS) = "fastpaca_peer_call_seconds",
    /// Connections between nodes that one of them rejected, by reason.
    peer_refusals: Counters("reason", REJECTIONS) = "fastpaca_peer_refusals_total",
}

impl Metrics {
    /// The exposition in Prometheus text format 0.0.4.
    pub fn render(&self) -> String {
        exposition(&self.0.registry)
    }

    /// Adds metrics of the resources that this process may use (cores, memory, the disk of its data
    /// directory), and of how much all processes of the machine use.
    pub fn register_machine(&self, data_dir: &Path) {
        capacity::register(&self.0.registry, data_dir);
        host::register(&self.0.registry, data_dir);
    }

    /// Counts a request by its status code.
    pub fn requests(&self, status: u16) {
        if let Some(counter) = self.0.http_requests.0.get(usize::from(status / 100)) {
            counter.inc();
        }
    }

    pub(crate) fn retries_of(&self, what: Retried) -> &IntCounter {
        self.replication_retries.of(what as usize)
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl std::ops::Deref for Metrics {
    type Target = Registered;

    fn deref(&self) -> &Registered {
        &self.0
    }
}

fn exposition(registry: &Registry) -> String {
    let mut out = Vec::with_capacity(16 * 1024);
    let encoded = TextEncoder::new().encode(&registry.gather(), &mut out);
    encoded.expect("writing to memory does not fail, and every family has a name and a type");
    String::from_utf8(out).expect("the text format is UTF-8")
}

/// One counter per class of HTTP status, by its first digit.
pub struct StatusClasses([IntCounter; 6]);

impl From<IntCounterVec> for StatusClasses {
    fn from(family: IntCounterVec) -> Self {
        Self(["other", "1xx", "2xx", "3xx", "4xx", "5xx"].map(|class| family.with_label_values(&[class])))
    }
}

/// The metrics of each label value, by number.
pub struct Children<T>(Vec<T>);

impl<T> Children<T> {
    /// The metric with this number. For an unknown number, it is the first one.
    pub fn of(&self, number: usize) -> &T {
        self.0.get(number).unwrap_or(&self.0[0])
    }
}

/// A labelled metric while it is being registered.
#[derive(Clone)]
struct Family<V, T> {
    family: V,
    children: Vec<T>,
}

impl<B: MetricVecBuilder> Family<MetricVec<B>, B::M> {
    fn new(family: MetricVec<B>, labels: &[&str]) -> Self {
        let children = labels.iter().map(|label| family.with_label_values(&[*label])).collect();
        Family { family, children }
    }
}

impl<V: Collector, T: Send + Sync> Collector for Family<V, T> {
    fn desc(&self) -> Vec<&Desc> {
        self.family.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        self.family.collect()
    }
}

impl<V, T> From<Family<V, T>> for Children<T> {
    fn from(family: Family<V, T>) -> Self {
        Children(family.children)
    }
}

fn build_info(options: Opts) -> IntGauge {
    let options = options.const_label("version", VERSION).const_label("commit", COMMIT);
    let gauge = valid(IntGauge::with_opts(options));
    gauge.set(1);
    gauge
}

fn gauge(name: &str, help: &str) -> Gauge {
    valid(Gauge::new(name, help))
}

fn counter(name: &str, help: &str) -> Counter {
    valid(Counter::new(name, help))
}

/// Advances a counter to the value that the system reports. A lower value is ignored: the system's counters
/// appear to decrease only when their parts were not read atomically.
fn advance(counter: &Counter, to: f64) {
    counter.inc_by((to - counter.get()).max(0.0));
}

fn valid<T>(metric: prometheus::Result<T>) -> T {
    metric.expect("names, help texts and buckets are constants of this file")
}

fn register(registry: &Registry, metric: impl Collector + 'static) {
    registry.register(Box::new(metric)).expect("every metric has a name of its own");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_metric_is_exposed_with_help_and_type() {
        let metrics = Metrics::new();
        metrics.requests(201);
        metrics.append_latency_ms.observe(0.7);
        let text = metrics.render();
        assert!(text.contains("# HELP fastpaca_append_latency_ms Append latency from"), "{text}");
        assert!(text.contains("# TYPE fastpaca_append_latency_ms histogram"));
        assert!(text.contains("fastpaca_append_latency_ms_bucket{le=\"1\"} 1"));
        assert!(text.contains("fastpaca_http_requests_total{status=\"2xx\"} 1"));
        assert!(text.contains("process_resident_memory_bytes "));
        let build = format!("fastpaca_build_info{{commit=\"{COMMIT}\",version=\"{VERSION}\"}} 1\n");
        assert!(text.contains(&build), "{text}");
        let helps = text.lines().filter(|line| line.starts_with("# HELP")).count();
        let types = text.lines().filter(|line| line.starts_with("# TYPE")).count();
        assert_eq!(helps, types);
    }
}
