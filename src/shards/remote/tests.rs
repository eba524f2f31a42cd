//! Encodings between nodes: golden bytes, round trips, and malformed input.

use std::fmt::Debug;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::codec;
use super::transport::Method;
use super::wire::*;
use crate::conversation::{
    ConversationId, Description, Outcome, Rejection, Status, Uncopied, WindowQuery, Written,
};
use crate::shards::message_pack::{Wide, decode, encode};
use crate::shards::routing::links::{ErasureOutcome, ReadIndex, WriteOutcome};
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{
    Erased, ErasurePage, ErasureStatus, ErasuresQuery, Obstacle, SectionKey, StoredEvent, Unavailable,
    UnknownOutcome, WindowRead,
};
use crate::testing::hex;
use crate::trace::Context;

/// Nodes of adjacent versions talk to each other, so these bytes and numbers must not change.
#[test]
fn golden_encodings() {
    let command = Bytes::from_static(b"command");
    assert_eq!(hex(&codec::forward_write(0x0102, &command).concat()), "010201636f6d6d616e64");
    let caller = Context { trace: 0x0f, span: 0x07 };
    let traced = codec::forward_traced_write(0x0102, caller, &command).concat();
    assert_eq!(hex(&traced), format!("020201{:0<32}{:0<16}636f6d6d616e64", "0f", "07"));
    assert_eq!(codec::read_forward_write(traced.into()).unwrap(), (0x0102, command.clone(), Some(caller)));
    let appended = Outcome::Appended {
        first_seq: 300,
        last_seq: 301,
        version: 305,
        token_counts: vec![7, 200],
        deduped: true,
    };
    let written = Written {
        seqs: vec![2, 300],
        token_counts: vec![7, 200],
        version: 300,
        created: true,
        deduped: false,
    };
    let erased = Outcome::Redacted { index: 300, version: 5, summaries: vec![(1, 3)] };
    let rewound = Outcome::Rewound { version: 300, from_seq: 2, to_seq: 9, earlier: vec![(4, 5)] };
    let uncopied = Uncopied { records_before: 129, bodies_before: 300, erased_after: 305 };
    let rejected = |rejection| WriteOutcome::Outcome(Outcome::Rejected(rejection));
    let outcomes = [
        (WriteOutcome::Outcome(appended), "01000101ac02ad02b102010207c801"),
        (
            WriteOutcome::Outcome(Outcome::Rejected(Rejection::Conflict { expected: 1, current: 2 })),
            "01000104010102",
        ),
        (WriteOutcome::Outcome(Outcome::WatermarksMoved { moved: 300 }), "01000105ac02"),
        (WriteOutcome::Outcome(Outcome::Trimmed { events: 300 }), "01000107ac02"),
        (WriteOutcome::Outcome(Outcome::Restored { version: 300 }), "01000106ac02"),
        (WriteOutcome::Outcome(Outcome::Written(written)), "01000109ac0201000202ac020207c801"),
        (WriteOutcome::Outcome(Outcome::Erased { index: 300 }), "0100010aac02"),
        (WriteOutcome::Outcome(erased), "0100010bac0205010103"),
        (WriteOutcome::Outcome(rewound), "0100010cac020209010405"),
        (WriteOutcome::Outcome(Outcome::Pinned { version: 300, number: 5, first_pin: 0 }), "0100010dac0205"),
        (
            WriteOutcome::Outcome(Outcome::Pinned { version: 300, number: 5, first_pin: 4 }),
            "01000112ac020504",
        ),
        (WriteOutcome::Outcome(Outcome::Unpinned { left: 300 }), "0100010eac02"),
        (WriteOutcome::Outcome(Outcome::Filled(uncopied)), "0100010f8101ac02b102"),
        (WriteOutcome::Outcome(Outcome::Ended { conversations: 300 }), "01000110ac02"),
        (WriteOutcome::Outcome(Outcome::ErasuresDone { erasures: 300 }), "01000111ac02"),
        (rejected(Rejection::PreconditionFailed { current: Some(300) }), "010001040801ac02"),
        (rejected(Rejection::PreconditionFailed { current: None }), "010001040800"),
        (rejected(Rejection::Erased { retry_after_ms: 300 }), "0100010409ac02"),
        (rejected(Rejection::EventIdTaken { seq: 300 }), "010001040aac02"),
        (rejected(Rejection::ConversationExists), "010001040b"),
        (rejected(Rejection::TooManyPins), "010001040c"),
        (rejected(Rejection::BeingCopied), "010001040d"),
        (WriteOutcome::NotLeader(Some(5)), "010105000000000000000000000000000000"),
        (WriteOutcome::NotApplied(Unavailable::Reported("no".into())), "010202006e6f"),
        (WriteOutcome::Unknown(UnknownOutcome::Reported("?".into())), "010301003f"),
        (WriteOutcome::Full, "0104"),
    ];
    for (outcome, bytes) in outcomes {
        assert_eq!(hex(&outcome.encode()), bytes, "{outcome:?}");
        assert_eq!(WriteOutcome::decode(outcome.encode()), Ok(outcome));
    }
    assert_eq!(hex(&codec::groups(&[1, 258])), "01020001000201");
    let failed = ReadIndex::Failed(Unavailable::Reported("no".into()));
    let indexes = [ReadIndex::At(258), ReadIndex::NotLeader(None), failed];
    let bytes =
        format!("010300{}{}{}", "000201000000000000", format_args!("01{}", "00".repeat(16)), "0202006e6f");
    assert_eq!(hex(&codec::indexes(&indexes)), bytes);
    let numbers = [
        Method::ForwardWrite,
        Method::ReadIndex,
        Method::Read,
        Method::WaitBeyond,
        Method::List,
        Method::ListNewest,
        Method::Erasure,
        Method::Erasures,
    ];
    assert_eq!(numbers.map(|method| method as u16), [16, 17, 18, 19, 20, 21, 22, 23]);
    let call = ReadCall {
        id: ConversationId::parse("a").unwrap(),
        linearizable: true,
        min_version: None,
        wait_ms: None,
        since: None,
        request: ReadRequest::Version,
    };
    let map = "84a26964a161ac6c696e656172697a61626c65c3ab6d696e5f76657273696f6ec0a87175657374696f6ea756657273696f6e";
    assert_eq!(hex(&encode(&call)), map);
    assert_eq!(hex(&encode(&Wide::from(1u128 << 64 | 2))), "920102");
}

