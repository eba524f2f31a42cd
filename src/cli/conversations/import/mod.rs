//! `fastpaca import`: stores the conversations of a file. It can be repeated with a newer file.
//!
//! A file from [`super::export`] contains logs, which [`log`] appends. The exports of other [`products`], and
//! lines that name their [`parents`], contain trees, which [`load`] stores. If one conversation cannot be
//! stored, the others are still imported.

mod beginning;
mod copies;
mod dates;
mod destination;
pub(super) mod event;
mod expiry;
mod known;
mod lines;
mod load;
mod log;
mod marker;
mod merge;
mod opening;
mod owners;
mod parents;
mod products;
mod repeat;
mod report;
mod stored;
mod tree;
mod unfinished;

use std::path::PathBuf;

use clap::Args;

use self::destination::{Destination, Options};
use self::products::Archive;
use crate::cli::Failed;
use crate::cli::client::NodeArgs;
use crate::cli::input::{self, Input};
use crate::config::Config;

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// What `fastpaca export` wrote, or an export of ChatGPT, Claude, LibreChat or Open WebUI: its JSON, zip
    /// or folder [default: standard input].
    file: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
    /// Print a summary in JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: &ImportArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    let destination = &Destination::new(&client, &args.options)?;
    let path = args.file.as_deref();
    let report = if let Some(folder) = path.filter(|path| path.is_dir()) {
        products::import(destination, Archive::folder(folder)?).await?
    } else {
        let name = input::name(path);
        let mut input = Input::open(path, config)?;
        match input.beginning()? {
            zip if zip.starts_with("PK\u{3}\u{4}") || zip.starts_with("PK\u{5}\u{6}") => {
                products::import(destination, Archive::zip(name, input)?).await?
            }
            text if products::is_export(&text) => {
                products::import(destination, Archive::single(name, input)).await?
            }
            _ => lines::import(destination, &mut input).await?,
        }
    };
    report.finish(args.json)
}
