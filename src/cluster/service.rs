//! Serves other nodes' calls about the cluster.

use std::sync::Arc;

use bytes::Bytes;
use tokio::runtime::Handle;

use super::bootstrap::Bootstrap;
use super::bootstrap::protocol::Event;
use super::calls::{self, ChangeRequest, ChangeResponse, NodeIdentity, StateRequest, StateResponse};
use super::control::Tasks;
use super::demotion::prober::Prober;
use super::known_state::KnownState;
use super::leading::reports::Reports;
use super::leading::state_writer::StateWriter;
use super::state::NodeId;
use super::wiped::Wiped;
use crate::peer::{Rejected, Remote, ResponseFuture, Service, served_by};

/// Serves the methods of [`calls`].
#[derive(Clone)]
pub(super) struct ClusterService {
    /// The runtime that serves the calls. They arrive on the threads of the links, which must not be blocked.
    runtime: Handle,
    bootstrap: Arc<Bootstrap>,
    known: Arc<KnownState>,
    reports: Arc<Reports>,
    writer: Arc<StateWriter>,
    wiped: Arc<Wiped>,
    tasks: Arc<Tasks>,
    prober: Arc<Prober>,
}

impl Service for ClusterService {
    fn call<'a>(&'a self, from: &'a Remote, method: u16, body: Bytes) -> ResponseFuture<'a> {
        let service = self.clone();
        let from = from.clone();
        let serving = self.runtime.spawn(async move { service.serve(&from, method, body).await });
        Box::pin(served_by(serving))
    }
}

impl ClusterService {
    /// Call this within the runtime that runs requests and Raft.
    pub(super) fn new(
        bootstrap: &Arc<Bootstrap>,
        known: &Arc<KnownState>,
        reports: &Arc<Reports>,
        writer: &Arc<StateWriter>,
        wiped: &Arc<Wiped>,
        tasks: &Arc<Tasks>,
        prober: &Arc<Prober>,
    ) -> ClusterService {
        ClusterService {
            runtime: Handle::current(),
            bootstrap: bootstrap.clone(),
            known: known.clone(),
            reports: reports.clone(),
            writer: writer.clone(),
            wiped: wiped.clone(),
            tasks: tasks.clone(),
            prober: prober.clone(),
        }
    }

    async fn serve(&self, from: &Remote, method: u16, body: Bytes) -> Result<Bytes, Rejected> {
        match method {
            calls::BOOTSTRAP => {
                self.bootstrap.on(Event::Received(NodeId(from.node_id), calls::decode(&body)?)).await;
                calls::encode(&())
            }
            calls::STATUS => {
                let cluster = self.bootstrap.cluster();
                let you = from.address.to_string();
                calls::encode(&NodeIdentity { cluster, you })
            }
            calls::CHANGE => {
                let ChangeRequest { change, hops_left } = calls::decode(&body)?;
                let changed = self.writer.change(change, hops_left).await;
                calls::encode(&ChangeResponse { failure: changed.err().map(|error| error.describe()) })
            }
            calls::STATE => {
                let StateRequest { known } = calls::decode(&body)?;
                let newer = self.known.document().filter(|document| document.version > known);
                calls::encode(&newer.map(|document| StateResponse {
                    version: document.version,
                    state: document.state.encode(),
                }))
            }
            calls::REPORT => calls::encode(&self.reports.own(self.known.document().as_deref())),
            calls::WIPED => calls::encode(&self.wiped.own()),
            calls::TASK => self.tasks.serve(&body).await,
            calls::DIGESTS => self.tasks.comparisons.serve(&body).await,
            calls::PROBE => {
                self.prober.heard(NodeId(from.node_id), calls::decode(&body)?);
                calls::encode(&())
            }
            _ => Err(Rejected(format!("there is no method {method}"))),
        }
    }
}
