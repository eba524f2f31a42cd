//! Calls between nodes for requests: how they are encoded, made and served.

mod calls;
pub(super) mod client;
pub(super) mod codec;
pub(super) mod peers;
mod service;
#[cfg(test)]
mod tests;
pub(super) mod transport;
pub(super) mod wire;
