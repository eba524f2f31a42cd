//! What this node has to wipe, and what it has wiped: data that may still be in files below the data
//! directory although it was erased, or its replica was removed.
//!
//! [`Wipes::schedule`] is called for each erasure: when its entry is applied, when a snapshot brings it, and
//! when a group is opened that knows it from before. That includes erasures that are done, since the files
//! may be an older copy. What was wiped already is not scheduled again. So pending wipes need not be saved.
//! `wiped.json` has the rest: how far each group is wiped, and which replicas were removed since the last
//! wipe. No later erasure reaches what they left, so the next wipe removes all of it.
//!
//! A wipe cannot remove a file with a damaged message that no replica has. If that file may have erased data,
//! the groups that use it are *held*: they do not count as wiped, and wait for the file instead of being due.
//!
//! There is no erasing here, and no wiping: the Raft layer does that, see [`crate::raft`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::warn;

use super::damage::file_name;
use crate::clock::{TOLERANCE, now_ms};
use crate::files;

/// The wipes of a node. Times are Unix times in milliseconds.
#[derive(Default)]
pub struct Wipes {
    /// Unset in tests that save nothing.
    file: OnceLock<PathBuf>,
    state: Mutex<State>,
    /// Held while the file is replaced, so that [`Wipes::schedule`] never waits for the disk.
    saving: Mutex<()>,
    finished: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    saved: Saved,
    /// Erasures that the next wipe covers, by group.
    pending: BTreeMap<u16, PendingWipe>,
    /// Erasures that the wipe under way covers.
    covered: BTreeMap<u16, PendingWipe>,
    /// The groups that the last wipe could not finish: its [`Covered::held`].
    held: BTreeMap<u16, u32>,
    waits_for: Option<String>,
}

/// The content of `wiped.json`. Older and newer versions ignore fields that they do not know.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Saved {
    /// Up to which log index everything that was erased is gone, by group.
    wiped: BTreeMap<u16, u64>,
    /// Replicas that were removed and whose data may still be here: since when it has to go, by group.
    removed: BTreeMap<u16, u64>,
    /// The checksum of the other fields, since a wrong digit could end an erasure early. Older versions write
    /// none.
    #[serde(skip_serializing_if = "Option::is_none")]
    crc: Option<u32>,
}

impl Saved {
    fn checksum(&self) -> io::Result<u32> {
        Ok(crc32c::crc32c(&serde_json::to_vec(&(&self.wiped, &self.removed))?))
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        let saved: Self = serde_json::from_slice(bytes)?;
        let checksum = saved.checksum()?;
        if saved.crc.is_some_and(|crc| crc != checksum) {
            return Err(io::Error::other("its checksum does not match"));
        }
        Ok(saved)
    }
}

/// Erasures of one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PendingWipe {
    /// The time of the oldest erasure.
    since_ms: u64,
    /// The log index of the newest erasure.
    upto: u64,
}

impl PendingWipe {
    fn and(self, other: Self) -> Self {
        Self { since_ms: self.since_ms.min(other.since_ms), upto: self.upto.max(other.upto) }
    }
}

/// What a wipe covers. Returned by [`Wipes::begin`].
#[derive(Debug, Clone, Default)]
pub(crate) struct Covered {
    removed: BTreeMap<u16, u64>,
    /// The groups that the wipe could not finish, each with the damaged file that it waits for.
    pub(crate) held: BTreeMap<u16, u32>,
}

/// How far a node has wiped its files, as reported to other nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WipeReport {
    /// Up to which log index everything that was erased is gone, for each group with a replica on the node.
    pub wiped: BTreeMap<u16, u64>,
    /// The groups of removed replicas whose data may still be there.
    pub removed: BTreeSet<u16>,
    /// When the next wipe begins. `None` if no wipe is pending.
    pub due_at: Option<u64>,
    /// What the wipe under way waits for.
    pub waits_for: Option<String>,
    /// The groups whose erased data may be in a damaged file that must be kept, each with that file's name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub held: BTreeMap<u16, String>,
    /// The age of the node's oldest unfinished request for a fork, which may still need an erased source. 0
    /// if it has none.
    #[serde(default)]
    pub forking_ms: Option<u64>,
    /// Whether the node is configured with an archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_archive: Option<bool>,
}

impl WipeReport {
    /// Whether no file of the node has anything that was erased from a group up to this log index.
    pub fn has_wiped(&self, group: u16, index: u64) -> bool {
        !self.removed.contains(&group) && self.wiped.get(&group).is_none_or(|upto| *upto >= index)
    }

    /// The greatest log index for which [`Self::has_wiped`] is true, or 0.
    pub fn wiped_upto(&self, group: u16) -> u64 {
        let upto = self.wiped.get(&group).copied().unwrap_or(u64::MAX);
        if self.removed.contains(&group) { 0 } else { upto }
    }
}

