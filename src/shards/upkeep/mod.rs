//! What the leaders of groups do by themselves, without a request.

pub(super) mod copies;
pub(super) mod erasures;
pub(super) mod expiry;
pub(super) mod hold;
mod long_stops;
pub(super) mod replies;
pub(super) mod turns;
