//! Links to the files of messages.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::until;

use super::{Guarded, KEYS, ROOT, address, after, client, get, in_path, secret, token};
use crate::harness::{Client, fresh};

/// The links in a response or a frame.
pub(super) fn links_in(json: &str) -> Vec<&str> {
    json.split('"').filter(|text| text.starts_with("/v1/") && text.contains("/files/")).collect()
}

/// A client without a credential, as an `<img>` is.
pub(super) fn anybody() -> Client {
    Client::new(address())
}

/// Creates a conversation with a message that has a file of each type. A file's content is its type.
async fn upload(backend: &Client, types: &[&str]) -> String {
    let id = format!("acme/{}", fresh("files"));
    let parts = types.iter().map(|kind| {
        json!({"type": "file", "mediaType": kind, "url": format!("data:{kind};base64,{}", STANDARD.encode(kind))})
    });
    let event = json!({"role": "user", "parts": Vec::from_iter(parts)});
    backend.post(&in_path(&id), json!({"create": {}, "event": event})).await.expect(201);
    id
}

async fn links(reader: &Client, id: &str) -> Vec<String> {
    let page = reader.get(&format!("{}/events?media=link", in_path(id))).await.expect(200);
    links_in(&page.text).into_iter().map(str::to_owned).collect()
}

#[tokio::test]
async fn a_file_is_served_as_data() {
    let backend = client(ROOT);
    let img = anybody();
    let files = [
        ("image/png", "image/png", "inline"),
        ("text/plain", "text/plain; charset=utf-8", "inline"),
        ("IMAGE/SVG+XML", "image/svg+xml", "attachment"),
        ("text/csv", "text/csv", "attachment"),
        ("application/vnd.ms-excel", "application/vnd.ms-excel", "attachment"),
        ("application/vnd.a+xml", "application/octet-stream", "attachment"),
        ("text/javascript", "application/octet-stream", "attachment"),
        ("text/html", "application/octet-stream", "attachment"),
        ("image/x+xml", "application/octet-stream", "attachment"),
    ];
    let links = links(&backend, &upload(&backend, &files.map(|(kind, ..)| kind)).await).await;
    for (at, (kind, served_as, disposition)) in files.into_iter().enumerate() {
        let file = get(&img, &links[at]).await.expect(200);
        let headers = ["content-type", "content-disposition", "x-content-type-options"];
        assert_eq!(headers.map(|name| file.header(name)), [served_as, disposition, "nosniff"]);
        assert!(file.header("content-security-policy").contains("sandbox"));
        assert_eq!(file.text, kind);
    }

    let with =
        async |name, value: &str| Response::of(img.raw(Method::GET, &links[0]).header(name, value)).await;
    with("if-none-match", get(&img, &links[0]).await.header("etag")).await.expect(304);
    for (range, text, served) in [("0-4", "image", "0-4"), ("-3", "png", "6-8"), ("5-99", "/png", "5-8")] {
        let part = with("range", &format!("bytes={range}")).await.expect(206);
        assert_eq!((&*part.text, part.header("content-range")), (text, &*format!("bytes {served}/9")));
    }
}

