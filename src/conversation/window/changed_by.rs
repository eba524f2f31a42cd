//! Tracks when the beginning of a window last changed. Prompt caches and signed reasoning depend on that.

/// The message whose arrival removed or changed something that earlier windows showed. Later changes compare
/// as greater, so `max` combines several causes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum ChangedBy {
    #[default]
    Nothing,
    /// The message with this seq.
    Message(u64),
    /// Any message may have caused the change, so the newest one is assumed.
    Newest,
}

impl ChangedBy {
    /// Keeps the later of this cause and `other`.
    pub(super) fn add(&mut self, other: ChangedBy) {
        *self = other.max(*self);
    }

    /// The seq of the message, in a log that ends with `last_seq`.
    pub(super) fn seq(self, last_seq: u64) -> Option<u64> {
        match self {
            ChangedBy::Nothing => None,
            ChangedBy::Message(seq) => Some(seq.min(last_seq)),
            ChangedBy::Newest => Some(last_seq).filter(|seq| *seq > 0),
        }
    }
}
