//! Takes a backup: every conversation in the order of the listing, up to the version that it has when it is
//! read. A conversation that is erased meanwhile breaks off, and the end of the backup records its erasure. A
//! conversation that cannot be read is left out or breaks off, and the backup names it as missing.
//!
//! An incremental backup reads only the conversations that have changed, each of them whole. Appending to an
//! earlier copy would not work: redactions change old messages, and keys and checkpoints are removed.

use std::path::{Path, PathBuf};
use std::pin::pin;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::earlier::Earlier;
use super::erased::{self, Erasure, Remembered};
use super::file::{End, Header, Reader, Writer};
use super::inventory::Inventory;
use super::repair::offer_piece;
use super::walk::Walk;
use crate::backup::BackupError;
use crate::client::listing::{Amount, Listing};
use crate::client::missing::Missing;
use crate::client::rescue::Rescue;
use crate::client::{ClientError, encoded};
use crate::shards::placement::GROUPS;
use crate::shards::{Cursor, Excerpt};
use crate::{files, progress};

/// Number of conversations whose first excerpts are fetched concurrently. Each excerpt is held in memory.
const CONCURRENCY: usize = 8;

/// A backup that was written to its end.
pub(crate) struct Taken {
    pub(crate) walk: Walk,
    pub(crate) bytes: u64,
    /// Number of conversations that an incremental backup did not have to read.
    pub(crate) unchanged: usize,
    pub(crate) resumed: bool,
}

/// Writes a backup to `path`. It is incremental if the inventory of a `previous` backup is given.
pub(crate) async fn take(
    rescue: &Rescue<'_>,
    mut header: Header,
    previous: Option<Inventory>,
    path: &Path,
) -> Result<Taken, BackupError> {
    let is_incremental = previous.is_some();
    let (inventory, changed) = Inventory::take(rescue, previous).await?;
    header.inventory = Some(inventory.0.len());
    let unchanged = inventory.0.len() - changed.len();
    let backup = Backup::open(rescue, partial_path(path), &header, inventory, None)?;
    let resumed = backup.walk.sum().versions > 0;
    let (walk, bytes) = backup.write(path, is_incremental.then_some(changed)).await?;
    Ok(Taken { walk, bytes, unchanged, resumed })
}

pub(crate) fn partial_path(path: &Path) -> PathBuf {
    PathBuf::from(format!("{}.partial", path.display()))
}

/// Makes `header` that of an incremental backup that follows the backup at `path`. Returns that backup's
/// inventory.
pub(crate) fn follow(path: &Path, header: &mut Header) -> Result<Inventory, BackupError> {
    let mut previous = Reader::open(path)?;
    header.follow(&previous);
    previous.check_cluster(&header.cluster_id)?;
    let inventory = previous.inventory()?;
    previous.check_complete()?;
    Ok(inventory)
}

/// A backup that is being written.
pub(crate) struct Backup<'a> {
    rescue: &'a Rescue<'a>,
    partial: PathBuf,
    walk: Walk,
    writer: Writer,
    /// Where the conversations of lost groups come from.
    earlier: Option<Earlier>,
}

