//! Commands, and how each changes a conversation. `apply` is the entry point.

pub(crate) mod apply;
pub(crate) mod checkpoints;
pub(crate) mod command;
pub(crate) mod compaction;
pub(crate) mod copies;
pub(crate) mod dry_run;
mod encoding;
mod erase;
mod fork;
pub(crate) mod group_command;
pub(crate) mod guard;
pub(crate) mod outcome;
mod overflow;
pub(crate) mod patch_event;
mod pins;
pub(crate) mod plan;
mod protocol_11;
mod protocol_12;
mod protocol_13;
mod protocol_7;
pub(crate) mod replies;
mod restore;
mod retries;
pub(crate) mod rewind;
pub(crate) mod switch;
mod times;
pub(crate) mod write;
