//! Truncated, damaged and random bytes are decoded or rejected.

use super::*;

#[test]
fn truncated_encodings_are_rejected() {
    let real = rich();
    let of_generation = [in_a_later_generation(), with_pins()].map(|conversation| conversation.encode());
    for encoded in [real.current().encode(), trimmed().current().encode()].into_iter().chain(of_generation) {
        for len in 0..encoded.len() {
            assert!(Conversation::decode(encoded.slice(..len)).is_err(), "{len}");
        }
    }
    for (_, command) in all_commands() {
        let encoded = command.encode();
        for len in 0..encoded.len() {
            assert!(Command::decode(encoded.slice(..len), FrameLocation::default()).is_err(), "{len}");
        }
    }
}

/// A store that returns runs decoded from hostile bytes.
struct Hostile {
    events: Option<Arc<EventRun>>,
    changes: Option<Arc<ChangeRun>>,
}

impl History for Hostile {
    fn event_run(&self, id: &ConversationId, first_seq: u64) -> Result<Arc<EventRun>, HistoryError> {
        self.events.clone().ok_or(HistoryError::Missing { what: "event run", key: first_seq, id: id.clone() })
    }

    fn change_run(&self, id: &ConversationId, number: u64) -> Result<Arc<ChangeRun>, HistoryError> {
        self.changes.clone().ok_or(HistoryError::Missing { what: "change run", key: number, id: id.clone() })
    }
}

/// Decodes any bytes and uses the result. It only has to avoid panics.
fn survive(bytes: &Bytes) {
    let _ = GroupCommand::decode(bytes.clone(), FrameLocation::default());
    let _ = IdempotencyRecord::decode(bytes.clone());
    let events = EventRun::decode(bytes.clone()).ok().map(Arc::new);
    let changes = ChangeRun::decode(bytes.clone()).ok().map(Arc::new);
    let Ok(conversation) = Conversation::decode(bytes.clone()) else { return };
    let history = Hostile { events, changes };
    for at_version in [None, Some(0), Some(conversation.version() / 2)] {
        let query = WindowQuery { at_version, explain: true, ..WindowQuery::default() };
        let _ = plan_window(&conversation, &id(), &history, &query, u64::MAX);
    }
    let _ = changes_after(&conversation, &id(), &history, 0, 500, u64::MAX);
    let _ = (conversation.describe(), conversation.heap_bytes(), conversation.encode());
    for changes in [None, Some(conversation.changes_so_far())] {
        let trim = Trim { id: id(), upto_seq: u64::MAX, changes, system_seq: None };
        let _ = conversation.clone().trim(1, &history, 0, &trim);
    }
    let mut changed = conversation;
    for (_, command) in all_commands() {
        let locations = vec![Location::default(); bodies_of(&command).len()];
        let _ = apply(Some(&mut changed), 1, &command, &locations, &MemoryStore::default());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn any_bytes_are_decoded_or_rejected(mut bytes in vec(any::<u8>(), 0..300), versioned: bool) {
        if let Some(first) = bytes.first_mut() && versioned {
            *first = [1, 2, 3, 4, 5, 0x81, 0x82, 0x84, 0x85, 0x86][usize::from(*first) % 10];
        }
        survive(&Bytes::from(bytes));
    }

    /// The estimated size of changes decides when a run is full, so the estimate must be close.
    #[test]
    fn the_size_of_a_change_is_estimated_closely(replacement in vec(message(), 0..20)) {
        let mut real = Harness::new();
        real.apply(put());
        real.apply(append(vec![text(1)]));
        real.apply(Action::summarise(CompactRange::default(), replacement, None, None));
        let summary = real.current().summaries()[0].clone();
        let plain = summary.replacement.iter().map(|meta| meta.with_parts(Parts::TEXT));
        let plain = Summary { replacement: plain.collect(), ..summary.clone() };
        let messages = plain.replacement.len();
        let change = |summary| Change { version: 2, kind: ChangeKind::Compaction(summary) };
        let [listed, plain] = [summary, plain].map(change);
        let said = [&listed, &plain].map(Change::encoded_len);
        let taken = [listed, plain].map(|change| ChangeRun::new(0, 0, vec![change]).encode().len());
        prop_assert_eq!(said[0] - said[1], taken[0] - taken[1]);
        prop_assert!(said[1].abs_diff(taken[1]) <= 16 + 14 * messages, "{said:?} {taken:?}");
    }
}

#[test]
fn damaged_records_are_decoded_or_rejected() {
    let [plain, later, pinning] =
        [rich().current(), &in_a_later_generation(), &with_pins()].map(Conversation::encode);
    // What belongs to one generation is near the beginning. The rest is the same in all.
    for (encoded, upto) in [(&plain, plain.len()), (&later, 300), (&pinning, 300)] {
        for position in 0..upto {
            for damage in [0x01, 0x80, 0xff] {
                let mut damaged = encoded.to_vec();
                damaged[position] ^= damage;
                survive(&Bytes::from(damaged));
            }
        }
    }
}

/// No memory must be reserved for a count that the input cannot hold.
#[test]
fn counts_beyond_the_input_are_rejected() {
    let mut run = vec![1, 1];
    run.extend([0xff; 9]);
    run.push(1);
    assert_eq!(EventRun::decode(run.into()), Err(CodecError::Truncated));
}