/// The examples of a type in `reads.golden`, as MessagePack. Checks that each keeps all its fields.
fn golden<T: Serialize + DeserializeOwned>(name: &str) -> Vec<Bytes> {
    let lines =
        include_str!("reads.golden").lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let encoded = |json: &str| {
        let bytes = encode(&serde_json::from_str::<T>(json).expect(json));
        let again = serde_json::to_value(decode::<T>(&bytes).expect(json)).unwrap();
        assert!(contains(&again, &serde_json::from_str(json).unwrap()), "{json} became {again}");
        bytes
    };
    let all: Vec<Bytes> = lines.map(encoded).collect();
    assert!(!all.is_empty(), "{name} has no example");
    all
}

/// Whether `new` is `old`, apart from added fields.
fn contains(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(name, old)| new.get(name).is_some_and(|new| contains(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| contains(new, old))
        }
        _ => new == old,
    }
}

#[test]
fn reads_keep_their_names() {
    golden::<ReadRequest>("Question");
    golden::<WaitCall>("WaitCall");
    golden::<ListCall>("ListCall");
    golden::<ListResponse>("ListAnswer");
    for bytes in [golden::<ReadResponse>("Answer"), golden::<ReadFailed>("NoAnswer")].concat() {
        assert_eq!(encode(&ReadResult::decode(&bytes).unwrap()), bytes);
    }
}

/// What a newer version of this call may look like.
#[derive(Serialize)]
struct NewerReadCall {
    hint: Vec<u8>,
    id: String,
    linearizable: bool,
    min_version: Option<u64>,
    #[serde(rename = "question")]
    request: NewerRequest,
}

