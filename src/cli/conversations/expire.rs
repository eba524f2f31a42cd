//! `fastpaca expire`: gives conversations a retention period, or cancels it.
//!
//! The command erases nothing. The server does that when a period ends, and every write renews the period. A
//! run holds one page of a listing at a time, and writes only what differs, so it can be interrupted and
//! repeated.

use std::fmt::Write;

use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;

use crate::cli::arguments::{pair, seconds, warn_if_empty};
use crate::cli::client::NodeArgs;
use crate::cli::{Failed, show};
use crate::client::listing::{self, Listing};
use crate::client::responses::parse;
use crate::client::{Client, ClientError, path_of};
use crate::config::Config;

const DAY_SECONDS: u64 = 86_400;
/// How many conversations are changed concurrently, so that their writes share the syncs of the journal.
const CONCURRENT_WRITES: usize = 16;
const EXAMPLES_MAX: usize = 5;
/// How a node of 0.8.0 rejects the routes of this command. An erased conversation has the same error code.
const NO_ROUTE: &str = "There is nothing at this path";

#[derive(Debug, Args)]
pub(crate) struct ExpireArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The retention period, such as 90d. A conversation is erased this long after its last write.
    #[arg(long, value_name = "DURATION", value_parser = at_least_a_day, required_unless_present = "cancel")]
    after: Option<u64>,
    /// No conversation is erased within this time of getting its period, so a mistake can be cancelled.
    #[arg(long, value_name = "DURATION", value_parser = at_least_a_day, default_value = "7d")]
    grace: u64,
    /// Only IDs with this prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// Only conversations with this value in their metadata. May be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    metadata: Vec<(String, String)>,
    /// Keep conversations with this value in their metadata, and cancel a period that they have. May be
    /// repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    except_metadata: Vec<(String, String)>,
    /// Cancel the retention periods instead. Expiries that an application has set stay.
    #[arg(long, conflicts_with_all = ["after", "grace", "except_metadata"])]
    cancel: bool,
    /// Print what would change, and write nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Accepts a duration of at least a day. It needs a unit, since `90` would mean seconds.
fn at_least_a_day(given: &str) -> Result<u64, String> {
    let has_unit = given.trim().ends_with(char::is_alphabetic);
    match seconds(given)? {
        seconds if has_unit && seconds >= DAY_SECONDS => Ok(seconds),
        _ => Err("it must have a unit and be at least a day, such as 90d".to_owned()),
    }
}

/// A row of the listing.
#[derive(Deserialize)]
struct Row {
    id: String,
    version: u64,
    updated_at: String,
    expires_in_seconds: Option<u64>,
    expires_at: Option<String>,
    retention: Option<Retention>,
}

#[derive(Deserialize)]
struct Retention {
    seconds: u64,
    expires_at: String,
}

impl Row {
    fn has_own_expiry(&self) -> bool {
        self.expires_in_seconds.is_some() || self.expires_at.is_some()
    }

    fn retention_of(&self, period: u64) -> Option<&Retention> {
        self.retention.as_ref().filter(|retention| retention.seconds == period)
    }
}

pub(crate) async fn run(args: &ExpireArgs, config: &Config) -> Result<String, Failed> {
    warn_if_empty(args.prefix.as_deref());
    let run = Run { args, client: args.node.client(config)? };
    let (cancelled, set) = if args.dry_run { ("would cancel", "would set") } else { ("cancelled", "set") };
    let Some(period) = args.after else {
        let count = run.cancel(run.selected()).await?;
        return Ok(format!("{cancelled} the retention period of {}\n", conversations(count)));
    };
    // Cancel the exceptions' periods first, so that they are protected even if the run fails later.
    let mut excepted = 0;
    for (at, exception) in args.except_metadata.iter().enumerate() {
        let listing = run.selected().with_metadata(std::slice::from_ref(exception));
        excepted += run.cancel(listing.without_metadata(&args.except_metadata[..at])).await?;
    }
    let count = run.set(period).await?;
    let mut report = format!("{set} the retention period of {}\n", conversations(count));
    if excepted > 0 {
        let _ =
            writeln!(report, "{cancelled} the period of {} by --except-metadata", conversations(excepted));
    }
    Ok(report + &run.forecast(period).await?)
}

struct Run<'a> {
    args: &'a ExpireArgs,
    client: Client,
}

