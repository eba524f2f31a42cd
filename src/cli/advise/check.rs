//! `fastpaca advise check`: samples each node's metrics twice, reads the cluster's status and optionally
//! Prometheus, and compares the values with the thresholds.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use super::nodes::{Nodes, sample};
use super::{Failed, Format, Outcome, history, written};
use crate::advise::check::{Lasting, Observed, Seen, Unseen, judge, report};
use crate::advise::thresholds::{Level, Scope, Signal, of};
use crate::cli::arguments::measuring_seconds;
use crate::client::Client;
use crate::config::Config;

const COULD_NOT_TELL: u8 = 3;

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// Check this node. Repeat it for every node [default: FASTPACA_URL, or the one of FASTPACA_LISTEN on
    /// this machine].
    #[arg(long = "node", visible_alias = "url", value_name = "URL")]
    nodes: Vec<String>,
    /// A Prometheus that scrapes the nodes. It shows whether a problem persists.
    #[arg(long, value_name = "URL")]
    prometheus: Option<String>,
    /// Trust what the certificates in this PEM file signed, for https [default: FASTPACA_TLS_CA].
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Seconds between the two readings of each node.
    #[arg(long, default_value_t = 10, value_name = "SECONDS", value_parser = measuring_seconds::<1>)]
    interval: u64,
    /// Print the result as text, JSON or Markdown.
    #[arg(long, value_enum, default_value_t = Format::Text)]
    format: Format,
}

pub(super) fn run(args: &CheckArgs, config: &Config) -> Result<Outcome, Failed> {
    let nodes = Nodes::new(&args.nodes, args.ca.as_deref(), config)?;
    let prometheus = Nodes::prometheus(args.prometheus.as_deref(), args.ca.as_deref(), config)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failed { why: error.to_string(), code: COULD_NOT_TELL })?;
    let observed = runtime.block_on(observe(&nodes, prometheus.as_ref(), Duration::from_secs(args.interval)));
    let verdict = judge(&observed);
    let code = match verdict.level {
        Some(Level::Fine) => 0,
        Some(Level::Soon) => 1,
        Some(Level::Now) => 2,
        None => COULD_NOT_TELL,
    };
    let text = match args.format {
        Format::Json => format!("{:#}\n", serde_json::json!({"schema_version": 1, "verdict": verdict})),
        format => written(&report(&verdict), format),
    };
    Ok(Outcome { text, code: ExitCode::from(code) })
}

async fn observe(nodes: &Nodes, prometheus: Option<&Client>, interval: Duration) -> Observed {
    let mut observed = sample(nodes, interval).await.observed();
    if let Some(prometheus) = prometheus {
        add_history(&mut observed.values, prometheus).await;
    }
    observed
}

/// Replaces momentary values with values that Prometheus has observed over a longer time.
async fn add_history(seen: &mut Vec<Seen>, prometheus: &Client) {
    match history::values(prometheus).await {
        Ok(values) => {
            for longer in values {
                // For cluster-wide signals, keep the value from the cluster's status, which is newer and
                // complete.
                let is_cluster = of(longer.signal).scope == Scope::Cluster
                    || matches!(longer.signal, Signal::LinksMissing | Signal::NodeDemoted);
                let same =
                    |other: &Seen| other.signal == longer.signal && (other.of == longer.of || is_cluster);
                let Some(at) = seen.iter().position(same) else {
                    seen.push(longer);
                    continue;
                };
                let is_news = longer.lasting == Lasting::Sustained || seen[at].value.is_err();
                if is_news && longer.value.is_ok() && !is_cluster {
                    seen[at] = longer;
                }
            }
        }
        Err(error) => {
            seen.push(Seen::new(Signal::Cpu, "Prometheus", Err(Unseen::Missing(error.to_string()))));
        }
    }
}
