//! Which nodes are admitted, and how nodes find each other.

use super::*;
use crate::config::PEER_PATH;

/// Dials `b` from `a`, which must fail on both sides for the same reason.
async fn rejected(a: PeerSettings, b: PeerSettings, reason: Reason) -> String {
    let a = Node::start(a).await;
    let b = Node::start(b).await;
    a.peers.set_targets(vec![b.address]);
    let why = a.failure(b.address).await;
    assert!(why.contains(reason.label()), "{why}");
    let both_know = async {
        while a.rejections(reason) == 0 || b.rejections(reason) == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, both_know).await.expect("both sides know");
    assert!(!a.peers.is_up(b.id) && b.peers.seen_inbound().borrow().is_empty());
    why
}

#[tokio::test]
async fn without_a_common_secret_a_node_is_rejected() {
    let other = PeerSettings { secrets: secrets("t"), ..settings("b") };
    let why = rejected(settings("a"), other, Reason::WrongSecret).await;
    assert!(why.contains("FASTPACA_CLUSTER_SECRET"), "{why}");
    let open = PeerSettings { secrets: Secrets::new(&[], &[]), ..settings("b") };
    rejected(settings("a"), open, Reason::WrongSecret).await;
}

#[tokio::test]
async fn clusters_do_not_mix() {
    let of = |name, cluster| PeerSettings { cluster: Some(cluster), ..settings(name) };
    let why = rejected(of("a", 7), of("b", 8), Reason::OtherCluster).await;
    assert!(why.contains("\"a\"") && why.contains("\"b\""), "{why}");
}

#[tokio::test]
async fn two_nodes_with_the_same_name_or_id_are_rejected() {
    let same_name = PeerSettings { node_id: 99, ..settings("a") };
    rejected(settings("a"), same_name, Reason::SameName).await;
    let same_id = PeerSettings { name: "b".into(), ..settings("a") };
    rejected(settings("a"), same_id, Reason::SameId).await;
}

#[tokio::test]
async fn a_third_node_under_a_connected_name_is_rejected() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    let pretender = Node::start(PeerSettings { node_id: 99, ..settings("b") }).await;
    a.link(&[&b]).await;
    pretender.peers.set_targets(vec![a.address]);
    let why = pretender.failure(a.address).await;
    assert!(why.contains("same_name"), "{why}");
}

#[tokio::test]
async fn secrets_rotate() {
    let with = |name, list| PeerSettings { secrets: secrets(list), ..settings(name) };
    for (dials, accepts) in [("old", "new,old"), ("new,old", "old"), ("new,old", "new")] {
        let a = Node::start(with("a", dials)).await;
        let b = Node::start(with("b", accepts)).await;
        a.link(&[&b]).await;
    }
}

#[tokio::test]
async fn a_node_recognises_itself_and_a_second_address() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    let second = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let second_address = second.local_addr().unwrap();
    let _listening = AbortOnDropHandle::new(listen(second, b.peers.clone()));
    a.link(&[&b]).await;
    a.peers.set_targets(vec![a.address, b.address, second_address]);
    a.until(a.address, |link| link.state == LinkState::Myself).await;
    a.until(second_address, |link| link.state == LinkState::Duplicate).await;
    assert!(a.peers.is_up(b.id) && !a.peers.is_up(a.id));
    // Without the first address, the second one is used.
    a.peers.set_targets(vec![second_address]);
    a.until(second_address, LinkInfo::is_up).await;
}

#[tokio::test]
async fn a_node_that_dialled_is_known_with_the_address_to_dial_it_back() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    a.link(&[&b]).await;
    let mut seen = b.peers.seen_inbound();
    let seen = tokio::time::timeout(PATIENCE, seen.wait_for(|seen| !seen.is_empty()))
        .await
        .unwrap()
        .unwrap()
        .clone();
    assert_eq!((seen[&a.id].address, seen[&a.id].name.as_str()), (a.address, "a"));
    b.peers.set_targets(vec![seen[&a.id].address]);
    b.until(a.address, LinkInfo::is_up).await;

    let advertising = PeerSettings { advertise: Some("127.0.0.9:77".into()), ..settings("c") };
    let c = Node::start(advertising).await;
    c.link(&[&b]).await;
    let mut seen = b.peers.seen_inbound();
    let seen = seen.wait_for(|seen| seen.contains_key(&c.id)).await.unwrap();
    assert_eq!(seen[&c.id].address.to_string(), "127.0.0.9:77");
}

