//! Tests what `advise check` says in three situations. The documentation shows two. The values were recorded
//! from servers. Times and names in them are replaced, so that the output is always the same.

use std::fs;

use fastpaca::advise::check::{
    Asked, NodeSamples, Observed, Sample, cluster_values, judge, machine_of, node_values, report,
};
use serde_json::{Value, json};

use super::golden::{GUIDE, REFERENCE, part_of_the_page, root};

/// Time between the two recorded readings.
const SECONDS: f64 = 10.0;

/// The history of a node that has run for 20 days and written 50 GB. The recorded servers had run for
/// seconds.
const PAST: &str = "recorded_at_seconds 1797825600\nprocess_start_time_seconds 1796097600\nfastpaca_journal_bytes_total 50000000000\n\
                    fastpaca_reclaimed_bytes_total 15000000000\nfastpaca_journal_disk_bytes 35000000000\nfastpaca_index_disk_bytes 2000000000\n";

/// The values of a quiet machine, for the first and the second reading. The recorded machine was busy with
/// other work, which only one example is about.
const QUIET: [&str; 2] = [
    "fastpaca_host_cpu_seconds_total 1000\nfastpaca_host_stolen_cpu_seconds_total 0\n",
    "fastpaca_host_cpu_seconds_total 1001.5\nfastpaca_host_stolen_cpu_seconds_total 0\n",
];

fn recorded(name: &str) -> String {
    fs::read_to_string(root(&format!("tests/advise/recorded/{name}"))).unwrap()
}

/// The two recorded readings of a node.
fn samples(address: &str, recording: &str) -> NodeSamples {
    let [before, after] = [("before", QUIET[0]), ("after", QUIET[1])].map(|(when, quiet)| {
        let changed = if recording == "busy" { String::new() } else { format!("{quiet}{PAST}") };
        Sample::parse(&changed).or(Sample::parse(&recorded(&format!("{recording}-{when}.prom"))))
    });
    let at = after.get("recorded_at_seconds").unwrap();
    NodeSamples { name: address.into(), before, after, seconds: SECONDS, at }
}

/// What the command says about these nodes and this status of the cluster. `None`: the node does not respond.
fn printed(nodes: &[(&str, Option<&str>)], cluster: &Value) -> String {
    let sampled: Vec<NodeSamples> =
        nodes.iter().filter_map(|(address, recording)| Some(samples(address, (*recording)?))).collect();
    let ask = |(address, recording): &(&str, Option<&str>)| {
        let rejected = || "Connection refused (os error 111)".to_owned();
        Asked {
            address: (*address).to_owned(),
            unreached: recording.is_none().then(rejected),
            view: recording.map(|_| cluster.clone()).ok_or_else(rejected),
        }
    };
    let of_cluster = cluster_values(&nodes.iter().map(ask).collect::<Vec<_>>());
    let values = sampled.iter().flat_map(node_values).chain(of_cluster.values.clone()).collect();
    let observed = Observed { values, machines: sampled.iter().map(machine_of).collect(), ..of_cluster };
    report(&judge(&observed)).text(false)
}

fn node(number: u64, link: &str) -> Value {
    let up = link == "up";
    json!({"id": number.to_string(), "name": format!("node-{number}"), "address": format!("node-{number}:4000"), "state": "active",
        "link": link, "link_seconds": 95, "link_error": (!up).then_some("Connection refused (os error 111)"),
        "rtt_us": up.then_some(310), "leaders": if up { 129 } else { 0 }})
}

fn cluster(nodes: &[Value]) -> Value {
    json!({"groups": 256, "groups_without_leader": 0, "leaders_by_group": {"256": "node-1"}, "nodes": nodes})
}

/// Checks an example on the page, with its command.
#[track_caller]
fn example(page: &str, name: &str, command: &str, printed: &str) {
    let text = format!("```\n$ {command}\n{}\n```\n", printed.trim_end());
    part_of_the_page(page, &format!("example: {name}"), "example", &text);
}

/// The part before the headroom.
fn what_to_do(printed: &str) -> &str {
    printed.split_once("\nHeadroom\n").expect("some of it is fine").0
}

#[test]
fn the_examples_of_the_documentation_are_the_real_output() {
    let alone = cluster(&[node(1, "up")]);
    let busy = printed(&[("node-1:4000", Some("busy"))], &alone);
    assert!(busy.contains("Because: CPU of all processes on the machine"), "{busy}");
    example(GUIDE, "operator", "fastpaca advise check --url http://node-1:4000", what_to_do(&busy));

    let two_of_three = cluster(&[node(1, "up"), node(2, "up"), node(3, "down")]);
    let nodes = [("node-1:4000", Some("idle")), ("node-2:4000", Some("idle")), ("node-3:4000", None)];
    let lost = printed(&nodes, &two_of_three);
    assert!(lost.starts_with("Act now\n") && lost.matches("Connection refused").count() == 1, "{lost}");
    let command =
        "fastpaca advise check --url http://node-1:4000 --url http://node-2:4000 --url http://node-3:4000";
    example(REFERENCE, "lost", command, what_to_do(&lost));

    let idle = printed(&[("node-1:4000", Some("idle"))], &alone);
    for part in ["No scaling needed\n", "is full in 33.8 days", "no traffic: cannot tell"] {
        assert!(idle.contains(part), "{idle}");
    }
}