impl Wipes {
    /// Reads `wiped.json` and keeps it up to date from now on. Returns false if there is none that can be
    /// read.
    pub(crate) fn attach(&self, file: &Path) -> bool {
        let _ = self.file.set(file.to_owned());
        let read = std::fs::read(file).and_then(|bytes| Saved::decode(&bytes));
        match read {
            Ok(saved) => {
                self.state.lock().saved = saved;
                true
            }
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    warn!(event = "wiped_unreadable", file = %file.display(), %error);
                }
                false
            }
        }
    }

    /// Schedules a wipe of what the entry at this index of a group's log erased at `at_ms`. Call this before
    /// the group counts as having applied the entry. Does no IO.
    pub fn schedule(&self, at_ms: u64, group: u16, index: u64) {
        let mut state = self.state.lock();
        if state.saved.wiped.get(&group).is_none_or(|upto| index > *upto) {
            let wipe = PendingWipe { since_ms: at_ms, upto: index };
            add(&mut state.pending, group, wipe);
        }
    }

    /// Marks a group as wiped up to this log index, because no file here ever contained the erased data. Does
    /// IO.
    pub(super) fn skip(&self, group: u16, upto: u64) {
        if upto > self.state.lock().saved.wiped.get(&group).copied().unwrap_or(0) {
            // A failure only costs a wipe.
            let _ = self.save(|saved| _ = saved.wiped.insert(group, upto));
        }
    }

    /// Schedules a wipe of these groups' replicas, which are being removed, or may have been before
    /// `wiped.json` existed. Durable on return.
    pub(crate) fn schedule_removed(&self, groups: impl IntoIterator<Item = u16>) -> io::Result<()> {
        let now = now_ms();
        let groups: Vec<(u16, u64)> = {
            let state = self.state.lock();
            // If a replica already had a pending wipe, keep its earlier deadline.
            let since = |group: u16| state.pending.get(&group).map_or(now, |wipe| wipe.since_ms.min(now));
            groups.into_iter().map(|group| (group, since(group))).collect()
        };
        self.save(|saved| {
            for (group, since_ms) in &groups {
                saved.wiped.remove(group);
                saved.removed.insert(*group, *since_ms);
            }
        })?;
        groups.iter().for_each(|(group, _)| self.forget(*group));
        Ok(())
    }

    /// Drops a group's pending wipes, because its removed replica's state was deleted, including the
    /// erasures. What the replica has left in the files is covered by [`Wipes::schedule_removed`].
    pub(super) fn forget(&self, group: u16) {
        let mut state = self.state.lock();
        state.pending.remove(&group);
        state.covered.remove(&group);
    }

    /// When the next wipe should begin, if erased data must be gone `within` this time. The wipe gets the
    /// second half of that time. `None` if no wipe is pending.
    ///
    /// An erasure time in the future comes from a wrong clock and says nothing of the data's age, so the wipe
    /// is due now.
    pub fn due_at(&self, within: Duration) -> Option<u64> {
        let state = self.state.lock();
        let oldest = state.oldest(|group| !state.held.contains_key(&group));
        let is_in_future = |at_ms: u64| at_ms > now_ms() + TOLERANCE.as_millis() as u64;
        oldest.map(|oldest| if is_in_future(oldest) { 0 } else { oldest + within.as_millis() as u64 / 2 })
    }

    pub(crate) fn is_due(&self, within: Duration) -> bool {
        self.due_at(within).is_some_and(|at| at <= now_ms())
    }

    /// The age of the oldest data that still has to be wiped. Zero if no wipe is pending.
    pub(crate) fn oldest_age(&self) -> Duration {
        self.oldest().map_or(Duration::ZERO, |at| Duration::from_millis(now_ms().saturating_sub(at)))
    }

    fn oldest(&self) -> Option<u64> {
        self.state.lock().oldest(|_| true)
    }

    /// Makes the groups due again whose file is not among the `damaged` ones any more.
    pub(crate) fn release(&self, damaged: &BTreeSet<u32>) {
        self.state.lock().held.retain(|_, file| damaged.contains(file));
    }

    /// Returns a channel with the number of finished wipes since the start.
    pub(crate) fn finished(&self) -> watch::Receiver<u64> {
        self.finished.subscribe()
    }

    /// The report for other nodes. `hosted` are the groups with a replica here.
    pub(crate) fn report(&self, hosted: impl Iterator<Item = u16>, within: Duration) -> WipeReport {
        let due_at = self.due_at(within);
        let state = self.state.lock();
        let Saved { wiped, removed, .. } = &state.saved;
        WipeReport {
            wiped: hosted.map(|group| (group, wiped.get(&group).copied().unwrap_or(0))).collect(),
            removed: removed.keys().copied().collect(),
            due_at,
            waits_for: state.waits_for.clone(),
            held: state.held.iter().map(|(group, file)| (*group, file_name(*file))).collect(),
            forking_ms: None,
            has_archive: None,
        }
    }

    /// Begins a wipe that covers everything pending so far. Read the groups' applied indexes only after this
    /// call.
    pub(crate) fn begin(&self) -> Covered {
        let mut state = self.state.lock();
        let pending = std::mem::take(&mut state.pending);
        state.held.retain(|group, _| !pending.contains_key(group));
        pending.into_iter().for_each(|(group, wipe)| add(&mut state.covered, group, wipe));
        Covered { removed: state.saved.removed.clone(), held: BTreeMap::new() }
    }

    /// Notes what the wipe under way waits for.
    pub(crate) fn wait_for(&self, what: Option<String>) {
        self.state.lock().waits_for = what;
    }

    /// The wipe is finished: everything that was erased up to these log indexes is gone, by group, and all
    /// that the covered replicas left, except in the groups that are held. Durable on return.
    pub(crate) fn finish(&self, covered: &Covered, wiped: &BTreeMap<u16, u64>) -> io::Result<()> {
        let held = &covered.held;
        self.save(|saved| {
            // A replica that was removed during the wipe has another time, and stays for the next wipe.
            saved
                .removed
                .retain(|group, at| held.contains_key(group) || covered.removed.get(group) != Some(&*at));
            let still_here = wiped.iter().filter(|(group, _)| !saved.removed.contains_key(*group));
            let still_here = still_here.filter(|(group, _)| !held.contains_key(*group));
            saved.wiped.extend(still_here.map(|(group, upto)| (*group, *upto)));
        })?;
        let mut state = self.state.lock();
        state.held = held.clone();
        let State { saved, pending, covered, waits_for, .. } = &mut *state;
        for wipes in [covered, pending] {
            wipes.retain(|group, wipe| saved.wiped.get(group).is_none_or(|upto| wipe.upto > *upto));
        }
        *waits_for = None;
        drop(state);
        self.finished.send_modify(|count| *count += 1);
        Ok(())
    }

    fn save(&self, change: impl FnOnce(&mut Saved)) -> io::Result<()> {
        let _one_at_a_time = self.saving.lock();
        let mut saved = self.state.lock().saved.clone();
        change(&mut saved);
        saved.crc = Some(saved.checksum()?);
        if let Some(file) = self.file.get() {
            files::replace(file, &serde_json::to_vec(&saved)?)?;
        }
        self.state.lock().saved = saved;
        Ok(())
    }
}

