//! `fastpaca advise load`: sends the load of a plan to nodes before they go live, and compares the result
//! with the plan.

mod conversations;
mod drive;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use self::conversations::TestConversations;
use self::drive::Drive;
use super::nodes::{Nodes, Responses, sample};
use super::sizing::WorkloadOptions;
use super::{Failed, Format, Outcome, read, written};
use crate::advise::check::judge;
use crate::advise::trial::{Reached, Traffic, Trial, report};
use crate::advise::units::rate;
use crate::advise::workload::{BadInput, Given, Workload, decimal};
use crate::cli::arguments::measuring_seconds;
use crate::cli::remark;
use crate::config::Config;
use crate::server;

/// Time before requests count, so that connections are open and caches are filled.
const WARMUP: Duration = Duration::from_secs(5);
/// Largest multiple of a plan's load that may be sent.
const SHARE_MAX: f64 = 10.0;

#[derive(Debug, Args)]
pub(super) struct LoadArgs {
    /// Send the load to this node. Repeat it for every node [default: FASTPACA_URL, or the one of
    /// FASTPACA_LISTEN on this machine].
    #[arg(long = "node", visible_alias = "url", value_name = "URL")]
    node_urls: Vec<String>,
    /// Read the workload from this TOML file, as `advise plan` does.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Begin with this workload, as `advise plan` does.
    #[arg(long, value_name = "NAME")]
    preset: Option<String>,
    #[command(flatten)]
    workload: WorkloadOptions,
    /// Send this share of the plan's peak: 0.5, or 50%.
    #[arg(long, default_value = "1", value_name = "SHARE", allow_hyphen_values = true)]
    share: String,
    /// How long to measure.
    #[arg(long, default_value_t = 60, value_name = "SECONDS", value_parser = measuring_seconds::<1>)]
    seconds: u64,
    /// Run the test although the nodes hold other conversations. Their users will have to wait.
    #[arg(long)]
    among_others: bool,
    /// Trust what the certificates in this PEM file signed, for https [default: FASTPACA_TLS_CA].
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Print the result as text, JSON or Markdown.
    #[arg(long, value_enum, default_value_t = Format::Text)]
    format: Format,
}

pub(super) fn run(args: &LoadArgs, config: &Config) -> Result<Outcome, Failed> {
    let file = args.from.as_deref().map(read).transpose()?;
    let given = Given { preset: args.preset.clone(), file, options: args.workload.0.clone() };
    let share = share(&args.share)?;
    let planned = given.workload()?;
    let workload = Workload { peak_share: planned.peak_share * share, ..planned };
    let nodes = Nodes::new(&args.node_urls, args.ca.as_deref(), config)?;
    // Each stream needs its own connection, and so a file descriptor.
    server::raise_file_limit();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let measure = Duration::from_secs(args.seconds);
    let (reached, responses) = runtime.block_on(load(&nodes, &workload, measure, args.among_others))?;
    let sampled: Vec<_> = responses.nodes.iter().filter_map(|(_, samples)| samples.as_ref().ok()).collect();
    let trial =
        Trial::of(&workload, share, responses.members(), reached, &sampled, judge(&responses.observed()));
    let text = match args.format {
        Format::Json => {
            format!("{:#}\n", serde_json::json!({"schema_version": 1, "workload": workload, "trial": trial}))
        }
        format => written(&report(&trial), format),
    };
    Ok(Outcome { text, code: if trial.holds { ExitCode::SUCCESS } else { ExitCode::FAILURE } })
}

/// Parses a share as people write it: `0.5`, `50%`.
fn share(text: &str) -> Result<f64, BadInput> {
    let share = decimal(text).filter(|share| *share > 0.0 && *share <= SHARE_MAX);
    share.ok_or_else(|| {
        BadInput::value(
            "share",
            text,
            format!("a number above 0 and up to {SHARE_MAX}, or a percentage: 0.5, 50%"),
        )
    })
}

/// Runs the test. Also erases its conversations if it fails or is interrupted.
async fn load(
    nodes: &Nodes,
    workload: &Workload,
    measure: Duration,
    among_others: bool,
) -> Result<(Reached, Responses), Failed> {
    let traffic = Traffic::of(workload);
    let conversations = TestConversations::new(nodes, workload, traffic);
    conversations.check(measure, among_others).await?;
    let working = async {
        conversations.prepare().await?;
        let appends = rate(traffic.appends_per_second);
        let seconds = (WARMUP + measure).as_secs();
        remark(&format!("sending the load for {seconds} s, with {appends} appends"));
        let drive = Drive::begin(nodes, conversations.ids(), traffic).await;
        let sampling = async {
            tokio::time::sleep(WARMUP).await;
            sample(nodes, measure).await
        };
        Ok::<_, Failed>(tokio::join!(drive.run(WARMUP, measure), sampling))
    };
    let worked = tokio::select! {
        worked = working => worked,
        _ = tokio::signal::ctrl_c() => Err("stopped before its end".to_owned().into()),
    };
    conversations.erase().await;
    worked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_read_as_people_write_them() {
        for (text, value) in [("0.5", 0.5), ("50%", 0.5), (" 25 %", 0.25), ("1", 1.0), ("2", 2.0)] {
            assert_eq!(share(text), Ok(value), "{text}");
        }
        for text in ["", "0", "-1", "half", "11", "NaN", "1001%", "%"] {
            assert!(share(text).unwrap_err().to_string().starts_with("--share "), "{text}");
        }
    }
}
