//! `fastpaca salvage`: writes a backup of what is intact in a data directory that cannot start, and lists
//! what is lost or in doubt. `raft/salvage/` rebuilds the groups.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;

use clap::Args;

use crate::backup::erased::{Erased, Erasure};
use crate::backup::file::{End, Header, Writer};
use crate::backup::walk::Walk;
use crate::cli::show::on_one_line;
use crate::cli::signals::stop_signal;
use crate::cli::{EXIT_INCOMPLETE, Failed, remark, show};
use crate::client::missing::Missing;
use crate::cluster::DurableFile;
use crate::config::Config;
use crate::conversation::{ConversationId, IdDigest, Saved};
use crate::raft::{Loss, Salvage, SalvagedGroup};
use crate::shards::placement::{GROUPS, META_GROUP};
use crate::shards::{Cursor, Excerpt, ReadError, SalvagedHistory, Unavailable};
use crate::store::StoreError;
use crate::{archive, cluster, files, progress, raft};

#[derive(Debug, Args)]
pub(crate) struct SalvageArgs {
    /// The data directory of a stopped node. Nothing in it is changed.
    data_dir: PathBuf,
    /// The backup to write. Its directory also needs room for a temporary copy of the index.
    path: PathBuf,
    /// Also leave out what these lists name. `fastpaca erasures --since` writes such a file. May be repeated.
    #[arg(long, value_name = "FILE")]
    erasures: Vec<PathBuf>,
    /// Also apply the erasures that this destination of `fastpaca backups run` has recorded. May be repeated.
    #[arg(long, value_name = "DESTINATION")]
    erasures_from: Vec<String>,
}

/// Prints its result itself, since an incomplete backup has both a result and an error.
pub(crate) async fn run(args: &SalvageArgs, config: &Config) -> Result<String, Failed> {
    let SalvageArgs { data_dir, path, erasures, erasures_from } = args;
    let listed = super::read_erasures(erasures, erasures_from).await?;
    listed.warnings().for_each(|warning| remark(&warning));
    let parent = check_paths(data_dir, path)?;
    let scratch = tempfile::Builder::new().prefix("fastpaca-salvage-").tempdir_in(parent);
    let scratch = scratch.map_err(|error| format!("{}: {error}", parent.display()))?;
    remove_if_interrupted(scratch.path().to_owned())?;
    let indexes = scratch.path().join("indexes");
    files::create_private_dir(&indexes).map_err(|error| format!("{}: {error}", indexes.display()))?;
    let salvaged =
        raft::salvage(&data_dir.join("journal"), &data_dir.join("index"), &indexes, META_GROUP + 1);
    let Salvage { groups: mut all, damage } = salvaged.map_err(text)?;
    let meta = all.pop().and_then(Result::ok);
    let cluster =
        meta.and_then(|meta| cluster::id_in(&meta.store)).or_else(|| DurableFile::cluster_in(data_dir));
    for (file, offset) in damage {
        show::put(format!("{file} is damaged at offset {offset}\n").as_bytes())?;
    }
    let gone = (0..).zip(&all).filter_map(|(number, group)| Some((number, group.as_ref().err()?.clone())));
    let gone = Missing::of_groups(gone.collect());
    let groups: Vec<SalvagedGroup> = all.into_iter().flatten().collect();
    if groups.is_empty() {
        return Err(format!("{}: it has no data that can be read", data_dir.display()).into());
    }

    let doubts = doubts(&groups);
    let name = cluster.map_or("unknown".to_owned(), |id| format!("{id:032x}"));
    let header = Header { doubts: doubts.clone(), ..Header::new(&name) };
    let partial = scratch.path().join("backup");
    let cold = config.postgres_url.as_ref().map(|url| archive::cold_store(url.expose(), cluster));
    let history =
        SalvagedHistory::new(groups.iter().map(|group| group.store.clone()), cold.transpose().map_err(text)?);
    let mut backup = Backup::open(&partial, &header, history, &groups, listed)?;
    backup.note_missing(gone)?;
    backup.write_all(&groups).await?;
    let has_placeholders = backup.has_placeholders;
    let (walk, bytes) = backup.finish(&groups)?;
    files::rename(&partial, path).map_err(|error| format!("{}: {error}", path.display()))?;

    let doubted: String = doubts.iter().map(|doubt| format!("{doubt}\n")).collect();
    show::put(format!("{}: {}, {bytes} bytes\n{doubted}", path.display(), walk.saved()).as_bytes())?;
    Missing::of_groups(walk.missing().groups.clone()).name_all();
    if walk.missing().is_empty() && doubts.is_empty() && !has_placeholders {
        return Ok(String::new());
    }
    let why = format!("{} is written, but is or may be incomplete", path.display());
    Err(Failed { why, code: EXIT_INCOMPLETE })
}

