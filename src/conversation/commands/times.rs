//! Applies and encodes the [times](crate::record::times) of a `Put`.

use super::apply::{ChangeTo, Effects};
use super::command::Put;
use crate::codec::{CodecError, Reader, Writer, read_some, write_some};
use crate::record::runs::ChangeKind;
use crate::record::times::NewExpiry;

impl ChangeTo<'_> {
    /// Sets the times of a `Put`. Its settings and metadata are applied already, with the effects `settled`.
    pub(crate) fn set_times(&mut self, put: &Put, settled: Effects) -> Effects {
        let Effects { mut changed, mut full_changes, .. } = settled;
        // If the same command changes settings or metadata, that is the last change.
        let updated_at_ms = if changed { None } else { put.updated_at_ms };
        let written_ms = last_write_ms(updated_at_ms, self.entry.command.expiry_base_ms(self.at_ms));
        if self.conversation.set_expiry(put.expiry, written_ms) && !changed {
            full_changes = self.record(ChangeKind::Metadata);
            // Recording the change has renewed a sliding expiry, so set the requested one again.
            self.conversation.set_expiry(put.expiry, written_ms);
            changed = true;
        }
        if self.conversation.date_back(put.created_at_ms, updated_at_ms) {
            self.conversation.changed_index = self.entry.index;
            changed = true;
        }
        self.settled(changed, full_changes)
    }
}

/// The time from which a sliding expiry counts. An imported conversation has been idle since its last change
/// in the other system, so importing it does not extend its life.
pub(crate) fn last_write_ms(updated_at_ms: Option<u64>, now_ms: u64) -> u64 {
    updated_at_ms.map_or(now_ms, |updated_at_ms| updated_at_ms.min(now_ms))
}

/// Writes the times of a `Put`. Its settings come before them.
pub(crate) fn write_to(put: &Put, out: &mut Writer) {
    write_some(out, &put.created_at_ms, |out, at_ms| out.varint(*at_ms));
    write_some(out, &put.updated_at_ms, |out, at_ms| out.varint(*at_ms));
    write_some(out, &put.expiry, |out, expiry| expiry.write_to(out));
}

