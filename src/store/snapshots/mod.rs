//! The state of a whole group, as sent to another replica or written to the journal.

pub(super) mod arrivals;
pub(super) mod block;
mod copy;
pub(super) mod export;
pub(super) mod install;
mod local_snapshot;
pub(super) mod moves;
mod seal;
pub(super) mod survey;
#[cfg(test)]
mod tests;
