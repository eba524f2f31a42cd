//! Decides which sealed files a round removes, after it has moved the bodies that are still in use. This is
//! pure code.

use std::collections::{BTreeMap, BTreeSet};

use crate::journal::sealed::{SEALED_FILE_BYTES, SealedStats};
use crate::store::{SealedUse, Survey};

/// Each round leaves a group's last file unfinished. A group that seals more merges its small files once it
/// has this many.
const SMALL_FILES_MAX: usize = 8;
const SMALL_FILE_BYTES: u64 = SEALED_FILE_BYTES as u64 / 4;

/// The sealed files to remove.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Obsolete {
    /// The files' numbers, by the group that uses them. The key is `None` for files that no group uses, or
    /// several groups.
    pub(super) files: BTreeMap<Option<u16>, BTreeSet<u32>>,
    /// About how many bytes of disk space the removal gains.
    pub(super) dead_bytes: u64,
    /// How many bytes of live text must be moved out of the files.
    pub(super) live_text_bytes: u64,
}

impl Obsolete {
    /// Chooses the files of which more than `dead_percent` is unused. With 0, chooses all files that may
    /// contain erased data.
    pub(super) fn choose(files: &BTreeMap<u32, SealedStats>, survey: &Survey, dead_percent: u64) -> Self {
        let mut obsolete = Self::default();
        let mut small: BTreeMap<u16, Vec<(u32, u64)>> = BTreeMap::new();
        let mut surveyed_bytes = 0;
        for (&number, file) in files {
            let used = survey.sealed.get(&number);
            if used.is_none() && survey.is_estimate {
                continue;
            }
            surveyed_bytes += file.file_bytes;
            let group = used.and_then(|used| used.group);
            let live = used.map_or(0, |used| used.text_bytes);
            let dead = unused_bytes(file, used);
            let text = live + dead;
            if dead * 100 > text * dead_percent {
                obsolete.add(group, number, live);
                obsolete.dead_bytes += share(file.file_bytes, dead, text);
            } else if let Some(group) = group
                && file.file_bytes < SMALL_FILE_BYTES
                && live < 4 * SEALED_FILE_BYTES as u64
                && survey.idle_groups.contains(&group)
            {
                small.entry(group).or_default().push((number, live));
            }
        }
        for (group, small) in small.into_iter().filter(|(_, small)| small.len() >= SMALL_FILES_MAX) {
            small.into_iter().for_each(|(number, live)| obsolete.add(Some(group), number, live));
        }
        let all_bytes = files.values().map(|file| file.file_bytes).sum();
        Self { dead_bytes: share(obsolete.dead_bytes, all_bytes, surveyed_bytes), ..obsolete }
    }

    pub(super) fn add(&mut self, group: Option<u16>, number: u32, live_text_bytes: u64) {
        if self.files.entry(group).or_default().insert(number) {
            self.live_text_bytes += live_text_bytes;
        }
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = u32> {
        self.files.values().flatten().copied()
    }
}

/// How many bytes of a file's text are not in use. 0 proves that the file contains no erased data.
pub(super) fn unused_bytes(file: &SealedStats, used: Option<&SealedUse>) -> u64 {
    let live = used.map_or(0, |used| used.text_bytes);
    // Assume unused bytes if the header is unreadable, or if records also refer to a lost file with this
    // number.
    let is_its_own = used.is_none_or(|used| used.group.is_some());
    file.text_bytes.filter(|_| is_its_own).and_then(|text| text.checked_sub(live)).unwrap_or(live + 1)
}

fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    (u128::from(bytes) * u128::from(part) / u128::from(whole.max(1))) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Files of group 3 with 1,000 bytes of text in 400 bytes, and how much of that text is in use.
    fn files(live: &[u64]) -> (BTreeMap<u32, SealedStats>, Survey) {
        let file = SealedStats { file_bytes: 400, text_bytes: Some(1_000) };
        let used = (0..).zip(live).filter(|(_, live)| **live > 0);
        let sealed =
            used.map(|(number, live)| (number, SealedUse { group: Some(3), text_bytes: *live })).collect();
        ((0..).zip(live).map(|(number, _)| (number, file)).collect(), Survey { sealed, ..Survey::default() })
    }

    #[test]
    fn a_pass_takes_mostly_dead_files_and_a_wipe_all_with_a_dead_byte() {
        let (mut files, survey) = files(&[1_000, 999, 250, 0, 1_000]);
        let pass = Obsolete::choose(&files, &survey, 50);
        assert_eq!(pass.files, [(None, [3].into()), (Some(3), [2].into())].into());
        assert_eq!((pass.dead_bytes, pass.live_text_bytes), (700, 250));
        files.insert(4, SealedStats { file_bytes: 400, text_bytes: None });
        assert_eq!(Vec::from_iter(Obsolete::choose(&files, &survey, 0).numbers()), [3, 1, 2, 4]);
    }

    #[test]
    fn a_file_with_the_number_of_a_lost_one_may_have_erased_text() {
        let (files, mut survey) = files(&[1_500, 1_000]);
        survey.sealed.insert(1, SealedUse { group: None, text_bytes: 1_000 });
        let wipe = Obsolete::choose(&files, &survey, 0);
        assert_eq!(wipe.files, [(None, [1].into()), (Some(3), [0].into())].into());
    }

    #[test]
    fn a_sample_says_nothing_about_the_files_of_other_groups() {
        let (files, survey) = files(&[250, 0, 0]);
        let estimate = Obsolete::choose(&files, &Survey { is_estimate: true, ..survey }, 50);
        assert_eq!((Vec::from_iter(estimate.numbers()), estimate.dead_bytes), (vec![0], 900));
    }

    #[test]
    fn only_a_group_that_seals_merges_its_small_files() {
        let merged = |count: usize, idle_groups: &[u16]| {
            let (files, survey) = files(&vec![1_000; count]);
            let survey = Survey { idle_groups: idle_groups.iter().copied().collect(), ..survey };
            Obsolete::choose(&files, &survey, 50).numbers().count()
        };
        assert_eq!([merged(8, &[3]), merged(7, &[3]), merged(8, &[2])], [8, 0, 0]);
    }
}
