//! Makes the [long stops](super::long_stops) of any node hold the expiries of the whole cluster.
//!
//! Any node may come to lead a held conversation, also one that has just joined or that never stopped. So
//! before a node ends conversations, it asks each node in reach for the stops which that node knows, and
//! saves them as its own. It asks once for each start of the other node.
//!
//! A node that rejects the call is passed over. It is still recovering, and so has no vote yet, or it runs
//! an older release.

use std::collections::BTreeSet;
use std::future::ready;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::long_stops::LongStops;
use crate::clock::now_ms;
use crate::conversation::PROTOCOL_22;
use crate::peer::{CallError, Lane, Peers, Remote, ResponseFuture, Service};
use crate::shards::message_pack;

/// Has no body, and returns the times of the starts after long stops.
const METHOD: u16 = 48;
const CALL_MAX: Duration = Duration::from_secs(2);
/// How often a node notes that it runs. A stop can seem longer by this much.
const NOTE_INTERVAL: Duration = Duration::from_secs(300);

/// A node's part in the hold on expiries.
pub struct Hold {
    stops: Arc<KnownStops>,
    peers: Peers,
    data_dir: PathBuf,
    /// The ID and the incarnation of each node in reach that has responded.
    heard: Mutex<BTreeSet<(u128, u64)>>,
    /// Held while the file is written, so that an older state cannot replace a newer one.
    saving: tokio::sync::Mutex<()>,
}

/// Serves [`METHOD`].
struct KnownStops(Mutex<LongStops>);

impl Service for KnownStops {
    fn call<'a>(&'a self, _from: &'a Remote, _method: u16, _body: Bytes) -> ResponseFuture<'a> {
        Box::pin(ready(Ok(message_pack::encode(&self.0.lock().starts_ms))))
    }
}

impl Hold {
    /// Counts this start, and serves the calls of other nodes. Call it before the node takes part in Raft.
    pub async fn start(data_dir: PathBuf, has_data: bool, peers: Peers) -> Arc<Hold> {
        let stops = Arc::new(KnownStops(Mutex::new(LongStops::at_start(&data_dir, has_data))));
        let (heard, saving) = Default::default();
        let hold = Hold { stops, peers, data_dir, heard, saving };
        // Saved before the hold begins, so that a crash cannot extend it.
        hold.save().await;
        hold.peers.serve(METHOD..=METHOD, hold.stops.clone());
        Arc::new(hold)
    }

    /// Notes from time to time that the node runs. Never returns.
    pub async fn keep_saved(self: Arc<Self>) {
        loop {
            tokio::time::sleep(NOTE_INTERVAL).await;
            self.save().await;
        }
    }

    /// Returns the long stops of the cluster. `None` if a node in reach has not responded.
    pub(super) async fn stops(&self) -> Option<LongStops> {
        let reached = self.peers.reached().into_iter().filter(|remote| remote.protocol >= PROTOCOL_22);
        let mut unheard = BTreeSet::from_iter(reached.map(|remote| (remote.node_id, remote.incarnation)));
        self.heard.lock().retain(|node| unheard.remove(node));
        let settled = join_all(unheard.into_iter().map(|node| self.ask(node))).await;
        settled.into_iter().all(|is_settled| is_settled).then(|| self.stops.0.lock().clone())
    }

    /// Adds the stops that a node knows. Returns `false` if expiries must wait for another attempt.
    async fn ask(&self, (node, incarnation): (u128, u64)) -> bool {
        let response = match self.peers.call(node, Lane::Control, METHOD, &[], CALL_MAX).await {
            Ok(response) => response,
            Err(error) => return matches!(error, CallError::Rejected(_)),
        };
        let Ok(starts_ms) = message_pack::decode(&response) else { return false };
        let is_news = self.stops.0.lock().add(starts_ms, now_ms());
        if is_news {
            self.save().await;
        }
        self.heard.lock().insert((node, incarnation));
        true
    }

    async fn save(&self) {
        let _turn = self.saving.lock().await;
        let stops = self.stops.0.lock().clone();
        stops.save(&self.data_dir).await;
    }
}