/// Reads a `Put` with its times.
pub(crate) fn read_from(input: &mut Reader) -> Result<Put, CodecError> {
    let settings = Put::read_settings_from(input)?;
    Ok(Put {
        created_at_ms: read_some(input, Reader::varint)?,
        updated_at_ms: read_some(input, Reader::varint)?,
        expiry: read_some(input, NewExpiry::read_from)?,
        ..settings
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FIRST_VERSIONS, Harness, append, text};
    use crate::{Action, CompactRange, Outcome, Rejection};

    fn dated(created_at_ms: u64, updated_at_ms: u64) -> Put {
        Put { created_at_ms: Some(created_at_ms), updated_at_ms: Some(updated_at_ms), ..Put::default() }
    }

    /// Applies a `Put`. Returns the version after it, and when the conversation was created and changed.
    fn settled(real: &mut Harness, put: Put) -> (u64, u64, u64) {
        let outcome = real.apply(Action::Put(put));
        let Outcome::Settled { description, .. } = outcome else { panic!("{outcome:?}") };
        assert_eq!(description, real.current().describe());
        (description.version, description.created_at_ms, description.updated_at_ms)
    }

    #[test]
    fn dates_only_move_back_and_make_no_version() {
        for first_version in FIRST_VERSIONS {
            let mut real = Harness::of_generation(first_version);
            let now = real.now_ms;
            assert_eq!(settled(&mut real, dated(10, 20)), (first_version, 10, 20));
            real.apply(append(vec![text(1)]));
            let version = first_version + 1;
            assert_eq!(settled(&mut real, dated(now + 1, now + 1)), (version, 10, now));
            assert_eq!(settled(&mut real, dated(5, 30)), (version, 5, 30));
            assert_eq!(settled(&mut real, dated(5, 40)), (version, 5, 30));
            assert_eq!(settled(&mut real, dated(5, 1)), (version, 5, 5));
            let changed = Put { token_budget: Some(7), ..dated(4, 30) };
            assert_eq!(settled(&mut real, changed), (version + 1, 4, now));
        }
    }

    #[test]
    fn a_new_conversation_is_not_from_the_future() {
        let mut real = Harness::new();
        let now = real.now_ms;
        assert_eq!(settled(&mut real, dated(now + 1, now + 2)), (0, now, now));
        assert_eq!(real.apply(Action::Tombstone), Outcome::Tombstoned { changed: true });
        assert_eq!(real.apply(Action::Put(dated(1, 2))), Outcome::Rejected(Rejection::Tombstoned));
        assert_eq!(real.current().created_at_ms(), now);
    }

    fn ending(expiry: NewExpiry) -> Put {
        Put { expiry: Some(expiry), ..Put::default() }
    }

    #[test]
    fn only_a_sliding_expiry_moves_with_every_write() {
        for first_version in FIRST_VERSIONS {
            let mut real = Harness::of_generation(first_version);
            let now = real.now_ms;
            assert_eq!(settled(&mut real, ending(NewExpiry::After { after_ms: 100 })).0, first_version);
            assert_eq!(real.current().due_ms(), Some(now + 100));
            let writes = [
                append(vec![text(1)]),
                Action::Put(Put { token_budget: Some(7), ..Put::default() }),
                Action::PatchMetadata { patch: r#"{"a":1}"#.into() },
                Action::summarise(CompactRange::default(), vec![text(1)], None, None),
            ];
            for (write, passed) in writes.into_iter().zip([10, 20, 30, 40]) {
                real.now_ms = now + passed;
                real.apply(write);
                assert_eq!(real.current().due_ms(), Some(now + passed + 100));
            }
            // A node whose clock is behind does not bring the expiry closer.
            real.now_ms = now;
            real.apply(append(vec![text(1)]));
            assert_eq!(real.current().due_ms(), Some(now + 140));

            settled(&mut real, ending(NewExpiry::At { due_ms: 5 }));
            real.now_ms = now + 500;
            real.apply(append(vec![text(1)]));
            assert_eq!(real.current().due_ms(), Some(5));
            settled(&mut real, ending(NewExpiry::Never));
            assert_eq!(real.current().due_ms(), None);
        }
    }

    #[test]
    fn a_sliding_expiry_counts_from_the_last_change_elsewhere() {
        let imported = |at_ms| Put { expiry: Some(NewExpiry::After { after_ms: 100 }), ..dated(10, at_ms) };
        let mut real = Harness::new();
        assert_eq!(settled(&mut real, imported(20)), (0, 10, 20));
        assert_eq!(real.current().due_ms(), Some(120));
        real.apply(append(vec![text(1)]));
        for _ in 0..2 {
            assert_eq!(settled(&mut real, imported(30)), (2, 10, 30));
            assert_eq!(real.current().due_ms(), Some(130));
        }
    }

    #[test]
    fn an_expiry_counts_from_the_latest_clock_but_dates_do_not() {
        let mut real = Harness::new();
        let now = real.now_ms;
        let writes = [
            (Action::Put(ending(NewExpiry::After { after_ms: 100 })), 100),
            (append(vec![text(1)]), 100),
            (Action::PatchMetadata { patch: r#"{"a":1}"#.into() }, 100),
            (Action::Put(ending(NewExpiry::After { after_ms: 7 })), 7),
        ];
        for ((write, after_ms), lead_ms) in writes.into_iter().zip([5_000, 6_000, 7_000, 8_000]) {
            real.latest_clock_ms = Some(now + lead_ms);
            real.apply(write);
            assert_eq!(real.current().due_ms(), Some(now + lead_ms + after_ms));
            assert_eq!(real.current().describe().updated_at_ms, now);
        }
    }

    #[test]
    fn a_new_expiry_is_one_version() {
        let mut real = Harness::new();
        real.apply(Action::Put(Put::default()));
        let created_at = real.now_ms;
        let in_a_while = NewExpiry::After { after_ms: 100 };
        assert_eq!(settled(&mut real, ending(in_a_while)), (1, created_at, created_at));
        assert_eq!(settled(&mut real, ending(in_a_while)).0, 1, "the same at the same time");
        real.now_ms += 7;
        assert_eq!(settled(&mut real, ending(in_a_while)), (2, created_at, real.now_ms));
        let with_more = Put { token_budget: Some(7), ..ending(NewExpiry::At { due_ms: 9 }) };
        assert_eq!(settled(&mut real, with_more).0, 3);
        assert_eq!(real.current().due_ms(), Some(9));
        let imported = Put { updated_at_ms: Some(created_at + 1), ..ending(NewExpiry::Never) };
        assert_eq!(settled(&mut real, imported), (4, created_at, created_at + 1));
        real.now_ms += 7;
        assert_eq!(settled(&mut real, ending(NewExpiry::Never)).0, 4);
        assert_eq!(real.apply(Action::Tombstone), Outcome::Tombstoned { changed: true });
        let rejected = real.apply(Action::Put(ending(NewExpiry::Never)));
        assert_eq!(rejected, Outcome::Rejected(Rejection::Tombstoned));
    }
}