#[derive(Serialize)]
enum NewerRequest {
    Usage { at_version: u64, in_detail: bool },
    Summary,
}

#[test]
fn unknown_fields_are_ignored_and_unknown_requests_rejected() {
    let newer = |request| NewerReadCall {
        hint: vec![1, 2],
        id: "chat".into(),
        linearizable: false,
        min_version: Some(3),
        request,
    };
    let known: ReadCall =
        decode(&encode(&newer(NewerRequest::Usage { at_version: 3, in_detail: true }))).unwrap();
    assert!(matches!(known.request, ReadRequest::Usage { at_version: 3 }));
    assert_eq!((known.id.as_str(), known.min_version), ("chat", Some(3)));
    assert!(decode::<ReadCall>(&encode(&newer(NewerRequest::Summary))).is_err());
}

#[test]
fn an_older_host_reads_a_window_without_its_sections() {
    let query = WindowQuery { budget_tokens: Some(7), for_request: true, ..WindowQuery::default() };
    let key =
        SectionKey { first_seq: 1, last_seq: 2, message_count: 2, body_bytes: 9, fingerprint: u64::MAX };
    assert_eq!(
        decode::<WindowQuery>(&encode(&WindowRead { query, sections: vec![key], ..WindowRead::default() }))
            .unwrap(),
        query
    );
    assert_eq!(encode(&WindowRead::from(query)), encode(&query));
}

/// Older nodes cannot decode the outcome that came with generations of ids.
#[test]
fn a_plain_description_keeps_its_first_encoding() {
    let plain = Description {
        token_budget: 1,
        trigger_ratio: 0.5,
        policy: Bytes::new(),
        metadata: Bytes::new(),
        status: Status::Active,
        version: 2,
        last_seq: 3,
        created_at_ms: 4,
        updated_at_ms: 5,
        first_version: 0,
        expires_at_ms: None,
        expires_after_ms: None,
        is_replying: false,
        queue: None,
        retention: None,
        losses: None,
        due_since_ms: None,
    };
    let of_generation = Description { first_version: 1, expires_at_ms: Some(6), ..plain.clone() };
    let outcome = |description: Description| Outcome::Settled { created: true, changed: true, description };
    assert_eq!(outcome(plain).encode()[..2], [1, 0]);
    assert_eq!(outcome(of_generation).encode()[..2], [1, 8]);
}

#[test]
fn the_state_of_an_erasure_survives_a_round_trip() {
    let status = ErasureStatus {
        seq: 0,
        erased_at_ms: 1,
        due_at_ms: 2,
        done_at_ms: None,
        waits_for: vec![
            Obstacle::Node { name: "b".into(), why: "out of reach".into() },
            Obstacle::Archive { why: "permission denied".into() },
            Obstacle::Forks,
        ],
        left_with: vec!["c".into()],
        assumes_no_archive: true,
    };
    survives(&ErasureResponse::Known(status));
    for response in [
        ErasureResponse::Unknown,
        ErasureResponse::NotLeader { leader: Some(Wide::from(5)) },
        ErasureResponse::Unavailable("no".into()),
        ErasureResponse::Internal("no".into()),
    ] {
        assert_eq!(ErasureResponse::from(ErasureOutcome::from(response.clone())), response);
    }
}

#[test]
fn a_page_of_erasures_survives_a_round_trip() {
    let erased = Erased { id: [7; 16], seq: 0, below_version: 85, at_ms: 1, identity: None };
    let page = ErasurePage {
        erased: vec![erased],
        next: Some(9),
        forgotten_ms: 3,
        applied_entries: Some(10),
        ..ErasurePage::default()
    };
    survives(&ErasuresQuery { group: 1, after: 2, is_local: true });
    for response in [
        ErasuresResponse::Page(page),
        ErasuresResponse::NotLeader { leader: Some(Wide::from(5)) },
        ErasuresResponse::Unavailable("no".into()),
    ] {
        survives(&response);
        assert_eq!(ErasuresResponse::new(response.clone().page()), response);
    }
}