impl State {
    /// The time of the oldest data that must be wiped. Covered erasures and removed replicas are only
    /// included for the groups that `counts` accepts.
    fn oldest(&self, counts: impl Fn(u16) -> bool) -> Option<u64> {
        let covered = self.covered.iter().map(|(group, wipe)| (group, &wipe.since_ms));
        let earlier = covered.chain(&self.saved.removed).filter(|(group, _)| counts(**group));
        self.pending.values().map(|wipe| wipe.since_ms).chain(earlier.map(|(_, since_ms)| *since_ms)).min()
    }
}

fn add(wipes: &mut BTreeMap<u16, PendingWipe>, group: u16, wipe: PendingWipe) {
    wipes.entry(group).and_modify(|known| *known = known.and(wipe)).or_insert(wipe);
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3_600);

    #[test]
    fn a_wipe_covers_what_was_pending_when_it_began() {
        let wipes = Wipes::default();
        assert_eq!(wipes.due_at(DAY), None);
        for (at, index) in [(5_000, 7), (4_000, 9)] {
            wipes.schedule(at, 1, index);
        }
        assert_eq!(wipes.due_at(Duration::from_secs(2)), Some(5_000), "half the time after the oldest");
        let covered = wipes.begin();
        wipes.schedule(6_000, 1, 10);
        wipes.schedule(6_500, 2, 3);
        assert_eq!(wipes.oldest(), Some(4_000), "until the wipe is finished");
        wipes.finish(&covered, &[(1, 9), (2, 3)].into()).unwrap();
        assert_eq!(wipes.oldest(), Some(6_000));
        // A start learns of old erasures again.
        wipes.schedule(4_000, 1, 9);
        assert_eq!(wipes.oldest(), Some(6_000));

        let report = wipes.report([1, 2, 3].into_iter(), DAY);
        let has_wiped =
            [(1, 9), (1, 10), (2, 3), (3, 1), (4, 1)].map(|(group, at)| report.has_wiped(group, at));
        assert_eq!(has_wiped, [true, false, true, false, true]);
    }

    #[test]
    fn a_date_in_the_future_delays_no_wipe() {
        for (ahead_ms, is_due) in [(1_000, false), (3_600_000, true)] {
            let wipes = Wipes::default();
            wipes.schedule(now_ms() + ahead_ms, 1, 9);
            assert_eq!(wipes.is_due(DAY), is_due);
        }
    }

    #[test]
    fn a_failed_wipe_stays_pending() {
        let wipes = Wipes::default();
        wipes.schedule(4_000, 1, 9);
        wipes.begin();
        wipes.wait_for(Some("room".into()));
        assert_eq!(wipes.report([1].into_iter(), DAY).waits_for.as_deref(), Some("room"));
        wipes.schedule(5_000, 1, 10);
        let covered = wipes.begin();
        assert_eq!(wipes.oldest(), Some(4_000));
        wipes.finish(&covered, &[(1, 10)].into()).unwrap();
        assert_eq!((wipes.oldest(), wipes.report([1].into_iter(), DAY).waits_for), (None, None));
    }

    #[test]
    fn a_held_group_is_due_again_once_its_file_is_gone() {
        let wipes = Wipes::default();
        wipes.schedule(4_000, 1, 9);
        wipes.finish(&Covered { held: [(1, 7)].into(), ..wipes.begin() }, &[(1, 9)].into()).unwrap();
        wipes.release(&[7].into());
        assert!(!wipes.report([1].into_iter(), DAY).has_wiped(1, 9));
        assert_eq!((wipes.oldest(), wipes.is_due(DAY)), (Some(4_000), false));
        wipes.release(&[].into());
        assert!(wipes.is_due(DAY));
    }

    #[test]
    fn an_erasure_that_was_not_applied_yet_stays_pending() {
        let wipes = Wipes::default();
        wipes.schedule(4_000, 1, 9);
        let covered = wipes.begin();
        wipes.finish(&covered, &[(1, 8)].into()).unwrap();
        assert_eq!(wipes.oldest(), Some(4_000));
    }

    #[test]
    fn a_removed_replica_leaves_one_pending_wipe() {
        let wipes = Wipes::default();
        wipes.schedule(4_000, 1, 9);
        wipes.schedule_removed([1]).unwrap();
        assert_eq!(wipes.oldest(), Some(4_000), "as if it was still there");
        // It applies an entry before it ends.
        wipes.schedule(3_000, 1, 10);
        wipes.forget(1);
        wipes.finish(&wipes.begin(), &BTreeMap::new()).unwrap();
        assert_eq!(wipes.oldest(), None);
    }

    #[test]
    fn removed_replicas_are_remembered_until_their_data_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("wiped.json");
        let open = || {
            let wipes = Wipes::default();
            (wipes.attach(&file), wipes)
        };
        let (is_known, wipes) = open();
        assert!(!is_known);
        wipes.finish(&wipes.begin(), &[(1, 5), (2, 5)].into()).unwrap();
        wipes.schedule_removed([1]).unwrap();
        drop(wipes);

        let (is_known, wipes) = open();
        let report = |wipes: &Wipes| wipes.report([1, 2].into_iter(), DAY);
        assert!(is_known && wipes.oldest().is_some());
        assert!(!report(&wipes).has_wiped(1, 1) && report(&wipes).has_wiped(2, 5));
        let covered = wipes.begin();
        // Another replica of the group came and went while the files were wiped.
        let before = now_ms();
        while now_ms() == before {
            std::thread::yield_now();
        }
        wipes.schedule_removed([1]).unwrap();
        wipes.finish(&covered, &[(1, 9), (2, 9)].into()).unwrap();
        assert!(!report(&wipes).has_wiped(1, 1) && report(&wipes).has_wiped(2, 9));
        wipes.finish(&wipes.begin(), &[(2, 9)].into()).unwrap();
        drop(wipes);
        assert_eq!(open().1.oldest(), None);

        let wrong_digit = std::fs::read_to_string(&file).unwrap().replace(r#""2":9"#, r#""2":8"#);
        for damaged in [wrong_digit.as_str(), "{"] {
            std::fs::write(&file, damaged).unwrap();
            assert!(!open().0, "damage is like a missing file");
        }
    }

    #[test]
    fn golden_bytes() {
        let saved = Saved { wiped: [(1, 5)].into(), removed: [(256, 7)].into(), crc: None };
        let text = r#"{"wiped":{"1":5},"removed":{"256":7}}"#;
        assert_eq!(serde_json::to_string(&saved).unwrap(), text);
        assert_eq!(Saved::decode(text.as_bytes()).unwrap(), saved);
        assert_eq!(saved.checksum().unwrap(), crc32c::crc32c(br#"[{"1":5},{"256":7}]"#));
        assert_eq!(serde_json::from_str::<Saved>(r#"{"later":1}"#).unwrap(), Saved::default());
    }
}
