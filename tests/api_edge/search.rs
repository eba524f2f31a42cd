//! Search, and the filters of a user's list of chats.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::messages::tool_call;

use crate::harness::{Client, TestServer, fresh};

/// A user, whose chats have IDs that begin with the user's name.
struct User {
    client: Client,
    name: String,
}

impl User {
    fn of(client: Client) -> User {
        User { client, name: fresh("searcher") + "-" }
    }

    /// Creates a chat with these texts, and returns its ID.
    async fn chat(&self, name: &str, mut metadata: Value, texts: &[&str]) -> String {
        let id = format!("{}{name}", self.name);
        metadata["user"] = json!(self.name);
        self.client.put(&id, json!({"metadata": metadata})).await.expect(201);
        self.client.say_all(&id, texts.iter().map(|text| text.to_string())).await;
        id
    }

    async fn page(&self, query: &str) -> Response {
        let path = format!("/v1/conversations?metadata.user={}&{query}", self.name);
        Response::of(self.client.raw(Method::GET, &path)).await
    }

    /// The rows of all pages.
    async fn rows(&self, query: &str) -> Vec<Value> {
        let mut rows = Vec::new();
        let mut cursor = String::new();
        loop {
            let mut page = self.page(&format!("{query}{cursor}")).await.expect(200).json;
            rows.append(page["conversations"].as_array_mut().unwrap());
            let Some(next) = page["next_cursor"].as_str() else { return rows };
            cursor = format!("&cursor={next}");
        }
    }

    /// The names of the listed chats, in alphabetical order.
    async fn names(&self, query: &str) -> String {
        let rows = self.rows(query).await;
        let mut names =
            Vec::from_iter(rows.iter().map(|row| &row["id"].as_str().unwrap()[self.name.len()..]));
        names.sort_unstable();
        names.join(" ")
    }
}

#[tokio::test]
async fn words_are_found_in_any_script_and_case() {
    let user = User::of(Client::shared());
    let long = format!("{} Nadel {}", "ß😀".repeat(300), "İ".repeat(300));
    let texts =
        ["東京タワーへ行きたい ＡＢＣ", "Die STRASSE ist größer", "İSTANBUL ve ışık", "a \"b\"\nc\\d", &long];
    let id = user.chat("a", json!({}), &texts).await;
    // Python's `json.dumps` escapes everything but ASCII.
    let escaped = r#"{"event": {"role": "user", "content": "\u5982\u4f55\u90e8\u7f72"}}"#;
    Response::of(user.client.request(Method::POST, &user.client.log(&id)).body(escaped)).await.expect(201);

    for (q, seq, marked) in [
        ("タワー", 1, "タワー"),
        ("abc", 1, "ＡＢＣ"),
        ("straße", 2, "STRASSE"),
        ("GRÖSSER", 2, "größer"),
        ("grosser", 2, "größer"),
        ("%22ist+größer%22", 2, "ist größer"),
        ("istanbul", 3, "İSTANBUL"),
        ("IŞIK", 3, "ışık"),
        ("c%5Cd", 4, "c\\d"),
        ("nadel", 5, "Nadel"),
        ("部署", 6, "部署"),
    ] {
        let hit = user.page(&format!("q={q}")).await.json["conversations"][0]["hit"].take();
        let [start, end] = ["start", "end"].map(|it| hit["matches"][0][it].as_u64().expect(q) as usize);
        let found = String::from_iter(hit["snippet"].as_str().unwrap().chars().take(end).skip(start));
        assert_eq!((&hit["seq"], &*found), (&json!(seq), marked));
        let page = user.client.get(&format!("{id}/events?q={q}")).await.expect(200).json;
        assert_eq!((user.client.seqs(&page), &page["events"][0]["hit"]), (vec![seq], &hit));
    }
    for q in ["u90e8", "%22größer+ist%22", "role", "text"] {
        assert_eq!(user.names(&format!("q={q}")).await, "", "{q}");
    }
    let terms = |count| Vec::from_iter((0..count).map(|n: u32| n.to_string())).join("+");
    for (q, status) in
        [(terms(16), 200), (terms(17), 400), ("x".repeat(1_024), 200), ("x".repeat(1_025), 400)]
    {
        user.page(&format!("q={q}")).await.expect(status);
    }
}

#[tokio::test]
async fn terms_may_be_anywhere_in_the_transcript_and_the_title() {
    let user = User::of(Client::shared());
    let id = user.chat("a", json!({"title": "Lisbon"}), &["tram", "ferry", "secret", "edited"]).await;
    user.chat("b", json!({}), &["tram and ferry", "tram"]).await;
    let call = tool_call("c", "f", "\"timetable\"");
    let events = json!([{"role": "assistant", "tool_calls": [call]},
        {"role": "tool", "tool_call_id": "c", "content": "hourly"}]);
    user.client.post(&id, json!({"rewind_to": 3, "events": events})).await.expect(201);
    user.client.send(Method::DELETE, &format!("{id}/events/3"), json!({})).await.expect(202);
    let summary = json!({"to_seq": 2, "summary": "summarised"});
    user.client.send(Method::POST, &format!("{id}/compact"), summary).await.expect(200);

    for (query, names) in [
        ("ferry+tram", "a b"),
        ("ferry+tram&limit=1", "a b"),
        ("ferry+lisbon+tram", "a"),
        ("ferry+bus", ""),
        ("%22tram+ferry%22", ""),
        ("title", ""),
        (&user.name, ""),
        ("secret&q_in=all", ""),
        ("edited&q_in=all", ""),
        ("summarised&q_in=all", ""),
        ("timetable", ""),
        ("hourly", ""),
        ("timetable+hourly&q_in=all", "a"),
        ("", "a b"),
    ] {
        assert_eq!(user.names(&format!("q={query}")).await, names, "{query}");
    }
    let hit = json!({"key": "title", "snippet": "Lisbon", "matches": [{"start": 3, "end": 6}]});
    assert_eq!(user.rows("q=bon").await[0]["hit"], hit);
    for (query, seqs) in [("r", &[2, 1][..]), ("tram+ferry", &[]), ("edited", &[]), ("edited&branch=4", &[4])]
    {
        let page = user.client.get(&format!("{id}/events?q={query}")).await.expect(200).json;
        assert_eq!(user.client.seqs(&page), seqs, "{query}");
    }
}

