//! Repeats redactions in a restored conversation.
//!
//! Seqs are reused after a restore. So a redaction with an identity applies only to the event that was stored
//! at the identity's time. A redaction without an identity applies to the event at its seq if the
//! conversation was saved before the redaction's version. That is reported as a doubt, because the event may
//! be a later one.
//!
//! Every redacted event is reported, because even an identity can match another cluster's message: after a
//! write with a fast clock, all messages of the conversation get that time until it has come.

use std::collections::BTreeSet;

use bytes::Bytes;
use http::Method;
use serde_json::Value;

use super::milliseconds;
use super::reach::{Entry, Erased, Source};
use crate::backup::BackupError;
use crate::client::{Client, ClientError, path_of};
use crate::conversation::{ConversationId, RestoredErasure};
use crate::text::on_one_line;

/// The redactions that name one seq.
type OfSeq<'a> = [(&'a RestoredErasure, &'a Entry)];

/// What is left to do in a conversation.
#[derive(Default)]
struct Plan {
    /// The events that a redaction identifies.
    identified: Vec<u64>,
    /// The events that are redacted in doubt.
    doubted: Vec<u64>,
    /// The lists that have those redactions.
    doubted_lists: BTreeSet<String>,
    /// The events that were saved as redacted, but whose redaction went on later and may have reached a
    /// quote.
    continued: Vec<u64>,
    /// The numbers of the queued messages to withdraw.
    queued: Vec<u64>,
    /// Events that are not the redacted ones. If they were appended after the restore, they may still be
    /// those messages, which have left the queue.
    unexpected: Vec<u64>,
    /// Number of events that an earlier attempt may have redacted, each as a version of its own.
    done: u64,
}

impl Erased {
    /// Whether a message of this ID was redacted after this version.
    pub(crate) fn has_redactions(&self, id: &ConversationId, version: u64) -> bool {
        self.after(id, version).any(|(erasure, _)| erasure.seq > 0)
    }

    /// Repeats the redactions that are due in a conversation, which is restored up to this version.
    ///
    /// # Errors
    /// Also if somebody has written to the conversation since: then these may be other events.
    pub(crate) async fn redact_events(
        &self,
        client: &Client,
        id: &ConversationId,
        version: u64,
    ) -> Result<(), BackupError> {
        let path = path_of(id.as_str());
        let about = |error: ClientError| error.about(id.as_str());
        let Plan { identified, doubted, doubted_lists, mut continued, queued, unexpected, done } =
            self.plan(client, id, version).await.map_err(about)?;
        let seqs = [identified.as_slice(), doubted.as_slice()].concat();
        let is_done = seqs.is_empty() && queued.is_empty() && unexpected.is_empty();
        if is_done && continued.is_empty() {
            return Ok(());
        }
        let current = client.read::<Value>(&path).await.map_err(about)?["version"].as_u64();
        if current != Some(version) {
            // An earlier attempt has begun with these.
            continued.clear();
        }
        if !is_done && current.is_none_or(|current| current > version + done) {
            return Err(BackupError::Other(format!(
                "{id}: it was written to since it was restored, so events {:?} may be others than those that \
                 were erased: look at them, and erase them by hand",
                [seqs, unexpected].concat()
            )));
        }
        if !identified.is_empty() {
            client.report(&on_one_line(&format!("{id}: events {identified:?} are redacted again")));
        }
        if !doubted.is_empty() {
            let mut text =
                format!("{id}: events {doubted:?} are redacted in doubt, because they may be later messages");
            if !doubted_lists.is_empty() {
                let lists = Vec::from_iter(doubted_lists).join(", ");
                text += &format!(". To get them back, restore into an empty cluster without {lists}");
            }
            client.report(&on_one_line(&text));
        }
        if !queued.is_empty() {
            client.report(&on_one_line(&format!(
                "{id}: its {} queued messages are withdrawn, because one of them may have been redacted later",
                queued.len()
            )));
        }
        let withdrawals = queued.iter().map(|number| format!("{path}/queue/{number}"));
        let redaction = |seq: &u64| format!("{path}/events/{seq}?copy=true");
        for path in continued.iter().map(redaction).chain(withdrawals).chain(seqs.iter().map(redaction)) {
            client.patiently(Method::DELETE, &path, Bytes::new()).await.map_err(about)?;
        }
        Ok(())
    }

