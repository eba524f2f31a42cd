//! Restores a backup into a cluster that is empty, or holds only what an interrupted restore of the same
//! backup wrote.
//!
//! Erased and expired conversations are left out, and so are those that the backup has only in part. Redacted
//! messages are redacted again, once their conversation is there.
//! A conversation that cannot be restored does not stop the others.

use std::path::PathBuf;
use std::sync::Arc;

use jiff::Timestamp;
use tokio::sync::mpsc;
use tokio::task::coop::consume_budget;
use tokio::task::{JoinError, JoinSet};

use crate::archive::{self, RestoreError};
use crate::backup::chain::Chain;
use crate::backup::erased::{Applied, Erased, Restored, Verdict};
use crate::backup::expiries::Expiries;
use crate::backup::local::Gaps;
use crate::backup::survey::{Survey, edited};
use crate::backup::walk::Sum;
use crate::cli::operator::archive::cluster_id;
use crate::cli::operator::digests;
use crate::cli::operator::restoring;
use crate::cli::operator::restoring::Omitted;
use crate::cli::{EXIT_INCOMPLETE, Failed, remark, show};
use crate::client::Client;
use crate::client::listing::Listing;
use crate::client::missing::Missing;
use crate::client::responses::Described;
use crate::config::Config;
use crate::conversation::{Action, Command, ConversationId, FrameLocation, Replay};
use crate::progress;
use crate::shards::placement::group_of;
use crate::shards::{DigestPage, Excerpt, RestoringCommand, digest_of_digests};

/// Number of conversations restored concurrently. Their writes share the flushes of the disk.
const WORKERS: usize = 16;
/// Number of commands that wait for each worker. A command is far below 1 MiB, unless it holds a single
/// larger message or summary.
const WAITING: usize = 2;

const IF_WRITTEN: &str = "If a client has written too early, keep the clients away, save its writes with \
    `fastpaca export`, and start the new cluster again on empty volumes";

/// One command for one conversation.
struct Job {
    id: ConversationId,
    command: RestoringCommand,
    /// Whether this is the conversation's last command.
    is_last: bool,
}

/// The commands of a conversation's excerpt, in order.
fn jobs(id: ConversationId, excerpt: Excerpt) -> impl Iterator<Item = Job> {
    let Excerpt { commands, next, .. } = excerpt;
    let count = commands.len();
    (1..).zip(commands).map(move |(at, command)| {
        let is_last = next.is_none() && at == count;
        Job { id: id.clone(), command, is_last }
    })
}

/// The cluster that is filled.
struct Target {
    client: Arc<Client>,
    erased: Erased,
}

/// Writes conversations to a cluster concurrently, and repeats their redactions.
pub(super) struct Writers {
    senders: Vec<mpsc::Sender<Job>>,
    workers: JoinSet<Result<Written, String>>,
}

/// The totals of the restored conversations, and the rejected ones with their reasons.
type Written = (Sum, Vec<(ConversationId, String)>);

impl Writers {
    /// Starts the workers. `is_empty` is true if no earlier restore can have written to the cluster.
    pub(super) fn start(client: Arc<Client>, erased: Erased, is_empty: bool) -> Writers {
        let target = Arc::new(Target { client, erased });
        let mut writers = Writers { senders: Vec::new(), workers: JoinSet::new() };
        for _ in 0..WORKERS {
            let (sender, receiver) = mpsc::channel(WAITING);
            writers.senders.push(sender);
            writers.workers.spawn(work(target.clone(), receiver, is_empty));
        }
        writers
    }

    /// Returns `false` if a worker has ended with an error, which [`Self::finish`] reports.
    pub(super) async fn send(&self, id: ConversationId, excerpt: Excerpt) -> bool {
        let sender = &self.senders[usize::from(group_of(&id)) % WORKERS];
        for job in jobs(id, excerpt) {
            if sender.send(job).await.is_err() {
                return false;
            }
        }
        true
    }

