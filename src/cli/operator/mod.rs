//! The commands that run, watch, back up and restore a cluster.

pub(crate) mod archive;
pub(crate) mod backup;
mod can_stop;
pub(crate) mod cluster;
pub(crate) mod digests;
pub(crate) mod disks;
pub(crate) mod health;
pub(crate) mod restoring;
pub(crate) mod run_as;
pub(crate) mod token;
pub(crate) mod welcome;
