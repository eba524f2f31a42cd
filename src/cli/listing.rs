//! Lists conversations for a command.

pub(super) use crate::client::listing::*;

/// An unset variable of the shell gives an empty `--prefix`.
pub(super) fn warn_if_empty(prefix: Option<&str>) {
    if prefix == Some("") {
        super::remark("--prefix is empty, so it selects every conversation");
    }
}
