//! The turn, compared with Redis and Postgres: append the user's message, read the window once, append the
//! reply.
//!
//! Each client has its own conversation, which is beyond its budget, so every turn moves both ends of the
//! window. Fastpaca counts tokens and selects the messages. The others are only asked for the newest ones, as
//! many as Fastpaca's first window had.

mod clients;
mod history;
mod load;

use self::history::History;
use self::load::Load;
use crate::arguments::Common;
use crate::driver::block_on;
use crate::load::{Endpoints, Id};
use crate::nodes::{Cluster, Single, group_of_number};
use crate::report::{Report, grouped};
use crate::run::{Measured, median_by};
use crate::servers::Servers;
use crate::systems::{System, start_postgres};
use crate::{Error, machine};
use clap::ValueEnum;
use std::any::Any;
use std::time::Duration;
use support::process::Node;

/// Budgets, each with the most CPU that a turn of a single client should take, × Redis.
const GOALS: [(u64, f64); 3] = [(8_000, 2.0), (128_000, 1.3), (1_000_000, 0.6)];
/// Maximum number of tokens in the windows of all clients. More would take minutes to fill, so fewer clients
/// run.
const TOKENS_MAX: u64 = 64 * 128_000;

#[derive(clap::Args)]
#[command(next_help_heading = "Of the scenario `turn`")]
pub(crate) struct Filters {
    /// Budgets of the windows
    #[arg(long, value_delimiter = ',', default_values_t = GOALS.map(|(tokens, _)| tokens))]
    tokens: Vec<u64>,
    #[arg(long, value_delimiter = ',', default_value = "chat,agent")]
    history: Vec<History>,
    /// Numbers of clients; windows above 128,000 tokens get fewer than 64
    #[arg(long, value_delimiter = ',', default_value = "1,64")]
    clients: Vec<u64>,
    /// What to measure, each for a tenth of --seconds in a round [default: all]
    #[arg(long, value_delimiter = ',')]
    variants: Vec<Variant>,
    /// Sizes of Fastpaca's cluster; the clients are spread over its nodes, whatever these host
    #[arg(long, value_delimiter = ',', default_value = "1")]
    nodes: Vec<usize>,
    /// Connect each client to the leader of its conversation instead, as the packages do
    #[arg(long)]
    at_leaders: bool,
    /// The size of Fastpaca's caches of messages and of windows, such as 1MiB [default: that of the server]
    #[arg(long)]
    caches: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Variant {
    Redis,
    Postgres,
    /// The stored messages
    Plain,
    /// The same with `Accept-Encoding: gzip`, as most HTTP clients send it
    Gzip,
    /// A request for the provider whose messages were appended
    SameFormat,
    /// A request for another provider
    Translated,
    /// The same with the policy `auto`, on a server of its own
    Auto,
    /// Like gzip, through a proxy, so that the response is compressed
    Distant,
}

impl Variant {
    fn label(self) -> &'static str {
        match self {
            Variant::Redis => "Redis",
            Variant::Postgres => "Postgres",
            Variant::Plain => "plain window",
            Variant::Gzip => "gzip accepted",
            Variant::SameFormat => "format=openai-chat",
            Variant::Translated => "format=anthropic",
            Variant::Auto => "format=anthropic, auto",
            Variant::Distant => "gzip to a distant host",
        }
    }

    fn is_available(self) -> bool {
        match self {
            Variant::Redis => System::Redis.is_available(),
            Variant::Postgres => System::Postgres.is_available(),
            _ => true,
        }
    }

    fn has_goal(self) -> bool {
        !matches!(self, Variant::Redis | Variant::Postgres | Variant::Distant)
    }
}

/// Servers that end when this is dropped.
type Running = Box<dyn Any>;

/// One table of the report.
#[derive(Clone, Copy)]
struct Case<'a> {
    nodes: usize,
    filters: &'a Filters,
    tokens: u64,
    history: History,
    clients: usize,
}

pub(crate) fn run(common: &Common, filters: &Filters) -> Result<(), Error> {
    machine::introduce(common)?;
    let wanted = |variant: &Variant| filters.variants.is_empty() || filters.variants.contains(variant);
    let all = Variant::value_variants().iter().copied();
    let variants: Vec<Variant> = all.filter(|variant| wanted(variant) && variant.is_available()).collect();
    let mut report = Report::default();
    for &history in &filters.history {
        for &tokens in &filters.tokens {
            for &clients in &filters.clients {
                let clients = clients.min(TOKENS_MAX / tokens.max(1)).max(1) as usize;
                for &nodes in &filters.nodes {
                    let case = Case { nodes, filters, tokens, history, clients };
                    case.report(&mut report, &block_on(case.measure(common, &variants))?);
                }
            }
        }
    }
    report.summary();
    Ok(())
}

