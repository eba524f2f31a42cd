//! What was erased after it had been saved: a restore must leave it out.
//!
//! A backup ends with all erasures that its cluster remembers, and `fastpaca erasures --since` writes later
//! ones to a file. Both are lines of JSON. They have digests instead of IDs, so they do not tell who was
//! erased:
//!
//! ```text
//! {"digest":"ba7816bf8f01cfea414140de5dae2223","below_version":85,"erased_at":"...","group":7}
//! {"erasures":1}
//! ```
//!
//! Only files have the last line. Without it, a file that was cut off would bring people back. It also names
//! the groups that could not be read, and the time up to which the cluster may lack erasures.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::inherited::Inherited;
use super::walk::Walk;
use crate::cli::client::{Client, ClientError, path_of};
use crate::cli::missing::Missing;
use crate::cli::rescue::Rescue;
use crate::cli::show::on_one_line;
use crate::cli::{remark, responses};
use crate::conversation::{ConversationId, ErasureRecord, IdDigest, RestoredErasure};
use crate::shards::placement::{GROUPS, group_of};
use crate::text;

/// Number of groups that are queried concurrently.
const CONCURRENCY: usize = 16;
/// Clocks may differ by so much. An erasure that a backup knows of already does no harm in the list.
pub(super) const CLOCKS_DIFFER_MS: u64 = 3_600_000;

/// An erased conversation or a redacted message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cli) struct Erasure {
    /// Stands for the id of the conversation.
    digest: String,
    /// The event, if it is only about one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    seq: Option<u64>,
    /// What is saved of a lower version still has it.
    below_version: u64,
    erased_at: String,
    /// The group of the conversation. Backups and lists of release 0.3.0 lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) group: Option<u16>,
}

impl Erasure {
    /// `None` for a record that only says that a redacted message was sent again.
    pub(super) fn of(group: u16, record: &ErasureRecord) -> Option<Erasure> {
        let erased_at =
            Timestamp::from_millisecond(record.erasure.at_ms.cast_signed()).unwrap_or(Timestamp::MAX);
        (!record.is_repeated_event()).then(|| Erasure {
            digest: format!("{:032x}", u128::from_be_bytes(record.id)),
            seq: (record.seq > 0).then_some(record.seq),
            below_version: record.erasure.next_version,
            erased_at: erased_at.to_string(),
            group: Some(group),
        })
    }

    pub(super) fn is_redaction(&self) -> bool {
        self.seq.is_some()
    }

    pub(super) fn id(&self) -> Result<IdDigest, String> {
        let digest = u128::from_str_radix(&self.digest, 16);
        Ok(digest.map_err(|_| format!("{:?} is no digest", self.digest))?.to_be_bytes())
    }

    /// Makes a restore repeat a redaction that came while its conversation was being read. The backup then
    /// has the version that redacted the message, but an earlier excerpt may have its content.
    pub(super) fn repeat_if_overtaken(&mut self, walk: &Walk, begun_at: Timestamp) -> Result<(), String> {
        let RestoredErasure { id, at_ms, .. } = self.restored()?;
        let is_recent = self.is_redaction() && at_ms + CLOCKS_DIFFER_MS >= milliseconds(begun_at);
        if let Some(read) = walk.versions_of_long(&id).filter(|_| is_recent) {
            self.repeat_within(read);
        }
        Ok(())
    }

    /// Makes a restore repeat this redaction if it made one of these saved versions.
    pub(super) fn repeat_within(&mut self, saved: &RangeInclusive<u64>) {
        if saved.contains(&self.below_version) {
            self.below_version = saved.end() + 1;
        }
    }

    pub(super) fn restored(&self) -> Result<RestoredErasure, String> {
        let at: Timestamp = self.erased_at.parse().map_err(|_| format!("{:?} is no time", self.erased_at))?;
        let seq = self.seq.unwrap_or(0);
        Ok(RestoredErasure {
            id: self.id()?,
            seq,
            below_version: self.below_version,
            at_ms: milliseconds(at),
        })
    }
}

pub(super) fn milliseconds(time: Timestamp) -> u64 {
    time.as_millisecond().max(0).unsigned_abs()
}

/// The last line of a file.
#[derive(Debug, Serialize, Deserialize)]
struct End {
    erasures: usize,
    #[serde(default, skip_serializing_if = "Missing::is_empty")]
    missing: Missing,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    forgotten_until: Option<String>,
}

/// A part of what a group of the cluster remembers.
#[derive(Debug, Default, Deserialize)]
struct Page {
    erasures: Vec<Erasure>,
    /// The field is required, so that other JSON does not pass for a last page.
    #[serde(deserialize_with = "Option::deserialize")]
    next: Option<u64>,
    forgotten_ms: u64,
    applied_entries: Option<u64>,
}

