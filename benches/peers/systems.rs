//! The systems and their comparison. They take turns. Each turn starts its servers with empty directories and
//! ends them, so that no system pays for the work that another one has put off.

use crate::arguments::Common;
use crate::load::{APPEND_UNCOUNTED, CONNECTIONS, Endpoints, MESSAGE_BYTES};
use crate::nodes::{Cluster, NODES, Single};
use crate::protocols::{Protocol, jetstream};
use crate::report::Report;
use crate::run::{Measured, Reference, Role, median_by};
use crate::servers::Servers;
use crate::{Error, machine};
use fastpaca::shards::placement::GROUPS;
use support::postgres::Postgres;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum System {
    Floor,
    Fastpaca {
        nodes: usize,
    },
    /// Three nodes, whose clients go to the leader of each conversation.
    FastpacaAtLeaders,
    /// Three nodes with a single conversation, which is in one Raft group, as one stream of JetStream is.
    FastpacaOneGroup,
    Redis,
    Postgres,
    Etcd {
        nodes: usize,
    },
    /// The conversations are spread over the streams. Each stream with replicas is a Raft group.
    JetStream {
        nodes: usize,
        streams: u64,
    },
}

/// With `sync_interval: always`, a stream with replicas syncs all messages that have queued, so one stream is
/// fastest. A stream without replicas syncs each message by itself, so a single node gets 16.
pub(crate) const JETSTREAM_CLUSTER: System = System::JetStream { nodes: NODES, streams: 1 };

const SYSTEMS: [System; 12] = [
    System::Floor,
    System::Fastpaca { nodes: 1 },
    System::Redis,
    System::Postgres,
    System::Etcd { nodes: 1 },
    System::JetStream { nodes: 1, streams: 16 },
    System::Fastpaca { nodes: NODES },
    System::FastpacaAtLeaders,
    System::Etcd { nodes: NODES },
    System::FastpacaOneGroup,
    JETSTREAM_CLUSTER,
    // As many Raft groups as Fastpaca has.
    System::JetStream { nodes: NODES, streams: GROUPS as u64 },
];

const MESSAGES: &str = "CREATE TABLE messages (
        conversation text, id bigint GENERATED ALWAYS AS IDENTITY, body text NOT NULL, PRIMARY KEY (conversation, id)
    );
    GRANT INSERT, SELECT ON messages TO fastpaca";

impl System {
    /// The program that must be installed, and how to install it. `RUNLEVEL=1` keeps Debian from starting a
    /// service.
    fn needs(self) -> Option<(&'static str, &'static str)> {
        match self {
            System::Floor
            | System::Fastpaca { .. }
            | System::FastpacaAtLeaders
            | System::FastpacaOneGroup => None,
            System::Redis => Some(("redis-server", "RUNLEVEL=1 apt-get install redis-server")),
            System::Postgres => Some(("/usr/lib/postgresql", "make tools")),
            System::Etcd { .. } => Some(("etcd", "RUNLEVEL=1 apt-get install etcd-server")),
            System::JetStream { .. } => Some(("nats-server", "put version 2.15 or later in PATH")),
        }
    }

    /// Whether the system is installed. If not, says how to install it.
    pub(crate) fn is_available(self) -> bool {
        let missing = self.needs().filter(|(program, _)| !is_installed(program));
        missing.inspect(|(program, how)| eprintln!("SKIPPED: {program} is not installed: {how}")).is_none()
    }

    pub(crate) fn label(self) -> String {
        match self {
            System::Floor => "floor".into(),
            System::Fastpaca { nodes } => format!("fastpaca, nodes: {nodes}"),
            System::FastpacaAtLeaders => format!("fastpaca, nodes: {NODES}, at the leaders"),
            System::FastpacaOneGroup => format!("fastpaca, nodes: {NODES}, one conversation"),
            System::Redis => "Redis Streams".into(),
            System::Postgres => "Postgres".into(),
            System::Etcd { nodes } => format!("etcd, nodes: {nodes}"),
            System::JetStream { nodes, streams } => format!("JetStream, nodes: {nodes}, streams: {streams}"),
        }
    }
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).exists())
}

/// Starts Postgres with an empty table of messages. It has no parallel workers, whose CPU would be missed.
pub(crate) fn start_postgres() -> Result<Postgres, Error> {
    let settings = ["shared_buffers=256MB", "max_wal_size=4GB", "max_parallel_workers_per_gather=0"];
    let postgres = Postgres::start_with(&settings).ok_or("not installed")?;
    postgres.sql(MESSAGES);
    Ok(postgres)
}

