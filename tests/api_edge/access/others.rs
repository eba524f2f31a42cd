//! Recall across chats never shows one user's text to another, with any key, token or forged reference.

use fastpaca::conversation::ConversationId;
use fastpaca::formats::others::{ChatKey, Reference};
use fastpaca::shards::placement::group_of;
use support::messages::user;
use support::rng::Rng;

use super::*;

const SEEDS: u64 = 4;
const STEPS: usize = 400;
const TENANTS: [&str; 2] = ["acme", "other"];

/// A chat has one message, with a word of its own.
struct Chat {
    id: String,
    word: String,
    /// Its metadata under the world's key.
    owner: Value,
    is_temporary: bool,
    is_erased: bool,
}

struct World {
    rng: Rng,
    /// A key of metadata that no other test uses. It names the seed, and so does a failure.
    key: String,
    chats: Vec<Chat>,
    /// What the searches of all users have returned.
    references: Vec<Reference>,
    words_shown: usize,
}

/// Values that resemble each other. A number is the same user as its digits.
fn owners() -> Vec<Value> {
    let lists = [json!(["7"]), json!(["7", "8"]), json!(["8", "7"]), json!(r#"["7","8"]"#), json!([])];
    [json!("7"), json!(7), json!("8"), json!("70"), json!("7,8"), json!(""), json!(null)]
        .into_iter()
        .chain(lists)
        .collect()
}

fn as_parameter(owner: &Value) -> String {
    owner.as_str().map_or_else(|| owner.to_string(), str::to_owned)
}

impl World {
    async fn step(&mut self) {
        let root = client(ROOT);
        let owner = self.rng.pick(&owners()).clone();
        let is_temporary = self.rng.below(5) == 0;
        let metadata = json!({&self.key: owner, "temporary": is_temporary});
        let at = self.rng.below(self.chats.len().max(1));
        match self.rng.below(16) {
            choice if choice < 3 || self.chats.is_empty() => {
                let (id, word) = (fresh(&format!("{}/chat", self.rng.pick(&TENANTS))), support::word());
                let body = json!({"create": {"metadata": metadata}, "event": user(&format!("key {word}"))});
                root.post(&in_path(&id), body).await.expect(201);
                self.chats.push(Chat { id, word, owner, is_temporary, is_erased: false });
            }
            _ if self.chats[at].is_erased => {}
            3 | 4 => {
                let path = format!("{}/metadata", in_path(&self.chats[at].id));
                root.send(Method::PATCH, &path, metadata).await.expect(200);
                (self.chats[at].owner, self.chats[at].is_temporary) = (owner, is_temporary);
            }
            5 => {
                let path = format!("{}?erase=true", in_path(&self.chats[at].id));
                root.send(Method::DELETE, &path, json!({})).await.expect(202);
                self.chats[at].is_erased = true;
            }
            6 | 7 => self.ask(at, owner).await,
            _ => self.ask(at, self.chats[at].owner.clone()).await,
        }
    }

    /// Searches from a chat with a scope, and expands the result, those of others, and forged ones.
    async fn ask(&mut self, at: usize, stated: Value) {
        let calling = &self.chats[at];
        let key = *self.rng.pick(&["reader", "acme", "other"]);
        let is_token = self.rng.below(8) == 0;
        let credential = if is_token { token(key, json!({"prefix": "", "see": "all"})) } else { secret(key) };
        let stated = as_parameter(&stated);
        let reaches = |chat: &Chat| !is_token && (key == "reader" || chat.id.starts_with(key));
        let has_stated = |chat: &Chat| {
            let is_value = !["", "null", "[]"].contains(&&*stated);
            is_value
                && as_parameter(&chat.owner) == stated
                && chat.owner.is_array() == stated.starts_with('[')
        };
        let is_open = |chat: &Chat| reaches(chat) && has_stated(chat) && !chat.is_erased;
        let may_see =
            |chat: &&Chat| is_open(calling) && is_open(chat) && !chat.is_temporary && chat.id != calling.id;
        let allowed = Vec::from_iter(self.chats.iter().filter(may_see).map(|chat| &*chat.id));

        let client = client(credential);
        let path = format!("/v1/conversations/{}/others", in_path(&calling.id));
        let scope = format!("metadata.{}={stated}&not.metadata.temporary=true", self.key);
        let mut found = get(&client, &format!("{path}?{scope}&q=key&max_tokens=9000")).await;
        assert_eq!(found.status == 200, is_open(calling), "{key} {scope}: {found:?}");
        let hits = found.json["hits"].as_array().into_iter().flatten();
        let hits = Vec::from_iter(hits.map(|hit| hit["conversation"].as_str().unwrap()));
        assert!(
            hits.len() == allowed.len() && hits.iter().all(|id| allowed.contains(id)),
            "{scope}: {hits:?}"
        );
        self.references.extend(found.json["result"].as_str().and_then(Reference::parse));

        let mut references = Vec::from_iter(self.references.iter().rev().take(8).cloned());
        if let Some(mut forged) = references.last().cloned() {
            // The places of chats can be guessed, and a model may pass one too.
            let Chat { id, is_erased, .. } = self.rng.pick(&self.chats);
            if !is_erased {
                let id = id.as_str();
                let victim = self::client(ROOT).get(&in_path(id)).await.json;
                let created = victim["created_at"]
                    .as_str()
                    .unwrap()
                    .parse::<jiff::Timestamp>()
                    .unwrap()
                    .as_millisecond() as u64;
                let group = group_of(&ConversationId::parse(id).unwrap());
                forged.hits[0].chat = ChatKey::new(created, group);
                forged.hits[0].check = (created ^ forged.hits[0].bytes.len() as u64) as u16;
                found =
                    get(&client, &format!("{path}?{scope}&at={}.1", created * 256 + u64::from(group))).await;
                assert_eq!(
                    found.json["hits"][0]["conversation"] == id,
                    allowed.contains(&id),
                    "{scope}: {found:?}"
                );
            }
            references.push(forged);
        }
        let body = json!({"references": Vec::from_iter(references.iter().map(Reference::to_string))});
        let expanded =
            Response::of(client.raw(Method::POST, &format!("{path}/expand?{scope}")).json(&body)).await;
        for chat in &self.chats {
            let is_shown =
                expanded.text.contains(&chat.word) || expanded.text.contains(&format!("{:?}", chat.id));
            assert_eq!(
                is_shown,
                allowed.contains(&&*chat.id),
                "{key} {scope} from {}: {expanded:?}",
                calling.id
            );
            self.words_shown += usize::from(is_shown);
        }
    }
}

#[tokio::test]
async fn no_user_gets_the_text_of_another() {
    for seed in 0..SEEDS {
        let rng = Rng::new(seed);
        let mut world = World {
            rng,
            key: format!("owner-of-seed-{seed}"),
            chats: Vec::new(),
            references: Vec::new(),
            words_shown: 0,
        };
        for _ in 0..STEPS {
            world.step().await;
        }
        assert!(world.words_shown > 20, "the test must find what it looks for");
    }
}