    async fn plan(&self, client: &Client, id: &ConversationId, version: u64) -> Result<Plan, ClientError> {
        let path = path_of(id.as_str());
        // The versions of different clusters cannot be compared, so an identity alone decides.
        let due = self.after(id, 0).filter(|(erasure, entry)| {
            entry.is_due && (erasure.identity.is_some() || erasure.below_version > version)
        });
        let mut plan = Plan::default();
        let mut joined_by_ms = None;
        for redactions in Vec::from_iter(due).chunk_by(|(one, _), (next, _)| one.seq == next.seq) {
            let seq = redactions[0].0.seq;
            match client.read::<Value>(&format!("{path}/events/{seq}")).await {
                Ok(event) => plan.add_event(seq, &event, redactions, version),
                // The event was appended after this version, so it may be any message that was queued by
                // then.
                Err(ClientError::Rejected { status: 404, .. }) => {
                    let times =
                        redactions.iter().map(|(it, _)| it.identity.map_or(u64::MAX, |it| it.event_ms));
                    joined_by_ms = joined_by_ms.max(times.max());
                }
                Err(error) => return Err(error),
            }
        }
        if let Some(joined_by_ms) = joined_by_ms {
            plan.queued = queued_by(client, &path, joined_by_ms).await?;
        }
        Ok(plan)
    }
}

impl Plan {
    fn add_event(&mut self, seq: u64, event: &Value, redactions: &OfSeq<'_>, version: u64) {
        let is_later = redactions.iter().any(|(erasure, _)| erasure.below_version > version);
        let is_named =
            |erasure: &RestoredErasure| erasure.identity.is_none_or(|it| it.event_ms == inserted_ms(event));
        let reaching = Vec::from_iter(redactions.iter().filter(|(erasure, _)| is_named(erasure)));
        let is_certain = reaching
            .iter()
            .any(|(erasure, entry)| identifies_event(erasure) || entry.source == Source::Archive);
        if event["erased"] == true {
            self.done += u64::from(is_later);
            self.continued.extend((is_later && is_certain).then_some(seq));
        } else if is_certain {
            self.identified.push(seq);
        } else if !reaching.is_empty() {
            self.doubted.push(seq);
            self.doubted_lists
                .extend(reaching.iter().flat_map(|(_, it)| it.source.lists()).map(str::to_owned));
        } else if is_later {
            self.unexpected.push(seq);
        }
    }
}

/// Whether a redaction's identity reliably identifies its event. It does not if the message is dated after
/// its own redaction: that time may come from a fast clock, and later messages may share it.
pub(super) fn identifies_event(redaction: &RestoredErasure) -> bool {
    redaction.identity.is_some_and(|identity| identity.event_ms <= redaction.at_ms)
}

fn inserted_ms(message: &Value) -> u64 {
    message["inserted_at"].as_str().and_then(|time| time.parse().ok()).map_or(0, milliseconds)
}

/// The numbers of the messages that were queued up to this time.
async fn queued_by(client: &Client, path: &str, upto_ms: u64) -> Result<Vec<u64>, ClientError> {
    let queue: Value = match client.read(&format!("{path}/queue")).await {
        // It was erased meanwhile.
        Err(ClientError::Rejected { status: 404, .. }) => return Ok(Vec::new()),
        queue => queue?,
    };
    let messages = queue["messages"].as_array().into_iter().flatten();
    let earlier = messages.filter(|message| inserted_ms(message) <= upto_ms);
    let mut numbers = Vec::from_iter(earlier.filter_map(|message| message["queued"].as_u64()));
    // The messages of one request share their number.
    numbers.dedup();
    Ok(numbers)
}
