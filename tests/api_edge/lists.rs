//! Applications keep lists, with and without IDs, and sync them after edits, deletions, switches and
//! redactions. Where `tree.rs` predicts every seq, this checks what a user would notice.
//!
//! `FASTPACA_SEED=N` replays a seed, and `SEEDS=N` runs that many.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Response, text_of};
use support::files::words_in;
use support::process::Node;
use support::rng::Rng;
use support::{small_settings, until};

use crate::harness::{CONVERSATIONS, Client};

#[tokio::test]
async fn a_sync_does_what_the_list_says_or_is_rejected() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = number("FASTPACA_SEED").map_or(0..number("SEEDS").unwrap_or(12), |seed| seed..seed + 1);
    let dir = tempfile::tempdir().unwrap();
    let node = small_settings(Node::in_dir(dir.path())).with_env("FASTPACA_ERASE_WITHIN_MS", "1000");
    let server = node.start().unwrap();
    let client = Client::new(CONVERSATIONS, server.address());
    let mut apps: Vec<App> = seeds.map(App::new).collect();
    for app in &mut apps {
        app.walk(&client, 50).await;
    }

    let admin = support::client::Client::of(&server);
    for erasure in apps.iter().flat_map(|app| &app.erasures) {
        let path = format!("/v1/erasures/{erasure}");
        until("the wipe", async || admin.get(&path).await.expect(200).json["done_at"].is_string()).await;
    }
    let redacted = Vec::from_iter(apps.iter().flat_map(|app| &app.redacted));
    assert_eq!(words_in(node.data_dir(), &redacted), [""; 0], "a word begins with its seed");
}

#[derive(Clone, Debug, PartialEq)]
struct Message {
    /// No other message has it.
    word: String,
    is_user: bool,
    /// Whether its tool call has a result. `None` if it has no call.
    is_paid: Option<bool>,
}

struct App {
    id: String,
    has_ids: bool,
    rng: Rng,
    list: Vec<Message>,
    /// Earlier lists, as other tabs and checkpoints have them.
    stale: Vec<Vec<Message>>,
    paid: BTreeSet<String>,
    redacted: BTreeSet<String>,
    /// When each message was stored.
    dates: BTreeMap<String, Value>,
    erasures: Vec<Value>,
    history: Vec<String>,
}

impl App {
    fn new(seed: u64) -> App {
        let (list, stale, paid, redacted, dates, erasures, history) = Default::default();
        let (id, has_ids, rng) = (format!("seed{seed}"), seed.is_multiple_of(2), Rng::new(seed));
        App { id, has_ids, rng, list, stale, paid, redacted, dates, erasures, history }
    }

    async fn walk(&mut self, client: &Client, steps: usize) {
        for _ in 0..steps {
            let at = self.rng.below(self.list.len().max(1));
            match self.rng.below(16) {
                step if step < 6 || self.list.is_empty() => self.say(),
                6 | 7 => self.list[at] = self.message(self.list[at].is_user),
                8 => drop(self.list.drain(at.max(1)..self.list.len().min(at.max(1) + 2))),
                9 => self.list.truncate(at + 1),
                10 | 11 => self.list = self.rng.pick(&self.stale).clone(),
                12 | 13 => self.switch(client).await,
                _ => self.redact(client, at).await,
            }
            self.sync(client).await;
            self.stale.push(self.list.clone());
        }
    }

    fn message(&mut self, is_user: bool) -> Message {
        let word = format!("{}word{}end", self.id, self.history.len());
        let has_call = self.has_ids && !is_user && self.rng.below(2) == 0;
        Message { word, is_user, is_paid: has_call.then_some(false) }
    }

    /// Takes an open call further, or else adds a message.
    fn say(&mut self) {
        match self.list.last_mut() {
            Some(last) if last.is_paid == Some(false) && !self.redacted.contains(&last.word) => {
                last.is_paid = Some(true)
            }
            last => {
                let is_user = last.is_none_or(|last| !last.is_user);
                let message = self.message(is_user);
                self.list.push(message);
            }
        }
    }

    fn json(&self, Message { word, is_user, is_paid }: &Message) -> Value {
        let role = if *is_user { "user" } else { "assistant" };
        if !self.has_ids {
            return json!({"role": role, "content": word});
        }
        let id = word.replace("word", "id");
        let call = is_paid.map(|is_paid| match is_paid {
            true => json!({"type": "tool-pay", "toolCallId": id, "input": {}, "state": "output-available", "output": 1}),
            false => json!({"type": "tool-pay", "toolCallId": id, "input": {}, "state": "approval-requested", "approval": {"id": id}}),
        });
        let parts = Vec::from_iter([json!({"type": "text", "text": word})].into_iter().chain(call));
        json!({"id": id, "role": role, "parts": parts})
    }

