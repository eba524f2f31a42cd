//! A copy is the same message, wherever a write or a switch puts it.

use bytes::Bytes;

use super::super::*;
use super::{Harness, append, edit_of, put};

/// `q…` is a user's message, `c…` a call and `r…` its result. Any other is a reply. The rest of a name is the
/// ID of its call, and the name without dots that of the message.
fn message(name: &str) -> NewMessage {
    let call = Some(EventId::digest(name[1..].trim_end_matches('.')));
    let (role, kind, tool) = match &name[..1] {
        "q" => (RoleKind::User, "text", ToolRef::None),
        "c" => (RoleKind::Other, "tool_call", ToolRef::Call(call)),
        "r" => (RoleKind::Other, "tool_result", ToolRef::Result(call)),
        _ => (RoleKind::Other, "text", ToolRef::None),
    };
    let parts = vec![PartMeta { kind: PartKind::new(kind).unwrap(), tokens: 1, marker_tokens: 1, tool }];
    NewMessage { body: Bytes::from(name.to_owned()), token_count: 1, role, parts, hints: Hints::default() }
}

struct Chat {
    real: Harness,
    /// The name of each original, by the checksum of its body.
    names: Vec<(u32, String)>,
}

impl Chat {
    fn new(names: &str) -> Chat {
        let mut chat = Chat { real: Harness::new(), names: Vec::new() };
        chat.real.apply(put());
        chat.write(0, names);
        chat
    }

    /// Rewinds and appends. A number stands for a copy of that event.
    fn write(&mut self, rewind_to: i64, names: &str) -> Outcome {
        let mut write = Write { rewind_to: Some(rewind_to), keep_ids: true, ..Write::default() };
        for name in names.split_whitespace() {
            if let Ok(seq) = name.parse() {
                write.copies.push(write.messages.len(), seq);
                let tools = message(self.name(seq)).parts.into_iter().map(|part| part.tool);
                write.copies.from_bodies.add_calls(self.relations().original(seq), tools);
            } else {
                self.names.push((crc32c::crc32c(name.as_bytes()), name.to_owned()));
                write.messages.push(message(name));
                write.event_ids.push(Some(EventId::new(name.trim_end_matches('.'), name.len() as u64)));
            }
        }
        self.real.now_ms += 1;
        self.real.apply(Action::Write(Box::new(write)))
    }

    fn edit(&mut self, seq: u64, name: &str) -> Outcome {
        self.edit_to(seq, name, message(name))
    }

    fn edit_to(&mut self, seq: u64, name: &str, message: NewMessage) -> Outcome {
        self.names.push((crc32c::crc32c(&message.body), name.to_owned()));
        self.real.apply(Action::Edit(Box::new(edit_of(seq, message))))
    }

    fn switch(&mut self, to_seq: u64) -> Outcome {
        self.real.apply(Action::Switch(Switch { to_seq, knows_revisions: true, ..Switch::default() }))
    }

    fn remove(&mut self, from_seq: u64, to_seq: u64) {
        let range = CompactRange { from: Some(from_seq), to: Some(to_seq) };
        self.real.apply(Action::summarise(range, Vec::new(), None, None));
    }

    fn meta(&self, seq: u64) -> MessageMeta {
        self.real.log().events().get(seq).unwrap().clone()
    }

    fn name(&self, seq: u64) -> &str {
        let crc = self.meta(seq).location.crc;
        self.names.iter().find(|(of, _)| *of == crc).map_or("?", |(_, name)| name)
    }

    fn relations(&self) -> &Relations {
        self.real.current().relations(&self.real.id, &self.real.store).unwrap()
    }

    /// The transcript. A message with versions is followed by all of them.
    fn page(&self) -> String {
        let tree = self.real.current().tree(&self.real.id, &self.real.store).unwrap();
        let seqs = self.real.transcript_seqs();
        let shown = |(seq, versions): (&u64, Vec<u64>)| match versions
            .iter()
            .map(|seq| self.name(*seq))
            .collect::<Vec<_>>()
        {
            names if names.is_empty() => self.name(*seq).to_owned(),
            names => format!("{}({})", self.name(*seq), names.join(",")),
        };
        seqs.iter().zip(tree.versions(seqs.iter().copied()).unwrap()).map(shown).collect::<Vec<_>>().join(" ")
    }

