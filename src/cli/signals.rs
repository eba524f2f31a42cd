//! Lets a command remove its temporary files when a signal ends it. Without a handler, a signal would leave
//! messages in the scratch directory, and would not stop the first process of a container at all.

use super::Failed;
use crate::platform::signals::EndingSignals;

/// Waits for a signal that ends the command. Fails unless it is a request to stop. The handlers are installed
/// by this call, before the future is polled.
pub(super) fn stop_signal() -> impl Future<Output = Result<(), String>> {
    let signals = EndingSignals::install();
    async move {
        let mut signals = signals.map_err(|error| format!("signals cannot be received: {error}"))?;
        if signals.receive().await.is_stop { Ok(()) } else { Err("interrupted".to_owned()) }
    }
}

/// Runs `work`, and fails if a signal arrives first.
pub(super) async fn unless_stopped<T, E: Into<Failed>>(
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, Failed> {
    tokio::select! {
        biased;
        stopped = stop_signal() => Err(stopped.err().unwrap_or_else(|| "interrupted".to_owned()).into()),
        result = work => result.map_err(Into::into),
    }
}
