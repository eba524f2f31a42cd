//! The record of a conversation, and its history: what apply changes and what reads look at.

pub(crate) mod annotations;
pub(crate) mod base;
pub(crate) mod cached;
pub(crate) mod description;
pub(crate) mod edits;
pub(crate) mod event_ids;
pub(crate) mod generation;
pub(crate) mod history;
pub(crate) mod idempotency;
pub(crate) mod in_force;
pub(crate) mod log;
pub(crate) mod metadata;
pub(crate) mod origin;
pub(crate) mod outline;
pub(crate) mod pins;
pub(crate) mod progress;
pub(crate) mod recounted;
pub(crate) mod rejection;
pub(crate) mod relations;
pub(crate) mod replies;
pub(crate) mod rewound;
pub(crate) mod runs;
pub(crate) mod state;
pub(crate) mod times;
pub(crate) mod transcript;
pub(crate) mod tree;