impl Case<'_> {
    /// Starts Fastpaca, which runs until the last value is dropped. The second has the leader of each group,
    /// if clients go there.
    fn start(self, common: &Common) -> Result<(Endpoints, Vec<usize>, Running), Error> {
        let sized = |node: Node| match &self.filters.caches {
            Some(size) => node
                .with_env("FASTPACA_MESSAGE_CACHE_BYTES", size)
                .with_env("FASTPACA_WINDOW_CACHE_BYTES", size),
            None => node,
        };
        if self.nodes == 1 {
            let single = Single::start(common.temp_dir()?, sized)?;
            return Ok((single.at(), Vec::new(), Box::new(single)));
        }
        let cluster = Cluster::start_of(self.nodes, common.temp_dir()?, sized)?;
        let leaders = if self.filters.at_leaders { cluster.leaders()? } else { Vec::new() };
        Ok((cluster.at(), leaders, Box::new(cluster)))
    }

    /// Starts and fills the servers, and returns the round with the median CPU of each variant.
    async fn measure(self, common: &Common, variants: &[Variant]) -> Result<Vec<(Variant, Measured)>, Error> {
        let Case { tokens, history, clients, .. } = self;
        let dir = common.temp_dir()?;
        let turns = history.turns_beyond(tokens);

        let start = async |strategy| {
            let (at, leaders, servers) = self.start(common)?;
            let address = |number: u64| {
                at.addresses[*leaders.get(group_of_number(number)).unwrap_or(&(number as usize % self.nodes))]
            };
            let open =
                async |number| clients::Fastpaca::open(address(number), Id(number), tokens, strategy).await;
            let load = Load { pids: at.pids.clone(), ..Load::fill(history, clients, turns, open).await? };
            Ok::<_, Error>((load, servers))
        };
        let (mut ours, _servers) = start("last_n").await?;
        let mut auto = if variants.contains(&Variant::Auto) { Some(start("auto").await?) } else { None };
        let window = ours.clients[0].0.messages_in_window().await?;
        if window as u64 >= 2 * turns {
            return Err("the conversations do not fill their windows".into());
        }
        let mut redis = None;
        if variants.contains(&Variant::Redis) {
            let server = Servers::redis(dir.path())?;
            let open = async |number| clients::Redis::open(server.addresses[0], Id(number), window).await;
            redis = Some((
                Load { pids: server.at().pids, ..Load::fill(history, clients, turns, open).await? },
                server,
            ));
        }
        let mut postgres = None;
        if variants.contains(&Variant::Postgres) {
            let server = start_postgres()?;
            let open = async |number| clients::Postgres::open(&server.url(), Id(number), window).await;
            let load = Load::fill(history, clients, turns, open).await?;
            server.sql("VACUUM ANALYZE messages");
            let pids = server
                .sql("SELECT pid FROM pg_stat_activity")
                .lines()
                .map(str::parse)
                .collect::<Result<_, _>>()?;
            postgres = Some((Load { pids, ..load }, server));
        }
        eprintln!("\nwindows of {window} messages; Fastpaca is process {:?}", ours.pids);

        let length = Duration::from_secs_f64(common.size(common.seconds / 10.0, 0.1));
        let mut runs = vec![Vec::new(); variants.len()];
        for _ in 0..common.rounds() {
            for (&variant, runs) in variants.iter().zip(&mut runs) {
                runs.push(match (variant, &mut redis, &mut postgres, &mut auto) {
                    (Variant::Redis, Some((load, _)), ..) => load.measure(variant, length).await?,
                    (Variant::Postgres, _, Some((load, _)), _) => load.measure(variant, length).await?,
                    (Variant::Auto, .., Some((load, ..))) => load.measure(variant, length).await?,
                    _ => ours.measure(variant, length).await?,
                });
            }
        }
        Ok(variants
            .iter()
            .copied()
            .zip(runs.into_iter().map(|runs| median_by(runs, Measured::cpu_us)))
            .collect())
    }

    fn report(self, report: &mut Report, measured: &[(Variant, Measured)]) {
        let name = format!("{}, {} tokens", self.history.name(), grouped(self.tokens as f64));
        report.title(&format!("Turns: {name}, clients: {}, nodes: {}", self.clients, self.nodes));
        for (variant, one) in measured {
            let kilobytes = grouped(one.outcome.response_bytes as f64 / 1e3);
            report.row(&format!("{}, {kilobytes} kB", variant.label()), one, 1, &measured[0].1);
        }
        let cpu = |of| measured.iter().find(|(variant, _)| *variant == of).map(|(_, one)| one.cpu_us());
        if let Some((auto, last_n)) = cpu(Variant::Auto).zip(cpu(Variant::Translated)) {
            report.at_most(&format!("CPU of auto × last_n: {name}"), auto / last_n, 1.1);
        }
        let [(Variant::Redis, redis), others @ ..] = measured else { return };
        let goal =
            GOALS.iter().find(|(tokens, _)| *tokens == self.tokens && self.clients == 1 && self.nodes == 1);
        for (variant, one) in others {
            let what = format!("CPU × Redis: {name}, {}", variant.label());
            let ratio = one.cpu_us() / redis.cpu_us();
            match goal.filter(|_| variant.has_goal()) {
                Some((_, most)) => report.at_most(&what, ratio, *most),
                None => report.value(&what, format!("{ratio:.2}")),
            }
        }
    }
}