#[tokio::test]
async fn a_restarted_node_is_linked_again() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    b.peers.serve(1..=1, echo());
    a.link(&[&b]).await;
    let address = b.address;
    drop(b);
    a.until(address, |link| !link.is_up()).await;
    let b = Node::start_at(PeerSettings { incarnation: 2, ..settings("b") }, address).await;
    b.peers.serve(1..=1, echo());
    let link = a.until(address, LinkInfo::is_up).await;
    assert_eq!(link.remote.map(|remote| remote.incarnation), Some(2));
    assert_eq!(a.call(&b, Lane::Log, 1, b"x").await, Ok(Bytes::from_static(b"x")));
    assert!(a.metrics.peer_reconnects_total.get() > 0);
}

#[tokio::test]
async fn joining_a_cluster_ends_links_to_other_clusters() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    b.peers.set_cluster(8);
    a.link(&[&b]).await;
    a.peers.set_cluster(7);
    let why = a.until(
        b.address,
        |link| matches!(&link.state, LinkState::Down(why) if why.contains("other_cluster")),
    );
    why.await;
}

#[tokio::test]
async fn garbage_instead_of_a_handshake_is_cut_off() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let b = Node::start(settings("b")).await;
    let url = format!("ws://{}{PEER_PATH}", b.address);
    let stream = tokio::net::TcpStream::connect(b.address).await.unwrap();
    let (socket, _) = tokio_tungstenite::client_async(url, stream).await.unwrap();
    let mut raw = socket.into_inner();
    raw.write_all(&[0x82, 0x84, 0, 0, 0, 0, 1, 2, 3, 4]).await.unwrap();
    let mut response = Vec::new();
    tokio::time::timeout(PATIENCE, raw.read_to_end(&mut response)).await.unwrap().unwrap();
    assert!(String::from_utf8_lossy(&response).contains("expected a hello"));
    assert_eq!(b.rejections(Reason::Malformed), 1);
}

#[tokio::test]
async fn an_unproven_connection_releases_its_slots_with_the_proof() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    #[allow(clippy::async_yields_async)] // The connection is looked at while it is served.
    let accept = async |unproven: Arc<()>| {
        let (stream, from) = listener.accept().await.unwrap();
        let socket = tokio_tungstenite::accept_async(stream).await.unwrap();
        let peers = b.peers.clone();
        tokio::spawn(async move { peers.accept(socket.into_inner(), from, unproven).await })
    };
    let unproven = Arc::new(());
    let given_back = async || {
        while Arc::strong_count(&unproven) > 1 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let silent = tokio_tungstenite::client_async(format!("ws://{address}"), stream);
    let (running, silent) = tokio::join!(accept(unproven.clone()), silent);
    let early = tokio::time::timeout(Duration::from_millis(200), given_back()).await;
    assert!(early.is_err(), "nothing was proven");
    drop(silent);
    running.await.unwrap();
    tokio::time::timeout(PATIENCE, given_back()).await.expect("the connection ended");

    a.peers.set_targets(vec![address]);
    let running = accept(unproven.clone()).await;
    tokio::time::timeout(PATIENCE, given_back()).await.expect("it is a node");
    assert!(!running.is_finished());
}

#[tokio::test]
async fn a_link_that_is_dropped_with_its_address_is_shown_as_a_change() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    a.link(&[&b]).await;
    let mut links = a.peers.links();
    a.peers.set_targets(Vec::new());
    let dropped = async {
        while a.peers.is_up(b.id) {
            links.changed().await.unwrap();
        }
    };
    tokio::time::timeout(PATIENCE, dropped).await.expect("the last change comes after the link is gone");
}
