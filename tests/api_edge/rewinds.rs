//! Rewinding the last messages: regenerating a reply, correcting a user message, and undo.

use reqwest::Method;
use reqwest::header::IF_MATCH;
use serde_json::{Value, json};
use support::client::Response;
use support::messages::tool_call;

use crate::harness::{Client, fresh};

async fn rewind(client: &Client, id: &str, body: Value) -> Response {
    client.send(Method::POST, &format!("{id}/rewind"), body).await
}

/// The texts that a model is shown.
async fn shown(client: &Client, id: &str) -> Vec<String> {
    let window = client.get(&format!("{id}/window")).await.expect(200).json;
    let messages = window["messages"].as_array().unwrap().iter();
    messages.map(|message| message["parts"][0]["text"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn a_reply_is_regenerated_and_a_user_message_corrected() {
    let client = Client::shared();
    let id = fresh("regenerated");
    client.create(&id).await;
    client.say_all(&id, ["A name for a cat?", "Mr Whiskers."].map(String::from)).await;
    let rewound = rewind(&client, &id, json!({"to_seq": 1})).await.expect(200).json;
    assert_eq!(client.seqs(&rewound), [2]);
    assert_eq!(client.entries(&rewound)[0]["parts"][0]["text"], "Mr Whiskers.");
    let range = ["version", "from_seq", "to_seq", "has_more"].map(|field| rewound[field].clone());
    assert_eq!(range, [json!(3), json!(2), json!(2), json!(false)]);
    client.say(&id, "Tofu.", 1).await;
    assert_eq!(shown(&client, &id).await, ["A name for a cat?", "Tofu."]);

    let rewound = rewind(&client, &id, json!({"to_seq": 0, "format": "openai-chat"})).await.expect(200).json;
    assert_eq!(client.seqs(&rewound), [1, 3], "what was rewound before is not told again");
    assert_eq!(client.entries(&rewound)[1]["message"]["content"], "Tofu.");
    client.say(&id, "A name for a dog?", 1).await;
    assert_eq!(shown(&client, &id).await, ["A name for a dog?"]);
    let explained = client.get(&format!("{id}/window?explain=true")).await.expect(200).json;
    let left_out = json!([{"from_seq": 1, "to_seq": 3, "reason": "taken_back"}]);
    assert_eq!(explained["left_out"], left_out);

    let log = client.get(&client.log(&id)).await.expect(200).json;
    assert_eq!(client.seqs(&log), [1, 2, 3, 4], "the log keeps everything");
    let before = client.get(&format!("{id}/window?at_version=2")).await.expect(200).json;
    assert_eq!(before["messages"].as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn the_newest_events_are_undone_one_by_one() {
    let client = Client::shared();
    let id = fresh("undone");
    client.create(&id).await;
    client.say_all(&id, (1..=4).map(|n| n.to_string())).await;
    let undo = json!({"to_seq": -1, "if_version": 4});
    assert_eq!(client.seqs(&rewind(&client, &id, undo.clone()).await.expect(200).json), [4]);
    rewind(&client, &id, undo).await.fails(409, "conflict");
    assert_eq!(client.seqs(&rewind(&client, &id, json!({"to_seq": -1})).await.expect(200).json), [3]);
    assert_eq!(client.seqs(&rewind(&client, &id, json!({"to_seq": -9})).await.expect(200).json), [1, 2]);
    let nothing = rewind(&client, &id, json!({"to_seq": -1})).await.expect(200).json;
    let expected = json!({"events": [], "version": 7, "from_seq": 1, "to_seq": 0, "has_more": false});
    assert_eq!(nothing, expected);
    assert_eq!(shown(&client, &id).await, [""; 0]);
}

#[tokio::test]
async fn what_cannot_be_rewound_is_rejected() {
    let client = Client::shared();
    let id = fresh("not-rewound");
    client.create(&id).await;
    let seen = client.get(&id).await.expect(200).header("etag").to_owned();
    client.say_all(&id, (1..=6).map(|n| n.to_string())).await;
    rewind(&client, &id, json!({"to_seq": 3})).await.expect(200);
    let within = rewind(&client, &id, json!({"to_seq": 5})).await;
    within.fails(400, "invalid_range");
    assert_eq!(within.json["covering"], json!({"from_seq": 4, "to_seq": 6}));
    let beyond = rewind(&client, &id, json!({"to_seq": 7})).await;
    beyond.fails(400, "invalid_range");
    assert!(beyond.json.get("covering").is_none());
    let wrong = rewind(&client, &id, json!({"to_seq": "1"})).await.fails(400, "invalid_request");
    assert!(wrong.starts_with("to_seq"), "{wrong}");
    rewind(&client, "nowhere", json!({"to_seq": 0})).await.fails(404, "not_found");
    let guarded = client.request(Method::POST, &format!("{id}/rewind")).header(IF_MATCH, seen);
    Response::of(guarded.json(&json!({"to_seq": 0}))).await.fails(412, "precondition_failed");
    Response::of(client.request(Method::DELETE, &id)).await.expect(204);
    rewind(&client, &id, json!({"to_seq": 0})).await.fails(409, "tombstoned");
}

/// Summaries that reach beyond what is left end, and those before them count again.
#[tokio::test]
async fn summaries_give_back_what_they_replaced() {
    let client = Client::shared();
    let id = fresh("lifted");
    client.create(&id).await;
    client.say_all(&id, (1..=9).map(|n| n.to_string())).await;
    let compact = async |to_seq: u64, text: &str| {
        let replacement = json!([{"role": "user", "content": text}]);
        let body = json!({"from_seq": 1, "to_seq": to_seq, "replacement": replacement});
        client.send(Method::POST, &format!("{id}/compact"), body).await.expect(200);
    };
    compact(3, "one to three").await;
    compact(7, "one to seven").await;
    assert_eq!(shown(&client, &id).await, ["one to seven", "8", "9"]);
    rewind(&client, &id, json!({"to_seq": 5})).await.expect(200);
    assert_eq!(shown(&client, &id).await, ["one to three", "4", "5"]);
    // A range in the middle is taken out.
    let out = json!({"from_seq": 4, "to_seq": 4, "replacement": []});
    client.send(Method::POST, &format!("{id}/compact"), out).await.expect(200);
    assert_eq!(shown(&client, &id).await, ["one to three", "5"]);
}

/// A tool is asked again: its call stays, and has only the new result.
#[tokio::test]
async fn requests_of_every_format_are_made_of_what_is_left() {
    let client = Client::shared();
    let id = fresh("rewound-request");
    client.create(&id).await;
    let call = tool_call("c1", "stock", "{}");
    let result = |text: &str| json!({"role": "tool", "tool_call_id": "c1", "content": text});
    let events = json!([{"role": "user", "content": "How many are in stock?"},
                        {"role": "assistant", "content": null, "tool_calls": [call]}, result("none at all"),
                        {"role": "assistant", "content": "There are none."}]);
    client.post(&id, json!({"events": events})).await.expect(201);
    rewind(&client, &id, json!({"to_seq": 2})).await.expect(200);
    client.post(&id, json!({"event": result("forty-one")})).await.expect(201);
    for format in crate::reduced::FORMATS {
        let next = client.get(&format!("{id}/window?format={format}")).await.expect(200).json;
        let request = next["request"].to_string();
        assert!(request.contains("forty-one") && request.contains("stock"), "{format}: {request}");
        assert!(!request.contains("none") && !request.contains("result of"), "{format}: {request}");
    }
}
