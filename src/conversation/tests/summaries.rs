//! Random chats whose client follows the plan of summaries, while a second summariser races with it.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::{Just, ProptestConfig, any, prop_oneof, proptest};
use proptest::sample::select;
use proptest::strategy::Strategy;

use super::super::*;
use super::{Harness, MemoryStore, append, text};

const POLICIES: [&str; 5] = [
    r#"{"strategy":"last_n"}"#,
    r#"{"strategy":"last_n","config":{"limit":30}}"#,
    r#"{"strategy":"last_n","config":{"limit":60,"cut_to":0.6}}"#,
    r#"{"strategy":"last_n","config":{"pairing":"off"}}"#,
    r#"{"strategy":"manual"}"#,
];

#[derive(Clone, Debug)]
enum Op {
    /// Tokens of the user's message, of each tool result and of the reply. With `is_followed`, the client
    /// follows the plan before every call of the model.
    Turn { asked: u32, results: Vec<u32>, reply: u32, is_followed: bool },
    /// Rewinds this many turns.
    Rewind(usize),
    /// Redacts this many messages before the end.
    Redact(u64),
    /// The second summariser gets its plan, or sends its summary.
    Race,
}

fn op() -> impl Strategy<Value = Op> {
    let reply = || prop_oneof![3 => 2..60u32, 3 => 60..800u32, 1 => 800..=4_000u32];
    let results = prop_oneof![6 => Just(Vec::new()), 3 => vec(reply(), 1..4), 1 => vec(reply(), 10..60)];
    let turn = (5..300u32, results, reply(), proptest::bool::weighted(0.6));
    prop_oneof![
        10 => turn.prop_map(|(asked, results, reply, is_followed)| Op::Turn { asked, results, reply, is_followed }),
        2 => prop_oneof![4 => 1..3usize, 1 => 3..20usize].prop_map(Op::Rewind),
        1 => (0..30u64).prop_map(Op::Redact),
        3 => Just(Op::Race),
    ]
}

fn said(role: RoleKind, tokens: u32) -> NewMessage {
    NewMessage { role, ..text(tokens) }
}

fn tool(kind: &str, tool: ToolRef, tokens: u32) -> NewMessage {
    let part = PartMeta { kind: PartKind::new(kind).unwrap(), tokens, marker_tokens: 3, tool };
    NewMessage { parts: vec![part], ..text(tokens) }
}

/// A summary as long as the plan allows, with the tokens of its role and delimiters.
fn summary(plan: &CompactionPlan) -> Action {
    Action::summarise(
        CompactRange { from: Some(plan.from_seq), to: Some(plan.to_seq) },
        vec![said(RoleKind::System, plan.max_tokens as u32 + 4)],
        None,
        Some(plan.read_version),
    )
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    System,
    User,
    Assistant,
    Result,
}

struct Chat {
    real: Harness,
    query: CompactionQuery,
    /// What each event is. The first has seq 1.
    kinds: Vec<Kind>,
    rewound: BTreeSet<u64>,
    redacted: BTreeSet<u64>,
    /// The plan of the second summariser, and whether its range has changed since.
    racing: Option<(CompactionPlan, bool)>,
}

impl Chat {
    fn new(budget: u64, policy: &'static str, system: Option<u32>, input_tokens: Option<u64>) -> Chat {
        let mut real = Harness::of_generation(1_000);
        let policy = Some(Policy::parse(policy.into()).unwrap());
        real.apply(Action::Put(Put { token_budget: Some(budget), policy, ..Put::default() }));
        let query = CompactionQuery { input_tokens, ..CompactionQuery::default() };
        let (kinds, rewound, redacted, racing) = Default::default();
        let mut chat = Chat { real, query, kinds, rewound, redacted, racing };
        system.into_iter().for_each(|tokens| chat.say(Kind::System, said(RoleKind::System, tokens)));
        chat
    }

    fn say(&mut self, kind: Kind, message: NewMessage) {
        self.real.apply(append(vec![message]));
        self.kinds.push(kind);
    }

    fn kind(&self, seq: u64) -> Kind {
        self.kinds[seq as usize - 1]
    }

    fn transcript_seqs(&self) -> impl DoubleEndedIterator<Item = u64> {
        (1..=self.kinds.len() as u64).filter(|seq| !self.rewound.contains(seq))
    }

