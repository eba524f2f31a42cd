//! The day of a disaster on three nodes, with the commands of `docs/backup.md` and `docs/archive.md`.

use std::fs;
use std::path::Path;
use std::process::Output;

use reqwest::Method;
use serde_json::Value;
use support::client::{Client, Response, text_of};
use support::cluster::{Cluster, Shape};
use support::postgres::Postgres;
use support::process::program;
use support::{small_node, test_dir, until};

use crate::world::{archive_settings, lag, text};

const NODES: usize = 3;
/// The recipes of release 0.7.0, which operators have installed.
const SAVE_LIST: &str = include_str!("save-erasures-0.7.0.sh");
const RESTORE_WITH_LISTS: &str = "fastpaca restore --from-backup monday.backup tuesday.backup $(printf -- '--erasures=%s ' /var/backups/*.erased)";

/// The operator's machine.
struct Operator {
    dir: tempfile::TempDir,
}

impl Operator {
    fn of(cluster: &Cluster, postgres: &Postgres) -> Operator {
        let dir = test_dir();
        let node = cluster.addresses().all()[0];
        let settings = format!("FASTPACA_URL=http://{node}\nFASTPACA_POSTGRES_URL='{}'\n", postgres.url());
        fs::write(dir.path().join("fastpaca.env"), settings).unwrap();
        Operator { dir }
    }

    /// Runs a script, with the manual's directories replaced.
    fn try_run(&self, script: &str) -> Output {
        let programs = Path::new(env!("CARGO_BIN_EXE_fastpaca")).parent().unwrap().to_str().unwrap();
        let script = format!("set -ae; . /etc/fastpaca/fastpaca.env; PATH=/usr/local/bin:$PATH\n{script}");
        let script = script
            .replace("/etc/fastpaca", ".")
            .replace("/var/backups", ".")
            .replace("s3://acme-backups/chats", ".")
            .replace("/usr/local/bin", programs);
        program("sh").args(["-c", &script]).current_dir(self.dir.path()).output().unwrap()
    }

    /// Returns what the script has printed.
    #[track_caller]
    fn run(&self, script: &str) -> String {
        let output = self.try_run(script);
        assert!(output.status.success(), "{script}: {output:?}");
        [text(&output.stdout), text(&output.stderr)].concat()
    }
}

/// The indented block of a page that has these words.
fn from_manual(page: &str, words: &str) -> String {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(page)).unwrap();
    page.split("\n\n").find(|block| block.starts_with("    ") && block.contains(words)).unwrap().to_owned()
}

async fn delete(client: &Client, path: &str) {
    client.ask_until(Method::DELETE, &format!("/v1/conversations/{path}"), None, Response::is_success).await;
}

async fn begin(client: &Client, id: &str, text: &str) {
    client.create(id).await;
    client.append(id, text).await.expect(201);
}

async fn texts(client: &Client, id: &str) -> Vec<String> {
    let shown =
        |event: &Value| if event["erased"] == true { "(redacted)" } else { text_of(event) }.to_owned();
    client.log(id).await.iter().map(shown).collect()
}

