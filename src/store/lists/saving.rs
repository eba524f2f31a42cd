//! Saves the lists to the index, and finds them there at the next start.
//!
//! A header names the runs, and has a fingerprint of what they were built from: the applied position of each
//! group in the index, and the indexed keys. If the fingerprint does not match at a start, the lists are
//! rebuilt. That happens after a crash between the first group's checkpoint and the write of the header, and
//! after a release without lists has run.

use std::mem;
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use super::entry::{self, Label, ListPosition};
use super::gaps::Gaps;
use super::merge::Merge;
use super::run::{self, ListChange, Run, RunWriter};
use super::{Completeness, ListSettings, Lists, State};
use crate::store::StoreError;
use crate::store::index::records::{self, Tally};
use crate::store::index::{Applied, Batch, IndexError, value};

/// Maximum number of runs after a save. A read may look into each of them.
const RUNS_MAX: usize = 6;
/// Changes in memory at which [`Lists::save_if_large`] saves them.
const FRESH_MAX: usize = if cfg!(test) { 16 } else { 1 << 16 };
/// How many changes [`Lists::for_each_saved`] reads while a save has to wait.
const CHANGES_AT_A_TIME: usize = if cfg!(test) { 3 } else { 4_096 };

/// The key of the header. See [`run`] for the prefix.
const HEADER: [u8; 3] = [0xFF, 0xFF, 0];
const VERSION: u8 = 1;

/// What the index has of the lists.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Header {
    /// The [`State::fingerprint`] when the header was written.
    fingerprint: u64,
    next_run: u32,
    /// Newest first.
    runs: Vec<Run>,
}

impl Header {
    fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        out.extend_from_slice(&self.fingerprint.to_le_bytes());
        out.extend_from_slice(&self.next_run.to_le_bytes());
        for run in &self.runs {
            out.extend_from_slice(&run.number.to_le_bytes());
            for field in [run.changes, run.newest_ms, run.blocks.records] {
                out.extend_from_slice(&field.to_le_bytes());
            }
            out.extend_from_slice(&run.blocks.digest.to_le_bytes());
        }
        out
    }

    /// `None` if it is malformed or of another version.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (version, rest) = bytes.split_first()?;
        let (fingerprint, rest) = rest.split_first_chunk()?;
        let (next_run, mut rest) = rest.split_first_chunk()?;
        let mut runs = Vec::new();
        while !rest.is_empty() {
            let (number, after) = rest.split_first_chunk()?;
            let (changes, after) = after.split_first_chunk()?;
            let (newest_ms, after) = after.split_first_chunk()?;
            let (records, after) = after.split_first_chunk()?;
            let (digest, after) = after.split_first_chunk()?;
            runs.push(Run {
                number: u32::from_le_bytes(*number),
                changes: u64::from_le_bytes(*changes),
                newest_ms: u64::from_le_bytes(*newest_ms),
                blocks: Tally { records: u64::from_le_bytes(*records), digest: u128::from_le_bytes(*digest) },
            });
            rest = after;
        }
        let fingerprint = u64::from_le_bytes(*fingerprint);
        let next_run = u32::from_le_bytes(*next_run);
        (*version == VERSION).then_some(Self { fingerprint, next_run, runs })
    }
}

impl Lists {
    /// Finds the lists in the index. Call it once, when the groups are open and before anything is applied.
    pub(crate) fn open(&self, mut settings: ListSettings) -> Result<(), IndexError> {
        settings.metadata_keys.sort();
        settings.metadata_keys.dedup();
        // Only the first call counts.
        let _ = self.settings.set(settings);
        let saved = records::load(&*self.engine, &HEADER)?;
        let header = saved.as_deref().and_then(Header::decode).unwrap_or_default();
        let mut next_run = self.next_run.lock();
        // A crash may have left a part of the next run.
        run::remove_from(&*self.engine, header.next_run)?;
        *next_run = header.next_run;
        let mut state = self.state.lock();
        let is_new = saved.is_none() && state.groups.values().all(Option::is_none);
        state.completeness = if is_new {
            Completeness::Complete
        } else if header.fingerprint == state.fingerprint(self.keys()) {
            state.runs = Arc::new(header.runs);
            Completeness::Unchecked
        } else {
            Completeness::Partial
        };
        Ok(())
    }

