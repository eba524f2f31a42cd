//! Tracks the readers that may be about to read message bodies from the journal, since a segment may be
//! removed only after they have finished.
//!
//! A reader looks up a location and reads there a little later. In between, the message may be moved and its
//! old segment be due for removal. So a reader registers before its lookup. A segment is removed once all
//! readers are gone that registered while a message could still be located in it.

use std::sync::{Arc, Weak};

use parking_lot::RwLock;

/// The readers of a node. Entering takes a shared lock and raises a count.
#[derive(Default)]
pub(crate) struct Readers(RwLock<Arc<()>>);

/// Guard of a reader. Take it before looking up locations; drop it after reading the bodies.
#[derive(Clone)]
pub(crate) struct Reading(#[expect(dead_code, reason = "its count is what matters")] Arc<()>);

/// The readers that entered between two calls of [`Readers::so_far`].
pub(crate) struct Earlier(Weak<()>);

impl Readers {
    pub(crate) fn enter(&self) -> Reading {
        Reading(self.0.read().clone())
    }

    /// Returns the readers that entered since the last call. Wait until they are gone before the next call,
    /// which does not return them again.
    pub(crate) fn so_far(&self) -> Earlier {
        let before = std::mem::take(&mut *self.0.write());
        Earlier(Arc::downgrade(&before))
    }
}

impl Earlier {
    pub(crate) fn are_gone(&self) -> bool {
        self.0.strong_count() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_earlier_readers_are_waited_for() {
        let readers = Readers::default();
        let first = readers.enter();
        let copy = first.clone();
        let before_second = readers.so_far();
        let second = readers.enter();
        drop(first);
        assert!(!before_second.are_gone(), "a copy is still reading");
        drop(copy);
        assert!(before_second.are_gone());
        let before_third = readers.so_far();
        assert!(!before_third.are_gone());
        drop(second);
        assert!(before_third.are_gone());
    }
}
