//! The claims of tokens, their expiry during streams, and the limits on users.

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::jwt;

use super::{Guarded, KEYS, ROOT, address, after, claims, client, get, in_path, secret, socket, token};
use crate::harness::{Client, fresh, shared};
use crate::streams::Events;

#[tokio::test]
async fn only_a_correctly_signed_token_is_told_what_is_wrong() {
    client(ROOT).create("acme%2Fclaims").await;
    let ask = async |token: String| client(token).get("acme%2Fclaims").await;
    let with = |mut more: Value| {
        more.as_object_mut().unwrap().entry("conversation").or_insert("acme/claims".into());
        token("acme", more)
    };
    for accepted in [
        json!({"exp": after(-5.0)}),
        json!({"exp": after(3_600.0) as u64, "follow_until": after(3_600.0)}),
        json!({"aud": ["billing", "fastpaca"], "iat": 1, "jti": "x", "nbf": after(0.0), "prefix": null}),
    ] {
        assert_eq!(ask(with(accepted)).await.expect(200).header("cache-control"), "private, no-cache");
    }
    ask(with(json!({"exp": after(-11.0)}))).await.fails(401, "token_expired");
    for (wrong, named) in [
        (json!({"aud": "billing"}), "aud"),
        (json!({"sub": 42}), "sub"),
        (json!({"exp": null}), "exp"),
        (json!({"exp": "soon"}), "exp"),
        (json!({"exp": after(3_700.0)}), "an hour"),
        (json!({"follow_until": after(3_700.0)}), "an hour"),
        (json!({"nbf": after(50.0)}), "nbf"),
        (json!({"conversation": null}), "exactly one"),
        (json!({"prefix": "acme/"}), "exactly one"),
        (json!({"conversation": null, "prefix": "acme/cl"}), "end in /"),
        (json!({"conversation": "other/claims"}), "prefix of its key"),
        (json!({"see": "everything"}), "see"),
        (json!({"metadata": "title"}), "metadata"),
        (json!({"stop": "yes"}), "stop"),
    ] {
        let message = ask(with(wrong.clone())).await.fails(401, "unauthorized");
        assert!(message.contains(named), "{wrong}: {message}");
    }

    let unexplained = ask("nonsense".into()).await.fails(401, "unauthorized");
    let good = claims(json!({"conversation": "acme/claims"}));
    let headed = |header: Value| jwt::sign(&header, &good, &secret("acme"));
    let unsigned = headed(json!({"alg": "none", "kid": "acme"}));
    for forged in [
        format!("{}.", unsigned.rsplit_once('.').unwrap().0),
        unsigned,
        headed(json!({"alg": "HS512", "kid": "acme"})),
        headed(json!({"alg": "RS256", "kid": "acme"})),
        headed(json!({"alg": "HS256"})),
        headed(json!({"alg": "HS256", "kid": "writer"})),
        headed(json!({"alg": "HS256", "kid": "unknown"})),
        headed(json!({"alg": "HS256", "kid": "acme", "jwk": {"kty": "oct", "k": "AAAA"}})),
        headed(json!({"alg": "HS256", "kid": "acme", "jku": "keys.json"})),
        jwt::sign(&json!({"alg": "HS256", "kid": "acme"}), &claims(json!({"exp": 1})), "another secret"),
        with(json!({"padding": "x".repeat(2_048)})),
    ] {
        assert_eq!(ask(forged.clone()).await.fails(401, "unauthorized"), unexplained, "{forged}");
    }
}

#[tokio::test]
async fn a_token_in_a_url_is_short_lived_and_for_one_conversation() {
    let client = Client::new(address());
    for wrong in [
        json!({"conversation": "a/b", "exp": after(90.0)}),
        json!({"conversation": "a/b", "stop": true}),
        json!({"prefix": "a/"}),
    ] {
        let request = client.request(Method::GET, &format!("a%2Fb/stream?token={}", token("writer", wrong)));
        let origin = format!("http://{}", shared());
        let rejected = Response::of(request.header("origin", &origin)).await;
        assert!(rejected.fails(401, "unauthorized").contains("in a URL"));
        assert_eq!(rejected.header("access-control-allow-origin"), origin, "a page can read why");
    }
}