    pub(super) async fn finish(self) -> Result<Written, String> {
        let Writers { senders, mut workers } = self;
        drop(senders);
        let (mut restored, mut rejected) = Written::default();
        while let Some(worked) = workers.join_next().await {
            let (sum, failed) = ended(worked)?;
            restored += sum;
            rejected.extend(failed);
        }
        Ok((restored, rejected))
    }
}

/// Returns the text to print. `erased` has the operator's lists.
pub(super) async fn run(
    client: Client,
    paths: &[PathBuf],
    mut erased: Erased,
    expiries: Expiries,
    config: &Config,
) -> Result<String, Failed> {
    erased.warnings().for_each(|warning| remark(&warning));
    let client = Arc::new(client);
    let chain = Chain::open(paths)?;
    chain.header().doubts.iter().for_each(|doubt| remark(&format!("warning: {doubt}")));
    erased.add_target(&client).await?;
    let restored_from = add_erasures(&chain, &mut erased, config).await;
    // A damaged backup, or a cluster with other contents, is rejected before anything is written.
    let mut survey = Survey::new(expiries);
    let (is_empty, missing) = check_contents(&client, chain, &mut erased, &mut survey).await?;
    // This error is raised only now, because the survey gives a more precise error for a damaged backup.
    let undone = erased.undone(&restored_from?);
    for id in survey.expired.iter().chain(survey.rejected.keys()).chain(missing.conversations.keys()) {
        erased.pass_over(&ConversationId::parse(id).map_err(|error| error.to_string())?);
    }
    erased.restore_erasures(&client).await?;
    let writers = Writers::start(client, erased, is_empty);
    let mut chain = Chain::open(paths)?;
    let bar = progress::bytes("restoring", chain.size());
    let mut omitted = Omitted::default();
    let mut replay = Replay::default();
    while let Some(mut excerpt) = chain.next()? {
        bar.set_position(chain.offset());
        let id = ConversationId::parse(&excerpt.id).map_err(|error| error.to_string())?;
        let is_last = excerpt.next.is_none();
        if let Some(verdict) = survey.verdicts.get(&excerpt.id) {
            if is_last {
                omitted.note(&id, verdict);
            }
            if verdict.leaves_out() {
                continue;
            }
        }
        if missing.conversations.contains_key(&excerpt.id) {
            continue;
        }
        if let Some(why) = survey.rejected.get(&excerpt.id) {
            omitted.failed.extend(is_last.then(|| format!("{id}: {why}")));
            continue;
        }
        if survey.expired.contains(&excerpt.id) {
            omitted.expired += u64::from(is_last);
            continue;
        }
        for stored in &mut excerpt.commands {
            if stored.after.is_none() {
                replay = survey.replays.remove(&excerpt.id).unwrap_or_default();
            }
            stored.command = edited(stored, |_, piece| {
                replay.complete(piece, &stored.links);
                piece.expiry = piece.expiry.map(|expiry| expiries.renew(expiry));
            })?;
        }
        if !writers.send(id, excerpt).await {
            break;
        }
    }
    let (restored, rejected) = writers.finish().await?;
    omitted.failed.extend(rejected.iter().map(|(id, why)| format!("{id}: {why}")));
    bar.finish_and_clear();
    missing.name_all();
    let text = omitted.report(&restored.to_string(), &undone, expiries)?;
    if missing.is_empty() {
        return Ok(text);
    }
    show::put(text.as_bytes())?;
    Err(Failed { why: format!("the backup is incomplete: {missing}"), code: EXIT_INCOMPLETE })
}

/// Adds the erasures at the end of the backup, and those that its cluster's archive has received since.
async fn add_erasures(chain: &Chain, erased: &mut Erased, config: &Config) -> Result<Restored, String> {
    let (mut restored, applied) = add_saved_erasures(chain, erased)?;
    // A salvaged backup may not know its cluster.
    if let (Some(url), Ok(cluster)) = (&config.postgres_url, cluster_id(&restored.cluster_id)) {
        match archive::erasures(url.expose(), cluster).await {
            Ok(erasures) => {
                erased.add_later_archive(&erasures, &applied);
                restored.with_archive = true;
            }
            Err(why) => remark(&format!("warning: the erasures in the archive are not applied: {why}")),
        }
    }
    Ok(restored)
}

