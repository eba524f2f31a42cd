//! Converts whole calls and answers between the types of this node and those sent between nodes.

use std::time::Duration;

use super::wire::{self, ErasureAnswer, ErasuresAnswer, ListAnswer, ListCall, Node, ReadAnswer, ReadCall};
use crate::conversation::{ConversationId, Fork, RepliesPage};
use crate::shards::routing::attempt::Missed;
use crate::shards::routing::links::{ErasureOutcome, ForwardedRead, ReadOutcome};
use crate::shards::types::lists::{ListOrder, ListShare};
use crate::shards::types::question::{Answer, Question};
use crate::shards::{
    Consistency, ErasurePage, FoundEvent, ListQuery, Place, ReadError, ReadOptions, Unavailable, Usage,
};

/// Parses an id that another node sent. If it is bad, that is no client's fault.
pub(super) fn id(text: &str) -> Result<ConversationId, Unavailable> {
    ConversationId::parse(text).map_err(|error| Unavailable::Reported(format!("from another node: {error}")))
}

fn consistency(linearizable: bool) -> Consistency {
    if linearizable { Consistency::Linearizable } else { Consistency::Local }
}

impl From<ForwardedRead<'_>> for ReadCall {
    fn from(read: ForwardedRead<'_>) -> Self {
        Self {
            id: read.id.as_str().to_owned(),
            linearizable: read.options.consistency == Consistency::Linearizable,
            min_version: read.options.min_version,
            wait_ms: read.wait.map(|wait| wait.as_millis() as u64),
            question: read.question.into(),
        }
    }
}

impl ReadCall {
    pub(super) fn options(&self) -> ReadOptions {
        ReadOptions { consistency: consistency(self.linearizable), min_version: self.min_version }
    }

    pub(super) fn wait(&self) -> Option<Duration> {
        self.wait_ms.map(Duration::from_millis)
    }
}

impl From<&Question> for wire::Question {
    fn from(question: &Question) -> Self {
        match *question {
            Question::Describe => Self::Describe,
            Question::Version => Self::Version,
            Question::Window(ref read) => Self::Window(read.query.into()),
            Question::Usage { at_version } => Self::Usage { at_version },
            Question::Compaction(ref asked) => Self::Compaction(asked.clone()),
            Question::Harm(draft) => Self::Harm(draft),
            Question::Events(ref query) => Self::Events(query.into()),
            Question::Changes { after_version, limit_bytes } => Self::Changes { after_version, limit_bytes },
            Question::Digests { first, limit } => Self::Digests { first, limit },
            Question::Excerpt(from) => Self::Excerpt(from),
            Question::FindEvent { event_id } => Self::FindEvent { event_id },
            Question::Edits { at_version } => Self::Edits { at_version },
            Question::Fork { at_seq } => Self::Fork { at_seq },
            Question::Bodies(ref seqs) => Self::Bodies(seqs.clone()),
            Question::AtPlace(place) => Self::AtPlace(place),
            Question::Replies(ref query) => Self::Replies(query.clone()),
            Question::ForkOf { source, at_seq } => Self::ForkOf { source, at_seq },
        }
    }
}

impl From<wire::Question> for Question {
    fn from(question: wire::Question) -> Self {
        match question {
            wire::Question::Describe => Self::Describe,
            wire::Question::Version => Self::Version,
            wire::Question::Window(asked) => {
                Self::Window(crate::conversation::WindowQuery::from(asked).into())
            }
            wire::Question::Usage { at_version } => Self::Usage { at_version },
            wire::Question::Compaction(asked) => Self::Compaction(asked),
            wire::Question::Harm(draft) => Self::Harm(draft),
            wire::Question::Events(asked) => Self::Events(asked.into()),
            wire::Question::Changes { after_version, limit_bytes } => {
                Self::Changes { after_version, limit_bytes }
            }
            wire::Question::Digests { first, limit } => Self::Digests { first, limit },
            wire::Question::Excerpt(from) => Self::Excerpt(from),
            wire::Question::FindEvent { event_id } => Self::FindEvent { event_id },
            wire::Question::Edits { at_version } => Self::Edits { at_version },
            wire::Question::Fork { at_seq } => Self::Fork { at_seq },
            wire::Question::Bodies(seqs) => Self::Bodies(seqs),
            wire::Question::AtPlace(place) => Self::AtPlace(place),
            wire::Question::Replies(query) => Self::Replies(query),
            wire::Question::ForkOf { source, at_seq } => Self::ForkOf { source, at_seq },
        }
    }
}

