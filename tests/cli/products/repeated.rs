//! An import into a server that has, or had, the conversation: it respects the changes of both sides.

use reqwest::Method;
use support::rng::Rng;

use super::*;

/// Later exports of one chat have more of a random tree, and each is imported.
#[tokio::test]
async fn a_repeated_import_adds_what_is_new_on_any_branch() {
    let desk = Desk::new();
    for seed in 0..4 {
        let mut rng = Rng::new(seed);
        let id = format!("chat-{seed}");
        let parents = Vec::from_iter((0..24).map(|at: usize| at.checked_sub(1 + rng.below(3))));
        let names = Vec::from_iter((0..24).map(|at| format!("m{at}")));
        for count in [8, 16, 24] {
            let node = |at: usize| {
                (&*names[at], parents[at].map_or("root", |parent| &names[parent]), "user", Value::Null)
            };
            let leaf = rng.below(count);
            let file = chatgpt(&id, &names[leaf], &Vec::from_iter((0..count).map(node))).to_string();
            assert_eq!(
                desk.import(&file),
                json!({"conversations": 1, "events": count, "deduped": count - 8})
            );

            let shown =
                |at: usize| match Vec::from_iter((0..count).filter(|other| parents[*other] == parents[at])) {
                    all if all.len() > 1 => {
                        format!("m{at}({})", Vec::from_iter(all.iter().map(|at| &*names[*at])).join(","))
                    }
                    _ => format!("m{at}"),
                };
            let mut path = Vec::from_iter(std::iter::successors(Some(leaf), |at| parents[*at]).map(shown));
            path.reverse();
            assert_eq!(desk.page(&id).await, path.join(" "), "seed {seed}, {count} messages");
            let described = desk.get(&id).await;
            assert_eq!(desk.import(&file)["deduped"], count);
            assert_eq!(desk.get(&id).await, described);
        }
    }
}

