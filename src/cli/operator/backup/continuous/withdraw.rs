//! `fastpaca backups withdraw-erasures`: [withdraws](crate::backup::erased::withdrawn) erasures that a copy
//! of the cluster has stored in its destination.
//!
//! Only a lost erasure can be withdrawn: the destination's owner does not remember it, and still has the
//! data. So a withdrawal makes nothing readable that was not readable already.

use std::collections::{BTreeMap, BTreeSet};

use clap::{ArgGroup, Args};

use super::open;
use super::period::PeriodArgs;
use super::reapply::{describe, describe_erasure};
use crate::backup::continuous::destination::Destination;
use crate::backup::continuous::erasures::{add_erasures, store_decision};
use crate::backup::erased::lost::{self, Finding, Presence};
use crate::backup::erased::{self, Erased, ErasureSet};
use crate::cli::conversations::delete::is_confirmed;
use crate::cli::operator::archive::cluster_id;
use crate::cli::{EXIT_INCOMPLETE, Failed, remark, show};
use crate::client::missing::Missing;
use crate::client::rescue::Rescue;
use crate::client::{Client, quorum};
use crate::conversation::{ConversationId, IdDigest};

const NOT_WITHDRAWN: &str = "it has no withdrawn erasure";
const NOT_LOST: &str = "no list has an erasure of data that is still in the cluster. `fastpaca backups export` \
                        recovers a conversation that the cluster has erased";

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("selection").required(true).multiple(true).args(["ids", "all", "erased_after"])))]
pub(super) struct WithdrawArgs {
    /// A destination of `fastpaca backups run`.
    destination: String,
    /// Select the erasures and redactions of these conversations.
    #[arg(value_name = "ID", value_parser = ConversationId::parse)]
    ids: Vec<ConversationId>,
    #[command(flatten)]
    period: PeriodArgs,
    /// Select all erasures and redactions.
    #[arg(long, conflicts_with_all = ["ids", "erased_after"])]
    all: bool,
    /// Let the selected erasures apply again, after they were withdrawn. Needs no server.
    #[arg(long)]
    undo: bool,
    /// Only print what would change.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

impl WithdrawArgs {
    fn select(&self, mut erasures: ErasureSet) -> ErasureSet {
        let ids = BTreeSet::from_iter(self.ids.iter().map(ConversationId::digest));
        let period = self.period.range_ms().unwrap_or(0..u64::MAX);
        erasures.retain(|it, _| period.contains(&it.at_ms) && (ids.is_empty() || ids.contains(&it.id)));
        erasures
    }
}

/// Returns the text to print.
pub(super) async fn run(args: &WithdrawArgs, client: &Client) -> Result<String, Failed> {
    let destination = open(&args.destination)?;
    let mut erased = Erased::default();
    add_erasures(&destination, &mut erased).await?;
    let withdrawn = args.select(erased.withdrawals.to_set());
    let (chosen, lines) = if args.undo {
        let lines = name_withdrawn(&withdrawn, &args.ids);
        (withdrawn.clone(), lines)
    } else {
        find_withdrawable(client, &destination, args.select(erased.into_set())).await?
    };
    lines.iter().try_for_each(|line| show::put_line(line.as_bytes()))?;

    let count = chosen.len();
    let (verb, done) = if args.undo { ("reinstate", "reinstated") } else { ("withdraw", "withdrew") };
    let summary = if args.dry_run {
        format!("would {verb} {count} erasures\n")
    } else {
        if count > 0 {
            if !args.yes && !is_confirmed(&format!("Really {verb} these {count} erasures?"))? {
                return Err("nothing was changed".to_owned().into());
            }
            let none = ErasureSet::new();
            let (withdraw, reinstate) = if args.undo { (&none, &chosen) } else { (&chosen, &none) };
            store_decision(&destination, withdraw, reinstate).await?;
        }
        format!("{done} {count} erasures\n")
    };

    let settled = BTreeSet::from_iter(chosen.keys().chain(withdrawn.keys()).map(|erasure| erasure.id));
    let unsettled = Vec::from_iter(args.ids.iter().filter(|id| !settled.contains(&id.digest())));
    if unsettled.is_empty() {
        return Ok(summary);
    }
    show::put(summary.as_bytes())?;
    let why = if args.undo { NOT_WITHDRAWN } else { NOT_LOST };
    unsettled.iter().for_each(|id| remark(&show::on_one_line(&format!("{id}: {why}"))));
    let why = format!("{} conversations have no erasure to {verb}", unsettled.len());
    Err(Failed { why, code: EXIT_INCOMPLETE })
}

/// Returns those of the erasures that are lost, and a line about each.
async fn find_withdrawable(
    client: &Client,
    destination: &Destination,
    mut erasures: ErasureSet,
) -> Result<(ErasureSet, Vec<String>), Failed> {
    // Ask only the destination's owner. A cluster that was restored from an older backup also contains erased
    // data without remembering the erasures.
    let cluster = cluster_id(&quorum::cluster_id(client).await?)?;
    if destination.list().await?.owner() != Some(cluster) {
        let why = format!("cluster {cluster:032x} does not own {destination}: name the owner with --url");
        return Err(why.into());
    }
    let rescue = Rescue::begin(client).await?;
    for remembered in erased::all_remembered(&rescue).await?.0 {
        erasures.remove(&remembered.restored()?);
    }
    let mut findings = lost::find(&rescue, &erasures).await?;
    Missing::of_groups(rescue.lost(|_| true)).check("the check")?;
    findings.retain(|finding| matches!(finding.presence, Presence::Present | Presence::Doubt));
    let lost = findings.iter().map(|Finding { erasure, .. }| (*erasure, erasures[erasure]));
    Ok((lost.collect(), findings.iter().map(describe).collect()))
}

/// Returns a line about each erasure. Lists have only the digests of IDs, so it can name only the given IDs.
fn name_withdrawn(erasures: &ErasureSet, ids: &[ConversationId]) -> Vec<String> {
    let ids: BTreeMap<IdDigest, &str> = ids.iter().map(|id| (id.digest(), id.as_str())).collect();
    erasures.keys().map(|it| describe_erasure(ids.get(&it.id).unwrap_or(&"a conversation"), it)).collect()
}
