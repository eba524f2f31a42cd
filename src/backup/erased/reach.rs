//! Collects erasures, and decides which saved conversation each of them is about.
//!
//! An erasure can only reach a conversation of its ID that was created below its version. That is certain
//! enough for the erasures that the conversation's own cluster remembers, since it continues the versions of
//! their IDs. A list may be older, or of another cluster, so the identity decides. If that is missing or
//! matches only in part, the erasure applies *in doubt*: the conversation is left out and named. The
//! restored cluster inherits only the erasure's version, so that another run can restore the conversation.

use std::collections::btree_map::Entry as Slot;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;

use super::list::{End, List};
use super::withdrawn::Withdrawals;
use super::{Applied, CONCURRENCY, Erasure, ErasureSet, milliseconds, of_group};
use crate::archive::ArchivedErasure;
use crate::backup::{BackupError, Invalid};
use crate::client::Client;
use crate::clock::now_ms;
use crate::conversation::{ConversationId, ERASURES_KEPT_MS, Identity, Likeness, RestoredErasure, Saved};
use crate::shards::placement::GROUPS;

/// No conversation has this identity. An erasure with it reaches none, but the versions of its ID continue
/// above it, and imports leave the ID out.
pub(super) const NOBODY: Identity = Identity { created_ms: 1, first_event_ms: 1, event_ms: 1 };

/// What a restore or an import leaves out.
#[derive(Debug, Clone, Default)]
pub(crate) struct Erased {
    pub(super) entries: BTreeMap<RestoredErasure, Entry>,
    /// The last line of each list, by the name of its file.
    pub(super) lists: BTreeMap<String, End>,
    pub(crate) withdrawals: Withdrawals,
    /// What was erased up to this time may be missing.
    pub(super) forgotten_ms: u64,
}

#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) group: Option<u16>,
    pub(super) source: Source,
    /// Set on a redaction once [`Erased::judge`] has found its conversation.
    pub(super) is_due: bool,
}

/// Where an erasure was found. If several sources have it, the variant that is declared last counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// The archive that is being restored, which has already deleted the erased rows. So any rows with the
    /// erased ID belong to a later conversation.
    Cleared,
    /// Lists of erasures, by the names of their files. The erasures of one list share the set.
    Lists(Arc<BTreeSet<String>>),
    Archive,
    Backup,
    /// The cluster that is being filled.
    Target,
}

/// Whether an erasure is about a conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    Not,
    /// The erasure would apply in doubt, but the cluster had forgotten it when the conversation was created.
    Forgotten,
    Doubt,
    Certain,
}

/// What becomes of a saved conversation. The texts name the lists that the verdict rests on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    Living,
    /// The conversation is kept, but only its creation date shows that it is not the erased one.
    Later(String),
    /// The conversation is left out, but may not be the erased one.
    Doubt(String),
    Erased,
}

impl Verdict {
    pub(crate) fn leaves_out(&self) -> bool {
        matches!(self, Verdict::Doubt(_) | Verdict::Erased)
    }

    /// What the operator must know, if anything.
    pub(crate) fn remark(&self) -> Option<String> {
        match self {
            Verdict::Living | Verdict::Erased => None,
            Verdict::Later(lists) => Some(format!(
                "kept, because it was created over 30 days after the erasure of its ID in {lists}"
            )),
            Verdict::Doubt(lists) => Some(format!(
                "left out in doubt, because the erasure of its ID may be that of another conversation. To get \
                 it back, repeat the command without {lists}"
            )),
        }
    }
}

impl Source {
    pub(super) fn lists(&self) -> impl Iterator<Item = &str> {
        let lists = if let Source::Lists(lists) = self { Some(&**lists) } else { None };
        lists.into_iter().flatten().map(String::as_str)
    }

    /// Whether an erasure from this source is withdrawn. Only an erasure that is known from lists alone can
    /// be withdrawn.
    fn has_withdrawn(&self, erasure: &RestoredErasure, withdrawals: &Withdrawals) -> bool {
        matches!(self, Source::Lists(_)) && withdrawals.contains(erasure)
    }

