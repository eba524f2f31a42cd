//! The commands that read and change conversations.

pub(crate) mod append;
pub(crate) mod batches;
pub(crate) mod compact;
pub(crate) mod delete;
pub(crate) mod edits;
pub(crate) mod erase;
mod event_name;
pub(crate) mod events;
pub(crate) mod expire;
pub(crate) mod export;
pub(crate) mod fork;
pub(crate) mod get;
pub(crate) mod import;
pub(crate) mod list;
pub(crate) mod put;
mod queue;
pub(crate) mod recognise;
mod references;
pub(crate) mod reply;
pub(crate) mod rewind;
mod summarise;
pub(crate) mod switch;
pub(crate) mod window;
