//! Sends the pieces of restored conversations, from a backup or from the archive, and reports the
//! outcome.

use std::fmt::Write as _;

use bytes::Bytes;
use http::Method;
use serde::Deserialize;
use tokio::time::sleep;

use crate::archive::RestoreError;
use crate::backup::RESTORE_PATH;
use crate::backup::erased::Verdict;
use crate::backup::expiries::Expiries;
use crate::cli::remark;
use crate::cli::show::on_one_line;
use crate::client::responses::parse;
use crate::client::{ATTEMPTS_APART, ATTEMPTS_MAX, Client, ClientError};
use crate::conversation::ConversationId;

/// The note that is printed after a restore. The server cannot distinguish a share token or a sync base
/// without a fingerprint from one that was made after the restore.
const VERSIONS_RECUR: &str = "note: lost versions will be given to new messages, also in conversations that were erased \
    or are missing. A share token without `fingerprint` may then show those messages: withdraw such links. A sync \
    without `base_fingerprint` may skip them: discard such bases.";

/// The conversations that a restore has not restored.
#[derive(Debug, Default)]
pub(crate) struct Omitted {
    pub(crate) erased: u64,
    pub(crate) expired: u64,
    /// The conversations that failed, each as its ID and the reason.
    pub(crate) failed: Vec<String>,
}

impl Omitted {
    /// Counts a conversation that is left out, and names one that was not identified.
    pub(in crate::cli) fn note(&mut self, id: &ConversationId, verdict: &Verdict) {
        self.erased += u64::from(verdict.leaves_out());
        if let Some(text) = verdict.remark() {
            remark(&on_one_line(&format!("{id}: {text}")));
        }
    }

    /// Prints the `undone` warnings, and each conversation that has failed. Returns the summary to print, as
    /// an error if any conversation has failed.
    pub(crate) fn report(
        mut self,
        restored: &str,
        undone: &[String],
        expiries: Expiries,
    ) -> Result<String, String> {
        undone.iter().for_each(|warning| remark(&on_one_line(warning)));
        let mut text = format!("restored {restored}");
        for (why, count) in [("erased", self.erased), ("expired", self.expired)] {
            if count > 0 {
                let _ = write!(text, "; left out as {why}: {count}");
            }
        }
        if self.expired > 0 && !expiries.restart {
            text.push_str(" (--restart-expiry restores those with expires_in_seconds)");
        }
        if self.failed.is_empty() {
            remark(VERSIONS_RECUR);
            return Ok(text + "\n");
        }
        self.failed.sort();
        self.failed.iter().for_each(|why| remark(&on_one_line(why)));
        Err(format!("{text}; missing or incomplete: {}", self.failed.len()))
    }
}

impl From<ClientError> for RestoreError {
    fn from(error: ClientError) -> RestoreError {
        match error {
            ClientError::Rejected { status: 400 | 404 | 409 | 413, said, .. } => RestoreError::Rejected(said),
            error => RestoreError::Fatal(error.to_string()),
        }
    }
}

#[derive(Deserialize)]
struct Restored {
    version: u64,
}

/// Sends a piece, as an encoded command. Tries again while the node is unavailable. Returns the version that
/// the conversation has then.
///
/// A piece that is there already is rejected, with the conversation's version. That is no error after an
/// attempt whose response got lost, nor if `may_be_there`, because an earlier restore may have sent the
/// piece.
pub(crate) async fn send_piece(
    client: &Client,
    command: &Bytes,
    may_be_there: bool,
) -> Result<u64, ClientError> {
    let mut attempts = 1;
    loop {
        match client.exchange(Method::POST, RESTORE_PATH, command.clone()).await {
            Err(error) if attempts < ATTEMPTS_MAX && client.is_transient(&error) => {}
            Err(ClientError::Rejected { status: 409, current_version: Some(version), .. })
                if attempts > 1 || may_be_there =>
            {
                return Ok(version);
            }
            response => return parse::<Restored>(&response?, RESTORE_PATH).map(|restored| restored.version),
        }
        attempts += 1;
        sleep(ATTEMPTS_APART).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::testing::{NO_RESPONSE, node_with};

    #[tokio::test]
    async fn a_piece_whose_response_got_lost_is_restored() {
        let applied = (409, r#"{"error":"conflict","current_version":7}"#);
        let (client, asked) = node_with(&[applied, (200, r#"{"version":6}"#), NO_RESPONSE, applied]);
        let piece = Bytes::from_static(b"piece");
        let rejected = send_piece(&client, &piece, false).await;
        assert!(matches!(rejected, Err(ClientError::Rejected { status: 409, .. })), "{rejected:?}");
        assert_eq!(send_piece(&client, &piece, false).await.expect("restored"), 6);
        assert_eq!(send_piece(&client, &piece, false).await.expect("it was restored"), 7);
        assert_eq!(*asked.lock(), ["POST /internal/restore piece"; 4]);
    }
}