    pub(super) fn list(name: &str) -> Source {
        Source::Lists(Arc::new([name.to_owned()].into()))
    }
}

impl Erased {
    /// Collects the erasures in these lists.
    pub(crate) fn of_files(files: &[impl AsRef<Path>]) -> Result<Erased, BackupError> {
        let mut erased = Erased::default();
        for file in files.iter().map(AsRef::as_ref) {
            let name = file.display().to_string();
            let list = List::read(file).map_err(|error| Invalid(format!("{name}: {error}")))?;
            erased.add_list(name, list)?;
        }
        Ok(erased)
    }

    /// Adds the erasures of a list.
    pub(crate) fn add_list(&mut self, name: String, list: List) -> Result<(), Invalid> {
        let added = self.withdrawals.add(&list).and_then(|()| self.add(&list.erasures, &Source::list(&name)));
        added.map_err(|error| Invalid(format!("{name}: {error}")))?;
        if list.end.decision.is_some() {
            self.entries.retain(|erasure, entry| !entry.source.has_withdrawn(erasure, &self.withdrawals));
        } else {
            self.lists.insert(name, list.end);
        }
        Ok(())
    }

    /// Returns the warnings about incomplete lists and withdrawn erasures. A command prints them once it has
    /// added all lists.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let count = self.withdrawals.to_set().len();
        let withdrawn =
            (count > 0).then(|| format!("note: {count} erasures are withdrawn, and do not apply"));
        self.lists.iter().flat_map(|(name, end)| end.warnings(name)).chain(withdrawn)
    }

    pub(crate) fn into_set(self) -> ErasureSet {
        self.entries.into_iter().map(|(erasure, entry)| (erasure, entry.group)).collect()
    }

    /// Adds the erasures at the end of a backup.
    pub(crate) fn add_saved(&mut self, erasures: &[Erasure]) -> Result<(), Invalid> {
        self.add(erasures, &Source::Backup)
    }

    /// Adds all erasures of the cluster that is being filled.
    pub(crate) async fn add_target(&mut self, client: &Client) -> Result<(), BackupError> {
        let get = async |path: &str| client.patiently(Method::GET, path, Bytes::new()).await;
        let mut groups = stream::iter(0..GROUPS).map(|group| of_group(&get, group)).buffered(CONCURRENCY);
        while let Some(page) = groups.try_next().await? {
            self.add(&page.erasures, &Source::Target)?;
        }
        Ok(())
    }

    /// Adds the erasures of an archive that is being restored. An archive cannot tell which erasures it has
    /// missed, so any up to now count as possibly missing.
    pub(crate) fn add_restored_archive(&mut self, erasures: &[ArchivedErasure]) {
        for erasure in erasures {
            self.add_archived(erasure, if erasure.is_pending { Source::Archive } else { Source::Cleared });
        }
        self.lack_until(now_ms());
    }

    /// Adds the erasures that the archive of a backup's cluster has received since the backup. `applied` is
    /// how many entries of each group's log the backup covers.
    pub(crate) fn add_later_archive(&mut self, erasures: &[ArchivedErasure], applied: &Applied) {
        for erasure in erasures {
            match applied.get(&erasure.group) {
                // The backup has this erasure, or the cluster had forgotten it.
                Some(applied) if erasure.log_index < *applied => {}
                Some(_) => self.add_archived(erasure, Source::Archive),
                None => self.add_archived(erasure, Source::list("FASTPACA_POSTGRES_URL")),
            }
        }
    }

    /// Adds an erasure from the archive, dated now: the archive has neither the time of an erasure nor its
    /// identity.
    fn add_archived(&mut self, erasure: &ArchivedErasure, source: Source) {
        let ArchivedErasure { group, id, seq, below_version, .. } = *erasure;
        self.insert(
            RestoredErasure { id, seq, below_version, at_ms: now_ms(), identity: None },
            Some(group),
            source,
        );
    }

    fn add(&mut self, erasures: &[Erasure], source: &Source) -> Result<(), Invalid> {
        for erasure in erasures {
            let source = erasure.list.as_deref().map_or_else(|| source.clone(), Source::list);
            self.insert(erasure.restored()?, erasure.group, source);
        }
        Ok(())
    }

    fn insert(&mut self, erasure: RestoredErasure, group: Option<u16>, source: Source) {
        if source.has_withdrawn(&erasure, &self.withdrawals) {
            return;
        }
        match self.entries.entry(erasure) {
            Slot::Vacant(slot) => _ = slot.insert(Entry { group, source, is_due: false }),
            Slot::Occupied(mut slot) => {
                let known = slot.get_mut();
                known.group = known.group.or(group);
                match (&mut known.source, source) {
                    (Source::Lists(lists), Source::Lists(more)) => {
                        Arc::make_mut(lists).extend(more.iter().cloned())
                    }
                    (known, source) if *known < source => *known = source,
                    _ => {}
                }
            }
        }
    }

    /// The erasures in the form in which a salvaged backup stores them.
    pub(crate) fn lines(&self) -> Vec<Erasure> {
        let line = |(erasure, entry): (_, &Entry)| Erasure {
            list: entry.source.lists().next().map(str::to_owned),
            ..Erasure::new(entry.group, erasure)
        };
        self.entries.iter().map(line).collect()
    }

    /// The erasures and redactions of an ID that were made after this version.
    pub(super) fn after(
        &self,
        id: &ConversationId,
        version: u64,
    ) -> impl Iterator<Item = (&RestoredErasure, &Entry)> {
        let id = id.digest();
        let from_id = self.entries.range(RestoredErasure { id, ..RestoredErasure::default() }..);
        let of_id = from_id.take_while(move |(erasure, _)| erasure.id == id);
        of_id.filter(move |(erasure, _)| erasure.below_version > version)
    }

    /// Whether any conversation of this ID was erased after this version.
    pub(crate) fn has(&self, id: &ConversationId, version: u64) -> bool {
        self.after(id, version).any(|(erasure, _)| erasure.seq == 0)
    }

    /// Whether this conversation was erased, and no identity casts doubt on that.
    pub(crate) fn has_exactly(&self, id: &ConversationId, saved: &Saved) -> bool {
        self.after(id, saved.first_version).any(|(erasure, _)| {
            erasure.seq == 0
                && erasure.identity.is_none_or(|it| it.likeness(&saved.identity) == Likeness::Same)
        })
    }

    /// Decides whether a saved conversation was erased, and which redactions are due in it.
    pub(crate) fn judge(&mut self, id: &ConversationId, saved: &Saved) -> Verdict {
        let named = self.after(id, saved.first_version);
        let reaches =
            Vec::from_iter(named.map(|(erasure, entry)| (*erasure, self.reach(erasure, entry, saved))));
        if reaches.iter().any(|(erasure, reach)| erasure.seq == 0 && *reach == Reach::Certain) {
            return Verdict::Erased;
        }
        let (mut doubted, mut forgotten) = (BTreeSet::new(), BTreeSet::new());
        for (erasure, reach) in reaches {
            let Slot::Occupied(mut slot) = self.entries.entry(erasure) else { continue };
            if erasure.seq > 0 && reach >= Reach::Doubt {
                slot.get_mut().is_due = true;
                continue;
            }
            // If the restored cluster remembered this erasure, its own backups would lose the conversation.
            let Entry { group, source, .. } = slot.remove();
            self.lack_until(erasure.at_ms);
            match reach {
                Reach::Doubt => {
                    doubted.extend(source.lists().map(str::to_owned));
                    self.insert(RestoredErasure { identity: Some(NOBODY), ..erasure }, group, source);
                }
                Reach::Forgotten => forgotten.extend(source.lists().map(str::to_owned)),
                Reach::Not | Reach::Certain => {}
            }
        }
        match [doubted, forgotten].map(|lists| Vec::from_iter(lists).join(", ")) {
            [lists, _] if !lists.is_empty() => Verdict::Doubt(lists),
            [_, lists] if !lists.is_empty() => Verdict::Later(lists),
            _ => Verdict::Living,
        }
    }

    pub(super) fn reach(&self, erasure: &RestoredErasure, entry: &Entry, saved: &Saved) -> Reach {
        if erasure.identity == Some(NOBODY) {
            return Reach::Not;
        }
        match (erasure.identity.map(|identity| identity.likeness(&saved.identity)), &entry.source) {
            (Some(Likeness::Other), _) | (_, Source::Cleared) => Reach::Not,
            (Some(Likeness::Same), _) | (_, Source::Archive | Source::Backup | Source::Target) => {
                Reach::Certain
            }
            (_, Source::Lists(lists)) => {
                // An erasure may have been dated by a slow clock, but the cluster still remembered it when a
                // list with it was taken.
                let taken =
                    lists.iter().filter_map(|name| self.lists.get(name)?.taken_at()).map(milliseconds);
                let remembered_ms = taken.fold(erasure.at_ms.saturating_add(ERASURES_KEPT_MS), u64::max);
                if saved.identity.created_ms > remembered_ms { Reach::Forgotten } else { Reach::Doubt }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3_600_000;
    const ERASED: Identity = Identity { created_ms: 10, first_event_ms: 20, event_ms: 0 };

    /// Judges a conversation by one erasure, below version 5 and on day 1. Also returns whether the erasure
    /// is left to inherit.
    fn judged(
        identity: Option<Identity>,
        source: Source,
        first_version: u64,
        saved: Identity,
    ) -> (Verdict, bool) {
        let id = ConversationId::parse("chat").unwrap();
        let mut erased = Erased::default();
        let taken_on_day_40 = r#"{"erasures":1,"taken_at":"1970-02-10T00:00:00Z"}"#;
        erased.lists.insert("new".to_owned(), serde_json::from_str(taken_on_day_40).unwrap());
        let erasure = RestoredErasure { id: id.digest(), seq: 0, below_version: 5, at_ms: DAY_MS, identity };
        erased.insert(erasure, Some(0), source);
        (erased.judge(&id, &Saved { first_version, identity: saved }), erased.entries.contains_key(&erasure))
    }

    fn begun_on(day: u64) -> Identity {
        Identity { created_ms: day * DAY_MS, first_event_ms: day * DAY_MS, event_ms: 0 }
    }

    #[test]
    fn an_identity_decides_whatever_the_dates() {
        let by_list = |version, saved| judged(Some(ERASED), Source::list("new"), version, saved);
        assert_eq!(by_list(0, ERASED), (Verdict::Erased, true));
        assert_eq!(by_list(5, ERASED), (Verdict::Living, true), "it is the next generation");
        for later in [begun_on(2), begun_on(99), Identity { created_ms: 1, ..begun_on(2) }] {
            assert_eq!(by_list(0, later), (Verdict::Living, false));
        }
        let dated_back_since = Identity { created_ms: 15, ..ERASED };
        assert_eq!(by_list(0, dated_back_since), (Verdict::Doubt("new".into()), false));
        assert_eq!(judged(Some(ERASED), Source::Backup, 0, dated_back_since), (Verdict::Erased, true));
    }

    #[test]
    fn without_an_identity_a_list_applies_in_doubt_until_the_erasure_was_forgotten() {
        let by_list = |name: &str, day| judged(None, Source::list(name), 0, begun_on(day));
        assert_eq!(by_list("old", 31), (Verdict::Doubt("old".into()), false));
        assert_eq!(by_list("old", 32), (Verdict::Later("old".into()), false));
        assert_eq!(by_list("new", 40), (Verdict::Doubt("new".into()), false));
        assert_eq!(by_list("new", 41), (Verdict::Later("new".into()), false));
        assert_eq!(judged(None, Source::Backup, 0, begun_on(99)), (Verdict::Erased, true));
    }
}
