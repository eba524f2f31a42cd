//! Wakes the readers that wait for a change in a list.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::Label;

/// The lists that readers wait for. A list is removed when its last reader leaves.
#[derive(Default)]
pub(super) struct Waiters {
    lists: Mutex<BTreeMap<Label, AwaitedList>>,
    /// Whether `lists` has an entry, so that appends take no lock while nobody waits.
    any: AtomicBool,
}

#[derive(Default)]
struct AwaitedList {
    changes: watch::Sender<()>,
    readers: usize,
}

impl Waiters {
    pub(super) fn subscribe(self: &Arc<Self>, label: Label) -> ListSubscription {
        let mut lists = self.lists.lock();
        let list = lists.entry(label).or_default();
        list.readers += 1;
        self.any.store(true, Ordering::SeqCst);
        ListSubscription { waiters: self.clone(), label, changes: list.changes.subscribe() }
    }

    pub(super) fn wake(&self, labels: impl Iterator<Item = Label>) {
        if !self.any.load(Ordering::SeqCst) {
            return;
        }
        let lists = self.lists.lock();
        for list in labels.filter_map(|label| lists.get(&label)) {
            list.changes.send_replace(());
        }
    }
}

/// Reports when a conversation is added to one list, is changed in it, or is removed from it.
pub(crate) struct ListSubscription {
    waiters: Arc<Waiters>,
    label: Label,
    changes: watch::Receiver<()>,
}

impl ListSubscription {
    /// Waits for a change that has not been seen yet.
    pub(crate) async fn changed(&mut self) {
        // This cannot fail, since the sender stays as long as it has a reader.
        let _ = self.changes.changed().await;
    }

    /// Counts all changes so far as seen. Call it before reading the list.
    pub(crate) fn mark_seen(&mut self) {
        self.changes.mark_unchanged();
    }
}

impl Drop for ListSubscription {
    fn drop(&mut self) {
        let mut lists = self.waiters.lists.lock();
        let Some(list) = lists.get_mut(&self.label) else { return };
        list.readers -= 1;
        if list.readers == 0 {
            lists.remove(&self.label);
            self.waiters.any.store(!lists.is_empty(), Ordering::SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_list_wakes_its_own_readers_and_leaves_with_the_last_one() {
        let waiters = Arc::<Waiters>::default();
        let [ours, theirs] = ["1", "2"].map(|user| Label::of_value("user", user));
        let [first, mut second, mut other] = [ours, ours, theirs].map(|label| waiters.subscribe(label));
        drop(first);
        waiters.wake([ours].into_iter());
        assert!(second.changed().now_or_never().is_some());
        assert!(second.changed().now_or_never().is_none());
        assert!(other.changed().now_or_never().is_none());
        drop((second, other));
        assert!(waiters.lists.lock().is_empty() && !waiters.any.load(Ordering::SeqCst));
    }
}