/// For each group, how many entries of its log were applied.
pub(in crate::cli) type Applied = BTreeMap<u16, u64>;

/// What the groups that have a leader remember of erasures.
pub(in crate::cli) struct Remembered {
    pub(in crate::cli) erasures: Vec<Erasure>,
    pub(super) applied: Applied,
    /// What was erased up to this time may be missing.
    pub(super) forgotten_ms: u64,
}

impl Remembered {
    /// The time up to which erasures may be missing, if that is after `since`.
    pub(in crate::cli) fn forgotten_after(&self, since: Timestamp) -> Option<String> {
        let forgotten =
            Timestamp::from_millisecond(self.forgotten_ms.cast_signed()).unwrap_or(Timestamp::MAX);
        // Backups note their time in whole seconds.
        (self.forgotten_ms / 1_000 > milliseconds(since) / 1_000).then(|| format!("{forgotten:.0}"))
    }
}

pub(in crate::cli) fn why_forgotten(until: &str) -> String {
    format!("the cluster has forgotten erasures until {until}, or was restored without them")
}

/// Returns everything that was erased since then. Groups that cannot be read are given up.
pub(in crate::cli) async fn since(rescue: &Rescue<'_>, since: Timestamp) -> Result<Remembered, String> {
    let since_ms = milliseconds(since).saturating_sub(CLOCKS_DIFFER_MS);
    let groups = rescue.groups().0;
    let pages = stream::iter(groups.clone()).map(async |group| {
        match of_group(async |path| rescue.get(path).await, group, 0, since_ms).await {
            Err(error) => rescue.lose([group], &rescue.reason(error).await?).map(|()| Default::default()),
            found => found,
        }
    });
    let pages: Vec<Page> = pages.buffered(CONCURRENCY).try_collect().await?;
    let forgotten_ms = pages.iter().map(|page| page.forgotten_ms).max().unwrap_or(0);
    let applied = groups.into_iter().zip(&pages);
    let applied = applied.filter_map(|(group, page)| Some((group, page.applied_entries?))).collect();
    let erasures = pages.into_iter().flat_map(|page| page.erasures).collect();
    Ok(Remembered { erasures, applied, forgotten_ms })
}

/// Returns what a group remembers of erasures since then, as one page. It begins after the position `after`,
/// and its `next` is the position after which later erasures will follow.
async fn of_group(
    get: impl AsyncFn(&str) -> Result<Bytes, ClientError>,
    group: u16,
    mut after: u64,
    since_ms: u64,
) -> Result<Page, ClientError> {
    let mut all = Vec::new();
    loop {
        let path = format!("/internal/erasures?group={group}&after={after}&since_ms={since_ms}");
        let mut page: Page = responses::parse(&get(&path).await?, &path)?;
        all.extend(page.erasures.drain(..).map(|erasure| Erasure { group: Some(group), ..erasure }));
        match page.next {
            Some(next) => after = next,
            None => return Ok(Page { erasures: all, next: Some(after), ..page }),
        }
    }
}

/// The erasures as lines of JSON.
pub(super) fn lines(erasures: &[Erasure]) -> String {
    let line = |erasure: &Erasure| serde_json::to_string(erasure).expect("plain values become JSON") + "\n";
    erasures.iter().map(line).collect()
}

/// Reads such lines.
pub(super) fn parse(lines: &str) -> Result<Vec<Erasure>, String> {
    let erasure =
        |line| serde_json::from_str(line).map_err(|error| format!("{line:?} is no erasure: {error}"));
    lines.lines().map(erasure).collect()
}

/// The text of a file.
pub(in crate::cli) fn file_of(
    erasures: &[Erasure],
    missing: Missing,
    forgotten_until: Option<String>,
) -> String {
    let end = End { erasures: erasures.len(), missing, forgotten_until };
    format!("{}{}\n", lines(erasures), serde_json::to_string(&end).expect("plain values become JSON"))
}

/// The erasures in such files.
pub(super) fn in_files(files: &[PathBuf]) -> Result<Vec<Erasure>, String> {
    let in_file = |file: &PathBuf| read(file).map_err(|error| format!("{}: {error}", file.display()));
    Ok(files.iter().map(in_file).collect::<Result<Vec<_>, _>>()?.concat())
}

