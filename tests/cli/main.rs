//! The command line with real servers: its output, its exit codes, and its behaviour when the server dies.

#![allow(clippy::unwrap_used, clippy::print_stderr)] // Tests panic on failure and print what they did.

mod access_log;
mod backup;
mod can_stop;
mod commands;
mod copies;
mod dates;
mod disks;
mod expire;
mod files;
mod health;
mod interrupted;
mod keyless;
mod products;
mod reply;
mod rescue;
mod run;
mod run_as;
mod salvage;
mod terminal;
mod upgrade;
mod volumes;
