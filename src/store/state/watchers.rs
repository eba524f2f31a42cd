//! Who waits for changes of a group's conversations.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::conversation::ConversationId;

/// A long-polling client returns within this time. Until then it counts as following.
const BETWEEN_POLLS_MAX: Duration = Duration::from_secs(1);

/// What a watcher gets in place of a version once the conversation is erased.
pub(crate) const ERASED: u64 = u64::MAX;

/// What a watcher follows of a conversation. Each topic is a rising number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topic {
    Version,
    /// The log index of the last change. Unlike the version, it also rises with replies and their chunks.
    Replies,
}

#[derive(Default)]
pub(in crate::store) struct Watchers {
    /// For each topic. Each sender holds the newest number.
    senders: [HashMap<ConversationId, watch::Sender<u64>>; 2],
    /// How many watchers were added since the senders without receivers were last removed.
    added: usize,
    /// When a conversation was last found followed.
    followed: Option<Instant>,
}

impl Watchers {
    /// Adds a watcher of a conversation, which is at `version` now.
    pub(in crate::store) fn add(
        &mut self,
        topic: Topic,
        id: &ConversationId,
        version: u64,
    ) -> watch::Receiver<u64> {
        self.added += 1;
        // Removing unused senders visits all senders, so wait until half as many watchers have been added.
        if self.added * 2 > self.senders.iter().map(HashMap::len).sum() {
            self.senders
                .iter_mut()
                .for_each(|of_topic| of_topic.retain(|_, sender| sender.receiver_count() > 0));
            self.added = 0;
        }
        let sender =
            self.senders[topic as usize].entry(id.clone()).or_insert_with(|| watch::Sender::new(version));
        sender.send_if_modified(|seen| {
            let newer = version > *seen;
            *seen = version.max(*seen);
            newer
        });
        self.followed = Some(Instant::now());
        sender.subscribe()
    }

    pub(in crate::store) fn tell(&self, topic: Topic, id: &ConversationId, version: u64) {
        if let Some(sender) = self.senders[topic as usize].get(id) {
            sender.send_replace(version);
        }
    }

    /// Ends the channels of a conversation that was erased. Its watchers get [`ERASED`] first.
    pub(in crate::store) fn erase(&mut self, id: &ConversationId) {
        for sender in self.senders.iter_mut().filter_map(|of_topic| of_topic.remove(id)) {
            sender.send_replace(ERASED);
        }
    }

    /// Whether a client follows a conversation, or did within [`BETWEEN_POLLS_MAX`].
    pub(in crate::store) fn any_lately(&mut self) -> bool {
        let now = Instant::now();
        if self.senders.iter().flat_map(HashMap::values).any(|sender| sender.receiver_count() > 0) {
            self.followed = Some(now);
        }
        self.followed.is_some_and(|at| now < at + BETWEEN_POLLS_MAX)
    }

    /// Closes all channels.
    pub(in crate::store) fn close(&mut self) {
        self.senders = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::testing::id;

    #[test]
    fn senders_without_a_watcher_are_removed_now_and_then() {
        let mut watchers = Watchers::default();
        let mut follow = |n: usize| {
            let follower = watchers.add(Topic::Version, &id(&format!("c{n}")), 0);
            (follower, watchers.senders[0].len())
        };
        let mut followers: Vec<_> = (0..100).map(|n| follow(n).0).collect();
        followers.pop();
        let (newest, senders) = follow(100);
        followers.push(newest);
        assert_eq!(senders, 101, "a new follower does not visit all others");
        for n in 101..10_000 {
            let (_, senders) = follow(n);
            assert!(senders <= 2 * followers.len() + 1, "{senders}");
        }
    }
}
