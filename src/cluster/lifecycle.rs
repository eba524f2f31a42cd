//! This node's membership in its cluster: puts the parts together and runs their loops.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::bootstrap::Bootstrap;
use super::bootstrap::protocol::Durable;
use super::calls;
use super::comparison::Comparisons;
use super::control::{Control, StatusView, Tasks};
use super::demotion::prober::Prober;
use super::keeper::Keeper;
use super::known_state::KnownState;
use super::last_seen::LastSeen;
use super::leading::Leading;
use super::leading::reports::Reports;
use super::leading::state_writer::StateWriter;
use super::meeting::Meeting;
use super::own::file::DurableFile;
use super::own::record::OwnRecord;
use super::requirement::Requirement;
use super::service::ClusterService;
use super::settings::{ClusterSettings, NodeParts};
use super::share;
use super::state::{ClusterId, NodeId};
use super::upgrade::{Upgrade, renew_local_snapshots};
use super::wiped::{AskAll, Wiped};
use crate::shards::{ClusterControl, Placement};

/// This node's membership in its cluster. Clones share it.
#[derive(Clone)]
pub struct Cluster {
    bootstrap: Arc<Bootstrap>,
    known: Arc<KnownState>,
    keeper: Arc<Keeper>,
    prober: Arc<Prober>,
    control: Arc<Control>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Cluster {
    /// Starts the loops. Call this within the runtime that serves requests. `membership` is the record stored
    /// in `file`. `placement` receives which nodes host each group, once that is known.
    pub fn start(
        settings: ClusterSettings,
        parts: NodeParts,
        file: DurableFile,
        membership: Durable,
        placement: watch::Sender<Arc<Placement>>,
    ) -> Cluster {
        let me = NodeId(settings.node_id);
        let file = Arc::new(file);
        let own = Arc::new(OwnRecord::new(&settings, &parts, &file));
        let last_seen = Arc::new(LastSeen::new(me, &parts));
        let bootstrap = Arc::new(Bootstrap::new(&settings, &parts, &file, membership, &own));
        let known = Arc::new(KnownState::new(me, &parts, &bootstrap, &last_seen, placement));
        let keeper = Arc::new(Keeper::new(me, &parts, &bootstrap, &known));
        let comparisons = Arc::new(Comparisons::new(me, &parts, &known, &file));
        let reports = Arc::new(Reports::new(me, &parts, &last_seen, &own, &comparisons));
        let writer = Arc::new(StateWriter::new(me, &parts, &known, &reports));
        let status = StatusView::new(me, &parts, &own, &bootstrap, &known, &reports);
        let upgrade = Arc::new(Upgrade {
            me,
            peers: parts.peers.clone(),
            file: file.clone(),
            own: own.clone(),
            known: known.clone(),
            writer: writer.clone(),
        });
        let tasks = Arc::new(Tasks::new(me, &parts, &upgrade, &comparisons));
        let control = Arc::new(Control::new(me, &parts, &known, &writer, status, &tasks));
        let wiped = Arc::new(Wiped::new(me, &parts, &known));
        let prober = Arc::new(Prober::new(&settings, &parts, &known, &writer));
        let service = ClusterService::new(&bootstrap, &known, &reports, &writer, &wiped, &tasks, &prober);
        let meeting = Meeting::new(me, &parts, settings.seeds, &own, &bootstrap, &known, &writer);
        let leading = Leading::new(&parts, &bootstrap, &known, &last_seen, &reports, &writer);
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        let cluster = Cluster { bootstrap, known, keeper, prober, control, stop, tasks };

        // Give the shards weak references, because `known` holds the shards and would form a cycle.
        let weak = Arc::downgrade(&cluster.known);
        let node = parts.node.clone();
        parts.shards.require_share(move || share::lacking(me, &node, &*weak.upgrade()?));
        parts.shards.require_protocol_by(Arc::new(Requirement::new(&cluster.known, &writer)));
        parts.shards.ask_members_by(Arc::new(AskAll(Arc::downgrade(&wiped))));
        parts.peers.serve(calls::METHODS, Arc::new(service));

        cluster.run(meeting.run());
        cluster.run(last_seen.note_links());
        cluster.run(cluster.known.clone().follow());
        cluster.run(cluster.keeper.clone().keep());
        cluster.run(cluster.prober.clone().run());
        cluster.run(leading.run());
        cluster.run(upgrade.finalise());
        cluster.run(renew_local_snapshots(parts.node, file));
        cluster.run(comparisons.run(settings.comparison_interval));
        cluster
    }

    /// The cluster that this node belongs to, if any.
    pub fn id(&self) -> Option<u128> {
        self.bootstrap.cluster().map(|ClusterId(id)| id)
    }

    /// What operators may see and change.
    pub fn control(&self) -> Arc<dyn ClusterControl> {
        self.control.clone()
    }

    /// Hands all leaderships to other nodes before this one stops. Gives up after some seconds.
    pub async fn hand_over(&self) {
        tokio::join!(self.prober.leave(), self.keeper.leave());
    }

    /// Stops all loops. Links to other nodes stay open.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Runs a loop until [`Cluster::stop`].
    fn run(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = work => {}
            }
        });
    }
}
