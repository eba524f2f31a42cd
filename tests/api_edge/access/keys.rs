//! The keys file, what a tenant's key is confined to, and the commands that use named keys.

use std::path::Path;
use std::process::Output;
use std::time::{Duration, Instant};

use fastpaca::config::{LoadedConfig, read_keys};
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::process;

use super::{GUARDED, Guarded, KEYS, ROOT, address, client, get, in_path, keys_file, secret, socket, token};
use crate::harness::{Client, PATIENCE, fresh};
use crate::streams::Events;

#[tokio::test]
async fn a_key_is_rotated_without_a_restart_and_takes_its_tokens_and_streams_with_it() {
    let [old, kept, new] = ["old", "kept", "new"].map(|name| (name, r#"rights = ["read"]"#));
    let node = Guarded::start(&[old, kept], |_| {});
    let rewrite = |text: String| fastpaca::files::replace(&node.file, text.as_bytes()).unwrap();
    let until = async |caller: Client, status: u16| {
        let deadline = Instant::now() + PATIENCE;
        while caller.get("a").await.status != status {
            assert!(Instant::now() < deadline, "never {status}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    node.client(ROOT).create("a").await;
    let [of_old, of_kept] = ["old", "kept"].map(|key| token(key, json!({"conversation": "a"})));
    let mut by_token = socket(node.server.address, "a/stream", &of_old).await;
    let mut by_key = Events::open(&node.client(secret("old")), "a", "", None).await;
    let mut staying = socket(node.server.address, "a/stream", &of_kept).await;

    rewrite(keys_file(&[old, kept, new]));
    until(node.client(secret("new")), 200).await;
    node.client(of_old.clone()).get("a").await.expect(200);
    rewrite(keys_file(&[kept, new]));
    assert_eq!(by_token.next().await.unwrap()["type"], "expired");
    assert_eq!(by_key.next().await.unwrap().1["type"], "expired");
    for revoked in [of_old, secret("old")] {
        node.client(revoked).get("a").await.fails(401, "unauthorized");
    }
    node.client(ROOT).say("a", "still there", 1).await;
    assert_eq!(staying.next().await.unwrap()["seq"], 1);
}

#[test]
fn a_faulty_keys_file_prevents_a_start_and_the_error_names_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("keys.toml");
    let data = dir.path().join("data");
    let start = |api_key: Option<&str>| {
        let [keys, data] = [("FASTPACA_KEYS_FILE", &file), ("FASTPACA_DATA_DIR", &data)]
            .map(|(name, path)| (name, path.to_str().unwrap()));
        let third = api_key.map_or(("UNRELATED", ""), |key| ("FASTPACA_API_KEY", key));
        LoadedConfig::load(None, &[keys, data, third]).unwrap().prepare().map_err(|error| error.to_string())
    };
    assert!(start(Some(ROOT)).unwrap_err().contains("cannot be read"));
    let read = r#"rights = ["read"]"#;
    let key = |fields: &str| keys_file(&[("a", fields)]);
    for (text, why) in [
        (key(""), "rights must be"),
        (key(r#"rights = ["admin"]"#), "rights must be"),
        (key(&format!("{read}\nprefix = \"acme\"")), "end in /"),
        (key(&format!("{read}\nprefx = \"acme/\"")), "no field \"prefx\""),
        (key("rights = [\"backup\"]\nprefix = \"acme/\""), "read and write only"),
        (key(&format!("{read}\nrequests_per_second = 0")), "1 or more"),
        (key(&format!("{read}\nmax_streams = 0")), "max_streams must be 1 or more"),
        (key(read).replace(&secret("a"), "secret-of-few"), "32 to 256"),
        (key(read).replace(&secret("a"), ROOT), "FASTPACA_API_KEY"),
        (key(read) + &key(read).replace("[a]", "[b]"), "same as that of a"),
        (key(read).replace("[a]", ""), "[NAME]"),
        (key(read).replacen('"', "", 2), "line 2"),
    ] {
        std::fs::write(&file, &text).unwrap();
        let error = start(Some(ROOT)).unwrap_err();
        assert!(
            error.contains(why) && !error.contains("secret-of") && !error.contains(ROOT),
            "{text}: {error}"
        );
    }

    let text = keys_file(&KEYS);
    std::fs::write(&file, &text).unwrap();
    assert!(start(Some(ROOT)).is_ok() && start(None).unwrap_err().contains("requires FASTPACA_API_KEY"));
    let clean = read_keys(&file).unwrap();
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for saved in [windows.encode_utf16().flat_map(u16::to_le_bytes).collect(), windows.into_bytes()] {
        std::fs::write(&file, saved).unwrap();
        assert_eq!(read_keys(&file).unwrap(), clean);
    }
}

#[tokio::test]
async fn a_tenant_learns_nothing_of_other_tenants() {
    let root = client(ROOT);
    let acme = client(secret("acme"));
    let run = fresh("tenants");
    let ids =
        |tenant: &'static str| (0..3).map(|number| format!("{tenant}/{run}/{number}")).collect::<Vec<_>>();
    for id in ids("acme").iter().chain(&ids("other")) {
        root.put(&in_path(id), json!({"metadata": {"run": run}})).await.expect(201);
    }
    let listed = async |caller: &Client, query: &str| {
        let mut found = Vec::new();
        let mut cursor = String::new();
        loop {
            let page = get(caller, &format!("/v1/conversations?limit=1&{query}{cursor}")).await.expect(200);
            assert!(!page.text.contains("other"), "{}", page.text);
            let conversations = page.json["conversations"].as_array().unwrap();
            found.extend(conversations.iter().map(|listed| listed["id"].as_str().unwrap().to_owned()));
            let Some(next) = page.json["next_cursor"].as_str() else { break };
            assert!(!query.contains("updated") || !next.contains(&run), "{next} is readable");
            cursor = format!("&cursor={next}");
        }
        found.sort();
        found
    };
    let page = client(token("writer", json!({"prefix": format!("acme/{run}/")})));
    for order in ["order=id", "order=updated"] {
        assert_eq!(listed(&acme, &format!("{order}&metadata.run={run}")).await, ids("acme"));
        assert_eq!(listed(&acme, &format!("{order}&prefix=acme/{run}/1")).await, ids("acme")[1..2]);
        assert_eq!(listed(&page, &format!("{order}&prefix=ac")).await, ids("acme"));
        assert_eq!(listed(&page, &format!("{order}&prefix=other/")).await, [""; 0]);
    }
    get(&page, &format!("/v1/conversations?metadata.run={run}")).await.fails(403, "forbidden");
    let plain = get(&root, "/v1/conversations?order=updated&limit=1").await.json["next_cursor"].take();
    let path = format!("/v1/conversations?order=updated&cursor={}", plain.as_str().unwrap());
    get(&acme, &path).await.fails(400, "invalid_request");

    let fork = async |of: &str| {
        acme.put(&in_path(&format!("acme/{run}-fork")), json!({"fork_of": {"id": of, "at_seq": 0}})).await
    };
    for source in [&ids("other")[0], "other/none"] {
        fork(source).await.fails(403, "forbidden");
    }
    fork(&ids("acme")[0]).await.expect(201);

    let erase = root.request(Method::DELETE, &format!("{}?erase=true", in_path(&ids("other")[0])));
    let number = Response::of(erase).await.expect(202).json["erasure"].take();
    let Value::Object(told) = get(&acme, &format!("/v1/erasures/{number}")).await.expect(200).json else {
        panic!()
    };
    assert_eq!(Vec::from_iter(told.keys()), ["erasure", "erased_at", "due_at", "done_at"]);
}

async fn fastpaca(setting: (&str, &Path), arguments: &str) -> Output {
    let mut command = process::program(&process::server());
    command.args(arguments.split(' ')).env(setting.0, setting.1).env("FASTPACA_URL", address().to_string());
    tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap()
}

#[tokio::test]
async fn the_command_signs_tokens_that_nodes_accept() {
    client(ROOT)
        .put("acme%2Fcommand", json!({"metadata": {"title": "Trip", "plan": "pro"}}))
        .await
        .expect(201);
    let own = secret("acme");
    for setting in [("FASTPACA_KEYS_FILE", &*GUARDED.file), ("FASTPACA_API_KEY", Path::new(&own))] {
        let made =
            fastpaca(setting, "token --key acme --sub 42 --conversation acme/command --metadata title").await;
        let token = String::from_utf8(made.stdout).unwrap();
        let seen = client(token.trim()).get("acme%2Fcommand").await.expect(200);
        assert_eq!(seen.json["metadata"], json!({"title": "Trip"}));
    }
    for (options, why) in [
        ("--key acme --prefix other/", "prefix of its key"),
        ("--key acme --prefix acme/ --expires-in 2h", "an hour"),
        ("--key acne --prefix acme/", "has no key"),
    ] {
        let made =
            fastpaca(("FASTPACA_KEYS_FILE", &GUARDED.file), &format!("token --sub 42 {options}")).await;
        let said = String::from_utf8_lossy(&made.stderr);
        assert!(!made.status.success() && said.contains(why), "{options}: {said}");
    }
}

#[tokio::test]
async fn a_key_with_the_right_to_back_up_takes_a_backup() {
    client(ROOT).create(&fresh("saved")).await;
    let dir = tempfile::tempdir().unwrap();
    let arguments = format!("backup {}", dir.path().join("backup").display());
    let taken = fastpaca(("FASTPACA_API_KEY", Path::new(&secret("backup"))), &arguments).await;
    assert!(taken.status.success(), "{}", String::from_utf8_lossy(&taken.stderr));
}