impl<'a> Backup<'a> {
    /// Begins a backup in the file `partial`, or resumes the one that is there.
    pub(crate) fn open(
        rescue: &'a Rescue<'a>,
        partial: PathBuf,
        header: &Header,
        inventory: Inventory,
        earlier: Option<Earlier>,
    ) -> Result<Backup<'a>, BackupError> {
        let mut walk = Walk::default();
        let writer = Writer::open(&partial, header, &inventory.0, &mut walk)?;
        Ok(Backup { rescue, partial, walk, writer, earlier })
    }

    /// Writes the rest of the backup, and moves it to `path`. Returns what it holds, and its size in bytes.
    /// `only` has the sorted IDs of the conversations to read, unless the backup is full.
    pub(crate) async fn write(
        mut self,
        path: &Path,
        only: Option<Vec<String>>,
    ) -> Result<(Walk, u64), BackupError> {
        self.fetch(only).await?;
        let begun_at = self.writer.begun_at().parse().map_err(BackupError::other)?;
        // Read the erasures last, so that the backup contains nothing beyond `applied`.
        let Remembered { applied, forgotten_ms } = erased::remembered(self.rescue, |mut erasures| {
            // An excerpt may have a message that was redacted before a later excerpt was read.
            for erasure in &mut erasures {
                erasure.repeat_within(|id| self.walk.versions_of_long(id))?;
            }
            self.keep_erased(&erasures)
        })
        .await?;
        if let Some(until) = erased::forgotten_after(forgotten_ms, begun_at) {
            return Err(BackupError::Other(erased::why_forgotten(&until)));
        }
        let forgotten_ms = (applied.len() == usize::from(GROUPS)).then_some(forgotten_ms);
        self.note_lost_groups()?;
        if let Some(earlier) = self.earlier.take() {
            self.note_missing(earlier.missing())?;
            // Take only the erasures of the filled groups. The other groups may have forgotten an erasure
            // since, and begun its ID at version 0 again.
            let is_filled =
                |erasure: &Erasure| erasure.group.is_none_or(|group| earlier.groups.contains(&group));
            self.keep_erased(&Vec::from_iter(earlier.erasures.into_iter().filter(is_filled)))?;
        }
        // Such a conversation was probably erased, but only a leader lists erasures, and its group has no
        // leader.
        for id in self.walk.unexplained().cloned().collect::<Vec<_>>() {
            self.leave_out(id, "it disappeared while it was read".to_owned())?;
        }
        let Backup { partial, walk, writer, .. } = self;
        walk.check_end(walk.sum())?;
        let bytes = writer.finish(End { sum: walk.sum(), applied, forgotten_ms, ..End::default() })?;
        files::rename(&partial, path).map_err(|error| BackupError::file(path, error))?;
        Ok((walk, bytes))
    }

    async fn fetch(&mut self, only: Option<Vec<String>>) -> Result<(), BackupError> {
        let rescue = self.rescue;
        let listing = || Listing::of_readable(rescue);
        let total = if progress::is_seen() && only.is_none() {
            Some(Amount::of(listing()).await?.versions)
        } else {
            None
        };
        let bar = progress::counting("backing up", total);
        bar.set_position(self.walk.sum().versions);
        let (last_id, next) = self.walk.position();
        let last_id = last_id.map(str::to_owned);
        if let Some(id) = &last_id {
            self.fetch_rest(id, next).await?;
        }
        let pages = stream::try_unfold(listing().after(last_id.as_deref()), async |mut listing| {
            Ok::<_, ClientError>(listing.next().await?.map(|page| (page, listing)))
        });
        let listed = pages.map_ok(|page| stream::iter(page.into_iter().map(|one| Ok(one.conversation.id))));
        let ids = match only {
            Some(ids) => stream::iter(ids).map(Ok::<_, ClientError>).left_stream(),
            None => listed.try_flatten().right_stream(),
        };
        let beginnings = ids.map_ok(async |id: String| {
            let beginning = excerpt(rescue, &id, Cursor::default()).await?;
            Ok::<_, ClientError>((id, beginning))
        });
        let mut beginnings = pin!(beginnings.try_buffered(CONCURRENCY));
        while let Some((id, beginning)) = beginnings.try_next().await? {
            self.note_lost_groups()?;
            self.fill(Some(&id))?;
            match self.repaired(&id, Cursor::default(), beginning).await? {
                Fetched::Excerpt(beginning) => {
                    self.keep(&beginning)?;
                    self.fetch_rest(&id, beginning.next).await?;
                }
                Fetched::Erased => {}
                Fetched::Unreadable(why) => self.leave_out(id, why)?,
            }
            bar.set_position(self.walk.sum().versions);
        }
        bar.finish_and_clear();
        self.fill(None)
    }

    /// Fetches the remaining excerpts of a conversation.
    async fn fetch_rest(&mut self, id: &str, mut next: Option<Cursor>) -> Result<(), BackupError> {
        while let Some(from) = next {
            // If it was erased meanwhile, a new conversation may have begun under the same id.
            let goes_on = |excerpt: &Excerpt| excerpt.commands.iter().all(|command| command.after.is_some());
            let broken_off = Excerpt { id: id.to_owned(), commands: Vec::new(), next: None };
            let fetched = excerpt(self.rescue, id, from).await?;
            let excerpt = match self.repaired(id, from, fetched).await? {
                Fetched::Excerpt(excerpt) if goes_on(&excerpt) => excerpt,
                Fetched::Excerpt(_) | Fetched::Erased => broken_off,
                Fetched::Unreadable(why) => {
                    self.leave_out(id.to_owned(), why)?;
                    broken_off
                }
            };
            self.keep(&excerpt)?;
            next = excerpt.next;
        }
        Ok(())
    }

    /// If an excerpt was unreadable, offers the nodes the earlier backup's messages, and fetches it again.
    async fn repaired(&mut self, id: &str, from: Cursor, fetched: Fetched) -> Result<Fetched, BackupError> {
        let (Fetched::Unreadable(why), Some(earlier)) = (&fetched, &mut self.earlier) else {
            return Ok(fetched);
        };
        let mut taken = 0;
        while let Some(excerpt) = earlier.next_if(|next| next == id)? {
            for piece in excerpt.commands {
                match offer_piece(self.rescue.client, piece.command).await {
                    Ok(more) => taken += more,
                    Err(error) => return Ok(Fetched::Unreadable(format!("{why} (no repair: {error})"))),
                }
            }
        }
        Ok(if taken > 0 { excerpt(self.rescue, id, from).await? } else { fetched })
    }

    /// Copies the conversations of the earlier backup that sort before this id, or all that remain.
    fn fill(&mut self, before: Option<&str>) -> Result<(), BackupError> {
        while let Some(earlier) = &mut self.earlier
            && let Some(excerpt) = earlier.next_before(before)?
        {
            self.keep(&excerpt)?;
        }
        Ok(())
    }

    fn keep(&mut self, excerpt: &Excerpt) -> Result<(), BackupError> {
        self.walk.take(excerpt)?;
        self.writer.add(&excerpt.encode())
    }

    fn keep_erased(&mut self, erasures: &[Erasure]) -> Result<(), BackupError> {
        self.walk.take_erased(erasures)?;
        self.writer.add_erased(erasures)
    }

    fn leave_out(&mut self, id: String, why: String) -> Result<(), BackupError> {
        self.note_missing(Missing { conversations: [(id, why)].into(), ..Missing::default() })
    }

    /// Notes the groups that were given up since the last call, unless the earlier backup stands in for them.
    fn note_lost_groups(&mut self) -> Result<(), BackupError> {
        let is_filled = |group| self.earlier.as_ref().is_some_and(|earlier| earlier.groups.contains(&group));
        let groups =
            self.rescue.lost(|group| !is_filled(group) && !self.walk.missing().groups.contains_key(&group));
        self.note_missing(Missing::of_groups(groups))
    }

    fn note_missing(&mut self, missing: Missing) -> Result<(), BackupError> {
        self.walk.take_missing(missing.clone());
        self.writer.add_missing(missing)
    }
}