#[tokio::test]
async fn a_search_of_all_versions_finds_each_message_once() {
    let user = User::of(Client::shared());
    let id = user.chat("a", json!({}), &["day removed", "day one", "day tram"]).await;
    let change = async |route: &str, body| {
        let response = user.client.send(Method::POST, &format!("{id}/{route}"), body).await;
        assert!(response.is_success(), "{response:?}");
    };
    let reply = |text| json!({"id": "r", "role": "assistant", "content": text});
    change("compact", json!({"from_seq": 1, "to_seq": 1, "replacement": []})).await;
    change("events", json!({"format": "openai-chat", "rewind_to": 2, "event": reply("day draft")})).await;
    change("events", json!({"format": "openai-chat", "rewind_to": 2, "event": reply("day ferry")})).await;
    for to_seq in [3, 5, 3] {
        change("switch", json!({"to_seq": to_seq})).await;
    }

    let page = user.client.get(&format!("{id}/events?q=day&q_versions=all")).await.expect(200).json;
    assert_eq!(user.client.seqs(&page), [8, 7, 2]);
    assert_eq!(user.names("q=ferry").await, "");
    let hit = user.rows("q=ferry&q_versions=all").await[0]["hit"].take();
    assert_eq!((&hit["seq"], &hit["taken_back"]), (&json!(7), &json!(true)));
    let branch = user.client.get(&format!("{id}/events?branch=7")).await.expect(200).json;
    assert_eq!(user.client.seqs(&branch), [2, 7]);
    user.client.get(&format!("{id}/events?q=day&q_versions=all&branch=7")).await.expect(400);
}

#[tokio::test]
async fn a_cursor_stops_inside_a_long_conversation() {
    let user = User::of(Client::shared());
    user.chat("older", json!({}), &["first last"]).await;
    let id = user.chat("long", json!({}), &["first"]).await;
    for _ in 0..17 {
        user.client.say_all(&id, vec!["x".to_owned(); 1_000]).await;
    }
    user.client.say(&id, "last", 1).await;

    let page = user.page("q=first+last").await.expect(200).json;
    assert!(
        page["next_cursor"].is_string() && !page.to_string().contains(&format!("\"id\":\"{id}")),
        "{page}"
    );
    // The cursor must remember the term that an earlier page has found.
    assert_eq!(user.names("q=first+last").await, "long older");
    assert_eq!(user.names("q=first+absent").await, "");

    let mut pages = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = user.client.get(&format!("{id}/events?q=st{cursor}")).await.expect(200).json;
        pages.push(user.client.seqs(&page));
        cursor = format!("&cursor={}", page["next_cursor"]);
        if page["has_more"] == false {
            break;
        }
    }
    assert!(pages.len() > 2 && pages.concat() == [17_002, 1], "{pages:?}");
}

#[tokio::test]
async fn filters_match_tags_and_missing_keys_with_and_without_an_index() {
    let indexed =
        TestServer::start(|config| config.indexed_metadata = vec!["tags".into(), "archived".into()]);
    for client in [Client::shared(), Client::new(indexed.address)] {
        let user = User::of(client);
        let a = user.chat("a", json!({"tags": ["gone", "red"]}), &["tram"]).await;
        user.chat("b", json!({"tags": ["red", "red", 7], "archived": true}), &["tram"]).await;
        user.chat("c", json!({"tags": "blue", "archived": false}), &["ferry"]).await;
        user.chat("d", json!({"tags": Vec::from_iter(100..165)}), &["tram"]).await;
        let tags = json!({"tags": ["red", "blue"]});
        user.client.send(Method::PATCH, &format!("{a}/metadata?touch=false"), tags).await.expect(200);
        for (filter, names) in [
            ("metadata.tags=red", "a b"),
            ("metadata.tags=blue", "a c"),
            ("metadata.tags=gone", ""),
            ("metadata.tags=7", "b"),
            ("metadata.tags=163", "d"),
            ("metadata.tags=164", ""),
            ("metadata.tags=red&metadata.tags=blue", "a"),
            ("not.metadata.tags=red", "c d"),
            ("not.metadata.archived=true", "a c d"),
            ("not.metadata.archived=true&metadata.tags=red", "a"),
            ("not.metadata.archived=true&q=tram", "a d"),
        ] {
            for order in ["id", "updated&limit=1"] {
                assert_eq!(
                    user.names(&format!("{filter}&order={order}")).await,
                    names,
                    "{filter} by {order}"
                );
            }
        }

        let replying =
            async || Value::from_iter(user.rows("").await.iter().map(|row| row["replying"].clone()));
        user.client.put(&format!("{a}/replies/r"), json!({"format": "text"})).await.expect(201);
        assert_eq!(replying().await, json!([true, false, false, false]));
        user.client.send(Method::POST, &format!("{a}/replies/r/stop"), json!({})).await.expect(200);
        assert_eq!(replying().await, json!([false, false, false, false]));
    }
}
