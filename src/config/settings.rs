//! Every setting, once: its key, default, meaning, and the field it sets (whose type carries the parser
//! and the range). The environment variable, the sample file and the documentation follow from this table.

use std::ops::RangeInclusive;

use super::Config;
use super::field::{Field, GIB, KIB, MIB, TIB};

/// What every environment variable begins with.
pub(super) const PREFIX: &str = "FASTPACA_";

/// Largest request body that any setting allows.
const BODY_BYTES_MAX: u64 = 64 * MIB;

const COUNT: RangeInclusive<u64> = 1..=1_000_000;
const CACHE: RangeInclusive<u64> = MIB..=TIB;
const TIMEOUT: RangeInclusive<u64> = 100..=3_600_000;

/// One setting.
pub(super) struct Setting {
    pub(super) section: &'static str,
    /// The key in the file; in upper case and after [`PREFIX`], it is the environment variable.
    pub(super) key: &'static str,
    /// `None` if the setting is unset by default. Its documentation says what that means.
    pub(super) default: Option<&'static str>,
    /// What the sample shows where there is no default.
    pub(super) example: &'static str,
    pub(super) doc: &'static str,
    pub(super) field: fn(&mut Config) -> Field<'_>,
}

impl Setting {
    pub(super) fn env_name(&self) -> String {
        env_name(self.key)
    }

    pub(super) fn accepts(&self) -> String {
        (self.field)(&mut Config::unset()).accepts()
    }

    pub(super) fn is_secret(&self) -> bool {
        (self.field)(&mut Config::unset()).is_secret()
    }
}

/// The environment variable of a key.
pub(super) fn env_name(key: &str) -> String {
    format!("{PREFIX}{}", key.to_uppercase())
}

/// The setting with this key.
pub(super) fn find(key: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.key == key)
}

/// Where this key stands in the table.
pub(super) fn position(key: &str) -> usize {
    SETTINGS.iter().position(|setting| setting.key == key).expect("asked for a key of the table")
}

const NODE: &str = "Node";
const ACCESS: &str = "Access";
const LOGS: &str = "Logs and traces";
const CLUSTER: &str = "Cluster";
const LIMITS: &str = "Limits";
const STORAGE: &str = "Storage";
const ARCHIVE: &str = "Archive";
const COMMANDS: &str = "Commands";

