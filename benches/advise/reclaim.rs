//! The disk of a server that reclaims. It gets messages in batches, then one by one, each with its own
//! padding in the journal, until old segments have gone.

use crate::Error;
use crate::http::Connection;
use crate::load::Id;
use crate::server::Server;
use crate::text::{Random, append_body};
use fastpaca::advise::trial::Traffic;

/// Message bytes that the server holds, at least, before messages come one by one.
const TOGETHER_BYTES: u64 = 60_000_000;
/// Appends between two samples of the disk.
const SAMPLE_EVERY: u64 = 100;
/// Disk use falls by at least this much when segments are removed, and by less when a file of the index is.
const REMOVED_BYTES_MIN: f64 = 30e6;
/// By then half of any such journal is dead.
const APPENDS_MAX: u64 = 300_000;

/// The server's own rule with less patience and smaller segments, so that a minute shows what takes days.
pub(crate) const QUICKLY: [(&str, &str); 4] = [
    ("FASTPACA_SEGMENT_BYTES", "16MiB"),
    ("FASTPACA_CHECKPOINT_INTERVAL_MS", "1000"),
    ("FASTPACA_RECLAIM_INTERVAL_MS", "500"),
    ("FASTPACA_RECLAIM_BYTES_PER_SECOND", "4GiB"),
];
/// Segments of that size which lie ready.
pub(crate) const PREPARED_BYTES: f64 = 2.0 * 16_777_216.0;

/// A disk just before segments were removed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fullest {
    pub(crate) disk_bytes: f64,
    /// Messages that came since the traffic before.
    pub(crate) messages: f64,
}

/// Appends until the server has removed segments, and returns what the disk held just before. `messages` is
/// the number that the server has at the start.
pub(crate) async fn fullest(server: &Server, traffic: Traffic, messages: f64) -> Result<Fullest, Error> {
    const EACH: u64 = 50;
    let size = traffic.message_bytes as u64;
    let missing = TOGETHER_BYTES.saturating_sub(messages as u64 * size);
    let rounds = missing.div_ceil(EACH * traffic.conversations * size);
    for _ in 0..rounds {
        server.fill(traffic.conversations, EACH, traffic.message_bytes)?;
    }
    let together = (rounds * EACH * traffic.conversations) as f64;
    let mut connection = Connection::open(server.address()).await?;
    let body = append_body(&mut Random::new(12), 1, traffic.message_bytes, true);
    let mut before = Fullest { disk_bytes: 0.0, messages: together };
    for number in 0..APPENDS_MAX {
        let id = Id(number * 7 % traffic.conversations);
        connection.call(format_args!("POST /v1/conversations/{id}/events"), "", &body).await?;
        if number % SAMPLE_EVERY == 0 {
            let disk_bytes = server.disk_bytes();
            if disk_bytes < before.disk_bytes - REMOVED_BYTES_MIN {
                return Ok(before);
            }
            before = Fullest { disk_bytes, messages: together + number as f64 };
        }
    }
    Err(format!("{APPENDS_MAX} appends, and nothing was reclaimed").into())
}
