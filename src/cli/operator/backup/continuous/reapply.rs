//! `fastpaca backups reapply-erasures`: erases and redacts again what a rollback has brought back.
//!
//! It destroys only data that an erasure identifies for certain, and names the rest.

use std::collections::BTreeSet;
use std::path::PathBuf;

use bytes::Bytes;
use http::Method;

use super::open;
use crate::backup::continuous::erasures::add_erasures;
use crate::backup::erased::Erased;
use crate::backup::erased::lost::{self, Finding, Presence};
use crate::cli::client::{Client, path_of};
use crate::cli::missing::Missing;
use crate::cli::rescue::Rescue;
use crate::cli::{EXIT_INCOMPLETE, Failed, remark, show};

pub(super) async fn run(
    client: &Client,
    destination: Option<&str>,
    lists: &[PathBuf],
) -> Result<String, Failed> {
    let mut erased = Erased::of_files(lists)?;
    if let Some(destination) = destination {
        add_erasures(&open(destination)?, &mut erased).await?;
    }
    erased.warnings().for_each(|warning| remark(&warning));
    let rescue = Rescue::begin(client).await?;
    let findings = lost::find(&rescue, &erased.into_set()).await?;

    // Each ID with a seq, which is 0 for the whole conversation. Those findings precede its redactions.
    let mut done = BTreeSet::<(&str, u64)>::new();
    for Finding { id, erasure, presence, .. } in &findings {
        if *presence == Presence::Present && !done.contains(&(id, 0)) && done.insert((id, erasure.seq)) {
            erase(client, id, erasure.seq).await?;
        }
    }
    let mut open = 0;
    for Finding { id, erasure, presence, .. } in &findings {
        let why = match (presence, erasure.seq) {
            (Presence::Absent | Presence::Present, _) => continue,
            (_, seq) if done.contains(&(id, 0)) || done.contains(&(id, seq)) => continue,
            (Presence::Unknown, _) => "it cannot be read".to_owned(),
            (Presence::Doubt, 0) => "it may be the conversation that was erased".to_owned(),
            (Presence::Doubt, seq) => {
                format!("event {seq} or a queued message may be the one that was redacted")
            }
        };
        remark(&show::on_one_line(&format!("{id}: kept in doubt: {why}")));
        open += 1;
    }
    show::put_line(format!("applied {} erasures again", done.len()).as_bytes())?;
    Missing::of_groups(rescue.lost(|_| true)).check("the check")?;
    if open > 0 {
        let why =
            format!("{open} erasures are in doubt: check those conversations, and use `fastpaca erase`");
        return Err(Failed { why, code: EXIT_INCOMPLETE });
    }
    Ok(String::new())
}

async fn erase(client: &Client, id: &str, seq: u64) -> Result<(), String> {
    let (path, report) = match seq {
        0 => (format!("{}?erase=true", path_of(id)), format!("{id}: erased again")),
        _ => (format!("{}/events/{seq}", path_of(id)), format!("{id}: event {seq} is redacted again")),
    };
    client.patiently(Method::DELETE, &path, Bytes::new()).await.map_err(|error| error.about(id))?;
    remark(&show::on_one_line(&report));
    Ok(())
}
