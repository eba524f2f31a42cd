//! `fastpaca expire`: gives conversations a retention period, or cancels it.
//!
//! The command erases nothing. The server does that when a period ends, and every write renews the period. A
//! run holds one page of a listing at a time, and writes only what differs, so it can be interrupted and
//! repeated. It lists only the conversations that it selects: once to write, and once for the forecast.

use std::collections::BTreeSet;
use std::fmt::Write;

use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::cli::arguments::{pair, seconds, warn_if_empty};
use crate::cli::client::NodeArgs;
use crate::cli::{EXIT_USAGE, Failed, show};
use crate::client::listing::{self, Listing};
use crate::client::responses::parse;
use crate::client::retention::Retention;
use crate::client::{Client, ClientError, path_of};
use crate::config::Config;
use crate::conversation::field_texts;
use crate::formats::json::fields_of;

const DAY_SECONDS: u64 = 86_400;
/// The longest period that the server accepts.
const DAYS_MAX: u64 = 36_500;
/// How many conversations are changed concurrently, so that their writes share the syncs of the journal.
const CONCURRENT_WRITES: usize = 16;
const EXAMPLES_MAX: usize = 5;

#[derive(Debug, Args)]
pub(crate) struct ExpireArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The retention period, such as 90d. A conversation is erased this long after its last write.
    #[arg(long, value_name = "DURATION", value_parser = period, required_unless_present = "cancel")]
    after: Option<u64>,
    /// No conversation is erased within this time of getting its period, so a mistake can be cancelled.
    #[arg(long, value_name = "DURATION", value_parser = period, default_value = "7d")]
    grace: u64,
    /// Only IDs with this prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// Only conversations with this value in their metadata. May be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = one_pair)]
    metadata: Vec<(String, String)>,
    /// Keep conversations with this value in their metadata, in any letter case, and cancel a period that
    /// they have. May be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = one_pair)]
    except_metadata: Vec<(String, String)>,
    /// Cancel the retention periods instead. Expiries that an application has set stay.
    #[arg(long, conflicts_with_all = ["after", "grace", "except_metadata"])]
    cancel: bool,
    /// Print what would change, and write nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Accepts a duration of at least a day. It needs a unit, since `90` would mean seconds.
fn period(given: &str) -> Result<u64, String> {
    let has_unit = given.trim().ends_with(char::is_alphabetic);
    let is_valid = |seconds: &u64| has_unit && (DAY_SECONDS..=DAYS_MAX * DAY_SECONDS).contains(seconds);
    seconds(given).ok().filter(is_valid).ok_or_else(|| {
        format!(
            "it must have a unit, and be at least a day and at most {DAYS_MAX}d. Write months and years in \
             days, such as 90d or 365d"
        )
    })
}

/// Accepts KEY=VALUE. Rejects `a=1,b=2`, which would match no conversation, and so protect none.
fn one_pair(given: &str) -> Result<(String, String), String> {
    let (key, value) = pair(given)?;
    let is_pair = |text: &str| text.split_once('=').is_some_and(|(key, _)| !key.trim().is_empty());
    if value.split(',').skip(1).any(is_pair) {
        return Err("it must be one KEY=VALUE: repeat the option for each".to_owned());
    }
    Ok((key, value))
}

/// A row of the listing.
#[derive(Deserialize)]
struct Row {
    id: String,
    version: u64,
    updated_at: String,
    metadata: Box<RawValue>,
    expires_in_seconds: Option<u64>,
    expires_at: Option<String>,
    retention: Option<Retention>,
}

impl Row {
    fn has_own_expiry(&self) -> bool {
        self.expires_in_seconds.is_some() || self.expires_at.is_some()
    }

    fn retention_of(&self, period: u64) -> Option<&Retention> {
        self.retention.as_ref().filter(|retention| retention.seconds == period)
    }

