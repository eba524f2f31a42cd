//! A node without links to others, which hosts the meta group alone. For tests of what a node does with the
//! cluster state.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::cluster::bootstrap::Bootstrap;
use crate::cluster::bootstrap::protocol::Durable;
use crate::cluster::comparison::Comparisons;
use crate::cluster::known_state::KnownState;
use crate::cluster::last_seen::LastSeen;
use crate::cluster::own::file::DurableFile;
use crate::cluster::own::record::OwnRecord;
use crate::cluster::settings::{ClusterSettings, NodeParts};
use crate::cluster::state::{ClusterId, META_GROUP, NodeId};
use crate::metrics::Metrics;
use crate::peer::{PeerSettings, Peers};
use crate::raft::testing::{PATIENCE, journal_options, open_disk, recovery_settings};
use crate::raft::{NoPeers, Node, NodeSettings, ReclaimSettings, RecoverySettings};
use crate::shards::{Placement, Shards, placement};
use crate::store::Failure;

/// The node, which is a member of the cluster of [`super::initial_state`]. That has no state yet.
pub(in crate::cluster) struct LoneNode {
    pub me: NodeId,
    pub parts: NodeParts,
    pub own: Arc<OwnRecord>,
    pub bootstrap: Arc<Bootstrap>,
    pub last_seen: Arc<LastSeen>,
    pub known: Arc<KnownState>,
    pub comparisons: Arc<Comparisons>,
    _dir: TempDir,
}

impl LoneNode {
    pub(in crate::cluster) async fn start() -> LoneNode {
        let me = NodeId(1);
        let dir = tempfile::tempdir().unwrap();
        let failure = Failure::default();
        let node = Arc::new(start_node(me, dir.path(), failure.clone()).await);
        let peers = PeerSettings::new(me.0, "a");
        let peers = Peers::start(peers, Handle::current(), Handle::current(), Metrics::new());
        let estimator = crate::tokens::Estimator::parse("chars:4").unwrap();
        let shards = Shards::new(failure.clone(), PATIENCE, estimator);
        let placement = watch::Sender::new(Arc::new(Placement::new([])));
        shards.attach(node.clone(), peers.clone(), placement.subscribe());
        let parts = NodeParts { node, peers, shards, failure };

        let settings = ClusterSettings {
            node_id: me.0,
            name: "a".into(),
            zone: None,
            seeds: Vec::new(),
            cluster_size: 1,
            replace: false,
            auto_demote: true,
            advertise: None,
            listen: "127.0.0.1:0".into(),
            comparison_interval: PATIENCE,
        };
        let file = Arc::new(DurableFile::open(dir.path()).unwrap().0);
        let own = Arc::new(OwnRecord::new(&settings, &parts, &file));
        let member = Durable::Member { cluster: ClusterId(0xc1) };
        let bootstrap = Arc::new(Bootstrap::new(&settings, &parts, &file, member, &own));
        let last_seen = Arc::new(LastSeen::new(me, &parts));
        let known = Arc::new(KnownState::new(me, &parts, &bootstrap, &last_seen, placement));
        let comparisons = Arc::new(Comparisons::new(me, &parts, &known, &file));
        LoneNode { me, parts, own, bootstrap, last_seen, known, comparisons, _dir: dir }
    }
}

async fn start_node(me: NodeId, dir: &Path, failure: Failure) -> Node {
    let hour = Duration::from_secs(3_600);
    let settings = NodeSettings {
        node_id: me.0,
        recovery: RecoverySettings { groups: META_GROUP + 1, ..recovery_settings(dir, META_GROUP) },
        journal: journal_options(),
        checkpoint_bytes: u64::MAX,
        checkpoint_interval: hour,
        snapshot_bytes_per_second: None,
        reclaim: ReclaimSettings {
            bytes_per_second: 1 << 30,
            dead_percent: 50,
            interval: hour,
            seal_after: 24 * hour,
            erase_within: 24 * hour,
            scrub_interval: Duration::ZERO,
            group_of: placement::group_of,
        },
    };
    let node = Node::start(settings, open_disk(dir), NoPeers, Metrics::new(), failure).await.unwrap();
    let replica = node.bootstrap(META_GROUP, 1, &[(1, me.0)].into()).await.unwrap();
    replica.led().await.unwrap();
    node
}
