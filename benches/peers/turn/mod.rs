//! The turn, compared with Redis and Postgres: store the user's message, read the request for the model, and
//! store the reply, whole or streamed.
//!
//! Each client has its own conversation, which is beyond its budget. Fastpaca counts tokens, selects the
//! messages with the policy `auto`, and assembles a streamed reply. The peers do none of that. They are only
//! asked for the newest messages: as many bytes as Fastpaca's windows had on average just before.
//!
//! All systems sync each message and each chunk. They get a chunk as soon as it is due, and choose themselves
//! how many share a sync. Nobody follows a reply. The peers are single servers, even beside a cluster.

mod history;
mod load;
mod model;
mod ours;
mod peers;

use self::history::History;
use self::load::{Load, fill};
use crate::arguments::Common;
use crate::driver::block_on;
use crate::load::Id;
use crate::nodes::{Cluster, Single, group_of_number};
use crate::report::{Report, grouped};
use crate::run::{Measured, median_by};
use crate::servers::Servers;
use crate::systems::{System, start_postgres};
use crate::{Error, machine};
use std::any::Any;
use std::collections::BTreeMap;
use std::time::Duration;
use support::process::Node;

/// Contexts, each with the most CPU that a single client's whole turn should take on one node, × Redis.
const GOALS: [(u64, f64); 3] = [(8_000, 2.0), (128_000, 1.3), (1_000_000, 0.6)];
/// Maximum number of tokens in the windows of all clients. More would take minutes to fill, so fewer clients
/// run.
const TOKENS_MAX: u64 = 64 * 128_000;

#[derive(clap::Args)]
#[command(next_help_heading = "Of the scenario `turn`")]
pub(crate) struct Filters {
    /// How to take the turns, each for a tenth of --seconds in a round, and at least once for each client
    #[arg(long, value_delimiter = ',', default_value = "whole,piped,paced")]
    ways: Vec<Way>,
    /// Sizes of the model's context
    #[arg(long, value_delimiter = ',', default_value = "8000,128000")]
    tokens: Vec<u64>,
    #[arg(long, value_delimiter = ',', default_value = "chat")]
    history: Vec<History>,
    /// Numbers of clients; windows above 128,000 tokens get fewer than 64
    #[arg(long, value_delimiter = ',', default_value = "1,64")]
    clients: Vec<u64>,
    /// Sizes of Fastpaca's cluster; each client goes to the leader of its conversation, as the packages do
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    nodes: Vec<usize>,
    /// Spread the clients over the nodes instead, as a load balancer does
    #[arg(long)]
    at_any_node: bool,
    /// Measure only Fastpaca
    #[arg(long)]
    no_peers: bool,
    /// The size of Fastpaca's caches of messages and of windows, such as 1MiB [default: that of the server]
    #[arg(long)]
    caches: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
enum Way {
    /// Append, read the request for a model, and append the reply, as the packages do
    Whole,
    /// Like whole, with a request for another provider than the one whose messages were appended
    Translated,
    /// Like whole, through a proxy, so that the request is compressed
    Distant,
    /// Begin a reply, and pipe all its chunks at once
    Piped,
    /// Like piped, at a model's pace of 50 chunks a second
    Paced,
}

impl Way {
    fn name(self) -> &'static str {
        match self {
            Way::Whole => "whole",
            Way::Translated => "translated",
            Way::Distant => "distant",
            Way::Piped => "piped",
            Way::Paced => "paced",
        }
    }

    fn is_streamed(self) -> bool {
        matches!(self, Way::Piped | Way::Paced)
    }

    /// The way of Redis that this one is compared with. Redis neither translates nor compresses.
    fn of_redis(self) -> Way {
        if self.is_streamed() { self } else { Way::Whole }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Store {
    Redis,
    Postgres,
    Fastpaca,
}

/// The measurements of each round.
type Rounds = BTreeMap<(Way, Store), Vec<Measured>>;

/// One table of the report.
#[derive(Clone, Copy)]
struct Case<'a> {
    common: &'a Common,
    filters: &'a Filters,
    history: History,
    tokens: u64,
    clients: u64,
    nodes: usize,
}

pub(crate) fn run(common: &Common, filters: &Filters) -> Result<(), Error> {
    machine::introduce(common)?;
    let mut report = Report::default();
    for &history in &filters.history {
        for &tokens in &filters.tokens {
            for &clients in &filters.clients {
                let clients = clients.min(TOKENS_MAX / tokens.max(1)).max(1);
                for &nodes in &filters.nodes {
                    let case = Case { common, filters, history, tokens, clients, nodes };
                    case.report(&mut report, &block_on(case.measure())?);
                }
            }
        }
    }
    report.summary();
    Ok(())
}

impl Case<'_> {
    async fn fastpaca(self) -> Result<Load<ours::Fastpaca>, Error> {
        let sized = |node: Node| match &self.filters.caches {
            Some(size) => node
                .with_env("FASTPACA_MESSAGE_CACHE_BYTES", size)
                .with_env("FASTPACA_WINDOW_CACHE_BYTES", size),
            None => node,
        };
        let dir = self.common.temp_dir()?;
        let (at, leaders, server): (_, _, Box<dyn Any>) = if self.nodes == 1 {
            let single = Single::start(dir, sized)?;
            (single.at(), Vec::new(), Box::new(single))
        } else {
            let cluster = Cluster::start_of(self.nodes, dir, sized)?;
            let leaders = if self.filters.at_any_node { Vec::new() } else { cluster.leaders()? };
            (cluster.at(), leaders, Box::new(cluster))
        };
        let open = async |id: Id| {
            let node = leaders.get(group_of_number(id.0)).copied().unwrap_or(id.0 as usize % self.nodes);
            ours::Fastpaca::open(at.addresses[node], id, self.tokens).await
        };
        let clients = fill(self, open).await?;
        Ok(Load { history: self.history, clients, pids: at.pids, _server: server })
    }

