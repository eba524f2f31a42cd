//! Applications keep lists, with and without IDs, and sync them after edits, deletions, switches, redactions
//! and a restore. They share their chats meanwhile. Where `tree.rs` predicts every seq, this checks what a
//! user would notice.
//!
//! `FASTPACA_SEED=N` replays a seed, and `SEEDS=N` runs that many.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Response, text_of};
use support::files::words_in;
use support::process::{Node, Process, program, server};
use support::rng::Rng;
use support::{jwt, small_settings, until};

use crate::harness::{Client, fresh};

const KEY: &str = "the-api-key-that-may-do-everything";
const SECRET: &str = "the-secret-that-signs-share-tokens";
/// The only text that users repeat.
const CONTINUE: &str = "continue";

#[tokio::test]
async fn a_sync_does_what_the_list_says_or_is_rejected() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = number("FASTPACA_SEED").map_or(0..number("SEEDS").unwrap_or(12), |seed| seed..seed + 1);
    let mut apps: Vec<App> = seeds.map(App::new).collect();
    let old = Server::start();
    let new = Server::start();
    let [backup, erasures] =
        ["backup", "erasures"].map(|name| old.dir.path().join(name).display().to_string());

    for app in &mut apps {
        app.walk(&old.client, 25).await;
    }
    old.run(&["backup", &backup]);
    let backed_up = apps.clone();
    for app in &mut apps {
        app.walk(&old.client, 6).await;
    }
    old.check_wiped(&apps).await;

    std::fs::write(&erasures, old.run(&["erasures", "--since", "2020-01-01"])).unwrap();
    new.run(&["restore", "--from-backup", &backup, "--erasures", &erasures]);
    for (app, backed_up) in apps.iter_mut().zip(backed_up) {
        app.go_on_after_restore(&new.client, backed_up).await;
        app.walk(&new.client, 25).await;
    }
    new.check_wiped(&apps).await;
}

struct Server {
    process: Process,
    node: Node,
    client: Client,
    dir: tempfile::TempDir,
}

impl Server {
    fn start() -> Server {
        let dir = tempfile::tempdir().unwrap();
        let keys = dir.path().join("keys.toml");
        std::fs::write(&keys, format!("[web]\nsecret = {SECRET:?}\nrights = [\"read\"]\n")).unwrap();
        let node = small_settings(Node::in_dir(dir.path()))
            .with_env("FASTPACA_ERASE_WITHIN_MS", "1000")
            .with_env("FASTPACA_API_KEY", KEY)
            .with_env("FASTPACA_KEYS_FILE", keys);
        let process = node.start().unwrap();
        Server { client: Client::new(process.address()).with_key(KEY), process, node, dir }
    }

    fn run(&self, arguments: &[&str]) -> Vec<u8> {
        let settings = [("FASTPACA_URL", &*self.process.url("")), ("FASTPACA_API_KEY", KEY)];
        let output = program(&server()).args(arguments).envs(settings).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    }

    /// The wipe of a new erasure also covers all earlier ones.
    async fn check_wiped(&self, apps: &[App]) {
        self.client.create("other").await;
        let erased = self.client.send(Method::DELETE, "other?erase=true", json!({})).await.expect(202);
        let path = format!("/v1/erasures/{}", erased.json["erasure"]);
        let is_done =
            async || Response::of(self.client.raw(Method::GET, &path)).await.json["done_at"].is_string();
        until("the wipe", is_done).await;
        let redacted = Vec::from_iter(apps.iter().flat_map(|app| &app.redacted));
        assert_eq!(words_in(self.node.data_dir(), &redacted), [""; 0], "a word begins with its seed");
    }
}

#[derive(Clone, Debug, PartialEq)]
struct Message {
    /// No other message has it, unless it is [`CONTINUE`].
    word: String,
    is_user: bool,
    /// Whether its tool call has a result. `None` if it has no call.
    is_paid: Option<bool>,
}

impl Message {
    fn repeated() -> Message {
        Message { word: CONTINUE.to_owned(), is_user: true, is_paid: None }
    }
}

