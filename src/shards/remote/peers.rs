//! Connects calls between nodes to the links of this one.

use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;

use super::transport::{Method, RequestTransport};
use crate::peer::{CallError, Lane, Peers, Rejected, Remote, ResponseFuture, Service, served_by};
use crate::shards::Shards;

impl RequestTransport for Peers {
    fn is_up(&self, node: u128) -> bool {
        Peers::is_up(self, node)
    }

    fn body_bytes_max(&self) -> usize {
        Peers::body_bytes_max(self)
    }

    async fn call(
        &self,
        to: u128,
        method: Method,
        body: Vec<Bytes>,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let lane = match method {
            Method::ReadIndex => Lane::Control,
            Method::ForwardWrite => Lane::for_command(body.iter().map(Bytes::len).sum()),
            _ => Lane::Log,
        };
        Peers::call(self, to, lane, method as u16, &body, limit).await
    }
}

/// Serves calls of other nodes on the runtime of requests, not on the threads of the links. Forwarded writes
/// need no task of their own: the connections of the log lane already run on the runtime of requests.
pub(in crate::shards) struct PeerService {
    pub shards: Shards,
    pub runtime: Handle,
}

impl Service for PeerService {
    fn call<'a>(&'a self, _: &'a Remote, method: u16, body: Bytes) -> ResponseFuture<'a> {
        let shards = self.shards.clone();
        let lane = Lane::for_command(body.len());
        let served = async move { shards.serve(method, body).await.map_err(Rejected) };
        match Method::from_number(method) {
            Some(Method::ForwardWrite) if lane == Lane::Log => Box::pin(served),
            _ => Box::pin(served_by(self.runtime.spawn(served))),
        }
    }
}