async fn caught_up(client: &Client) {
    until("the archive catches up", async || lag(client).await == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_by_the_manual_keeps_the_living_and_brings_back_nothing_erased() {
    let Some(postgres) = Postgres::start() else { return };
    let Some(mut cluster) = Cluster::prepare(Shape { clocks: true, ..Shape::of(NODES) }, 0) else { return };
    for node in 0..NODES {
        archive_settings(&postgres.url()).iter().for_each(|(name, value)| cluster.set(node, name, value));
    }
    cluster.start_all();
    cluster.wait_ready();
    let client = cluster.client(0);
    let operator = Operator::of(&cluster, &postgres);
    let old = cluster.view().await.unwrap()["cluster_id"].as_str().unwrap().to_owned();

    for id in ["erased", "redacted", "reused", "reborn", "misdated", "late"] {
        begin(&client, id, "secret").await;
    }
    begin(&client, "living", "Monday").await;
    operator.run("fastpaca backup monday.backup");
    delete(&client, "reused?erase=true").await;
    begin(&client, "reused", "second visit").await;
    operator.run("fastpaca backup --since monday.backup tuesday.backup");
    for path in ["erased?erase=true", "redacted/events/1", "reborn?erase=true"] {
        delete(&client, path).await;
    }
    begin(&client, "reborn", "only in the archive").await;

    // After an outage, two nodes return, and one of them is two days behind.
    (0..NODES).for_each(|node| cluster.kill(node));
    let clock = cluster.members[1].clock.clone().unwrap();
    clock.shift(-2 * 86_400);
    (0..2).for_each(|node| cluster.spawn(node));
    cluster.wait_listening(1);
    delete(&cluster.client(1), "misdated?erase=true").await;
    cluster.spawn(2);
    cluster.wait_ready();
    operator.run(SAVE_LIST);
    let taken_at = operator.run(r#"sed -n '$s/.*"taken_at":"\([^"]*\)".*/\1/p' *.erased"#);

    // Only the archive learns of these.
    client.append("living", "lost").await.expect(201);
    delete(&client, "late?erase=true").await;
    let secrets = || postgres.sql("SELECT count(*) FROM fastpaca.events WHERE body LIKE '%secret%'");
    until("the archive has erased all", async || secrets() == "0").await;
    caught_up(&client).await;
    // A page stays open, and has read both messages.
    let read = client.get("/v1/conversations/living/events").await;
    let next_page =
        format!("/v1/conversations/living/events?cursor=2&history={}", read.header("fastpaca-history"));
    assert!(client.get(&next_page).await.expect(200).json["reset"].is_null());

    for node in 0..NODES {
        cluster.kill(node);
        cluster.wipe(node);
    }
    assert!(!operator.try_run(SAVE_LIST).status.success());
    cluster.start_all();
    cluster.wait_ready();
    operator.run(SAVE_LIST);
    let said = operator.run(RESTORE_WITH_LISTS);
    assert!(said.contains("restored 3 conversations") && said.contains("left out as erased: 4"), "{said}");
    assert!(
        said.contains(&format!("erasures and redactions after {} are undone", taken_at.trim())),
        "{said}"
    );
    assert!(
        said.contains("deletions, removals and all other changes after") && !said.contains("doubt"),
        "{said}"
    );
    assert_eq!(texts(&client, "living").await, ["Monday"]);
    assert_eq!(texts(&client, "reused").await, ["second visit"]);
    assert_eq!(texts(&client, "redacted").await, ["(redacted)"]);

    // The new cluster reuses the lost version, and erases an ID that the old one had reused.
    client.append("living", "lost").await.expect(201);
    assert_eq!(client.get(&next_page).await.expect(200).json["reset"], true);
    begin(&client, "reborn", "third visit").await;
    delete(&client, "reborn?erase=true").await;
    caught_up(&client).await;
    let rejected = operator.try_run(&format!("fastpaca archive retire {old}"));
    assert!(text(&rejected.stderr).ends_with(":\nliving\nreborn\n"), "{rejected:?}");
    operator.run("fastpaca backups run /var/backups --once");
    let spare_dir = test_dir();
    let spare = small_node(&spare_dir).start().unwrap();
    let recover = from_manual("archive.md", "spare:4000").replace("http://spare:4000", &spare.url(""));
    operator.run(&recover.replace("OLD_CLUSTER_ID", &old).replace("chat-7", "reborn"));
    assert!(operator.run("cat reborn.jsonl").contains("only in the archive"));
    operator.run(&format!("fastpaca archive retire {old} --force"));
    assert_eq!(secrets(), "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_archive_is_restored_with_the_erasures_of_a_destination_and_backups_continue() {
    let Some(postgres) = Postgres::start() else { return };
    let mut cluster = Cluster::prepare(Shape::of(1), 0).unwrap();
    let without_archive = cluster.members[0].node.clone();
    archive_settings(&postgres.url()).iter().for_each(|(name, value)| cluster.set(0, name, value));
    cluster.start_all();
    cluster.wait_ready();
    let operator = Operator::of(&cluster, &postgres);
    let round = from_manual("backup-reference.md", "--once");
    for id in ["erased", "redacted", "living"] {
        begin(&cluster.client(0), id, "hello").await;
    }
    caught_up(&cluster.client(0)).await;

    // Only the destination learns of these erasures.
    cluster.terminate(0);
    cluster.members[0].node = without_archive;
    cluster.start_all();
    cluster.wait_ready();
    for path in ["erased?erase=true", "redacted/events/1"] {
        delete(&cluster.client(0), path).await;
    }
    operator.run(&round);
    cluster.kill(0);
    cluster.wipe(0);
    cluster.start_all();
    cluster.wait_ready();

    let said = operator.run(&from_manual("archive.md", "[--cluster ID]").replace("[--cluster ID]", ""));
    assert!(said.contains("restored 2 conversations") && said.contains("left out as erased: 1"), "{said}");
    assert_eq!(texts(&cluster.client(0), "redacted").await, ["(redacted)"]);
    operator.run(&from_manual("backup.md", "backups adopt"));
    assert!(operator.run(&round).contains("(recent,"));
}