/// In the order of the documentation.
pub(super) static SETTINGS: &[Setting] = &[
    Setting {
        section: NODE,
        key: "node_name",
        default: None,
        example: "node-1",
        doc: "Name of this node. Unset: a random UUID, generated at the first start and kept in the data \
              directory.",
        field: |c| Field::Name(&mut c.node_name),
    },
    Setting {
        section: NODE,
        key: "data_dir",
        default: Some("./data"),
        example: "",
        doc: "The node's data directory. The container image sets /data.",
        field: |c| Field::Path(&mut c.data_dir),
    },
    Setting {
        section: NODE,
        key: "run_as",
        default: None,
        example: "10001:10001",
        doc: "If started as root, the server gives data_dir to this user and continues as that user. The \
              container image sets 10001:10001.",
        field: |c| Field::RunAs(&mut c.run_as),
    },
    Setting {
        section: NODE,
        key: "listen",
        default: Some("127.0.0.1:4000"),
        example: "",
        doc: "Address and port for clients, other nodes, health checks and metrics. The default is \
              0.0.0.0:4000 in a container, in a cluster, and with api_key, cluster_secret or trust_network. \
              `[::]:4000` accepts both IPv6 and IPv4, and also works on a host without IPv6.",
        field: |c| Field::Address(&mut c.listen),
    },
    Setting {
        section: NODE,
        key: "worker_threads",
        default: Some("0"),
        example: "",
        doc: "Threads that serve requests; 0 = one per core.",
        field: |c| Field::Count(&mut c.worker_threads, 0..=1024),
    },
    Setting {
        section: NODE,
        key: "pin_workers",
        default: Some("true"),
        example: "",
        doc: "Pin each worker thread to its own core, if there are exactly as many cores as threads. This \
              also applies to the threads for links between nodes.",
        field: |c| Field::Flag(&mut c.pin_workers),
    },
    Setting {
        section: NODE,
        key: "token_estimator",
        default: Some("tiktoken:gpt-4o"),
        example: "",
        doc: "How tokens are counted for messages sent without token_count. A change applies to new \
              messages; stored counts stay.",
        field: |c| Field::Estimator(&mut c.token_estimator),
    },
    Setting {
        section: ACCESS,
        key: "api_key",
        default: None,
        example: "key-in-use,key-coming-next",
        doc: "Keys that are accepted as `Authorization: Bearer KEY`. List two to rotate them. Unset: no \
              authentication, and only nearby clients. Prefer the environment to a file for secrets.",
        field: |c| Field::Secrets(&mut c.api_keys),
    },
    Setting {
        section: ACCESS,
        key: "keys_file",
        default: None,
        example: "/etc/fastpaca/keys.toml",
        doc: "TOML file of named keys, which have limited rights and sign tokens for browsers. It is read \
              again every 10 s. Requires api_key. Unset: no named keys and no tokens.",
        field: |c| Field::File(&mut c.keys_file),
    },
    Setting {
        section: ACCESS,
        key: "trust_network",
        default: Some("false"),
        example: "",
        doc: "Without api_key, also serve public addresses and any host name. Everybody who reaches the port \
              can then read and change all data.",
        field: |c| Field::Flag(&mut c.trust_network),
    },
    Setting {
        section: ACCESS,
        key: "metrics_public",
        default: Some("true"),
        example: "",
        doc: "Serve /metrics without a key. Health checks never need one.",
        field: |c| Field::Flag(&mut c.metrics_public),
    },
    Setting {
        section: ACCESS,
        key: "console",
        default: Some("true"),
        example: "",
        doc: "Serve the console at /console. The page itself needs no key, but its data does.",
        field: |c| Field::Flag(&mut c.console),
    },
    Setting {
        section: ACCESS,
        key: "cors_origins",
        default: None,
        example: "https://app.example.org,http://localhost:3000",
        doc: "Origins whose web pages may use this node, or * for all. Unset: only its own pages.",
        field: |c| Field::WebOrigins(&mut c.cors_origins),
    },
    Setting {
        section: ACCESS,
        key: "compress_nearby",
        default: Some("false"),
        example: "",
        doc: "Whether responses are also compressed for clients at loopback or private addresses. Set it if \
              that network is slow or metered.",
        field: |c| Field::Flag(&mut c.compress_nearby),
    },
    Setting {
        section: LOGS,
        key: "log",
        default: Some("info,openraft=error,sled=warn"),
        example: "",
        doc: "What is logged, as a level or per module (`warn,fastpaca::raft=info`). Release builds contain \
              info and above.",
        field: |c| Field::Filter(&mut c.log),
    },
    Setting {
        section: LOGS,
        key: "log_format",
        default: Some("json"),
        example: "",
        doc: "One JSON object a line, or text for people.",
        field: |c| Field::LogFormat(&mut c.log_format),
    },
    Setting {
        section: LOGS,
        key: "access_log",
        default: Some("off"),
        example: "",
        doc: "Log each request with its key and user (`all`), or only requests whose credential is missing, wrong \
              or insufficient (`rejected`). Queries, bodies and secrets are never logged.",
        field: |c| Field::AccessLog(&mut c.access_log),
    },
    Setting {
        section: LOGS,
        key: "otlp_endpoint",
        default: None,
        example: "http://127.0.0.1:4318",
        doc: "Collector that traces are sent to, as OTLP over HTTP with JSON. Set it on all nodes. Unset: no traces.",
        field: |c| Field::Collector(&mut c.otlp_endpoint),
    },
    Setting {
        section: LOGS,
        key: "otlp_sample_one_in",
        default: Some("1"),
        example: "",
        doc: "Traces one in N requests without a `traceparent` header. For the others, the header decides.",
        field: |c| Field::Rate(&mut c.otlp_sample_one_in, COUNT),
    },
    Setting {
        section: CLUSTER,
        key: "cluster_seed",
        default: None,
        example: "node-1:4000,node-2:4000,node-3:4000",
        doc: "Addresses of the cluster's nodes. A name may resolve to several, including this node's, and \
              is resolved again at run time. Unset: a cluster of one, which others may join.",
        field: |c| Field::Hosts(&mut c.cluster_seeds),
    },
    Setting {
        section: CLUSTER,
        key: "cluster_secret",
        default: None,
        example: "secret-in-use,secret-coming-next",
        doc: "Up to 16 secrets that authenticate nodes. Two nodes need one in common. Unset: derived from \
              the first 16 keys of api_key. If that is unset too, any nearby node can join.",
        field: |c| Field::Secrets(&mut c.cluster_secrets),
    },
    Setting {
        section: CLUSTER,
        key: "advertise_addr",
        default: None,
        example: "node-1.example.org:4000",
        doc: "Where other nodes reach this one. Unset: the address at which they see it, with the port \
              of listen.",
        field: |c| Field::Host(&mut c.advertise_addr),
    },
    Setting {
        section: CLUSTER,
        key: "cluster_size",
        default: Some("3"),
        example: "",
        doc: "How many nodes with seeds must connect before they bootstrap a cluster.",
        field: |c| Field::Count(&mut c.cluster_size, 1..=64),
    },
    Setting {
        section: CLUSTER,
        key: "zone",
        default: None,
        example: "eu-west-1a",
        doc: "This node's failure domain, such as an availability zone or a rack. Once all nodes have a \
              zone, and there are at least three zones, each group's replicas move to three different \
              zones. Unset or empty: no zone.",
        field: |c| Field::OptionalName(&mut c.zone),
    },
    Setting {
        section: CLUSTER,
        key: "replace",
        default: Some("false"),
        example: "",
        doc: "Let this empty node replace a lost node of the same name. Requires node_name and cluster_seed. \
              Such a node never bootstraps a new cluster.",
        field: |c| Field::Flag(&mut c.replace),
    },
    Setting {
        section: CLUSTER,
        key: "auto_demote",
        default: Some("true"),
        example: "",
        doc: "Move the leaderships of a slow or flapping node to the others until it has recovered. Give all \
              nodes the same value. `fastpaca cluster demote` works with either value.",
        field: |c| Field::Flag(&mut c.auto_demote),
    },
    Setting {
        section: CLUSTER,
        key: "snapshot_bytes_per_second",
        default: None,
        example: "64MiB",
        doc: "Rate at which this node sends snapshots to new, replaced and lagging nodes, in total and \
              before compression. A higher rate lets them catch up sooner, and slows appends meanwhile. \
              Unset: as fast as append latency allows, and at least 8 MiB.",
        field: |c| Field::SizeBound(&mut c.snapshot_bytes_per_second, MIB..=64 * GIB),
    },
    Setting {
        section: CLUSTER,
        key: "tls_cert",
        default: None,
        example: "/etc/fastpaca/tls.crt",
        doc: "PEM file with this node's certificate chain. With tls_key, the port accepts only TLS, from \
              clients and nodes. Unset: no TLS.",
        field: |c| Field::File(&mut c.tls_cert),
    },
    Setting {
        section: CLUSTER,
        key: "tls_key",
        default: None,
        example: "/etc/fastpaca/tls.key",
        doc: "PEM file with the private key of tls_cert.",
        field: |c| Field::File(&mut c.tls_key),
    },
    Setting {
        section: CLUSTER,
        key: "tls_ca",
        default: None,
        example: "/etc/fastpaca/ca.crt",
        doc: "PEM file with the authorities that sign other nodes' certificates, which must cover the \
              dialled IP address or a seed's host. Requires tls_cert. Unset: the certificates in tls_cert.",
        field: |c| Field::File(&mut c.tls_ca),
    },
    Setting {
        section: LIMITS,
        key: "stream_max_connections",
        default: Some("512"),
        example: "",
        doc: "Open streams (WebSocket and SSE), exports and long polls on this node; beyond it 503 \
              too_many_streams.",
        field: |c| Field::Count(&mut c.stream_max_connections, COUNT),
    },
    Setting {
        section: LIMITS,
        key: "reply_max_connections",
        default: Some("2048"),
        example: "",
        doc: "Open streams and waits of single replies on this node, and as many pipes and writes of chunks; \
              beyond it 503 too_many_streams.",
        field: |c| Field::Count(&mut c.reply_max_connections, COUNT),
    },
    Setting {
        section: LIMITS,
        key: "body_max_bytes",
        default: Some("8MiB"),
        example: "",
        doc: "Largest message, and largest request body other than a batch; beyond it 413 too_large. The \
              default is lowered to batch_body_max_bytes if that is less.",
        field: |c| Field::Size(&mut c.body_max_bytes, KIB..=BODY_BYTES_MAX),
    },
    Setting {
        section: LIMITS,
        key: "batch_body_max_bytes",
        default: Some("8MiB"),
        example: "",
        doc: "Largest body of a batch append or a compaction; beyond it 413 too_large. At least \
              body_max_bytes. Use the same value on all nodes, or large writes may get 503 unavailable.",
        field: |c| Field::Size(&mut c.batch_body_max_bytes, KIB..=256 * MIB),
    },
    Setting {
        section: LIMITS,
        key: "upload_bytes_per_second",
        default: None,
        example: "8MiB",
        doc: "Rate at which this node appends messages larger than 1 MiB; others wait. A higher rate \
              speeds up uploads, and slows small appends meanwhile. Unset: 8 MiB, and at most 1 MiB per core \
              while the node is busy with other writes.",
        field: |c| Field::SizeBound(&mut c.upload_bytes_per_second, MIB..=64 * GIB),
    },
    Setting {
        section: LIMITS,
        key: "max_connections",
        default: Some("4096"),
        example: "",
        doc: "Open client connections; beyond it new ones are closed. At least \
              max_connections_per_address. A low open-file limit reduces it, and logs file_limit_low.",
        field: |c| Field::Count(&mut c.max_connections, COUNT),
    },
    Setting {
        section: LIMITS,
        key: "max_connections_per_address",
        default: Some("2048"),
        example: "",
        doc: "Open client connections from one IP address. At most max_connections; raise it to that behind a load \
              balancer.",
        field: |c| Field::Count(&mut c.max_connections_per_address, COUNT),
    },
    Setting {
        section: LIMITS,
        key: "max_inflight_requests",
        default: Some("1024"),
        example: "",
        doc: "Concurrent requests; beyond it 503 unavailable. Streams and operators' requests do not \
              count.",
        field: |c| Field::Count(&mut c.max_inflight_requests, COUNT),
    },
    Setting {
        section: LIMITS,
        key: "rate_limit_per_second",
        default: Some("0"),
        example: "",
        doc: "Requests per second from all clients together; beyond it 429 rate_limited. Operators' \
              requests do not count. 0 = no limit.",
        field: |c| Field::Rate(&mut c.rate_limit_per_second, 0..=10_000_000),
    },
    Setting {
        section: LIMITS,
        key: "rate_limit_burst",
        default: Some("0"),
        example: "",
        doc: "Largest burst under the rate limit; 0 = one second's worth.",
        field: |c| Field::Rate(&mut c.rate_limit_burst, 0..=10_000_000),
    },
    Setting {
        section: LIMITS,
        key: "idle_timeout_ms",
        default: Some("75000"),
        example: "",
        doc: "How long a connection stays open between requests. Set it above your load balancer's idle \
              timeout: 620000 for Google Cloud.",
        field: |c| Field::Millis(&mut c.idle_timeout, 1_000..=86_400_000),
    },
    Setting {
        section: LIMITS,
        key: "ping_interval_ms",
        default: Some("30000"),
        example: "",
        doc: "How often a stream is pinged. Set it below the idle timeout of your proxies. A WebSocket \
              client is disconnected after three silent intervals.",
        field: |c| Field::Millis(&mut c.ping_interval, 1_000..=60_000),
    },
    Setting {
        section: LIMITS,
        key: "header_timeout_ms",
        default: Some("10000"),
        example: "",
        doc: "Time for a client to send the headers of a request; then the connection is closed.",
        field: |c| Field::Millis(&mut c.header_timeout, TIMEOUT),
    },
    Setting {
        section: LIMITS,
        key: "body_timeout_ms",
        default: Some("30000"),
        example: "",
        doc: "Time for a client to send the body of a request; then 408 and the connection is closed.",
        field: |c| Field::Millis(&mut c.body_timeout, TIMEOUT),
    },
    Setting {
        section: LIMITS,
        key: "request_timeout_ms",
        default: Some("30000"),
        example: "",
        doc: "Time to serve a request once it has been read. Does not apply to streams, exports and \
              long polls.",
        field: |c| Field::Millis(&mut c.request_timeout, TIMEOUT),
    },
    Setting {
        section: LIMITS,
        key: "shutdown_timeout_ms",
        default: Some("25000"),
        example: "",
        doc: "Time to finish requests, close streams and save the index before the process exits anyway. Keep \
              it below your supervisor's kill timeout.",
        field: |c| Field::Millis(&mut c.shutdown_timeout, TIMEOUT),
    },
    Setting {
        section: STORAGE,
        key: "segment_bytes",
        default: Some("64MiB"),
        example: "",
        doc: "Size of new journal segments. At least twice the largest batch_body_max_bytes in the \
              cluster.",
        field: |c| Field::Size(&mut c.segment_bytes, MIB..=GIB),
    },
    Setting {
        section: STORAGE,
        key: "disk_reserve_bytes",
        default: Some("256MiB"),
        example: "",
        doc: "Free space below which appends are rejected with 503 unavailable. Reads continue, and the \
              reserve serves erasures, expiry and bookkeeping.",
        field: |c| Field::Size(&mut c.disk_reserve_bytes, MIB..=TIB),
    },
    Setting {
        section: STORAGE,
        key: "checkpoint_bytes",
        default: Some("64MiB"),
        example: "",
        doc: "Journal bytes after which an index checkpoint is made; a restart replays at most about twice as much.",
        field: |c| Field::Size(&mut c.checkpoint_bytes, MIB..=64 * GIB),
    },
    Setting {
        section: STORAGE,
        key: "checkpoint_interval_ms",
        default: Some("30000"),
        example: "",
        doc: "Time after which an index checkpoint is made if anything changed.",
        field: |c| Field::Millis(&mut c.checkpoint_interval, TIMEOUT),
    },
    Setting {
        section: STORAGE,
        key: "reclaim_interval_ms",
        default: Some("60000"),
        example: "",
        doc: "How often the node looks for journal segments to reclaim, and for replicas that are due to be \
              compared. After a slow scan for segments, it waits nine times as long as the scan took.",
        field: |c| Field::Millis(&mut c.reclaim_interval, 100..=86_400_000),
    },
    Setting {
        section: STORAGE,
        key: "reclaim_dead_percent",
        default: Some("50"),
        example: "",
        doc: "Share of the oldest segments' space that removing them must free, after their recent messages \
              and all records are written again. A lower value uses less disk and writes more. On a nearly \
              full disk, 20 is enough. 100 turns reclaiming off, and only wipes seal.",
        field: |c| Field::Count(&mut c.reclaim_dead_percent, 10..=100),
    },
    Setting {
        section: STORAGE,
        key: "reclaim_bytes_per_second",
        default: Some("32MiB"),
        example: "",
        doc: "How many bytes per second reclaiming may read from the index, seal, and write to the journal. A \
              scrub may read as many.",
        field: |c| Field::Size(&mut c.reclaim_bytes_per_second, 64 * KIB..=64 * GIB),
    },
    Setting {
        section: STORAGE,
        key: "seal_after_ms",
        default: Some("86400000"),
        example: "",
        doc: "Reclaiming compresses the messages of a conversation that has not changed for this long.",
        field: |c| Field::Millis(&mut c.seal_after, 0..=315_360_000_000),
    },
    Setting {
        section: STORAGE,
        key: "scrub_interval_ms",
        default: Some("604800000"),
        example: "",
        doc: "The node verifies all its messages and segments once in this time, and repairs damage from other \
              replicas. With 0, only `fastpaca scrub` does that.",
        field: |c| Field::Millis(&mut c.scrub_interval, 0..=315_360_000_000),
    },
    Setting {
        section: STORAGE,
        key: "erase_within_ms",
        default: Some("86400000"),
        example: "",
        doc: "Deadline for removing erased data from data_dir, even if reclaiming is off. The node \
              rewrites the index and all unsealed messages halfway to the deadline after an erasure, or \
              after a replica has moved away. A shorter time writes more.",
        field: |c| Field::Millis(&mut c.erase_within, 1_000..=2_592_000_000),
    },
    Setting {
        section: STORAGE,
        key: "record_cache_bytes",
        default: Some("48MiB"),
        example: "",
        doc: "Memory for conversation records. If changed records alone take more, the next index checkpoint is made early.",
        field: |c| Field::Size(&mut c.record_cache_bytes, CACHE),
    },
    Setting {
        section: STORAGE,
        key: "message_cache_bytes",
        default: None,
        example: "256MiB",
        doc: "Memory for message bodies. Unset: 1/32 of the memory that the node may use, from 48 MiB to 1 GiB.",
        field: |c| Field::SizeBound(&mut c.message_cache_bytes, CACHE),
    },
    Setting {
        section: STORAGE,
        key: "window_cache_bytes",
        default: None,
        example: "512MiB",
        doc: "Memory for windows as they were last sent. The next turn reuses most of such a window. Unset: \
              1/16 of the memory that the node may use, from 48 MiB to 4 GiB.",
        field: |c| Field::SizeBound(&mut c.window_cache_bytes, CACHE),
    },
    Setting {
        section: STORAGE,
        key: "index_cache_bytes",
        default: Some("32MiB"),
        example: "",
        doc: "Memory for pages of the index (the cache of sled).",
        field: |c| Field::Size(&mut c.index_cache_bytes, CACHE),
    },
    Setting {
        section: STORAGE,
        key: "indexed_metadata",
        default: None,
        example: "user,tenant",
        doc: "Metadata keys to index, so that a listing with `metadata.user=42` reads only matching \
              conversations. Each key slows appends a little. After a change, the node rebuilds its lists \
              in the background. Set it on all nodes.",
        field: |c| Field::MetadataKeys(&mut c.indexed_metadata),
    },
    Setting {
        section: ARCHIVE,
        key: "postgres_url",
        default: None,
        example: "postgres://fastpaca:password@db.example.org/fastpaca?sslmode=verify-full",
        doc: "Database that committed versions are archived in. Unset: no archive. Prefer the environment to a file for \
              secrets.",
        field: |c| Field::Url(&mut c.postgres_url),
    },
    Setting {
        section: ARCHIVE,
        key: "postgres_pool_size",
        default: Some("20"),
        example: "",
        doc: "Connections to the archive, at most. Writing takes up to four.",
        field: |c| Field::Count(&mut c.postgres_pool_size, 1..=1_000),
    },
    Setting {
        section: ARCHIVE,
        key: "flush_interval_ms",
        default: Some("5000"),
        example: "",
        doc: "Time between two checks of what the archive lacks.",
        field: |c| Field::Millis(&mut c.flush_interval, 10..=3_600_000),
    },
    Setting {
        section: ARCHIVE,
        key: "flush_batch_size",
        default: Some("5000"),
        example: "",
        doc: "Rows written to the archive in one transaction, at most.",
        field: |c| Field::Count(&mut c.flush_batch_size, 1..=100_000),
    },
    Setting {
        section: ARCHIVE,
        key: "tail_keep",
        default: None,
        example: "1000",
        doc: "How many of a conversation's newest events stay on the nodes. Older ones are trimmed once \
              they are archived and outside the window, and are then read from the archive. Requires \
              postgres_url. Unset: all stay.",
        field: |c| Field::Bound(&mut c.tail_keep, 0..=1_000_000_000),
    },
    Setting {
        section: ARCHIVE,
        key: "archive_compact",
        default: Some("false"),
        example: "",
        doc: "Whether the archive stores a copy of a message as a reference to its original. Edits and \
              switches then take little space there, but queries must follow `copy_of` to the content.",
        field: |c| Field::Flag(&mut c.archive_compact),
    },
    Setting {
        section: ARCHIVE,
        key: "migrate",
        default: Some("true"),
        example: "",
        doc: "Whether the server brings the schema of the archive up to date when it starts. With \
              false it only checks the schema, and `fastpaca migrate` updates it.",
        field: |c| Field::Flag(&mut c.migrate),
    },
    Setting {
        section: COMMANDS,
        key: "url",
        default: None,
        example: "http://127.0.0.1:4000",
        doc: "The node that commands use, unless `--url` names one. Unset: the node on this machine, at \
              the address in listen.",
        field: |c| Field::NodeUrl(&mut c.url),
    },
];
