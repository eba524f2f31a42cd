//! `import` and `append --ndjson` keep each date, or reject their file. They never replace a date with today.

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use support::client::http_client;
use support::messages::user;

use crate::files::Desk;
use crate::run::{fails, fed, given, json_of, succeeds, text};

const RAILS: &str = "2024-03-01 09:00:00 UTC";
const ISO: &str = "2024-03-01T09:00:00Z";

fn ndjson(lines: &[Value]) -> String {
    lines.iter().map(|line| line.to_string() + "\n").collect()
}

fn dated(mut message: Value, at: impl Into<Value>) -> Value {
    message["created_at"] = at.into();
    message
}

fn file(id: &str, messages: &[Value]) -> String {
    ndjson(&[json!({"conversation": {"id": id}})]) + &ndjson(messages)
}

#[test]
fn the_spellings_of_databases_and_languages_are_read() {
    const BERLIN: &str = "2024-03-01T10:00:00+01:00";
    const UTC: &str = "2024-03-01T09:00:00+00:00";
    let unchanged =
        ["2024-03-01 10:00:00+01", "2024-03-01 09:00:00.000000", ISO].map(|it| (json!(it), json!(it)));
    let converted = [
        (json!(RAILS), json!(UTC)),
        (json!("2024-03-01 10:00:00 +0100"), json!(BERLIN)),
        (json!("2024-03-01 10:00:00.000 +0100 CET"), json!(BERLIN)),
        (json!("2024/03/01 10:00:00 +0100"), json!(BERLIN)),
        (json!("Fri, 01 Mar 2024 09:00:00 GMT"), json!(UTC)),
        (json!("Fri, 01 Mar 2024 10:00:00.000000000 CET +01:00"), json!(BERLIN)),
        (json!("Fri Mar 01 2024 10:00:00 GMT+0100 (Central European Standard Time)"), json!(BERLIN)),
        (json!("Fri Mar 01 09:00:00 2024 UTC"), json!(UTC)),
        (json!("March 01, 2024 09:00"), json!(UTC)),
        (json!({"$date": ISO}), json!(ISO)),
        (json!({"$date": 1_709_283_600_000_u64}), json!(ISO)),
        (json!({"$date": {"$numberLong": "1709283600000"}}), json!(ISO)),
        (json!("1709283600000"), json!(1_709_283_600_000_u64)),
        (json!(1_709_283_600_000_000_u64), json!(ISO)),
        (json!(1_709_283_600_000_000_000_u64), json!(ISO)),
        (json!(2_460_370.875), json!(ISO)),
        (json!(45_352.375), json!(ISO)),
        (json!("45352.375"), json!(ISO)),
    ];
    let desk = Desk::new();
    for (number, (at, stored)) in unchanged.into_iter().chain(converted).enumerate() {
        let id = format!("chat-{number}");
        let begins = json!({"conversation": {"id": id, "created_at": at, "updated_at": at}});
        fed(desk.run(&["import"]), ndjson(&[begins, dated(user("Hi"), at.clone())]));
        assert_eq!(desk.log(&id)[0]["created_at"], stored, "{at}");
        fed(
            desk.run(&["append", "appended", "--create", "--ndjson"]),
            ndjson(&[dated(user("Hi"), at.clone())]),
        );
        assert_eq!(desk.log("appended")[number]["created_at"], stored, "{at}");
        let described = json_of(&succeeds(&mut desk.run(&["get", &id, "--json"])));
        assert_eq!([&described["created_at"], &described["updated_at"]], ["2024-03-01T09:00:00.000Z"; 2]);
    }
    fed(desk.run(&["import"]), file("undated", &[user("a"), dated(user("b"), ""), dated(user("c"), ())]));
    assert_eq!(desk.log("undated").len(), 3);
}

#[test]
fn an_ambiguous_date_is_rejected_before_anything_is_stored() {
    let desk = Desk::new();
    let texts =
        ["03/01/2024 09:00:00", "03/01/24", "2024-03-01 09:00:00 CST", "2024-02-30", "0000-00-00", "2024"];
    for at in
        texts.map(Value::from).into_iter().chain([json!(20_240_301), json!(true), json!({"seconds": 1})])
    {
        let message = dated(json!({"id": "b", "role": "user", "content": "Hi"}), at.clone());
        let child = json!({"parent": "a", "event": message});
        for line in [message, child, json!({"conversation": {"id": "next", "updated_at": at}})] {
            let lines = [json!({"id": "a", "role": "user", "content": "Hi"}), line];
            let said = desk.rejects(&["import"], file("chat", &lines));
            assert!(said.contains(&format!("line 3: the date {at} is ambiguous")), "{said}");
        }
    }
    let message = json!({"uuid": "m", "sender": "human", "text": "Hi", "created_at": "03/01/2024"});
    let of_claude = json!([{"uuid": "chat", "chat_messages": [message]}]).to_string();
    let output = given(desk.run(&["import"]), of_claude.as_bytes());
    assert!(!output.status.success() && text(&output.stderr).contains("is ambiguous"), "{output:?}");
    fails(&mut desk.run(&["get", "chat"]), 1);
}

#[test]
fn an_append_with_an_ambiguous_date_stores_nothing() {
    let desk = Desk::new();
    let lines = ndjson(&[user("Hi"), dated(user("Hi"), "03/01/2024")]);
    let said = desk.rejects(&["append", "chat", "--create", "--ndjson", "--file"], lines);
    assert!(said.contains("line 2: the date \"03/01/2024\" is ambiguous"), "{said}");
    fails(&mut desk.run(&["get", "chat"]), 1);
}

