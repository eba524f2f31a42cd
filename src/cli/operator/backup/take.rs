//! Takes a backup: every conversation in the order of the listing, up to the version that it has when it is
//! read. One that is erased meanwhile breaks off, and the end of the backup says that it was erased. One that
//! cannot be read is left out or breaks off, and the backup names it as missing.

use std::path::{Path, PathBuf};
use std::pin::pin;

use futures_util::{TryStreamExt, stream};
use serde_json::{Value, json};

use super::earlier::Earlier;
use super::erased;
use super::file::{End, Header, Writer};
use super::summary;
use super::walk::Walk;
use crate::cli::client::{Client, ClientError, encoded};
use crate::cli::listing::{Amount, Listing};
use crate::cli::missing::Missing;
use crate::cli::quorum::STATUS_PATH;
use crate::cli::rescue::Rescue;
use crate::cli::responses::Described;
use crate::cli::{Failed, progress, show};
use crate::files;
use crate::shards::{Cursor, Excerpt};

/// Number of conversations whose first excerpts are fetched concurrently. Each excerpt is held in memory.
const CONCURRENCY: usize = 8;

pub(super) async fn run(client: &Client, path: &Path, json: bool) -> Result<(), Failed> {
    let rescue = Rescue::begin(client).await?;
    let status: Value = client.read(STATUS_PATH).await?;
    let cluster = status["cluster_id"].as_str().ok_or("the node belongs to no cluster yet".to_owned())?;
    let partial = PathBuf::from(format!("{}.partial", path.display()));
    let backup = Backup::open(&rescue, partial, &Header::new(cluster), None)?;
    let resumed = backup.walk.sum().versions > 0;
    let (walk, bytes) = backup.write(path).await?;
    let went_on = if resumed { ", going on with what was there" } else { "" };
    let text = if json {
        summary(path, &walk, bytes, json!({"resumed": resumed}))
    } else {
        format!("{}: {}, {bytes} bytes{went_on}\n", path.display(), walk.saved())
    };
    show::put(text.as_bytes())?;
    walk.missing().check(path.display())
}

/// A backup that is being written.
pub(super) struct Backup<'a> {
    rescue: &'a Rescue<'a>,
    partial: PathBuf,
    walk: Walk,
    writer: Writer,
    /// Where the conversations of lost groups come from.
    earlier: Option<Earlier>,
}

impl<'a> Backup<'a> {
    /// Begins a backup in the file `partial`, or resumes the one that is there.
    pub(super) fn open(
        rescue: &'a Rescue<'a>,
        partial: PathBuf,
        header: &Header,
        earlier: Option<Earlier>,
    ) -> Result<Backup<'a>, String> {
        let mut walk = Walk::default();
        let writer = Writer::open(&partial, header, &mut walk)?;
        Ok(Backup { rescue, partial, walk, writer, earlier })
    }

    /// Writes the rest of the backup, and moves it to `path`. Returns what it holds, and its size in bytes.
    pub(super) async fn write(mut self, path: &Path) -> Result<(Walk, u64), String> {
        self.fetch().await?;
        let begun_at = self.writer.begun_at().parse().map_err(|error: jiff::Error| error.to_string())?;
        // After all else was read, so that the backup has nothing beyond `applied`.
        let (mut erasures, applied) = erased::since(self.rescue, begun_at).await?;
        self.note_lost_groups()?;
        if let Some(earlier) = self.earlier.take() {
            self.note_missing(earlier.missing())?;
            erasures.extend(earlier.erasures);
        }
        self.walk.take_erased(&erasures)?;
        // Only a leader lists erasures, and the group of such a conversation has none.
        for id in self.walk.unexplained().cloned().collect::<Vec<_>>() {
            self.leave_out(id, "it disappeared while it was read".to_owned())?;
        }
        let Backup { partial, walk, mut writer, .. } = self;
        writer.add_erased(&erasures)?;
        walk.check_end(walk.sum())?;
        let bytes = writer.finish(End { sum: walk.sum(), applied })?;
        files::rename(&partial, path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok((walk, bytes))
    }

    async fn fetch(&mut self) -> Result<(), String> {
        let rescue = self.rescue;
        let listing = || Listing::of_readable(rescue);
        let total = if progress::is_seen() { Some(Amount::of(listing()).await?.versions) } else { None };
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
        let ids = pages.map_ok(|page| stream::iter(page.into_iter().map(Ok))).try_flatten();
        let beginnings = ids.map_ok(async |Described { conversation, .. }| {
            let beginning = excerpt(rescue, &conversation.id, Cursor::default()).await?;
            Ok::<_, ClientError>((conversation.id, beginning))
        });
        let mut beginnings = pin!(beginnings.try_buffered(CONCURRENCY));
        while let Some((id, beginning)) = beginnings.try_next().await? {
            self.note_lost_groups()?;
            self.fill(Some(&id))?;
            match beginning {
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
    async fn fetch_rest(&mut self, id: &str, mut next: Option<Cursor>) -> Result<(), String> {
        while let Some(from) = next {
            // If it was erased meanwhile, a new conversation may have begun under the same id.
            let goes_on = |excerpt: &Excerpt| excerpt.commands.iter().all(|command| command.after.is_some());
            let broken_off = Excerpt { id: id.to_owned(), commands: Vec::new(), next: None };
            let excerpt = match excerpt(self.rescue, id, from).await? {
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

    /// Copies the conversations of the earlier backup that sort before this id, or all that remain.
    fn fill(&mut self, before: Option<&str>) -> Result<(), String> {
        while let Some(earlier) = &mut self.earlier
            && let Some(excerpt) = earlier.next_before(before)?
        {
            self.keep(&excerpt)?;
        }
        Ok(())
    }

    fn keep(&mut self, excerpt: &Excerpt) -> Result<(), String> {
        self.walk.take(excerpt)?;
        self.writer.add(&excerpt.encode())
    }

    fn leave_out(&mut self, id: String, why: String) -> Result<(), String> {
        self.note_missing(Missing { conversations: [(id, why)].into(), ..Missing::default() })
    }

    /// Notes the groups that were given up since the last call, unless the earlier backup stands in for them.
    fn note_lost_groups(&mut self) -> Result<(), String> {
        let is_filled = |group| self.earlier.as_ref().is_some_and(|earlier| earlier.groups.contains(&group));
        let groups =
            self.rescue.lost(|group| !is_filled(group) && !self.walk.missing().groups.contains_key(&group));
        self.note_missing(Missing::of_groups(groups))
    }

    fn note_missing(&mut self, missing: Missing) -> Result<(), String> {
        self.walk.take_missing(missing.clone());
        self.writer.add_missing(missing)
    }
}

enum Fetched {
    Excerpt(Excerpt),
    Erased,
    /// With the reason.
    Unreadable(String),
}

async fn excerpt(rescue: &Rescue<'_>, id: &str, from: Cursor) -> Result<Fetched, ClientError> {
    let Cursor { version, key, keys, checkpoints } = from;
    let checkpoints =
        checkpoints.map_or(String::new(), |seen| format!("&epoch={}&entry={}", seen.epoch, seen.number));
    let local = if rescue.is_stale(id) { "&consistency=local" } else { "" };
    let path = format!(
        "/internal/history?id={}&version={version}&key={key}&keys={keys}{checkpoints}{local}",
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