impl From<Option<Answer>> for ReadAnswer {
    fn from(answer: Option<Answer>) -> Self {
        let Some(answer) = answer else { return Self::Absent };
        match answer {
            Answer::Description(description) => Self::Description(description.into()),
            Answer::Version(version) => Self::Version(version),
            Answer::Window(window) => Self::Window(window.into()),
            Answer::Usage(Usage { used_tokens, needs_compaction }) => {
                Self::Usage { used_tokens, needs_compaction }
            }
            Answer::Compaction(step) => Self::Compaction(step),
            Answer::Harm { version, harm } => Self::Harm { version, harm },
            Answer::Events(page) => Self::Events(page.into()),
            Answer::Changes(page) => Self::Changes(page.into()),
            Answer::Digests(page) => Self::Digests(page.into()),
            Answer::Excerpt(excerpt) => Self::Excerpt(excerpt),
            Answer::FoundEvent(FoundEvent { seq, earlier, version }) => {
                Self::FoundEvent { seq, earlier, version }
            }
            Answer::Edits(edits) => Self::Edits(edits),
            Answer::Fork(fork) => Self::Fork(fork.encode()),
            Answer::Bodies(bodies) => Self::Bodies(bodies),
            Answer::Replies(page) => Self::Replies(page.encode()),
            Answer::AtPlace(id) => Self::AtPlace(id.as_str().to_owned()),
            Answer::ForkOf(description) => Self::ForkOf(description.into()),
        }
    }
}

impl From<ReadError> for ReadAnswer {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Unavailable(why) => Self::Unavailable(why.to_string()),
            ReadError::VersionInFuture { requested, current } => Self::VersionInFuture { requested, current },
            ReadError::WindowTooLarge { bytes_max } => Self::WindowTooLarge { bytes_max },
            ReadError::Internal(why) => Self::Internal(why),
            ReadError::ArchiveUnavailable(why) => Self::ArchiveUnavailable(why),
        }
    }
}

impl From<ReadAnswer> for ReadOutcome {
    fn from(answer: ReadAnswer) -> Self {
        let answer = match answer {
            ReadAnswer::Absent => return Self::Answered(Ok(None)),
            ReadAnswer::Description(description) => Answer::Description(description.into()),
            ReadAnswer::Version(version) => Answer::Version(version),
            ReadAnswer::Window(window) => Answer::Window(window.into()),
            ReadAnswer::Usage { used_tokens, needs_compaction } => {
                Answer::Usage(Usage { used_tokens, needs_compaction })
            }
            ReadAnswer::Compaction(step) => Answer::Compaction(step),
            ReadAnswer::Harm { version, harm } => Answer::Harm { version, harm },
            ReadAnswer::Events(page) => Answer::Events(page.into()),
            ReadAnswer::Changes(page) => Answer::Changes(page.into()),
            ReadAnswer::Digests(page) => Answer::Digests(page.into()),
            ReadAnswer::Excerpt(excerpt) => Answer::Excerpt(excerpt),
            ReadAnswer::FoundEvent { seq, earlier, version } => {
                Answer::FoundEvent(FoundEvent { seq, earlier, version })
            }
            ReadAnswer::Replies(bytes) => match RepliesPage::decode(bytes) {
                Ok(page) => Answer::Replies(page),
                Err(error) => return Self::failed(ReadError::Internal(format!("replies: {error}"))),
            },
            ReadAnswer::Edits(edits) => Answer::Edits(edits),
            ReadAnswer::Fork(bytes) => match Fork::decode(bytes) {
                Ok(fork) => Answer::Fork(Box::new(fork)),
                Err(error) => return Self::failed(ReadError::Internal(format!("a fork: {error}"))),
            },
            ReadAnswer::Bodies(bodies) => Answer::Bodies(bodies),
            ReadAnswer::AtPlace(text) => match id(&text) {
                Ok(id) => Answer::AtPlace(id),
                Err(why) => return Self::failed(why),
            },
            ReadAnswer::ForkOf(description) => Answer::ForkOf(description.into()),
            ReadAnswer::NotLeader { leader } => return Self::NotLeader(leader.map(u128::from)),
            ReadAnswer::Behind(why) => return Self::Behind(Unavailable::Reported(why)),
            ReadAnswer::Unavailable(why) => return Self::failed(Unavailable::Reported(why)),
            ReadAnswer::VersionInFuture { requested, current } => {
                return Self::failed(ReadError::VersionInFuture { requested, current });
            }
            ReadAnswer::WindowTooLarge { bytes_max } => {
                return Self::failed(ReadError::WindowTooLarge { bytes_max });
            }
            ReadAnswer::Internal(why) => return Self::failed(ReadError::Internal(why)),
            ReadAnswer::ArchiveUnavailable(why) => return Self::failed(ReadError::ArchiveUnavailable(why)),
        };
        Self::Answered(Ok(Some(answer)))
    }
}