#[tokio::test]
async fn a_repeated_import_undoes_nothing_and_finishes_an_interrupted_one() {
    let desk = Desk::new();
    let reply = |id| (id, "q", "assistant", Value::Null);
    let nodes = [("q", "root", "user", Value::Null), reply("a1"), reply("a2"), reply("a3")];
    let file = |count: usize| chatgpt("c", "a1", &nodes[..count]).to_string();
    desk.import(file(3));
    desk.post("c/switch", json!({"to_seq": 3})).await;
    succeeds(&mut asking(&desk.server, &["erase", "c", "--event", "2"]));
    desk.import(file(3));
    assert_eq!(desk.page("c").await, "q a2(a1,a2)");
    desk.post("c/events", json!({"event": {"id": "own", "role": "user", "content": "Go on."}})).await;
    assert_eq!(desk.import(file(4))["deduped"], 3);
    assert_eq!(desk.page("c").await, "q a2(a1,a2,a3) own");
    assert_eq!(desk.get("c/events/2").await["erased"], true);

    // The server rejects the last version, after the others are stored.
    let mut nodes = nodes.clone();
    nodes[3].3 = saying(json!(vec!["part"; 1_025]));
    let good = chatgpt("good", "q", &nodes[..1]);
    let output = desk.attempt(json!([chatgpt("d", "a1", &nodes), {"title": "Odd"}, good]).to_string(), &[]);
    let said = text(&output.stderr);
    assert!(said.contains(r#"the chat "Bees" (d) is not imported"#) && said.contains(r#""Odd""#), "{said}");
    assert_eq!((output.status.code(), desk.page("good").await), (Some(3), "q".to_owned()));
    desk.import(chatgpt("d", "a1", &nodes[..3]).to_string());
    assert_eq!(desk.page("d").await, "q a1(a1,a2)");
    assert_eq!(desk.metadata("d").await, json!({"imported_from": "ChatGPT", "title": "Bees"}));
}

#[tokio::test]
async fn a_newer_export_keeps_or_names_what_was_changed_here() {
    let desk = Desk::new();
    let node = |id, parent, role| (id, parent, role, Value::Null);
    let nodes = [
        node("q", "root", "user"),
        node("a1", "q", "assistant"),
        node("a2", "q", "assistant"),
        node("more", "a1", "user"),
    ];
    let summary = json!({"from_seq": 1, "to_seq": 1, "summary": "Asked."});
    for (id, route, change, code, page) in [
        ("switched", "switch", json!({"to_seq": 3}), 0, "q a2(a1,a2)"),
        ("cleared", "rewind", json!({"to_seq": 0}), 3, ""),
        ("removed", "compact", json!({"from_seq": 4, "to_seq": 4, "replacement": []}), 3, "q"),
        ("summarised", "compact", summary, 0, "q a1(a1,a2) more"),
    ] {
        desk.import(chatgpt(id, "a1", &nodes[..3]).to_string());
        desk.post(&format!("{id}/{route}"), change).await;
        let output = desk.attempt(chatgpt(id, "more", &nodes).to_string(), &[]);
        assert_eq!((output.status.code(), &*desk.page(id).await), (Some(code), page), "{id}: {output:?}");
        assert_eq!(desk.get(id).await["metadata"].get("importing"), None, "{id}");
    }
    assert!(desk.get("summarised/window").await.to_string().contains("Asked."));
}

/// Two replies are edited, and a turn and the last reply are deleted.
const CHANGED_TRIP: [(&str, &str, &str); 4] =
    [("q1", "", "When?"), ("a0", "q1", "Later."), ("a1", "q1", "At ten."), ("q3", "a1", "Where?")];

#[tokio::test]
async fn only_a_newer_export_edits_and_removes_messages() {
    let desk = Desk::new();
    // Release 0.3.0 left no marker, and a rename hides when the chat had last changed.
    for (id, change) in
        [("new", json!({})), ("old", json!({"imported": null})), ("renamed", json!({"imported": null}))]
    {
        desk.import(open_webui(id, 1, "a3", &TRIP).to_string());
        let path = format!("/v1/conversations/{id}/metadata?touch={}", id == "renamed");
        desk.client.request(Method::PATCH, &path, Some(&change)).await.unwrap().expect(200);

        let summary = desk.import(open_webui(id, 2, "q3", &CHANGED_TRIP).to_string());
        assert_eq!([&summary["edited"], &summary["removed"]], [2, 3], "{id}: {summary}");
        assert_eq!(desk.parts(id).await, ["When?", "At ten.", "Where?"], "{id}");
        for (word, hits) in [("X123", 0), ("nine", 1), ("Later", 1)] {
            let found = desk.get(&format!("{id}/events?q={word}&q_versions=all")).await;
            assert_eq!(found["events"].as_array().unwrap().len(), hits, "{id}: {word}");
        }
        assert_eq!(desk.get(&format!("{id}/events/4")).await.get("erased"), None, "it is not redacted");

        let described = desk.get(id).await;
        for file in [
            open_webui(id, 1, "a3", &TRIP),
            open_webui(id, 2, "a3", &TRIP[..3]),
            open_webui(id, 2, "q3", &CHANGED_TRIP),
        ] {
            desk.import(file.to_string());
            assert_eq!(desk.get(id).await, described, "{id}");
        }
        let summary = desk.import(open_webui(id, 1, "a9", &[TRIP[0], ("a9", "q1", "Never.")]).to_string());
        assert_eq!([&summary["events"], &summary["deduped"]], [1, 1], "what is not stored is not counted");
        // It has only the open branch, and edits a reply again.
        let file = open_webui(
            id,
            3,
            "a4",
            &[TRIP[0], ("a1", "q1", "At six."), CHANGED_TRIP[3], ("a4", "q3", "Here.")],
        );
        assert_eq!(desk.import(file.to_string()).get("removed"), None, "{id}");
        assert_eq!(desk.parts(id).await, ["When?", "At six.", "Where?", "Here."], "{id}");
        assert!(desk.page(id).await.contains("a0"), "{id}");
    }
}

#[tokio::test]
async fn where_both_sides_have_changed_ours_stays() {
    let desk = Desk::new();
    let own = json!({"event": {"role": "assistant", "content": "Mine."}});
    let before = TRIP.map(|(.., text)| text);
    for (id, method, route, transcript) in [
        ("continued", Method::POST, "events", [&before[..1], &before[2..], &["Mine."]].concat()),
        ("edited", Method::PUT, "events/3", vec!["When?", "Mine.", "Where?"]),
        ("redacted", Method::DELETE, "events/3", vec!["When?", "data-erased", "Where?"]),
    ] {
        desk.import(open_webui(id, 1, "a3", &TRIP).to_string());
        let body = Some(&own).filter(|_| method != Method::DELETE);
        let changed = desk.client.request(method, &format!("/v1/conversations/{id}/{route}"), body).await;
        assert!(changed.unwrap().status < 300, "{id}");
        let output = desk.attempt(open_webui(id, 2, "q3", &CHANGED_TRIP).to_string(), &[]);
        let said = text(&output.stderr);
        assert!(
            output.status.success() && said.contains("changed here too") == (id != "redacted"),
            "{id}: {said}"
        );
        assert_eq!(desk.parts(id).await, transcript, "{id}");
    }
}

#[tokio::test]
async fn a_message_without_a_parent_finds_it_or_names_its_chat() {
    let desk = Desk::new();
    let mut chat = open_webui("lost", 1, "a1", &[("q1", "", "When?"), ("a1", "", "At nine.")]);
    let output = desk.attempt(chat.to_string(), &[]);
    assert_eq!(output.status.code(), Some(3));
    assert!(text(&output.stderr).contains("(lost) is not imported in full: some messages have lost"));
    chat["id"] = json!("listed");
    chat["chat"]["history"]["messages"]["q1"]["childrenIds"] = json!(["a1"]);
    desk.import(chat.to_string());
    assert_eq!(desk.page("listed").await, "q1 a1");
}

#[tokio::test]
async fn an_import_that_was_interrupted_on_another_branch_still_keeps_a_continued_chat() {
    let desk = Desk::new();
    desk.import(open_webui("c", 1, "a3", &TRIP).to_string());
    desk.post("c/events", json!({"event": {"id": "own", "role": "user", "content": "Go on."}})).await;
    let before = desk.parts("c").await;
    // So far, the import has noted where to stay, and has switched away to add a message.
    let importing = json!({"metadata": {"importing": desk.get("c").await["last_seq"]}});
    desk.client
        .ask_until(reqwest::Method::PATCH, "/v1/conversations/c/metadata", Some(&importing), |_| true)
        .await
        .expect(200);
    desk.post("c/switch", json!({"to_seq": 2})).await;
    desk.import(open_webui("c", 2, "q3", &CHANGED_TRIP).to_string());
    assert_eq!(desk.parts("c").await, before);
}

#[tokio::test]
async fn a_continued_chat_is_named_with_its_prefix_and_gets_the_export_as_a_branch() {
    let desk = Desk::new();
    let import = |day, leaf, count| {
        desk.attempt(open_webui("c", day, leaf, &TRIP[..count]).to_string(), &["--prefix", "u7-"])
    };
    assert!(import(1, "q1", 1).status.success());
    desk.post("u7-c/events", json!({"event": {"id": "own", "role": "assistant", "content": "Mine."}})).await;
    let said = text(&import(2, "a0", 2).stderr).to_string();
    assert!(said.contains("(u7-c) keeps its transcript") && said.contains("as another branch"), "{said}");
    assert_eq!(desk.page("u7-c").await, "q1 own(own,a0)");
}

#[tokio::test]
async fn metadata_follows_the_side_that_has_changed_it() {
    let desk = Desk::new();
    let file = |day, fields: Value| {
        let mut chat = open_webui("c", day, "q1", &TRIP[..1]);
        chat.as_object_mut().unwrap().extend(fields.as_object().cloned().unwrap());
        chat.to_string()
    };
    desk.import(file(
        1,
        json!({"archived": true, "pinned": true, "folder_id": "f", "meta": {"tags": ["sea"]}}),
    ));
    for (filter, count) in [("metadata.tags=sea", 1), ("not.metadata.archived=true", 0)] {
        let listing = desk.client.get(&format!("/v1/conversations?{filter}")).await.json;
        assert_eq!(listing["conversations"].as_array().unwrap().len(), count, "{filter}");
    }
    let patch = json!({"title": "Visa", "pinned": null, "folder": "mine"});
    desk.client
        .request(Method::PATCH, "/v1/conversations/c/metadata", Some(&patch))
        .await
        .unwrap()
        .expect(200);
    let output =
        desk.attempt(file(2, json!({"pinned": true, "folder_id": "g", "meta": {"tags": ["air"]}})), &[]);
    let said = text(&output.stderr);
    assert!(said.contains("keeps its own `folder`") && said.lines().count() == 1, "{said}");
    let merged = json!({"imported_from": "Open WebUI", "title": "Visa", "folder": "mine", "tags": ["air"]});
    assert_eq!(desk.metadata("c").await, merged);
    let retagged = file(2, json!({"meta": {"tags": ["land"]}}));
    assert_eq!(desk.import(&retagged)["updated"], 1);
    assert_eq!(desk.import(&retagged).get("updated"), None);
}

#[tokio::test]
async fn an_erased_chat_is_imported_again_only_on_request() {
    let [desk, elsewhere] = [Desk::new(), Desk::new()];
    let file = open_webui("c", 1, "a3", &TRIP).to_string();
    desk.import(&file);
    let export = succeeds(&mut asking(&desk.server, &["export", "c"]));
    succeeds(&mut asking(&desk.server, &["erase", "c"]));
    // The other server stands for one that has forgotten the erasure.
    let list = desk.dir.path().join("list");
    fs::write(&list, succeeds(&mut asking(&desk.server, &["erasures", "--since", "2026-01-01"]))).unwrap();
    for (desk, options) in [(&desk, &[][..]), (&elsewhere, &["--erasures", list.to_str().unwrap()])] {
        for file in [&file, &export] {
            let output = desk.attempt(file, options);
            assert!(
                output.status.success() && text(&output.stderr).contains("was erased here"),
                "{output:?}"
            );
            assert_eq!(desk.client.get("/v1/conversations/c").await.status, 404);
        }
    }
    assert!(desk.attempt(&file, &["--include-erased"]).status.success());
    assert_eq!(desk.import(&file)["deduped"], 7);
}

#[tokio::test]
async fn imported_chats_get_the_policy_auto_unless_an_option_names_another() {
    let desk = Desk::new();
    let file = open_webui("c", 1, "a3", &TRIP).to_string();
    desk.import(&file);
    let described = desk.get("c").await;
    assert_eq!(described["policy"]["strategy"], "auto");
    assert!(desk.attempt(&file, &["--policy", "manual", "--token-budget", "500"]).status.success());
    desk.import(&file);
    let changed = desk.get("c").await;
    assert_eq!((&changed["policy"]["strategy"], &changed["token_budget"]), (&json!("manual"), &json!(500)));
    assert_eq!(changed["updated_at"], described["updated_at"]);
}

#[tokio::test]
async fn an_import_does_not_write_into_the_conversations_of_others() {
    let desk = Desk::new();
    let file = |id| chatgpt(id, "q", &[("q", "root", "user", Value::Null)]).to_string();
    assert!(desk.attempt(file("a"), &["--user", "7"]).status.success());
    succeeds(&mut asking(&desk.server, &["append", "b", "mine", "--create"]));
    for (id, why) in [("a", "another user"), ("b", "other messages")] {
        let before = desk.get(id).await;
        let output = desk.attempt(file(id), &["--user", "8"]);
        assert!(output.status.code() == Some(3) && text(&output.stderr).contains(why), "{output:?}");
        assert_eq!(desk.get(id).await, before);
    }
}

#[tokio::test]
async fn the_chats_of_several_owners_are_not_given_to_one_user() {
    let desk = Desk::new();
    let message = json!({"uuid": "m", "sender": "human", "text": "Hi"});
    let claude = |owner| json!({"uuid": owner, "account": {"uuid": owner}, "chat_messages": [message]});
    let web_ui = |owner| {
        let mut chat = open_webui(owner, 1, "a3", &TRIP);
        chat["user_id"] = json!(owner);
        chat
    };
    let own = |owner| json!({"conversation": {"id": owner, "metadata": {"user": owner}}});
    for (one, other, [id, other_id], key) in [
        (claude("a"), claude("b"), ["a", "b"], "imported_user"),
        (web_ui("c"), web_ui("d"), ["c", "d"], "imported_user"),
        (own("e"), own("f"), ["e", "f"], "user"),
    ] {
        let both = format!("{one}\n{other}\n");
        let output = desk.attempt(&both, &["--user", "7"]);
        assert!(
            output.status.code() == Some(1) && text(&output.stderr).contains("several owners"),
            "{output:?}"
        );
        desk.client.get(&format!("/v1/conversations/{id}")).await.expect(404);
        desk.import(&both);
        assert_eq!(desk.metadata(other_id).await[key], other_id);
        assert!(desk.attempt(format!("{one}\n{one}\n"), &["--user", "7", "--prefix", "7-"]).status.success());
    }
}

#[test]
fn the_error_for_a_manifest_says_what_to_download_without_its_links() {
    let manifest =
        json!({"data_files": [{"export_url": "https://claude.example/once", "filename": "a.zip"}]});
    let desk = Desk::new();
    for file in [format!("{manifest}"), format!("{manifest:#}")] {
        let said = desk.rejects(file);
        assert!(said.contains("download its conversations") && !said.contains("claude.example"), "{said}");
    }
}

#[tokio::test]
async fn an_import_without_a_user_keeps_the_owner() {
    let desk = Desk::new();
    let message = json!({"id": "q", "role": "user", "content": "Hi"});
    let lines = |conversation: Value| format!("{}\n{message}\n", json!({"conversation": conversation}));
    for (id, file) in [
        ("product", chatgpt("product", "q", &[("q", "root", "user", Value::Null)]).to_string()),
        ("tree", lines(json!({"id": "tree", "leaf": "q"}))),
        ("log", lines(json!({"id": "log", "metadata": {"title": "Trip"}}))),
    ] {
        assert!(desk.attempt(&file, &["--user", "7"]).status.success());
        let before = desk.get(id).await["metadata"].take();
        assert_eq!(before["user"], "7", "{id}");
        desk.import(&file);
        assert_eq!(desk.get(id).await["metadata"], before, "{id}");
    }
}
