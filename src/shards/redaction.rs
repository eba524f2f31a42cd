//! Redacts a message wherever its conversation has it.
//!
//! | What | Is reached by |
//! | --- | --- |
//! | The event and its copies, and the summaries that may repeat it | the first command |
//! | The other texts that the message has had. By ID, every event with that ID | a command for each |
//! | By ID, a queued message | a withdrawal |
//! | Results of the recall tool that quote any of these | a command for each, which keeps other parts |
//!
//! After a failure, repeating the request does the rest.

use std::collections::BTreeSet;

use super::{
    EventName, EventPage, EventsQuery, ReadError, ReadOptions, Shards, StoredEvent, WriteError, at_least,
};
use crate::conversation::{
    Action, ConversationId, EventId, Guard, Outcome, PROTOCOL_22, QueueRejection, Queued, RedactQuote,
    Rejection,
};
use crate::formats::intake::event_id::id_digest;
use crate::formats::recall::quotes::{Quotes, Quoting};
use crate::formats::stored::redacted::{is_redacted, placeholder};

/// How much of the log one read of the search for quotes returns.
const PAGE_EVENTS: usize = 1_000;
const PAGE_BYTES: u64 = 4 << 20;
/// How often an event is read again because concurrent redactions have removed other quotes from it.
const CONFLICTS_MAX: usize = 8;

/// What a redaction has reached.
#[derive(Default)]
pub struct Redacted {
    /// The log index of the last command. Erasures of a conversation finish in order, so it stands for all.
    pub index: u64,
    pub version: u64,
    pub ended_summaries: BTreeSet<(u64, u64)>,
    /// The summaries that cover a message which was redacted already.
    pub kept_summaries: BTreeSet<(u64, u64)>,
    /// The results of the recall tool that were redacted too.
    pub results: Vec<u64>,
    /// The events that still quote the message in such a result, because the upgrade is not final.
    pub quoted_by: Vec<u64>,
}

/// Why a redaction has failed. Some of its commands may have been applied.
#[derive(Debug, thiserror::Error)]
pub enum RedactError {
    #[error("the conversation has no such event")]
    NoSuchEvent,
    #[error("the redaction was rejected: {0:?}")]
    Rejected(Rejection),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl RedactError {
    fn unexpected(outcome: Outcome) -> RedactError {
        match outcome {
            Outcome::Rejected(rejection) => RedactError::Rejected(rejection),
            other => ReadError::Internal(format!("unexpected outcome {other:?}")).into(),
        }
    }
}

impl Shards {
    /// Redacts the named message, if the conversation meets the preconditions in `guard`. `is_for_copy`
    /// leaves out the events that consist of quotes. Each has a redaction of its own in the original, which
    /// an import or a restore repeats.
    pub async fn redact(
        &self,
        id: &ConversationId,
        name: &EventName,
        guard: Guard,
        is_for_copy: bool,
    ) -> Result<Redacted, RedactError> {
        let mut redacting = Redacting { shards: self, id, done: Redacted::default() };
        let first = redacting.read_named(name).await?;
        redacting.done.version = first.version;
        redacting.redact(&first, guard).await?;
        // Withdraw before searching the log, so that no queued message joins the log unnoticed.
        let is_still_queued = match name {
            EventName::Id(event_id) => redacting.withdraw(event_id).await?,
            EventName::Seq(_) => false,
        };
        // From now on no write adds a copy, so this finds all of them.
        let (forms, searched) = redacting.forms_of(name, first.event.seq).await?;
        for seq in forms.iter().filter(|seq| **seq != first.event.seq) {
            redacting.unless_redacted(*seq).await?;
        }
        searched?;
        let oldest = forms.first().map_or(first.event.seq, |oldest| *oldest);
        redacting.quotes_from(oldest, first.event.seq, is_for_copy).await?;
        if is_still_queued {
            return Err(RedactError::Rejected(Rejection::Queue(QueueRejection::IdTaken)));
        }
        Ok(redacting.done)
    }
}

/// An event that is to be redacted.
struct Target {
    event: StoredEvent,
    /// The version at which it was read.
    version: u64,
    /// Whether the message is lost. `event` then has a placeholder as its body, but must still be redacted,
    /// or a repair would restore the content.
    is_lost: bool,
}

impl Target {
    fn is_redacted(&self) -> bool {
        !self.is_lost && is_redacted(&self.event.body)
    }
}

/// A request in progress.
struct Redacting<'a> {
    shards: &'a Shards,
    id: &'a ConversationId,
    done: Redacted,
}

