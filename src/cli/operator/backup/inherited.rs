//! The erasures that a restored cluster takes over. Otherwise `fastpaca erasures --since` would not list
//! them, and the restore of an older backup, or an import, would bring back what was erased.

use std::collections::BTreeMap;
use std::path::Path;

use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;

use super::erased::{CLOCKS_DIFFER_MS, Erased, Erasure, milliseconds};
use super::file::Reader;
use crate::archive::ArchivedErasure;
use crate::cli::client::Client;
use crate::cli::operator::restoring::PATH;
use crate::clock::now_ms;
use crate::conversation::{IdDigest, MAX_RESTORED_ERASURES, RestoredErasure, RestoredErasures};

/// Number of entries that are sent concurrently.
const CONCURRENCY: usize = 16;

#[derive(Default)]
pub(in crate::cli) struct Inherited {
    /// By group, ID and seq.
    erasures: BTreeMap<(u8, IdDigest, u64), RestoredErasure>,
    /// What was erased up to this time may be missing.
    forgotten_ms: u64,
}

impl Inherited {
    pub(super) fn add<'a>(&mut self, erasures: impl Iterator<Item = &'a Erasure>) -> Result<(), String> {
        for erasure in erasures {
            self.insert(erasure.group, erasure.restored()?);
        }
        Ok(())
    }

    /// Adds the erasures at the end of a backup.
    pub(super) fn add_backup(&mut self, path: &Path) -> Result<(), String> {
        let mut reader = Reader::open(path)?;
        let begun_at = reader.header().begun_at.parse().map_err(|error: jiff::Error| error.to_string())?;
        while let Some(erasures) = reader.next_erased()? {
            self.add(erasures.iter())?;
        }
        let since_it_began = milliseconds(begun_at).saturating_sub(CLOCKS_DIFFER_MS);
        self.lack_until(reader.end()?.forgotten_ms.unwrap_or(since_it_began));
        Ok(())
    }

    /// Adds the erased conversations of an archive. It knows neither their times, nor what it has missed.
    pub(in crate::cli) fn add_archive(&mut self, erasures: &[ArchivedErasure]) {
        let at_ms = now_ms();
        for &ArchivedErasure { group, id, seq, below_version, .. } in erasures.iter().filter(|it| it.seq == 0)
        {
            self.insert(Some(group), RestoredErasure { id, seq, below_version, at_ms });
        }
        self.lack_until(at_ms.saturating_sub(CLOCKS_DIFFER_MS));
    }

    fn insert(&mut self, group: Option<u16>, erasure: RestoredErasure) {
        // In another group, the erasure would not raise the versions of the ID's next conversation. Later
        // restores would take that conversation for the erased one.
        let Some(group) = group.and_then(|group| u8::try_from(group).ok()) else {
            return self.lack_until(erasure.at_ms);
        };
        let known = self.erasures.entry((group, erasure.id, erasure.seq)).or_insert(erasure);
        if known.below_version < erasure.below_version {
            *known = erasure;
        }
    }

    fn lack_until(&mut self, at_ms: u64) {
        self.forgotten_ms = self.forgotten_ms.max(at_ms);
    }

    /// Sends those that the cluster lacks. `known` are its erasures.
    pub(in crate::cli) async fn send(self, client: &Client, known: &Erased) -> Result<(), String> {
        let entries = stream::iter(self.entries(known));
        let sent =
            entries.map(async |entry| client.patiently(Method::POST, PATH, entry.encode()).await.map(drop));
        Ok(sent.buffer_unordered(CONCURRENCY).try_collect::<()>().await?)
    }

    fn entries(self, known: &Erased) -> Vec<RestoredErasures> {
        let forgotten_ms = self.forgotten_ms;
        let empty = |group| RestoredErasures { group, now_ms: now_ms(), forgotten_ms, erasures: Vec::new() };
        // An entry has each ID once. So the nth erasure of each ID goes to the nth list of its group.
        let mut lists = BTreeMap::<(u8, usize), Vec<RestoredErasure>>::new();
        let lacking = Vec::from_iter(self.erasures.into_iter().filter(|(_, erasure)| !known.covers(erasure)));
        for of_id in lacking.chunk_by(|(_, one), (_, next)| one.id == next.id) {
            for (nth, ((group, ..), erasure)) in of_id.iter().enumerate() {
                lists.entry((*group, nth)).or_default().push(*erasure);
            }
        }
        let mut entries = Vec::new();
        for ((group, _), list) in lists {
            let chunks = list.chunks(MAX_RESTORED_ERASURES);
            entries.extend(chunks.map(|chunk| RestoredErasures { erasures: chunk.to_vec(), ..empty(group) }));
        }
        // A list of erasures reports the latest such time of all groups, so one group is enough.
        if entries.is_empty() && forgotten_ms > 0 {
            entries.push(empty(0));
        }
        entries
    }
}
