//! `fastpaca advise plan` and `explain`: build a plan from options and input files, and output a report, the
//! explanation of a value, or deployment files.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::net::Ipv6Addr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

use super::today::{self, TodayArgs};
use super::{EXIT_USAGE, Failed, Format, Outcome, read, written};
use crate::advise::catalogue::Catalogue;
use crate::advise::factors::{Calibration, Factors};
use crate::advise::files::{PORT, Site, files};
use crate::advise::settings::Known;
use crate::advise::workload::{BadInput, Given, OPTIONS, PRESETS};
use crate::advise::{Plan, RULES, SCHEMA_VERSION, compare, report, rule};
use crate::config::LoadedConfig;

/// The options that a plan is made from.
#[derive(Debug, Args)]
struct Asked {
    /// Begin with this workload: development, small-team, medium, large or 1k-users [default: small-team].
    #[arg(long, value_name = "NAME")]
    preset: Option<String>,
    /// Read the workload from a TOML file: `users = 1000`, or `preset = "medium"`.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    #[command(flatten)]
    workload: WorkloadOptions,
    /// Use the prices in this file instead of the built-in ones.
    #[arg(long, value_name = "FILE")]
    catalog: Option<PathBuf>,
    /// Use what `fastpaca advise calibrate` has measured, instead of the built-in values.
    #[arg(long, value_name = "FILE")]
    calibration: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(super) struct PlanArgs {
    #[command(flatten)]
    asked: Asked,
    /// Show all presets side by side. Other options apply to each of them.
    #[arg(long, conflicts_with_all = ["preset", "write", "node_urls"])]
    all: bool,
    /// Print the result as text, JSON or Markdown.
    #[arg(long, value_enum, default_value_t = Format::Text)]
    format: Format,
    /// Write files with which to run the planned nodes into this directory.
    #[arg(long, value_name = "DIR")]
    write: Option<PathBuf>,
    /// The container image in the files.
    #[arg(long, default_value = "fastpaca:latest")]
    image: String,
    /// The binary in the systemd unit.
    #[arg(long, default_value = "/usr/local/bin/fastpaca")]
    binary: String,
    /// Host names of the nodes in the files, comma-separated [default: fastpaca-1,fastpaca-2,...].
    #[arg(long, value_delimiter = ',', value_name = "HOST")]
    hosts: Vec<String>,
    /// Add continuous backups to the files, with this destination: s3://BUCKET/PREFIX or gs://BUCKET/PREFIX
    /// [default: no backups].
    #[arg(long, value_name = "DESTINATION", requires = "write")]
    backups: Option<String>,
    #[command(flatten)]
    today: TodayArgs,
}

#[derive(Debug, Args)]
pub(super) struct ExplainArgs {
    /// A rule, or an area such as `memory` [default: all].
    rule: Option<String>,
    #[command(flatten)]
    asked: Asked,
    /// Print the result as text, JSON or Markdown.
    #[arg(long, value_enum, default_value_t = Format::Text)]
    format: Format,
}

/// The options of a workload, as text. Their own parser reports what is wrong with them, in one line.
#[derive(Debug, Clone, Default)]
pub(super) struct WorkloadOptions(pub(super) Vec<(&'static str, String)>);

impl Args for WorkloadOptions {
    fn augment_args(command: Command) -> Command {
        OPTIONS.iter().fold(command, |command, (name, help)| {
            let option = Arg::new(*name).long(*name).help(*help).help_heading("Workload");
            let value = match *name {
                "nodes" | "provider" => "WHICH",
                "expires-in" => "DURATION",
                _ => "N",
            };
            command.arg(match *name {
                "postgres" | "zones" => {
                    option.value_name("BOOL").num_args(0..=1).default_missing_value("true")
                }
                _ => option.value_name(value).allow_hyphen_values(true),
            })
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        WorkloadOptions::augment_args(command)
    }
}

impl FromArgMatches for WorkloadOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<WorkloadOptions, clap::Error> {
        let given =
            |(name, _): &(&'static str, &str)| Some((*name, matches.get_one::<String>(name)?.clone()));
        Ok(WorkloadOptions(OPTIONS.iter().filter_map(given).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = WorkloadOptions::from_arg_matches(matches)?;
        Ok(())
    }
}

pub(super) fn run(
    args: &PlanArgs,
    settings: &dyn Fn() -> Result<LoadedConfig, Failed>,
) -> Result<Outcome, Failed> {
    if args.all {
        return side_by_side(args);
    }
    let given = args.asked.given(args.asked.preset.as_deref())?;
    let (given, inputs) = args.today.add_to(given, settings)?;
    let plan = args.asked.plan_of(&given)?;
    if let Some(dir) = &args.write {
        return write(&plan, dir, &site(args, plan.nodes)?);
    }
    Ok(Outcome::done(match args.format {
        Format::Json => {
            let plan = serde_json::to_value(&plan).map_err(|error| error.to_string())?;
            json(&today::with_inputs(plan, &inputs))?
        }
        format => written(&today::shown(report::report(&plan), &inputs), format),
    }))
}

/// Plans every preset, with the other options.
fn side_by_side(args: &PlanArgs) -> Result<Outcome, Failed> {
    let of = |preset: &&str| {
        let named = |Failed { why, code }| Failed { why: format!("{preset}: {why}"), code };
        args.asked.plan(Some(preset)).map_err(named)
    };
    let plans = PRESETS.iter().map(of).collect::<Result<Vec<Plan>, Failed>>()?;
    Ok(Outcome::done(match args.format {
        Format::Json => json(&serde_json::json!({"schema_version": SCHEMA_VERSION, "plans": plans}))?,
        format => written(&compare::compare(&plans), format),
    }))
}

pub(super) fn explain(args: &ExplainArgs) -> Result<Outcome, Failed> {
    let plan = args.asked.plan(args.asked.preset.as_deref())?;
    let id = args.rule.as_deref();
    let document = rule::explain(RULES, id, &plan).ok_or_else(|| {
        let why = format!("{}: no such rule; `fastpaca advise explain` lists all", id.unwrap_or_default());
        Failed { why, code: EXIT_USAGE }
    })?;
    Ok(Outcome::done(match args.format {
        Format::Json => json(&rule::json(RULES, id, &plan))?,
        format => written(&document, format),
    }))
}

fn json(value: &impl serde::Serialize) -> Result<String, Failed> {
    let text = serde_json::to_string_pretty(value).map_err(|error| error.to_string())?;
    Ok(format!("{text}\n"))
}

impl Asked {
    /// Makes the plan, beginning with this preset.
    fn plan(&self, preset: Option<&str>) -> Result<Plan, Failed> {
        self.plan_of(&self.given(preset)?)
    }

    fn given(&self, preset: Option<&str>) -> Result<Given, Failed> {
        let file = self.from.as_deref().map(read).transpose()?;
        Ok(Given { preset: preset.map(str::to_owned), file, options: self.workload.0.clone() })
    }

    fn plan_of(&self, given: &Given) -> Result<Plan, Failed> {
        let catalogue = match &self.catalog {
            Some(path) => read(path).and_then(|(name, text)| Ok(Catalogue::parse(&name, &text)?))?,
            None => Catalogue::built_in(),
        };
        let factors = factors(self.calibration.as_deref())?;
        Ok(Plan::of(given.workload()?, factors, catalogue, &Known::this_build())?)
    }
}

/// The built-in factors, or those of a calibration.
fn factors(calibration: Option<&Path>) -> Result<Factors, Failed> {
    let Some(path) = calibration else { return Ok(Factors::built_in()) };
    let (name, text) = read(path)?;
    Ok(Factors::built_in().calibrated(&Calibration::parse(&name, &text)?))
}

fn site(args: &PlanArgs, nodes: u64) -> Result<Site, Failed> {
    let hosts = match args.hosts.as_slice() {
        [] => (1..=nodes).map(|number| format!("fastpaca-{number}")).collect(),
        hosts if hosts.len() as u64 == nodes => {
            hosts.iter().map(|host| bare_host(host)).collect::<Result<_, _>>()?
        }
        hosts => {
            let expected = format!("{nodes}, one for each node of the plan");
            return Err(BadInput::value("hosts", &hosts.join(","), expected).into());
        }
    };
    let plain = |text: &str| {
        !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic() && !"\"'\\$#{};".contains(c))
    };
    if !args.image.starts_with(char::is_alphanumeric) || !args.image.ends_with(char::is_alphanumeric) {
        return Err(BadInput::value("image", &args.image, "NAME, NAME:TAG or NAME@DIGEST").into());
    }
    for (option, value) in [("image", &args.image), ("binary", &args.binary)] {
        if !plain(value) {
            return Err(BadInput::value(
                option,
                value,
                "a name without spaces, quotes or special characters of the files' formats",
            )
            .into());
        }
    }
    if !args.binary.starts_with('/') {
        return Err(BadInput::value("binary", &args.binary, "an absolute path").into());
    }
    let is_bucket = |url: &str| matches!(url.split_once("://"), Some(("s3" | "gs", path)) if plain(path) && !path.starts_with('/'));
    if let Some(destination) = args.backups.as_deref().filter(|url| !is_bucket(url)) {
        let expected = "s3://BUCKET/PREFIX or gs://BUCKET/PREFIX, without spaces or quotes; for a directory, see \
                        docs/deployment.md";
        return Err(BadInput::value("backups", destination, expected).into());
    }
    let backups = args.backups.clone();
    let image = args.image.clone();
    let binary = args.binary.clone();
    Ok(Site { image, binary, hosts, backups, api_key: secret()?, cluster_secret: secret()? })
}

/// The host without a port, since the files add it. Hosts are often given with the port, or as a URL.
fn bare_host(given: &str) -> Result<String, Failed> {
    let address = given.trim().trim_start_matches("http://").trim_end_matches('/');
    let host =
        address.strip_suffix(&format!(":{PORT}")).filter(|host| !host.contains(':') || host.ends_with(']'));
    let host = host.unwrap_or(address);
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let is_name = !host.is_empty()
        && host.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'));
    if is_name || inner.parse::<Ipv6Addr>().is_ok() {
        return Ok(inner.to_owned());
    }
    Err(BadInput::value("hosts", given, format!("a host name or address; the port is always {PORT}")).into())
}

/// 32 random bytes in hexadecimal.
fn secret() -> Result<String, Failed> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| format!("no randomness for secrets: {error}"))?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Writes the plan's deployment files. Nothing is overwritten, because an existing file may hold secrets in
/// use.
fn write(plan: &Plan, dir: &Path, site: &Site) -> Result<Outcome, Failed> {
    let failed = |path: &Path, error: &io::Error| {
        let why = match error.kind() {
            io::ErrorKind::AlreadyExists => "it is there already; nothing is overwritten".to_owned(),
            _ => error.to_string(),
        };
        Failed::from(format!("--write {}: {why}", path.display()))
    };
    fs::create_dir_all(dir).map_err(|error| failed(dir, &error))?;
    let files = files(plan, site);
    for file in &files {
        let path = dir.join(file.name);
        if path.exists() {
            return Err(failed(&path, &io::ErrorKind::AlreadyExists.into()));
        }
    }
    let mut output = String::new();
    for file in files {
        let path = dir.join(file.name);
        let mode = if file.is_secret { 0o600 } else { 0o644 };
        let opened = OpenOptions::new().write(true).create_new(true).mode(mode).open(&path);
        opened
            .and_then(|mut open| open.write_all(file.text.as_bytes()))
            .map_err(|error| failed(&path, &error))?;
        output.push_str(&format!("{}\n", path.display()));
    }
    Ok(Outcome::done(output))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_named_without_their_port() {
        let bare = |given: &str| bare_host(given).ok();
        for given in ["a.example", "a.example:4000", "http://a.example:4000/", " a.example"] {
            assert_eq!(bare(given).as_deref(), Some("a.example"), "{given}");
        }
        for given in ["fd00::4000", "[fd00::4000]", "[fd00::4000]:4000"] {
            assert_eq!(bare(given).as_deref(), Some("fd00::4000"), "{given}");
        }
        for bad in ["", "a:5000", "a b", "[a]", "a/b", "[fd00::1]:80"] {
            assert_eq!(bare(bad), None, "{bad}");
        }
    }
}