    /// The seq of the call of a result.
    fn call_of(&self, seq: u64) -> Option<u64> {
        let ToolLink::Result(call) = self.meta(seq).parts.listed()?[0].tool else { return None };
        Some(seq - u64::from(call?.back))
    }
}

fn is_rejected(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Rejected(Rejection::InvalidRange { .. }))
}

#[test]
fn an_edit_keeps_the_messages_after_it() {
    let mut chat = Chat::new("q1 a1 q2");
    let patch = Bytes::from_static(br#"{"rating":5}"#);
    chat.real.apply(Action::PatchEvent(PatchEvent { seq: 2, at_version: 0, patch, keeps_nulls: false }));
    let Outcome::Written(written) = chat.write(0, "q9 2 3 a2") else { panic!("it is rejected") };
    assert_eq!((written.seqs, written.version), (vec![4, 5, 6, 7], chat.real.current().version()));
    assert_eq!(chat.page(), "q9(q1,q9) a1 q2 a2");
    assert_eq!(chat.meta(5), chat.meta(2));
    assert!(chat.real.current().patches().get(chat.relations().original(5)).is_some());

    // The copy is a version where it is now, and stepping through these does not undo the edit.
    chat.write(4, "a9");
    assert_eq!(chat.page(), "q9(q1,q9) a9(a1,a9)");
    chat.switch(5);
    assert_eq!(chat.page(), "q9(q1,q9) a1(a1,a9) q2 a2");
    chat.switch(1);
    assert_eq!(chat.page(), "q1(q1,q9) a1 q2");

    chat.real.apply(Action::Redact {
        seq: 9,
        placeholder: message("a"),
        at_version: None,
        ends_summaries: false,
    });
    assert!((1..=14).all(|seq| chat.name(seq) != "a1"));
}

#[test]
fn a_rewind_to_the_seq_before_an_edited_message_is_rejected_in_older_logs() {
    let mut chat = Chat::new("q1 a1");
    chat.edit(1, "q1.");
    chat.real.rules = Rules::Protocol15;
    assert!(is_rejected(&chat.write(2, "q2")));
    chat.real.rules = Rules::Protocol16;
    chat.write(2, "q2");
    assert_eq!(chat.page(), "q2(q1,q1.,q2)");
}

#[test]
fn a_fork_inherits_any_number_of_copied_runs() {
    let mut chat = Chat::new("q1 a1");
    chat.edit(1, "q1.");
    let plan = chat.real.current().plan_fork(&chat.real.id, &chat.real.store, 4).unwrap();
    let mut fork = plan.finish(Vec::new(), &[]);
    let moved = fork.lineage.last().unwrap().clone();
    fork.lineage.extend(vec![moved; MAX_RANGES]);
    assert!(!fork.has_too_many_rewinds());
}

#[test]
fn an_edit_in_place_is_applied_once_and_both_texts_are_versions() {
    let mut chat = Chat::new("q1 a1 q2 a2");
    let seq_of = |outcome| match outcome {
        Outcome::Written(Written { seqs, deduped, .. }) => (seqs[0], deduped),
        other => panic!("{other:?}"),
    };
    assert_eq!([(); 2].map(|()| seq_of(chat.edit(2, "a1."))), [(5, false), (5, true)]);
    assert_eq!(seq_of(chat.edit(5, "a1.")), (5, true));
    assert!(is_rejected(&chat.edit(2, "a1..")), "another edit came first");
    assert_eq!(seq_of(chat.edit(3, "q2.")), (8, false), "a page may still have the old seq of a copy");
    assert_eq!(chat.page(), "q1 a1.(a1,a1.) q2.(q2,q2.) a2");
    chat.switch(2);
    assert_eq!(seq_of(chat.edit(2, "a1.")), (5, true), "a late retry");
    assert_eq!(chat.page(), "q1 a1(a1,a1.) q2 a2");

    chat.real.apply(Action::Redact {
        seq: 5,
        placeholder: message("a"),
        at_version: None,
        ends_summaries: false,
    });
    assert!(is_rejected(&chat.edit(2, "a1.")), "redacted text never returns");
}

#[test]
fn an_edit_keeps_every_result_with_its_call_at_any_distance() {
    let mut chat = Chat::new("q1 c0 c1 r0 r1");
    chat.real.apply(append(vec![message("a"); PAIR_REACH as usize]));
    chat.write(chat.real.current().last_seq() as i64, "c7 c8");
    let end = chat.real.current().last_seq();
    chat.edit(5, "r1.");
    assert_eq!([end + 3, end + 4].map(|seq| chat.call_of(seq)), [Some(end + 1), Some(end + 2)]);

    let mut longer = message("c0.");
    let end = chat.real.current().last_seq();
    longer.parts.insert(0, message("a").parts.remove(0));
    chat.edit_to(2, "c0.", longer);
    let link = chat.meta(end + 3).parts.listed().unwrap()[0].tool;
    assert_eq!(link, ToolLink::Result(Some(CallRef { back: 2, part: 1 })));

    let end = chat.real.current().last_seq();
    chat.write(end as i64, "r8");
    assert_eq!(chat.call_of(end + 1), Some(end), "an open call keeps its ID");
    for (seq, name) in [(3, "a9"), (4, "a9"), (1, "c9"), (3, "r1")] {
        assert!(is_rejected(&chat.edit(seq, name)), "{name} instead of {seq}");
    }
}

#[test]
fn a_removal_takes_whole_rounds_but_no_words_of_the_user() {
    for (names, seq, left) in [
        ("q1 c0 r0 c1 r1 a1", 2, "q1 c1 r1 a1"),
        ("q1 c0 r0 c1 r1 a1", 5, "q1 c0 r0 a1"),
        ("q1 c0 c1 r0 r1 a1", 3, "q1 a1"),
        ("q1 c0 q2 r0", 3, "q1 c0 r0"),
        ("q1 c0 q2 r0", 2, "q1 c0 q2 r0"),
    ] {
        let mut chat = Chat::new(names);
        let outcome = chat.real.apply(Action::RemoveRounds { from_seq: seq, to_seq: seq });
        assert_eq!((&*chat.page(), is_rejected(&outcome)), (left, left == names), "{seq} of {names}");
    }
}

#[test]
fn copies_along_a_branch_make_no_versions() {
    let mut chat = Chat::new("q1 a1 q2");
    chat.write(1, "a9");
    chat.write(1, "2 3 a2");
    assert_eq!(chat.page(), "q1 a1(a1,a9) q2 a2");
    assert!(is_rejected(&chat.write(1, "2 5")), "no message is in a transcript twice");
}

#[test]
fn declared_copies_have_the_relation_that_they_declare() {
    for (kind, page) in [(RelationKind::Copy, "q1 a2"), (RelationKind::Moved, "q1 a2(a1,a2)")] {
        let mut chat = Chat::new("q1 a1 a2");
        let mut copies = Copies { declared: Some(kind), ..Copies::default() };
        copies.push(0, 3);
        chat.real.apply(Action::Write(Box::new(Write { rewind_to: Some(1), copies, ..Write::default() })));
        assert_eq!(chat.relations().at(4), Some(&Relation { kind, from_seq: 4, to_seq: 4, of_seq: 3 }));
        assert_eq!((chat.page().as_str(), chat.meta(4)), (page, chat.meta(3)));
    }
}

#[test]
fn a_result_keeps_its_call_or_finds_the_one_that_replaces_it() {
    let mut chat = Chat::new("q1 c0 r0 c0. r0.");
    chat.write(2, "q2 3 4 a1 5");
    assert_eq!([7, 10].map(|seq| chat.call_of(seq)), [Some(2), Some(8)]);
    chat.write(1, "c0.. 3");
    assert_eq!(chat.call_of(12), Some(11));
}

#[test]
fn a_switch_brings_back_no_revision_whose_calls_have_gone_further() {
    let mut chat = Chat::new("q1 c0");
    chat.write(1, "c0. q2");
    chat.write(1, "a1");
    chat.switch(2);
    assert_eq!(chat.page(), "q1 c0.(c0.,a1) q2");

    let mut chat = Chat::new("q1 c0");
    chat.write(0, "q9 2");
    chat.write(3, "c0.");
    assert!(is_rejected(&chat.switch(1)));
}

#[test]
fn a_removed_message_is_on_no_branch() {
    let mut chat = Chat::new("q1 a1 q2 a2");
    chat.write(0, "q9 2 3 4");
    chat.remove(7, 7);
    chat.switch(1);
    assert_eq!(chat.page(), "q1(q1,q9) a1 a2");

    let mut chat = Chat::new("q1 a1 q2 a2");
    chat.write(3, "a9 q3");
    chat.remove(3, 5);
    assert_eq!(chat.page(), "q1 a1 q3");

    let mut chat = Chat::new("q1 a1");
    chat.write(1, "a2");
    chat.write(1, "a3");
    let removal = |seq| {
        Action::Relate(Relation { kind: RelationKind::Removed, from_seq: seq, to_seq: seq, of_seq: seq })
    };
    chat.real.apply(removal(3));
    assert_eq!(chat.page(), "q1 a3(a1,a3)");
    assert!(is_rejected(&chat.switch(3)));
    chat.switch(2);
    assert!(is_rejected(&chat.real.apply(removal(2))), "its copy is in the transcript");
}

#[test]
fn a_trimmed_body_that_was_redacted_since_it_was_read_is_wiped_again() {
    let mut chat = Chat::new("q1 a1");
    chat.write(1, "a9");
    let mut from_bodies = FromBodies::default();
    from_bodies.add_trimmed(2, Bytes::from_static(b"a1"), chat.real.current().version());
    chat.real.apply(Action::Redact {
        seq: 2,
        placeholder: message("a"),
        at_version: None,
        ends_summaries: false,
    });
    let command = chat
        .real
        .command(Guard::default(), Action::Switch(Switch { to_seq: 2, from_bodies, knows_revisions: true }));
    let (command, locations) =
        Command::decode(command.encode(), FrameLocation { segment: 9, offset: 9 }).unwrap();
    let effects = apply(chat.real.conversation.as_mut(), 99, &command, &locations, &chat.real.store).unwrap();
    assert!(effects.redacted_event.is_some());
    assert_eq!(chat.page(), "q1 ?(?,a9)");
}

#[test]
fn a_fork_gets_each_body_once() {
    let mut source = Chat::new("q1 a1");
    source.write(0, "q9 2");
    (0..200).for_each(|step| drop(source.switch(1 + step % 2 * 2)));
    let conversation = source.real.current();
    let id = &source.real.id;
    let store = &source.real.store;
    let at_seq = conversation.last_seq();
    let begun = conversation.plan_fork(id, store, at_seq).unwrap().finish(Vec::new(), &[]);
    let mut fork = Chat { real: Harness::new(), names: source.names.clone() };
    fork.real.apply(Action::Fork(Box::new(begun.clone())));

    let events = Vec::from_iter((1..=at_seq).map(|seq| source.meta(seq).event(seq)));
    let shared = conversation.with_newer_copy(id, store, &events, at_seq).unwrap();
    let body =
        |seq| if shared.contains(&seq) { Bytes::new() } else { Bytes::from(source.name(seq).to_owned()) };
    for seqs in [300..=at_seq, 1..=299] {
        let part = FillPart::Bodies { first_seq: *seqs.start(), bodies: seqs.map(body).collect() };
        fork.real.apply(Action::Fill(Fill { source: begun.source.clone(), part }));
    }
    let mut positions: Vec<_> =
        (1..=at_seq).map(|seq| fork.meta(seq).location).map(|at| (at.segment, at.offset)).collect();
    positions.sort_unstable();
    positions.dedup();
    assert!(positions.len() == 3 && !positions.contains(&(0, 0)), "{positions:?}");
    assert_eq!(fork.page(), source.page());
}

/// The cost is in the events, not in events times edits: that would take minutes.
#[test]
fn a_fork_of_a_much_edited_chat_is_planned_at_once() {
    let mut source = Chat::new("q0");
    let mut seq = 1;
    for turn in 1..=200 {
        let last_seq = source.real.current().last_seq();
        source.edit(seq, &format!("q0{}", ".".repeat(turn)));
        seq = last_seq + 1;
        source.write(source.real.current().last_seq().cast_signed(), &format!("a{turn}"));
    }
    let Harness { id, store, .. } = &source.real;
    let conversation = source.real.current();
    let at_seq = conversation.last_seq();
    conversation.plan_fork(id, store, at_seq).unwrap();
    let events = Vec::from_iter((1..=at_seq).map(|seq| source.meta(seq).event(seq)));
    let shared =
        events.chunks(1_000).map(|batch| conversation.with_newer_copy(id, store, batch, at_seq).unwrap());
    assert_eq!(shared.map(|seqs| seqs.len()).sum::<usize>(), events.len() - 401);
}
