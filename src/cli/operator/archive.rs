//! `fastpaca migrate`, `fastpaca archive` and `fastpaca restore --from-postgres`: updates the archive's
//! schema, compares the archive with the cluster, retires a cluster, and fills a cluster from the archive.

use bytes::Bytes;
use clap::{Args, Subcommand};
use futures_util::future::{BoxFuture, LocalBoxFuture};
use http::Method;

use super::digests;
use super::restoring;
use super::restoring::Omitted;
use crate::archive::{self, ArchivedErasure, Log, RestoreError, Restored, Target};
use crate::backup::erased::{self, Erased};
use crate::backup::expiries::Expiries;
use crate::cli::client::NodeArgs;
use crate::cli::{Failed, remark};
use crate::client::listing::Listing;
use crate::client::{Client, quorum};
use crate::config::Config;
use crate::conversation::{ConversationId, Expiry, Saved};
use crate::progress;
use crate::shards::DigestPage;

const NO_URL: &str = "FASTPACA_POSTGRES_URL is not set";

#[derive(Debug, Args)]
pub(crate) struct ArchiveArgs {
    #[command(flatten)]
    node: NodeArgs,

    #[command(subcommand)]
    command: ArchiveCommand,
}

#[derive(Debug, Subcommand)]
enum ArchiveCommand {
    /// Compare the log with the archive in FASTPACA_POSTGRES_URL, and say what differs.
    Verify {
        /// Only this conversation.
        #[arg(long, value_name = "ID")]
        conversation: Option<String>,
    },
    /// Delete all rows of a cluster that is gone for good, such as the one that the node's cluster was
    /// restored from.
    Retire {
        /// The ID of the cluster that is gone.
        #[arg(value_parser = cluster_id)]
        cluster: u128,
        /// Also delete history that the node's cluster has not archived.
        #[arg(long)]
        force: bool,
    },
    /// Declare that the cluster has no archive, so that the erasures which wait for one can finish.
    ///
    /// Run it only if the cluster never had an archive, or if that database has been destroyed. It covers
    /// the erasures made so far. Every member must be reachable, and none may have FASTPACA_POSTGRES_URL.
    DeclareAbsent,
}

/// Brings the archive's schema up to date. Returns the text to print.
pub(crate) async fn migrate(config: &Config) -> Result<String, String> {
    archive::migrate(postgres(config)?, |why| anstream::eprintln!("{why}; retrying")).await
}

/// Returns the text to print.
pub(crate) async fn run(args: &ArchiveArgs, config: &Config) -> Result<String, Failed> {
    let node = Node(args.node.client(config)?);
    match &args.command {
        ArchiveCommand::Verify { conversation } => verify(&node, conversation.as_deref(), config).await,
        ArchiveCommand::DeclareAbsent => {
            node.0.patiently(Method::POST, "/internal/archive-absent", Bytes::new()).await?;
            Ok("the erasures made so far no longer wait for an archive\n".to_owned())
        }
        ArchiveCommand::Retire { cluster, force } => {
            let successor = node.cluster().await?;
            let mut erased = Erased::default();
            if !force && let Err(why) = erased.add_target(&node.0).await {
                remark(&format!("warning: erased conversations count as missing: {why}"));
            }
            let was_erased = |id: &_, saved: &_| erased.has_exactly(id, saved);
            let deleted = archive::retire(postgres(config)?, *cluster, successor, *force, was_erased).await?;
            Ok(format!("deleted {deleted} conversations of cluster {cluster:032x}\n"))
        }
    }
}

/// Compares the cluster with the archive. Returns the text to print, as an error if anything differs.
async fn verify(node: &Node, conversation: Option<&str>, config: &Config) -> Result<String, Failed> {
    let only = conversation.map(ConversationId::parse).transpose().map_err(|error| error.to_string())?;
    let cluster = node.cluster().await?;
    let findings = archive::verify(postgres(config)?, cluster, node, only.as_ref()).await?;
    match findings.different {
        0 => Ok(findings.to_string()),
        _ => Err(findings.to_string().trim_end().to_owned().into()),
    }
}

