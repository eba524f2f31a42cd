//! How nodes that know only seed addresses bootstrap exactly one cluster. Pure: events in, actions out.
//!
//! A node without a cluster that sees one joins it. Otherwise the nodes make a *bootstrap attempt*:
//! 1. Once every seed address responds and enough nodes are there, the node with the lowest ID is the
//!    attempt's *coordinator*. It sends the set of members to all of them and asks each for a promise.
//! 2. A node promises durably, to one attempt at a time, and only if it sees exactly the same members. The
//!    promise holds until the cluster exists or the coordinator releases it.
//! 3. With all promises, the coordinator commits and tells the others.
//! 4. If any member rejects, the coordinator first gives up the attempt durably and for good. Then it
//!    releases those that promised, and starts a new attempt at a later tick. So nothing hangs if nodes see
//!    different members for a while.
//!
//! Two clusters would need two attempts with all promises. `cluster_size` must be more than half of the nodes
//! that start without a cluster. So the members of two attempts have a node in common, and it promised only
//! one of them.
//!
//! How to use it: restore it from the durable record. Pass it every [`BootstrapMessage`] that arrives, the
//! [`View`] whenever it changes, and an [`Event::Tick`] at the start and about every 500 ms. Carry out the
//! returned actions **in order, each before the next, and all before the next event**. [`Action::Persist`] is
//! done when the record is on disk. Messages may be lost, duplicated, delayed and reordered; ticks repeat
//! what matters.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster::state::{ClusterId, NodeId};

/// What a node must remember. `cluster.json` stores it, so the JSON names must not change:
/// `{"state":"promised","founder":"...","founding":"...","members":["..."]}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "lowercase")]
pub enum Durable {
    #[default]
    Nothing,
    /// Has promised another node's attempt.
    Promised {
        #[serde(rename = "founder")]
        coordinator: NodeId,
        #[serde(rename = "founding")]
        attempt: ClusterId,
        members: BTreeSet<NodeId>,
    },
    /// Coordinates an attempt itself, so it promises no other attempt.
    #[serde(rename = "founding")]
    Coordinating {
        #[serde(rename = "founding")]
        attempt: ClusterId,
        members: BTreeSet<NodeId>,
    },
    /// The cluster exists, but this node does not host its part of the initial placement yet.
    #[serde(rename = "founded")]
    Bootstrapped { cluster: ClusterId, members: BTreeSet<NodeId> },
    /// The cluster state says what this node hosts.
    Member { cluster: ClusterId },
}

/// What a node sees of the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// Every seed name was resolved, and every address responded.
    pub complete: bool,
    /// The nodes at the seed addresses, except for this one, each with the cluster it belongs to.
    pub nodes: BTreeMap<NodeId, Option<ClusterId>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Tick,
    Saw(View),
    Received(NodeId, BootstrapMessage),
    /// [`Action::Host`] is done.
    Hosted,
    /// A cluster has admitted this node.
    Joined(ClusterId),
}

/// What to do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Persist(Durable),
    Send(NodeId, BootstrapMessage),
    /// Ask the node `through` to admit this node to its cluster. Repeated at every tick until
    /// [`Event::Joined`].
    Join {
        through: NodeId,
        cluster: ClusterId,
    },
    /// Host this node's replicas of the initial placement, then send [`Event::Hosted`]. Repeated at every
    /// tick until then, so it must be idempotent.
    Host {
        cluster: ClusterId,
        members: BTreeSet<NodeId>,
    },
}

/// Between nodes, in JSON such as `{"kind":"grant","founding":"..."}`. Other versions read these
/// names, so they must not change. Unknown fields are ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum BootstrapMessage {
    /// Coordinator to member: please promise this attempt.
    Ask {
        #[serde(rename = "founding")]
        attempt: ClusterId,
        members: BTreeSet<NodeId>,
    },
    /// Member to coordinator: promised, durably.
    Grant {
        #[serde(rename = "founding")]
        attempt: ClusterId,
    },
    /// Member to coordinator: no promise. `why` is for the log.
    #[serde(rename = "refuse")]
    Reject {
        #[serde(rename = "founding")]
        attempt: ClusterId,
        why: String,
    },
    /// Member to coordinator: is this attempt still going on?
    Check {
        #[serde(rename = "founding")]
        attempt: ClusterId,
    },
    /// Coordinator to member: this attempt was given up and will never be committed.
    Release {
        #[serde(rename = "founding")]
        attempt: ClusterId,
    },
    /// Coordinator to member: this attempt is committed; the cluster exists.
    Commit {
        #[serde(rename = "founding")]
        attempt: ClusterId,
    },
}