    fn changed(&mut self, from_seq: u64, to_seq: u64) {
        if let Some((plan, is_stale)) = &mut self.racing {
            *is_stale |= from_seq <= plan.to_seq && plan.from_seq <= to_seq;
        }
    }

    fn run(&mut self, op: &Op) {
        match op {
            Op::Turn { asked, results, reply, is_followed } => {
                self.say(Kind::User, said(RoleKind::User, *asked));
                for tokens in results {
                    is_followed.then(|| self.follow());
                    let id = Some(self.kinds.len() as u64);
                    self.say(Kind::Assistant, tool("tool_call", ToolRef::Call(id), 20));
                    self.say(Kind::Result, tool("tool_result", ToolRef::Result(id), *tokens));
                }
                is_followed.then(|| self.follow());
                self.say(Kind::Assistant, text(*reply));
                is_followed.then(|| self.follow());
            }
            Op::Rewind(turns) => {
                let asked =
                    self.transcript_seqs().rev().filter(|seq| self.kind(*seq) == Kind::User).nth(turns - 1);
                let Some(from_seq) = asked else { return };
                let to_seq = self.transcript_seqs().rev().find(|seq| *seq < from_seq).unwrap_or(0);
                let rewound = self.real.apply(Action::rewind(to_seq as i64, None));
                let Outcome::Rewound { from_seq, to_seq, .. } = rewound else { panic!("{rewound:?}") };
                self.rewound.extend(from_seq..=to_seq);
                self.changed(from_seq, to_seq);
            }
            Op::Redact(back) => {
                let seq = (self.kinds.len() as u64).saturating_sub(*back);
                // Without its user message a turn is no longer what the checks expect.
                if seq > 0 && self.kind(seq) == Kind::Result && self.redacted.insert(seq) {
                    let placeholder = tool("tool_result", ToolRef::None, 0);
                    self.real.apply(Action::Redact {
                        seq,
                        placeholder,
                        at_version: None,
                        ends_summaries: false,
                    });
                    self.changed(seq, seq);
                }
            }
            Op::Race => match self.racing.take() {
                None => self.racing = self.plan().map(|plan| (plan, false)),
                Some((plan, is_stale)) => match self.real.apply(summary(&plan)) {
                    Outcome::Compacted { .. } => assert!(!is_stale),
                    rejected => {
                        assert_eq!((rejected, is_stale), (Outcome::Rejected(Rejection::StaleSummary), true))
                    }
                },
            },
        }
    }

    fn window(&self) -> (WindowPlan, SummaryStatus) {
        let query = WindowQuery { explain: true, ..WindowQuery::default() };
        plan_served_window(
            self.real.current(),
            &self.real.id,
            &self.real.store,
            &query,
            u64::MAX,
            ChangedBy::Nothing,
        )
        .unwrap()
    }

    fn is_summarised(&self, seq: u64) -> bool {
        let covers = |summary: &Summary| (summary.from_seq..=summary.to_seq).contains(&seq);
        self.real.current().summaries().iter().any(|summary| covers(summary) && !summary.is_gap())
    }

    /// The next plan. Checks its range and its summary input.
    fn plan(&self) -> Option<CompactionPlan> {
        let plan =
            plan_compaction(self.real.current(), &self.real.id, &self.real.store, &self.query).unwrap();
        if self.query.input_tokens.is_none() {
            assert_eq!(self.window().1.is_due, plan.is_some());
        }
        let plan = plan?;
        let of_kind =
            |kind| plan.sources.iter().filter(move |source| source.kind == kind).map(|source| source.seq);
        let in_range = self.transcript_seqs().filter(|seq| (plan.from_seq..=plan.to_seq).contains(seq));
        let live: Vec<u64> = in_range.filter(|seq| !self.is_summarised(*seq)).collect();
        assert_eq!(of_kind(SourceKind::Message).collect::<Vec<_>>(), live);
        assert!(live.iter().all(|seq| self.kind(*seq) != Kind::System));
        let next = self.transcript_seqs().find(|seq| *seq > plan.to_seq).expect("the newest message stays");
        match of_kind(SourceKind::Task).next() {
            Some(task) => {
                assert_eq!((self.kind(task), task + 1), (Kind::User, plan.from_seq));
                assert_eq!(self.kind(next), Kind::Assistant);
            }
            None => assert_eq!(self.kind(next), Kind::User),
        }
        Some(plan)
    }

