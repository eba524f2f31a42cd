//! Malicious and careless clients get a clear 4xx or a closed connection, and other clients are not affected.

mod bodies;
mod connections;
mod unread;
mod unread_streams;

pub(crate) use connections::exchange;
