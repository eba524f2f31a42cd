//! Sizes the archive's database: its connections from all nodes, its settings, and whether it needs
//! PgBouncer.

use serde::Serialize;

use super::cost::Need;
use super::formula::formula;
use super::load::Load;
use super::rule::Rule;
use super::units::{GIB, disk_size, doubling};

/// Connections of a node's archive (the default of FASTPACA_POSTGRES_POOL_SIZE).
pub const POOL_SIZE: u64 = 20;
/// Milliseconds between flushes (the default of FASTPACA_FLUSH_INTERVAL_MS).
pub const FLUSH_INTERVAL_MS: u64 = 5_000;
/// Messages of a batch (the default of FASTPACA_FLUSH_BATCH_SIZE).
pub const FLUSH_BATCH_SIZE: u64 = 5_000;
/// The largest `max_connections` that is advised. Beyond it, PgBouncer pools the connections.
const DIRECT_MAX: f64 = 200.0;

/// What the archive needs of its database.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Postgres {
    pub pool_per_node: u64,
    pub connections_of_all_nodes: u64,
    pub max_connections: u64,
    pub pgbouncer: Option<PgBouncer>,
    pub vcpu: u64,
    pub memory_gib: u64,
    pub disk_gb: u64,
    pub shared_buffers_bytes: u64,
    /// Messages that arrive at one node in a flush interval, at the peak.
    pub messages_per_flush_peak: f64,
    /// The number of batches of FASTPACA_FLUSH_BATCH_SIZE that the messages of one flush interval fill.
    pub batches_per_flush_peak: f64,
}

/// A pooler between the nodes and Postgres.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct PgBouncer {
    pub max_client_conn: u64,
    pub default_pool_size: u64,
    pub memory_bytes: u64,
}

pub const WHEN: Rule = Rule {
    id: "postgres.when",
    title: "when an archive in Postgres pays",
    words: Some(
        "take one (--postgres) for any of these: people query the messages in SQL; conversations go on for months, so that their old messages shall leave the \
              nodes' disks (--tail-keep); a copy outside of the cluster shall lag by seconds, not by the hours of a backup",
    ),
    inputs: "what the messages are for, --messages-per-conversation, --tail-keep",
    source: "appends never wait for it, so it makes nothing faster, and nothing slower. It costs a database, its backups and somebody who maintains both. A GB of messages that was \
             trimmed saves about 1 GB on three nodes, which keep it compressed; in Postgres it takes about 3",
    departs: "against the loss of a node three nodes are enough, and against the loss of all of them `fastpaca backup`: neither needs Postgres. Conversations of fewer than 128 messages \
              beyond their window are never trimmed.",
};

pub const REPLICAS: Rule = Rule {
    id: "postgres.replicas",
    title: "when analytics get a replica of the archive's database",
    words: Some(
        "a streaming replica once queries run for more than a minute, or in the busy hours; one for each team that needs its own indexes. Until then a role with \
              `SELECT` and a `statement_timeout` on the database itself",
    ),
    inputs: "what is asked of the archive, the threshold archive_backlog",
    source: "a long query takes disk and CPU from what the nodes write, so the backlog grows; and it keeps Postgres from cleaning up. Rows of messages are never changed: a replica that is minutes \
             behind returns correct results, only without the newest messages",
    departs: "nodes write to the primary and read trimmed messages from it, never from a replica. A replica that is promoted too early lacks rows that were marked as archived: run \
              `fastpaca archive verify` before anything else.",
};

pub const POOL: Rule = Rule {
    id: "postgres.pool",
    title: "connections of all nodes, and max_connections",
    words: None,
    inputs: "nodes, FASTPACA_POSTGRES_POOL_SIZE (20)",
    source: "each node has one pool, and writing takes up to four of its connections, so this is the most there can be. 15 are left for administrators, backups and \
             analytics, and a fifth for what was not foreseen. 100 is Postgres' default",
    departs: "beyond 200 PgBouncer pools the connections, and Postgres keeps its default.",
};

