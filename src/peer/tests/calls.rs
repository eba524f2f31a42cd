//! Calls over links that are up, and over links that break.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_call_is_served_or_rejected() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    b.peers.serve(
        1..=5,
        Arc::new(Serving(|method, body: Bytes| match method {
            1 => Ok(body),
            _ => Err(Rejected(format!("not {method}"))),
        })),
    );
    a.link(&[&b]).await;
    for lane in Lane::ALL {
        assert_eq!(a.call(&b, lane, 1, b"hello").await, Ok(Bytes::from_static(b"hello")));
        assert_eq!(a.call(&b, lane, 1, b"").await, Ok(Bytes::new()));
    }
    assert_eq!(a.call(&b, Lane::Log, 2, b"").await, Err(CallError::Rejected("not 2".into())));
    let unserved = a.call(&b, Lane::Log, 9, b"").await;
    assert_eq!(unserved, Err(CallError::Rejected("method 9 is not served here".into())));
    let parts = [Bytes::from_static(b"he"), Bytes::new(), Bytes::from_static(b"llo")];
    let whole = a.peers.call(b.id, Lane::Log, 1, &parts, PATIENCE).await;
    assert_eq!(whole, Ok(Bytes::from_static(b"hello")));
    assert!(a.peers.is_up(b.id) && !b.peers.is_up(a.id), "a link has a direction");
    assert_eq!(a.metrics.peer_links_up.get(), 1);
    assert!(matches!(a.call(&a, Lane::Log, 1, b"").await, Err(CallError::NotSent(_))));
}

/// Holds the responses to method 2 until `free` is cancelled, and echoes the other calls immediately. Reports
/// every call that arrives.
struct Holding {
    arrived: tokio::sync::mpsc::UnboundedSender<Bytes>,
    free: tokio_util::sync::CancellationToken,
}

impl Service for Holding {
    fn call<'a>(&'a self, _from: &'a Remote, method: u16, body: Bytes) -> ResponseFuture<'a> {
        let _ = self.arrived.send(body.clone());
        Box::pin(async move {
            if method == 2 {
                self.free.cancelled().await;
            }
            Ok(body)
        })
    }
}

type Arrivals = tokio::sync::mpsc::UnboundedReceiver<Bytes>;

fn holding(node: &Node) -> (Arrivals, tokio_util::sync::CancellationToken) {
    let (arrived, arrivals) = tokio::sync::mpsc::unbounded_channel();
    let free = tokio_util::sync::CancellationToken::new();
    node.peers.serve(1..=5, Arc::new(Holding { arrived, free: free.clone() }));
    (arrivals, free)
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_of_one_task_arrive_in_order_whatever_their_size() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    let (mut arrivals, _free) = holding(&b);
    a.link(&[&b]).await;
    let sizes = (0..200u32).map(|n| if n % 20 == 0 { 1 << 20 } else { 4 + n as usize });
    let bodies: Vec<Bytes> = sizes
        .enumerate()
        .map(|(n, size)| {
            let mut body = vec![0; size];
            body[..4].copy_from_slice(&(n as u32).to_be_bytes());
            Bytes::from(body)
        })
        .collect();
    let calls =
        bodies.iter().map(|body| a.peers.call(b.id, Lane::Log, 1, std::slice::from_ref(body), PATIENCE));
    let results = futures_util::future::join_all(calls).await;
    for (body, result) in bodies.iter().zip(results) {
        assert_eq!(result.as_ref(), Ok(body));
        assert_eq!(arrivals.recv().await.as_ref().map(|arrived| &arrived[..4]), Some(&body[..4]));
    }
}

/// Puts every call into a queue, as Raft does.
struct Queueing(tokio::sync::mpsc::Sender<Bytes>);