    /// Follows the plan to its end. Then nothing in the transcript is lost to the model.
    fn follow(&mut self) {
        let mut steps_left = self.kinds.len();
        while let Some(plan) = self.plan() {
            assert!(matches!(self.real.apply(summary(&plan)), Outcome::Compacted { .. }));
            self.changed(plan.from_seq, plan.to_seq);
            steps_left = steps_left.checked_sub(1).expect("the loop ends");
        }
        let (window, summaries) = self.window();
        assert_eq!(summaries.left_out, []);
        let is_shown =
            |seq| window.messages.iter().any(|message| message.seq == seq && message.to_seq.is_none());
        let lost: Vec<u64> =
            self.transcript_seqs().filter(|seq| !is_shown(*seq) && !self.is_summarised(*seq)).collect();
        assert_eq!(lost, [0; 0], "{:?} {:?}", window.segments, window.left_out);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn following_the_plan_loses_nothing_and_ends(
        budget in select(vec![8_000u64, 20_000, 50_000]),
        policy in select(&POLICIES[..]),
        system in proptest::option::of(10..900u32),
        input_tokens in proptest::option::weighted(0.3, select(vec![500u64, 3_000, 100_000])),
        ops in vec(op(), 1..40),
    ) {
        let mut chat = Chat::new(budget, policy, system, input_tokens);
        ops.iter().for_each(|op| chat.run(op));
        chat.follow();
    }

    /// Windows of so few tokens cannot hold everything. But no client is kept in a loop.
    #[test]
    fn the_steps_end_whatever_the_log_and_the_budget(
        messages in vec(super::generate::message(), 1..120),
        budget in 1..3_000u64,
        policy in select(&POLICIES[..]),
        overshoots in any::<bool>(),
    ) {
        let Chat { mut real, query, .. } = Chat::new(budget, policy, None, None);
        let mut steps_left = 2 * messages.len();
        real.apply(append(messages));
        while let Some(mut plan) = plan_compaction(real.current(), &real.id, &real.store, &query).unwrap() {
            plan.max_tokens *= if overshoots { 9 } else { 1 };
            let Action::Summarise { range, replacement, .. } = summary(&plan) else { unreachable!() };
            let draft = SummaryDraft::of(range, &replacement, true);
            if let Some(harm) = check_summary(real.current(), &real.id, &real.store, &draft).unwrap() {
                assert!(overshoots, "{harm}");
                break;
            }
            assert!(matches!(real.apply(summary(&plan)), Outcome::Compacted { .. }));
            steps_left = steps_left.checked_sub(1).expect("the loop ends");
        }
    }
}

#[test]
fn the_model_is_not_called_on_every_turn() {
    for (system, most) in [(None, 8), (Some(4_000), 25), (Some(7_000), 0)] {
        let mut chat = Chat::new(8_000, POLICIES[0], system, None);
        let mut calls = 0;
        for _ in 0..100 {
            chat.say(Kind::User, said(RoleKind::User, 30));
            chat.say(Kind::Assistant, text(100));
            while let Some(plan) = chat.plan() {
                chat.real.apply(summary(&plan));
                calls += 1;
            }
        }
        assert!((most / 2..=most).contains(&calls), "{calls} calls with {system:?}");
    }
}

/// Counts the runs of messages that are read.
struct Counting<'a>(&'a MemoryStore, Cell<usize>);

impl History for Counting<'_> {
    fn event_run(&self, id: &ConversationId, first_seq: u64) -> Result<Arc<EventRun>, HistoryError> {
        self.1.update(|reads| reads + 1);
        self.0.event_run(id, first_seq)
    }

    fn change_run(&self, id: &ConversationId, number: u64) -> Result<Arc<ChangeRun>, HistoryError> {
        self.0.change_run(id, number)
    }
}

#[test]
fn a_plan_reads_no_more_of_a_long_backlog_than_of_a_short_one() {
    let reads = |runs: usize| {
        let Chat { mut real, query, .. } = Chat::new(8_000, POLICIES[0], None, None);
        let turn = [said(RoleKind::User, 20), text(20)];
        real.apply(append(turn.iter().cycle().take(runs * EVENT_RUN as usize).cloned().collect()));
        let history = Counting(&real.store, Cell::new(0));
        let plan = plan_compaction(real.current(), &real.id, &history, &query).unwrap().unwrap();
        (plan.to_seq, history.1.get())
    };
    assert_eq!(reads(800), reads(8));
}
