//! Random commands run between and during incremental backups. The restored chain must equal the live node
//! and a restored full backup.

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::Value;
use support::client::{Client, Response};
use support::process::{Process, program};
use support::rng::Rng;
use support::{cycles, small_node, test_dir};

use super::steps::{Family, waiting};
use super::{checkpoints, compare, continue_all, responses};

const FAMILIES: u64 = 10;
const LINKS: u64 = 12;

/// Runs a command that must succeed, and returns its output.
async fn run(server: &Process, arguments: &[&str]) -> String {
    let mut command = program(env!("CARGO_BIN_EXE_fastpaca"));
    command.args(arguments).env("FASTPACA_URL", server.url(""));
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn random_commands_survive_a_chain_of_backups() {
    let seed = std::env::var("FASTPACA_SEED").map_or(2, |seed| seed.parse().unwrap());
    eprintln!("FASTPACA_SEED={seed} replays this run");
    let dirs = [(); 3].map(|()| test_dir());
    let [live, from_chain, from_full] = [0, 1, 2].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&live);
    let file = |name: &str| dirs[0].path().join(name).to_str().unwrap().to_owned();
    let family = |n| Family::new(&client, format!("family-{n}"), Rng::new(seed).split(n));
    let mut families: Vec<Family> = (0..FAMILIES * cycles(1)).map(family).collect();
    tokio::join!(join_all(families.iter_mut().map(|family| family.run(15))), waiting(&client));

    let mut chain = vec![file("0")];
    run(&live, &["backup", &chain[0]]).await;
    for link in 1..=LINKS {
        // Few steps, so that each kind is often the only change of its conversation. A family rests once its
        // number is reached, so every link has the last copy of some conversations.
        let active = families.iter_mut().zip((0..FAMILIES).cycle()).filter(|(_, n)| n + 3 >= link);
        let steps = join_all(active.map(|(family, _)| family.run(3)));
        let path = file(&link.to_string());
        let arguments = ["backup", "--json", "--since", chain.last().unwrap(), &path];
        let said = if link % 3 == 1 {
            tokio::join!(run(&live, &arguments), steps).0
        } else {
            steps.await;
            let has_none_overdue = |listing: &Response| !listing.json.to_string().contains("2001-01-01");
            client.ask_until(Method::GET, "/v1/conversations?limit=1000", None, has_none_overdue).await;
            run(&live, &arguments).await
        };
        assert!(serde_json::from_str::<Value>(&said).unwrap()["unchanged"].as_u64().unwrap() > 0, "{said}");
        chain.push(path);
    }

    chain.reverse();
    let chain = Vec::from_iter(chain.iter().map(String::as_str));
    let full = file("full");
    run(&live, &["backup", &full]).await;
    run(&live, &[&["backup", "verify"], &chain[..]].concat()).await;
    let said = run(&from_chain, &[&["restore", "--from-backup"], &chain[..]].concat()).await;
    assert_eq!(said, run(&from_full, &["restore", "--from-backup", &full]).await);
    let original = responses(&client, "").await;
    let entries = checkpoints(&client).await;
    assert!(original.len() > 100 && !entries.is_empty(), "only {} responses", original.len());
    let continued = continue_all(&client).await;
    for (restored, what) in [(from_chain, "the chain"), (from_full, "the full backup")] {
        let client = Client::of(&restored);
        compare(&original, &responses(&client, "").await, what);
        compare(&entries, &checkpoints(&client).await, what);
        compare(&continued, &continue_all(&client).await, what);
    }
}
