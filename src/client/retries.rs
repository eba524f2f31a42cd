//! Repeats a request while its node is temporarily unavailable, and reports a long wait once.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use tokio::time::{Instant, sleep};

use super::{Client, ClientError, quorum};

/// How often a request is sent while the node is temporarily unavailable, and the delay between
/// attempts.
pub(crate) const ATTEMPTS_MAX: usize = 30;
pub(crate) const ATTEMPTS_APART: Duration = Duration::from_secs(1);
/// The error code of a request that had no effect and may be retried.
pub(crate) const UNAVAILABLE: &str = "unavailable";
/// A part of the message of an [`UNAVAILABLE`] error if the group needs an operator, so that a retry is
/// useless. Released servers send no field that identifies this case.
const HALTED: &str = " is halted, ";
/// A request that has been failing for this long is reported. An ordinary election ends sooner.
pub(crate) const QUIET_MAX: Duration = Duration::from_secs(4);

impl Client {
    /// Returns the response's bytes. Retries while the node is temporarily unavailable, so use it only for
    /// requests that may be sent twice. A command that is under way also waits for a lost quorum to return,
    /// but its first request does not.
    pub(crate) async fn patiently(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Bytes, ClientError> {
        let is_first = !self.was_reached.load(Ordering::Relaxed);
        // A node may take its whole request timeout to reject a read. Only reads are abandoned, since the
        // outcome of a write would be unknown.
        let lost_quorum = async {
            sleep(QUIET_MAX).await;
            quorum::require(self).await
        };
        tokio::select! {
            biased;
            Err(problem) = lost_quorum, if is_first && method == Method::GET => Err(ClientError::Outage(problem)),
            response = self.retrying(&method, path, body, is_first) => response,
        }
    }

    async fn retrying(
        &self,
        method: &Method,
        path: &str,
        body: Bytes,
        is_first: bool,
    ) -> Result<Bytes, ClientError> {
        let mut attempts = 1;
        let mut report_at = Some(Instant::now() + QUIET_MAX);
        loop {
            let error = match self.exchange(method.clone(), path, body.clone()).await {
                Err(error) if attempts < ATTEMPTS_MAX && self.is_transient(&error) => error,
                response => return response,
            };
            if report_at.take_if(|at| Instant::now() >= *at).is_some() {
                if is_first && matches!(&error, ClientError::Rejected { code, .. } if code == UNAVAILABLE) {
                    quorum::require(self).await.map_err(ClientError::Outage)?;
                }
                self.report_retry(&error);
            }
            attempts += usize::from(!self.is_waiting_its_turn(&error));
            sleep(ATTEMPTS_APART).await;
        }
    }

    pub(crate) fn report_retry(&self, error: &ClientError) {
        if !self.has_reported_retries.swap(true, Ordering::Relaxed) {
            self.report(&format!("{error}; retrying"));
        }
    }

    /// Whether a request has only lost a rate limit's turn to other requests of this client. That does not
    /// count as an attempt, or a command with many concurrent requests would fail while it makes progress.
    pub(crate) fn is_waiting_its_turn(&self, error: &ClientError) -> bool {
        error.is_rate_limit() && self.succeeded_at.lock().is_some_and(|at| at.elapsed() < QUIET_MAX)
    }

    /// Whether a retry can succeed.
    pub(crate) fn is_transient(&self, error: &ClientError) -> bool {
        match error {
            ClientError::Rejected { status, said, .. } => {
                matches!(status, 429 | 503) && !said.contains(HALTED)
            }
            ClientError::Unreachable { .. } | ClientError::NoResponse { .. } => {
                self.was_reached.load(Ordering::Relaxed)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::testing::node_with;
    use crate::shards::Unavailable;

    #[tokio::test]
    async fn a_rate_limit_costs_no_attempt_while_other_requests_succeed() {
        let limited = (429, r#"{"error": "rate_limited", "message": "Too many requests"}"#);
        let down = (503, r#"{"error": "unavailable", "message": "No leader"}"#);
        let (client, _) = node_with(&[limited, (200, "{}"), limited, down]);
        let mut waits = Vec::new();
        for _ in 0..4 {
            let response = client.exchange(Method::GET, "/v1/conversations", Bytes::new()).await;
            waits.extend(response.err().map(|error| client.is_waiting_its_turn(&error)));
        }
        assert_eq!(waits, [false, true, false]);
    }

    #[tokio::test]
    async fn a_halted_group_is_not_retried() {
        let (client, _) = node_with(&[]);
        let is_retried = |why: Unavailable| {
            let (code, said) = (UNAVAILABLE.to_owned(), why.to_string());
            client.is_transient(&ClientError::Rejected { status: 503, code, current_version: None, said })
        };
        assert!(is_retried(Unavailable::NoLeader) && !is_retried(Unavailable::Halted { group: 7 }));
    }
}
