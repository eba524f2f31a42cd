//! Incremental backups, and the chains that they form.

use fastpaca::conversation::ConversationId;
use fastpaca::shards::placement::group_of;
use futures_util::{StreamExt, stream};
use support::process::Node;

use super::*;
use crate::run::json_of;

fn since(server: &Process, previous: &Path, path: &Path) -> Command {
    let mut command = back_up(server, path);
    command.arg("--since").arg(previous);
    command
}

/// Takes an incremental backup. Returns how many conversations it has read, and how many were unchanged.
fn counts(command: &mut Command) -> [u64; 2] {
    let summary = json_of(&succeeds(command.arg("--json")));
    ["conversations", "unchanged"].map(|field| summary[field].as_u64().unwrap())
}

fn copy_data(from: &Node, to: &Node) {
    let copied = Command::new("cp").arg("-R").arg(from.data_dir().join(".")).arg(to.data_dir()).status();
    assert!(copied.unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chain_has_every_change_and_nothing_that_was_erased() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&old);
    let ids = ["again", "appended", "erased", "expiring", "idle", "patched", "redacted", "untouched"];
    for id in ids {
        client.create(id).await;
        client.append(id, "my passport").await.expect(201);
    }
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| dirs[0].path().join(name));
    succeeds(&mut back_up(&old, &a));
    assert_eq!(counts(&mut since(&old, &a, &b)), [0, 8]);

    for path in ["again?erase=true", "erased?erase=true", "redacted/events/1"] {
        erase(&client, path).await;
    }
    client.create("again").await;
    client.append("appended", "more").await.expect(201);
    client.put("/v1/conversations/expiring", &json!({"expires_in_seconds": 86_400})).await.expect(200);
    for path in ["patched/events/1/metadata", "untouched/metadata?touch=false"] {
        let path = format!("/v1/conversations/{path}");
        let patch = json!({"a": 1});
        client.request(Method::PATCH, &path, Some(&patch)).await.unwrap().expect(200);
    }
    assert_eq!(counts(&mut since(&old, &b, &c)), [6, 1]);
    client.create("new").await;
    assert_eq!(counts(&mut since(&old, &c, &d)), [1, 7]);

    let said = succeeds(verify(&c).args([&a, &d, &b]));
    assert!(said.starts_with("the chain up to ") && said.contains("d is whole: 8 conversations"), "{said}");
    // The second one compares what the first one has written.
    for _ in 0..2 {
        assert!(succeeds(restore(&new, &d).args([&b, &a, &c])).starts_with("restored 8 conversations"));
    }
    let restored = Client::of(&new);
    assert_eq!(listed(&restored).await, listed(&client).await);
    for id in listed(&client).await {
        assert_eq!(restored.everything(&id).await, client.everything(&id).await);
    }
    assert_eq!(restored.log("redacted").await[0]["erased"], true);

    let rescue = dirs[0].path().join("rescue");
    let mut filled = back_up(&old, &rescue);
    filled.arg("--local").arg("--fill-from").arg(&b);
    assert!(fails(&mut filled, 1).contains("b is incremental"));
    succeeds(filled.arg("--fill-from").arg(&a));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_no_chain_or_no_base_is_rejected() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    fill(&Client::of(&old), "r").await;
    let [a, b, c, other, sibling, local, damaged, next] =
        ["a", "b", "c", "other", "sibling", "local", "damaged", "next"].map(|name| dirs[0].path().join(name));
    succeeds(&mut back_up(&old, &a));
    succeeds(&mut back_up(&old, &other));
    succeeds(back_up(&old, &local).arg("--local"));
    for (previous, path) in [(&a, &b), (&b, &c), (&a, &sibling)] {
        succeeds(&mut since(&old, previous, path));
    }
    for (files, why) in [
        (&[&b][..], "b is incremental, and the backup before it is missing: it was named a,"),
        (&[&a, &c], "it was named b,"),
        (&[&other, &b], "it was named a,"),
        (&[&a, &other], "both are full backups"),
        (&[&a, &b, &sibling], "sibling both follow"),
        (&[&a, &b, &b], "are the same backup"),
    ] {
        for mut command in [verify(files[0]), restore(&new, files[0])] {
            let said = fails(command.args(&files[1..]), 1);
            assert!(said.contains(why), "{said}");
        }
    }
    assert_eq!(listed(&Client::of(&new)).await, [""; 0]);

    let rejected = |server: &Process, previous: &Path, why: &str| {
        let said = fails(&mut since(server, previous, &next), 1);
        assert!(said.contains(why) && !next.exists(), "{said}");
    };
    let partial = next.with_extension("partial");
    fs::copy(&a, &partial).unwrap();
    rejected(&old, &partial, "would be overwritten");
    fs::remove_file(&partial).unwrap();
    let whole = fs::read(&a).unwrap();
    for at in (17..whole.len()).step_by(whole.len() / 12) {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        for bytes in [&whole[..at], &bytes] {
            fs::write(&damaged, bytes).unwrap();
            rejected(&old, &damaged, "damaged: at offset ");
            assert!(fails(verify(&damaged).arg(&b), 1).contains("damaged: at offset "));
        }
    }
    rejected(&old, &local, "it was taken with --local");
    succeeds(&mut restore(&new, &a));
    rejected(&new, &a, "a: a backup of cluster ");

    // An interrupted incremental backup begins again. It does not replace an interrupted full one.
    let partial = dirs[0].path().join("next.partial");
    fs::write(&partial, &whole[..whole.len() - 1]).unwrap();
    rejected(&old, &a, "a full backup was begun there");
    fs::copy(&c, &partial).unwrap();
    succeeds(&mut since(&old, &a, &next));
    succeeds(verify(&a).arg(&next));
}

