//! A random walk in which every user waits for a list of chats on every node, while nodes fail.
//!
//! `FASTPACA_SEED=N` replays a seed, and `FASTPACA_TEST_CYCLES=N` makes the walk N times as long.

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Client, Response, message};
use support::cluster::{Cluster, Shape};
use support::rng::Rng;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::ONE_AT_A_TIME;

const USERS: usize = 4;
/// Much shorter than a sidebar's wait, so that the next request cannot hide a missed change.
const STALE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq)]
struct Chat {
    user: usize,
    title: String,
    last_seq: u64,
    is_replying: bool,
}

type Chats = BTreeMap<String, Chat>;

fn listing(user: usize) -> String {
    format!("/v1/conversations?order=updated&metadata.user={user}")
}

fn chats_in(page: &Value, user: usize) -> Chats {
    let chat = |row: &Value| {
        assert_eq!(row["metadata"]["user"], user, "this is another user's chat: {row}");
        let chat = Chat {
            user,
            title: row["metadata"]["title"].as_str().unwrap_or_default().to_owned(),
            last_seq: row["last_seq"].as_u64().unwrap(),
            is_replying: row["replying"] == true,
        };
        (row["id"].as_str().unwrap().to_owned(), chat)
    };
    page["conversations"].as_array().unwrap().iter().map(chat).collect()
}

/// What one user sees on one node.
struct Sidebar {
    node: usize,
    user: usize,
    shown: watch::Receiver<Option<Chats>>,
}

impl Sidebar {
    fn open(cluster: &Cluster, node: usize, user: usize) -> Sidebar {
        let client = cluster.client(node);
        let (show, shown) = watch::channel(None);
        tokio::spawn(async move {
            let path = format!("{}&wait=55", listing(user));
            let mut etag = String::new();
            loop {
                match Response::try_of(client.raw(Method::GET, &path).header("if-none-match", &etag)).await {
                    Ok(page) if page.status == 200 => {
                        assert_ne!(page.header("etag"), etag);
                        etag = page.header("etag").to_owned();
                        show.send_replace(Some(chats_in(&page.json, user)));
                    }
                    Ok(other) if other.status != 503 => assert_eq!(other.status, 304),
                    _ => sleep(Duration::from_millis(200)).await,
                }
            }
        });
        Sidebar { node, user, shown }
    }
}

struct Walk {
    cluster: Cluster,
    rng: Rng,
    chats: Chats,
    sidebars: Vec<Sidebar>,
    frozen: Option<usize>,
}

impl Walk {
    fn serving(&self) -> Vec<usize> {
        self.cluster.running_members().into_iter().filter(|node| Some(*node) != self.frozen).collect()
    }

    fn any_node(&mut self) -> Client {
        let serving = self.serving();
        self.cluster.client(*self.rng.pick(&serving))
    }

    fn chats_of(&self, user: usize) -> Chats {
        self.chats.clone().into_iter().filter(|(_, chat)| chat.user == user).collect()
    }

    /// Makes one random change. Returns the user whose list it has changed.
    async fn change(&mut self) -> usize {
        let client = self.any_node();
        let send = async |method, path: String, body: Value| {
            let path = format!("/v1/conversations/{path}");
            let response = client.ask_until(method, &path, Some(&body), |it| it.status < 500).await;
            assert!(response.is_success(), "{path}: {response:?}");
        };
        let word = format!("w{}", self.rng.next_u64());
        let user = self.rng.below(USERS);
        let Some((id, chat)) = self.chats.iter_mut().nth(self.rng.below(5)) else {
            send(Method::PUT, word.clone(), json!({"metadata": {"user": user}})).await;
            self.chats.insert(word, Chat { user, ..Chat::default() });
            return user;
        };
        let (id, owner) = (id.clone(), chat.user);
        match self.rng.below(6) {
            0 => {
                send(Method::PATCH, format!("{id}/metadata?touch=false"), json!({"title": word})).await;
                chat.title = word;
            }
            1 => {
                send(Method::PATCH, format!("{id}/metadata"), json!({"user": user})).await;
                chat.user = user;
            }
            2 => {
                crate::erased::erase(&client, &format!("/v1/conversations/{id}?erase=true")).await;
                self.chats.remove(&id);
            }
            _ if chat.is_replying => {
                let open = client.get_served(&format!("/v1/conversations/{id}/replies")).await.json;
                let reply = open["replies"][0]["id"].as_str().unwrap();
                send(Method::POST, format!("{id}/replies/{reply}/stop"), json!({})).await;
                chat.is_replying = false;
            }
            3 => {
                let body = json!({"event": message("Hello"), "idempotency_key": word});
                send(Method::POST, format!("{id}/events"), body).await;
                chat.last_seq += 1;
            }
            _ => {
                let begin = json!({"format": "text", "idle_seconds": 600, "take_over": true});
                send(Method::PUT, format!("{id}/replies/{word}"), begin).await;
                chat.is_replying = true;
            }
        }
        owner
    }

