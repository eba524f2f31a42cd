//! What the archiver needs from the groups that are led here.

use std::sync::Arc;

use super::page::{self, First, HistoryLimits, HistoryPage};
use crate::conversation::{ConversationId, ErasureRecord, EventRange, Location, plan_events};
use crate::shards::blocking::run_blocking;
use crate::shards::bodies::BodyReader;
use crate::shards::routing::copy_wait::CopyWait;
use crate::shards::routing::local::LocalReplica;
use crate::shards::routing::placement::{META_GROUP, group_of};
use crate::shards::{ReadError, Shards, Trimmable, Unavailable};
use crate::store::StoreError;

/// Records to look at in one step of a scan. A step takes about a millisecond, and a scan for unarchived
/// changes holds the group's lock meanwhile.
const SCAN_STEP: usize = 512;

/// A conversation that the archive is behind on, of a group led here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lagging {
    pub id: ConversationId,
    /// About how many versions the archive lacks.
    pub behind: u64,
}

/// The result of one scan of a group.
#[derive(Debug, Default)]
pub struct LaggingPage {
    pub lagging: Vec<Lagging>,
    /// Whether another scan may find more conversations.
    pub more: bool,
}

/// What a group that is led here remembers of erasures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErasuresHere {
    pub group: u16,
    /// No erasure has a greater log index.
    pub newest: u64,
    /// Erasures up to this log index are done.
    pub done: u64,
    /// Erasures up to this log index are forgotten.
    pub forgotten: u64,
}

/// Erasures whose rows may be deleted from the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettledErasures {
    /// Oldest first, each with the log index of its entry.
    pub erasures: Vec<(u64, ErasureRecord)>,
    /// The log index up to which erasures are settled. Forks may still need the rows of later erasures.
    pub upto: u64,
}

impl Shards {
    /// Returns the conversation groups that are led here, and tracks what the archive lacks of them. Stops
    /// tracking all others.
    pub fn archived_here(&self) -> Vec<u16> {
        let Ok(attached) = self.attached() else { return Vec::new() };
        let mut led = Vec::new();
        for replica in attached.local.hosted() {
            let leads = replica.group() != META_GROUP && attached.leads(&replica);
            replica.store().track_unarchived(leads);
            if leads {
                led.push(replica.group());
            }
        }
        led
    }

    /// Returns the groups whose unarchived changes are tracked here, each with a number that identifies the
    /// period of tracking. The number changes if this node loses the leadership, even if it leads again.
    pub fn followed_for_archive(&self) -> Vec<(u16, u64)> {
        let Ok(attached) = self.attached() else { return Vec::new() };
        let hosted = attached.local.hosted().into_iter();
        hosted.filter_map(|replica| Some((replica.group(), replica.store().tracking_unarchived()?))).collect()
    }

    /// Returns the conversation groups that are led here.
    pub fn led_groups(&self) -> Vec<u16> {
        let Ok(attached) = self.attached() else { return Vec::new() };
        attached.led_here().iter().map(|replica| replica.group()).collect()
    }

    /// Looks for conversations that could be trimmed to their newest `keep` messages, among the next records
    /// after `after`, in a group led here. Also returns the last id it looked at if more follow.
    pub async fn look_for_trimmable(
        &self,
        group: u16,
        after: Option<ConversationId>,
        keep: u64,
    ) -> Result<(Vec<Trimmable>, Option<ConversationId>), ReadError> {
        let Some(replica) = self.led(group)? else { return Ok((Vec::new(), None)) };
        let look = move || replica.store().look_for_trimmable(after.as_ref(), SCAN_STEP, keep);
        run_blocking(look).await
    }

    /// How many versions the archive lacks of the groups led here, as far as their records were scanned.
    pub fn unarchived_versions(&self) -> u64 {
        let Ok(attached) = self.attached() else { return 0 };
        attached.local.hosted().iter().map(|replica| replica.store().unarchived_versions()).sum()
    }

    /// Returns up to about `limit` conversations that the archive may be behind on. First those that changed
    /// since the last call, then the next records, until all were scanned once since this node became the
    /// leader.
    pub async fn look_for_unarchived(&self, group: u16, limit: usize) -> Result<LaggingPage, ReadError> {
        // Most groups have nothing new, and waking a thread for each would cost more than the scan.
        let replica = self.led(group)?.filter(|replica| replica.store().may_find_unarchived());
        let Some(replica) = replica else { return Ok(LaggingPage::default()) };
        let look = move || {
            let store = replica.store();
            let mut found = store.take_unarchived(limit);
            let scanned =
                if found.len() < limit { store.scan_unarchived(SCAN_STEP)? } else { Some(Vec::new()) };
            let more = scanned.is_some();
            found.extend(scanned.unwrap_or_default());
            let lagging = found.into_iter().map(|(id, behind)| Lagging { id, behind }).collect();
            Ok::<_, StoreError>(LaggingPage { lagging, more })
        };
        run_blocking(look).await
    }

    /// Looks for archive watermarks among the next records after `after`, in a group led here. Returns each
    /// conversation with its watermark. Also returns the last id
    /// it looked at if more follow.
    pub async fn look_for_archived(
        &self,
        group: u16,
        after: Option<ConversationId>,
    ) -> Result<(Vec<(ConversationId, u64)>, Option<ConversationId>), ReadError> {
        let Some(replica) = self.led_or_untracked(group)? else { return Ok((Vec::new(), None)) };
        run_blocking(move || replica.store().look_for_archived(after.as_ref(), SCAN_STEP)).await
    }