    /// Whether the lists have every conversation. If the index has them from an earlier process, reads them
    /// once to see whether anything is missing.
    pub(crate) fn check(&self) -> Result<bool, IndexError> {
        let _next_run = self.next_run.lock();
        let (completeness, runs) = {
            let state = self.state.lock();
            (state.completeness, state.runs.clone())
        };
        if completeness == Completeness::Complete {
            return Ok(true);
        }
        let found = run::survey(&*self.engine)?;
        let is_intact = runs.iter().all(|run| found.get(&run.number) == Some(&run.blocks));
        for number in found.into_keys() {
            if !is_intact || runs.iter().all(|run| run.number != number) {
                run::remove(&*self.engine, number)?;
            }
        }
        let mut state = self.state.lock();
        if !is_intact {
            state.runs = Arc::default();
        }
        let is_complete = is_intact && completeness == Completeness::Unchecked;
        state.completeness = if is_complete { Completeness::Complete } else { Completeness::Partial };
        Ok(is_complete)
    }

    /// Call it once every conversation was added.
    pub(crate) fn completed(&self) -> Result<(), IndexError> {
        {
            // Wait for a running check, which would otherwise mark the lists as incomplete again.
            let _next_run = self.next_run.lock();
            self.state.lock().completeness = Completeness::Complete;
        }
        self.save()
    }

    /// Records a group's applied position in the index.
    pub(in crate::store) fn group_saved(&self, group: u16, upto: Option<Applied>) {
        self.state.lock().groups.insert(group, upto);
    }

    /// Saves the lists if there is much to save. Groups that are filled without checkpoints call this.
    pub(in crate::store) fn save_if_large(&self) -> Result<(), IndexError> {
        let is_large = self.state.lock().fresh.len() >= FRESH_MAX;
        if is_large { self.save() } else { Ok(()) }
    }

    /// Writes what has changed since the last call. Call it after the checkpoints of groups, and before the
    /// index is synced. After an error the node must stop.
    pub(in crate::store) fn save(&self) -> Result<(), IndexError> {
        self.save_and_merge(runs_to_merge)
    }

    /// Calls `look` with every position of every saved list. It may miss what is saved meanwhile.
    pub(crate) fn for_each_saved(
        &self,
        mut look: impl FnMut(Label, &ListPosition) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.check()?;
        let mut changes = self.saved_after(&[])?;
        while let Some((last, _)) = changes.last() {
            for (entry, _) in changes.iter().filter(|(_, is_added)| *is_added) {
                let (label, position) = entry::decode(entry)?;
                look(label, &position)?;
            }
            changes = self.saved_after(last)?;
        }
        Ok(())
    }

    /// The next few changes that the runs have after this entry.
    fn saved_after(&self, from: &[u8]) -> Result<Vec<ListChange>, IndexError> {
        let _next_run = self.next_run.lock();
        let runs = self.state.lock().runs.clone();
        self.read_runs(&runs, from).take(CHANGES_AT_A_TIME).collect()
    }

    fn read_runs<'a>(&'a self, runs: &'a [Run], from: &'a [u8]) -> Merge<'a> {
        let mut merge = Merge::new();
        runs.iter().for_each(|run| merge.add(from.into(), run.read(&*self.engine, from)));
        merge
    }

    /// Saves the lists and merges all their runs into one. Until then, a removed entry still keeps its
    /// conversation's ID in the index.
    pub(crate) fn renew(&self) -> Result<(), IndexError> {
        // Check first, because merging would hide that a run has lost blocks.
        self.check()?;
        self.save_and_merge(<[u64]>::len)
    }

    /// `count_of` tells how many of the newest runs to merge, given the number of changes in each.
    fn save_and_merge(&self, count_of: impl Fn(&[u64]) -> usize) -> Result<(), IndexError> {
        let mut next_run = self.next_run.lock();
        let (changes, fingerprint, mut runs) = {
            let mut state = self.state.lock();
            state.saving = Arc::new(mem::take(&mut state.fresh));
            state.readded.clear();
            (state.saving.clone(), state.fingerprint(self.keys()), state.runs.to_vec())
        };
        if !changes.is_empty() {
            let mut writer = RunWriter::new(&*self.engine, *next_run);
            changes.iter().try_for_each(|(entry, is_added)| writer.push(entry, *is_added))?;
            runs.insert(0, writer.finish()?);
            *next_run += 1;
        }
        self.install(Header { fingerprint, next_run: *next_run, runs: runs.clone() })?;

        let count = count_of(&runs.iter().map(|run| run.changes).collect::<Vec<_>>());
        if count > 0 {
            let merged = self.merge(*next_run, &runs, count)?;
            *next_run += 1;
            let unused: Vec<Run> = runs.splice(..count, merged).collect();
            self.install(Header { fingerprint, next_run: *next_run, runs })?;
            unused.iter().try_for_each(|run| run::remove(&*self.engine, run.number))?;
        }
        Ok(())
    }

    /// Writes the newest `count` runs as one. `None` if nothing is left of them.
    fn merge(&self, number: u32, runs: &[Run], count: usize) -> Result<Option<Run>, IndexError> {
        // A removed entry hides the same one in older runs.
        let has_older = count < runs.len();
        let mut writer = RunWriter::new(&*self.engine, number);
        for change in self.read_runs(&runs[..count], &[]) {
            let (entry, is_added) = change?;
            if is_added || has_older {
                writer.push(&entry, is_added)?;
            }
        }
        Ok(Some(writer.finish()?).filter(|run| run.changes > 0))
    }

    /// Writes the header, and makes reads use its runs, which include the changes that were being saved.
    fn install(&self, header: Header) -> Result<(), IndexError> {
        let mut batch = Batch::default();
        for (physical, record) in value::encode(&HEADER, &header.encode()) {
            batch.put(physical, record);
        }
        self.engine.write(batch)?;
        let mut state = self.state.lock();
        state.runs = Arc::new(header.runs);
        state.saving = Arc::default();
        state.gaps = Gaps::default();
        Ok(())
    }
}