    /// Whether an exception matches as a listing's filter does, but in any letter case.
    fn matches(&self, (key, value): &(String, String)) -> bool {
        let is_alike = |one: &str, other: &str| one.to_lowercase() == other.to_lowercase();
        let metadata = self.metadata.get();
        let names = Vec::from_iter(fields_of(metadata).map(|it| it.name).filter(|name| is_alike(name, key)));
        let texts = field_texts(metadata.as_bytes(), names.iter().map(|name| &**name));
        texts.iter().flatten().any(|text| is_alike(text, value))
    }
}

/// What a run does to one conversation.
#[derive(Clone, Copy)]
enum Change {
    Set,
    /// The conversation has the period, but not yet all keys of this run.
    AddKeys,
    Cancel,
}

/// How many periods a run has changed.
#[derive(Default)]
struct Changed {
    set: u64,
    cancelled: u64,
}

pub(crate) async fn run(args: &ExpireArgs, config: &Config) -> Result<String, Failed> {
    if args.prefix.as_deref() == Some("") && !args.cancel {
        let why = "--prefix is empty, as from an unset variable: to select every conversation, leave it out";
        return Err(Failed { why: why.to_owned(), code: EXIT_USAGE });
    }
    warn_if_empty(args.prefix.as_deref());
    let keys = args.metadata.iter().chain(&args.except_metadata).map(|(key, _)| key).collect();
    let run = Run { args, keys, client: args.node.client(config)? };
    let changed = run.change_all().await?;
    let (cancelled, set) = if args.dry_run { ("would cancel", "would set") } else { ("cancelled", "set") };
    let Some(period) = args.after else {
        return Ok(format!("{cancelled} the retention period of {}\n", conversations(changed.cancelled)));
    };
    let mut report = format!("{set} the retention period of {}\n", conversations(changed.set));
    if changed.cancelled > 0 {
        let excepted = conversations(changed.cancelled);
        let _ = writeln!(report, "{cancelled} the period of {excepted} by --except-metadata");
    }
    Ok(report + &run.forecast(period).await?)
}

struct Run<'a> {
    args: &'a ExpireArgs,
    /// The metadata keys by which the run selects. A changed value of one cancels a period.
    keys: BTreeSet<&'a String>,
    client: Client,
}

