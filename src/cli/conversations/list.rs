//! `fastpaca list`: lists conversations.

use std::io::{self, IsTerminal};

use clap::{Args, ValueEnum};

use crate::cli::arguments::{number, pair, warn_if_empty};
use crate::cli::client::NodeArgs;
use crate::cli::{Failed, show};
use crate::client::listing::Listing;
use crate::config::Config;

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Most recently changed first [default: by ID].
    #[arg(long)]
    newest: bool,
    /// Most recently created first.
    #[arg(long, conflicts_with = "newest")]
    created: bool,
    /// Only IDs with this prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// Only conversations with this status.
    #[arg(long)]
    status: Option<Status>,
    /// Only conversations with this value in their metadata. May be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    metadata: Vec<(String, String)>,
    /// Only conversations without this value in their metadata. May be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    not_metadata: Vec<(String, String)>,
    /// Only conversations that have all of these words, the most recently changed first.
    #[arg(long, value_name = "WORDS")]
    search: Option<String>,
    /// Print at most this many.
    #[arg(long, value_name = "COUNT", value_parser = |given: &str| number(given).map(|count| count as usize))]
    limit: Option<usize>,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Status {
    Active,
    Tombstoned,
}

pub(crate) async fn run(args: &ListArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    let mut left = args.limit.unwrap_or(usize::MAX);
    let mut listing = Listing::of(&client).at_most(left).with_metadata(&args.metadata);
    if args.newest {
        listing = listing.with("order", "updated");
    } else if args.created {
        listing = listing.with("order", "created");
    }
    listing = listing.without_metadata(&args.not_metadata);
    if let Some(words) = &args.search {
        listing = listing.with("q", words);
    }
    warn_if_empty(args.prefix.as_deref());
    if let Some(prefix) = &args.prefix {
        listing = listing.with("prefix", prefix);
    }
    if let Some(status) = args.status {
        listing = listing.with("status", &format!("{status:?}").to_lowercase());
    }
    let mut is_headed = io::stdout().is_terminal();
    while left > 0
        && let Some(mut page) = listing.next().await?
    {
        page.truncate(left);
        left -= page.len();
        let text = if args.json {
            page.iter().map(|one| show::line(one.text.get().as_bytes())).collect()
        } else {
            show::table(&page, std::mem::take(&mut is_headed))
        };
        show::put(text.as_bytes())?;
    }
    Ok(String::new())
}