    /// Makes a few changes, and waits until all sidebars of running nodes show them.
    async fn step(&mut self) {
        for _ in 0..3 {
            let user = self.change().await;
            let page = self.any_node().get_served(&listing(user)).await.expect(200);
            assert_eq!(
                chats_in(&page.json, user),
                self.chats_of(user),
                "a listing lacks an acknowledged write"
            );
        }
        // No listing follows this change, since a listing makes its node catch up.
        self.change().await;
        let running = self.serving();
        for Sidebar { node, user, shown } in self.sidebars.iter().filter(|it| running.contains(&it.node)) {
            let expected = Some(self.chats_of(*user));
            let _ = timeout(STALE_MAX, shown.clone().wait_for(|shown| *shown == expected)).await;
            assert_eq!(*shown.borrow(), expected, "the sidebar of user {user} on node {node} is stale");
            assert!(shown.has_changed().is_ok(), "the sidebar of user {user} on node {node} has failed");
        }
    }
}

/// `last_release` is the program of the first node, if that is not this build.
async fn walk(nodes: usize, last_release: Option<&str>) {
    let _alone = ONE_AT_A_TIME.lock().await;
    let seed = std::env::var("FASTPACA_SEED").map_or(nodes as u64, |seed| seed.parse().unwrap());
    eprintln!("FASTPACA_SEED={seed}");
    let mut cluster = Cluster::prepare(Shape::of(nodes), 0).expect("loopback needs nothing special");
    (0..nodes).for_each(|node| cluster.set(node, "FASTPACA_INDEXED_METADATA", "user"));
    if let Some(program) = last_release {
        cluster.members[0].node = cluster.members[0].node.clone().with_server(program);
    }
    cluster.start_all();
    cluster.wait_ready();
    cluster.wait_view("nothing moves", |view| view["moving"] == 0).await;
    let sidebars = (0..nodes * USERS).map(|at| Sidebar::open(&cluster, at / USERS, at % USERS)).collect();
    let mut walk = Walk { cluster, rng: Rng::new(seed), chats: Chats::new(), sidebars, frozen: None };
    for _ in 0..support::cycles(1) {
        for _ in 0..4 {
            walk.step().await;
        }
        let victim = walk.rng.below(nodes);
        walk.cluster.kill(victim);
        if nodes > 1 {
            walk.step().await;
        }
        walk.cluster.spawn(victim);
        walk.cluster.wait_ready();
        walk.step().await;
        if nodes > 3 {
            // Its links fall silent without being closed.
            let frozen = walk.rng.below(nodes);
            walk.cluster.pause(frozen);
            walk.frozen = Some(frozen);
            walk.step().await;
            walk.cluster.resume(frozen);
            walk.frozen = None;
            walk.step().await;
        }
    }
    if nodes > 3 {
        let drained = walk.rng.below(nodes);
        walk.cluster.drain(drained).await;
        for _ in 0..4 {
            walk.step().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_sidebar_stays_stale_on_one_node() {
    walk(1, None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_sidebar_stays_stale_on_three_nodes() {
    walk(3, None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_sidebar_stays_stale_on_nodes_that_lack_some_groups() {
    walk(4, None).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it compiles the last release, which takes minutes: `make soak` runs it"]
async fn no_sidebar_stays_stale_beside_a_node_of_the_last_release() {
    let program = tokio::task::block_in_place(crate::upgrade::last_release);
    for (nodes, last_release) in [(4, Some(&*program)), (6, Some(&*program)), (6, None)] {
        walk(nodes, last_release).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_contains_the_chats_that_change_while_it_is_read() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let dir = support::test_dir();
    let server = support::small_node(&dir).start().unwrap();
    let client = Client::of(&server);
    let ids = support::create_conversations(&client, "busy", 100).await;
    let writers = support::ledger::Ledger::default().write(&client, &ids, 32);
    for _ in 0..200 {
        let page = client.get("/v1/conversations?order=updated&limit=200").await.expect(200).json;
        assert_eq!(page["conversations"].as_array().unwrap().len(), ids.len());
    }
    writers.stop().await;
}