impl Service for Queueing {
    fn call<'a>(&'a self, _from: &'a Remote, _method: u16, body: Bytes) -> ResponseFuture<'a> {
        Box::pin(async move {
            self.0.send(body.clone()).await.map_err(|_| Rejected("closed".into()))?;
            Ok(body)
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_enter_a_bounded_queue_in_order() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    let (queue, mut queued) = tokio::sync::mpsc::channel(1_000);
    b.peers.serve(1..=1, Arc::new(Queueing(queue)));
    a.link(&[&b]).await;
    let bodies: Vec<Bytes> = (0..1_000u32).map(|n| n.to_be_bytes().to_vec().into()).collect();
    let calls =
        bodies.iter().map(|body| a.peers.call(b.id, Lane::Log, 1, std::slice::from_ref(body), PATIENCE));
    let results = futures_util::future::join_all(calls).await;
    for (body, result) in bodies.iter().zip(results) {
        assert_eq!(result.as_ref(), Ok(body));
        assert_eq!(queued.recv().await.as_ref(), Some(body));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_huge_body_holds_up_neither_other_lanes_nor_later_calls() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    let (mut arrivals, free) = holding(&b);
    a.link(&[&b]).await;
    let huge = Bytes::from(vec![7; 16 << 20]);
    // The service holds the huge call. So only calls that do not wait for it can complete.
    let call = a.peers.call(b.id, Lane::Log, 2, std::slice::from_ref(&huge), PATIENCE);
    let others = async {
        assert_eq!(a.call(&b, Lane::Control, 1, b"quick").await, Ok(Bytes::from_static(b"quick")));
        while arrivals.recv().await.expect("open").len() != huge.len() {}
        assert_eq!(a.call(&b, Lane::Log, 1, b"second").await, Ok(Bytes::from_static(b"second")));
        free.cancel();
    };
    let (result, ()) = tokio::join!(call, others);
    assert_eq!(result.map(|body| body.len()), Ok(huge.len()));
    let too_large = Bytes::from(vec![0; (32 << 20) + 1]);
    let rejected = a.peers.call(b.id, Lane::Bulk, 1, &[too_large], PATIENCE).await;
    assert!(matches!(rejected, Err(CallError::NotSent(_))), "{rejected:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_whose_link_breaks_is_lost_and_one_without_a_link_is_not_sent() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    let (mut arrivals, _free) = holding(&b);
    a.link(&[&b]).await;
    let call = a.call(&b, Lane::Log, 2, b"x");
    let breaking = async {
        arrivals.recv().await.expect("it arrived");
        b.peers.close();
    };
    let (result, ()) = tokio::join!(call, breaking);
    assert!(matches!(result, Err(CallError::Lost(_))), "{result:?}");
    a.until(b.address, |link| !link.is_up()).await;
    let result = a.call(&b, Lane::Log, 2, b"x").await;
    assert!(matches!(result, Err(CallError::NotSent(_))), "{result:?}");
    assert!(!a.peers.is_up(b.id));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_ends_at_its_limit() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    let (mut arrivals, free) = holding(&b);
    a.link(&[&b]).await;
    let body = [Bytes::from_static(b"x")];
    let result = a.peers.call(b.id, Lane::Control, 2, &body, Duration::from_secs(2)).await;
    arrivals.recv().await.expect("it arrived");
    assert!(matches!(result, Err(CallError::Lost(_))), "{result:?}");
    free.cancel();
    assert_eq!(
        a.call(&b, Lane::Control, 1, b"y").await,
        Ok(Bytes::from_static(b"y")),
        "a late response is dropped"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_never_responds_costs_bounded_memory() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    let (mut arrivals, free) = holding(&b);
    a.link(&[&b]).await;
    // 400 MiB are offered. `b` serves at most 64 MiB at a time, and the queue of `a` holds 64 MiB.
    let body = [Bytes::from(vec![0; 8 << 20])];
    let calls = (0..50).map(|_| a.peers.call(b.id, Lane::Log, 2, &body, Duration::from_millis(1_500)));
    let results = futures_util::future::join_all(calls).await;
    let not_sent = results.iter().filter(|result| matches!(result, Err(CallError::NotSent(_)))).count();
    arrivals.close();
    let mut arrived = 0;
    while arrivals.recv().await.is_some() {
        arrived += 1;
    }
    assert!(arrived <= 8, "{arrived} were served concurrently");
    assert!(not_sent >= 50 - 8 - 1, "{not_sent} were certainly not sent");
    free.cancel();
}

/// Panics immediately, after a wait, or in a task of its own.
struct Panicking;

impl Service for Panicking {
    fn call<'a>(&'a self, _from: &'a Remote, method: u16, _body: Bytes) -> ResponseFuture<'a> {
        let panicking = async {
            tokio::task::yield_now().await;
            panic!("on purpose")
        };
        match method {
            2 => panic!("on purpose"),
            3 => Box::pin(panicking),
            _ => Box::pin(served_by(tokio::spawn(panicking))),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_whose_service_panics_is_lost_immediately_and_harms_no_other() {
    let a = Node::start(settings("a")).await;
    let b = Node::start(settings("b")).await;
    b.peers.serve(1..=1, echo());
    b.peers.serve(2..=4, Arc::new(Panicking));
    a.link(&[&b]).await;
    for method in 2..=4 {
        // The call ends by the panic, not by its own limit, which is as long as that of the test.
        let result = a.call(&b, Lane::Log, method, b"x").await;
        assert_eq!(result, Err(CallError::Lost("the node failed while it served the call".into())));
        assert_eq!(a.call(&b, Lane::Log, 1, b"y").await, Ok(Bytes::from_static(b"y")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_is_too_large_was_served_all_the_same() {
    let small = PeerSettings { body_bytes_max: 1_000, ..settings("a") };
    let a = Node::start(small).await;
    let b = Node::start(settings("b")).await;
    b.peers.serve(1..=1, Arc::new(Serving(|_, _| Ok(Bytes::from(vec![0; 1_001])))));
    a.link(&[&b]).await;
    let result = a.call(&b, Lane::Log, 1, b"x").await;
    assert!(matches!(&result, Err(CallError::Lost(why)) if why.contains("1001 bytes")), "{result:?}");
}
