//! Ids of every kind that a new conversation may have.

use std::collections::BTreeSet;

use fastpaca_conversation::ConversationId;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

/// Those that users have at hand, and some that mean something to URLs, shells, SQL and JSON.
const EXAMPLES: [&str; 12] = [
    "whatsapp:+4915112345678",
    "users/7",
    "C02/19.1",
    "a b",
    "*",
    "~",
    "%2F",
    "../a",
    "a?b=c&d#e",
    "$(exit 1)'\"\\",
    "--all",
    "👩\u{200d}👧",
];

/// The examples and about `count` others, which are new in every run, in the order of a listing.
pub fn any_ids(count: usize) -> Vec<String> {
    let printable = prop_oneof!["[ -~]{1,512}", "\\PC{1,128}", "[/%+*.~ é]{1,6}"];
    let is_allowed =
        |id: &String| ConversationId::parse(id).is_ok_and(|parsed| parsed.new_id_fault().is_none());
    let mut runner = TestRunner::default();
    let ids = (0..count).map(|_| printable.new_tree(&mut runner).expect("nothing is rejected").current());
    let ids: BTreeSet<String> = ids.filter(is_allowed).chain(EXAMPLES.map(str::to_owned)).collect();
    ids.into_iter().collect()
}
