//! Which nodes there are, which of them hosts what, and how one cluster is bootstrapped.
//!
//! Decisions are pure code, from values to values:
//! - [`state`] is the document that all nodes agree on.
//! - [`change`] is what operators and joining nodes do to it.
//! - `placement` says where the groups of a new cluster go. [`plan`] moves replicas until they are balanced.
//! - `zones` has the rules by which the planner spreads each group over failure domains.
//! - [`demotion`] keeps leaderships away from a slow node. Only its `prober` is not pure.
//! - [`membership`] brings the members of a group to what the state says.
//! - [`bootstrap::protocol`] lets nodes that know nothing but addresses agree on one cluster.
//!
//! The other modules gather the inputs and carry out the results. Each has its own state, which only its
//! methods change. From top to bottom:
//! - `lifecycle` puts the parts together and runs their loops.
//! - `control` is what operators see and change. `service` serves other nodes.
//! - `meeting` finds other nodes, until this one is a member and after.
//! - `leading` plans and changes the state on the node that leads the meta group.
//! - `keeper` makes this node host what the state says. `share` tells whether it has all of it.
//! - `requirement` keeps older nodes out once the cluster needs a newer protocol. `upgrade` decides when to
//!   require that protocol, unless a request needs it first.
//! - `known_state` is the state that this node follows. `last_seen` is when each node was last reachable.
//! - `comparison` checks that the replicas of each group are the same.
//! - `wiped` asks the members how far erased data is gone from their files.
//! - `bootstrap` creates or joins a cluster.
//! - `own` is this node's record in the state, and what it remembers on its disk.
//! - `calls` are the messages between nodes. `document` reads and writes the state.

pub mod bootstrap;
mod calls;
pub mod change;
mod comparison;
mod control;
pub mod demotion;
mod document;
mod keeper;
mod known_state;
mod last_seen;
mod leading;
mod lifecycle;
mod meeting;
pub mod membership;
mod own;
mod placement;
pub mod plan;
mod requirement;
mod service;
mod settings;
mod share;
pub mod state;
#[cfg(test)]
mod tests;
mod upgrade;
mod wiped;
mod zones;

pub use self::document::id_in;
pub(crate) use self::keeper::STATE_HALTED;
pub use self::lifecycle::Cluster;
pub use self::own::file::DurableFile;
pub use self::own::markers::remember as remember_markers;
pub use self::settings::{ClusterSettings, NodeParts};
