//! The archive on a real Postgres: its contents, faults on both sides, and restoring from it.

#![allow(clippy::unwrap_used, clippy::print_stderr)] // Tests panic on failure and print what they did.

mod absent;
mod commands;
mod contents;
mod copies;
mod disaster;
mod erasing;
mod faults;
mod leaders;
mod others;
mod round_trip;
mod schema;
mod secure;
mod trimming;
mod world;