#[test]
fn bodies_travel_as_bytes() {
    let event = StoredEvent { seq: 1, body: Bytes::from(vec![0xff; 100]), ..StoredEvent::default() };
    assert!(encode(&event).len() < 160);
}

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..40).prop_map(Bytes::from)
}

fn status() -> impl Strategy<Value = Status> {
    prop_oneof![Just(Status::Active), Just(Status::Tombstoned)]
}

/// Most conversations have nothing of this.
fn generation() -> impl Strategy<Value = (u64, Option<u64>, Option<u64>)> {
    let nothing = Just::<(u64, Option<u64>, Option<u64>)>((0, None, None));
    prop_oneof![nothing, any::<(u64, Option<u64>, Option<u64>)>()]
}

prop_compose! {
    fn description()(
        numbers in any::<[u64; 5]>(), trigger_ratio in 0.0..1.0, policy in bytes(), metadata in bytes(),
        status in status(), (first_version, expires_at_ms, expires_after_ms) in generation(),
    ) -> Description {
        let [token_budget, version, last_seq, created_at_ms, updated_at_ms] = numbers;
        Description {
            token_budget, trigger_ratio, policy, metadata, status, version, last_seq, created_at_ms,
            updated_at_ms, first_version, expires_at_ms, expires_after_ms, is_replying: false, queue: None,
            retention: None, losses: None, due_since_ms: None,
        }
    }
}

fn command_outcome() -> impl Strategy<Value = Outcome> {
    prop_oneof![
        (any::<(bool, bool)>(), description()).prop_map(|((created, changed), description)| {
            Outcome::Settled { created, changed, description }
        }),
        (any::<(u64, u64, u64, bool)>(), vec(any::<u32>(), 0..9)).prop_map(
            |((first_seq, last_seq, version, deduped), token_counts)| {
                Outcome::Appended { first_seq, last_seq, version, token_counts, deduped }
            }
        ),
        any::<u64>().prop_map(|version| Outcome::Compacted { version }),
        any::<bool>().prop_map(|changed| Outcome::Tombstoned { changed }),
        any::<u32>().prop_map(|moved| Outcome::WatermarksMoved { moved }),
        any::<u64>().prop_map(|events| Outcome::Trimmed { events }),
        any::<u64>().prop_map(|version| Outcome::Restored { version }),
        outcome_of_generation(),
        rejection().prop_map(Outcome::Rejected),
    ]
}

/// Replies to commands that came with generations of ids.
fn outcome_of_generation() -> impl Strategy<Value = Outcome> {
    prop_oneof![
        (vec(any::<u64>(), 0..9), vec(any::<u32>(), 0..9), any::<(u64, bool, bool)>()).prop_map(
            |(seqs, token_counts, (version, created, deduped))| {
                Outcome::Written(Written { seqs, token_counts, version, created, deduped })
            }
        ),
        any::<u64>().prop_map(|index| Outcome::Erased { index }),
        (any::<u64>(), any::<u64>(), vec(any::<(u64, u64)>(), 0..5))
            .prop_map(|(index, version, summaries)| Outcome::Redacted { index, version, summaries }),
        (any::<(u64, u64, u64)>(), vec(any::<(u64, u64)>(), 0..5)).prop_map(
            |((version, from_seq, to_seq), earlier)| Outcome::Rewound { version, from_seq, to_seq, earlier }
        ),
        any::<(u64, u64, u64)>().prop_map(|(version, number, first_pin)| Outcome::Pinned {
            version,
            number,
            first_pin
        }),
        any::<u32>().prop_map(|left| Outcome::Unpinned { left }),
        (1..1_u64 << 56, 1..1_u64 << 56, any::<u64>()).prop_map(
            |(records_before, bodies_before, erased_after)| {
                Outcome::Filled(Uncopied { records_before, bodies_before, erased_after })
            }
        ),
        any::<u32>().prop_map(|conversations| Outcome::Ended { conversations }),
        any::<u32>().prop_map(|erasures| Outcome::ErasuresDone { erasures }),
    ]
}

