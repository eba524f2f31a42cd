//! The history of conversations, for archives, backups and restores.

pub(super) mod archive;
pub(super) mod backup;
pub(super) mod digests;
pub(super) mod inventory;
pub(super) mod page;
pub(super) mod restore_pieces;
pub(super) mod salvaged;
pub(super) mod version;
