//! The rules by which a command is applied.
//!
//! An entry of an old log must apply as it did in its release, so a corrected rule counts only for commands
//! that name it. Each difference between two generations of rules has a method here, and apply compares
//! rules nowhere else.

/// A generation of rules, named after the peer protocol that introduced it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Rules {
    /// Up to peer protocol 7. The file `protocol_7` has what these rules do differently.
    Protocol7,
    /// Up to release 0.3.0.
    Protocol8,
    /// Release 0.4.0.
    Protocol15,
    /// Releases 0.5.0 and 0.6.0.
    Protocol16,
    /// Releases 0.7.0 to 0.10.0.
    Protocol18,
    /// Since release 0.11.0.
    Protocol22,
}

impl Rules {
    /// A write is planned from all revisions of its messages' IDs, not only from the newest one.
    pub(super) fn reads_all_revisions(self) -> bool {
        self >= Rules::Protocol8
    }

    /// A reply can continue only an event of the transcript.
    pub(super) fn continues_only_transcript(self) -> bool {
        self >= Rules::Protocol8
    }

    /// A reply records the state in which it began. A reply without that record ends under the oldest rules.
    pub(super) fn records_reply_details(self) -> bool {
        self >= Rules::Protocol8
    }

    /// A command that stops replies is rejected with a version, by which its second attempt is judged.
    pub fn judges_stop_by_version(self) -> bool {
        self >= Rules::Protocol8
    }

    /// Rewinds, removals, redactions and the queue follow a message through its copies and edits.
    pub(super) fn follows_copies(self) -> bool {
        self >= Rules::Protocol15
    }

    /// An edit or a switch copies a limited number of messages.
    pub(super) fn limits_copies(self) -> bool {
        self >= Rules::Protocol15
    }

    /// A queue keeps track of the messages that have joined and await a reply.
    pub(super) fn tracks_unanswered(self) -> bool {
        self >= Rules::Protocol15
    }

    /// A user message replaces the user message after its `rewind_to`, even if an edit has moved that seq.
    pub(super) fn replaces_user_message(self) -> bool {
        self >= Rules::Protocol16
    }

    /// The queue waits for no closed call of the last round. Older rules check only the newest call, and only
    /// after a command that copies messages.
    pub(super) fn checks_all_calls(self) -> bool {
        self >= Rules::Protocol16
    }

    /// The history records a reply to queued messages that ends without output.
    pub(super) fn records_empty_replies(self) -> bool {
        self >= Rules::Protocol16
    }

    /// The record of an erasure or a redaction has the identity of what was destroyed.
    pub(super) fn identifies_erased(self) -> bool {
        self >= Rules::Protocol18
    }

    /// A removal also lifts the summaries that have read a removed user message as their task. A redaction
    /// also ends the summaries that have absorbed one that it ends.
    pub(super) fn reaches_all_summaries(self) -> bool {
        self >= Rules::Protocol22
    }
}
