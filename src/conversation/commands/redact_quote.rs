//! Removes the quote of a redacted message from an event that has other parts too, such as a reply of the AI
//! SDK with a result of the recall tool.
//!
//! The event gets a new body with the same parts. It keeps its token counts, links, ID and patched metadata,
//! and does not count as redacted. The erasure record names the *quoted* message, so a restore repeats that
//! redaction, which finds the quote again.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::apply::{ChangeTo, Effects};
use crate::codec::{CodecError, Reader, Writer};
use crate::messages::codec::{FrameLocation, read_body, write_body};
use crate::messages::message::Location;
use crate::record::history::Log;
use crate::record::rejection::{Rejection, Stopped};
use crate::record::runs::{ChangeKind, History, HistoryError};
use crate::{Conversation, ConversationId};

#[derive(Clone, PartialEq, Debug)]
pub struct RedactQuote {
    pub seq: u64,
    /// The redacted message whose erasure this command continues.
    pub of_seq: u64,
    /// The version at which the event was read.
    pub at_version: u64,
    /// The length and the checksum of the body that was read. If another redaction has replaced that body,
    /// the command is rejected, because it would bring back what the other one has removed.
    pub replaced: (u32, u32),
    pub body: Bytes,
}

impl RedactQuote {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.varint(self.seq);
        out.varint(self.of_seq);
        out.varint(self.at_version);
        out.varint(self.replaced.0.into());
        out.fixed_u32(self.replaced.1);
        write_body(out, &self.body);
    }

    pub(crate) fn read_from(
        input: &mut Reader,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<RedactQuote, CodecError> {
        let (seq, of_seq, at_version) = (input.varint()?, input.varint()?, input.varint()?);
        let replaced = (input.varint_u32()?, input.fixed_u32()?);
        let (body, location) = read_body(input, base)?;
        locations.push(location);
        Ok(RedactQuote { seq, of_seq, at_version, replaced, body })
    }
}

impl ChangeTo<'_> {
    /// Replaces the body of the event and of its copies, and ends the summaries that may repeat it.
    pub(crate) fn redact_quote(&mut self, quote: &RedactQuote) -> Result<Effects, Stopped> {
        let entry = self.entry;
        let conversation = &*self.conversation;
        if quote.at_version < conversation.first_version() {
            return Err(Rejection::NotFound.into());
        }
        self.has_event(quote.seq)?;
        self.has_event(quote.of_seq)?;
        let relations = self.log().relations()?;
        let (instances, of_seq) = (relations.instances(quote.seq), relations.original(quote.of_seq));
        // A fork accepts only the body that its record names, so the body must stay until it is copied.
        if instances[0] < conversation.uncopied().bodies_before
            || conversation.pins().iter().any(|pin| instances[0] <= pin.at_seq)
        {
            return Err(Rejection::BeingCopied.into());
        }
        let mut events = self.log().events();
        let mut messages = Vec::new();
        for seq in instances {
            let mut meta = events.get(seq)?.clone();
            if (meta.location.len, meta.location.crc) == quote.replaced {
                meta.location = entry.locations[0];
                messages.push((seq, meta));
            }
        }
        let seqs = Vec::from_iter(messages.iter().map(|(seq, _)| *seq));
        if !seqs.contains(&quote.seq) {
            let current = conversation.version();
            return Err(Rejection::Conflict { expected: quote.at_version, current }.into());
        }
        let identity = self.identity_of_event(of_seq)?;
        let replacing = self.replacing(&messages)?;
        let ended = self.summaries_repeating(&seqs)?;
        let summaries = ended.as_ref().map(|ended| ended.ranges()).unwrap_or_default();

        // The record changes from here on.
        let replaced_changes = ended.map(|ended| self.end_summaries(ended)).unwrap_or_default();
        self.conversation.redact_checkpoints(&replacing.event_ids, entry);
        let mut full_changes = Vec::new();
        for (seq, meta) in messages {
            full_changes.extend(self.replace_message(seq, meta, ChangeKind::RedactedQuote { seq, of_seq }));
        }
        Ok(Effects {
            changed: true,
            replaced_events: replacing.runs,
            replaced_changes,
            full_changes,
            idempotency_put: replacing.requests,
            ..self.redacted_outcome(of_seq, summaries, identity)
        })
    }
}

impl Conversation {
    /// The events that have lost a quote in a redaction of the event `original`. Reads every change.
    pub fn redacted_quotes(
        &self,
        id: &ConversationId,
        history: &dyn History,
        original: u64,
    ) -> Result<BTreeSet<u64>, HistoryError> {
        let mut seqs = BTreeSet::new();
        for change in Log::new(self, id, history).changes(..)? {
            if let ChangeKind::RedactedQuote { seq, of_seq } = change?.1.kind
                && of_seq == original
            {
                seqs.insert(seq);
            }
        }
        Ok(seqs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Harness, append, put, text};
    use crate::{Action, ForkRef, Outcome};

    #[test]
    fn a_quote_is_redacted_only_in_the_body_that_was_read() {
        let mut real = Harness::new();
        real.apply(put());
        // The event is in a full run.
        real.apply(append(vec![text(5); 200]));
        let replacing = |old: &[u8], new: &'static str| {
            let replaced = (old.len() as u32, crc32c::crc32c(old));
            Action::RedactQuote(RedactQuote {
                seq: 3,
                of_seq: 1,
                at_version: 200,
                replaced,
                body: new.into(),
            })
        };
        let redacted = real.apply(replacing(&text(5).body, "without one"));
        assert!(matches!(redacted, Outcome::Redacted { version: 201, .. }), "{redacted:?}");
        let stale = real.apply(replacing(&text(5).body, "without another"));
        assert_eq!(stale, Outcome::Rejected(Rejection::Conflict { expected: 200, current: 201 }));

        real.apply(Action::Pin { fork: ForkRef::In(7), at_seq: 3 });
        let next = replacing(b"without one", "without both");
        assert_eq!(real.apply(next.clone()), Outcome::Rejected(Rejection::BeingCopied));
        real.apply(Action::Unpin(real.current().pins()[0].clone()));
        assert!(matches!(real.apply(next), Outcome::Redacted { version: 202, .. }));
    }
}