impl Run<'_> {
    /// The conversations with the prefix and the metadata, including the exceptions.
    fn selected(&self) -> Listing<'_> {
        let listing = Listing::of(&self.client).with_metadata(&self.args.metadata);
        self.args.prefix.iter().fold(listing, |listing, prefix| listing.with("prefix", prefix))
    }

    fn is_excepted(&self, row: &Row) -> bool {
        self.args.except_metadata.iter().any(|exception| row.matches(exception))
    }

    fn change_of(&self, row: &Row) -> Option<Change> {
        let Some(period) = self.args.after.filter(|_| !self.is_excepted(row)) else {
            return row.retention.is_some().then_some(Change::Cancel);
        };
        match row.retention_of(period) {
            Some(known) => self.keys.iter().any(|key| !known.keys.contains(key)).then_some(Change::AddKeys),
            None => (!row.has_own_expiry()).then_some(Change::Set),
        }
    }

    async fn change_all(&self) -> Result<Changed, ClientError> {
        let mut changed = Changed::default();
        let mut listing = self.selected();
        while let Some(rows) = next_rows(&mut listing).await? {
            let writes = rows.iter().filter_map(|row| Some(self.write(row, self.change_of(row)?)));
            let mut written = stream::iter(writes).buffer_unordered(CONCURRENT_WRITES);
            while let Some(change) = written.try_next().await? {
                match change {
                    Some(Change::Set) => changed.set += 1,
                    Some(Change::Cancel) => changed.cancelled += 1,
                    Some(Change::AddKeys) | None => {}
                }
            }
        }
        Ok(changed)
    }

    /// Returns `None` if the conversation has changed or was erased since it was listed.
    async fn write(&self, row: &Row, change: Change) -> Result<Option<Change>, ClientError> {
        if self.args.dry_run {
            return Ok(Some(change));
        }
        let (method, body) = match change {
            Change::Cancel => (Method::DELETE, Bytes::new()),
            // `if_version` skips a conversation that has changed since the listing, because it may no longer
            // match. The next run handles it.
            Change::Set | Change::AddKeys => {
                let period = json!({
                    "seconds": self.args.after,
                    "grace_seconds": self.args.grace,
                    "keys": self.keys,
                    "if_version": row.version,
                });
                (Method::PUT, period.to_string().into())
            }
        };
        match self.client.patiently(method, &format!("{}/retention", path_of(&row.id)), body).await {
            Ok(_) => Ok(Some(change)),
            Err(ClientError::Rejected { code, .. }) if code == "conflict" || code == "not_found" => Ok(None),
            Err(error) => Err(error.about(&row.id)),
        }
    }

    /// Says how many conversations each exception protects, and how many will have expired when the grace
    /// ends, unless they are written to.
    async fn forecast(&self, period: u64) -> Result<String, ClientError> {
        let grace_ends = Timestamp::now().as_second().saturating_add_unsigned(self.args.grace);
        let second_of = |time: &str| time.parse().map_or(i64::MAX, Timestamp::as_second);
        let expires = |row: &Row| {
            let due = match row.retention_of(period) {
                Some(retention) => second_of(&retention.expires_at),
                None => second_of(&row.updated_at).saturating_add_unsigned(period),
            };
            due <= grace_ends && !row.has_own_expiry() && !self.is_excepted(row)
        };
        let mut protected = Vec::from_iter(self.args.except_metadata.iter().map(|exception| (exception, 0)));
        let (mut selected, mut expiring, mut examples) = (0, 0, String::new());
        let mut listing = self.selected();
        while let Some(rows) = next_rows(&mut listing).await? {
            selected += rows.len();
            for (exception, count) in &mut protected {
                *count += rows.iter().filter(|row| row.matches(exception)).count() as u64;
            }
            for Row { id, updated_at, .. } in rows.iter().filter(|row| expires(row)) {
                if expiring < EXAMPLES_MAX {
                    let _ = writeln!(examples, "    {}, last changed {updated_at}", show::on_one_line(id));
                }
                expiring += 1;
            }
        }
        // A listing does not show which conversations have checkpoints, whose period counts from now.
        let (at_most, expire) =
            if self.args.dry_run { ("at most ", "would expire") } else { ("", "will expire") };
        let percent = expiring as f64 * 100.0 / selected.max(1) as f64;
        let end = Timestamp::from_second(grace_ends).unwrap_or(Timestamp::MAX);
        let selected = conversations(selected as u64);
        let mut report =
            format!("{at_most}{expiring} of {selected} ({percent:.1}%) {expire} by {end}\n{examples}");
        for ((key, value), count) in protected {
            let _ = writeln!(report, "--except-metadata {key}={value} protects {}", conversations(count));
        }
        Ok(report)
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
    async fn a_rejected_key_fails_the_run_but_an_erased_conversation_does_not() {
        let erased = (404, r#"{"error": "not_found", "message": "Conversation not found"}"#);
        let forbidden = (403, r#"{"error": "forbidden", "message": "The key lacks the right"}"#);
        let Line { args } = Line::parse_from(["expire", "--after", "90d"]);
        let expiring = Run { args: &args, keys: BTreeSet::new(), client: node_with(&[erased, forbidden]).0 };
        let row = br#"{"id": "chat", "version": 0, "updated_at": "", "metadata": {}}"#;
        let row: Row = parse(row, "").unwrap();
        assert!(matches!(expiring.write(&row, Change::Set).await, Ok(None)));
        assert!(expiring.write(&row, Change::Set).await.is_err());
    }
}
