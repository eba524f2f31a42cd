//! Tests the HTTP and websocket API through sockets, against a real server with its journal and groups.
//!
//! Most tests share one server and use different conversation ids. Tests that need other settings start their
//! own server.
#![allow(clippy::unwrap_used, reason = "a test fails where it fails")]

mod access;
mod ai_sdk_4;
mod async_tools;
mod auto;
mod browser;
mod cheaper_files;
mod checkpoints;
mod collisions;
mod command;
mod console;
mod conveniences;
mod conversations;
mod deltas;
mod documented;
mod edits;
mod event_ids;
mod events;
mod forks;
mod generations;
mod harness;
mod hostile;
mod http;
mod identity;
mod ids;
mod interactions;
mod lists;
mod local_models;
mod narrowing;
mod newer_items;
mod operations;
mod origins;
mod others;
mod preconditions;
mod programmatic_calls;
mod recall;
mod receipts;
mod recovery;
mod redactions;
mod reduced;
mod replies;
mod rewinds;
mod search;
mod secure;
mod sent;
mod shared_copies;
mod spreadsheets;
mod streams;
mod summaries;
mod sync;
mod timed;
mod transcript;
mod tree;
mod turns;
mod versions;
mod windows;
