//! Bytes that other versions read. Fields may be added, but nothing else may change.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use super::super::bootstrap::protocol::{BootstrapMessage, Durable};
use super::super::state::*;
use super::*;
use crate::peer::PROTOCOLS;

#[test]
fn the_document() {
    let mut state = initial_state(3);
    state.nodes.get_mut(&NodeId(2)).unwrap().state = NodeState::Draining;
    let third = state.nodes.get_mut(&NodeId(3)).unwrap();
    third.incarnation = None;
    third.marker = None;
    state.groups[1].replicas[0].role = Role::Leaving;
    let text = state.encode();
    let (head, groups) = text.split_once("\"groups\":").unwrap();
    assert_eq!(
        head,
        concat!(
            r#"{"format":1,"cluster":"000000000000000000000000000000c1","nodes":{"#,
            r#""00000000000000000000000000000001":{"name":"a","address":"a.example:4000","state":"active","#,
            r#""incarnation":1,"mark":{"value":18446744073709551614,"instance":18446744073709551615},"#,
            r#""protocol":[1,1],"joined_ms":1800000000000},"#,
            r#""00000000000000000000000000000002":{"name":"b","address":"b.example:4000","state":"draining","#,
            r#""incarnation":1,"mark":{"value":18446744073709551614,"instance":18446744073709551615},"#,
            r#""protocol":[1,1],"joined_ms":1800000000000},"#,
            r#""00000000000000000000000000000003":{"name":"c","address":"c.example:4000","state":"active","#,
            r#""protocol":[1,1],"joined_ms":1800000000000}},"#,
        )
    );
    assert!(groups.starts_with("[[4,[[1,0,0],[2,1,0],[3,2,0]]],[4,[[1,1,2],"), "{groups}");
    assert_eq!(ClusterState::decode(&text).unwrap(), state);
}

/// A zone leaves the format as it is, so that the release before zones still reads the state.
#[test]
fn a_zone_is_one_more_field() {
    let mut state = initial_state(2);
    let expected = state.encode().replace(r#""a.example:4000""#, r#""a.example:4000","zone":"eu-1""#);
    state.nodes.get_mut(&NodeId(1)).unwrap().zone = Some("eu-1".to_owned());
    assert_eq!(state.encode(), expected);
    assert_eq!(ClusterState::decode(&expected).unwrap(), state);
}

#[test]
fn a_newer_document_is_read_or_rejected() {
    let state = initial_state(2);
    let newer = state.encode().replace(r#""format":1"#, r#""format":1,"colour":{"of":["the","bikeshed"]}"#);
    let newer = newer.replace(r#""name":"a""#, r#""name":"a","rack":"r-1""#);
    assert_eq!(ClusterState::decode(&newer).unwrap(), state);

    let other = r#"{"format":3,"nodes":"elsewhere"}"#;
    assert!(matches!(ClusterState::decode(other), Err(BadDocument::Format(3))));
    for broken in ["", "{}", "[]", r#"{"format":1}"#] {
        assert!(matches!(ClusterState::decode(broken), Err(BadDocument::Json(_))), "{broken}");
    }
    for (from, to) in
        [("[1,0,0]", "[1,9,0]"), ("[1,0,0]", "[2,0,0]"), ("[1,0,0]", "[1,0,7]"), ("[3,[[1", "[1,[[1")]
    {
        let broken = state.encode().replacen(from, to, 1);
        assert!(matches!(ClusterState::decode(&broken), Err(BadDocument::Inconsistent(_))), "{from} -> {to}");
    }
}

/// Versions that do not know the requirement reject the state, since they could not keep to it.
#[test]
fn a_requirement_raises_the_format() {
    let mut state = initial_state(2);
    state.needs = PROTOCOLS.1;
    let text = state.encode();
    let newest = PROTOCOLS.1;
    let cluster = state.cluster;
    assert!(text.starts_with(&format!(r#"{{"format":2,"cluster":"{cluster}","needs":{newest},"nodes":"#)));
    assert_eq!(ClusterState::decode(&text).unwrap(), state);
    let later = text.replace(&format!(r#""needs":{newest}"#), r#""needs":999"#);
    assert!(matches!(ClusterState::decode(&later), Err(BadDocument::Needs(999))));
}

/// All members compute it independently, so it must never change.
#[test]
fn the_initial_placement() {
    let digest = |count| {
        let text = initial_state(count).encode();
        xxh3_64(text.split_once("\"groups\":").unwrap().1.as_bytes())
    };
    let digests: Vec<u64> = (1..=5).map(digest).collect();
    assert_eq!(digests, DIGESTS, "a founding by nodes of two versions would split");
}

const DIGESTS: [u64; 5] =
    [14304919668078196500, 13152639915667845788, 570557005082273790, 332298005650430464, 4019639521836650872];

#[test]
fn documents_are_small() {
    assert_eq!(
        [3, 9].map(|nodes| initial_state(nodes).encode().len().div_ceil(100)),
        [85, 99],
        "the doc comment says so"
    );
}

#[test]
fn what_a_node_remembers() {
    let coordinator = NodeId(1);
    let attempt = ClusterId(0xf);
    let cluster = ClusterId(0xf);
    let members = BTreeSet::from([NodeId(1), NodeId(2)]);
    let both = r#"["00000000000000000000000000000001","00000000000000000000000000000002"]"#;
    let id = "0000000000000000000000000000000f";
    for (durable, text) in [
        (Durable::Nothing, r#"{"state":"nothing"}"#.to_owned()),
        (
            Durable::Promised { coordinator, attempt, members: members.clone() },
            format!(
                r#"{{"state":"promised","founder":"00000000000000000000000000000001","founding":"{id}","members":{both}}}"#
            ),
        ),
        (
            Durable::Coordinating { attempt, members: members.clone() },
            format!(r#"{{"state":"founding","founding":"{id}","members":{both}}}"#),
        ),
        (
            Durable::Bootstrapped { cluster, members: members.clone() },
            format!(r#"{{"state":"founded","cluster":"{id}","members":{both}}}"#),
        ),
        (Durable::Member { cluster }, format!(r#"{{"state":"member","cluster":"{id}"}}"#)),
    ] {
        assert_eq!(serde_json::to_string(&durable).unwrap(), text);
        assert_eq!(serde_json::from_str::<Durable>(&text).unwrap(), durable);
    }
    for (message, text) in [
        (
            BootstrapMessage::Ask { attempt, members },
            format!(r#"{{"kind":"ask","founding":"{id}","members":{both}}}"#),
        ),
        (BootstrapMessage::Grant { attempt }, format!(r#"{{"kind":"grant","founding":"{id}"}}"#)),
        (
            BootstrapMessage::Reject { attempt, why: "no".to_owned() },
            format!(r#"{{"kind":"refuse","founding":"{id}","why":"no"}}"#),
        ),
        (BootstrapMessage::Check { attempt }, format!(r#"{{"kind":"check","founding":"{id}"}}"#)),
        (BootstrapMessage::Release { attempt }, format!(r#"{{"kind":"release","founding":"{id}"}}"#)),
        (BootstrapMessage::Commit { attempt }, format!(r#"{{"kind":"commit","founding":"{id}"}}"#)),
    ] {
        assert_eq!(serde_json::to_string(&message).unwrap(), text);
        assert_eq!(serde_json::from_str::<BootstrapMessage>(&text).unwrap(), message);
    }
}
