//! An operator's retention period: a sliding expiry for a conversation that has none of its own.
//!
//! It differs from an application's expiry in four ways, so that a mistake destroys as little as possible:
//! - A conversation does not expire within the grace, however long ago its last change was.
//! - It ends when the metadata by which the operator has selected the conversation changes, as when a user
//!   pins a chat. The operator's next run decides again.
//! - Setting it makes no version and keeps `updated_at`, so lists keep their order.
//! - It stays in this cluster's record. Forks, exports, backups and the archive omit it, so that a copy is
//!   never overdue when it is made. The operator's next run gives the copy a new grace.

use super::apply::{ChangeTo, Effects};
use crate::codec::{CodecError, Reader, Writer};
use crate::record::times::{Expiry, RetentionKeys};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RetentionPeriod {
    /// The conversation expires this long after its last write.
    pub after_ms: u64,
    /// The conversation does not expire until at least this long after the command.
    pub grace_ms: u64,
    pub keys: RetentionKeys,
}

impl ChangeTo<'_> {
    /// Sets or cancels the retention period. A conversation that has this period already keeps its date, and
    /// only gains the keys. Changes nothing if the conversation has an expiry of its own. Deleted
    /// conversations accept a period too, since they still have their messages.
    pub(super) fn retain(&mut self, period: Option<&RetentionPeriod>) -> Effects {
        let current = &mut *self.conversation;
        if current.expiry().is_some() {
            return self.settled(false, Vec::new());
        }
        let mut keys = period.map(|it| it.keys.clone());
        if current.expires_after_ms() == period.map(|it| it.after_ms) {
            keys = keys.zip(current.generation.retention.as_ref()).map(|(new, old)| new.with(old));
            if keys == current.generation.retention {
                return self.settled(false, Vec::new());
            }
        } else {
            let now_ms = self.entry.command.expiry_base_ms(self.at_ms);
            // A graph's checkpoints leave `updated_at` alone, so the time of their last write is unknown.
            let written_ms = if current.checkpoints.is_some() { now_ms } else { current.updated_at_ms };
            current.generation.expiry = period.map(|&RetentionPeriod { after_ms, grace_ms, .. }| Expiry {
                due_ms: written_ms.saturating_add(after_ms).max(now_ms.saturating_add(grace_ms)),
                after_ms: Some(after_ms),
            });
        }
        current.generation.retention = keys;
        current.changed_index = self.entry.index;
        self.settled(true, Vec::new())
    }
}

