//! Which nodes there are, which of them hosts what, and how one cluster is founded.
//!
//! Decisions are pure code, from values to values:
//! - [`state`] is the document that all nodes agree on.
//! - [`change`] is what operators and joining nodes do to it.
//! - `placement` says where the groups of a new cluster go. [`plan`] moves replicas until they are balanced.
//! - [`membership`] brings the members of a group to what the state says.
//! - [`founding`] lets nodes that know nothing but addresses agree on one cluster.
//!
//! The other modules gather the inputs and carry out the results. Each has its own state, which only its
//! methods change. From top to bottom:
//! - `service` puts the parts together and runs their loops.
//! - `control` is what operators see and change. `answers` serves other nodes.
//! - `meeting` finds other nodes, until this one is a member and after.
//! - `leading` plans and changes the state on the node that leads the meta group.
//! - `keeper` makes this node host what the state says. `share` tells whether it has all of it.
//! - `requirement` keeps older nodes out once the cluster needs what they do not know.
//! - `known_state` is the state that this node goes by. `last_seen` is when each node was last in reach.
//! - `wiped` asks the members how far erased data is gone from their files.
//! - `bootstrap` founds or joins a cluster.
//! - `own` is this node's record in the state, and what it remembers on its disk.
//! - `calls` are the messages between nodes. `document` reads and writes the state.

mod answers;
mod bootstrap;
mod calls;
pub mod change;
mod control;
mod document;
pub mod founding;
mod keeper;
mod known_state;
mod last_seen;
mod leading;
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
mod wiped;

pub(crate) use self::keeper::STATE_HALTED;
pub use self::own::file::DurableFile;
pub use self::own::marks::remember as remember_marks;
pub use self::service::Cluster;
pub use self::settings::{ClusterSettings, NodeParts};