pub(crate) fn run(common: &Common) -> Result<(), Error> {
    machine::introduce(common)?;
    println!(
        "All respond when the message is on disk: Redis with `appendfsync always`, NATS JetStream with `sync_interval: \
         always`, the others by default."
    );
    eprintln!("Postgres has its data in {}: that should be the same disk", std::env::temp_dir().display());
    let available = SYSTEMS.into_iter().filter(|system| system.is_available());
    let mut runs: Vec<(System, Vec<Measured>)> = available.map(|system| (system, Vec::new())).collect();
    let installed = runs.len();
    for _ in 0..common.rounds() {
        // A system that fails is left out, and the others still count.
        runs.retain_mut(|(system, runs)| {
            let label = system.label();
            let measured = appended(common, *system);
            match &measured {
                Ok(measured) => eprintln!("{label}: {:.0} appends per second", measured.rate()),
                Err(error) => eprintln!("FAILED: {label}: {error}"),
            }
            measured.map(|measured| runs.push(measured)).is_ok()
        });
    }
    let working = runs.len();
    let medians: Vec<_> =
        runs.into_iter().map(|(system, runs)| (system, median_by(runs, Measured::rate))).collect();
    report(&medians, common.conversations());
    if working == installed { Ok(()) } else { Err("not all systems could be measured".into()) }
}

fn report(medians: &[(System, Measured)], conversations: u64) {
    let mut report = Report::default();
    report.title(&format!(
        "Durable single appends, {MESSAGE_BYTES} bytes, {conversations} conversations, {CONNECTIONS} connections"
    ));
    for (system, measured) in medians {
        // The floor is the first.
        report.row(&system.label(), measured, 1, &medians[0].1);
    }
    let rate =
        |wanted: System| medians.iter().find(|(system, _)| *system == wanted).map(|(_, one)| one.rate());
    let one = System::Fastpaca { nodes: 1 };
    let three = System::Fastpaca { nodes: NODES };
    for (what, ours, theirs, least) in [
        ("append rate, tokens counted, × floor", one, System::Floor, 0.65),
        ("append rate, tokens counted, × Redis", one, System::Redis, 0.55),
        ("append rate of 3 nodes, × JetStream", three, JETSTREAM_CLUSTER, 1.1),
        ("the same at the leaders", System::FastpacaAtLeaders, JETSTREAM_CLUSTER, 1.1),
        ("the same with one Raft group on both sides", System::FastpacaOneGroup, JETSTREAM_CLUSTER, 1.1),
    ] {
        if let (Some(ours), Some(theirs)) = (rate(ours), rate(theirs)) {
            report.at_least(what, ours / theirs, least);
        }
    }
    report.summary();
}

/// Starts a system, measures its appends, and ends it.
fn appended(common: &Common, system: System) -> Result<Measured, Error> {
    let dir = common.temp_dir()?;
    let count = if system == System::FastpacaOneGroup { 1 } else { common.conversations() };
    let load = |at: &Endpoints| at.load(APPEND_UNCOUNTED, 0..count, CONNECTIONS).timed(common.longest());
    let fastpaca = |at: Endpoints| at.create(0..count, CONNECTIONS).and_then(|()| load(&at).measure());
    let other = |protocol: Protocol, at: Endpoints| {
        let load = load(&at);
        load.measure_as(Role::Clients, &(protocol, &load))
    };
    match system {
        System::Floor => load(&Reference::floor(dir.path())?.at).measure(),
        System::Fastpaca { nodes: 1 } => fastpaca(Single::start(dir, |node| node)?.at()),
        System::Fastpaca { .. } | System::FastpacaOneGroup => fastpaca(Cluster::start(dir)?.at()),
        System::FastpacaAtLeaders => {
            let cluster = Cluster::start(dir)?;
            cluster.at().create(0..count, CONNECTIONS)?;
            load(&cluster.at()).at_leaders(&cluster.leaders()?).measure()
        }
        System::Redis => other(Protocol::Redis, Servers::redis(dir.path())?.at()),
        System::Postgres => {
            let postgres = start_postgres()?;
            // Its CPU is not counted, because it has a process for each connection.
            let at =
                Endpoints { addresses: vec![([127, 0, 0, 1], postgres.port()).into()], pids: Vec::new() };
            other(Protocol::Postgres { url: postgres.url() }, at)
        }
        System::Etcd { nodes } => other(Protocol::Etcd, Servers::etcd(dir.path(), nodes)?.at()),
        System::JetStream { nodes, streams } => {
            let nats = Servers::nats(dir.path(), nodes)?;
            jetstream::create_streams(nats.addresses[0], streams, nodes)?;
            other(Protocol::JetStream { streams }, nats.at())
        }
    }
}