fn rejection() -> impl Strategy<Value = Rejection> {
    prop_oneof![
        Just(Rejection::NotFound),
        any::<(u64, u64)>().prop_map(|(expected, current)| Rejection::Conflict { expected, current }),
        Just(Rejection::Tombstoned),
        Just(Rejection::IdempotencyConflict),
        (".{0,20}", any::<Option<(u64, u64)>>())
            .prop_map(|(message, covering)| Rejection::InvalidRange { message, covering }),
        Just(Rejection::TooManySummaries),
        any::<u64>().prop_map(|retry_after_ms| Rejection::TooManyKeys { retry_after_ms }),
        ".{0,20}".prop_map(|message| Rejection::InvalidMetadata { message }),
        any::<Option<u64>>().prop_map(|current| Rejection::PreconditionFailed { current }),
        any::<u64>().prop_map(|retry_after_ms| Rejection::Erased { retry_after_ms }),
        any::<u64>().prop_map(|seq| Rejection::EventIdTaken { seq }),
        proptest::sample::select(vec![
            Rejection::ConversationExists,
            Rejection::TooManyPins,
            Rejection::BeingCopied,
        ]),
    ]
}

fn outcome() -> impl Strategy<Value = WriteOutcome> {
    prop_oneof![
        command_outcome().prop_map(WriteOutcome::Outcome),
        option::of(1..u128::MAX).prop_map(WriteOutcome::NotLeader),
        ".{0,20}".prop_map(|why| WriteOutcome::NotApplied(Unavailable::Reported(why))),
        ".{0,20}".prop_map(|why| WriteOutcome::Unknown(UnknownOutcome::Reported(why))),
        Just(WriteOutcome::Full),
    ]
}

fn index() -> impl Strategy<Value = ReadIndex> {
    prop_oneof![
        any::<u64>().prop_map(ReadIndex::At),
        option::of(1..u128::MAX).prop_map(ReadIndex::NotLeader),
        ".{0,20}".prop_map(|why| ReadIndex::Failed(Unavailable::Reported(why))),
    ]
}

fn survives<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
    assert_eq!(&decode::<T>(&encode(value)).unwrap(), value);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn outcomes_survive_a_round_trip(outcome in outcome(), indexes in vec(index(), 0..9), groups: Vec<u16>) {
        prop_assert_eq!(WriteOutcome::decode(outcome.encode()), Ok(outcome));
        prop_assert_eq!(codec::read_indexes(codec::indexes(&indexes)), Ok(indexes));
        prop_assert_eq!(codec::read_groups(codec::groups(&groups)), Ok(groups));
    }

    #[test]
    fn truncated_bytes_are_rejected(outcome in outcome(), indexes in vec(index(), 1..4)) {
        let outcome = outcome.encode();
        let indexes = codec::indexes(&indexes);
        for len in 0..outcome.len() {
            prop_assert!(WriteOutcome::decode(outcome.slice(..len)).is_err());
        }
        for len in 0..indexes.len() {
            prop_assert!(codec::read_indexes(indexes.slice(..len)).is_err());
        }
    }

    #[test]
    fn any_bytes_are_decoded_or_rejected(mut bytes in vec(any::<u8>(), 0..300), versioned: bool) {
        let _ = (decode::<ReadCall>(&bytes), ReadResult::decode(&bytes), decode::<WaitCall>(&bytes));
        let _ = (decode::<ListCall>(&bytes), decode::<ListResponse>(&bytes));
        if let Some(first) = bytes.first_mut() && versioned {
            *first = 1;
        }
        let bytes = Bytes::from(bytes);
        let _ = (WriteOutcome::decode(bytes.clone()), codec::read_groups(bytes.clone()));
        let _ = (codec::read_indexes(bytes.clone()), codec::read_forward_write(bytes.clone()));
        let _ = Outcome::decode(bytes);
    }

    #[test]
    fn damaged_responses_are_decoded_or_rejected(
        response in proptest::sample::select(golden::<ReadResponse>("Answer")), at: prop::sample::Index, damage in 1..=255u8,
    ) {
        let mut bytes = response.to_vec();
        let at = at.index(bytes.len());
        bytes[at] ^= damage;
        let _ = ReadResult::decode(&bytes);
    }
}