/// Stores messages as `import` did up to release 0.7.0, and `append` up to 0.8.0: unchanged, and under the
/// key of that batch.
fn store_unconverted(desk: &Desk, id: &str, messages: &[Value]) {
    let events = ndjson(messages).trim_end().replace('\n', ",");
    let digest = Sha256::digest(format!("{id}\n1\n{events}"));
    let key: String = digest[..16].iter().map(|byte| format!("{byte:02x}")).collect();
    succeeds(&mut desk.run(&["put", id]));
    let request = http_client().build().unwrap().post(desk.url(&format!("/v1/conversations/{id}/events")));
    let body = format!(r#"{{"events":[{events}],"idempotency_key":"bulk-{key}"}}"#);
    let send = async { request.header("content-type", "application/json").body(body).send().await };
    assert_eq!(tokio::runtime::Runtime::new().unwrap().block_on(send).unwrap().status(), 201);
}

#[test]
fn lines_that_were_appended_once_with_an_unread_date_are_not_appended_again() {
    let desk = Desk::new();
    let messages = [user("Hi"), dated(user("Hi"), RAILS)];
    store_unconverted(&desk, "old", &messages);
    for id in ["old", "new", "new"] {
        fed(desk.run(&["append", id, "--create", "--ndjson", "--once"]), ndjson(&messages));
        assert_eq!(desk.log(id).len(), 2, "{id}");
    }
}

#[test]
fn messages_that_were_stored_with_an_unread_date_are_not_duplicated() {
    let desk = Desk::new();
    let messages = |at: &str| {
        [user("Secret"), user("Hi"), json!({"type": "reasoning", "summary": []})].map(|it| dated(it, at))
    };
    succeeds(&mut desk.run(&["append", "continued", "--create", "Before the import"]));
    for id in ["imported", "continued"] {
        store_unconverted(&desk, id, &messages(RAILS));
    }
    succeeds(&mut desk.run(&["erase", "imported", "--event", "1"]));
    for (id, at, count) in [("imported", RAILS, 3), ("imported", ISO, 3), ("continued", RAILS, 4)] {
        fed(desk.run(&["import"]), file(id, &messages(at)));
        assert_eq!(desk.log(id).len(), count, "{id}, {at}");
    }
}

#[test]
fn an_export_imports_whatever_its_messages_have_as_a_date() {
    let desk = Desk::new();
    fed(desk.run(&["append", "a", "--create", "--ndjson"]), ndjson(&[dated(user("Hi"), "yesterday")]));
    fed(desk.run(&["import", "--prefix", "copy-"]), succeeds(&mut desk.run(&["export", "a"])));
    assert_eq!(desk.log("copy-a")[0]["created_at"], "yesterday");
}

/// A row as Prisma or Drizzle writes it.
fn row(role: &str, at: &str) -> Value {
    json!({"role": role, "content": "Hi", "createdAt": at})
}

#[test]
fn dates_and_settings_in_camel_case_are_read() {
    let desk = Desk::new();
    let rows = [row("user", RAILS), dated(row("user", "2020-01-01"), ISO)];
    let chat = json!({"id": "imported", "createdAt": RAILS, "updatedAt": ISO, "tokenBudget": 500});
    fed(desk.run(&["import"]), ndjson(&[json!({"conversation": chat})]) + &ndjson(&rows));
    fed(desk.run(&["append", "appended", "--create", "--ndjson"]), ndjson(&rows));
    for event in [desk.log("imported"), desk.log("appended")].concat() {
        let at: jiff::Timestamp = event["created_at"].as_str().unwrap().parse().unwrap();
        assert_eq!(at.to_string(), ISO);
    }
    let chat = json_of(&succeeds(&mut desk.run(&["get", "imported", "--json"])));
    assert_eq!([&chat["created_at"], &chat["updated_at"]], ["2024-03-01T09:00:00.000Z"; 2]);
    assert_eq!(chat["token_budget"], 500);

    let expiring = ndjson(&[json!({"conversation": {"id": "a", "expiresAt": ISO}})]);
    for (input, said) in [(file("a", &[row("user", "03/01/2024")]), "ambiguous"), (expiring, "`expires_at`")]
    {
        let output = given(desk.run(&["import"]), input.as_bytes());
        assert!(!output.status.success() && text(&output.stderr).contains(said), "{output:?}");
    }
}

#[test]
fn rows_that_the_last_release_has_loaded_are_not_loaded_again() {
    let desk = Desk::new();
    let rows = [row("user", ISO), row("assistant ", ISO)];
    succeeds(&mut desk.run(&["append", "continued", "--create", "Before the import"]));
    for id in ["appended", "continued"] {
        store_unconverted(&desk, id, &rows);
    }
    // The log keeps the role of a copy, as release 0.9.0 kept that of any message.
    let copy = |row: &Value| {
        let parts = json!([{"type": "text", "text": "Hi"}]);
        json!({"seq": 1, "role": row["role"], "parts": parts, "metadata": {}, "createdAt": ISO})
    };
    store_unconverted(&desk, "imported", &rows.each_ref().map(copy));
    fed(desk.run(&["append", "appended", "--ndjson", "--once"]), ndjson(&rows));
    for id in ["continued", "imported", "new", "new"] {
        fed(desk.run(&["import"]), file(id, &rows));
    }
    assert_eq!(["appended", "continued", "imported", "new"].map(|id| desk.log(id).len()), [2, 3, 2, 2]);

    fed(desk.run(&["import", "--prefix", "copy-"]), succeeds(&mut desk.run(&["export", "imported"])));
    let roles = ["copy-imported", "new"].map(|id| desk.log(id)[1]["role"].clone());
    assert_eq!(roles, ["assistant ", "assistant"]);
}