    /// Returns the versions of a conversation that the archive lacks, oldest first. `held` is the version up
    /// to which the archive says it holds the conversation. If that is less than its watermark, also returns
    /// the versions that the archive has lost. `None` if the group is not led here or the conversation does
    /// not exist.
    pub async fn unarchived(
        &self,
        id: &ConversationId,
        held: Option<u64>,
        limits: HistoryLimits,
    ) -> Result<Option<HistoryPage>, ReadError> {
        let Some(replica) = self.led_or_untracked(group_of(id))? else { return Ok(None) };
        let mut wait = CopyWait::begin();
        loop {
            let bodies = BodyReader::new(replica.store(), id, &self.state.archive, self);
            match page::read(bodies, First::Unarchived { held }, limits).await {
                Err(error) if wait.may_help(&error) => wait.pause().await,
                page => return page,
            }
        }
    }

    /// Returns the versions after event `seq` up to the archive watermark, oldest first. For seq 0,
    /// begins with the creation. `None` if the group is not led here or the conversation does not exist.
    pub async fn archived_after(
        &self,
        id: &ConversationId,
        seq: u64,
        limits: HistoryLimits,
    ) -> Result<Option<HistoryPage>, ReadError> {
        let Some(replica) = self.led(group_of(id))? else { return Ok(None) };
        let bodies = BodyReader::new(replica.store(), id, &self.state.archive, self);
        let mut page = page::read(bodies, First::AfterEvent { seq }, limits).await?;
        if let Some(page) = &mut page {
            let archived = page.archived_version;
            page.versions.retain(|version| Some(version.version) <= archived);
        }
        Ok(page)
    }

    /// Returns what is remembered of erasures, for each group led here that remembers any.
    pub fn erasures_of_led_groups(&self) -> Vec<ErasuresHere> {
        let Ok(attached) = self.attached() else { return Vec::new() };
        let led = attached.led_here().into_iter().filter(|replica| replica.store().may_have_erased());
        let remembered = led.filter_map(|replica| {
            let group = replica.group();
            let store = replica.store();
            // Skip a replica that cannot be read at present.
            let done = store.done_erasures().ok()?;
            let newest = store.newest_erasure().ok()?;
            Some(ErasuresHere { group, newest, done: done.upto(), forgotten: done.forgotten() })
        });
        remembered.collect()
    }

    /// Returns a group's settled erasures after log index `after`. Returns at least `limit` if there are as
    /// many, and never splits the erasures of one entry. `None` if the group is not led here, or has just
    /// started.
    pub async fn look_for_erased(
        &self,
        group: u16,
        after: u64,
        limit: usize,
    ) -> Result<Option<SettledErasures>, ReadError> {
        let Some(replica) = self.led(group)? else { return Ok(None) };
        let look = move || {
            let Some(upto) = replica.store().settled_erasures()? else { return Ok(None) };
            let mut erasures = replica.store().erasures_from(after.saturating_add(1), limit)?;
            erasures.retain(|(at, _)| *at <= upto);
            Ok::<_, StoreError>(Some(SettledErasures { erasures, upto }))
        };
        run_blocking(look).await
    }

    /// Returns the version that is event `seq`, as it is after a redaction. `None` if the conversation does
    /// not exist any more.
    ///
    /// # Errors
    /// Also if the group is not led here.
    pub async fn event_version(
        &self,
        id: &ConversationId,
        seq: u64,
    ) -> Result<Option<HistoryPage>, ReadError> {
        let replica = self.led(group_of(id))?.ok_or(Unavailable::PeerNotLeader)?;
        let bodies = BodyReader::new(replica.store(), id, &self.state.archive, self);
        page::read(bodies, First::Event { seq }, HistoryLimits { versions: 1, bytes: 0 }).await
    }

    /// Returns the locations of the events after `after_seq` up to `upto_seq`, in order. They have the length
    /// and checksum of each body. Stops at the limits, but returns at least one. Empty if the group is not
    /// led here or the conversation does not exist.
    pub async fn locations(
        &self,
        id: &ConversationId,
        after_seq: u64,
        upto_seq: u64,
        limits: HistoryLimits,
    ) -> Result<Vec<(u64, Location)>, ReadError> {
        let Some(replica) = self.led(group_of(id))? else { return Ok(Vec::new()) };
        let range = EventRange {
            from_seq: after_seq + 1,
            to_seq: upto_seq,
            newest_first: false,
            limit: limits.versions,
            limit_bytes: limits.bytes,
        };
        let id = id.clone();
        let plan = move || replica.store().read(&id, |c, history| plan_events(c, &id, history, &range));
        let events = run_blocking(plan).await?.transpose()?.unwrap_or_default();
        Ok(events.into_iter().map(|event| (event.seq, event.location)).collect())
    }

    /// Returns the group's replica if this node leads the group. Otherwise stops tracking its unarchived
    /// changes, so that this node scans all records again, like any new leader, even if it regains the
    /// leadership immediately.
    fn led_or_untracked(&self, group: u16) -> Result<Option<Arc<dyn LocalReplica>>, ReadError> {
        let led = self.led(group)?;
        if led.is_none()
            && let Some(replica) = self.attached()?.local.replica(group)
        {
            replica.store().track_unarchived(false);
        }
        Ok(led)
    }

    fn led(&self, group: u16) -> Result<Option<Arc<dyn LocalReplica>>, ReadError> {
        let attached = self.attached()?;
        Ok(attached.local.replica(group).filter(|replica| attached.leads(replica)))
    }
}
