//! Requests, responses and errors of the shards, as plain values.

pub(super) mod backup;
pub(super) mod control;
pub(super) mod erasures;
pub(super) mod errors;
pub(super) mod lists;
pub(super) mod reads;
pub(super) mod request;
