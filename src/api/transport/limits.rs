//! The limits of a node, from its settings: on connections, requests, bytes of request bodies, streams and
//! time.
//!
//! What exceeds a limit is rejected immediately, not queued. So the client can go to another node, and memory
//! stays bounded. The limits are per node. One address cannot take all connections, and `access` has the
//! limits of keys and tokens.

use std::time::Duration;

use crate::config::Config;

/// The pieces of a restore may be this large even if the batch limit is small. Calls between nodes have room
/// for them, since they may carry 8 MiB more than two batches.
const PIECE_BYTES: u64 = 8 << 20;
/// Room for what the journal and the calls between nodes add to a piece.
const PIECE_ENVELOPE_BYTES: u64 = 64 << 10;

/// Room for what the server adds to a message when it stores and exports it: some fields, and a type and
/// token counts for each part.
const COPY_BYTES: usize = 64 << 10;

/// How long a peer may take none of the bytes that are sent to it.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The limits of a node, from its settings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Largest ordinary request body, and largest single event.
    pub body_bytes: usize,
    /// Largest body that carries a batch or a replacement.
    pub batch_bytes: usize,
    /// Largest encoded piece of a conversation that is being restored.
    pub piece_bytes: usize,
    pub streams: usize,
    /// The limit on readers of single replies. The same limit applies separately to their writers.
    pub reply_connections: usize,
    pub connections: usize,
    pub connections_per_address: usize,
    pub in_flight: usize,
    pub rate: Option<(u64, u64)>,
    pub timeouts: Timeouts,
    /// How long requests and streams may take to end when the node shuts down. This is most of the time for
    /// the shutdown; the rest is for a checkpoint.
    pub finish: Duration,
}

/// How long a peer may keep the server waiting.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timeouts {
    /// The timeout for a complete request head, counted from its first byte. For a connection's first head,
    /// it is counted from connecting.
    pub head: Duration,
    /// The timeout for the next request on an idle connection.
    pub idle: Duration,
    /// The timeout for the peer to accept any written byte. Over HTTP/2, it also applies to the next chunk of
    /// each response.
    pub write: Duration,
}

impl Limits {
    pub(crate) fn of(config: &Config) -> Limits {
        let bytes = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let rate = config.rate_limit_per_second;
        let burst = config.rate_limit_burst;
        Limits {
            body_bytes: bytes(config.body_max_bytes),
            batch_bytes: bytes(config.batch_body_max_bytes),
            piece_bytes: bytes(piece_bytes(config)),
            streams: config.stream_max_connections,
            reply_connections: config.reply_max_connections,
            connections: config.max_connections,
            connections_per_address: config.max_connections_per_address,
            in_flight: config.max_inflight_requests,
            rate: (rate > 0).then_some((rate, if burst > 0 { burst } else { rate })),
            timeouts: Timeouts {
                head: config.header_timeout,
                idle: config.idle_timeout,
                write: WRITE_TIMEOUT,
            },
            finish: config.shutdown_timeout * 2 / 3,
        }
    }

    /// Returns limits that admit the exported form of anything that `self` admits. A batch gets more
    /// headroom, because a summary can have many messages.
    pub(crate) fn for_copies(self) -> Limits {
        let batch_bytes = self.batch_bytes + self.batch_bytes / 4 + COPY_BYTES;
        Limits { body_bytes: self.body_bytes + COPY_BYTES, batch_bytes, ..self }
    }
}

/// The largest piece of a conversation that is being restored. A piece has one or a few versions. The largest
/// is a summary: it came as a batch, and with the token counts of its parts it takes less than two batches.
/// The piece must also fit into a journal segment as one frame; a segment holds two batches.
fn piece_bytes(config: &Config) -> u64 {
    let largest = PIECE_BYTES.max(config.batch_body_max_bytes.saturating_mul(2));
    largest.min(config.segment_bytes).saturating_sub(PIECE_ENVELOPE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_has_room_for_the_largest_summary_and_fits_into_a_segment() {
        let piece_bytes = |batch: u64, segment: u64| {
            let mut config = Config::for_test("unused");
            config.batch_body_max_bytes = batch;
            config.segment_bytes = segment;
            Limits::of(&config).piece_bytes as u64
        };
        for (batch, segment) in [(8 << 20, 64 << 20), (512 << 10, 1 << 20), (256 << 20, 512 << 20)] {
            let piece = piece_bytes(batch, segment);
            assert!(piece >= batch + batch / 2 && piece < segment, "{batch} of {segment}: {piece}");
        }
        let usual = piece_bytes(1 << 10, 64 << 20);
        assert!(usual > 4 << 20 && usual < 8 << 20, "{usual}");
    }
}
