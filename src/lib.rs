//! Fastpaca core: a Raft-replicated conversation log server.
//!
//! The Rust modules are internal: they are public for the tests and benches, and change without notice. The
//! stable interfaces are the HTTP API, the command line, the settings and the stored data.
//!
//! Read in this order: [`conversation`] (what a conversation is, pure), [`journal`] (the bytes on disk),
//! [`store`] (records over the journal), [`raft`] (the two joined by consensus), [`peer`] (the links between
//! nodes), [`shards`] (what the API calls), [`api`] (HTTP), [`server`] (all of it wired); then [`cluster`]
//! (which nodes are members, and which groups they host), [`archive`] (Postgres), [`formats`] (the providers'
//! message formats), [`tokens`] and [`advise`]. `docs/ARCHITECTURE.md` has the diagrams and the invariants.
//!
//! The layers. Each may use only those below it, which `tests/architecture.rs` checks:
//!
//! ```text
//! main
//! cli
//! backup
//! client
//! server, advise
//! api, archive, cluster
//! shards
//! raft
//! store, peer
//! journal
//! logging
//! config, metrics, trace
//! tls
//! text
//! formats, tokens
//! conversation
//! files, guarded_bytes, listener, testing, workers
//! clock, platform, progress, version
//! ```

pub use fastpaca_conversation as conversation;
pub use fastpaca_formats::{self as formats, tokens};

pub mod advise;
pub mod api;
pub mod archive;
mod backup;
pub mod cli;
mod client;
mod clock;
pub mod cluster;
pub mod config;
pub mod files;
mod guarded_bytes;
pub mod journal;
mod listener;
mod logging;
pub mod metrics;
pub mod peer;
mod platform;
mod progress;
pub mod raft;
pub mod server;
pub mod shards;
pub mod store;
#[cfg(test)]
mod testing;
mod text;
mod tls;
mod trace;
mod version;
mod workers;