/// Fills the node's cluster from the archive. Returns the text to print.
pub(crate) async fn restore(
    client: Client,
    cluster: Option<u128>,
    erased: Erased,
    expiries: Expiries,
    config: &Config,
) -> Result<String, String> {
    erased.warnings().for_each(|warning| remark(&warning));
    let bar = progress::counting("restoring", None);
    let mut progress = |restored: &Restored| bar.set_position(restored.versions);
    let mut target = Filled { node: Node(client), erased, expiries, omitted: Omitted::default() };
    let restored = archive::restore(postgres(config)?, cluster, &mut target, &mut progress).await?;
    bar.finish_and_clear();
    let Restored { cluster, conversations, versions, expired, failed } = restored;
    let Filled { node, erased, omitted, .. } = target;
    erased.restore_erasures(&node.0).await?;
    let cluster_id = format!("{cluster:032x}");
    let archive =
        erased::Restored { name: "the archive", cluster_id, complete_until: None, with_archive: false };
    let restored = format!("{conversations} conversations with {versions} versions");
    Omitted { expired, failed, ..omitted }.report(&restored, &erased.undone(&archive), expiries)
}

fn postgres(config: &Config) -> Result<&str, String> {
    config.postgres_url.as_ref().map(|url| url.expose()).ok_or_else(|| NO_URL.to_owned())
}

pub(crate) fn cluster_id(text: &str) -> Result<u128, String> {
    uuid::Uuid::parse_str(text).map(|id| id.as_u128()).map_err(|error| error.to_string())
}

/// A node, asked over HTTP.
struct Node(Client);

impl Node {
    async fn cluster(&self) -> Result<u128, String> {
        cluster_id(&quorum::cluster_id(&self.0).await?)
    }
}

impl Log for Node {
    fn ids_after<'a>(
        &'a self,
        after: Option<&'a ConversationId>,
    ) -> BoxFuture<'a, Result<Vec<ConversationId>, String>> {
        Box::pin(async move {
            let mut listing = Listing::of(&self.0).after(after.map(ConversationId::as_str));
            let page = listing.next().await?.unwrap_or_default();
            let ids = page.iter().map(|described| &described.conversation.id);
            ids.map(|id| ConversationId::parse(id).map_err(|error| error.to_string())).collect()
        })
    }

    fn digests<'a>(
        &'a self,
        id: &'a ConversationId,
        first: u64,
        limit: u64,
    ) -> BoxFuture<'a, Result<Option<DigestPage>, String>> {
        Box::pin(digests::page(&self.0, id, first, limit))
    }
}

/// The cluster that is filled.
struct Filled {
    node: Node,
    erased: Erased,
    expiries: Expiries,
    omitted: Omitted,
}

impl Target for Filled {
    fn is_empty(&self) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async { Ok(self.node.ids_after(None).await?.is_empty()) })
    }

    fn take_erasures(&mut self, erasures: Vec<ArchivedErasure>) -> LocalBoxFuture<'_, Result<(), String>> {
        self.erased.add_restored_archive(&erasures);
        Box::pin(async { Ok(self.erased.add_target(&self.node.0).await?) })
    }

    fn leaves_out(&mut self, id: &ConversationId, saved: &Saved) -> bool {
        let verdict = self.erased.judge(id, saved);
        self.omitted.note(id, &verdict);
        verdict.leaves_out()
    }

    fn renew(&self, expiry: Expiry) -> Option<Expiry> {
        (!self.expiries.is_over(expiry)).then(|| self.expiries.renew(expiry))
    }

    fn complete<'a>(&'a self, id: &'a ConversationId, version: u64) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { Ok(self.erased.redact_events(&self.node.0, id, version).await?) })
    }

    fn restore(&self, command: Bytes) -> BoxFuture<'_, Result<u64, RestoreError>> {
        Box::pin(async move { Ok(restoring::send_piece(&self.node.0, &command, false).await?) })
    }
}
