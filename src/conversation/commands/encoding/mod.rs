//! The bytes of commands and outcomes.

pub(crate) mod commands;
mod outcomes;
mod replies;
