//! How the node learns that it must stop.

use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

use super::StoreError;

/// Raised once when the node must stop, for example because its state is damaged or its journal broken. The
/// process then exits with a non-zero code.
#[derive(Clone, Default)]
pub struct Failure {
    raised: CancellationToken,
    first: Arc<OnceLock<FailureReason>>,
}

/// Why the node must stop.
#[derive(Debug, Clone)]
pub struct FailureReason {
    pub text: String,
    /// Whether the next start must rebuild the index.
    pub rebuild_index: bool,
}

impl Failure {
    /// Raises the failure. Only the first reason is kept.
    pub fn raise(&self, text: String, rebuild_index: bool) {
        tracing::error!(event = "node_failure", reason = %text, rebuild_index);
        let _ = self.first.set(FailureReason { text, rebuild_index });
        self.raised.cancel();
    }

    /// Raises the failure for an error of the store, which knows whether the index must be rebuilt.
    pub(crate) fn raise_store_error(&self, error: &StoreError) {
        self.raise(error.to_string(), error.wants_rebuild());
    }

    /// Waits until a failure was raised and returns its reason.
    pub async fn raised(&self) -> FailureReason {
        self.raised.cancelled().await;
        self.first.get().cloned().unwrap_or(FailureReason { text: String::new(), rebuild_index: false })
    }

    /// Whether a failure was raised. Takes no lock, since every write checks this.
    pub fn is_raised(&self) -> bool {
        self.first.get().is_some()
    }
}
