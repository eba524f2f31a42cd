//! What this node knows of itself: what it remembers on its disk, its restore markers, and its record in
//! the cluster state.

pub(super) mod file;
pub(super) mod markers;
pub(super) mod record;
