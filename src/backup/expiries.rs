//! How a restore treats conversations that expire.

use crate::clock::now_ms;
use crate::conversation::Expiry;

/// What becomes of conversations that expire.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Expiries {
    /// Whether the restore counts as a write, from which `expires_in_seconds` starts again.
    pub(crate) restart: bool,
}

impl Expiries {
    /// The expiry that a conversation is restored with.
    pub(crate) fn renew(self, expiry: Expiry) -> Expiry {
        if self.restart { expiry.renewed(now_ms()) } else { expiry }
    }

    /// Whether the cluster would erase the conversation immediately. It is then left out: the cluster would
    /// remember the erasure, and no later restore could bring the conversation back.
    pub(crate) fn is_over(self, expiry: Expiry) -> bool {
        let now_ms = now_ms();
        self.renew(expiry).due_ms <= now_ms
    }
}