/// Adds the erasures at the end of the backup. Also returns how far the backup had read each group's log.
pub(super) fn add_saved_erasures(chain: &Chain, erased: &mut Erased) -> Result<(Restored, Applied), String> {
    let header = chain.header();
    let begun_at: Timestamp = header.begun_at.parse().map_err(|error: jiff::Error| error.to_string())?;
    let end = chain.erasures(|erasures| Ok(erased.add_saved(&erasures)?))?;
    erased.lack_until(end.erasures_known_after_ms().unwrap_or(begun_at.as_millisecond().unsigned_abs()));
    let may_lack_writes =
        header.local.as_ref().is_some_and(Gaps::may_lack_writes) || !header.doubts.is_empty();
    let complete_until = (!may_lack_writes).then_some(begun_at);
    let cluster_id = header.cluster_id.clone();
    Ok((Restored { name: "the backup", cluster_id, complete_until, with_archive: false }, end.applied))
}

/// Surveys the whole backup, judges its conversations by the erasures, and compares the cluster's contents
/// with it. Returns whether the cluster is empty, and what the backup lacks. It is an error if the cluster
/// holds conversations that are not in the backup, or other versions of those that are.
async fn check_contents(
    client: &Arc<Client>,
    mut chain: Chain,
    erased: &mut Erased,
    survey: &mut Survey,
) -> Result<(bool, Missing), String> {
    let bar = progress::bytes("verifying", chain.size());
    let mut listing = Listing::of(client);
    let mut there = listing.next().await?.unwrap_or_default().into_iter();
    let is_empty = there.len() == 0;
    let mut expected = id_of(there.next());
    let mut present = None;
    let mut comparing = JoinSet::new();
    let mut differs: Result<(), String> = Ok(());
    while let Some(excerpt) = chain.next()? {
        // Lets the caller notice a signal: for an empty cluster, nothing else in this loop waits.
        consume_budget().await;
        bar.set_position(chain.offset());
        let id = ConversationId::parse(&excerpt.id).map_err(|error| error.to_string())?;
        let verdict = survey.take(&excerpt).map_or(Verdict::Living, |saved| erased.judge(&id, &saved));
        let is_left_out = verdict.leaves_out();
        if verdict != Verdict::Living {
            survey.verdicts.insert(excerpt.id.clone(), verdict);
        }
        // The backup and the cluster's listing are both ordered by id.
        if expected.as_ref() == Some(&excerpt.id) {
            let mut next = there.next();
            if next.is_none() {
                there = listing.next().await?.unwrap_or_default().into_iter();
                next = there.next();
            }
            expected = id_of(next);
            present = Some(excerpt.id.clone());
        }
        if present.as_ref() != Some(&excerpt.id) {
            continue;
        }
        // An interrupted restore has begun this conversation, so finish it even if it has expired: only its
        // last piece sets the expiry.
        survey.expired.remove(&excerpt.id);
        if is_left_out {
            let instead = "erase it there, or restore into an empty one";
            return Err(format!("{id} was erased after the backup, but the cluster holds it: {instead}"));
        }
        for job in jobs(id, excerpt) {
            if comparing.len() == WORKERS
                && let Some(compared) = comparing.join_next().await
            {
                differs = differs.and(ended(compared));
            }
            let client = client.clone();
            let is_redacted = erased.has_redactions(&job.id, job.command.upto);
            comparing.spawn(async move { is_there(&client, &job, is_redacted).await.map(drop) });
        }
    }
    while let Some(compared) = comparing.join_next().await {
        differs = differs.and(ended(compared));
    }
    bar.finish_and_clear();
    match expected {
        Some(id) => Err(format!(
            "the cluster holds {id}, which the backup does not: restore into an empty one. {IF_WRITTEN}"
        )),
        None => {
            differs.map_err(|why| format!("{why}. {IF_WRITTEN}"))?;
            Ok((is_empty, chain.walk().missing().clone()))
        }
    }
}

