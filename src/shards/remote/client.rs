//! Asks other nodes: encodes the calls, and decodes the responses.

use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec;
use super::transport::{Method, RequestTransport};
use super::wire::{
    ErasureResponse, ErasuresResponse, ListCall, ListResponse, ReadCall, ReadResult, WaitCall,
};
use crate::conversation::{CodecError, ConversationId};
use crate::peer::CallError;
use crate::shards::message_pack::{self, Undecodable};
use crate::shards::routing::attempt::Missed;
use crate::shards::routing::links::{
    ErasureOutcome, ForwardedRead, ForwardedWrite, INDEX_CALL_MAX, Links, NOTICE_WAIT_MAX, Notice,
    NoticeQuery, ReadIndex, ReadOutcome, WAIT_MAX, WriteOutcome,
};
use crate::shards::types::lists::{ListOrder, ListShare};
use crate::shards::{ErasurePage, ErasuresQuery, ListQuery, ReadError, Unavailable};
use crate::store::Topic;

/// How much longer than its limit the response to a wait may take.
const WAIT_GRACE: Duration = Duration::from_secs(2);

/// Calls other nodes over the transport `T`.
pub(in crate::shards) struct Client<T>(pub T);

impl<T: RequestTransport> Client<T> {
    /// Makes a call that has MessagePack in both directions.
    async fn ask<C: Serialize, A: DeserializeOwned>(
        &self,
        to: u128,
        method: Method,
        call: C,
        limit: Duration,
    ) -> Result<A, Unavailable> {
        let body = vec![message_pack::encode(&call)];
        let response = self.0.call(to, method, body, limit).await?;
        message_pack::decode(&response).map_err(undecodable)
    }
}

impl<T: RequestTransport> Links for Client<T> {
    fn is_up(&self, node: u128) -> bool {
        self.0.is_up(node)
    }

    fn body_bytes_max(&self) -> usize {
        self.0.body_bytes_max()
    }

    fn write<'a>(
        &'a self,
        to: u128,
        write: ForwardedWrite<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<WriteOutcome, CallError>> {
        let body = match write.caller {
            None => codec::forward_write(write.group, write.command),
            Some(caller) => codec::forward_traced_write(write.group, caller, write.command),
        };
        Box::pin(async move {
            let response = self.0.call(to, Method::ForwardWrite, body, limit).await?;
            // If the response cannot be decoded, the write may still have been applied.
            WriteOutcome::decode(response).map_err(|error| CallError::Lost(bad_leader_response(error)))
        })
    }

    fn read_indexes<'a>(
        &'a self,
        to: u128,
        groups: &'a [u16],
    ) -> BoxFuture<'a, Result<Vec<ReadIndex>, Unavailable>> {
        Box::pin(async move {
            let body = vec![codec::groups(groups)];
            let response = self.0.call(to, Method::ReadIndex, body, INDEX_CALL_MAX).await?;
            codec::read_indexes(response).map_err(|error| Unavailable::Reported(bad_leader_response(error)))
        })
    }

    fn read<'a>(
        &'a self,
        to: u128,
        read: ForwardedRead<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<ReadOutcome, Unavailable>> {
        Box::pin(async move {
            let body = vec![message_pack::encode(&ReadCall::from(read))];
            let response = self.0.call(to, Method::Read, body, limit).await?;
            Ok(ReadResult::decode(&response).map_err(undecodable)?.into())
        })
    }

    fn wait_beyond<'a>(
        &'a self,
        to: u128,
        id: &'a ConversationId,
        topic: Topic,
        seen: u64,
    ) -> BoxFuture<'a, Result<u64, Unavailable>> {
        Box::pin(async move {
            let wait_ms = WAIT_MAX.as_millis() as u64;
            let replies = topic == Topic::Replies;
            let call = WaitCall { id: id.clone(), seen, wait_ms, replies };
            self.ask(to, Method::WaitBeyond, call, WAIT_MAX + WAIT_GRACE).await
        })
    }

    fn list<'a>(
        &'a self,
        to: u128,
        groups: &'a [u16],
        query: &'a ListQuery,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Result<ListShare, ReadError>, Unavailable>> {
        Box::pin(async move {
            let method = match query.order {
                ListOrder::Id => Method::List,
                ListOrder::Updated => Method::ListNewest,
                ListOrder::Created => Method::ListCreated,
                ListOrder::Oldest => Method::ListOldest,
            };
            let response: ListResponse = self.ask(to, method, ListCall::new(groups, query), limit).await?;
            response.share(query.order)
        })
    }

    fn list_notice<'a>(
        &'a self,
        to: u128,
        query: &'a NoticeQuery,
    ) -> BoxFuture<'a, Result<Notice, Unavailable>> {
        Box::pin(self.ask(to, Method::ListNotice, query, NOTICE_WAIT_MAX + WAIT_GRACE))
    }

    fn erasure(
        &self,
        to: u128,
        number: u64,
        limit: Duration,
    ) -> BoxFuture<'_, Result<ErasureOutcome, Unavailable>> {
        Box::pin(async move {
            let response: ErasureResponse = self.ask(to, Method::Erasure, number, limit).await?;
            Ok(response.into())
        })
    }

    fn erasures(
        &self,
        to: u128,
        query: ErasuresQuery,
        limit: Duration,
    ) -> BoxFuture<'_, Result<ErasurePage, Missed>> {
        Box::pin(
            async move { self.ask::<_, ErasuresResponse>(to, Method::Erasures, query, limit).await?.page() },
        )
    }
}

fn bad_leader_response(error: CodecError) -> String {
    format!("the leader's response: {error}")
}

fn undecodable(error: Undecodable) -> Unavailable {
    Unavailable::Reported(error.to_string())
}