#[derive(Clone)]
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
    /// The response to the last sync, if the list is known to be in step with it.
    base: Option<Value>,
    /// The tokens of guests, each with the words that were shared.
    shares: Vec<(&'static str, BTreeSet<String>)>,
    history: Vec<String>,
}

impl App {
    fn new(seed: u64) -> App {
        let (list, stale, paid, redacted, dates, base, shares, history) = Default::default();
        let id = format!("seed{seed}");
        let has_ids = seed.is_multiple_of(2);
        let rng = Rng::new(seed);
        App { id, has_ids, rng, list, stale, paid, redacted, dates, base, shares, history }
    }

    async fn walk(&mut self, client: &Client, steps: usize) {
        for _ in 0..steps {
            let at = self.rng.below(self.list.len().max(1));
            let mut base = self.base.take();
            match self.rng.below(17) {
                step if step < 6 || self.list.is_empty() => {
                    let length = self.list.len();
                    self.say();
                    self.base = base.take_if(|_| step.is_multiple_of(2) && self.list.len() > length);
                }
                6 | 7 => self.list[at] = self.message(self.list[at].is_user),
                8 => drop(self.list.drain(at.max(1)..self.list.len().min(at.max(1) + 2))),
                9 => self.list.truncate(at + 1),
                10 | 11 => self.list = self.rng.pick(&self.stale).clone(),
                12 | 13 => self.switch(client).await,
                14 => self.share(client).await,
                _ => self.redact(client, at).await,
            }
            self.sync(client).await;
            self.stale.push(self.list.clone());
            self.check_guests(client).await;
        }
    }

    /// The list and its base are ahead of the restored log, which is that of `backed_up`.
    async fn go_on_after_restore(&mut self, client: &Client, backed_up: App) {
        self.history.push("restored".to_owned());
        // The log cannot know the redaction of a message that it never had.
        for word in self.redacted.clone().difference(&backed_up.redacted) {
            self.forget(word);
        }
        self.paid = backed_up.paid;
        self.dates = backed_up.dates;
        let message = if self.has_ids { self.message(true) } else { Message::repeated() };
        self.list.push(message);
        self.sync(client).await;
    }

