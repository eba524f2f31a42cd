//! How nodes that know nothing but seed addresses found exactly one cluster. Pure: events in, actions out.
//!
//! A node without a cluster that sees one joins it. Otherwise the nodes found a cluster:
//! 1. Once every seed address answers and enough nodes are there, the node with the lowest id is the
//!    *founder*. It sends the set of members to all of them and asks each for a promise.
//! 2. A node promises durably, to one founding at a time, and only if it sees exactly the same members. The
//!    promise holds until the cluster exists or the founder releases it.
//! 3. With all promises, the founder commits and tells the others.
//! 4. If anyone refuses, the founder first gives up this founding durably and for good. Then it releases
//!    those that promised, and starts a new founding at a later tick. So nothing hangs if nodes see different
//!    members for a while.
//!
//! Two clusters would need two foundings with all promises. `cluster_size` must be more than half of the
//! nodes that start without a cluster. So the members of two foundings have a node in common, and it promised
//! only one of them.
//!
//! How to use it: restore it from the durable record. Pass it every [`FoundingMessage`] that arrives, the
//! [`View`] whenever it changes, and an [`Event::Tick`] at the start and about every 500 ms. Carry out the
//! returned actions **in order, each before the next, and all before the next event**. [`Action::Persist`] is
//! done when the record is on disk. Messages may be lost, duplicated, delayed and reordered; ticks repeat
//! what matters.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::state::{ClusterId, NodeId};

/// What a node must remember. In JSON:
/// `{"state":"promised","founder":"...","founding":"...","members":["..."]}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "lowercase")]
pub enum Durable {
    #[default]
    Nothing,
    /// Has promised another node's founding.
    Promised { founder: NodeId, founding: ClusterId, members: BTreeSet<NodeId> },
    /// Is founding a cluster itself, so it promises no other founding.
    Founding { founding: ClusterId, members: BTreeSet<NodeId> },
    /// The cluster exists, but this node does not host its part of the founding placement yet.
    Founded { cluster: ClusterId, members: BTreeSet<NodeId> },
    /// The cluster state says what this node hosts.
    Member { cluster: ClusterId },
}

/// What a node sees of the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// Every seed name was resolved, and every address answered.
    pub complete: bool,
    /// The nodes behind the seeds, except for this one, each with the cluster it belongs to.
    pub nodes: BTreeMap<NodeId, Option<ClusterId>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Tick,
    Saw(View),
    Received(NodeId, FoundingMessage),
    /// [`Action::Host`] is done.
    Hosted,
    /// A cluster has admitted this node.
    Joined(ClusterId),
}

/// What to do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Persist(Durable),
    Send(NodeId, FoundingMessage),
    /// Ask this node to admit us to its cluster. Repeated at every tick until [`Event::Joined`].
    Join {
        through: NodeId,
        cluster: ClusterId,
    },
    /// Host this node's replicas of the founding placement and make sure that the groups are initialised,
    /// then send [`Event::Hosted`]. Repeated at every tick until then, so it must be idempotent.
    Host {
        cluster: ClusterId,
        members: BTreeSet<NodeId>,
    },
}

/// Between nodes, in JSON such as `{"kind":"grant","founding":"..."}`. Unknown fields are ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum FoundingMessage {
    /// Founder to member: please promise this founding.
    Ask { founding: ClusterId, members: BTreeSet<NodeId> },
    /// Member to founder: promised, durably.
    Grant { founding: ClusterId },
    /// Member to founder: no promise. `why` is for the log.
    Refuse { founding: ClusterId, why: String },
    /// Member to founder: is this founding still going on?
    Check { founding: ClusterId },
    /// Founder to member: this founding was given up and will never be committed.
    Release { founding: ClusterId },
    /// Founder to member: this founding is committed; the cluster exists.
    Commit { founding: ClusterId },
}

impl Durable {
    pub fn cluster(&self) -> Option<ClusterId> {
        match self {
            Durable::Founded { cluster, .. } | Durable::Member { cluster } => Some(*cluster),
            _ => None,
        }
    }
}

/// One node's part in founding a cluster.
#[derive(Clone, Debug)]
pub struct Founding {
    me: NodeId,
    cluster_size: usize,
    /// Whether this node may take part in a new founding. If not, it can only join an existing cluster.
    may_found: bool,
    durable: Durable,
    view: View,
    /// Nodes that have promised the current founding. Not durable: they are asked again after a restart.
    granted: BTreeSet<NodeId>,
    actions: Vec<Action>,
}

impl Founding {
    /// `cluster_size` is how many nodes must meet. It must be more than half of the nodes that start without
    /// a cluster. `None` is for a node without seeds, which founds a cluster of its own.
    pub fn restore(me: NodeId, cluster_size: Option<usize>, durable: Durable) -> Founding {
        let view = View { complete: cluster_size.is_none(), nodes: BTreeMap::new() };
        let (cluster_size, granted, actions) = (cluster_size.unwrap_or(1), BTreeSet::new(), Vec::new());
        Founding { me, cluster_size, may_found: true, durable, view, granted, actions }
    }

    /// For a node that replaces a lost one. Its cluster exists, even if no member is reachable right now.
    pub fn join_only(self) -> Founding {
        Founding { may_found: false, ..self }
    }

    pub fn may_found(&self) -> bool {
        self.may_found
    }

    pub fn durable(&self) -> &Durable {
        &self.durable
    }

