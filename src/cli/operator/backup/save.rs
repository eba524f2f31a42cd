//! `fastpaca backup`, with and without `--local`: takes one backup, and prints what it holds.

use std::path::{Path, PathBuf};

use serde_json::json;

use super::summary;
use crate::backup::file::Header;
use crate::backup::local::{self, Gaps};
use crate::backup::take::{Taken, follow, partial_path, take};
use crate::cli::{EXIT_INCOMPLETE, Failed, show};
use crate::client::rescue::Rescue;
use crate::client::{Client, quorum};

pub(super) async fn run(
    client: &Client,
    path: &Path,
    since: Option<&Path>,
    json: bool,
) -> Result<(), Failed> {
    let rescue = Rescue::begin(client).await?;
    let mut header = Header::new(&quorum::cluster_id(client).await?);
    let partial = partial_path(path);
    if since.is_some_and(|since| {
        since.canonicalize().is_ok_and(|since| partial.canonicalize().is_ok_and(|it| it == since))
    }) {
        return Err(format!("{} would be overwritten: rename it first", partial.display()).into());
    }
    let previous = since.map(|previous| follow(previous, &mut header)).transpose();
    let previous =
        previous.map_err(|why| format!("{why}. Name another backup with --since, or take a full one"))?;
    let Taken { walk, bytes, unchanged, resumed } = take(&rescue, header, previous, path).await?;
    let (note, more) = match since.map(Path::display) {
        Some(since) => (
            format!("; {unchanged} more are unchanged since {since}"),
            json!({"resumed": false, "since": since.to_string(), "unchanged": unchanged}),
        ),
        None if resumed => (", going on with what was there".to_owned(), json!({"resumed": true})),
        None => (String::new(), json!({"resumed": false})),
    };
    let text = if json {
        summary(path, &walk, bytes, more)
    } else {
        format!("{}: {}, {bytes} bytes{note}\n", path.display(), walk.saved())
    };
    show::put(text.as_bytes())?;
    walk.missing().check(path.display())
}

pub(super) async fn run_local(
    client: &Client,
    path: &Path,
    fill_from: &[PathBuf],
    json: bool,
) -> Result<(), Failed> {
    let (walk, bytes, gaps) = local::take(client, path, fill_from).await?;
    let text = if json {
        let unreadable = Vec::from_iter(&walk.missing().conversations);
        summary(path, &walk, bytes, json!({"local": gaps, "unreadable": unreadable}))
    } else {
        format!("{}: {}, {bytes} bytes\n{gaps}", path.display(), walk.saved())
    };
    show::put(text.as_bytes())?;
    walk.missing().check(path.display())?;
    gaps.check(path)
}

impl Gaps {
    /// Fails if a source was known to have lost entries.
    pub(super) fn check(&self, path: &Path) -> Result<(), Failed> {
        if self.damaged_groups() == 0 {
            return Ok(());
        }
        let why = format!(
            "{} is incomplete: {} groups come from a node that has lost entries. Start the other nodes and make \
             another backup, or salvage the node's files (docs/cluster.md, \"Recover from a lost majority\")",
            path.display(),
            self.damaged_groups()
        );
        Err(Failed { why, code: EXIT_INCOMPLETE })
    }
}
