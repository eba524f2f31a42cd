//! Tests the HTTP and websocket API through sockets, against a real server with its journal and groups.
//!
//! Most tests share one server and use different conversation ids. Tests that need other settings start their
//! own server.
#![allow(clippy::unwrap_used, reason = "a test fails where it fails")]

mod access;
mod browser;
mod collisions;
mod command;
mod console;
mod conveniences;
mod conversations;
mod erased_words;
mod event_ids;
mod events;
mod forks;
mod hostile;
mod http;
mod ids;
mod lives;
mod operations;
mod origins;
#[path = "../support/process.rs"]
#[allow(dead_code, reason = "shared with tests that need more of it")]
mod process;
mod reduced;
mod replies;
mod rewinds;
#[path = "../support/rng.rs"]
#[allow(dead_code, reason = "shared with tests that need more of it")]
mod rng;
mod secure;
mod streams;
mod summaries;
mod support;
mod transcript;
mod turns;
mod windows;