pub(crate) enum Fetched {
    Excerpt(Excerpt),
    Erased,
    /// The conversation could not be read. Contains the reason.
    Unreadable(String),
}

pub(crate) async fn excerpt(rescue: &Rescue<'_>, id: &str, from: Cursor) -> Result<Fetched, ClientError> {
    let Cursor { version, key, keys, checkpoints, .. } = from;
    let checkpoints =
        checkpoints.map_or(String::new(), |seen| format!("&epoch={}&entry={}", seen.epoch, seen.number));
    let local = rescue.source_query(id);
    let path = format!(
        "/internal/history?id={}&version={version}&key={key}&keys={keys}&copies=true{checkpoints}{local}",
        encoded(id)
    );
    let response = match rescue.check_group_of(id) {
        Ok(()) => rescue.get(&path).await,
        Err(error) => Err(error),
    };
    match response {
        Ok(bytes) => {
            let unreadable = |why| ClientError::Unreadable { what: path, why };
            Excerpt::decode(&bytes).map(Fetched::Excerpt).map_err(unreadable)
        }
        Err(ClientError::Rejected { status: 404, .. }) => Ok(Fetched::Erased),
        Err(error) => rescue.reason(error).await.map(Fetched::Unreadable).map_err(|error| error.about(id)),
    }
}
