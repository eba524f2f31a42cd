//! Reads the bodies that a fork lacks from its source, on whichever node hosts the source.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::conversation::ForkSource;
use crate::shards::ReadError;

/// The sources of forks. A trait, since a source is read through the same path as a client's read.
pub(in crate::shards) trait Sources: Send + Sync {
    /// Returns the bodies of these events as the source has them, in the same order.
    fn bodies<'a>(
        &'a self,
        source: &'a ForkSource,
        seqs: Vec<u64>,
    ) -> BoxFuture<'a, Result<Vec<Bytes>, ReadError>>;
}