/// Reads such a file.
fn read(path: &Path) -> Result<Vec<Erasure>, String> {
    let text = fs::read(path).map_err(|error| error.to_string())?;
    let text = text::with_line_feeds(&text::decode(text).map_err(|error| error.to_string())?);
    let lines = text.trim_end();
    let (lines, last) = lines.rsplit_once('\n').unwrap_or(("", lines));
    let end: End = serde_json::from_str(last)
        .map_err(|_| "it is cut off, or was not written by `fastpaca erasures --since`".to_owned())?;
    let erasures = parse(lines)?;
    if erasures.len() != end.erasures {
        return Err(format!("it has {} erasures, but should have {}", erasures.len(), end.erasures));
    }
    if !end.missing.is_empty() {
        remark(&format!("warning: {} is incomplete: {}", path.display(), end.missing));
    }
    if let Some(until) = &end.forgotten_until {
        remark(&format!("warning: {} may lack what was erased until {until}", path.display()));
    }
    Ok(erasures)
}

async fn queued_numbers(client: &Client, path: &str) -> Result<Vec<u64>, ClientError> {
    let queue: Value = match client.read(&format!("{path}/queue")).await {
        // It was erased meanwhile.
        Err(ClientError::Rejected { status: 404, .. }) => return Ok(Vec::new()),
        queue => queue?,
    };
    let messages = queue["messages"].as_array().into_iter().flatten();
    Ok(messages.filter_map(|message| message["queued"].as_u64()).collect())
}

/// What a restore or an import leaves out.
#[derive(Debug, Clone, Default)]
pub(in crate::cli) struct Erased {
    /// Conversations that were created at lower versions.
    below: HashMap<IdDigest, u64>,
    /// Events, each with the version that redacted it.
    events: HashMap<IdDigest, BTreeMap<u64, u64>>,
    /// For each group of the target cluster, the position up to which its erasures are known.
    read_upto: HashMap<u16, u64>,
}

impl Erased {
    /// Collects the erasures in these files. Also returns what a restored cluster inherits from them.
    pub(in crate::cli) fn of_files(files: &[impl AsRef<Path>]) -> Result<(Erased, Inherited), String> {
        let mut erased = Erased::default();
        let mut inherited = Inherited::default();
        for file in files {
            let file = file.as_ref();
            let added = read(file).and_then(|erasures| {
                erased.add(&erasures)?;
                // The restore repeats the redactions, so the cluster gets records of its own for them.
                inherited.add(erasures.iter().filter(|erasure| !erasure.is_redaction()))
            });
            added.map_err(|error| format!("{}: {error}", file.display()))?;
        }
        Ok((erased, inherited))
    }

    /// Collects all erasures of a cluster.
    pub(in crate::cli) async fn of_cluster(client: &Client) -> Result<Erased, String> {
        let mut erased = Erased::default();
        let get = async |path: &str| client.patiently(Method::GET, path, Bytes::new()).await;
        let mut groups =
            stream::iter(0..GROUPS).map(|group| of_group(&get, group, 0, 0)).buffered(CONCURRENCY);
        while let Some(page) = groups.try_next().await? {
            erased.add(&page.erasures)?;
        }
        Ok(erased)
    }

    /// Adds what the group of this conversation has erased since the last call.
    pub(in crate::cli) async fn catch_up(
        &mut self,
        client: &Client,
        id: &ConversationId,
    ) -> Result<(), ClientError> {
        let group = group_of(id);
        let get = async |path: &str| client.patiently(Method::GET, path, Bytes::new()).await;
        let page = of_group(get, group, self.read_upto.get(&group).copied().unwrap_or(0), 0).await?;
        self.read_upto.extend(page.next.map(|next| (group, next)));
        self.add(&page.erasures)
            .map_err(|why| ClientError::Unreadable { what: "/internal/erasures".to_owned(), why })
    }

    pub(super) fn add(&mut self, erasures: &[Erasure]) -> Result<(), String> {
        for erasure in erasures {
            self.leave_out(erasure.id()?, erasure.seq.unwrap_or(0), erasure.below_version);
        }
        Ok(())
    }

    /// Whether this erasure is known, or a later one of the same conversation or event.
    pub(super) fn covers(&self, erasure: &RestoredErasure) -> bool {
        let below = match erasure.seq {
            0 => self.below.get(&erasure.id),
            seq => self.events.get(&erasure.id).and_then(|events| events.get(&seq)),
        };
        below.is_some_and(|below| *below >= erasure.below_version)
    }

    /// Adds a conversation, or the content of its event `seq`, unless that is 0. What is saved of lower
    /// versions still has it.
    pub(in crate::cli) fn leave_out(&mut self, id: IdDigest, seq: u64, below_version: u64) {
        let below = match seq {
            0 => self.below.entry(id).or_default(),
            seq => self.events.entry(id).or_default().entry(seq).or_default(),
        };
        *below = (*below).max(below_version);
    }

    pub(in crate::cli) fn extend(&mut self, other: Erased) {
        let later = |below: &mut u64, other: u64| *below = (*below).max(other);
        for (digest, below) in other.below {
            later(self.below.entry(digest).or_default(), below);
        }
        for (digest, events) in other.events {
            let known = self.events.entry(digest).or_default();
            events.into_iter().for_each(|(seq, at)| later(known.entry(seq).or_default(), at));
        }
    }