/// On a signal, removes the temporary directory and exits. That needs a thread of its own, because
/// reading the journal blocks the command's runtime.
fn remove_if_interrupted(scratch: PathBuf) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(text)?;
    let stopped = {
        let _entered = runtime.enter();
        stop_signal()
    };
    std::thread::spawn(move || {
        // Every signal ends the command in the same way.
        let _ = runtime.block_on(stopped);
        // Retry, because the removal fails if the command creates another file meanwhile.
        let _ = (0..10).any(|_| std::fs::remove_dir_all(&scratch).is_ok());
        std::process::exit(crate::cli::EXIT_FAILURE.into());
    });
    Ok(())
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

/// Validates the paths, and returns the directory that will contain the backup.
fn check_paths<'a>(data_dir: &Path, path: &'a Path) -> Result<&'a Path, String> {
    if !data_dir.join("journal").is_dir() {
        return Err(format!("{}: this is no data directory, since it has no journal", data_dir.display()));
    }
    if path.exists() {
        return Err(format!("{}: exists already, and is left as it is", path.display()));
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let real = |dir: &Path| dir.canonicalize().map_err(|error| format!("{}: {error}", dir.display()));
    if real(parent)?.starts_with(real(data_dir)?) {
        return Err(format!("{}: write the backup outside the data directory", path.display()));
    }
    Ok(parent)
}

/// What the backup may lack in general, as sentences.
fn doubts(groups: &[SalvagedGroup]) -> Vec<String> {
    let count = |loss| groups.iter().filter(|group| group.loss == loss).count();
    let (certain, possible) = (count(Loss::Certain), count(Loss::Possible));
    let doubts = [
        (
            certain > 0,
            format!(
                "{certain} of {GROUPS} groups have lost log entries. Conversations may be missing or lack \
                 writes, and later events may have lower seqs than before."
            ),
        ),
        (possible > 0, format!("{possible} of {GROUPS} groups may have lost their newest writes.")),
        (
            groups.iter().any(|group| group.is_replicated),
            "This is one replica of a cluster. It may lack writes and erasures that the others have.".to_owned(),
        ),
        (
            certain + possible > 0,
            "An erasure may be among the lost entries. Pass your lists with --erasures, and repeat the erasures \
             since the newest list."
                .to_owned(),
        ),
    ];
    doubts.into_iter().filter_map(|(holds, doubt)| holds.then_some(doubt)).collect()
}

/// Prints a line about one conversation.
fn list(state: &str, id: &ConversationId, why: &str) -> Result<(), String> {
    show::put(format!("{state}\t{}\t{}\n", on_one_line(id.as_str()), on_one_line(why)).as_bytes())
}

/// The backup that is being written.
struct Backup {
    history: SalvagedHistory,
    walk: Walk,
    writer: Writer,
    /// The erasures that the stores may not have applied.
    erased: Erased,
    /// The range of versions of each conversation that may have lost one of the redactions in `erased`.
    doubtful: HashMap<IdDigest, RangeInclusive<u64>>,
    has_placeholders: bool,
}

impl Backup {
    fn open(
        path: &Path,
        header: &Header,
        history: SalvagedHistory,
        groups: &[SalvagedGroup],
        mut erased: Erased,
    ) -> Result<Backup, String> {
        for group in groups {
            let unapplied = group.erasures.iter().filter_map(|it| Erasure::of(group.store.group(), it));
            erased.add_saved(&Vec::from_iter(unapplied))?;
        }
        let mut walk = Walk::default();
        let writer = Writer::open(path, header, &[], &mut walk)?;
        Ok(Backup { history, walk, writer, erased, doubtful: HashMap::new(), has_placeholders: false })
    }

    /// Writes the conversations of all groups in the order of their IDs.
    async fn write_all(&mut self, groups: &[SalvagedGroup]) -> Result<(), String> {
        for (id, why) in groups.iter().flat_map(|group| &group.left_out) {
            self.leave_out(id, why)?;
        }
        let mut ids: Vec<_> = groups.iter().map(|group| group.store.all_ids()).collect();
        let mut next_of =
            |at: usize| ids[at].next().transpose().map(|id| id.map(|id| (id, at))).map_err(text);
        let mut next = BTreeMap::<ConversationId, usize>::new();
        for at in 0..groups.len() {
            next.extend(next_of(at)?);
        }
        let bar = progress::counting("salvaging", None);
        while let Some((id, at)) = next.pop_first() {
            if !groups[at].left_out.contains_key(&id) {
                self.write(&id, &groups[at]).await?;
            }
            next.extend(next_of(at)?);
            bar.inc(1);
        }
        bar.finish_and_clear();
        Ok(())
    }