    fn is_restored(&self) -> bool {
        self.history.iter().any(|step| step == "restored")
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
                let repeats = is_user && !self.has_ids && self.rng.below(3) == 0;
                let message = if repeats { Message::repeated() } else { self.message(is_user) };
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
            let word = text_of(event).to_owned();
            let state = event["parts"][1]["state"].as_str();
            let is_paid = state.map(|state| state == "output-available");
            if is_paid == Some(true) && self.paid.insert(word.clone()) {
                self.dates.remove(&word);
            }
            self.check(
                is_paid != Some(false) || !self.paid.contains(&word),
                "a paid call waits for an approval",
            );
            let date = self.dates.entry(word.clone()).or_insert(event["inserted_at"].clone()).clone();
            let is_same = word == CONTINUE || date == event["inserted_at"];
            self.check(is_same, &format!("{word} is stored as another message"));
            messages.push(Message { word, is_user: event["role"] == "user", is_paid });
        }
        messages
    }

    /// Sends only the newest message if there is a base, and the whole list if that is unknown.
    async fn send_list(&mut self, client: &Client) -> Response {
        let format = if self.has_ids { "ai-sdk" } else { "openai-chat" };
        let messages = Vec::from_iter(self.list.iter().map(|message| self.json(message)));
        let whole = json!({"format": format, "create": {}, "rewind": true, "fingerprint": true, "messages": messages});
        if let Some(base) = self.base.take() {
            let mut partial = whole.clone();
            partial["partial"] = json!(true);
            partial["messages"] = json!([messages.last()]);
            partial["base_version"] = base["version"].clone();
            partial["base_fingerprint"] = base["fingerprint"].clone();
            let response = self.send(client, Method::POST, "sync", partial).await;
            if response.json["unknown_base"] != true {
                return response;
            }
        }
        self.send(client, Method::POST, "sync", whole).await
    }

    async fn sync(&mut self, client: &Client) {
        let response = self.send_list(client).await;
        let transcript = self.transcript(client).await;
        if response.is_success() {
            // The response names the messages that stay out. The log never had them, and they begin the
            // list. Without IDs, they may also be where a restored log has a redacted message.
            let is_skipped = |at: usize| response.json["skipped"].as_array().unwrap().contains(&json!(at));
            let is_strange =
                |(at, it): &(usize, &Message)| is_skipped(*at) && !self.dates.contains_key(&it.word);
            let listed = self.list.iter().enumerate().skip_while(|it| self.has_ids && is_strange(it));
            let listed = listed.filter(|it| self.has_ids || !self.is_restored() || !is_strange(it));
            let words =
                Vec::from_iter(listed.map(|(_, it)| &it.word).filter(|word| !self.redacted.contains(*word)));
            // A list with IDs may begin later than the transcript.
            let stored = Vec::from_iter(transcript.iter().map(|it| &it.word));
            let holds = stored == words || self.has_ids && stored.ends_with(&words);
            self.check(holds, "the transcript is not the list");
            let request = client.get(&format!("{}/window", self.id)).await.expect(200).text;
            let newest = self.list.iter().rfind(|message| message.is_user);
            self.check(
                newest.is_none_or(|newest| request.contains(&newest.word)),
                "the request lacks the newest turn",
            );
            self.base = Some(response.json);
        } else {
            // Only a redaction, a call that has gone further, or an unknown beginning makes a list doubtful.
            let has_reason = !self.redacted.is_empty()
                || !self.paid.is_empty()
                || self.has_ids
                    && (!self.dates.contains_key(&self.list[0].word)
                        || self.list.iter().any(|it| it.is_paid == Some(true)));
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
        if word == CONTINUE {
            return;
        }
        let events = self.events(client, "include_taken_back=false").await;
        let Some(event) = events.iter().find(|event| text_of(event) == word) else { return };
        // Each save of a message has its own body, and only the ID names them all.
        let name =
            if self.paid.contains(&word) { word.replace("word", "id") } else { event["seq"].to_string() };
        self.send(client, Method::DELETE, &format!("events/{name}"), json!({})).await;
        if !self.has_ids || self.rng.below(2) == 0 {
            self.forget(&word);
        }
        self.redacted.insert(word);
    }

    fn forget(&mut self, word: &str) {
        let lists = self.stale.iter_mut().chain([&mut self.list]);
        lists.for_each(|list| list.retain(|message| message.word != word));
    }

    async fn share(&mut self, client: &Client) {
        let mut claims = client.get(&format!("{}/fingerprint", self.id)).await.expect(200).json;
        // Each guest has a rate limit of their own.
        claims["aud"] = json!("fastpaca-share");
        claims["sub"] = json!(fresh("guest"));
        claims["conversation"] = json!(self.id);
        claims["exp"] = json!(jwt::after(900.0));
        let token = jwt::sign(&json!({"alg": "HS256", "kid": "web"}), &claims, SECRET);
        self.history.push(format!("shared {claims}"));
        let words = self.transcript(client).await.into_iter().map(|message| message.word);
        self.shares.push((token.leak(), words.collect()));
    }

    async fn check_guests(&self, client: &Client) {
        for (token, shared) in &self.shares {
            let page = client.clone().with_key(token).get(&format!("{}/events?limit=1000", self.id)).await;
            if page.status == 404 {
                self.check(self.is_restored(), "a guest has lost the chat");
                continue;
            }
            let page = page.expect(200).json;
            let shown = client.entries(&page).iter().filter(|event| event["erased"] != true).map(text_of);
            let allowed = shared.difference(&self.redacted).map(String::as_str);
            self.check(
                BTreeSet::from_iter(shown).is_subset(&allowed.collect()),
                "a guest sees more than was shared",
            );
        }
    }
}
