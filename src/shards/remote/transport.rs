//! What calls to other nodes need from the links. A trait, so that tests need no network.

use std::time::Duration;

use bytes::Bytes;

use crate::peer::CallError;

/// Carries the calls that requests need to other nodes.
pub(in crate::shards) trait RequestTransport: Send + Sync + 'static {
    fn is_up(&self, node: u128) -> bool;
    /// The largest call body that every node in reach accepts.
    fn body_bytes_max(&self) -> usize;
    /// Calls a method. The parts are sent as one body.
    fn call(
        &self,
        to: u128,
        method: Method,
        body: Vec<Bytes>,
        limit: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send;
}

/// The range of the methods below.
pub(in crate::shards) const METHODS: std::ops::RangeInclusive<u16> = 16..=31;

/// Generates the enum and its lookup by number from one list, so that neither can lack a method.
macro_rules! methods {
    ($( $(#[doc = $what:literal])+ $method:ident = $number:literal, )+) => {
        /// Calls that nodes make for requests. Other versions use the same numbers, so they must not change.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[repr(u16)]
        pub(in crate::shards) enum Method {
            $( $(#[doc = $what])+ $method = $number, )+
        }

        impl Method {
            pub(in crate::shards) fn from_number(number: u16) -> Option<Method> {
                match number {
                    $( $number => Some(Method::$method), )+
                    _ => None,
                }
            }
        }
    };
}

methods! {
    /// Sends a command to the leader of its group.
    ForwardWrite = 16,
    /// Asks a leader for the read indexes of groups.
    ReadIndex = 17,
    /// Asks a host of a conversation's group for a read.
    Read = 18,
    /// Waits, for a limited time, until a conversation has a newer version.
    WaitBeyond = 19,
    /// Asks for a page of the listing of some groups, in the order of ids.
    List = 20,
    /// Asks for a page of the listing of some groups, the most recently updated first.
    ListNewest = 21,
    /// Asks the leader of an erasure's group for the erasure's progress.
    Erasure = 22,
    /// Asks the leader of a group for a page of its erasures.
    Erasures = 23,
    /// Asks for a page of the listing of some groups, the most recently created first.
    ListCreated = 24,
    /// Waits, for a limited time, until lists have changed.
    ListNotice = 25,
    /// Asks for a page of the due conversations of some groups, the oldest first.
    ListOldest = 26,
}
