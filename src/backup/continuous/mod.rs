//! Continuous backups: they are taken in rounds, verified, stored in a *destination* and pruned there. The
//! files are ordinary backups and lists of erasures.
//!
//! The names of the files are the only state. A file appears atomically and is never overwritten, so a runner
//! may be killed at any moment, and two runners need no lock.
//!
//! Reading order: `name` is what a file's name says, and `catalog` what all names say together. `prune`
//! decides what to delete, and `select` what to restore. `round` takes and stores one backup, with its
//! `erasures`, perhaps in the `background`, and `monitor` reports on the rounds. `position` tells a copy
//! of the cluster from its original. `destination` and `scratch` hold the files, and `verify` checks them.
//! `adopt` hands a destination over to a restored cluster. `ledger` knows which erasures are stored already,
//! and keeps them in a `spool`.

pub(crate) mod adopt;
pub(crate) mod background;
pub(crate) mod catalog;
pub(crate) mod destination;
pub(crate) mod erasures;
mod ledger;
mod lock;
pub(crate) mod monitor;
pub(crate) mod name;
mod position;
pub(crate) mod prune;
pub(crate) mod round;
pub(crate) mod scratch;
pub(crate) mod select;
mod spool;
pub(crate) mod verify;
