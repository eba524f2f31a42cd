//! One function for each route: take what it needs from the request, call `shards`, write the response.

pub(super) mod append;
pub(super) mod checkpoints;
pub(super) mod cluster;
mod cluster_status;
pub(super) mod compact;
pub(crate) mod compaction;
pub(super) mod conversations;
pub(super) mod edits;
pub(super) mod erasures;
pub(super) mod event;
pub(super) mod event_metadata;
pub(super) mod events;
mod export;
pub(super) mod files;
pub(super) mod fingerprint;
pub(super) mod health;
pub(super) mod internal;
pub(super) mod listing;
pub(super) mod overflow;
pub(super) mod recall;
pub(super) mod rewind;
pub(crate) mod root;
pub(super) mod switch;
pub(super) mod sync;
pub(super) mod transcript;
pub(super) mod window;
