//! A sidebar's listing of one user's newest chats, compared with an indexed query in Postgres.

use crate::arguments::Common;
use crate::cpu::measure;
use crate::driver::{Extent, Response, block_on, closed_loop};
use crate::http::Connection;
use crate::nodes::{Cluster, NODES, with_settings};
use crate::report::Report;
use crate::run::{Measured, median_by};
use crate::systems::start_postgres;
use crate::{Error, machine};
use serde_json::json;
use sqlx::{Connection as _, PgConnection};
use std::time::Duration;

const USERS: u64 = 200;
const CHATS_PER_USER: u64 = 20;
/// Numbers of clients, each with the most CPU that a listing on three nodes should take, × a local one.
const GOALS: [(usize, f64); 2] = [(1, 5.0), (CLIENTS_MAX, 2.0)];
const CLIENTS_MAX: usize = 32;
const TITLE: &str = "A day in Rome";

pub(crate) fn run(common: &Common) -> Result<(), Error> {
    machine::introduce(common)?;
    let mut report = Report::default();
    let length = Duration::from_secs_f64(common.size(common.seconds / 10.0, 0.1));
    for count in [1, NODES] {
        let settings = [("FASTPACA_INDEXED_METADATA", "user")];
        let cluster = Cluster::start_of(count, common.temp_dir()?, |node| with_settings(node, &settings))?;
        let postgres = start_postgres()?;
        block_on(async {
            let mut nodes = Nodes::fill(&cluster).await?;
            let mut table = Table::fill(&postgres).await?;
            for (clients, goal) in GOALS {
                let mut runs = [const { Vec::new() }; 3];
                for _ in 0..common.rounds() {
                    runs[0].push(table.list(clients, length).await?);
                    runs[1].push(nodes.list(clients, "local", length).await?);
                    runs[2].push(nodes.list(clients, "linearizable", length).await?);
                }
                let medians = runs.map(|runs| median_by(runs, Measured::cpu_us));
                report.title(&format!("A user's {CHATS_PER_USER} chats, nodes: {count}, clients: {clients}"));
                report.rows(["Postgres", "local listing", "linearizable listing"], &medians);
                if count > 1 {
                    report.at_most(
                        "CPU of a listing, × a local one",
                        medians[2].cpu_us() / medians[1].cpu_us(),
                        goal,
                    );
                }
            }
            Ok(())
        })?;
    }
    report.summary();
    Ok(())
}

struct Nodes {
    /// Spread evenly over the nodes.
    connections: Vec<Connection>,
    pids: Vec<u32>,
}

impl Nodes {
    async fn fill(cluster: &Cluster) -> Result<Nodes, Error> {
        let at = cluster.at();
        let mut connections = Vec::new();
        for address in at.addresses.iter().cycle().take(CLIENTS_MAX) {
            connections.push(Connection::open(*address).await?);
        }
        let create = async |connection: &mut Connection, chat: u64| {
            let body = json!({"metadata": {"user": chat % USERS, "title": TITLE}}).to_string();
            connection.call(format_args!("PUT /v1/conversations/c{chat}"), "", body.as_bytes()).await?;
            Ok(Response::default())
        };
        closed_loop(Extent::Requests(USERS * CHATS_PER_USER), &mut connections, create).await?;
        Ok(Nodes { connections, pids: at.pids })
    }

    async fn list(&mut self, clients: usize, consistency: &str, length: Duration) -> Result<Measured, Error> {
        let path =
            format!("/v1/conversations?order=updated&limit={CHATS_PER_USER}&consistency={consistency}");
        let list = async |connection: &mut Connection, number: u64| {
            let user = number % USERS;
            let page = connection.call(format_args!("GET {path}&metadata.user={user}"), "", b"").await?;
            check_rows(memchr::memmem::find_iter(page, TITLE).count())
        };
        measure(&self.pids, length, &mut self.connections[..clients], list).await
    }
}

/// A row for each chat, read with a prepared statement.
struct Table {
    connections: Vec<PgConnection>,
    pids: Vec<u32>,
}

impl Table {
    async fn fill(postgres: &support::postgres::Postgres) -> Result<Table, Error> {
        postgres.sql(&format!(
            "CREATE TABLE chats AS SELECT 'c' || n id, n % {USERS} owner, 1 AS version, now() created_at, \
             clock_timestamp() updated_at, jsonb_build_object('title', '{TITLE}') metadata \
             FROM generate_series(1, {USERS} * {CHATS_PER_USER}) n"
        ));
        postgres.sql("CREATE INDEX ON chats (owner, updated_at DESC)");
        postgres.sql("GRANT SELECT ON chats TO PUBLIC");
        postgres.sql("VACUUM ANALYZE chats");
        let mut connections = Vec::new();
        for _ in 0..CLIENTS_MAX {
            connections.push(PgConnection::connect(&postgres.url()).await?);
        }
        let pids = postgres.sql("SELECT pid FROM pg_stat_activity");
        Ok(Table { connections, pids: pids.lines().map(str::parse).collect::<Result<_, _>>()? })
    }

    async fn list(&mut self, clients: usize, length: Duration) -> Result<Measured, Error> {
        const NEWEST: &str = "SELECT * FROM chats WHERE owner = $1 ORDER BY updated_at DESC LIMIT $2";
        let list = async |connection: &mut PgConnection, number: u64| {
            let query = sqlx::query(NEWEST).bind((number % USERS) as i32).bind(CHATS_PER_USER as i64);
            check_rows(query.fetch_all(connection).await?.len())
        };
        measure(&self.pids, length, &mut self.connections[..clients], list).await
    }
}

fn check_rows(rows: usize) -> Result<Response, Error> {
    if rows as u64 == CHATS_PER_USER {
        Ok(Response::default())
    } else {
        Err(format!("a page has {rows} chats").into())
    }
}