#[tokio::test]
async fn a_download_has_the_name_that_its_message_gives_it() {
    let backend = client(ROOT);
    let id = fresh("files");
    let long = "x".repeat(300) + ".csv";
    let names = [
        ("report.csv", "report.csv", "report.csv"),
        ("売上 1.csv", "__ 1.csv", "%E5%A3%B2%E4%B8%8A%201.csv"),
        ("../a\"\r\n.csv", ".._a___.csv", ".._a%22__.csv"),
        (&long[..], &long[104..], &long[104..]),
    ];
    let parts =
        names.map(|(name, ..)| json!({"type": "file", "filename": name, "url": "data:text/csv;base64,YQ=="}));
    backend.post(&id, json!({"create": {}, "event": {"role": "user", "parts": parts}})).await.expect(201);
    let links = links(&backend, &id).await;
    for (at, (_, ascii, encoded)) in names.into_iter().enumerate() {
        let expected = format!(r#"attachment; filename="{ascii}"; filename*=UTF-8''{encoded}"#);
        assert_eq!(get(&anybody(), &links[at]).await.expect(200).header("content-disposition"), expected);
    }
}

#[tokio::test]
async fn a_new_token_gets_the_same_links() {
    let id = upload(&client(ROOT), &["image/png"]).await;
    let links_until =
        async |exp: f64| links(&client(token("reader", json!({"conversation": id, "exp": exp}))), &id).await;
    let [first, second, third] =
        [links_until(after(600.0)).await, links_until(after(900.0)).await, links_until(after(1_200.0)).await];
    assert!(first == second || second == third, "only one hour can have ended between them");
    get(&anybody(), &second[0]).await.expect(200);
}

#[tokio::test]
async fn a_link_opens_its_one_file_until_that_is_redacted() {
    let backend = client(secret("acme"));
    let img = anybody();
    let types = ["image/png", "image/gif"];
    let id = upload(&backend, &types).await;
    let twin = upload(&backend, &types).await;
    let own = links(&backend, &id).await;
    let twins = links(&backend, &twin).await;
    let path_of = |link: &str| link.split_once('?').unwrap().0.to_owned();
    let link = &own[0];
    let path = path_of(&own[0]);
    let query = &link[path.len()..];
    for other in [
        path.clone(),
        path_of(&own[1]) + query,
        path_of(&twins[0]) + query,
        link.replace("/events/1/", "/events/2/"),
        link.replace("link=1", "link=2"),
        link.replace(&STANDARD_NO_PAD.encode("acme"), &STANDARD_NO_PAD.encode("writer")),
        format!("/v1/conversations/{}/events/1{query}", in_path(&id)),
    ] {
        get(&img, &other).await.expect(401);
    }
    get(&img, link).await.expect(200);
    get(&backend, &path).await.expect(200);

    // The link is that of the original, which the redaction of its copy must reach.
    for (route, to_seq) in [("rewind", 0), ("switch", 1)] {
        backend
            .send(Method::POST, &format!("{}/{route}", in_path(&id)), json!({"to_seq": to_seq}))
            .await
            .expect(200);
    }
    backend.send(Method::DELETE, &format!("{}/events/2", in_path(&id)), json!({})).await.expect(202);
    get(&img, link).await.fails(404, "not_found");
}

#[tokio::test]
async fn a_link_ends_with_its_token_or_key_but_may_still_come_back() {
    let node = Guarded::start(&KEYS, |_| {});
    let backend = node.client(ROOT);
    let img = Client::new(node.server.address);
    let id = upload(&backend, &["image/png"]).await;
    let link_for = async |credential: String| links(&node.client(credential), &id).await.remove(0);
    let brief = link_for(token("writer", json!({"conversation": id, "follow_until": after(1.0)}))).await;
    until("the link expires", async || get(&img, &brief).await.status == 401).await;
    let event = json!({"role": "user", "parts": [{"type": "file", "mediaType": "image/png", "url": brief}]});
    backend.post(&in_path(&id), json!({"event": event})).await.expect(201);
    let log = backend.get(&format!("{}/events", in_path(&id))).await.json;
    assert_eq!(log["events"][1]["parts"], log["events"][0]["parts"]);

    let revoked =
        [link_for(secret("reader")).await, link_for(token("reader", json!({"conversation": id}))).await];
    let kept = link_for(secret("writer")).await;
    for link in &revoked {
        get(&img, link).await.expect(200);
    }
    node.set_keys(&KEYS[1..]);
    for link in &revoked {
        until("the key is revoked", async || get(&img, link).await.status == 401).await;
    }
    get(&img, &kept).await.expect(200);
}

#[tokio::test]
async fn a_link_in_a_history_stands_for_its_file_in_every_format() {
    let backend = client(secret("acme"));
    let data = STANDARD.encode("the bytes of a photo");
    let url = format!("data:image/png;base64,{data}");
    let source = json!({"type": "base64", "media_type": "image/png", "data": data});
    for (format, field, part) in [
        ("openai-chat", "content", json!({"type": "image_url", "image_url": {"url": url}})),
        ("openai-responses", "content", json!({"type": "input_image", "image_url": url})),
        ("anthropic", "content", json!({"type": "image", "source": source})),
        ("gemini", "parts", json!({"inlineData": {"mimeType": "image/png", "data": data}})),
        ("gemini-interactions", "content", json!({"type": "image", "mime_type": "image/png", "data": data})),
        ("bedrock", "content", json!({"image": {"format": "png", "source": {"bytes": data}}})),
        ("ai-sdk", "parts", json!({"type": "file", "mediaType": "image/png", "url": url})),
    ] {
        let [id, copy] = ["files", "copy"].map(|name| format!("acme%2F{}", fresh(name)));
        let mut message = json!({"role": "user", field: [part]});
        if format == "ai-sdk" {
            message["id"] = json!("m");
        } else if format == "gemini-interactions" {
            message = json!({"type": "user_input", field: [part]});
        }
        let append = |event: &Value| json!({"create": {}, "format": format, "event": event});
        let read =
            async |path: String| backend.get(&format!("{path}format={format}")).await.json["message"].take();
        backend.post(&id, append(&message)).await.expect(201);
        let linked = read(format!("{id}/events/1?media=link&")).await;
        assert_eq!(get(&anybody(), links_in(&linked.to_string())[0]).await.text, "the bytes of a photo");

        let history = json!({"format": format, "messages": [linked]});
        backend.send(Method::POST, &format!("{id}/sync"), history).await.expect(200);
        backend.post(&copy, append(&linked)).await.expect(201);
        assert_eq!(read(format!("{copy}/events/1?")).await, message);
        client(secret("other")).post("other%2Fcopy", append(&linked)).await.fails(403, "forbidden");
        // A model must never get the link in place of the file.
        backend.send(Method::POST, &format!("{copy}/compact"), json!({"replacement": [linked]})).await;
        assert!(backend.get(&format!("{copy}/window")).await.text.contains(&data), "{format}");
    }
}

#[tokio::test]
async fn a_link_to_another_conversation_needs_its_signature_unless_the_file_is_there_already() {
    let backend = client(secret("acme"));
    let source = upload(&backend, &["image/png"]).await;
    let signed = links(&backend, &source).await.remove(0);
    let unsigned = signed.split_once('?').unwrap().0;
    let mut other = links(&backend, &upload(&backend, &["image/gif"]).await).await;
    let wrongly_signed = format!("{unsigned}?{}", other.remove(0).split_once('?').unwrap().1);
    let message = |id: &str, url: &str| json!({"id": id, "role": "user", "parts": [{"type": "file", "mediaType": "image/png", "url": url}]});
    let append = |event: Value| json!({"format": "ai-sdk", "event": event});
    let [id, fork] = ["files", "fork"].map(|name| format!("acme%2F{}", fresh(name)));
    let sync = async |messages: &[Value]| {
        backend
            .send(Method::POST, &format!("{id}/sync"), json!({"format": "ai-sdk", "messages": messages}))
            .await
    };
    backend.create(&id).await;
    for link in [unsigned, &wrongly_signed] {
        assert!(
            backend.post(&id, append(message("a", link))).await.fails(403, "forbidden").contains("signature")
        );
        assert!(sync(&[message("a", link)]).await.fails(400, "invalid_request").contains("signature"));
    }
    assert_eq!(backend.get(&id).await.json["last_seq"], 0);

    let hello = json!({"id": "h", "role": "user", "parts": [{"type": "text", "text": "Hello"}]});
    sync(&[hello.clone(), message("a", &signed)]).await.expect(201);
    let synced = sync(&[hello, message("a", unsigned), message("b", unsigned)]).await.expect(201);
    assert_eq!(synced.json["appended"], json!([3]));
    backend.put(&fork, json!({"fork_of": {"id": source, "at_seq": 1}})).await.expect(201);
    for id in [id, fork, in_path(&source)] {
        backend.post(&id, append(message("c", unsigned))).await.expect(201);
        let stored = backend.get(&format!("{id}/events/c")).await.text;
        assert!(stored.contains(&STANDARD.encode("image/png")), "{stored}");
    }
}