    async fn redis(self) -> Result<Load<peers::Redis>, Error> {
        let dir = self.common.temp_dir()?;
        let server = Servers::redis(dir.path())?;
        let clients = fill(self, async |id| peers::Redis::open(server.addresses[0], id).await).await?;
        Ok(Load { history: self.history, clients, pids: server.at().pids, _server: Box::new((server, dir)) })
    }

    async fn postgres(self) -> Result<Load<peers::Postgres>, Error> {
        let server = start_postgres()?;
        let clients = fill(self, async |id| peers::Postgres::open(&server.url(), id).await).await?;
        server.sql("VACUUM ANALYZE messages");
        let pids = server.sql("SELECT pid FROM pg_stat_activity");
        let pids = pids.lines().map(str::parse).collect::<Result<_, _>>()?;
        Ok(Load { history: self.history, clients, pids, _server: Box::new(server) })
    }

    /// Starts and fills the servers, and lets them take turns.
    async fn measure(self) -> Result<Rounds, Error> {
        let Case { common, filters, .. } = self;
        let has = |peer: System| !filters.no_peers && peer.is_available();
        let mut ours = self.fastpaca().await?;
        let mut redis = if has(System::Redis) { Some(self.redis().await?) } else { None };
        let needs_postgres = filters.ways.contains(&Way::Whole) && has(System::Postgres);
        let mut postgres = if needs_postgres { Some(self.postgres().await?) } else { None };
        eprintln!("\nFastpaca is process {:?}", ours.pids);

        let length = Duration::from_secs_f64(common.size(common.seconds / 10.0, 0.1));
        let mut rounds = Rounds::new();
        for _ in 0..common.rounds() {
            for &way in &filters.ways {
                let mut record = |store, measured| rounds.entry((way, store)).or_default().push(measured);
                let measured = ours.measure(way, 0, length).await?;
                let newest = self.history.messages_in(measured.outcome.response_bytes);
                record(Store::Fastpaca, measured);
                if let Some(redis) = redis.as_mut().filter(|_| way == way.of_redis()) {
                    record(Store::Redis, redis.measure(way, newest, length).await?);
                }
                if let Some(postgres) = postgres.as_mut().filter(|_| way == Way::Whole) {
                    record(Store::Postgres, postgres.measure(way, newest, length).await?);
                }
            }
        }
        Ok(rounds)
    }

    /// Prints the round with the median CPU of each row, and the median of the rounds' ratios to Redis.
    fn report(self, report: &mut Report, rounds: &Rounds) {
        let name = format!("{}, {} tokens", self.history.name(), grouped(self.tokens as f64));
        report.title(&format!("Turns: {name}, clients: {}, nodes: {}", self.clients, self.nodes));
        let mut first = None;
        for ((way, store), runs) in rounds {
            let median = median_by(runs.iter().collect(), |run| run.cpu_us());
            let kilobytes = grouped(median.outcome.response_bytes as f64 / 1e3);
            let label = format!("{}, {store:?}, {kilobytes} kB", way.name());
            report.row(&label, median, 1, first.get_or_insert(median));
        }
        let goal =
            GOALS.iter().find(|(tokens, _)| *tokens == self.tokens && self.clients == 1 && self.nodes == 1);
        for (&(way, store), runs) in rounds.iter().filter(|((_, store), _)| *store != Store::Redis) {
            let Some(redis) = rounds.get(&(way.of_redis(), Store::Redis)) else { continue };
            let mut ratios: Vec<f64> =
                runs.iter().zip(redis).map(|(run, redis)| run.cpu_us() / redis.cpu_us()).collect();
            ratios.sort_by(f64::total_cmp);
            let [least, median, most] = [0, ratios.len() / 2, ratios.len() - 1].map(|at| ratios[at]);
            let what = format!("CPU × Redis: {}, {store:?}", way.name());
            report.value(&what, format!("{median:.2} ({least:.2} to {most:.2})"));
            if let (Some((_, goal)), Way::Whole, Store::Fastpaca) = (goal, way, store) {
                report.at_most(&format!("the same, {name}"), median, *goal);
            }
        }
    }
}
