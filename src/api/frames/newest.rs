//! The newest changes of each conversation that streams follow, read and encoded once for all of them.
//!
//! When a conversation changes, all its streams wake together. The first one reads what is new and leaves it
//! here, and the others take the same frames. Nothing is kept for a stream that is alone, so this takes at
//! most one page of memory for two streams. Large frames are not kept, since they would hold on to the memory
//! for unsent responses after everybody has read them.
//!
//! Computing the window's size takes longer than everything else that a stream does for a change. If hundreds
//! of streams follow a conversation, some are a few versions behind the others. So the `window` frames of the
//! last versions are kept.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::waves::Waves;
use crate::api::frames::Frame;
use crate::api::frames::FramedChange;
use crate::api::wire::viewed::Viewer;
use crate::conversation::ConversationId;

/// The maximum number of `window` frames that an audience keeps.
const WINDOWS_MAX: usize = 16;

/// Streams share frames if they follow the same conversation, see it alike, and want the same frames.
pub(crate) type Audience = (ConversationId, Viewer, Wanted);

/// Which of the optional frames a stream sends.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Wanted {
    pub events: bool,
    pub rewrites: bool,
}

/// The frames that this node's streams share, by audience. An entry is removed when its last stream ends.
#[derive(Clone, Default)]
pub(crate) struct Followed(Arc<Mutex<HashMap<Audience, Weak<Newest>>>>);

impl Followed {
    pub(crate) fn join(&self, audience: Audience) -> Arc<Newest> {
        let mut followed = self.0.lock();
        if let Some(newest) = followed.get(&audience).and_then(Weak::upgrade) {
            return newest;
        }
        let (page, windows, waves) = Default::default();
        let newest = Newest { page, windows, waves, audience: audience.clone(), followed: self.clone() };
        let newest = Arc::new(newest);
        followed.insert(audience, Arc::downgrade(&newest));
        newest
    }
}

/// What one audience shares: one page of changes, and `window` frames.
pub(crate) struct Newest {
    page: Mutex<Page>,
    /// The recent `window` frames, by version.
    windows: Mutex<BTreeMap<u64, Frame>>,
    waves: Waves,
    audience: Audience,
    followed: Followed,
}

impl Drop for Newest {
    fn drop(&mut self) {
        let mut followed = self.followed.0.lock();
        // Another stream may have made a new entry meanwhile.
        if followed.get(&self.audience).is_some_and(|newest| newest.strong_count() == 0) {
            followed.remove(&self.audience);
        }
    }
}

#[derive(Default)]
struct Page {
    /// The changes are those after this version.
    after: u64,
    /// The version of the last change. 0 if there is none.
    version: u64,
    changes: Vec<FramedChange>,
}

impl Newest {
    /// Called by a stream that has woken. If the audience is large, waits for the stream's wave.
    pub(crate) async fn turn(self: &Arc<Self>) {
        self.waves.turn(Arc::strong_count(self)).await;
    }

    /// Adds the changes after `position` up to `version` to a stream's own page, if all of them are here.
    /// Returns whether they are.
    pub(crate) fn copy_changes(&self, position: u64, version: u64, to: &mut VecDeque<FramedChange>) -> bool {
        let page = self.page.lock();
        let has_all = page.after <= position && page.version == version;
        if has_all {
            to.extend(page.changes.iter().filter(|change| change.version > position).cloned());
        }
        has_all
    }

    /// Replaces the shared page with `changes`, which follow the version `after`.
    pub(crate) fn set_changes(&self, after: u64, changes: &[FramedChange]) {
        let version = changes.last().map_or(0, |change| change.version);
        let page = Page { after, version, changes: changes.into() };
        // The old page is dropped after the lock is released.
        let _old = std::mem::replace(&mut *self.page.lock(), page);
    }

    /// The `window` frame of exactly this version, if a stream has made it.
    pub(crate) fn window(&self, version: u64) -> Option<Frame> {
        self.windows.lock().get(&version).cloned()
    }

    /// Stores a `window` frame for other streams. Beyond `WINDOWS_MAX`, the frame of the oldest version is
    /// dropped.
    pub(crate) fn set_window(&self, frame: Frame) {
        let mut windows = self.windows.lock();
        windows.insert(frame.version, frame);
        if windows.len() > WINDOWS_MAX {
            windows.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::change::Kind;
    use super::*;
    use crate::shards::Usage;

    fn audience(id: &str) -> Audience {
        (ConversationId::parse(id).unwrap(), Viewer::ALL, Wanted { events: true, rewrites: false })
    }

    fn change(version: u64) -> FramedChange {
        FramedChange { version, seq: None, kind: Kind::Content(Some(Frame::redacted_event(version, 1))) }
    }

    #[test]
    fn changes_are_for_streams_that_lack_no_others() {
        let newest = Followed::default().join(audience("a"));
        let versions = |position, version| {
            let mut page = VecDeque::new();
            let has_all = newest.copy_changes(position, version, &mut page);
            has_all.then(|| page.iter().map(|change| change.version).collect::<Vec<_>>())
        };
        assert_eq!(versions(0, 1), None);
        newest.set_changes(4, &[change(5), change(6)]);
        assert_eq!(versions(4, 6), Some(vec![5, 6]));
        assert_eq!(versions(5, 6), Some(vec![6]), "the stream has 5");
        assert_eq!(versions(3, 6), None, "4 is missing");
        assert_eq!(versions(4, 7), None, "7 is missing");
        assert_eq!(versions(4, 5), None);
    }

    #[test]
    fn window_frames_of_the_last_versions_are_found_whatever_has_changed_since() {
        let newest = Followed::default().join(audience("a"));
        let window = |version| Frame::window(version, Usage { used_tokens: 7, needs_compaction: false });
        for version in 1..=20 {
            newest.set_changes(version - 1, &[change(version)]);
            newest.set_window(window(version));
        }
        // Streams may make the same frame concurrently, and those that catch up make old ones.
        newest.set_window(window(20));
        newest.set_window(window(2));
        let kept: Vec<u64> = (0..=21).filter(|version| newest.window(*version).is_some()).collect();
        assert_eq!(kept, Vec::from_iter(5..=20));
        assert_eq!(newest.window(7), Some(window(7)));
    }

    #[test]
    fn an_entry_goes_with_its_last_stream() {
        let followed = Followed::default();
        let first = followed.join(audience("a"));
        let second = followed.join(audience("a"));
        assert!(Arc::ptr_eq(&first, &second));
        let other = followed.join(audience("b"));
        assert!(!Arc::ptr_eq(&first, &other));
        drop((first, second));
        assert_eq!(followed.0.lock().len(), 1);
    }
}
