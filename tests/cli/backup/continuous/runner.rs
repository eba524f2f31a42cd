//! A runner on its ordinary days: a long full backup, rounds that fail, and an operator who prunes or adopts.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};

use axum::http::{StatusCode, Uri};
use axum::routing::any;
use fastpaca::peer::PROTOCOLS;
use rustix::process::{Pid, Signal, kill_process};
use support::client::http_client;
use support::faults::SmallDisk;
use support::files::files;
use support::ports::free_port;
use support::skip::skip;
use support::{test_dir, until, word};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::{DAY, Destination, HOUR, MINUTE, Runner, Server, exits};
use crate::rescue::{DAMAGED, damage};
use crate::run::{command, json_of, succeeds};

/// Returns the URL of a proxy that holds back the history of the chat `slow` while `is_held` is true.
async fn holding_proxy(server: &Server, is_held: watch::Receiver<bool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (node, client) = (server.url(), http_client().build().unwrap());
    let forward = move |uri: Uri| {
        let (request, mut is_held) = (client.get(format!("{node}{uri}")), is_held.clone());
        async move {
            if uri.to_string().starts_with("/internal/history?id=slow&") {
                is_held.wait_for(|is_held| !is_held).await.unwrap();
            }
            let response = request.send().await.unwrap();
            (StatusCode::from_u16(response.status().as_u16()).unwrap(), response.bytes().await.unwrap())
        }
    };
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(forward)).into_future());
    url
}

fn runner_of(destination: &Destination, url: &str) -> Runner {
    Runner::start(command(&["backups", "run", "--url", url]).arg(destination.dir.path()))
}

