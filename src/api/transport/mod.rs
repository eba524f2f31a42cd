//! What connections and requests pass through below the handlers: limits, timeouts, compression, and the
//! sending of responses.

pub(super) mod activity;
pub(super) mod admission;
pub(super) mod body;
pub(super) mod chunks;
pub(super) mod compress;
pub(super) mod connection_caps;
pub(super) mod gathered;
mod guarded_body;
pub(super) mod limits;
pub(super) mod peer_upgrades;
pub(super) mod repoll;
pub(super) mod response_budget;
pub(super) mod streaming;
pub(super) mod unread_body;
mod unsent_chunks;
pub(super) mod uploads;
pub(super) mod watchdog;
pub(super) mod websocket_handshake;
