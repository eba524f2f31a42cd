//! Converts whole calls and responses between the types of this node and those sent between nodes.

use std::time::Duration;

use super::wire::{
    ErasureResponse, ErasuresResponse, ListCall, ListResponse, ReadCall, ReadFailed, ReadResult,
};
use crate::shards::message_pack::{Undecodable, Wide, decode};
use crate::shards::routing::attempt::Missed;
use crate::shards::routing::links::{ErasureOutcome, ForwardedRead, ReadOutcome};
use crate::shards::types::lists::{ListOrder, ListShare};
use crate::shards::types::request::ReadRequest;
use crate::shards::{Consistency, ErasurePage, ListPosition, ListQuery, ReadError, ReadOptions, Unavailable};

/// Marks a [`ReadError::Lost`] among the internal errors, since older nodes would reject another variant.
const LOST: &str = "lost: ";

fn consistency(linearizable: bool) -> Consistency {
    if linearizable { Consistency::Linearizable } else { Consistency::Local }
}

impl<'a> From<ForwardedRead<'a>> for ReadCall<&'a ReadRequest> {
    fn from(read: ForwardedRead<'a>) -> Self {
        Self {
            id: read.id.clone(),
            linearizable: read.options.consistency == Consistency::Linearizable,
            min_version: read.options.min_version,
            wait_ms: read.wait.map(|wait| wait.as_millis() as u64),
            since: read.since,
            request: read.request,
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

impl From<ReadError> for ReadFailed {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Unavailable(why) => Self::Unavailable(why.to_string()),
            ReadError::VersionInFuture { requested, current } => Self::VersionInFuture { requested, current },
            ReadError::WindowTooLarge { bytes_max } => Self::WindowTooLarge { bytes_max },
            ReadError::ErasedSince => Self::Absent,
            ReadError::Lost(why) => Self::Internal(format!("{LOST}{why}")),
            ReadError::Internal(why) => Self::Internal(why),
            ReadError::ArchiveUnavailable(why) => Self::ArchiveUnavailable(why),
        }
    }
}

impl ReadResult {
    /// Tries to decode each variant in turn. A derived decoder would first build a tree of the whole
    /// response.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Undecodable> {
        decode(bytes).map(Self::Some).or_else(|error| decode(bytes).map(Self::None).map_err(|_| error))
    }
}

impl From<ReadResult> for ReadOutcome {
    fn from(response: ReadResult) -> Self {
        let why = match response {
            ReadResult::Some(response) => return Self::Responded(Ok(Some(response))),
            ReadResult::None(why) => why,
        };
        Self::Responded(Err(match why {
            ReadFailed::Absent => return Self::Responded(Ok(None)),
            ReadFailed::NotLeader { leader } => return Self::NotLeader(leader.map(u128::from)),
            ReadFailed::Behind(why) => return Self::Behind(Unavailable::Reported(why)),
            ReadFailed::Unavailable(why) => Unavailable::Reported(why).into(),
            ReadFailed::VersionInFuture { requested, current } => {
                ReadError::VersionInFuture { requested, current }
            }
            ReadFailed::WindowTooLarge { bytes_max } => ReadError::WindowTooLarge { bytes_max },
            ReadFailed::Internal(why) => match why.strip_prefix(LOST) {
                Some(why) => ReadError::Lost(why.to_owned()),
                None => ReadError::Internal(why),
            },
            ReadFailed::ArchiveUnavailable(why) => ReadError::ArchiveUnavailable(why),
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
            queue: query.queue,
            metadata: query.metadata.clone(),
            not_metadata: query.not_metadata.clone(),
            cursor: query.cursor.as_ref().map(|position| query.order.cursor(position)),
            limit: query.limit as u64,
        }
    }

    /// Converts another node's call into a query. `order` comes from the call's method.
    pub(super) fn query(self, order: ListOrder) -> Result<ListQuery, Unavailable> {
        Ok(ListQuery {
            order,
            prefix: self.prefix,
            status: self.status,
            queue: self.queue,
            metadata: self.metadata,
            not_metadata: self.not_metadata,
            limit: usize::try_from(self.limit).unwrap_or(usize::MAX),
            cursor: self.cursor.map(|text| parse_position(order, &text)).transpose()?,
            consistency: consistency(self.linearizable),
        })
    }
}

/// Parses a position in a listing that another node sent.
fn parse_position(order: ListOrder, text: &str) -> Result<ListPosition, Unavailable> {
    let bad = || Unavailable::Reported(format!("from another node: {text:?} is not a position in a listing"));
    order.position_at(text).ok_or_else(bad)
}

impl ListResponse {
    pub(super) fn new(order: ListOrder, listed: Result<ListShare, ReadError>) -> Self {
        match listed {
            Ok(ListShare { conversations, upto }) => {
                Self::Page { conversations, upto: upto.map(|position| order.cursor(&position)) }
            }
            Err(ReadError::Unavailable(why)) => Self::Unavailable(why.to_string()),
            Err(error) => Self::Internal(error.to_string()),
        }
    }

    /// The other node's share of the listing. The outer error means that its response is invalid.
    pub(super) fn share(self, order: ListOrder) -> Result<Result<ListShare, ReadError>, Unavailable> {
        Ok(match self {
            Self::Page { conversations, upto } => Ok(ListShare {
                conversations,
                upto: upto.map(|text| parse_position(order, &text)).transpose()?,
            }),
            Self::Unavailable(why) => Err(Unavailable::Reported(why).into()),
            Self::Internal(why) => Err(ReadError::Internal(why)),
        })
    }
}

impl From<ErasureOutcome> for ErasureResponse {
    fn from(outcome: ErasureOutcome) -> Self {
        match outcome {
            ErasureOutcome::Known(status) => status.map_or(Self::Unknown, Self::Known),
            ErasureOutcome::Missed(Missed { why: Unavailable::PeerNotLeader, leader }) => {
                Self::NotLeader { leader: leader.map(Wide::from) }
            }
            ErasureOutcome::Missed(Missed { why, .. }) => Self::Unavailable(why.to_string()),
            ErasureOutcome::Failed(why) => Self::Internal(why),
        }
    }
}

impl From<ErasureResponse> for ErasureOutcome {
    fn from(response: ErasureResponse) -> Self {
        match response {
            ErasureResponse::Known(status) => Self::Known(Some(status)),
            ErasureResponse::Unknown => Self::Known(None),
            ErasureResponse::NotLeader { leader } => {
                Self::Missed(Missed { why: Unavailable::PeerNotLeader, leader: leader.map(u128::from) })
            }
            ErasureResponse::Unavailable(why) => Self::Missed(Unavailable::Reported(why).into()),
            ErasureResponse::Internal(why) => Self::Failed(why),
        }
    }
}

impl ErasuresResponse {
    pub(super) fn new(page: Result<ErasurePage, Missed>) -> Self {
        match page {
            Ok(page) => Self::Page(page),
            Err(Missed { why: Unavailable::PeerNotLeader, leader }) => {
                Self::NotLeader { leader: leader.map(Wide::from) }
            }
            Err(Missed { why, .. }) => Self::Unavailable(why.to_string()),
        }
    }

    pub(super) fn page(self) -> Result<ErasurePage, Missed> {
        match self {
            Self::Page(page) => Ok(page),
            Self::NotLeader { leader } => {
                Err(Missed { why: Unavailable::PeerNotLeader, leader: leader.map(u128::from) })
            }
            Self::Unavailable(why) => Err(Unavailable::Reported(why).into()),
        }
    }
}
