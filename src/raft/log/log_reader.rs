//! Decides how many bytes of the log are read for each request to a follower.
//!
//! While a follower cannot be reached, openraft reads the entries of the next request before each attempt.
//! Applied entries have to be read from the journal, which is expensive. So a repeated request reads few
//! bytes, and the limit grows with each request that succeeds.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;

use openraft::{OptionalSend, RaftLogReader};

use super::log_store::LogStore;
use crate::raft::types::{Entry, TypeConfig, Vote};

/// The entries of one request take about this many bytes at most, unless a single entry is larger.
const BYTES_MAX: usize = 1 << 20;
/// The byte limit for a request that is repeated.
const RETRY_BYTES_MAX: usize = 16 << 10;
/// The factor by which the limit grows after each successful request.
const GROWTH: usize = 4;

/// Reads the log for one follower.
pub(crate) struct LogReader {
    log: LogStore,
    limit: RequestLimit,
}

impl LogReader {
    pub(in crate::raft) fn new(log: LogStore) -> Self {
        Self { log, limit: RequestLimit { start: None, bytes: BYTES_MAX } }
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.log.try_get_log_entries(range).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.log.read_vote().await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.log.read_some(start, end, self.limit.next(start))
    }
}

/// The limit for the next request.
struct RequestLimit {
    /// The log index at which the last request began.
    start: Option<u64>,
    bytes: usize,
}

impl RequestLimit {
    /// The limit for a request that begins at this log index.
    fn next(&mut self, start: u64) -> usize {
        let goes_on = self.start.is_none_or(|last| start > last);
        self.bytes = if goes_on { BYTES_MAX.min(self.bytes * GROWTH) } else { RETRY_BYTES_MAX };
        self.start = Some(start);
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_is_tried_again_is_small_and_grows_once_it_gets_through() {
        let mut limit = RequestLimit { start: None, bytes: BYTES_MAX };
        let kib = [0, 900, 900, 900, 920, 1_000, 1_300, 2_500, 920, 930].map(|start| limit.next(start) >> 10);
        assert_eq!(kib, [1_024, 1_024, 16, 16, 64, 256, 1_024, 1_024, 16, 64]);
    }
}
