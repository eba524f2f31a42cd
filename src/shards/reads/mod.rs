//! Reads of one conversation, of a list of them, and of what follows a version.

mod checkpoints;
mod compaction;
pub(super) mod compared;
pub(super) mod edits;
mod erasure;
mod erasures;
mod events;
mod for_code;
pub(super) mod fork;
mod list;
pub(super) mod list_notices;
pub(super) mod list_watcher;
mod merged_ids;
mod newest;
pub(super) mod read;
pub(super) mod recount;
pub(super) mod reduced;
pub(super) mod scan;
pub(super) mod search;
mod sections;
pub(super) mod sent;
mod serve;
pub(super) mod turns;
mod unplanned;
pub(super) mod watcher;
mod window;