/// The result of a task. A panic is an error.
fn ended<T>(task: Result<Result<T, String>, JoinError>) -> Result<T, String> {
    task.map_err(|error| error.to_string())?
}

fn id_of(described: Option<Described>) -> Option<String> {
    described.map(|described| described.conversation.id)
}

/// Writes the commands in the order in which they arrive. The commands of one conversation are consecutive.
async fn work(target: Arc<Target>, mut jobs: mpsc::Receiver<Job>, is_empty: bool) -> Result<Written, String> {
    let mut restored = Sum::default();
    let mut failed = Vec::new();
    let mut current = Sum::default();
    let mut rejected = None;
    while let Some(job) = jobs.recv().await {
        let Job { id, command, is_last } = &job;
        if rejected.as_ref() == Some(id) {
            continue;
        }
        let is_redacted = target.erased.has_redactions(id, command.upto);
        let is_missing = is_empty || !is_there(&target.client, &job, is_redacted).await?;
        match if is_missing { send(&target.client, command, is_empty).await } else { Ok(()) } {
            Ok(()) => current += Sum::of_command(command),
            Err(RestoreError::Fatal(why)) => return Err(format!("{id}: {why}")),
            Err(RestoreError::Rejected(why)) => {
                // Redactions also apply to a conversation that was restored only in part.
                if let Some(reached) = command.after {
                    target.erased.redact_events(&target.client, id, reached).await?;
                }
                failed.push((id.clone(), why));
                current = Sum::default();
                rejected = Some(id.clone());
                continue;
            }
        }
        if *is_last {
            target.erased.redact_events(&target.client, id, command.upto).await?;
            restored += Sum { conversations: 1, ..std::mem::take(&mut current) };
        }
    }
    Ok((restored, failed))
}

/// Whether an earlier attempt already wrote these versions. Fails, naming the conversation, if the cluster
/// has other versions. `is_redacted` is true if that attempt may also have repeated redactions.
async fn is_there(client: &Client, job: &Job, is_redacted: bool) -> Result<bool, String> {
    compare(client, job, is_redacted).await.map_err(|error| format!("{}: {error}", job.id))
}

async fn compare(
    client: &Client,
    Job { id, command, is_last }: &Job,
    is_redacted: bool,
) -> Result<bool, String> {
    let first = command.first();
    let page = digests::page(client, id, first, command.upto + 1 - first).await?;
    let Some(DigestPage { version, mut digests, .. }) = page else { return Ok(false) };
    if command.after.is_some_and(|after| version <= after) {
        return Ok(false);
    }
    // An earlier attempt may have added versions by withdrawing queued messages, because it was given a list
    // of erasures that this attempt was not.
    let has_more = *is_last && version > command.upto && !is_redacted && !restores_queue(command);
    if version < command.upto || has_more {
        return Err(others(version));
    }
    while (digests.len() as u64) < command.upto + 1 - first {
        let next = first + digests.len() as u64;
        let more = digests::page(client, id, next, command.upto + 1 - next).await?;
        digests.extend(more.filter(|more| !more.digests.is_empty()).ok_or_else(|| others(version))?.digests);
    }
    let is_equal = digest_of_digests(digests) == command.digest();
    if is_equal || is_redacted { Ok(true) } else { Err(others(version)) }
}

fn restores_queue(stored: &RestoringCommand) -> bool {
    let decoded = Command::decode(stored.command.clone(), FrameLocation::default());
    decoded.is_ok_and(
        |(command, _)| matches!(command.action, Action::Restore(piece) if !piece.queued.is_empty()),
    )
}

/// Writes the versions of one command. `is_empty` is true if no earlier restore can have written them.
async fn send(client: &Client, command: &RestoringCommand, is_empty: bool) -> Result<(), RestoreError> {
    let reached = restoring::send_piece(client, &command.command, !is_empty).await?;
    if reached == command.upto { Ok(()) } else { Err(RestoreError::Rejected(others(reached))) }
}

/// The error for a conversation that has other versions in the cluster.
fn others(version: u64) -> String {
    format!("it is at version {version} in the cluster, with other versions than in the backup")
}
