//! Converts whole calls and answers between the types of this node and those sent between nodes.

use std::time::Duration;

use super::wire::{ErasureAnswer, ErasuresAnswer, ListAnswer, ListCall, NoAnswer, ReadAnswer, ReadCall};
use crate::shards::message_pack::{Undecodable, Wide, decode};
use crate::shards::routing::attempt::Missed;
use crate::shards::routing::links::{ErasureOutcome, ForwardedRead, ReadOutcome};
use crate::shards::types::lists::{ListOrder, ListShare};
use crate::shards::types::question::Question;
use crate::shards::{Consistency, ErasurePage, ListQuery, Place, ReadError, ReadOptions, Unavailable};

fn consistency(linearizable: bool) -> Consistency {
    if linearizable { Consistency::Linearizable } else { Consistency::Local }
}

impl<'a> From<ForwardedRead<'a>> for ReadCall<&'a Question> {
    fn from(read: ForwardedRead<'a>) -> Self {
        Self {
            id: read.id.clone(),
            linearizable: read.options.consistency == Consistency::Linearizable,
            min_version: read.options.min_version,
            wait_ms: read.wait.map(|wait| wait.as_millis() as u64),
            question: read.question,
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

impl From<ReadError> for NoAnswer {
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

impl ReadAnswer {
    /// Tries both kinds in turn. Deriving this would first build a tree of the whole answer.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Undecodable> {
        decode(bytes).map(Self::Some).or_else(|error| decode(bytes).map(Self::None).map_err(|_| error))
    }
}

impl From<ReadAnswer> for ReadOutcome {
    fn from(answer: ReadAnswer) -> Self {
        let why = match answer {
            ReadAnswer::Some(answer) => return Self::Answered(Ok(Some(answer))),
            ReadAnswer::None(why) => why,
        };
        Self::Answered(Err(match why {
            NoAnswer::Absent => return Self::Answered(Ok(None)),
            NoAnswer::NotLeader { leader } => return Self::NotLeader(leader.map(u128::from)),
            NoAnswer::Behind(why) => return Self::Behind(Unavailable::Reported(why)),
            NoAnswer::Unavailable(why) => Unavailable::Reported(why).into(),
            NoAnswer::VersionInFuture { requested, current } => {
                ReadError::VersionInFuture { requested, current }
            }
            NoAnswer::WindowTooLarge { bytes_max } => ReadError::WindowTooLarge { bytes_max },
            NoAnswer::Internal(why) => ReadError::Internal(why),
            NoAnswer::ArchiveUnavailable(why) => ReadError::ArchiveUnavailable(why),
        }))
    }
}

impl ListCall {
    pub(super) fn new(groups: &[u16], query: &ListQuery) -> Self {
        Self {
            groups: groups.to_vec(),
            linearizable: query.consistency == Consistency::Linearizable,
            prefix: query.prefix.clone(),
            status: query.status,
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
            status: self.status,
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
            Ok(ListShare { conversations, upto }) => {
                Self::Page { conversations, upto: upto.map(|place| order.cursor(&place)) }
            }
            Err(ReadError::Unavailable(why)) => Self::Unavailable(why.to_string()),
            Err(error) => Self::Internal(error.to_string()),
        }
    }

    /// What the other node answered. Fails if that makes no sense.
    pub(super) fn share(self, order: ListOrder) -> Result<Result<ListShare, ReadError>, Unavailable> {
        Ok(match self {
            Self::Page { conversations, upto } => {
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
                Self::NotLeader { leader: leader.map(Wide::from) }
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
                Self::NotLeader { leader: leader.map(Wide::from) }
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