#[tokio::test(flavor = "multi_thread")]
async fn rounds_continue_during_the_daily_full_backup() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    server.say("erased", "hello").await;
    server.say("slow", "hello").await;
    destination.stores("full", -2 * DAY, &server);
    let (hold, is_held) = watch::channel(true);
    let url = holding_proxy(&server, is_held).await;

    // A signal ends both rounds, and leaves no scratch files.
    let runner = runner_of(&destination, &url);
    runner.logs(r#""kind":"hourly""#, 1).await;
    runner.stop();

    let runner = runner_of(&destination, &url);
    runner.logs("backup_stored", 1).await;
    server.delete("erased?erase=true").await;
    server.say("new", "hello").await;
    runner.logs("backup_stored", runner.count("backup_stored") + 2).await;
    assert_eq!(destination.paths("full").len(), 1);
    assert_eq!(destination.restored(&[]).chats().await, ["new: hello", "slow: hello"]);

    hold.send(false).unwrap();
    runner.logs(r#""kind":"full""#, 1).await;
    runner.logs("backup_stored", runner.count("backup_stored") + 1).await;
    assert_eq!(runner.count("backup_failed"), 0, "{}", runner.log());
    runner.stop();
    let files = destination.files();
    let full = files.iter().rfind(|file| file["kind"] == "full").unwrap();
    assert_eq!(files.last().unwrap()["chain"][0], full["file"]);
    let namesakes =
        files.iter().filter(|file| file["kind"] != "erasures" && file["number"] == full["number"]);
    assert_eq!(namesakes.count(), 1, "--at must be able to select the full backup");
    let list = files.iter().find(|file| file["kind"] == "erasures").unwrap();
    assert!(list["number"].as_u64() >= full["number"].as_u64(), "the list must outlive the erased text");
    assert_eq!(destination.restored(&[]).chats().await, ["new: hello", "slow: hello"]);
}

/// The alert `backups_failing` reads only this metric. `tests/advise/alerts.rs` tests it from there on.
#[tokio::test(flavor = "multi_thread")]
async fn every_cause_of_failure_is_logged_and_counts_as_failing() {
    let Some(mut owned) = Destination::new() else { return };
    let mut server = Server::start();
    let Some(disk) = SmallDisk::mount(&server.dir.path().join("small"), 32 << 10) else { return };
    server.say("broken", DAMAGED).await;
    server.say("large", &String::from_iter((0..4_000).map(|_| word()))).await;
    server.say("erased", "hello").await;
    server.delete("erased?erase=true").await;
    owned.stores("full", 0, &server);
    fs::write(&owned.paths("erasures")[0], "damaged").unwrap();
    // After a restart, no message is cached.
    server.process.stop();
    server.process = server.node.start().unwrap();
    damage(&server.node);
    let other = Server::start();
    let next = format!("{}-{}", PROTOCOLS.1, PROTOCOLS.1 + 1);
    let newer = Server::with(|node| node.with_env("TEST_FASTPACA_PROTOCOLS", next));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let stand_in = axum::Router::new()
        .route("/rejecting", any(|| async { StatusCode::BAD_REQUEST }))
        .route("/v1/cluster", any(|| async { r#"{"cluster_id":"no UUID","nodes":[]}"# }))
        .fallback(StatusCode::FORBIDDEN);
    tokio::spawn(axum::serve(listener, stand_in).into_future());

    let dir = test_dir();
    let [empty, owned, small] =
        [dir.path(), owned.dir.path(), disk.path()].map(|path| path.to_str().unwrap());
    let unmounted = format!("{empty}/unmounted");
    let closed = format!("http://127.0.0.1:{}", free_port());
    for (cause, url, arguments) in [
        ("storage_denied", server.url(), &["s3://backups"][..]),
        ("storage_not_found", server.url(), &[unmounted.as_str()]),
        ("storage_unreachable", server.url(), &["s3://backups"]),
        ("storage_rejected", server.url(), &["s3://rejecting"]),
        ("storage_full", server.url(), &[small]),
        ("scratch_full", server.url(), &[empty, "--scratch", small]),
        ("other_owner", other.url(), &[owned]),
        ("newer_release", newer.url(), &[empty]),
        ("cluster", closed.clone(), &[empty]),
        ("other", endpoint.clone(), &[empty]),
        ("damaged_list", server.url(), &[owned]),
        ("incomplete", server.url(), &[empty]),
    ] {
        let mut run = command(&["backups", "run", "--url", &url]);
        let storage = if cause == "storage_unreachable" { &closed } else { &endpoint };
        run.args(arguments).env_clear().env("AWS_ENDPOINT_URL", storage);
        let runner = Runner::start(run.env("AWS_ACCESS_KEY_ID", "test").env("AWS_SECRET_ACCESS_KEY", "test"));
        let monitor = runner.monitor().await;
        runner.logs(&format!(r#""cause":"{cause}""#), 2).await;
        assert!(monitor.metric("fastpaca_backup_failing_seconds").await > 0.0, "{cause}");
        let newest = monitor.metric("fastpaca_backup_newest_timestamp_seconds").await;
        assert_eq!(newest > 0.0, cause == "damaged_list", "{cause}");
        runner.stop();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_backup_is_an_event_of_the_log() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    destination.stores("full", 0, &server);
    fs::write(&destination.paths("full")[0], "damaged").unwrap();
    let runner = runner_of(&destination, &server.url());
    until("a new chain is stored", async || runner.count("backup_stored") > 0).await;
    let events = Vec::from_iter(runner.log().lines().take(3).map(|line| json_of(line)["event"].clone()));
    assert_eq!(events, ["backups_started", "backup_damaged", "backup_stored"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_prunes_by_the_present_time_once_two_chains_are_verified() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    server.say("erased", "hello").await;
    server.say("kept", "hello").await;
    destination.stores("full", 0, &server);
    server.delete("erased?erase=true").await;
    destination.stores("hourly", HOUR, &server);
    for _ in 0..4 {
        destination.stores("full", DAY, &server);
    }
    destination.stores("recent", MINUTE, &server);
    destination.seconds_ahead += 10 * DAY;
    let prune = |options: &str| destination.command(&format!("backups prune {options}"), &server.url());
    let before = files(destination.dir.path()).len();

    exits(&mut prune("--keep 15d"), 0, "nothing to delete");
    exits(&mut prune("--keep 14d --dry-run"), 0, "would delete 2 backups");
    for path in [&destination.paths("full")[3], &destination.paths("recent")[0]] {
        let whole = fs::read(path).unwrap();
        fs::write(path, &whole[..whole.len() - 1]).unwrap();
        let said = exits(&mut prune("--keep 2d"), 1, "nothing was deleted, because");
        assert!(said.contains(&format!("{} is damaged", path.file_name().unwrap().display())), "{said}");
        fs::write(path, whole).unwrap();
    }
    assert_eq!(files(destination.dir.path()).len(), before);

    let lists = destination.paths("erasures");
    let newest = destination.paths("full").split_off(3);
    exits(&mut prune("--keep 2d"), 0, "deleted 4 backups");
    assert_eq!((destination.paths("full"), destination.paths("erasures")), (newest, lists));
    assert_eq!(destination.restored(&[]).chats().await, ["kept: hello"]);
}

#[test]
fn a_command_of_root_leaves_the_files_to_the_runner() {
    if !rustix::process::geteuid().is_root() {
        return skip("Run the tests as root.");
    }
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    destination.stores("full", 0, &server);
    chown(&destination.paths("full")[0], Some(10_001), Some(10_002)).unwrap();
    succeeds(&mut destination.command("backups adopt", &server.url()));
    let adopted = fs::metadata(&destination.paths("full")[1]).unwrap();
    assert_eq!((adopted.uid(), adopted.gid(), adopted.mode() & 0o777), (10_001, 10_002, 0o600));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_runner_under_nohup_outlives_its_terminal() {
    let Some(destination) = Destination::new() else { return };
    let server = Server::start();
    let runner =
        Runner::start(&mut destination.command_under(&["nohup".to_owned()], "backups run", &server.url()));
    runner.logs("backup_stored", 1).await;
    kill_process(Pid::from_child(&runner.process.0), Signal::HUP).unwrap();
    runner.logs("backup_stored", runner.count("backup_stored") + 2).await;
    runner.stop();
}