    async fn write(&mut self, id: &ConversationId, group: &SalvagedGroup) -> Result<(), String> {
        let read =
            group.store.read(id, |c, history| (c.first_version()..=c.version(), c.identity(id, history)));
        let Some((versions, identity)) = read.map_err(text)? else { return Ok(()) };
        let saved = match identity {
            Ok(identity) => Saved { first_version: *versions.start(), identity },
            Err(error) => return self.leave_out(id, &error.to_string()),
        };
        let verdict = self.erased.judge(id, &saved);
        match (verdict.leaves_out(), verdict.remark()) {
            (true, Some(why)) => return self.leave_out(id, &why),
            (true, None) => return Ok(()),
            (false, Some(why)) => list("kept", id, &why)?,
            (false, None) => {}
        }
        let replaced = AtomicU64::new(0);
        let mut next = Some(Cursor { takes_copies: true, ..Cursor::default() });
        let mut has_begun = false;
        while let Some(from) = next {
            match self.history.excerpt(id, from, &replaced).await {
                Ok(Some(excerpt)) => {
                    self.keep(&excerpt)?;
                    next = excerpt.next;
                    has_begun = true;
                }
                failed => {
                    self.leave_out(id, &reason(failed.err()))?;
                    let broken_off = Excerpt { id: id.as_str().to_owned(), commands: Vec::new(), next: None };
                    return if has_begun { self.keep(&broken_off) } else { Ok(()) };
                }
            }
        }
        if let replaced @ 1.. = replaced.into_inner() {
            self.has_placeholders = true;
            list("damaged", id, &format!("lost messages that have a placeholder: {replaced}"))?;
        }
        if group.loss == Loss::Certain {
            self.doubtful.insert(id.digest(), versions);
            list("in doubt", id, "a lost log entry may have changed it")?;
        }
        Ok(())
    }

    fn keep(&mut self, excerpt: &Excerpt) -> Result<(), String> {
        self.walk.take(excerpt)?;
        Ok(self.writer.add(&excerpt.encode())?)
    }

    fn leave_out(&mut self, id: &ConversationId, why: &str) -> Result<(), String> {
        list("lost", id, why)?;
        let conversations = [(id.as_str().to_owned(), why.to_owned())].into();
        self.note_missing(Missing { conversations, ..Missing::default() })
    }

    fn note_missing(&mut self, missing: Missing) -> Result<(), String> {
        self.walk.take_missing(missing.clone());
        Ok(self.writer.add_missing(missing)?)
    }

    /// Adds the erasures, which a restore repeats if necessary. Returns what the backup holds, and its size.
    fn finish(self, groups: &[SalvagedGroup]) -> Result<(Walk, u64), String> {
        let Backup { mut walk, mut writer, erased, doubtful, .. } = self;
        let mut erasures = erased.lines();
        erasures.iter_mut().try_for_each(|erasure| erasure.repeat_within(|id| doubtful.get(id)))?;
        let mut forgotten_ms = 0;
        for SalvagedGroup { store, .. } in groups {
            let known = || Ok::<_, StoreError>((store.erasures_from(0, usize::MAX)?, store.done_erasures()?));
            let (records, done) = known().map_err(text)?;
            erasures.extend(records.iter().filter_map(|(_, record)| Erasure::of(store.group(), record)));
            forgotten_ms = forgotten_ms.max(done.forgotten_ms());
        }
        let is_sure = |group: &&SalvagedGroup| group.loss == Loss::None && !group.is_replicated;
        let knows_all = groups.iter().filter(is_sure).count() == usize::from(GROUPS);
        walk.take_erased(&erasures)?;
        writer.add_erased(&erasures)?;
        walk.check_end(walk.sum())?;
        let end = End { sum: walk.sum(), forgotten_ms: knows_all.then_some(forgotten_ms), ..End::default() };
        let bytes = writer.finish(end)?;
        Ok((walk, bytes))
    }
}

/// Why a conversation cannot be read.
fn reason(error: Option<ReadError>) -> String {
    match error {
        Some(ReadError::Unavailable(Unavailable::Damaged) | ReadError::Lost(_)) | None => {
            "a queued message, a graph checkpoint or the source of this fork is damaged".to_owned()
        }
        Some(ReadError::Unavailable(_)) => "it is a fork that was still being copied".to_owned(),
        Some(error) => error.to_string(),
    }
}
