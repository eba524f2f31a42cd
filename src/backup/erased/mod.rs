//! What was erased after it had been saved: a restore must leave it out.
//!
//! A backup ends with the erasures that its cluster remembers, and `fastpaca erasures --since` writes them to
//! a `list`. Both are lines of JSON. They have digests instead of IDs, so they do not tell who was erased:
//!
//! ```text
//! {"digest":"ba7816bf8f01cfea414140de5dae2223","below_version":85,"erased_at":"...","group":7,
//!  "identity":{"created_ms":1795248000000,"first_event_ms":1795248000120,"event_ms":0}}
//! ```
//!
//! No date selects an erasure, since the node that dated it may have had a wrong clock.
//!
//! `reach` decides which saved conversation an erasure is about, and `redactions` which message. `inherited`
//! passes the erasures on to the restored cluster, and `undone` reports what a restore cannot know.
//! `lost` finds the erased data that a rollback has brought back into a running cluster.
//! An operator can overrule an erasure: `withdrawn` does so for all restores, and `recovery` for one export.

mod inherited;
pub(crate) mod list;
pub(crate) mod lost;
mod reach;
mod recovery;
mod redactions;
mod undone;
pub(crate) mod withdrawn;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::pin::pin;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub(crate) use self::reach::{Erased, Verdict};
pub(crate) use self::undone::Restored;
use crate::backup::{BackupError, Invalid};
use crate::client::ClientError;
use crate::client::rescue::Rescue;
use crate::client::responses;
use crate::conversation::{ErasureRecord, IdDigest, Identity, RestoredErasure};

/// Number of groups that are queried concurrently.
const CONCURRENCY: usize = 16;

/// An erased conversation or a redacted message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Erasure {
    /// The digest of the conversation's ID, in hexadecimal.
    digest: String,
    /// The redacted event. `None` if the whole conversation was erased.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    seq: Option<u64>,
    /// A copy that was saved at a lower version still contains the erased data.
    below_version: u64,
    erased_at: String,
    /// The group of the conversation. Backups and lists of release 0.3.0 lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<u16>,
    /// Erasures by release 0.6.0 and earlier lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    identity: Option<Identity>,
    /// In a salvaged backup: the list that it was taken from, unless the cluster itself remembered it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    list: Option<String>,
}

impl Erasure {
    pub(crate) fn new(group: Option<u16>, erasure: &RestoredErasure) -> Erasure {
        Erasure {
            digest: format!("{:032x}", u128::from_be_bytes(erasure.id)),
            seq: (erasure.seq > 0).then_some(erasure.seq),
            below_version: erasure.below_version,
            erased_at: timestamp(erasure.at_ms).to_string(),
            group,
            identity: erasure.identity,
            list: None,
        }
    }

    /// `None` for a record that only says that a redacted message was sent again.
    pub(crate) fn of(group: u16, record: &ErasureRecord) -> Option<Erasure> {
        let ErasureRecord { id, seq, erasure, .. } = *record;
        let (below_version, at_ms, identity) = (erasure.next_version, erasure.at_ms, erasure.identity);
        let erasure = RestoredErasure { id, seq, below_version, at_ms, identity };
        (!record.is_repeated_event()).then(|| Erasure::new(Some(group), &erasure))
    }

    pub(crate) fn id(&self) -> Result<IdDigest, Invalid> {
        let digest = u128::from_str_radix(&self.digest, 16);
        Ok(digest.map_err(|_| Invalid(format!("{:?} is no digest", self.digest)))?.to_be_bytes())
    }

    /// Makes a restore repeat this redaction if the redaction's version is among the `saved` versions of its
    /// conversation. That is needed if a backup read the message before the redaction, and the later versions
    /// after it. A redaction with an identity is repeated whatever its version.
    pub(crate) fn repeat_within<'a>(
        &mut self,
        saved: impl FnOnce(&IdDigest) -> Option<&'a RangeInclusive<u64>>,
    ) -> Result<(), Invalid> {
        if self.seq.is_some()
            && self.identity.is_none()
            && let Some(saved) = saved(&self.id()?).filter(|saved| saved.contains(&self.below_version))
        {
            self.below_version = saved.end() + 1;
        }
        Ok(())
    }

    pub(crate) fn restored(&self) -> Result<RestoredErasure, Invalid> {
        let at: Timestamp =
            self.erased_at.parse().map_err(|_| Invalid(format!("{:?} is no time", self.erased_at)))?;
        Ok(RestoredErasure {
            id: self.id()?,
            seq: self.seq.unwrap_or(0),
            below_version: self.below_version,
            at_ms: milliseconds(at),
            identity: self.identity,
        })
    }
}

