//! The bytes of commands and outcomes, and the primitives that all encodings share.

pub(crate) mod codec;
pub(crate) mod commands;
pub(crate) mod outcomes;