impl Durable {
    pub fn cluster(&self) -> Option<ClusterId> {
        match self {
            Durable::Bootstrapped { cluster, .. } | Durable::Member { cluster } => Some(*cluster),
            _ => None,
        }
    }
}

/// One node's part in bootstrapping a cluster.
#[derive(Clone, Debug)]
pub struct BootstrapProtocol {
    me: NodeId,
    cluster_size: usize,
    /// Whether this node may take part in a bootstrap attempt. If not, it can only join an existing cluster.
    may_bootstrap: bool,
    durable: Durable,
    view: View,
    /// Nodes that have promised the current attempt. Not durable: they are asked again after a restart.
    granted: BTreeSet<NodeId>,
    actions: Vec<Action>,
}

impl BootstrapProtocol {
    /// `cluster_size` is how many nodes must meet. It must be more than half of the nodes that start without
    /// a cluster. `None` is for a node without seeds, which bootstraps a cluster of its own.
    pub fn restore(me: NodeId, cluster_size: Option<usize>, durable: Durable) -> BootstrapProtocol {
        let view = View { complete: cluster_size.is_none(), nodes: BTreeMap::new() };
        let cluster_size = cluster_size.unwrap_or(1);
        let granted = BTreeSet::new();
        let actions = Vec::new();
        BootstrapProtocol { me, cluster_size, may_bootstrap: true, durable, view, granted, actions }
    }

    /// For a node that replaces a lost one. Its cluster exists, even if no member is reachable right now.
    pub fn join_only(self) -> BootstrapProtocol {
        BootstrapProtocol { may_bootstrap: false, ..self }
    }

    pub fn may_bootstrap(&self) -> bool {
        self.may_bootstrap
    }

    pub fn durable(&self) -> &Durable {
        &self.durable
    }

    /// Handles an event. `new_id` is a new random ID, for an attempt that begins with this event.
    pub fn on(&mut self, event: Event, new_id: ClusterId) -> Vec<Action> {
        match event {
            Event::Tick => {
                self.repeat();
                self.advance(new_id);
            }
            Event::Saw(view) => {
                self.view = view;
                self.advance(new_id);
            }
            Event::Received(from, message) => self.receive(from, message),
            Event::Hosted => {
                if let Durable::Bootstrapped { cluster, .. } = self.durable {
                    self.persist(Durable::Member { cluster });
                }
            }
            Event::Joined(cluster) => {
                if self.durable.cluster().is_none() {
                    self.give_up();
                    self.persist(Durable::Member { cluster });
                }
            }
        }
        std::mem::take(&mut self.actions)
    }

    /// Takes the next step that the durable record and the view allow.
    fn advance(&mut self, new_id: ClusterId) {
        if self.durable.cluster().is_some() {
            return;
        }
        if let Some((through, cluster)) = self.cluster_in_sight() {
            // If this node has promised the attempt that created the visible cluster, it is a member already.
            // If the cluster is a different one, this node's own attempt cannot succeed.
            self.commit_if_promised(cluster);
            self.give_up();
            if self.durable.cluster().is_none() {
                self.act(Action::Join { through, cluster });
            }
            return;
        }
        let members = self.members_in_sight();
        match &self.durable {
            Durable::Nothing if !self.may_bootstrap => {}
            Durable::Nothing if members.len() >= self.cluster_size && self.is_coordinator_of(&members) => {
                self.persist(Durable::Coordinating { attempt: new_id, members });
                self.granted.clear();
                self.repeat();
            }
            Durable::Coordinating { members: asked, .. } if self.view.complete && *asked != members => {
                self.give_up()
            }
            _ => {}
        }
        // A coordinator that is the only member needs no promises.
        self.commit_if_granted();
    }

    /// Repeats messages and actions that may have been lost.
    fn repeat(&mut self) {
        match self.durable.clone() {
            Durable::Bootstrapped { cluster, members } => self.act(Action::Host { cluster, members }),
            Durable::Coordinating { attempt, members } => {
                let missing = |node: &&NodeId| **node != self.me && !self.granted.contains(node);
                for node in members.iter().filter(missing).copied().collect::<Vec<_>>() {
                    self.send(node, BootstrapMessage::Ask { attempt, members: members.clone() });
                }
            }
            Durable::Promised { coordinator, attempt, .. } => {
                self.send(coordinator, BootstrapMessage::Check { attempt })
            }
            Durable::Nothing | Durable::Member { .. } => {}
        }
    }

