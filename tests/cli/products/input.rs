//! Lines that name their parents, and files that cannot be read.

use super::*;

#[tokio::test]
async fn lines_name_their_parents() {
    let event = |id: &str| json!({"id": id, "role": "user", "content": id, "parent": "its own field"});
    let child = |id: &str, parent: Value| json!({"parent": parent, "event": event(id)});
    let file = |first: Value, lines: &[Value]| {
        lines.iter().fold(json!({"conversation": first}).to_string(), |file, line| format!("{file}\n{line}"))
    };
    let item = json!({"id": "call", "type": "function_call", "call_id": "c", "name": "f", "arguments": "{}"});
    let lines = [event("q1"), event("a1"), child("q2", Value::Null), item, child("a2", json!("q1"))];
    let desk = Desk::new();
    desk.import(format!(
        "{}\n{}",
        file(json!({"id": "a"}), &lines),
        file(json!({"id": "b", "leaf": "a1"}), &lines)
    ));
    assert_eq!([desk.page("a").await, desk.page("b").await], ["q1(q1,q2) a2(a1,a2)", "q1(q1,q2) a1(a1,a2)"]);
    for _ in 0..2 {
        assert_eq!(desk.import(file(json!({"id": "a"}), &lines))["deduped"], 5);
        succeeds(&mut asking(&desk.server, &["erase", "a", "--event", "5"]));
    }

    for (lines, why) in [
        (vec![child("a", json!("b"))], r#"line 2: no event of this conversation has the id "b""#),
        (vec![child("a", json!(7))], "line 2: `parent` must be"),
        (vec![child("a", json!("b")), event("b")], "circle"),
        (vec![child("a", Value::Null), event("a")], r#"two messages have the id "a""#),
        (
            vec![json!({"role": "user", "content": "a"}), child("b", Value::Null)],
            "line 2: if lines name their parents",
        ),
    ] {
        let said = desk.rejects(file(json!({"id": "c"}), &lines));
        assert!(said.contains(why) && said.contains("Nothing was imported"), "{said}");
    }
}

#[test]
fn a_file_that_cannot_be_read_gets_its_cause() {
    let desk = Desk::new();
    let chats =
        json!([chatgpt("a", "q", &[("q", "root", "user", Value::Null)]), chatgpt("b", "q", &[])]).to_string();
    let zip = zipped(&[("conversations.json", chats.as_bytes())]);
    for (file, cause) in [
        (
            chats.as_bytes()[..chats.len() - 9].to_vec(),
            "cut off in the chat that begins on line 1. The conversation before it is imported",
        ),
        (zip[..zip.len() / 2].to_vec(), "the zip is damaged or incomplete"),
        (zipped(&[("projects.json", b"[]")]), "its only file (projects.json) has no chats"),
        (zipped(&[("part-1.zip", &zip)]), "other zips, such as part-1.zip"),
        (zipped(&[("conversations.json", &vec![b' '; 17 << 20])]), "more than 200 times its size"),
        (b"<!DOCTYPE html>\n<html>".to_vec(), "a web page"),
        (b"\x1f\x8b\x08".to_vec(), "gzip"),
        (b"[ ]\n".to_vec(), "no chats"),
    ] {
        let said = desk.rejects(file);
        assert!(said.contains(cause), "{said}");
    }
}