impl State {
    /// A hash of what the lists are built from: the groups' saved positions and the indexed keys. 0 if the
    /// lists lack conversations.
    fn fingerprint(&self, keys: &[String]) -> u64 {
        if self.completeness == Completeness::Partial {
            return 0;
        }
        // Lists that were made with a lower seed lack the due conversations, or the order by creation.
        let mut hasher = Xxh3::with_seed(2);
        for (group, upto) in &self.groups {
            let Some(Applied { term, leader, index }) = upto else { continue };
            for field in [u64::from(*group), *term, *leader, *index] {
                hasher.update(&field.to_le_bytes());
            }
        }
        for key in keys {
            hasher.update(key.as_bytes());
            // Lists that were made with 0 here lack the elements of arrays.
            hasher.update(&[1]);
        }
        hasher.digest().max(1)
    }
}

/// How many of the newest runs to merge, given the number of changes in each run, newest first.
///
/// Each run that is no larger than all newer ones together is merged. So a change is written again only when
/// the lists around it have doubled, and obsolete changes take no more room than current ones.
fn runs_to_merge(changes: &[u64]) -> usize {
    if changes.len() <= RUNS_MAX {
        return 0;
    }
    let mut count = 2;
    let mut newer = 0;
    for (at, run) in changes.iter().enumerate() {
        if *run <= newer {
            count = count.max(at + 1);
        }
        newer += run;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_header() {
        let run = Run { number: 1, changes: 2, newest_ms: 3, blocks: Tally { records: 4, digest: 5 } };
        let header = Header { fingerprint: 6, next_run: 7, runs: vec![run] };
        let mut expected = vec![1, 6, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1, 0, 0, 0];
        for field in [2_u64, 3, 4] {
            expected.extend_from_slice(&field.to_le_bytes());
        }
        expected.extend_from_slice(&5_u128.to_le_bytes());
        assert_eq!(header.encode(), expected);
        assert_eq!(Header::decode(&expected), Some(header));
        assert_eq!(Header::decode(&expected[..40]), None);
        expected[0] = 2;
        assert_eq!(Header::decode(&expected), None, "another version");
    }

    #[test]
    fn small_runs_are_merged_and_large_ones_stay() {
        assert_eq!(runs_to_merge(&[1; RUNS_MAX]), 0);
        assert_eq!(runs_to_merge(&[1; RUNS_MAX + 1]), RUNS_MAX + 1);
        assert_eq!(runs_to_merge(&[1, 1, 1, 1, 1, 1, 100]), 6);
        assert_eq!(runs_to_merge(&[1, 2, 4, 8, 16, 32, 64]), 2, "at least two");
    }

    /// Each save adds one run of the same size. Changes that were merged never hide each other here.
    #[test]
    fn merging_costs_little_and_leaves_few_runs() {
        let mut runs = Vec::new();
        let mut written = 0;
        for _ in 0..10_000 {
            runs.insert(0, 1);
            written += 1;
            let count = runs_to_merge(&runs);
            if count > 0 {
                let merged: u64 = runs.drain(..count).sum();
                runs.insert(0, merged);
                written += merged;
            }
            assert!(runs.len() <= RUNS_MAX);
        }
        assert!(written < 15 * 10_000, "{written} changes were written");
    }
}
