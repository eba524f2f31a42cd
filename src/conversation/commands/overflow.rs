//! Records that a provider rejected a request as too long. The window planner reads that from the log.

use super::apply::{ChangeTo, Effects};
use crate::record::rejection::Stopped;
use crate::record::runs::ChangeKind;

impl ChangeTo<'_> {
    /// Records an overflow. It is accepted while replies are open, so that their writers can call the model
    /// again. A retry changes nothing.
    pub(crate) fn overflow(&mut self, max_tokens: u64) -> Result<Effects, Stopped> {
        self.may_write(None)?;
        let last_seq = self.conversation.last_seq;
        let kind = ChangeKind::Overflow { max_tokens };
        let version = self.conversation.version;
        let newest = self.log().changes(version..=version)?.next_back().transpose()?;
        if newest.is_some_and(|(_, newest)| newest.kind == kind) {
            return Ok(self.wrote(last_seq, false));
        }
        let full_changes = self.record(kind);
        Ok(Effects { full_changes, ..self.wrote(last_seq, true) })
    }
}
