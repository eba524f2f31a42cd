//! Connects the shards to the rest of the node, once the node has recovered.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::watch;

use super::handle::Shards;
use super::readiness;
use super::reads::list_notices;
use super::remote::client::Client;
use super::remote::peers::PeerService;
use super::remote::transport::{METHODS, RequestTransport};
use super::routing::attached::Attached;
use super::routing::local::Local;
use super::routing::placement::Placement;
use super::upkeep;
use crate::peer::Peers;
use crate::raft::Node;

impl Shards {
    /// Starts to serve, once the node has recovered and has links to others. Call it within the runtime of
    /// requests.
    pub fn attach(&self, node: Arc<Node>, peers: Peers, placement: watch::Receiver<Arc<Placement>>) {
        let service = PeerService { shards: self.clone(), runtime: Handle::current() };
        self.attach_parts(node, peers.clone(), placement);
        peers.serve(METHODS, Arc::new(service));
    }

    pub(super) fn attach_parts(
        &self,
        local: Arc<dyn Local>,
        transport: impl RequestTransport,
        placement: watch::Receiver<Arc<Placement>>,
    ) {
        let links = Arc::new(Client(transport));
        let beats = local.beats();
        let new_pins = local.new_pins();
        let earlier_ends = local.earlier_ends();
        if self.state.attached.set(Attached::new(local, links, placement)).is_ok() {
            let shards = || Arc::downgrade(&self.state);
            tokio::spawn(readiness::prove_replicas(shards(), beats));
            tokio::spawn(list_notices::follow_changes(shards(), beats));
            tokio::spawn(upkeep::copies::copy_forks(shards(), new_pins));
            tokio::spawn(upkeep::erasures::finish_erasures(shards()));
            tokio::spawn(upkeep::expiry::end_conversations(shards(), earlier_ends, beats));
            tokio::spawn(upkeep::replies::tend_replies(shards(), beats));
            tokio::spawn(upkeep::turns::measure_turns(shards(), beats));
        }
    }
}
