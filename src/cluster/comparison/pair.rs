//! Compares two replicas of a group, conversation by conversation, while both go on applying entries.
//!
//! Every read is linearizable, so consecutive reads never go back in the log. If a conversation has not
//! changed on this replica between two reads, a read of the other replica in between must therefore return
//! the same digest. Only a violation of this rule counts as a difference, so lag and load never cause a false
//! alarm.
//!
//! The records of erasures never change. They are compared for the entries that both replicas have applied,
//! and that neither has forgotten.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join;

use crate::conversation::ConversationId;
use crate::shards::{DigestQuery, Digests};

/// How often to read conversations again that keep changing.
const ATTEMPTS_MAX: usize = 16;
/// No further attempt begins once the reads have taken this long, as those of a long conversation do.
const ATTEMPTS_WORK_MAX: Duration = Duration::from_millis(250);
/// The most differing conversations that one comparison lists. The comparison stops at this number.
const NAMED_MAX: usize = 1_000;

/// One replica of the group.
pub(super) trait Side {
    /// Reads digests from the replica. The error is a message for operators.
    async fn digests(&self, query: DigestQuery) -> Result<Digests, String>;

    /// Pauses after a read, to limit the load on the replica. The pause is separate from the read, because
    /// the reads of changing conversations must follow each other closely.
    async fn rest(&self, _read: &Digests) {}
}

/// What to compare.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Extent {
    All,
    Only(Vec<ConversationId>),
}

/// What two replicas differ on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Difference {
    Conversation(ConversationId),
    /// The records of erasures, which have no IDs.
    Erasures,
    /// A difference that was found before this node restarted. Its details were not saved.
    BeforeRestart,
}

/// What a comparison has found.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Findings {
    pub(super) differing: BTreeSet<Difference>,
    /// The conversations that changed during every attempt.
    pub(super) changing: Vec<ConversationId>,
}

impl Findings {
    /// Compares the two replicas. After an error, the findings so far remain.
    pub(super) async fn compare(
        &mut self,
        extent: &Extent,
        own: &impl Side,
        other: &impl Side,
    ) -> Result<(), String> {
        match extent {
            Extent::Only(ids) => self.settle(ids.clone(), own, other).await,
            Extent::All => {
                self.compare_conversations(own, other).await?;
                self.compare_erasures(own, other).await
            }
        }
    }

    async fn compare_conversations(&mut self, own: &impl Side, other: &impl Side) -> Result<(), String> {
        let mut after = None;
        loop {
            // Read the other replica first: if it is unreachable, the local read is unnecessary.
            let there = other.digests(DigestQuery::After(after.clone())).await?;
            let here = own.digests(DigestQuery::After(after)).await?;
            after = here.next.iter().chain(&there.next).min().cloned();
            let ids = here.conversations.keys().chain(there.conversations.keys());
            let ids = ids.filter(|id| after.as_ref().is_none_or(|last| *id <= last));
            let suspects: BTreeSet<_> = ids.filter(|id| differ(&here, &there, id)).cloned().collect();
            other.rest(&there).await;
            own.rest(&here).await;
            self.settle(suspects.into_iter().collect(), own, other).await?;
            if after.is_none() || self.differing.len() >= NAMED_MAX {
                return Ok(());
            }
        }
    }

    /// Finds out which of the conversations differ, and which have only changed between the reads.
    async fn settle(
        &mut self,
        mut suspects: Vec<ConversationId>,
        own: &impl Side,
        other: &impl Side,
    ) -> Result<(), String> {
        let mut work = Duration::ZERO;
        for _ in 0..ATTEMPTS_MAX {
            if suspects.is_empty() || work > ATTEMPTS_WORK_MAX {
                break;
            }
            // A digest reflects the moment at which its read began. So reads that begin together can match
            // even if the conversation changes many times while it is read.
            let query = DigestQuery::Ids(suspects.clone());
            let (before, mut there) = try_join(own.digests(query.clone()), other.digests(query)).await?;
            suspects.retain(|id| differ(&before, &there, id));
            work += before.work;
            // Concurrent reads cannot prove a difference, so read the remaining suspects sequentially.
            if !suspects.is_empty() {
                let query = DigestQuery::Ids(suspects.clone());
                there = other.digests(query.clone()).await?;
                let after = own.digests(query).await?;
                suspects.retain(|id| differ(&before, &there, id) && differ(&after, &there, id));
                let is_unchanged =
                    |id: &mut ConversationId| before.conversations.get(id) == after.conversations.get(id);
                self.differing.extend(suspects.extract_if(.., is_unchanged).map(Difference::Conversation));
                work += after.work;
            }
            other.rest(&there).await;
            own.rest(&before).await;
        }
        self.changing.append(&mut suspects);
        Ok(())
    }

    async fn compare_erasures(&mut self, own: &impl Side, other: &impl Side) -> Result<(), String> {
        let mut after = 0;
        loop {
            let query = DigestQuery::ErasuresAfter(after);
            let (here, there) = try_join(own.digests(query.clone()), other.digests(query)).await?;
            other.rest(&there).await;
            own.rest(&here).await;
            let (here, there) = here.erasures.zip(there.erasures).ok_or("no erasures were returned")?;
            after = here.upto.min(there.upto);
            let forgotten = here.forgotten.max(there.forgotten);
            let is_common = |(at, _): &&(u64, u64)| forgotten < *at && *at <= after;
            if here.entries.iter().filter(is_common).ne(there.entries.iter().filter(is_common)) {
                self.differing.insert(Difference::Erasures);
                return Ok(());
            }
            if [here, there].iter().any(|page| page.upto == after && page.is_last) {
                return Ok(());
            }
        }
    }
}