impl RetentionPeriod {
    /// Writes the keys only if there are any. The command's tag says whether they follow.
    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.varint(self.after_ms);
        out.varint(self.grace_ms);
        if !self.keys.is_empty() {
            self.keys.write_to(out);
        }
    }

    pub(crate) fn read_from(input: &mut Reader, has_keys: bool) -> Result<RetentionPeriod, CodecError> {
        Ok(RetentionPeriod {
            after_ms: input.varint()?,
            grace_ms: input.varint()?,
            keys: if has_keys { RetentionKeys::read_from(input)? } else { RetentionKeys::default() },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Harness, append, put, text};
    use crate::{Action, CheckpointEntry, NewExpiry, Put, WriteCheckpoints};

    fn retain(after_ms: u64) -> Action {
        retain_by(after_ms, &[])
    }

    fn retain_by(after_ms: u64, keys: &[&str]) -> Action {
        let keys = RetentionKeys::new(keys.iter().map(|key| key.to_string()).collect()).unwrap();
        Action::Retain(Some(RetentionPeriod { after_ms, grace_ms: 7, keys }))
    }

    fn own(expiry: NewExpiry) -> Action {
        Action::Put(Put { expiry: Some(expiry), ..Put::default() })
    }

    /// A conversation that was last changed this long ago, and the current time.
    fn idle_for(idle_ms: u64) -> (Harness, u64) {
        let mut real = Harness::new();
        real.apply(put());
        real.now_ms += idle_ms;
        let now_ms = real.now_ms;
        (real, now_ms)
    }

    #[test]
    fn the_period_counts_from_the_last_change_but_never_ends_within_the_grace() {
        for (idle_ms, left_ms) in [(0, 90), (50, 40), (85, 7), (1_000, 7)] {
            let (mut real, now_ms) = idle_for(idle_ms);
            let before = real.current().clone();
            real.apply(retain(90));
            assert_eq!(real.current().due_ms(), Some(now_ms + left_ms));
            assert_eq!(real.current().describe(), before.describe());
            assert_eq!(real.current().expiry(), None, "copies must not inherit it");

            real.now_ms += 3;
            real.apply(retain(90));
            assert_eq!(real.current().due_ms(), Some(now_ms + left_ms), "the grace does not start again");
            real.apply(append(vec![text(1)]));
            assert_eq!(real.current().due_ms(), Some(now_ms + 93));
            real.apply(Action::Retain(None));
            assert_eq!(real.current().due_ms(), None);
        }
    }

    #[test]
    fn a_conversation_with_checkpoints_counts_from_now_and_each_checkpoint_renews_it() {
        let checkpoint = |key| {
            let add = vec![CheckpointEntry { key, is_lazy: false, copy_of: None, data: "step".into() }];
            WriteCheckpoints { add, ..WriteCheckpoints::default() }
        };
        let (mut real, now_ms) = idle_for(1_000);
        real.apply(Action::WriteCheckpoints(Box::new(checkpoint(1))));
        real.apply(retain(90));
        assert_eq!(real.current().due_ms(), Some(now_ms + 90));
        real.now_ms += 10;
        let cursor = real.current().checkpoint_cursor();
        real.apply(Action::WriteCheckpoints(Box::new(WriteCheckpoints { cursor, ..checkpoint(2) })));
        assert_eq!(real.current().due_ms(), Some(now_ms + 100));
    }

    #[test]
    fn an_expiry_of_the_application_replaces_the_period_and_stays() {
        let (mut real, now_ms) = idle_for(0);
        real.apply(retain(90));
        let retained = real.current().clone();
        real.apply(own(NewExpiry::Never));
        assert_eq!(*real.current(), retained, "the application cancels only its own expiry");

        // The same times as the period's, so only their owner changes.
        real.apply(own(NewExpiry::After { after_ms: 90 }));
        for action in [retain(5), Action::Retain(None)] {
            real.apply(action);
            assert_eq!(real.current().expiry(), Some(Expiry { due_ms: now_ms + 90, after_ms: Some(90) }));
        }
    }

    #[test]
    fn a_changed_value_of_one_of_its_keys_cancels_the_period() {
        let changes: [fn(&'static str) -> Action; 4] = [
            |json| Action::Put(Put { metadata: Some(json.into()), ..Put::default() }),
            |json| Action::PatchMetadata { patch: json.into() },
            |json| Action::PatchUntouched { patch: json.into() },
            |json| {
                Action::Write(Box::new(crate::Write { metadata: Some(json.into()), ..Default::default() }))
            },
        ];
        for change in changes {
            for (json, cancels) in [
                (r#"{"plan": "free", "title": "Rome"}"#, false),
                (r#"{"plan": "pro"}"#, true),
                (r#"{"plan": null}"#, true),
                (r#"{"plan": "free", "pinned": true}"#, true),
            ] {
                let (mut real, _) = idle_for(0);
                real.apply(change(r#"{"plan": "free"}"#));
                real.apply(retain_by(90, &["plan", "pinned"]));
                real.apply(change(json));
                assert_eq!(real.current().due_ms().is_none(), cancels, "{:?}", change(json));
                assert_eq!(real.current().expiry(), None, "it must not become the application's");
            }
        }
    }

    #[test]
    fn further_keys_keep_the_date_and_another_period_replaces_them() {
        let (mut real, now_ms) = idle_for(1_000);
        real.apply(retain(90));
        real.now_ms += 3;
        for keys in [&["plan"][..], &["pinned"], &[]] {
            real.apply(retain_by(90, keys));
        }
        let retention = real.current().retention().unwrap();
        assert_eq!((retention.due_ms, retention.keys), (now_ms + 7, vec!["pinned".into(), "plan".into()]));
        real.apply(retain_by(30, &["team"]));
        assert_eq!(real.current().retention().unwrap().keys, ["team"]);
    }

    #[test]
    fn a_deleted_conversation_expires_too() {
        let (mut real, now_ms) = idle_for(0);
        real.apply(Action::Tombstone);
        real.apply(retain(90));
        assert_eq!(real.current().due_ms(), Some(now_ms + 90));
    }
}