pub const PGBOUNCER: Rule = Rule {
    id: "postgres.pgbouncer",
    title: "PgBouncer, where it is needed, and its sizes",
    words: None,
    inputs: "postgres.pool, nodes",
    source: "needed from 9 nodes on, when max_connections would exceed 200: each connection is a process of Postgres with memory of its own, whether it works or not. What \
             is archived can wait a moment for a connection",
    departs: "it runs in transaction mode, which is what the archive is tested with.",
};

pub const DATABASE: Rule = Rule {
    id: "postgres.database",
    title: "the database's machine and shared_buffers",
    words: None,
    inputs: "load.appends, load.kept, --message-bytes",
    source: "a quarter of the memory is what PostgreSQL's manual begins with. A message takes its bytes twice, as it came and as jsonb, and its share of indexes and of the log",
    departs: "500 appends/s for a core and the factor of 3 are estimates, not measured.",
};

pub const FLUSH: Rule = Rule {
    id: "postgres.flush",
    title: "messages that arrive between two flushes, and the batches they fill",
    words: None,
    inputs: "load.appends, nodes, FASTPACA_FLUSH_INTERVAL_MS (5 s), FASTPACA_FLUSH_BATCH_SIZE (5,000)",
    source: "a node checks every 5 s for what the archive lacks, and writes up to 5,000 rows in a transaction",
    departs: "neither setting needs to grow with the load: up to four batches are written concurrently, the next ones follow without a wait, and a batch reads \
              about 4 MiB of messages whatever its rows.",
};

impl Postgres {
    pub fn of(load: &Load, nodes: u64) -> Postgres {
        let mut postgres = Postgres { pool_per_node: POOL_SIZE, ..Postgres::default() };
        let nodes = nodes as f64;
        formula! { POOL, POOL_SIZE, DIRECT_MAX:
            postgres.connections_of_all_nodes = nodes * POOL_SIZE as f64;
            direct = 100.0 * f64::ceil(f64::max(postgres.connections_of_all_nodes as f64 / 0.8,
                postgres.connections_of_all_nodes as f64 + 15.0) / 100.0);
            postgres.max_connections = if direct > DIRECT_MAX { 100.0 } else { direct };
        }
        let mut pgbouncer = PgBouncer::default();
        formula! { PGBOUNCER, POOL_SIZE:
            "postgres." pgbouncer.max_client_conn = 2.0 * postgres.connections_of_all_nodes as f64;
            "postgres." pgbouncer.default_pool_size = POOL_SIZE as f64;
            "postgres." pgbouncer.memory_bytes = 67108864.0;
        }
        formula! { DATABASE, GIB:
            postgres.vcpu = doubling(load.appends_per_second_peak / 500.0, 2.0);
            postgres.memory_gib = 2.0 * postgres.vcpu as f64;
            postgres.shared_buffers_bytes = postgres.memory_gib as f64 * GIB as f64 / 4.0;
            postgres.disk_gb = f64::max(disk_size(
                3.0 * load.message_bytes_per_day / load.messages_per_day * load.messages_kept / 1e9), 20.0);
        }
        formula! { FLUSH, FLUSH_INTERVAL_MS, FLUSH_BATCH_SIZE:
            postgres.messages_per_flush_peak =
                load.appends_per_second_peak / nodes * FLUSH_INTERVAL_MS as f64 / 1000.0;
            postgres.batches_per_flush_peak = postgres.messages_per_flush_peak / FLUSH_BATCH_SIZE as f64;
        }
        Postgres { pgbouncer: (direct > DIRECT_MAX).then_some(pgbouncer), ..postgres }
    }

    /// The machine that the database needs.
    pub fn need(&self) -> Need {
        Need { vcpu: self.vcpu, memory_gib: self.memory_gib, disk_gb: self.disk_gb }
    }
}
