//! Checks and replicates an operator's declaration that the cluster has no archive. Nothing else ever makes
//! that declaration. [`super::upkeep::erasures`] then finishes the erasures that it covers.

use futures_util::future::try_join_all;

use super::routing::placement::META_GROUP;
use super::{Shards, WriteError};
use crate::conversation::AbsentArchive;

/// Why the archive was not declared absent.
#[derive(Debug)]
pub enum DeclarationError {
    /// Nothing has changed. The text tells the operator what to do first.
    Rejected(String),
    /// Some groups may have recorded the declaration. Repeating the declaration is safe.
    Write(WriteError),
}

impl Shards {
    /// Lets all erasures made so far finish without an archive.
    pub async fn declare_archive_absent(&self) -> Result<(), DeclarationError> {
        self.check_no_archive().await.map_err(DeclarationError::Rejected)?;
        let writes = (0..META_GROUP).map(|group| self.replicate(group, AbsentArchive.encode()));
        try_join_all(writes).await.map_err(DeclarationError::Write)?;
        Ok(())
    }

    /// Fails unless every member confirms that it has no archive.
    async fn check_no_archive(&self) -> Result<(), String> {
        let members = self.state.erasing.members().await.map_err(|why| why.to_string())?;
        for (name, report) in members.reports {
            let report =
                report.map_err(|why| format!("{name} cannot be asked whether it has an archive: {why}"))?;
            if report.has_archive != Some(false) {
                return Err(format!("{name} has an archive: its FASTPACA_POSTGRES_URL is set"));
            }
        }
        Ok(())
    }
}