#[tokio::test]
async fn a_stream_ends_at_follow_until_with_the_cursor_to_resume_from() {
    let id = fresh("expiry");
    let backend = client(ROOT);
    backend.create(&id).await;
    backend.say(&id, "first", 1).await;
    let until = |seconds| token("reader", json!({"conversation": id, "follow_until": after(seconds)}));
    let mut cursor = json!(0);
    let mut seqs = Vec::new();
    // On a busy machine, a stream may expire before its first frame.
    while seqs.len() < 2 {
        let mut stream = socket(address(), &format!("{id}/stream?cursor={cursor}"), &until(0.3)).await;
        let closed = loop {
            match stream.next().await {
                Ok(frame) if frame["type"] == "event" => seqs.push(frame["seq"].as_u64().unwrap()),
                Ok(frame) => {
                    assert_eq!(frame, json!({"type": "expired", "version": seqs.len()}));
                    cursor = frame["version"].clone();
                }
                Err(closed) => break closed.unwrap(),
            }
        };
        assert_eq!((u16::from(closed.code), closed.reason.as_str()), (1008, &*format!("cursor={cursor}")));
        backend.say(&id, "while the client was away", 1).await;
    }
    assert_eq!(seqs, Vec::from_iter(1..=seqs.len() as u64));

    let version = backend.get(&id).await.json["version"].as_u64().unwrap();
    let page = Client::new(address());
    let mut events = Events::open(&page, &id, &format!("?token={}", until(0.1)), None).await;
    assert_eq!(events.next().await, Some((version, json!({"type": "expired", "version": version}))));
    assert_eq!(events.next().await, None);
}

#[tokio::test]
async fn a_user_has_limits_that_new_tokens_do_not_reset() {
    let id = format!("acme/{}", fresh("limits"));
    let path = in_path(&id);
    client(ROOT).create(&path).await;
    let of = |key: &str, sub: &str| token(key, json!({"conversation": id, "sub": sub}));
    let http = Client::new(address());
    let ask = |token: String| Response::of(http.request(Method::GET, &path).bearer_auth(token));
    let mut admitted = 0;
    let rejected = loop {
        let responses = join_all((0..20).map(|_| ask(of("acme", "busy")))).await;
        admitted += responses.iter().filter(|response| response.status == 200).count();
        assert!(admitted < 10_000, "there is no limit");
        if let Some(rejected) = responses.into_iter().find(|response| response.status != 200) {
            break rejected;
        }
    };
    rejected.fails(429, "rate_limited");
    assert!(admitted >= 100, "{admitted}");
    ask(of("acme", "calm")).await.expect(200);
    ask(of("reader", "busy")).await.expect(200);

    let stream = format!("{path}/stream");
    let _open = join_all((0..16).map(async |_| socket(address(), &stream, &of("acme", "tabs")).await)).await;
    let poll = format!("{path}/events?cursor=0&wait=0");
    assert!(client(of("acme", "tabs")).get(&poll).await.fails(429, "rate_limited").contains("streams"));
    client(of("acme", "calm")).get(&poll).await.expect(200);
}

#[tokio::test]
async fn tokens_leave_room_for_backends_and_count_against_the_rate_of_their_key() {
    let keys = [KEYS[0], ("slow", "rights = [\"read\"]\nrequests_per_second = 1")];
    let node = Guarded::start(&keys, |config| config.stream_max_connections = 4);
    node.client(ROOT).create("a").await;
    let of = |key| token(key, json!({"conversation": "a"}));
    let _open =
        join_all((0..3).map(async |_| socket(node.server.address, "a/stream", &of("reader")).await)).await;
    node.client(of("reader")).get("a/events?cursor=0&wait=0").await.fails(429, "rate_limited");
    node.client(secret("reader")).get("a/events?cursor=0&wait=0").await.expect(200);

    let callers = [secret("slow"), of("slow"), of("slow"), of("slow")].map(|caller| node.client(caller));
    let responses = join_all(callers.iter().map(|caller| get(caller, "/v1/conversations/a"))).await;
    let rejected =
        responses.iter().find(|response| response.status != 200).expect("one a second is admitted");
    assert!(rejected.fails(429, "rate_limited").starts_with("This key"));
}

#[tokio::test]
async fn a_key_and_its_tokens_share_a_limit_on_streams() {
    const POLL: &str = "a/events?cursor=0&wait=0";
    let capped = |streams| format!("rights = [\"write\"]\nmax_streams = {streams}");
    let node = Guarded::start(&[KEYS[0], ("leaky", &capped(2))], |_| {});
    let (key, of_user) = (secret("leaky"), token("leaky", json!({"conversation": "a"})));
    let backend = node.client(&key);
    backend.create("a").await;
    let first = backend.raw(Method::GET, "/v1/conversations/a/stream").header("accept", "text/event-stream");
    let first = first.send().await.unwrap();
    assert_eq!(first.status(), 200);
    let _second = socket(node.server.address, "a/stream", &of_user).await;
    for caller in [&key, &of_user] {
        assert!(node.client(caller).get(POLL).await.fails(429, "rate_limited").starts_with("This key"));
    }
    node.client(secret("reader")).get(POLL).await.expect(200);
    let begun = backend.put("a/replies/r", json!({"format": "text"})).await.expect(201).json;
    let chunks = format!("a/replies/r/chunks?writer={}&from=0", begun["writer"].as_str().unwrap());
    backend.send(Method::POST, &chunks, json!({"chunks": ["Hi"]})).await.expect(200);

    drop(first);
    support::until("the stream is released", async || backend.get(POLL).await.status == 200).await;
    // The stream that is still open counts against the new limit.
    node.set_keys(&[("leaky", &capped(1))]);
    support::until("the lower limit applies", async || backend.get(POLL).await.status == 429).await;
}