    /// Whether the conversation that was created at this version was erased.
    pub(in crate::cli) fn has(&self, id: &ConversationId, first_version: u64) -> bool {
        self.below.get(&id.digest()).is_some_and(|below| first_version < *below)
    }

    /// Repeats in a restored conversation the redactions that happened after this version.
    ///
    /// # Errors
    /// Also if somebody has written to the conversation since: then these may be other events.
    pub(in crate::cli) async fn redact_events(
        &self,
        client: &Client,
        id: &ConversationId,
        version: u64,
    ) -> Result<(), String> {
        let path = path_of(id.as_str());
        let mut left = Vec::new();
        let mut newest = version;
        let mut queued = Vec::new();
        for seq in self.events_after(id, version) {
            match client.read::<Value>(&format!("{path}/events/{seq}")).await {
                // By an earlier attempt, as a version of its own.
                Ok(event) if event["erased"] == true => newest += 1,
                Ok(_) => left.push(seq),
                // It was appended after this version, so it may be any of the messages that were queued.
                Err(ClientError::Rejected { status: 404, .. }) => {
                    queued = queued_numbers(client, &path).await.map_err(|error| error.about(id.as_str()))?;
                }
                Err(error) => return Err(error.about(id.as_str()).into()),
            }
        }
        if left.is_empty() && queued.is_empty() {
            return Ok(());
        }
        let described: Value = client.read(&path).await.map_err(|error| error.about(id.as_str()))?;
        if described["version"].as_u64().is_none_or(|current| current > newest) {
            return Err(format!(
                "{id}: it was written to since it was restored, so events {left:?} may be others than those \
                 that were erased: look at them, and erase them by hand"
            ));
        }
        if !queued.is_empty() {
            remark(&on_one_line(&format!(
                "{id}: its {} queued messages are withdrawn, because one of them may have been redacted later",
                queued.len()
            )));
        }
        let withdrawals = queued.iter().map(|number| format!("{path}/queue/{number}"));
        for path in withdrawals.chain(left.iter().map(|seq| format!("{path}/events/{seq}"))) {
            let erased = client.patiently(Method::DELETE, &path, Bytes::new()).await;
            erased.map_err(|error| error.about(id.as_str()))?;
        }
        Ok(())
    }

    /// The events of a conversation that were redacted after this version.
    pub(super) fn events_after(&self, id: &ConversationId, version: u64) -> Vec<u64> {
        let erased = self.events.get(&id.digest()).into_iter().flatten();
        erased.filter(|(_, erased_at)| **erased_at > version).map(|(seq, _)| *seq).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn erasure(id: &str, seq: Option<u64>, below_version: u64) -> Erasure {
        let digest = u128::from_be_bytes(ConversationId::parse(id).unwrap().digest());
        Erasure {
            digest: format!("{digest:032x}"),
            seq,
            below_version,
            erased_at: "then".to_owned(),
            group: None,
        }
    }

    #[test]
    fn files_that_are_cut_off_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("erasures");
        let erasures = [erasure("abc", None, 85), erasure("b", Some(7), 9)];
        let text = file_of(&erasures, Missing::default(), None);
        assert!(text.starts_with(
            "{\"digest\":\"ba7816bf8f01cfea414140de5dae2223\",\"below_version\":85,\"erased_at\":\"then\"}\n"
        ));
        fs::write(&path, &text).unwrap();
        assert_eq!(read(&path).unwrap(), erasures);
        let from_windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        fs::write(&path, from_windows.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
        assert_eq!(read(&path).unwrap(), erasures);
        fs::write(&path, file_of(&[], Missing::default(), None)).unwrap();
        assert_eq!(read(&path), Ok(Vec::new()));
        let (first, rest) = text.split_once('\n').unwrap();
        for wrong in ["", "[]", first, rest, &text[..text.len() - 3]] {
            fs::write(&path, wrong).unwrap();
            assert!(read(&path).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_what_was_saved_before_is_left_out() {
        let mut erased = Erased::default();
        let again = erasure("a", None, 40);
        erased.add(&[erasure("a", None, 85), again, erasure("a", Some(7), 90)]).unwrap();
        let [a, b] = ["a", "b"].map(|id| ConversationId::parse(id).unwrap());
        assert_eq!([0, 84, 85].map(|first_version| erased.has(&a, first_version)), [true, true, false]);
        assert!(!erased.has(&b, 0));
        assert_eq!((erased.events_after(&a, 89), erased.events_after(&a, 90)), (vec![7], vec![]));
    }
}
