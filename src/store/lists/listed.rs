//! Which lists a conversation belongs to, and where it stands in them.

use std::collections::BTreeSet;
use std::iter;
use std::sync::Arc;

use bytes::Bytes;

use super::Lists;
use super::entry::{Label, ListEntry};
use crate::conversation::{Conversation, ConversationId, field_texts};

/// The times and labels that determine a conversation's entries in the lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::store) struct Listed {
    created_at_ms: u64,
    updated_at_ms: u64,
    /// Its list by the state of its queue.
    queue: Option<Label>,
    /// Its time in [`Label::DUE`].
    due_ms: Option<u64>,
    /// Its lists by metadata. `None`: there are none.
    labels: Option<Arc<[Label]>>,
}

/// The lists of a conversation in memory, so that its metadata is read once and not at every append.
#[derive(Default)]
pub(in crate::store) struct KnownLabels {
    /// The metadata that the labels were made of.
    metadata: Bytes,
    labels: Option<Arc<[Label]>>,
}

impl Listed {
    /// The lists that contain the conversation because of its metadata or its queue.
    pub(super) fn filter_labels(&self) -> impl Iterator<Item = Label> {
        let of_metadata = self.labels.iter().flat_map(|labels| labels.iter().copied());
        of_metadata.chain(self.queue)
    }

    /// The conversation's entries. Omits the entries by creation if `other` has the same ones, so that an
    /// append does not rewrite them.
    pub(super) fn entries(
        &self,
        id: &ConversationId,
        other: Option<&Listed>,
    ) -> impl Iterator<Item = ListEntry> {
        let labels =
            iter::once(Label::ALL).chain(self.labels.iter().flat_map(|labels| labels.iter().copied()));
        let stays = other
            .is_some_and(|other| (other.created_at_ms, &other.labels) == (self.created_at_ms, &self.labels));
        let by_creation = (!stays).then(|| labels.clone()).into_iter().flatten();
        let by_creation = by_creation.map(move |label| label.by_creation().entry(self.created_at_ms, id));
        let by_change = labels.chain(self.queue).map(move |label| label.entry(self.updated_at_ms, id));
        by_change.chain(by_creation).chain(self.due_ms.map(|due_ms| Label::DUE.entry(due_ms, id)))
    }
}

impl KnownLabels {
    pub(in crate::store) fn listed(&mut self, lists: &Lists, conversation: &Conversation) -> Listed {
        let metadata = conversation.metadata();
        // Comparing pointers is enough: a change replaces the buffer, and the old buffer's address cannot be
        // reused while it is kept here.
        if !lists.keys().is_empty() && metadata.as_ptr() != self.metadata.as_ptr() {
            *self = Self { metadata: metadata.clone(), labels: lists.labels(metadata) };
        }
        let queue = conversation.queue_state().map(Label::of_queue);
        Listed {
            created_at_ms: conversation.created_at_ms(),
            updated_at_ms: conversation.updated_at_ms(),
            queue,
            due_ms: queue.and_then(|_| Label::DUE.time_of(conversation)),
            labels: self.labels.clone(),
        }
    }
}

impl Lists {
    /// Computes a conversation's place in the lists without caching its labels, for callers that ask once.
    pub(in crate::store) fn listed(&self, conversation: &Conversation) -> Listed {
        KnownLabels::default().listed(self, conversation)
    }

    /// The list of the conversations with this text under this metadata key, if the key has lists.
    pub(crate) fn label(&self, key: &str, text: &str) -> Option<Label> {
        self.keys().iter().any(|indexed| indexed == key).then(|| Label::of_value(key, text))
    }

    fn labels(&self, metadata: &[u8]) -> Option<Arc<[Label]>> {
        let texts = field_texts(metadata, self.keys().iter().map(String::as_str));
        let texts = self.keys().iter().zip(&texts);
        let labels = texts.flat_map(|(key, texts)| texts.iter().map(|text| Label::of_value(key, text)));
        let labels: BTreeSet<Label> = labels.collect();
        (!labels.is_empty()).then(|| labels.into_iter().collect())
    }
}