impl ReadOutcome {
    fn failed(error: impl Into<ReadError>) -> Self {
        Self::Answered(Err(error.into()))
    }
}

impl ListCall {
    pub(super) fn new(groups: &[u16], query: &ListQuery) -> Self {
        Self {
            groups: groups.to_vec(),
            linearizable: query.consistency == Consistency::Linearizable,
            prefix: query.prefix.clone(),
            status: query.status.map(Into::into),
            metadata: query.metadata.clone(),
            cursor: query.cursor.as_ref().map(|place| query.order.cursor(place)),
            limit: query.limit as u64,
        }
    }

    /// What another node asks for. The method of the call says in which order.
    pub(super) fn query(self, order: ListOrder) -> Result<ListQuery, Unavailable> {
        Ok(ListQuery {
            order,
            prefix: self.prefix,
            status: self.status.map(Into::into),
            metadata: self.metadata,
            limit: usize::try_from(self.limit).unwrap_or(usize::MAX),
            cursor: self.cursor.map(|text| place(order, &text)).transpose()?,
            consistency: consistency(self.linearizable),
        })
    }
}

/// Parses a place in a listing that another node sent.
fn place(order: ListOrder, text: &str) -> Result<Place, Unavailable> {
    let bad = || Unavailable::Reported(format!("from another node: {text:?} is no place in a listing"));
    order.place_at(text).ok_or_else(bad)
}

impl ListAnswer {
    pub(super) fn new(order: ListOrder, listed: Result<ListShare, ReadError>) -> Self {
        match listed {
            Ok(ListShare { conversations, upto }) => Self::Page {
                conversations: conversations
                    .into_iter()
                    .map(|(id, description)| (id.as_str().to_owned(), description.into()))
                    .collect(),
                upto: upto.map(|place| order.cursor(&place)),
            },
            Err(ReadError::Unavailable(why)) => Self::Unavailable(why.to_string()),
            Err(error) => Self::Internal(error.to_string()),
        }
    }

    /// What the other node answered. Fails if that makes no sense.
    pub(super) fn share(self, order: ListOrder) -> Result<Result<ListShare, ReadError>, Unavailable> {
        Ok(match self {
            Self::Page { conversations, upto } => {
                let conversations = conversations
                    .into_iter()
                    .map(|(text, description)| Ok((id(&text)?, description.into())))
                    .collect::<Result<_, Unavailable>>()?;
                Ok(ListShare { conversations, upto: upto.map(|text| place(order, &text)).transpose()? })
            }
            Self::Unavailable(why) => Err(Unavailable::Reported(why).into()),
            Self::Internal(why) => Err(ReadError::Internal(why)),
        })
    }
}

impl From<ErasureOutcome> for ErasureAnswer {
    fn from(outcome: ErasureOutcome) -> Self {
        match outcome {
            ErasureOutcome::Known(status) => status.map_or(Self::Unknown, Self::Known),
            ErasureOutcome::Missed(Missed { why: Unavailable::AskedFollower, leader }) => {
                Self::NotLeader { leader: leader.map(Node::from) }
            }
            ErasureOutcome::Missed(Missed { why, .. }) => Self::Unavailable(why.to_string()),
            ErasureOutcome::Failed(why) => Self::Internal(why),
        }
    }
}

impl From<ErasureAnswer> for ErasureOutcome {
    fn from(answer: ErasureAnswer) -> Self {
        match answer {
            ErasureAnswer::Known(status) => Self::Known(Some(status)),
            ErasureAnswer::Unknown => Self::Known(None),
            ErasureAnswer::NotLeader { leader } => {
                Self::Missed(Missed { why: Unavailable::AskedFollower, leader: leader.map(u128::from) })
            }
            ErasureAnswer::Unavailable(why) => Self::Missed(Unavailable::Reported(why).into()),
            ErasureAnswer::Internal(why) => Self::Failed(why),
        }
    }
}

impl ErasuresAnswer {
    pub(super) fn new(page: Result<ErasurePage, Missed>) -> Self {
        match page {
            Ok(page) => Self::Page(page),
            Err(Missed { why: Unavailable::AskedFollower, leader }) => {
                Self::NotLeader { leader: leader.map(Node::from) }
            }
            Err(Missed { why, .. }) => Self::Unavailable(why.to_string()),
        }
    }

    pub(super) fn page(self) -> Result<ErasurePage, Missed> {
        match self {
            Self::Page(page) => Ok(page),
            Self::NotLeader { leader } => {
                Err(Missed { why: Unavailable::AskedFollower, leader: leader.map(u128::from) })
            }
            Self::Unavailable(why) => Err(Unavailable::Reported(why).into()),
        }
    }
}