impl Run<'_> {
    /// The conversations with the prefix and the metadata, including the exceptions.
    fn selected(&self) -> Listing<'_> {
        let listing = Listing::of(&self.client).with_metadata(&self.args.metadata);
        self.args.prefix.iter().fold(listing, |listing, prefix| listing.with("prefix", prefix))
    }

    /// The conversations that the period applies to.
    fn retained(&self) -> Listing<'_> {
        self.selected().without_metadata(&self.args.except_metadata)
    }

    async fn cancel(&self, listing: Listing<'_>) -> Result<u64, ClientError> {
        self.change(listing, Method::DELETE, |row| row.retention.is_some().then(Bytes::new)).await
    }

    async fn set(&self, period: u64) -> Result<u64, ClientError> {
        self.change(self.retained(), Method::PUT, |row| {
            // `if_version` skips a conversation that has changed since the listing, because it may no longer
            // match. The next run handles it.
            let body =
                json!({"seconds": period, "grace_seconds": self.args.grace, "if_version": row.version});
            (!row.has_own_expiry() && row.retention_of(period).is_none()).then(|| body.to_string().into())
        })
        .await
    }

    /// Sends a request for each row for which `body` returns one. Returns how many conversations it changed.
    async fn change(
        &self,
        mut listing: Listing<'_>,
        method: Method,
        body: impl Fn(&Row) -> Option<Bytes>,
    ) -> Result<u64, ClientError> {
        let mut changed = 0;
        while let Some(rows) = next_rows(&mut listing).await? {
            let writes = rows.iter().filter_map(|row| Some(self.write(method.clone(), &row.id, body(row)?)));
            let written: Vec<bool> =
                stream::iter(writes).buffer_unordered(CONCURRENT_WRITES).try_collect().await?;
            changed += written.into_iter().map(u64::from).sum::<u64>();
        }
        Ok(changed)
    }

    /// Returns false if the conversation has changed or was erased since it was listed.
    async fn write(&self, method: Method, id: &str, body: Bytes) -> Result<bool, ClientError> {
        if self.args.dry_run {
            return Ok(true);
        }
        match self.client.patiently(method, &format!("{}/retention", path_of(id)), body).await {
            Ok(_) => Ok(true),
            Err(ClientError::Rejected { status, code, current_version, said }) if said == NO_ROUTE => {
                let said = format!("{} has no retention periods yet: upgrade all nodes", self.client.name());
                Err(ClientError::Rejected { status, code, current_version, said })
            }
            Err(ClientError::Rejected { code, .. }) if code == "conflict" || code == "not_found" => Ok(false),
            Err(error) => Err(error.about(id)),
        }
    }

    /// Says how many conversations will have expired when the grace ends, unless they are written to.
    async fn forecast(&self, period: u64) -> Result<String, ClientError> {
        let grace_ends = Timestamp::now().as_second().saturating_add_unsigned(self.args.grace);
        let second_of = |time: &str| time.parse().map_or(i64::MAX, Timestamp::as_second);
        let (mut expiring, mut examples) = (0, String::new());
        let mut listing = self.retained();
        while let Some(rows) = next_rows(&mut listing).await? {
            for row in rows.iter().filter(|row| !row.has_own_expiry()) {
                let due = match row.retention_of(period) {
                    Some(retention) => second_of(&retention.expires_at),
                    None => second_of(&row.updated_at).saturating_add_unsigned(period),
                };
                if due > grace_ends {
                    continue;
                }
                if expiring < EXAMPLES_MAX as u64 {
                    let _ = writeln!(
                        examples,
                        "    {}, last changed {}",
                        show::on_one_line(&row.id),
                        row.updated_at
                    );
                }
                expiring += 1;
            }
        }
        let mut all = 0;
        let mut listing = Listing::of(&self.client);
        while let Some(page) = listing.next().await? {
            all += page.len() as u64;
        }
        // A listing does not show which conversations have checkpoints, whose period counts from now.
        let (at_most, expire) =
            if self.args.dry_run { ("at most ", "would expire") } else { ("", "will expire") };
        let percent = expiring as f64 * 100.0 / all.max(1) as f64;
        let end = Timestamp::from_second(grace_ends).unwrap_or(Timestamp::MAX);
        Ok(format!(
            "{at_most}{expiring} of {} ({percent:.1}%) {expire} by {end}\n{examples}",
            conversations(all)
        ))
    }
}

async fn next_rows(listing: &mut Listing<'_>) -> Result<Option<Vec<Row>>, ClientError> {
    let Some(page) = listing.next().await? else { return Ok(None) };
    page.iter().map(|row| parse(row.text.get().as_bytes(), listing::PATH)).collect::<Result<_, _>>().map(Some)
}

fn conversations(count: u64) -> String {
    format!("{count} conversation{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::client::testing::node_with;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: ExpireArgs,
    }

    #[tokio::test]
    async fn an_older_node_fails_the_run_but_an_erased_conversation_does_not() {
        let erased = (404, r#"{"error": "not_found", "message": "Conversation not found"}"#);
        let older = (404, r#"{"error": "not_found", "message": "There is nothing at this path"}"#);
        let Line { args } = Line::parse_from(["expire", "--after", "90d"]);
        let expiring = Run { args: &args, client: node_with(&[erased, older]).0 };
        assert!(matches!(expiring.write(Method::PUT, "chat", Bytes::new()).await, Ok(false)));
        let rejected = expiring.write(Method::PUT, "chat", Bytes::new()).await;
        assert!(rejected.is_err_and(|error| error.to_string().ends_with("upgrade all nodes")));
    }
}
