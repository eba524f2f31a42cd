//! Backups in a bucket of a real S3 server: the day of a disaster, an outage, and wrong settings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::json;
use support::client::{Client, Response, message};
use support::cluster::{Cluster, Shape};
use support::{clock, until, word};
use tokio::net::TcpListener;

use super::s3::{S3, SECRET};
use super::{Runner, Server, chats, exits};
use crate::run::{command, succeeds};

const NEWEST: &str = "fastpaca_backup_newest_timestamp_seconds";

/// What a client knows of a message whose append was acknowledged.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fate {
    Stored,
    BeingErased,
    Erased,
}

/// By the text of each message.
type Fates = Arc<Mutex<BTreeMap<String, Fate>>>;

/// Writes one chat after the other. Each ID is erased and used again, and then has a message redacted.
async fn write(client: Client, fates: Fates) {
    let append = async |path: &str| {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let text = word();
        let body = json!({"event": message(&text), "idempotency_key": text});
        client.ask_until(Method::PUT, path, Some(&json!({})), Response::is_success).await;
        client.ask_until(Method::POST, &format!("{path}/events"), Some(&body), Response::is_success).await;
        fates.lock().insert(text.clone(), Fate::Stored);
        text
    };
    let erase = async |path: String, text: String| {
        fates.lock().insert(text.clone(), Fate::BeingErased);
        client.ask_until(Method::DELETE, &path, None, Response::is_success).await;
        fates.lock().insert(text, Fate::Erased);
    };
    loop {
        let path = format!("/v1/conversations/{}", word());
        erase(format!("{path}?erase=true"), append(&path).await).await;
        let first = append(&path).await;
        append(&path).await;
        erase(format!("{path}/events/1"), first).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_restores_a_cluster_that_has_lost_all_its_disks_under_load() {
    let Some(s3) = S3::start().await else { return };
    let mut cluster = Cluster::start(Shape::of(3)).unwrap();
    let url = format!("http://{}", cluster.addresses().all()[0]);
    let client = cluster.client(0);
    for id in ["erased", "redacted", "reused"] {
        super::say(&client, id, "in the full backup").await;
    }
    let fates = Fates::default();
    let writers = [0, 1, 2].map(|node| tokio::spawn(write(cluster.client(node), fates.clone())));
    let runner = Runner::start(&mut s3.command("writer", "backups run s3://backups/chats/", &url));
    runner.logs("backup_stored", 1).await;
    for path in ["erased?erase=true", "redacted/events/1", "reused?erase=true"] {
        super::delete(&client, path).await;
    }
    super::say(&client, "reused", "second visit").await;
    until("the clients have written", async || fates.lock().len() >= 30).await;

    // A second runner takes the last round, so that the test knows when that began.
    let acknowledged = fates.lock().clone();
    exits(&mut s3.command("writer", "backups run s3://backups/chats --once", &url), 0, "(recent,");
    for node in 0..3 {
        cluster.kill(node);
        cluster.wipe(node);
    }
    writers.iter().for_each(|writer| writer.abort());
    cluster.start_all();
    cluster.wait_ready();
    exits(&mut s3.command("writer", "backups run s3://backups/chats --once", &url), 1, "belongs to cluster");
    let monitor = runner.monitor().await;
    until("the old cluster's backups no longer count", async || monitor.metric(NEWEST).await == 0.0).await;

    let said =
        exits(&mut s3.command("reader", "restore --from s3://backups/chats", &url), 0, "backups adopt");
    assert!(!said.contains("doubt"), "{said}");
    let restored = chats(&cluster.client(1)).await.join("\n");
    assert!(
        restored.contains("reused: second visit") && !restored.contains("in the full backup"),
        "{restored}"
    );
    for (text, fate) in acknowledged {
        match (fate, fates.lock()[&text]) {
            (Fate::Erased, _) => assert!(!restored.contains(&text), "{text} is back"),
            (_, Fate::Stored) => assert_eq!(restored.matches(&text).count(), 1, "{text}"),
            // Its erasure overlapped or followed the last round.
            _ => {}
        }
    }
    succeeds(&mut s3.command("writer", "backups adopt s3://backups/chats", &url));
    exits(&mut s3.command("writer", "backups run s3://backups/chats --once", &url), 0, "(recent,");
    exits(&mut s3.command("reader", "backups list s3://backups", &url), 0, "There is no complete backup");
    runner.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_runner_outlasts_an_outage_in_the_middle_of_an_upload() {
    let Some(s3) = S3::start().await else { return };
    let server = Server::start();
    // About 10 MiB after compression, so the upload has two parts.
    for chat in 0..100 {
        server.say(&format!("chat-{chat}"), &String::from_iter((0..6_500).map(|_| word()))).await;
    }
    s3.fail_after(9 << 20);
    let runner = Runner::start(&mut s3.command("writer", "backups run s3://backups", &server.url()));
    let monitor = runner.monitor().await;
    runner.logs("cannot write to s3://backups: the request to the storage failed", 1).await;
    assert_eq!(monitor.metric(NEWEST).await, 0.0);
    assert!(monitor.metric("fastpaca_backup_failures_total").await >= 1.0);
    monitor.get("/health/ready").await.expect(503);
    monitor.get("/health/live").await.expect(200);

    s3.recover();
    runner.logs(r#""number":1,"kind":"full""#, 1).await;
    until("the runner is healthy", async || monitor.get("/health/ready").await.status == 200).await;
    assert!(monitor.metric(NEWEST).await > 0.0);
    let metrics = monitor.get("/metrics").await.text;
    assert!(!metrics.contains(SECRET) && runner.count(SECRET) == 0);
    let manual = include_str!("../../../../docs/backup-reference.md");
    for (name, _) in metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')) {
        assert!(manual.contains(name), "{name} is not documented");
    }
    runner.stop();
    let new = Server::start();
    succeeds(&mut s3.command("reader", "restore --from s3://backups", &new.url()));
    assert!(new.chats().await == server.chats().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_is_pruned_and_wrong_settings_are_named_without_their_secrets() {
    let Some(s3) = S3::start().await else { return };
    let server = Server::start();
    let round = |user, destination: &str| {
        s3.command(user, &format!("backups run --once {destination}"), &server.url())
    };
    for _ in 0..14 {
        succeeds(&mut round("writer", "s3://backups/a"));
    }
    let listed = succeeds(&mut s3.command("reader", "backups list s3://backups/a --json", &server.url()));
    assert!(listed.lines().count() == 13 && !listed.contains(r#""number":2,"#), "{listed}");

    let with = |name: &str, value: &str| {
        let mut command = round("writer", "s3://backups");
        command.env(name, value);
        command
    };
    for (mut command, code, cause) in [
        (round("nobody", "s3://backups"), 1, "the credentials are wrong"),
        (with("AWS_SECRET_ACCESS_KEY", &format!("{SECRET}-typo")), 1, "the credentials are wrong"),
        (with("AWS_SECRET_ACCESS_KEY", ""), 2, "SecretAccessKey"),
        (
            round("reader", "s3://backups"),
            1,
            "cannot write to s3://backups: the credentials lack this permission",
        ),
        (round("writer", "s3://absent"), 1, "the bucket does not exist"),
        (round("writer", &format!("s3://user:{SECRET}@backups")), 2, "belong in variables"),
        (with("AWS_ENDPOINT_URL", &format!("{}/?key={SECRET}", server.url())), 2, "without credentials"),
    ] {
        let said = exits(&mut command, code, cause);
        assert!(!said.contains(SECRET), "{said}");
    }
}

/// Amazon S3 quotes the request's credentials when it rejects a signature. SeaweedFS does not.
#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_repeats_the_credentials_is_not_printed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let echo = axum::Router::new().fallback(async |headers: axum::http::HeaderMap| {
        assert!(format!("{headers:?}").contains(SECRET));
        (StatusCode::FORBIDDEN, format!("<Error><Code>SignatureDoesNotMatch</Code>{headers:?}</Error>"))
    });
    tokio::spawn(axum::serve(listener, echo).into_future());
    for destination in ["s3://backups", "gs://backups"] {
        let mut list = command(&["backups", "list", destination]);
        list.env_clear().env("AWS_ENDPOINT_URL", &endpoint).env("GOOGLE_BASE_URL", &endpoint);
        list.envs(
            ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "GOOGLE_BEARER_TOKEN"]
                .map(|name| (name, SECRET)),
        );
        let said = exits(&mut list, 1, "the credentials are wrong");
        assert!(!said.contains(SECRET), "{said}");
    }
}

/// Amazon S3 responds with a redirect that has no location.
#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_region_is_named() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(
        axum::serve(listener, axum::Router::new().fallback(StatusCode::MOVED_PERMANENTLY)).into_future(),
    );
    let mut list = command(&["backups", "list", "s3://backups"]);
    list.env_clear().env("AWS_ENDPOINT_URL", endpoint);
    exits(list.env("AWS_ACCESS_KEY_ID", SECRET).env("AWS_SECRET_ACCESS_KEY", SECRET), 1, "check AWS_REGION");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_web_page_is_not_an_empty_bucket() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let page = axum::Router::new().fallback("<!doctype html><html><body>Sign in</body></html>");
    tokio::spawn(axum::serve(listener, page).into_future());
    for destination in ["s3://backups", "gs://backups"] {
        let mut list = command(&["backups", "list", destination]);
        list.env_clear().env("AWS_ENDPOINT_URL", &endpoint).env("GOOGLE_BASE_URL", &endpoint);
        list.envs(
            ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "GOOGLE_BEARER_TOKEN"].map(|name| (name, SECRET)),
        );
        exits(&mut list, 1, "not the listing of a bucket");
    }
}