fn differ(one: &Digests, other: &Digests, id: &ConversationId) -> bool {
    let digest = |digests: &Digests| digests.conversations.get(id).and_then(|found| found.digest);
    digest(one) != digest(other)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::store::{ConversationDigest, ErasureDigests};

    const IDS: u64 = 9;

    fn id(number: u64) -> ConversationId {
        ConversationId::parse(&format!("c{number}")).unwrap()
    }

    /// `state` gives the index of the last change and the digest of a conversation, after so many reads of
    /// both replicas. A page has three conversations.
    struct Replica<'a, F> {
        reads: &'a Cell<u64>,
        state: F,
    }

    impl<F: Fn(u64, u64) -> (u64, Option<u64>)> Side for Replica<'_, F> {
        async fn digests(&self, query: DigestQuery) -> Result<Digests, String> {
            let reads = self.reads.replace(self.reads.get() + 1);
            let all = (0..IDS).map(|number| {
                let (changed_index, digest) = (self.state)(number, reads);
                (id(number), ConversationDigest { changed_index, digest, records: 1 })
            });
            let mut digests = Digests::default();
            match query {
                DigestQuery::ErasuresAfter(_) => {
                    digests.erasures = Some(ErasureDigests { is_last: true, ..ErasureDigests::default() });
                }
                DigestQuery::Ids(ids) => digests.conversations.extend(all.filter(|(id, _)| ids.contains(id))),
                DigestQuery::After(after) => {
                    let existing =
                        all.filter(|(id, found)| found.digest.is_some() && Some(id) > after.as_ref());
                    digests.conversations.extend(existing.take(3));
                    digests.next = digests.conversations.keys().nth(2).cloned();
                }
            }
            Ok(digests)
        }
    }

    async fn compare(
        own: impl Fn(u64, u64) -> (u64, Option<u64>),
        other: impl Fn(u64, u64) -> (u64, Option<u64>),
    ) -> Findings {
        let reads = &Cell::new(0);
        let mut findings = Findings::default();
        findings
            .compare(&Extent::All, &Replica { reads, state: own }, &Replica { reads, state: other })
            .await
            .unwrap();
        findings
    }

    #[tokio::test]
    async fn conversations_that_differ_or_exist_on_one_side_are_named() {
        let own = |number, _| (1, (number != 1 && number != 2).then_some(number));
        let other = |number, _| (1, (number != 8).then_some(number + u64::from(number == 4)));
        let differing = [1, 2, 4, 8].map(id).map(Difference::Conversation).into();
        assert_eq!(compare(own, other).await, Findings { differing, changing: Vec::new() });
    }

    #[tokio::test]
    async fn changes_between_the_reads_are_no_difference() {
        // Conversation 0 changes before every read. The others change less often, and some are erased and
        // created in turns.
        let state = |number: u64, reads: u64| {
            let changes = reads / (number + 1);
            (changes, (number.is_multiple_of(2) || changes.is_multiple_of(2)).then_some(changes))
        };
        assert_eq!(
            compare(state, state).await,
            Findings { differing: BTreeSet::new(), changing: vec![id(0)] }
        );
        for offset in 0..3 {
            let recreated = |_, reads: u64| (reads, (reads % 3 == offset).then_some(reads));
            assert_eq!(compare(recreated, recreated).await.differing, BTreeSet::new());
        }
    }

    /// A replica with an erasure at every log index that it has applied and not forgotten, except at `lacks`.
    /// A page has three.
    struct Erasures {
        forgotten: u64,
        applied: u64,
        lacks: u64,
    }

    impl Side for Erasures {
        async fn digests(&self, query: DigestQuery) -> Result<Digests, String> {
            let DigestQuery::ErasuresAfter(after) = query else { return Ok(Digests::default()) };
            let all = (after.max(self.forgotten) + 1..=self.applied).filter(|at| *at != self.lacks);
            let entries = Vec::from_iter(all.take(3).map(|at| (at, at)));
            let is_last = entries.len() < 3;
            let upto = if is_last { self.applied } else { entries[2].0 };
            let erasures = Some(ErasureDigests { entries, forgotten: self.forgotten, upto, is_last });
            Ok(Digests { erasures, ..Digests::default() })
        }
    }

    #[tokio::test]
    async fn only_an_erasure_that_both_must_know_can_differ() {
        let one = Erasures { forgotten: 2, applied: 20, lacks: 0 };
        for lacks in 0..=25 {
            for (forgotten, applied) in [(2, 20), (0, 25), (9, 17), (22, 25)] {
                let other = Erasures { forgotten, applied, lacks };
                let [mut here, mut there] = [Findings::default(), Findings::default()];
                here.compare(&Extent::All, &one, &other).await.unwrap();
                there.compare(&Extent::All, &other, &one).await.unwrap();
                let differs = forgotten.max(2) < lacks && lacks <= applied.min(20);
                assert_eq!(here.differing.contains(&Difference::Erasures), differs, "{lacks}, {forgotten}");
                assert_eq!(here, there);
            }
        }
    }
}
