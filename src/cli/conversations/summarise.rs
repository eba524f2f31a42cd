//! `fastpaca compact --with`: follows the server's plan, with a command that writes the summaries.

use std::io::Write;
use std::process::{Command, Stdio};

use bytes::Bytes;
use clap::Args;
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cli::arguments::number;
use crate::cli::{Failed, remark, show};
use crate::client::responses::parse;
use crate::client::{Client, ClientError, path_of};

/// How often in a row a summary may be stale. Each one has cost a call of the model.
const STALE_MAX: u32 = 5;

#[derive(Debug, Args)]
#[group(id = "planned", multiple = true, conflicts_with_all = ["text", "from", "to", "role", "file", "nothing", "if_version", "force"])]
pub(super) struct PlanArgs {
    /// Write every summary that is due with this shell command. It reads the summary input from standard
    /// input, and prints a summary of at most $MAX_TOKENS tokens.
    #[arg(long, value_name = "COMMAND", group = "follows")]
    with: Option<String>,
    /// Print the input of the summary that is due, and change nothing.
    #[arg(long, group = "follows")]
    plan: bool,
    /// Most tokens of the newest messages that stay as they are [default: a third of the budget].
    #[arg(long, value_name = "TOKENS", value_parser = number, requires = "follows")]
    keep_tokens: Option<u64>,
    /// Most tokens of one summary input [default: the budget].
    #[arg(long, value_name = "TOKENS", value_parser = number, requires = "follows")]
    input_tokens: Option<u64>,
}

#[derive(Deserialize)]
struct Plan {
    from_seq: u64,
    to_seq: u64,
    read_version: u64,
    max_tokens: u64,
    transcript: String,
}

impl PlanArgs {
    pub(super) fn is_given(&self) -> bool {
        self.with.is_some() || self.plan
    }

    pub(super) async fn run(&self, client: &Client, id: &str, json: bool) -> Result<String, Failed> {
        let sizes = [("keep_tokens", self.keep_tokens), ("input_tokens", self.input_tokens)];
        let sizes: Vec<_> =
            sizes.iter().filter_map(|(name, size)| Some(format!("{name}={}", (*size)?))).collect();
        let path = format!("{}/compaction?{}", path_of(id), sizes.join("&"));
        let mut report = String::new();
        let mut stale = 0;
        loop {
            let planned = client.patiently(Method::GET, &path, Bytes::new()).await;
            let planned = planned.map_err(|error| error.about(id))?;
            if planned.is_empty() {
                if report.is_empty() {
                    remark("no summary is due");
                }
                return Ok(report);
            }
            let Some(command) = &self.with else {
                return Ok(show::response(&planned, &path, json, |plan: Plan| {
                    show::clean(&plan.transcript) + "\n"
                })?);
            };
            let plan: Plan = parse(&planned, &path)?;
            match store(client, id, &plan, &summary_by(command, &plan)?).await {
                Ok(response) => {
                    let range = format!("summarised #{} to #{}", plan.from_seq, plan.to_seq);
                    let line = |response: Value| {
                        format!("{range}: version {}\n", show::number(&response["version"]))
                    };
                    report += &show::response(&response, &path, json, line)?;
                    stale = 0;
                }
                Err(ClientError::Rejected { code, .. }) if code == "stale_summary" && stale < STALE_MAX => {
                    stale += 1
                }
                Err(error) => return Err(error.about(id).into()),
            }
        }
    }
}

/// Stores a summary. A retry is safe: if the first attempt was applied, the retry is rejected as stale.
async fn store(client: &Client, id: &str, plan: &Plan, summary: &str) -> Result<Bytes, ClientError> {
    let Plan { from_seq, to_seq, read_version, .. } = plan;
    let body =
        json!({"from_seq": from_seq, "to_seq": to_seq, "read_version": read_version, "summary": summary});
    client.patiently(Method::POST, &format!("{}/compact", path_of(id)), body.to_string().into()).await
}

/// Runs the user's command, and returns what it prints.
fn summary_by(command: &str, plan: &Plan) -> Result<String, String> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).env("MAX_TOKENS", plan.max_tokens.to_string());
    let child = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| format!("sh cannot be run: {error}"))?;
    let input = child.stdin.take();
    let output = std::thread::scope(|scope| {
        // The command may print before it has read everything, or end without reading.
        scope.spawn(move || input.map(|mut input| writeln!(input, "{}", plan.transcript)));
        child.wait_with_output()
    });
    let output = output.map_err(|error| format!("the output of the command cannot be read: {error}"))?;
    let unchanged = format!("#{} to #{} were not compacted", plan.from_seq, plan.to_seq);
    if !output.status.success() {
        return Err(format!("the command failed ({}): {unchanged}", output.status));
    }
    // A command such as `head -c` may cut a character in half.
    match String::from_utf8_lossy(&output.stdout).trim_start_matches('\u{feff}').trim() {
        "" => Err(format!("the command printed no summary: {unchanged}")),
        summary => Ok(summary.to_owned()),
    }
}