/// The names of the files in a stand-in for a bucket.
type Stored = Arc<Mutex<Vec<String>>>;

/// Lists the files that are not below a prefix.
fn listing(names: &[String]) -> String {
    let rest = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
    let rows = names.iter().filter(|name| !name.contains('/'));
    let rows = String::from_iter(rows.map(|name| format!("<Contents><Key>{name}</Key>{rest}</Contents>")));
    format!("<ListBucketResult>{rows}</ListBucketResult>")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_round_fails_if_the_bucket_does_not_list_its_backup() {
    let Some(libfaketime) = clock::library() else { return };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let forgetful = axum::Router::new().fallback(async || ([("etag", "1")], listing(&[])));
    tokio::spawn(axum::serve(listener, forgetful).into_future());
    let server = Server::start();
    let mut round = command(&["backups", "run", "--once", "s3://backups", "--url", &server.url()]);
    round.env_clear().env("AWS_ENDPOINT_URL", endpoint);
    round.env("AWS_ACCESS_KEY_ID", SECRET).env("AWS_SECRET_ACCESS_KEY", SECRET);
    // The command waits for a minute, so its clock runs faster.
    exits(round.env("LD_PRELOAD", libfaketime).env("FAKETIME", "+0 x6"), 1, "does not list it");
}

/// A stand-in for a bucket that is addressed by its host, has Object Lock, and insists on a key of a KMS.
#[tokio::test(flavor = "multi_thread")]
async fn a_strict_bucket_names_its_demands_and_accepts_the_settings_of_the_manual() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let respond = async |State(stored): State<Stored>, request: axum::extract::Request| {
        let (request, body) = request.into_parts();
        axum::body::to_bytes(body, usize::MAX).await.unwrap();
        let header = |name| request.headers.get(name).map(|value| value.to_str().unwrap());
        let (status, code, message) = if request.uri.path().starts_with("/backups") {
            (StatusCode::NOT_FOUND, "NoSuchKey", "No such key".to_owned())
        } else if request.method == "GET" {
            return (StatusCode::OK, [("etag", "1")], listing(&stored.lock()));
        } else if header("x-amz-checksum-sha256").is_none() {
            (StatusCode::BAD_REQUEST, "InvalidRequest", "Object Lock needs a checksum".to_owned())
        } else if header("x-amz-server-side-encryption") != Some("aws:kms")
            || header("x-amz-server-side-encryption-aws-kms-key-id") != Some("alias/backups")
        {
            (StatusCode::FORBIDDEN, "AccessDenied", format!("A policy denies {SECRET} this upload"))
        } else {
            stored.lock().push(request.uri.path()[1..].to_owned());
            return (StatusCode::OK, [("etag", "1")], String::new());
        };
        (status, [("etag", "1")], format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"))
    };
    tokio::spawn(
        axum::serve(listener, axum::Router::new().fallback(respond).with_state(Stored::default()))
            .into_future(),
    );
    let server = Server::start();
    let mut round = command(&["backups", "run", "--once", "s3://backups", "--url", &server.url()]);
    // The final slash must not become a part of the file's name.
    round.env_clear().env("AWS_ENDPOINT_URL", format!("{endpoint}/"));
    round.env("AWS_ACCESS_KEY_ID", SECRET).env("AWS_SECRET_ACCESS_KEY", SECRET);
    for (error, settings) in [
        ("set AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true", &["AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true"][..]),
        ("=sha256 (400 InvalidRequest: Object Lock needs a checksum)", &["AWS_CHECKSUM_ALGORITHM=sha256"]),
        (
            "A policy denies *** this upload",
            &["AWS_SERVER_SIDE_ENCRYPTION=aws:kms", "AWS_SSE_KMS_KEY_ID=alias/backups"],
        ),
    ] {
        exits(&mut round, 1, error);
        for setting in settings {
            let (name, value) = setting.split_once('=').unwrap();
            assert!(include_str!("../../../../docs/backup-reference.md").contains(setting), "{setting}");
            assert!(include_str!("../../../../docker/compose.yaml").contains(name), "{name}");
            assert!(include_str!("../../../../docker/compose.cluster.yaml").contains(name), "{name}");
            round.env(name, value);
        }
    }
    exits(&mut round, 0, "stored backup 1");
}
