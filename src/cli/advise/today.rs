//! `fastpaca advise plan --node`: reads the load of a running system, so that the plan is for it.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use super::nodes::{Nodes, sample};
use super::{Failed, history};
use crate::advise::document::{Document, Section};
use crate::advise::today::{ConversationSizes, Input, Today, message_tokens, options_in};
use crate::advise::workload::{Given, Workload};
use crate::cli::arguments::measuring_seconds;
use crate::cli::remark;
use crate::client::Client;
use crate::client::responses::Page;
use crate::config::LoadedConfig;

/// Number of conversations whose size is read.
const SAMPLE: usize = 500;

/// The running system that a plan is for.
#[derive(Debug, Args)]
#[command(next_help_heading = "A system that runs")]
pub(super) struct TodayArgs {
    /// Plan for the load of this running node. Repeat it for every node of its cluster. Other options take
    /// precedence.
    #[arg(long = "node", visible_alias = "url", value_name = "URL")]
    node_urls: Vec<String>,
    /// A Prometheus that scrapes the nodes. It provides peaks and growth.
    #[arg(long, value_name = "URL", requires = "node_urls")]
    prometheus: Option<String>,
    /// Trust what the certificates in this PEM file signed, for https [default: FASTPACA_TLS_CA].
    #[arg(long, value_name = "FILE", requires = "node_urls")]
    ca: Option<PathBuf>,
    /// Seconds between the two readings of each node, which give the current rate.
    #[arg(long, default_value_t = 10, value_name = "SECONDS", value_parser = measuring_seconds::<1>)]
    interval: u64,
}

impl TodayArgs {
    /// Adds what the nodes report, if any are named, to the options that were given.
    pub(super) fn add_to(
        &self,
        mut given: Given,
        settings: &dyn Fn() -> Result<LoadedConfig, Failed>,
    ) -> Result<(Given, Vec<Input>), Failed> {
        if self.node_urls.is_empty() {
            return Ok((given, Vec::new()));
        }
        // Report wrong options before the nodes are read, which takes a while.
        let base = given.workload()?;
        let mut names: Vec<String> = given.options.iter().map(|(name, _)| (*name).to_owned()).collect();
        names.extend(given.file.iter().flat_map(|(_, text)| options_in(text)));
        let today = self.observe(&settings()?, &base)?;
        let inputs = today.inputs(&base, &names)?;
        today.doubt().inspect(|doubt| remark(doubt));
        let read = inputs.iter().map(|input| (input.option, input.value.clone()));
        given.options = read.chain(given.options).collect();
        Ok((given, inputs))
    }

    fn observe(&self, settings: &LoadedConfig, base: &Workload) -> Result<Today, Failed> {
        let ca = self.ca.as_deref();
        let config = settings.config();
        let nodes = Nodes::new(&self.node_urls, ca, config)?;
        let prometheus = Nodes::prometheus(self.prometheus.as_deref(), ca, config)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        runtime.block_on(async {
            let responses = sample(&nodes, Duration::from_secs(self.interval)).await;
            let members = responses.members();
            if members > self.node_urls.len() as u64 {
                remark(&format!(
                    "{} of the cluster's {members} nodes are named: what clients send to the others is missing",
                    self.node_urls.len()
                ));
            }
            let sampled = responses.nodes.into_iter().map(|(_, samples)| samples).collect::<Result<Vec<_>, _>>()?;
            let history = match &prometheus {
                Some(prometheus) => Some(history::messages(prometheus).await?),
                None => None,
            };
            let sizes = conversation_sizes(&nodes.clients()[0], message_tokens(&sampled, base)).await?;
            Ok::<_, Failed>(Today { sampled, members, sizes, history })
        })
    }
}

/// The mean size of the first conversations in the listing. `None` if there are none.
async fn conversation_sizes(node: &Client, message_tokens: f64) -> Result<Option<ConversationSizes>, Failed> {
    let page: Page = node.read(&format!("/v1/conversations?limit={SAMPLE}")).await?;
    let sizes: Vec<(f64, f64)> = page
        .conversations
        .iter()
        .filter(|described| described.conversation.last_seq > 0)
        .map(|described| {
            let messages = described.conversation.last_seq as f64;
            let settings: Value = serde_json::from_str(described.text.get()).unwrap_or_default();
            let limit = settings["policy"]["config"]["limit"].as_f64().unwrap_or(f64::MAX);
            // By default the budget ends a window long before the limit of messages does.
            let fitting = (described.conversation.token_budget as f64 / message_tokens).max(1.0);
            (messages, messages.min(limit).min(fitting))
        })
        .collect();
    let mean = |of: fn(&(f64, f64)) -> f64| sizes.iter().map(of).sum::<f64>() / sizes.len() as f64;
    Ok((!sizes.is_empty()).then(|| ConversationSizes {
        conversations: sizes.len() as u64,
        messages: mean(|(messages, _)| *messages),
        window_messages: mean(|(_, window)| *window),
    }))
}

/// The plan as JSON, with what was read from the nodes.
pub(super) fn with_inputs(mut plan: Value, inputs: &[Input]) -> Value {
    if !inputs.is_empty() {
        plan["read"] = json!(inputs);
    }
    plan
}

/// The plan's report. What was read from the nodes comes after its first section.
pub(super) fn shown(mut plan: Document, inputs: &[Input]) -> Document {
    if !inputs.is_empty() {
        let row = |input: &Input| [format!("--{}", input.option), input.value.clone(), input.from.clone()];
        let section = Section::new("Read from the running system")
            .table(["option", "value", "from"], inputs.iter().map(row).collect())
            .paragraph("All other options are as given, or the preset's.");
        plan.sections.insert(plan.sections.len().min(1), section);
    }
    plan
}
