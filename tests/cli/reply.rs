//! `fastpaca reply`.

use std::io::Write;
use std::process::Stdio;

use serde_json::json;
use support::client::{Client, text_of};
use support::{small_node, test_dir, until};

use crate::run::{asking, fails, fed, given, succeeds, text};

#[tokio::test]
async fn standard_input_becomes_a_reply() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let client = Client::of(&server);
    let reply = |options: &[&str]| asking(&server, &[&["reply", "chat"], options].concat());
    assert!(fails(&mut reply(&[]), 1).contains("not found"));
    succeeds(&mut asking(&server, &["put", "chat"]));

    assert_eq!(fed(reply(&[]), "\u{feff}Grüße\n\ndata: 7\r\n"), "completed, appended #1: version 1\n");
    fed(reply(&[]), "\u{feff}Grüße".encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    let chunk = json!({"choices": [{"index": 0, "delta": {"content": "Hi"}, "finish_reason": "stop"}]});
    fed(reply(&["--format", "openai-chat"]), format!("data: {chunk}\n\ndata: [DONE]\n\n"));
    let damaged = given(reply(&[]), b"fine\nGr\xfc\xdfe");
    let said = text(&damaged.stderr);
    assert!(said.contains("line 2 is not UTF-8") && said.contains("failed, appended #4"), "{said}");
    assert_eq!(damaged.status.code(), Some(1));

    // The input stays open: text is sent as it arrives, and a stop ends the command.
    let mut live = reply(&["--reply", "live"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut input = live.stdin.take().unwrap();
    let path = "/v1/conversations/chat/replies/live";
    for (piece, next) in [(&b"caf\xc3"[..], 1), (b"\xa9", 2)] {
        input.write_all(piece).unwrap();
        until("the piece is a chunk", async || client.get(path).await.json["next"] == next).await;
    }
    assert!(fails(&mut reply(&[]), 1).contains("live"));
    client.post(&format!("{path}/stop"), &json!({})).await.expect(200);
    assert_eq!(text(&live.wait_with_output().unwrap().stdout), "stopped, appended #5: version 5\n");

    let log = client.log("chat").await;
    let texts: Vec<&str> = log.iter().map(text_of).collect();
    assert_eq!(texts, ["Grüße\n\ndata: 7", "Grüße", "Hi", "fine\nGr", "café"]);

    let commands = [(["append", "chat", "Wait"], "#6"), (["rewind", "chat", "5"], "rewound #6")];
    for (number, (command, said)) in commands.into_iter().enumerate() {
        let path = format!("/v1/conversations/chat/replies/r{number}");
        client.put(&path, &json!({"format": "text"})).await.expect(201);
        fails(&mut asking(&server, &command), 1);
        assert!(succeeds(asking(&server, &command).args(["--if-replying", "stop"])).starts_with(said));
        assert_eq!(client.get(&path).await.json["status"], "stopped");
    }
}