/// The copy has the ID of the cluster, uses the same log indexes for other changes, and knows of no erasure.
#[tokio::test(flavor = "multi_thread")]
async fn a_chain_follows_a_node_that_was_rolled_back() {
    let dirs = [(); 3].map(|()| test_dir());
    let [node, copy, target] = [0, 1, 2].map(|at| small_node(&dirs[at]));
    let mut old = node.start().unwrap();
    Client::of(&old).create("chat").await;
    old.kill();
    copy_data(&node, &copy);
    let [a, b] = ["a", "b"].map(|name| dirs[2].path().join(name));
    let [old, rolled_back, new] = [&node, &copy, &target].map(|node| node.start().unwrap());
    Client::of(&old).append("chat", "lost").await.expect(201);
    Client::of(&old).create("gone").await;
    succeeds(&mut back_up(&old, &a));
    Client::of(&rolled_back).append("chat", "kept").await.expect(201);
    assert_eq!(counts(&mut since(&rolled_back, &a, &b)), [1, 0]);
    succeeds(restore(&new, &a).arg(&b));
    assert_eq!(listed(&Client::of(&new)).await, ["chat"]);
    is_the_same("chat", &rolled_back, &new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_with_several_pages_is_compared_whole() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let client = Client::of(&server);
    let group = |id: &String| group_of(&ConversationId::parse(id).unwrap());
    let ids: Vec<String> = (0..).map(|n| format!("a/{n}")).filter(|id| group(id) == 7).take(600).collect();
    stream::iter(&ids).for_each_concurrent(32, async |id| client.create(&encoded(id)).await).await;
    let [a, b] = ["a", "b"].map(|name| dir.path().join(name));
    succeeds(&mut back_up(&server, &a));
    client.append(&encoded(ids.iter().max().unwrap()), "on the last page").await.expect(201);
    assert_eq!(counts(&mut since(&server, &a, &b)), [1, 599]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chain_is_taken_under_load_through_any_of_three_nodes() {
    let Some(mut cluster) = Cluster::start(Shape::of(3)) else { return };
    let client = cluster.client(0);
    let busy = create_conversations(&client, "busy", 8).await;
    let idle = create_conversations(&client, "idle", 20).await;
    let dirs = [(); 2].map(|()| test_dir());
    let paths = ["a", "b", "c", "d", "e"].map(|name| dirs[0].path().join(name));
    let urls: Vec<String> = cluster.addresses().all().iter().map(|at| format!("http://{at}")).collect();
    let take = |link: usize| {
        let mut command = command(&["backup", "--url", &urls[link % 3]]);
        command.arg(&paths[link]);
        if link > 0 {
            command.arg("--since").arg(&paths[link - 1]);
        }
        command
    };
    let stop = Arc::new(AtomicBool::new(false));
    let load = tokio::spawn(load(client.clone(), busy.clone(), stop.clone()));
    succeeds(&mut take(0));
    erase(&client, &format!("{}?erase=true", idle[0])).await;
    assert!(counts(&mut take(1))[1] >= 19, "replicas agree on what is unchanged");
    let acknowledged = client.log(&busy[0]).await.len();
    assert!(counts(&mut take(2))[1] >= 19);
    stop.store(true, Ordering::Relaxed);
    load.await.unwrap();

    let [loaded, quiet] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    succeeds(restore(&loaded, &paths[0]).args(&paths[1..3]));
    assert_eq!(listed(&Client::of(&loaded)).await, listed(&client).await);
    assert!(Client::of(&loaded).log(&busy[0]).await.len() >= acknowledged);
    for id in &busy {
        assert!(client.log(id).await.starts_with(&Client::of(&loaded).log(id).await), "{id}");
    }

    succeeds(&mut take(3));
    cluster.kill(2);
    assert_eq!(counts(&mut take(4)), [0, 27]);
    succeeds(restore(&quiet, &paths[0]).args(&paths[1..]));
    for id in busy.iter().chain(&idle[1..]) {
        assert_eq!(Client::of(&quiet).everything(id).await, client.everything(id).await);
    }
}

/// A conversation that the last link counts as unchanged is erased while that link reads another one.
#[tokio::test(flavor = "multi_thread")]
async fn what_is_erased_during_the_last_link_is_not_restored_from_an_earlier_one() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&old);
    for id in ["anna", "bert"] {
        client.create(id).await;
        client.append(id, "my passport").await.expect(201);
    }
    let [a, b, partial] = ["a", "b", "b.partial"].map(|name| dirs[0].path().join(name));
    succeeds(&mut back_up(&old, &a));
    fill_much(&client, 30).await;
    let mut child = since(&old, &a, &b).stdout(Stdio::null()).spawn().unwrap();
    wait_until(&mut child, || partial.exists());
    let process = Pid::from_child(&child);
    kill_process(process, Signal::STOP).unwrap();
    erase(&client, "anna?erase=true").await;
    erase(&client, "bert/events/1").await;
    kill_process(process, Signal::CONT).unwrap();
    assert!(tokio::task::spawn_blocking(move || child.wait().unwrap()).await.unwrap().success());

    assert!(succeeds(restore(&new, &a).arg(&b)).ends_with("left out as erased: 1\n"));
    assert_eq!(Client::of(&new).get("/v1/conversations/anna").await.status, 404);
    assert_eq!(Client::of(&new).log("bert").await[0]["erased"], true);
}