    fn receive(&mut self, from: NodeId, message: BootstrapMessage) {
        match message {
            BootstrapMessage::Ask { attempt, members } => match self.promise(from, attempt, members) {
                Ok(()) => self.send(from, BootstrapMessage::Grant { attempt }),
                Err(why) => self.send(from, BootstrapMessage::Reject { attempt, why: why.to_owned() }),
            },
            BootstrapMessage::Grant { attempt } if self.is_coordinating(attempt) => {
                self.granted.insert(from);
                self.commit_if_granted();
            }
            BootstrapMessage::Check { attempt } if self.is_coordinating(attempt) => {}
            // This node is not coordinating the attempt. Attempts are never resumed, so it was committed or
            // given up.
            BootstrapMessage::Grant { attempt } | BootstrapMessage::Check { attempt } => {
                let exists = self.durable.cluster() == Some(attempt);
                let response = if exists {
                    BootstrapMessage::Commit { attempt }
                } else {
                    BootstrapMessage::Release { attempt }
                };
                self.send(from, response);
            }
            BootstrapMessage::Reject { attempt, .. } if self.is_coordinating(attempt) => self.give_up(),
            BootstrapMessage::Reject { .. } => {}
            BootstrapMessage::Release { attempt } => {
                if matches!(self.durable, Durable::Promised { attempt: promised, .. } if promised == attempt)
                {
                    self.persist(Durable::Nothing);
                }
            }
            BootstrapMessage::Commit { attempt } => self.commit_if_promised(attempt),
        }
    }

    /// Promises an attempt durably, or returns why not.
    fn promise(
        &mut self,
        coordinator: NodeId,
        attempt: ClusterId,
        members: BTreeSet<NodeId>,
    ) -> Result<(), &'static str> {
        match &self.durable {
            Durable::Promised { attempt: promised, .. } if *promised == attempt => return Ok(()),
            Durable::Promised { .. } => return Err("it has promised to take part in another bootstrap"),
            Durable::Coordinating { .. } => return Err("it is bootstrapping a cluster itself"),
            Durable::Bootstrapped { .. } | Durable::Member { .. } => return Err("it belongs to a cluster"),
            Durable::Nothing => {}
        }
        if !self.may_bootstrap {
            return Err("it replaces a node of an existing cluster");
        }
        if self.cluster_in_sight().is_some() {
            return Err("it sees a cluster that it is going to join");
        }
        if !self.view.complete {
            return Err("not every seed of its own has responded yet");
        }
        if members != self.members_in_sight() || members.len() < self.cluster_size {
            return Err("its seeds resolve to other nodes");
        }
        if members.first() != Some(&coordinator) {
            return Err("the coordinator is not the lowest node");
        }
        self.persist(Durable::Promised { coordinator, attempt, members });
        Ok(())
    }

    /// Gives up the attempt that this node coordinates. Persists that first, so it is never committed later.
    fn give_up(&mut self) {
        if let Durable::Coordinating { attempt, members } = self.durable.clone() {
            self.persist(Durable::Nothing);
            self.granted.clear();
            for node in members.iter().copied().filter(|node| *node != self.me).collect::<Vec<_>>() {
                self.send(node, BootstrapMessage::Release { attempt });
            }
        }
    }

    fn commit_if_granted(&mut self) {
        let Durable::Coordinating { attempt, members } = self.durable.clone() else { return };
        if members.iter().all(|node| *node == self.me || self.granted.contains(node)) {
            self.persist(Durable::Bootstrapped { cluster: attempt, members: members.clone() });
            for node in members.iter().copied().filter(|node| *node != self.me).collect::<Vec<_>>() {
                self.send(node, BootstrapMessage::Commit { attempt });
            }
            self.act(Action::Host { cluster: attempt, members });
        }
    }

    fn commit_if_promised(&mut self, cluster: ClusterId) {
        match self.durable.clone() {
            Durable::Promised { attempt, members, .. } if attempt == cluster => {
                self.persist(Durable::Bootstrapped { cluster, members: members.clone() });
                self.act(Action::Host { cluster, members });
            }
            _ => {}
        }
    }

    fn is_coordinating(&self, attempt: ClusterId) -> bool {
        matches!(self.durable, Durable::Coordinating { attempt: own, .. } if own == attempt)
    }

    fn is_coordinator_of(&self, members: &BTreeSet<NodeId>) -> bool {
        self.view.complete && members.first() == Some(&self.me)
    }

    fn members_in_sight(&self) -> BTreeSet<NodeId> {
        self.view.nodes.keys().copied().chain([self.me]).collect()
    }

    fn cluster_in_sight(&self) -> Option<(NodeId, ClusterId)> {
        self.view.nodes.iter().find_map(|(node, cluster)| Some((*node, (*cluster)?)))
    }

    fn persist(&mut self, durable: Durable) {
        self.durable = durable.clone();
        self.act(Action::Persist(durable));
    }

    fn send(&mut self, to: NodeId, message: BootstrapMessage) {
        self.act(Action::Send(to, message));
    }

    fn act(&mut self, action: Action) {
        self.actions.push(action);
    }
}
