//! Generates random commands. Logs are short or long, and there are few ids and small numbers of tokens, so
//! that rare combinations occur often.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::{Just, prop_oneof};
use proptest::sample::select;
use proptest::strategy::Strategy;

use super::super::*;
use super::text;

#[derive(Clone, Debug)]
pub(super) enum Op {
    Put {
        budget: Option<u64>,
        ratio: Option<f64>,
        policy: Option<&'static str>,
        metadata: Option<&'static str>,
    },
    Patch(&'static str),
    PatchUntouched(&'static str),
    /// A retention period in milliseconds, or its cancellation.
    Retain(Option<u64>),
    Append {
        messages: Vec<NewMessage>,
        key: Option<(u8, u8)>,
        version_off_by: Option<u64>,
    },
    /// Bounds in thousandths of the log, so that they fit logs of any length.
    Compact {
        from: Option<u64>,
        to: Option<u64>,
        replacement: Vec<NewMessage>,
    },
    /// A compaction whose summariser has read the log this many versions ago.
    Summarise {
        from: Option<u64>,
        to: Option<u64>,
        replacement: Vec<NewMessage>,
        read_ago: u64,
    },
    Tombstone,
    /// An append that may also change metadata and close the conversation.
    Write {
        messages: Vec<NewMessage>,
        key: Option<(u8, u8)>,
        version_off_by: Option<u64>,
        patch: Option<&'static str>,
        close: bool,
    },
    /// The last seq that stays, in thousandths of the log. A negative one counts events from the end.
    Rewind {
        to: i64,
        /// With an idempotency key, and sent twice.
        once: bool,
    },
    Overflow {
        max_tokens: u64,
    },
    /// Redacts the message of an event. Its seq is in thousandths of the log.
    Redact {
        at: u64,
    },
    /// Removes the quote of the event `of` from the event `at`. Both are in thousandths of the log.
    RedactQuote {
        at: u64,
        of: u64,
        /// The proposer has read another body than the event has now.
        is_stale: bool,
    },
    /// The rules of the following commands. They alternate while nodes learn that an upgrade is final.
    Rules(Rules),
    /// Archives and then trims. `archived` and `upto` are thousandths of the log.
    Trim {
        archived: u64,
        keep: u64,
        upto: u64,
    },
    Wait {
        ms: i64,
    },
    /// Erases the conversation and creates the next one with its id.
    Erase,
}

const POLICIES: [&str; 14] = [
    r#"{"strategy":"last_n","config":{"limit":400}}"#,
    r#"{"strategy":"last_n","config":{"limit":7}}"#,
    r#"{"strategy":"last_n","config":{"limit":30,"max_tokens":200}}"#,
    r#"{"strategy":"last_n","config":{"limit":9,"pairing":"off"}}"#,
    r#"{"strategy":"skip_parts"}"#,
    r#"{"strategy":"skip_parts","config":{"skip_kinds":["tool_result"],"limit":20}}"#,
    r#"{"strategy":"skip_parts","config":{"skip_kinds":["tool_call","te"]}}"#,
    r#"{"strategy":"strip_tool_results","config":{"limit":15}}"#,
    r#"{"strategy":"last_n","config":{"oversized_results":"reject"}}"#,
    r#"{"strategy":"manual"}"#,
    r#"{"strategy":"budget","config":{"x":1}}"#,
    r#"{"strategy":"auto"}"#,
    r#"{"strategy":"auto","config":{"cut_to":0.8,"pin_task":"off"}}"#,
    r#"{"strategy":"auto","config":{"max_tokens":500}}"#,
];

const METADATA: [&str; 3] = ["{}", r#"{"a":1,"b":[1, 2]}"#, r#"{"b":[1,2],"a":1}"#];
const PATCHES: [&str; 4] = [r#"{"a":2}"#, r#"{"a":null}"#, r#"{"c":"x","a":1}"#, "{}"];

fn part() -> impl Strategy<Value = PartMeta> {
    let plain = |kind| PartMeta { kind, tokens: 0, marker_tokens: 0, tool: ToolRef::None };
    let kind = |kind: &str| PartKind::new(kind).expect("short");
    // Half of the parts have no id. The others share three, so that ids are used again.
    let id = prop_oneof![Just(None), (0..3u64).prop_map(Some)];
    let tool = (id, 0..9u8).prop_map(move |(id, which)| match which {
        0..4 => PartMeta { marker_tokens: 3, tool: ToolRef::Call(id), ..plain(kind("tool_call")) },
        4..8 => PartMeta { tool: ToolRef::Result(id), ..plain(kind("tool_result")) },
        _ => PartMeta { marker_tokens: 3, tool: ToolRef::Exchange(id), ..plain(kind("tool-search")) },
    });
    let other = select(vec![PartKind::TEXT, kind("reasoning"), kind("x-custom")]).prop_map(plain);
    // The large ones exceed some budgets.
    let tokens = prop_oneof![20 => 0..30u32, 1 => 100..400u32, 1 => 1_500..2_500u32];
    (prop_oneof![3 => tool, 2 => other], tokens).prop_map(|(part, tokens)| PartMeta { tokens, ..part })
}

pub(super) fn message() -> impl Strategy<Value = NewMessage> {
    let role = select(vec![RoleKind::System, RoleKind::User, RoleKind::Other, RoleKind::Other]);
    let listed = (vec(part(), 0..4), 0..9u32, proptest::bool::weighted(0.3)).prop_map(
        |(mut parts, overhead, thinks)| {
            let token_count = overhead + parts.iter().map(|part| part.tokens).sum::<u32>();
            // The model of windows keeps signed reasoning that planning may have to leave out. So it has no
            // tokens, and is never alone.
            if thinks && parts.iter().any(|part| part.kind.as_str() != "reasoning") {
                let kind = PartKind::new("thinking").expect("short");
                parts.insert(0, PartMeta { kind, tokens: 0, marker_tokens: 0, tool: ToolRef::None });
            }
            NewMessage { token_count, parts, ..text(0) }
        },
    );
    let message = prop_oneof![5 => (0..60u32).prop_map(text), 4 => listed];
    let billed = prop_oneof![5 => Just(0), 2 => 1..3_000u32, 1 => proptest::num::u32::ANY];
    let receipt = (0..3u32, prop_oneof![0..3_000u32, proptest::num::u32::ANY], 1..40usize);
    let receipt = receipt.prop_map(|(prefix, tokens, count)| Receipt {
        prefix,
        tokens,
        messages: Receipt::count(count),
    });
    let hints = (billed, proptest::option::weighted(0.2, receipt));
    (role, message, hints, "[a-z]{0,9}").prop_map(|(role, message, (billed_tokens, receipt), body)| {
        NewMessage {
            role,
            hints: Hints { billed_tokens, receipt, ..Hints::NONE },
            body: Bytes::from(body),
            ..message
        }
    })
}

fn redaction() -> impl Strategy<Value = Op> {
    prop_oneof![
        3 => (0..1_050u64).prop_map(|at| Op::Redact { at }),
        2 => (0..1_050u64, 0..1_050u64, proptest::bool::weighted(0.2))
            .prop_map(|(at, of, is_stale)| Op::RedactQuote { at, of, is_stale }),
    ]
}

fn rules() -> impl Strategy<Value = Op> {
    select(vec![Rules::Protocol18, Rules::Protocol22]).prop_map(Op::Rules)
}

fn op() -> impl Strategy<Value = Op> {
    let budget = proptest::option::of(select(vec![40u64, 300, 2_000, 8_000]));
    let ratio = proptest::option::of(select(vec![0.1, 0.7, 1.0]));
    let policy = proptest::option::of(select(&POLICIES[..]));
    let metadata = proptest::option::of(select(&METADATA[..]));
    let key = || proptest::option::weighted(0.3, (0..4u8, 0..2u8));
    let version_off_by = || proptest::option::weighted(0.2, 0..2u64);
    let bound = || proptest::option::weighted(0.9, 0..1_050u64);
    let patch = proptest::option::of(select(&PATCHES[..]));
    prop_oneof![
        3 => (budget, ratio, policy, metadata)
            .prop_map(|(budget, ratio, policy, metadata)| Op::Put { budget, ratio, policy, metadata }),
        1 => select(&PATCHES[..]).prop_map(Op::Patch),
        1 => select(&PATCHES[..]).prop_map(Op::PatchUntouched),
        1 => proptest::option::of(1..3_u64).prop_map(Op::Retain),
        12 => (prop_oneof![4 => vec(message(), 1..8), 1 => vec(message(), 1..150)], key(), version_off_by())
            .prop_map(|(messages, key, version_off_by)| Op::Append { messages, key, version_off_by }),
        1 => message().prop_map(|message| {
            let pinned = NewMessage { hints: Hints { is_pinned: true, ..message.hints }, ..message };
            Op::Append { messages: vec![pinned], key: None, version_off_by: None }
        }),
        4 => (bound(), bound(), vec(message(), 0..3))
            .prop_map(|(from, to, replacement)| Op::Compact { from, to, replacement }),
        2 => (bound(), bound(), vec(message(), 0..3), prop_oneof![0..4u64, 0..300u64])
            .prop_map(|(from, to, replacement, read_ago)| Op::Summarise { from, to, replacement, read_ago }),
        3 => (vec(message(), 1..8), key(), version_off_by(), patch, proptest::bool::weighted(0.05)).prop_map(
            |(messages, key, version_off_by, patch, close)| {
                Op::Write { messages, key, version_off_by, patch, close }
            }
        ),
        4 => (prop_oneof![3 => 600..1_010i64, 1 => 0..1_050i64, 3 => -20..0i64], proptest::bool::ANY)
            .prop_map(|(to, once)| Op::Rewind { to, once }),
        3 => (500..1_050u64, 0..40u64, 500..2_000u64)
            .prop_map(|(archived, keep, upto)| Op::Trim { archived, keep, upto }),
        1 => (-2_000..400_000i64).prop_map(|ms| Op::Wait { ms }),
        5 => redaction(),
        2 => rules(),
        2 => select(vec![0, 100, 1_000, u64::MAX]).prop_map(|max_tokens| Op::Overflow { max_tokens }),
    ]
}

/// What happens to one generation of the conversation.
fn generation() -> impl Strategy<Value = Vec<Op>> {
    let tombstone = proptest::option::weighted(0.1, Just(Op::Tombstone));
    (vec(op(), 1..30), tombstone, vec(op(), 0..4))
        .prop_map(|(ops, tombstone, rest)| ops.into_iter().chain(tombstone).chain(rest).collect())
}

pub(super) fn history() -> impl Strategy<Value = Vec<Op>> {
    prop_oneof![4 => vec(generation(), 1), 1 => vec(generation(), 2..4)]
        .prop_map(|generations| generations.join(&Op::Erase))
}

/// Summaries, removals and redactions of a few messages. In a longer log they rarely meet.
pub(super) fn history_of_summaries() -> impl Strategy<Value = Vec<Op>> {
    let message =
        select(vec![RoleKind::User, RoleKind::Other]).prop_map(|role| NewMessage { role, ..text(5) });
    let append = |count: std::ops::Range<usize>| {
        vec(message.clone(), count).prop_map(|messages| Op::Append {
            messages,
            key: None,
            version_off_by: None,
        })
    };
    let compact = |from: u64, length: u64, replacement| Op::Compact {
        from: Some(from),
        to: Some((from + length).min(800)),
        replacement,
    };
    let op = prop_oneof![
        6 => (1..800u64, 0..600u64, 1..1_000u32)
            .prop_map(move |(from, length, tokens)| compact(from, length, vec![text(tokens)])),
        3 => (1..800u64).prop_map(move |at| compact(at, 0, Vec::new())),
        4 => redaction(),
        1 => (-2..0i64).prop_map(|to| Op::Rewind { to, once: true }),
        1 => append(1..2),
        1 => rules(),
    ];
    (append(4..7), rules(), vec(op, 1..16))
        .prop_map(|(first, rules, ops)| [first, rules].into_iter().chain(ops).collect())
}