    /// Handles an event. `new_id` is a new random id, for a founding that begins with this event.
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
                if let Durable::Founded { cluster, .. } = self.durable {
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
            // If it is the cluster that this node promised, the node is a member already. If it is another
            // one, a founding by this node cannot succeed.
            self.commit_if_promised(cluster);
            self.give_up();
            if self.durable.cluster().is_none() {
                self.act(Action::Join { through, cluster });
            }
            return;
        }
        let members = self.members_in_sight();
        match &self.durable {
            Durable::Nothing if !self.may_found => {}
            Durable::Nothing if members.len() >= self.cluster_size && self.is_founder_of(&members) => {
                self.persist(Durable::Founding { founding: new_id, members });
                self.granted.clear();
                self.repeat();
            }
            Durable::Founding { members: asked, .. } if self.view.complete && *asked != members => {
                self.give_up()
            }
            _ => {}
        }
        // A founder that is the only member needs no promises.
        self.commit_if_granted();
    }

    /// Repeats messages and actions that may have been lost.
    fn repeat(&mut self) {
        match self.durable.clone() {
            Durable::Founded { cluster, members } => self.act(Action::Host { cluster, members }),
            Durable::Founding { founding, members } => {
                let missing = |node: &&NodeId| **node != self.me && !self.granted.contains(node);
                for node in members.iter().filter(missing).copied().collect::<Vec<_>>() {
                    self.send(node, FoundingMessage::Ask { founding, members: members.clone() });
                }
            }
            Durable::Promised { founder, founding, .. } => {
                self.send(founder, FoundingMessage::Check { founding })
            }
            Durable::Nothing | Durable::Member { .. } => {}
        }
    }

    fn receive(&mut self, from: NodeId, message: FoundingMessage) {
        match message {
            FoundingMessage::Ask { founding, members } => match self.promise(from, founding, members) {
                Ok(()) => self.send(from, FoundingMessage::Grant { founding }),
                Err(why) => self.send(from, FoundingMessage::Refuse { founding, why: why.to_owned() }),
            },
            FoundingMessage::Grant { founding } if self.is_founding(founding) => {
                self.granted.insert(from);
                self.commit_if_granted();
            }
            FoundingMessage::Check { founding } if self.is_founding(founding) => {}
            // This node is not founding it. A founding is never resumed, so it was committed or given up.
            FoundingMessage::Grant { founding } | FoundingMessage::Check { founding } => {
                let exists = self.durable.cluster() == Some(founding);
                let answer = if exists {
                    FoundingMessage::Commit { founding }
                } else {
                    FoundingMessage::Release { founding }
                };
                self.send(from, answer);
            }
            FoundingMessage::Refuse { founding, .. } if self.is_founding(founding) => self.give_up(),
            FoundingMessage::Refuse { .. } => {}
            FoundingMessage::Release { founding } => {
                if matches!(self.durable, Durable::Promised { founding: promised, .. } if promised == founding)
                {
                    self.persist(Durable::Nothing);
                }
            }
            FoundingMessage::Commit { founding } => self.commit_if_promised(founding),
        }
    }

    /// Promises a founding durably, or returns why not.
    fn promise(
        &mut self,
        founder: NodeId,
        founding: ClusterId,
        members: BTreeSet<NodeId>,
    ) -> Result<(), &'static str> {
        match &self.durable {
            Durable::Promised { founding: promised, .. } if *promised == founding => return Ok(()),
            Durable::Promised { .. } => return Err("it has promised another founding"),
            Durable::Founding { .. } => return Err("it is founding a cluster itself"),
            Durable::Founded { .. } | Durable::Member { .. } => return Err("it belongs to a cluster"),
            Durable::Nothing => {}
        }
        if !self.may_found {
            return Err("it replaces a node of an existing cluster");
        }
        if self.cluster_in_sight().is_some() {
            return Err("it sees a cluster that it is going to join");
        }
        if !self.view.complete {
            return Err("not every seed of its own has answered yet");
        }
        if members != self.members_in_sight() || members.len() < self.cluster_size {
            return Err("it sees other nodes behind its seeds");
        }
        if members.first() != Some(&founder) {
            return Err("the founder is not the lowest node");
        }
        self.persist(Durable::Promised { founder, founding, members });
        Ok(())
    }

    /// Gives up a founding by this node. Durably first, so that it is never committed later.
    fn give_up(&mut self) {
        if let Durable::Founding { founding, members } = self.durable.clone() {
            self.persist(Durable::Nothing);
            self.granted.clear();
            for node in members.iter().copied().filter(|node| *node != self.me).collect::<Vec<_>>() {
                self.send(node, FoundingMessage::Release { founding });
            }
        }
    }

    fn commit_if_granted(&mut self) {
        let Durable::Founding { founding, members } = self.durable.clone() else { return };
        if members.iter().all(|node| *node == self.me || self.granted.contains(node)) {
            self.persist(Durable::Founded { cluster: founding, members: members.clone() });
            for node in members.iter().copied().filter(|node| *node != self.me).collect::<Vec<_>>() {
                self.send(node, FoundingMessage::Commit { founding });
            }
            self.act(Action::Host { cluster: founding, members });
        }
    }

    fn commit_if_promised(&mut self, cluster: ClusterId) {
        match self.durable.clone() {
            Durable::Promised { founding, members, .. } if founding == cluster => {
                self.persist(Durable::Founded { cluster, members: members.clone() });
                self.act(Action::Host { cluster, members });
            }
            _ => {}
        }
    }

    fn is_founding(&self, founding: ClusterId) -> bool {
        matches!(self.durable, Durable::Founding { founding: own, .. } if own == founding)
    }

    fn is_founder_of(&self, members: &BTreeSet<NodeId>) -> bool {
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

    fn send(&mut self, to: NodeId, message: FoundingMessage) {
        self.act(Action::Send(to, message));
    }

    fn act(&mut self, action: Action) {
        self.actions.push(action);
    }
}
