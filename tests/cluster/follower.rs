//! Reads the stream of a conversation from the beginning to the end, with connections to any node, as many as
//! it takes.

use crate::history::{History, Time};
use serde_json::{Value, json};
use std::time::Duration;
use support::cluster::Addresses;
use support::rng::Rng;
use support::stream::{Next, Received, Stream};
use tokio::sync::watch;
use tokio::time::timeout;

/// Longest wait for a connection, and for a frame before trying another node. A stopped or isolated node
/// sends nothing.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Delay before the next connection.
const RETRY: Duration = Duration::from_millis(20);

/// The reader closes a connection after at most this many frames.
const FRAMES_MAX: usize = 300;

/// What a reader has received of the conversation's last generation, and what it was shown when.
#[derive(Debug, Default)]
pub(crate) struct Followed {
    pub(crate) received: Received,
    /// The time, the version and the number of events after each frame.
    pub(crate) shown: Vec<(Time, u64, u64)>,
    pub(crate) connections: usize,
}

impl Followed {
    fn take(&mut self, frame: &Value, now: Time) -> Result<(), String> {
        let version = frame["version"].as_u64().unwrap_or_default();
        // The versions of a new generation are above all that were received before.
        let is_new_generation = frame["type"] == "reset" && version > self.received.cursor;
        if frame["type"] == "erased" || is_new_generation {
            self.received = Received { cursor: version, ..Received::default() };
            return Ok(());
        }
        // From 0, a stream begins with the generation that there is, whatever its first version.
        if self.received.cursor == 0 {
            self.received.cursor = version.saturating_sub(1);
        }
        if self.received.take(frame)? {
            self.shown.push((now, self.received.cursor, self.received.events.len() as u64));
        }
        Ok(())
    }
}

/// Reads until it has received the version in `end`, which is set when the load has stopped.
pub(crate) async fn follow(
    addresses: Addresses,
    id: String,
    mut rng: Rng,
    history: History,
    mut end: watch::Receiver<Option<u64>>,
) -> Result<Followed, String> {
    let mut followed = Followed::default();
    loop {
        let address = *rng.pick(&addresses.all());
        let leave_after = 1 + rng.below(FRAMES_MAX);
        let cursor = followed.received.cursor;
        if let Ok(Ok(stream)) = timeout(SILENCE_MAX, Stream::open_at(address, &id, cursor)).await {
            followed.connections += 1;
            read_on(stream, leave_after, &mut followed, &history, &mut end)
                .await
                .map_err(|error| format!("the stream of {id} at {address}: {error}"))?;
        }
        if end.borrow().is_some_and(|version| followed.received.cursor >= version) {
            return Ok(followed);
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Reads one connection until it ends, until the last version was received, or until the reader closes it.
async fn read_on(
    mut stream: Stream,
    leave_after: usize,
    followed: &mut Followed,
    history: &History,
    end: &mut watch::Receiver<Option<u64>>,
) -> Result<(), String> {
    for _ in 0..leave_after {
        if end.borrow().is_some_and(|version| followed.received.cursor >= version) {
            return Ok(());
        }
        let next = tokio::select! {
            next = timeout(SILENCE_MAX, stream.next_whenever()) => next,
            Ok(()) = end.changed() => continue,
        };
        match next {
            Ok(Next::Frame(frame)) => followed.take(&frame, history.now())?,
            Ok(Next::Closed(_) | Next::Lost) | Err(_) => return Ok(()),
        }
    }
    Ok(())
}

#[test]
fn only_a_new_generation_resets_a_reader() {
    let frame = |kind: &str, version: u64| json!({"type": kind, "version": version, "seq": 1});
    let mut followed = Followed::default();
    for (kind, version) in [("event", 1), ("event", 2), ("erased", 2), ("reset", 5), ("event", 6)] {
        followed.take(&frame(kind, version), 0).unwrap();
    }
    assert_eq!((followed.received.cursor, followed.received.events.len()), (6, 1));
    for wrong in [frame("reset", 3), frame("reset", 6), frame("event", 8)] {
        assert!(followed.take(&wrong, 0).is_err(), "{wrong}");
    }
}
