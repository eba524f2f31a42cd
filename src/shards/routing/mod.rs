//! Which group a conversation belongs to, which node serves it, and how a request gets there.

pub(super) mod attached;
pub(super) mod attempt;
pub(super) mod copy_wait;
pub(super) mod freshness;
mod indexes;
mod lanes;
pub(super) mod limits;
pub(super) mod links;
pub(super) mod local;
mod node;
pub mod placement;
mod rounds;
pub(super) mod route;
pub(super) mod search;
pub(super) mod stamp;
mod write;