    async fn send(&mut self, client: &Client, method: Method, rest: &str, body: Value) -> Response {
        let response = client.send(method.clone(), &format!("{}/{rest}", self.id), body.clone()).await;
        self.history.push(format!("{method} {rest} {body} -> {} {}", response.status, response.text));
        self.check(response.status < 500, "the request fails");
        response
    }

    fn check(&self, holds: bool, fault: &str) {
        assert!(holds, "FASTPACA_SEED={}: {fault}\n{}", &self.id[4..], self.history.join("\n"));
    }

    async fn events(&self, client: &Client, query: &str) -> Vec<Value> {
        let page = client.get(&format!("{}/events?limit=1000&{query}", self.id)).await.expect(200).json;
        client.entries(&page).clone()
    }

    /// The messages of the transcript that are not redacted.
    async fn transcript(&mut self, client: &Client) -> Vec<Message> {
        let mut messages = Vec::new();
        for event in self
            .events(client, "include_taken_back=false")
            .await
            .iter()
            .filter(|event| event["erased"] != true)
        {
            let (word, state) = (text_of(event).to_owned(), event["parts"][1]["state"].as_str());
            let is_paid = state.map(|state| state == "output-available");
            if is_paid == Some(true) && self.paid.insert(word.clone()) {
                self.dates.remove(&word);
            }
            self.check(
                is_paid != Some(false) || !self.paid.contains(&word),
                "a paid call waits for an approval",
            );
            let date = self.dates.entry(word.clone()).or_insert(event["inserted_at"].clone()).clone();
            self.check(date == event["inserted_at"], &format!("{word} is stored as another message"));
            messages.push(Message { word, is_user: event["role"] == "user", is_paid });
        }
        messages
    }

    async fn sync(&mut self, client: &Client) {
        let format = if self.has_ids { "ai-sdk" } else { "openai-chat" };
        let messages = Vec::from_iter(self.list.iter().map(|message| self.json(message)));
        let body = json!({"format": format, "create": {}, "rewind": true, "messages": messages});
        let response = self.send(client, Method::POST, "sync", body).await;
        let transcript = self.transcript(client).await;
        if response.is_success() {
            // A list that begins elsewhere is aligned by its first known ID, and nothing earlier changes.
            let is_known = |it: &&Message| transcript.iter().any(|stored| stored.word == it.word);
            let first = self.list.iter().find(is_known).filter(|_| self.has_ids);
            let is_earlier = |it: &&Message| first.is_some_and(|first| first.word != it.word);
            let listed = Vec::from_iter(self.list.iter().skip_while(is_earlier));
            let words = listed.iter().map(|it| &it.word).filter(|word| !self.redacted.contains(*word));
            let stored = transcript.iter().skip_while(is_earlier).map(|it| &it.word);
            self.check(words.eq(stored), "the transcript is not the list");
            let request = client.get(&format!("{}/window", self.id)).await.expect(200).text;
            let newest = listed.iter().rfind(|message| message.is_user);
            self.check(
                newest.is_none_or(|newest| request.contains(&newest.word)),
                "the request lacks the newest turn",
            );
        } else {
            // Only a redaction or a call that has gone further makes a list doubtful.
            let has_reason = !self.redacted.is_empty() || !self.paid.is_empty();
            self.check(response.error() == "moved_on" && has_reason, "the list is rejected");
            self.list = transcript;
        }
        let log = json!(self.events(client, "").await).to_string();
        self.check(!self.redacted.iter().any(|word| log.contains(word)), "the log has a redacted word");
    }

    /// Switches to any event, and reloads.
    async fn switch(&mut self, client: &Client) {
        let to_seq = 1 + self.rng.below(self.events(client, "").await.len());
        self.send(client, Method::POST, "switch", json!({"to_seq": to_seq})).await;
        self.list = self.transcript(client).await;
    }

    /// Redacts the event that the page shows. Only with IDs can a list keep its words and go anywhere.
    async fn redact(&mut self, client: &Client, at: usize) {
        let word = self.list[at].word.clone();
        let events = self.events(client, "include_taken_back=false").await;
        let Some(event) = events.iter().find(|event| text_of(event) == word) else { return };
        // Each save of a message has its own body, and only the ID names them all.
        let name =
            if self.paid.contains(&word) { word.replace("word", "id") } else { event["seq"].to_string() };
        let mut response = self.send(client, Method::DELETE, &format!("events/{name}"), json!({})).await;
        self.erasures.push(response.json["erasure"].take());
        if !self.has_ids || self.rng.below(2) == 0 {
            self.stale
                .iter_mut()
                .chain([&mut self.list])
                .for_each(|list| list.retain(|message| message.word != word));
        }
        self.redacted.insert(word);
    }
}