impl Redacting<'_> {
    async fn events(&self, query: EventsQuery, options: ReadOptions) -> Result<EventPage, RedactError> {
        let page = self.shards.events(self.id, query, options).await?;
        let page = page.ok_or(RedactError::Rejected(Rejection::NotFound))?;
        // In a new generation of the ID, another event has the same seq.
        let is_same = options.min_version.is_none_or(|version| page.was_at(version));
        if is_same { Ok(page) } else { Err(RedactError::NoSuchEvent) }
    }

    async fn read_named(&self, name: &EventName) -> Result<Target, RedactError> {
        let options = ReadOptions::default();
        match name {
            EventName::Seq(seq) => self.read(*seq, options).await,
            EventName::Id(event_id) => {
                let found = self.shards.find_event(self.id, event_id, options).await?;
                let found = found.ok_or(RedactError::Rejected(Rejection::NotFound))?;
                self.read(found.seq.ok_or(RedactError::NoSuchEvent)?, at_least(found.version)).await
            }
        }
    }

    async fn read(&self, seq: u64, options: ReadOptions) -> Result<Target, RedactError> {
        let read = self.events(EventsQuery::only(seq), options).await;
        let is_lost = matches!(read, Err(RedactError::Read(ReadError::Lost(_))));
        let as_placeholder = EventsQuery { as_placeholders: true, ..EventsQuery::only(seq) };
        let page = if is_lost { self.events(as_placeholder, options).await? } else { read? };
        let event = page.events.into_iter().next().ok_or(RedactError::NoSuchEvent)?;
        Ok(Target { event, version: page.version, is_lost })
    }

    /// The placeholder is created here, so that replicas need not read the original message.
    async fn redact(&mut self, target: &Target, guard: Guard) -> Result<(), RedactError> {
        let StoredEvent { seq, ref body, .. } = target.event;
        let placeholder = str::from_utf8(body).ok().and_then(placeholder);
        let placeholder =
            placeholder.ok_or_else(|| ReadError::Internal(format!("event {seq} cannot be read")))?;
        // A summary of a message that is redacted already was either written without it, or has been kept.
        let ends_summaries = !target.is_redacted();
        let action = Action::Redact { seq, placeholder, at_version: Some(self.done.version), ends_summaries };
        let outcome = self.shards.propose_if(self.id, guard, action).await?;
        let Outcome::Redacted { index, version, summaries } = outcome else {
            return Err(RedactError::unexpected(outcome));
        };
        (self.done.index, self.done.version) = (index, version);
        if ends_summaries {
            self.done.ended_summaries.extend(summaries);
        } else {
            self.done.kept_summaries.extend(summaries);
        }
        Ok(())
    }

    async fn unless_redacted(&mut self, seq: u64) -> Result<(), RedactError> {
        let target = self.read(seq, ReadOptions::default()).await?;
        if target.is_redacted() { Ok(()) } else { self.redact(&target, Guard::default()).await }
    }

    /// Withdraws each queued append that has only messages with this ID. Returns whether the ID is still
    /// queued, together with other messages.
    async fn withdraw(&mut self, event_id: &str) -> Result<bool, RedactError> {
        let Some(page) = self.shards.queue(self.id, ReadOptions::default()).await? else { return Ok(false) };
        let has_id = |queued: &Queued| id_digest(&queued.message.body) == Some(EventId::digest(event_id));
        let mut is_still_queued = false;
        for append in page.messages.chunk_by(|one, next| one.number == next.number) {
            if !append.iter().all(has_id) {
                is_still_queued |= append.iter().any(has_id);
                continue;
            }
            match self.shards.propose(self.id, Action::Withdraw { number: append[0].number }).await? {
                Outcome::Queued { version, .. } => self.done.version = version,
                Outcome::Rejected(Rejection::Queue(QueueRejection::Joined)) => {}
                other => return Err(RedactError::unexpected(other)),
            }
        }
        Ok(is_still_queued)
    }

    /// Finds the events that must be redacted along with `seq`, and its original. Also returns whether the
    /// whole log could be searched: if the archive is down, the events that were found must still be
    /// redacted.
    async fn forms_of(
        &self,
        name: &EventName,
        seq: u64,
    ) -> Result<(BTreeSet<u64>, Result<(), ReadError>), RedactError> {
        let query = EventsQuery {
            with_other_texts: true,
            with_versions: true,
            only_originals: true,
            as_placeholders: true,
            ..EventsQuery::only(seq)
        };
        let options = at_least(self.done.version);
        let mut forms = BTreeSet::from([seq]);
        for event in self.events(query, options).await?.events {
            forms.extend(event.other_texts.into_iter().chain(event.copy_of));
        }
        let mut searched = Ok(());
        if let EventName::Id(event_id) = name {
            searched = self.shards.find_all_events(self.id, event_id).await.map(|all| forms.extend(all));
            if searched.is_err()
                && let Some(found) = self.shards.find_event(self.id, event_id, options).await?
            {
                forms.extend(found.earlier.into_iter().chain(found.seq));
            }
        }
        Ok((forms, searched))
    }

    /// Reads the log from `seq` on, and redacts the results that quote a redacted message. `named` is the
    /// event that the request names.
    async fn quotes_from(&mut self, mut seq: u64, named: u64, is_for_copy: bool) -> Result<(), RedactError> {
        let mut quotes = Quotes::default();
        let mut limit = PAGE_EVENTS;
        loop {
            let query =
                EventsQuery { to_seq: None, limit, limit_bytes: PAGE_BYTES, ..EventsQuery::only(seq) };
            let page = match self.events(query, at_least(self.done.version)).await {
                // A lost message fails its whole page. Narrow the page down to it, and skip it.
                Err(RedactError::Read(ReadError::Lost(_))) => {
                    (seq, limit) = if limit == 1 { (seq + 1, PAGE_EVENTS) } else { (seq, limit / 2) };
                    continue;
                }
                page => page?,
            };
            for event in &page.events {
                match quotes.read(event.seq, &event.body) {
                    Some(Quoting::Whole) if is_for_copy => {}
                    Some(Quoting::Whole) => {
                        self.unless_redacted(event.seq).await?;
                        self.done.results.push(event.seq);
                    }
                    Some(Quoting::InPart) if self.shards.requires_protocol(PROTOCOL_22) => {
                        self.redact_quotes(event.seq, named, &quotes).await?;
                        self.done.results.push(event.seq);
                    }
                    Some(Quoting::InPart) => self.done.quoted_by.push(event.seq),
                    None => {}
                }
                seq = event.seq + 1;
            }
            if !page.has_more {
                return Ok(());
            }
        }
    }

    /// Removes the `quotes` from the event `seq`, as part of the redaction of `of_seq`.
    async fn redact_quotes(&mut self, seq: u64, of_seq: u64, quotes: &Quotes) -> Result<(), RedactError> {
        let mut conflicts = 0;
        loop {
            let old = self.read(seq, ReadOptions::default()).await?.event.body;
            let Some(body) = quotes.removed_from(&old) else { return Ok(()) };
            let replaced = (old.len() as u32, crc32c::crc32c(&old));
            let quote =
                RedactQuote { seq, of_seq, at_version: self.done.version, replaced, body: body.into() };
            match self.shards.propose(self.id, Action::RedactQuote(quote)).await? {
                Outcome::Redacted { index, version, summaries } => {
                    (self.done.index, self.done.version) = (index, version);
                    self.done.ended_summaries.extend(summaries);
                    return Ok(());
                }
                Outcome::Rejected(Rejection::Conflict { .. }) if conflicts < CONFLICTS_MAX => conflicts += 1,
                other => return Err(RedactError::unexpected(other)),
            }
        }
    }
}
