//! Runs clients against real servers under faults, and checks everything that the clients saw.
//!
//! Every test calls `run` with a seed, a shape of cluster, faults and a number of operations. `worker` and
//! `follower` are the clients, `history` records what they saw, `checker` finds what is wrong with it, and
//! `fault` applies the faults. `replier` streams replies meanwhile, and checks them itself. A run that fails
//! prints its seed, which can be set again with `FASTPACA_SEED`, and the path of its history.

#![allow(clippy::unwrap_used, clippy::print_stderr)] // Tests panic on failure and print what they did.

mod bootstrap;
mod checker;
mod clocks;
mod compared;
mod copies;
mod damaged;
mod demotion;
mod disaster;
mod erased;
mod fault;
mod follower;
mod forks;
mod full;
mod halted;
mod history;
mod hosts;
mod leaders;
mod links;
mod matrix;
mod others;
mod replier;
mod replies;
mod restored;
mod routing;
mod run;
mod scenarios;
mod settings;
mod sidebars;
mod single;
mod threads;
mod upgrade;
mod worker;
mod zones;

/// Only one run at a time: on a machine that is too busy, slow responses would look like a fault.
static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
