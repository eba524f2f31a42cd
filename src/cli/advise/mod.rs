//! `fastpaca advise`: collects the inputs of the sizing and health rules (options, files, nodes, Prometheus,
//! this machine), and prints or writes their results.

mod calibrate;
mod check;
mod history;
mod load;
mod nodes;
mod sizing;
mod today;

use std::path::Path;
use std::process::ExitCode;

use clap::{Args, Subcommand, ValueEnum};

use self::calibrate::CalibrateArgs;
use self::check::CheckArgs;
use self::load::LoadArgs;
use self::sizing::{ExplainArgs, PlanArgs};
use super::{EXIT_USAGE, Failed};
use crate::advise::workload::BadInput;
use crate::advise::{alerts, document::Document};
use crate::config::LoadedConfig;

#[derive(Debug, Args)]
pub(super) struct AdviseArgs {
    #[command(subcommand)]
    command: AdviseCommand,
}

#[derive(Debug, Subcommand)]
enum AdviseCommand {
    /// Say what a workload needs: machines, nodes, settings, limits, costs.
    Plan(Box<PlanArgs>),
    /// Look at running nodes and say whether to scale, and how. Uses the first of FASTPACA_API_KEY.
    ///
    /// Exit codes: 0 fine, 1 act soon, 2 act now (or a wrong option), 3 could not tell.
    Check(CheckArgs),
    /// Send a plan's load to nodes before they go live, and say whether they can take it.
    ///
    /// It writes to conversations of its own, load-test-*, and erases them afterwards. Exit codes: 0 they
    /// can, 1 they cannot, 2 a wrong option.
    Load(Box<LoadArgs>),
    /// Print the thresholds as alert rules for Prometheus.
    Alerts {
        /// Name of the job in Prometheus that scrapes the nodes.
        #[arg(long, default_value = "fastpaca")]
        job: String,
        /// URL of docs/operations.md, for the links in the alerts.
        #[arg(long, default_value = "docs/operations.md", value_name = "URL")]
        runbooks: String,
    },
    /// Measure this machine for a minute, so that plans can use the results.
    Calibrate(CalibrateArgs),
    /// Explain a value in a plan: its rule's formula, inputs and reason.
    Explain(Box<ExplainArgs>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    Text,
    Json,
    Markdown,
}

/// What a command prints, and its exit code.
struct Outcome {
    text: String,
    code: ExitCode,
}

impl From<BadInput> for Failed {
    fn from(error: BadInput) -> Failed {
        Failed { why: error.to_string(), code: EXIT_USAGE }
    }
}

impl Outcome {
    fn done(text: String) -> Outcome {
        Outcome { text, code: ExitCode::SUCCESS }
    }
}

/// Runs the command and prints its result.
pub(super) fn run(
    args: &AdviseArgs,
    settings: &dyn Fn() -> Result<LoadedConfig, crate::config::ConfigError>,
) -> ExitCode {
    let load_settings = || settings().map_err(|error| Failed { why: error.to_string(), code: EXIT_USAGE });
    let outcome = match &args.command {
        AdviseCommand::Plan(args) => sizing::run(args, &load_settings),
        AdviseCommand::Check(args) => {
            load_settings().and_then(|settings| check::run(args, settings.config()))
        }
        AdviseCommand::Load(args) => load_settings().and_then(|settings| load::run(args, settings.config())),
        AdviseCommand::Alerts { job, runbooks } => Ok(Outcome::done(alerts::rules(job, runbooks))),
        AdviseCommand::Calibrate(args) => {
            load_settings().and_then(|settings| calibrate::run(args, settings.config()))
        }
        AdviseCommand::Explain(args) => sizing::explain(args),
    };
    match outcome {
        Ok(outcome) => {
            let printed = super::print_output(&outcome.text);
            if printed == ExitCode::SUCCESS { outcome.code } else { printed }
        }
        Err(Failed { why, code }) => {
            super::complain(&why);
            ExitCode::from(code)
        }
    }
}

/// Formats a document as Markdown or as text. Text has colours if it goes to a terminal that shows them.
fn written(document: &Document, format: Format) -> String {
    match format {
        Format::Markdown => document.markdown(),
        Format::Text | Format::Json => {
            let choice = anstream::AutoStream::choice(&std::io::stdout());
            document.text(choice != anstream::ColorChoice::Never)
        }
    }
}

fn read(path: &Path) -> Result<(String, String), Failed> {
    let name = path.display().to_string();
    match super::input::read_text(Some(path)) {
        Ok(text) if text.trim().is_empty() => {
            super::remark(&format!("warning: {name} is empty"));
            Ok((name, text))
        }
        Ok(text) => Ok((name, crate::text::with_line_feeds(&text))),
        Err(why) => Err(Failed { why, code: EXIT_USAGE }),
    }
}