pub(crate) fn milliseconds(time: Timestamp) -> u64 {
    time.as_millisecond().max(0).unsigned_abs()
}

pub(crate) fn timestamp(ms: u64) -> Timestamp {
    Timestamp::from_millisecond(ms.cast_signed()).unwrap_or(Timestamp::MAX)
}

/// A part of what a group of the cluster remembers.
#[derive(Debug, Default, Deserialize)]
struct Page {
    erasures: Vec<Erasure>,
    /// The position of the next page. The field is required, so that other JSON does not pass for a last
    /// page.
    #[serde(deserialize_with = "Option::deserialize")]
    next: Option<u64>,
    forgotten_ms: u64,
    applied_entries: Option<u64>,
}

/// Distinct erasures, each with its group if that is known.
pub(crate) type ErasureSet = BTreeMap<RestoredErasure, Option<u16>>;

/// For each group, how many entries of its log were applied.
pub(crate) type Applied = BTreeMap<u16, u64>;

/// How much the groups that have a leader remember of erasures.
#[derive(Default)]
pub(crate) struct Remembered {
    pub(crate) applied: Applied,
    /// What was erased up to this time may be missing.
    pub(crate) forgotten_ms: u64,
}

/// The time up to which erasures may be missing, if that is after `since`.
pub(crate) fn forgotten_after(forgotten_ms: u64, since: Timestamp) -> Option<String> {
    // Backups note their time in whole seconds.
    (forgotten_ms / 1_000 > milliseconds(since) / 1_000).then(|| format!("{:.0}", timestamp(forgotten_ms)))
}

pub(crate) fn why_forgotten(until: &str) -> String {
    format!("the cluster has forgotten erasures until {until}, or was restored without them")
}

/// Passes the erasures that the cluster remembers to `take`, one group after the other, in the order of their
/// numbers. Groups that cannot be read are given up.
pub(crate) async fn remembered(
    rescue: &Rescue<'_>,
    mut take: impl FnMut(Vec<Erasure>) -> Result<(), BackupError>,
) -> Result<Remembered, BackupError> {
    let pages = stream::iter(rescue.groups().0).map(async |group| {
        let page = match of_group(async |path| rescue.get(path).await, group).await {
            Err(error) => rescue.lose([group], &rescue.reason(error).await?).map(|()| Default::default()),
            found => found,
        };
        page.map(|page| (group, page))
    });
    let mut pages = pin!(pages.buffered(CONCURRENCY));
    let mut remembered = Remembered::default();
    while let Some((group, page)) = pages.try_next().await? {
        remembered.forgotten_ms = remembered.forgotten_ms.max(page.forgotten_ms);
        remembered.applied.extend(page.applied_entries.map(|entries| (group, entries)));
        take(page.erasures)?;
    }
    Ok(remembered)
}

/// Returns all erasures that the cluster remembers.
pub(crate) async fn all_remembered(rescue: &Rescue<'_>) -> Result<(Vec<Erasure>, Remembered), BackupError> {
    let mut all = Vec::new();
    let take = |erasures| {
        all.extend(erasures);
        Ok(())
    };
    let remembered = remembered(rescue, take).await?;
    Ok((all, remembered))
}

/// Returns what a group remembers of erasures, as one page.
async fn of_group(
    get: impl AsyncFn(&str) -> Result<Bytes, ClientError>,
    group: u16,
) -> Result<Page, ClientError> {
    let (mut all, mut after) = (Vec::new(), 0);
    loop {
        let path = format!("/internal/erasures?group={group}&after={after}");
        let mut page: Page = responses::parse(&get(&path).await?, &path)?;
        all.extend(page.erasures.drain(..).map(|erasure| Erasure { group: Some(group), ..erasure }));
        match page.next {
            Some(next) => after = next,
            None => return Ok(Page { erasures: all, ..page }),
        }
    }
}

/// The erasures as lines of JSON.
pub(crate) fn lines(erasures: &[Erasure]) -> String {
    let line = |erasure: &Erasure| serde_json::to_string(erasure).expect("plain values become JSON") + "\n";
    erasures.iter().map(line).collect()
}

/// Parses erasures from lines of JSON.
pub(crate) fn parse(lines: &str) -> Result<Vec<Erasure>, Invalid> {
    let erasure = |line| {
        serde_json::from_str(line).map_err(|error| Invalid(format!("{line:?} is no erasure: {error}")))
    };
    lines.lines().map(erasure).collect()
}
