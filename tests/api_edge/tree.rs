//! Walks a tree of edits, regenerates, switches, summaries, forks, ratings and redactions, and compares the
//! server with a model: messages that have parents, and one path through them.
//!
//! `FASTPACA_SEED=N` replays a seed, and `SEEDS=N` runs that many.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;

use futures_util::{FutureExt, StreamExt, stream};
use reqwest::Method;
use serde_json::{Map, Value, json};
use support::client::{Response, text_of};
use support::files::words_in;
use support::process::{Node, Process, program, server};
use support::rng::Rng;
use support::{small_settings, until};

use crate::harness::Client;
use crate::streams::Socket;

#[tokio::test]
async fn the_log_is_the_tree_of_the_model_also_after_a_restore_and_an_import() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = number("FASTPACA_SEED").map_or(0..number("SEEDS").unwrap_or(8), |seed| seed..seed + 1);
    let dir = tempfile::tempdir().unwrap();
    let node = |name| small_settings(Node::in_dir(&dir.path().join(name)));
    let first = node("first").with_env("FASTPACA_ERASE_WITHIN_MS", "1000");
    let original = first.start().unwrap();
    let users = walk(&original, seeds.map(User::new).collect(), 60).await;

    let client = support::client::Client::of(&original);
    for erasure in users.iter().flat_map(|user| &user.erasures) {
        let path = format!("/v1/erasures/{erasure}");
        until("the wipe", async || client.get(&path).await.expect(200).json["done_at"].is_string()).await;
    }
    let words = |is_redacted| -> BTreeSet<&String> {
        let messages = users.iter().flat_map(User::chats).flat_map(|chat| &chat.messages);
        messages.filter(|it| it.is_redacted == is_redacted).flat_map(|it| &it.words).collect()
    };
    // A fork and its source keep what only the other has redacted.
    let kept = words(false);
    let redacted = words(true);
    let gone = Vec::from_iter(redacted.difference(&kept));
    assert_eq!(words_in(first.data_dir(), &gone), [""; 0], "a word begins with its seed");
    let messages = users.iter().flat_map(|user| &user.chat.messages);
    let texts = Vec::from_iter(messages.filter(|it| !it.is_redacted).map(Message::text));
    assert_eq!(words_in(first.data_dir(), &texts), texts, "the files can be searched");

    let file = dir.path().join("file").display().to_string();
    for (name, save, load) in [
        ("restored", &["backup", &file][..], &["restore", "--from-backup", &file][..]),
        ("imported", &["export", "--all", "--output", &file], &["import", &file]),
    ] {
        let copy = node(name).start().unwrap();
        run(&original, save);
        run(&copy, load);
        std::fs::remove_file(&file).unwrap();
        let mut users = users.clone();
        for user in &mut users {
            user.history.push(name.into());
            if name == "imported" && !user.chat.may_lack_summaries {
                user.chat.drop_superseded_summaries();
            }
        }
        walk(&copy, users, 10).await;
    }
}

fn run(node: &Process, arguments: &[&str]) {
    let output = program(&server()).args(arguments).args(["--url", &node.url("")]).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Lets each user take these steps. Reports the history of each one that fails.
async fn walk(server: &Process, users: Vec<User>, steps: usize) -> Vec<User> {
    let client = &Client::new(server.address());
    let walks = stream::iter(users).map(|mut user| async move {
        match AssertUnwindSafe(user.walk(client, steps)).catch_unwind().await {
            Ok(()) => Ok(user),
            Err(_) => Err(format!("FASTPACA_SEED={}\n{}", user.seed, user.history.join("\n"))),
        }
    });
    let walks: Vec<_> = walks.buffered(16).collect().await;
    let faults = Vec::from_iter(walks.iter().filter_map(|walk| walk.as_ref().err().cloned()));
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
    walks.into_iter().flatten().collect()
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    User,
    Reply,
    Call,
    Result,
}

#[derive(Clone)]
struct Message {
    parent: Option<usize>,
    /// Itself, unless an edit in place has moved that message here.
    original: usize,
    /// The message that it has replaced in place.
    edit_of: Option<usize>,
    kind: Kind,
    id: String,
    /// Its text, and then each value that was ever patched into its metadata.
    words: Vec<String>,
    patched: Map<String, Value>,
    is_redacted: bool,
}

impl Message {
    fn text(&self) -> &str {
        if self.is_redacted { "" } else { &self.words[0] }
    }
}

/// Where the user is in the tree.
#[derive(Clone, Default)]
struct Position {
    /// The messages of the transcript with their seqs.
    path: Vec<(usize, usize)>,
    /// The child of each message that was last in the transcript.
    recent: BTreeMap<Option<usize>, usize>,
    /// The length of the path that each summary covers, and its text. The last supersedes the others.
    summaries: Vec<(usize, String)>,
}

#[derive(Clone, Default)]
struct Chat {
    id: String,
    messages: Vec<Message>,
    now: Position,
    /// For each seq, the position at which the path ended with it. A fork begins there.
    past: Vec<Position>,
    /// A fork inherits no superseded summary that covers a redacted message. At a rewound event, it may also
    /// lack those that its source has inherited.
    may_lack_summaries: bool,
}

impl Chat {
    fn at(&self, seq: usize) -> usize {
        self.past[seq - 1].path.last().unwrap().0
    }

    /// The seq of the last of this many messages of the transcript.
    fn seq_of_last(&self, length: usize) -> usize {
        self.now.path[..length].last().map_or(0, |(_, seq)| *seq)
    }

    fn last(&self) -> Option<usize> {
        self.now.path.last().map(|(message, _)| *message)
    }

    fn cut(&mut self, length: usize) {
        self.now.path.truncate(length);
        self.now.summaries.retain(|(covered, _)| *covered <= length);
    }

    /// Puts a message at the end of the transcript. A fork there does not continue with its old children.
    fn enter(&mut self, message: usize) {
        self.now.path.push((message, self.past.len() + 1));
        self.now.recent.insert(self.messages[message].parent, message);
        self.now.recent.remove(&Some(message));
        self.past.push(self.now.clone());
    }

    /// Adds a message, and returns it as the OpenAI SDK has it.
    fn add(&mut self, parent: Option<usize>, kind: Kind, id: &str, word: &str) -> Value {
        let words = vec![word.into()];
        let patched = Map::new();
        let original = self.messages.len();
        let edit_of = None;
        self.messages.push(Message {
            parent,
            original,
            edit_of,
            kind,
            id: id.into(),
            words,
            patched,
            is_redacted: false,
        });
        self.enter(self.messages.len() - 1);
        let call = json!({"id": id, "type": "function", "function": {"name": "f", "arguments": "{}"}});
        match kind {
            Kind::User => json!({"id": id, "role": "user", "content": word}),
            Kind::Reply => json!({"id": id, "role": "assistant", "content": word}),
            Kind::Call => json!({"id": id, "role": "assistant", "content": word, "tool_calls": [call]}),
            Kind::Result => {
                let call = &self.messages[parent.unwrap()].id;
                json!({"id": id, "role": "tool", "content": word, "tool_call_id": call})
            }
        }
    }

    /// A message wherever it is in the tree.
    fn instances(&mut self, message: usize) -> impl Iterator<Item = &mut Message> {
        let original = self.messages[message].original;
        self.messages.iter_mut().filter(move |it| it.original == original)
    }

    fn branch(&self, through: usize) -> Vec<usize> {
        let leaf = std::iter::successors(Some(through), |it| self.now.recent.get(&Some(*it)).copied()).last();
        let mut branch = Vec::from_iter(std::iter::successors(leaf, |it| self.messages[*it].parent));
        branch.reverse();
        branch
    }

    /// Whether a later save has replaced this reply.
    fn is_outdated(&self, message: usize) -> bool {
        let Message { kind, id, parent, .. } = &self.messages[message];
        let later = &self.messages[message + 1..];
        *kind == Kind::Reply
            && later.iter().any(|it| (&it.id, &it.parent) == (id, parent))
            && later.iter().all(|it| it.edit_of != Some(message))
    }

    /// The seqs that a user can reach by stepping through versions.
    fn reachable(&self) -> Vec<usize> {
        let is_reachable = |seq: &usize| !self.branch(self.at(*seq)).iter().any(|it| self.is_outdated(*it));
        (1..=self.past.len()).filter(is_reachable).collect()
    }

    /// Whether the transcript ends with replies that were written side by side.
    fn awaits_choice(&self) -> bool {
        matches!(self.now.path[..], [.., (a, _), (b, _)] if self.messages[b].parent != Some(a))
    }

    /// An export has only the active summary.
    fn drop_superseded_summaries(&mut self) {
        let active = self.now.summaries.last().cloned();
        for position in self.past.iter_mut().chain([&mut self.now]) {
            position.summaries.retain(|summary| Some(summary) == active.as_ref());
        }
    }

    fn was_redacted(&self, id: &str) -> bool {
        self.messages.iter().any(|message| message.id == id && message.is_redacted)
    }

    async fn get(&self, client: &Client, rest: &str) -> Value {
        client.get(&format!("{}/{rest}", self.id)).await.expect(200).json
    }

    /// Checks the text, ID and patched metadata of events. Returns their messages.
    fn check_events<'a>(&self, events: impl IntoIterator<Item = &'a Value>, what: &str) -> Vec<usize> {
        let check = |event: &Value| {
            let at = self.at(number(&event["seq"]));
            let message = &self.messages[at];
            let mut metadata = event["metadata"].as_object().unwrap().clone();
            metadata.remove("reply");
            let expected = (message.text(), &json!(message.id), &message.patched);
            // A redacted tool result reads `erased`.
            let text = text_of(event).trim_start_matches("erased");
            assert_eq!((text, &event["id"], &metadata), expected, "{what} of {}: {event}", self.id);
            at
        };
        events.into_iter().map(check).collect()
    }

    async fn check_page(&self, client: &Client, query: &str, expected: &[usize]) {
        let page = self.get(client, &format!("events?versions=true&limit=1000&{query}")).await;
        let what = format!("{query} of {}: {page}", self.id);
        assert_eq!(self.check_events(client.entries(&page), query), expected, "{what}");
        for (event, message) in client.entries(&page).iter().zip(expected) {
            let parent = self.messages[*message].parent;
            let is_version = |it: &usize| self.messages[*it].parent == parent && !self.is_outdated(*it);
            let seqs = event["versions"].as_array().cloned().unwrap_or_else(|| vec![event["seq"].clone()]);
            let versions = Vec::from_iter(seqs.iter().map(|seq| self.at(number(seq))));
            let siblings = Vec::from_iter((0..self.messages.len()).filter(is_version));
            assert_eq!(versions, siblings, "versions of {} in {what}", event["seq"]);
            assert!(seqs.contains(&event["seq"]), "{what}");
        }
    }

    /// Checks the transcript, these branches and the window. Returns the version.
    async fn check(&self, client: &Client, branches: &[usize]) -> usize {
        let path = Vec::from_iter(self.now.path.iter().map(|(message, _)| *message));
        self.check_page(client, "include_taken_back=false", &path).await;
        // Until the user chooses, a branch through an earlier message has all the replies.
        for seq in branches.iter().filter(|_| !self.awaits_choice()) {
            self.check_page(client, &format!("branch={seq}"), &self.branch(self.at(*seq))).await;
        }

        let window = self.get(client, "window").await;
        let texts = window["messages"].as_array().unwrap().iter().map(text_of);
        let seen = Vec::from_iter(texts.filter(|text| text.starts_with("seed")));
        let is_inherited = |(_, text): &&(usize, String)| !self.may_lack_summaries || seen.contains(&&**text);
        let summary = self.now.summaries.iter().rfind(is_inherited);
        let live = path[summary.map_or(0, |(covered, _)| *covered)..].iter().map(|it| &self.messages[*it]);
        let lacks_call =
            |it: &Message| it.kind == Kind::Result && self.messages[it.parent.unwrap()].is_redacted;
        let live = live.filter(|it| !it.is_redacted && !lacks_call(it)).map(Message::text);
        let expected = Vec::from_iter(summary.map(|(_, text)| &**text).into_iter().chain(live));
        assert_eq!(seen, expected, "window of {}", self.id);
        number(&window["version"])
    }
}

fn number(value: &Value) -> usize {
    value.as_u64().unwrap() as usize
}

/// A page that keeps its transcript by the frames of the stream alone.
struct Follower {
    id: String,
    socket: Socket,
    version: usize,
    events: BTreeMap<usize, Value>,
}

impl Follower {
    async fn open(client: &Client, id: &str) -> Follower {
        let socket = Socket::open(client, id, "?cursor=0").await;
        Follower { id: id.into(), socket, version: 0, events: BTreeMap::new() }
    }

    async fn check(&mut self, chat: &Chat, version: usize) {
        while self.version < version {
            let frame = self.socket.next().await.unwrap();
            self.version = self.version.max(number(&frame["version"]));
            let event = frame["seq"].as_u64().and_then(|seq| self.events.get_mut(&(seq as usize)));
            match (frame["type"].as_str().unwrap(), event) {
                ("event", _) => drop(self.events.insert(number(&frame["seq"]), frame["event"].clone())),
                ("rewind", _) => drop(self.events.split_off(&number(&frame["range"]["from_seq"]))),
                ("metadata", Some(event)) => event["metadata"] = frame["metadata"].clone(),
                ("erased", Some(event)) => (event["parts"], event["metadata"]) = (json!([]), json!({})),
                _ => {}
            }
        }
        chat.check_events(self.events.values(), "the stream");
        let seqs = Vec::from_iter(chat.now.path.iter().map(|(_, seq)| seq));
        assert_eq!(Vec::from_iter(self.events.keys()), seqs, "the stream of {}", chat.id);
    }
}

#[derive(Clone)]
struct User {
    seed: u64,
    rng: Rng,
    chat: Chat,
    /// The sources of the forks.
    left: Vec<Chat>,
    erasures: Vec<Value>,
    history: Vec<String>,
}

impl User {
    fn new(seed: u64) -> User {
        let chat = Chat { id: format!("chat-{seed}"), ..Chat::default() };
        User { seed, rng: Rng::new(seed), chat, left: Vec::new(), erasures: Vec::new(), history: Vec::new() }
    }

    fn chats(&self) -> impl Iterator<Item = &Chat> {
        self.left.iter().chain([&self.chat])
    }

    async fn walk(&mut self, client: &Client, steps: usize) {
        if self.history.is_empty() {
            client.create(&self.chat.id).await;
        }
        for chat in self.chats() {
            chat.check(client, &chat.reachable()).await;
        }
        let mut follower = Follower::open(client, &self.chat.id).await;
        for _ in 0..steps {
            match self.rng.below(27) {
                _ if self.chat.awaits_choice() => self.choose(client).await,
                _ if self.chat.now.path.is_empty() => self.say(client, json!({})).await,
                0..7 => self.say(client, json!({})).await,
                7..10 => self.edit(client).await,
                10 => self.fail_to_regenerate(client).await,
                11..15 => self.switch(client, &self.chat.reachable()).await,
                15 | 16 => self.save(client).await,
                17 => self.compare_models(client).await,
                18 | 19 => self.summarise(client).await,
                20 => self.fork(client).await,
                21 | 22 => self.patch(client).await,
                23..26 => self.edit_in_place(client).await,
                _ => self.redact(client).await,
            }
            let branch = *self.rng.pick(&self.chat.reachable());
            let version = self.chat.check(client, &[branch]).await;
            if follower.id != self.chat.id {
                follower = Follower::open(client, &self.chat.id).await;
            }
            follower.check(&self.chat, version).await;
        }
    }

    /// A word that no other request has, also as a part of a word.
    fn word(&self) -> String {
        format!("seed{}word{}end", self.seed, self.history.len())
    }

    fn name(&self) -> String {
        format!("n{}", self.history.len())
    }

    async fn send(&mut self, client: &Client, method: Method, rest: &str, body: Value) -> Response {
        let path = format!("{}{rest}", self.chat.id);
        let response = client.send(method.clone(), &path, body.clone()).await;
        self.history.push(format!("{method} {path} {body} -> {} {:.60}", response.status, response.text));
        assert!(response.is_success(), "{response:?}");
        response
    }

    async fn append(&mut self, client: &Client, kind: Kind, id: &str, mut body: Value) {
        let word = self.word();
        body["event"] = self.chat.add(self.chat.last(), kind, id, &word);
        body["format"] = json!("openai-chat");
        self.send(client, Method::POST, "/events", body).await.expect(201);
    }

    /// Appends what may come next. A call is often left open, so its result may come after a switch.
    async fn say(&mut self, client: &Client, options: Value) {
        let kind = match self.chat.last().map(|last| self.chat.messages[last].kind) {
            None | Some(Kind::Reply) => Kind::User,
            Some(Kind::Call) => Kind::Result,
            Some(Kind::User | Kind::Result) => *self.rng.pick(&[Kind::Reply, Kind::Reply, Kind::Call]),
        };
        self.append(client, kind, &self.name(), options).await;
    }

    /// Removes one of the last messages and what follows it from the model's transcript.
    fn cut(&mut self) -> (usize, usize) {
        let length = self.chat.now.path.len();
        let reach = *self.rng.pick(&[1, 2, 3, 20]);
        let kept = length - 1 - self.rng.below(reach.min(length));
        let first_cut = self.chat.now.path[kept].0;
        self.chat.cut(kept);
        (first_cut, self.chat.seq_of_last(kept))
    }

    /// Edits a user message or regenerates a reply. As in the AI SDK, an edit may keep the ID.
    async fn edit(&mut self, client: &Client) {
        let (old, to_seq) = self.cut();
        let options = json!({"rewind_to": to_seq, "idempotency_key": self.name()});
        let Message { kind, id, .. } = self.chat.messages[old].clone();
        let is_followed = self.chat.now.recent.contains_key(&Some(old));
        if kind == Kind::User && is_followed && !self.chat.was_redacted(&id) && self.rng.below(2) == 0 {
            self.append(client, kind, &id, options).await;
            // Only a user message that was followed by something is certain to stay a version.
            self.say(client, json!({})).await;
        } else {
            self.say(client, options).await;
        }
    }

    /// Names the message by its ID, or by any seq that it has had.
    async fn edit_in_place(&mut self, client: &Client) {
        let word = self.word();
        let chat = &mut self.chat;
        let path = chat.now.path.clone();
        let at = self.rng.below(chat.now.path.len());
        let old = chat.messages[path[at].0].clone();
        if old.is_redacted {
            return;
        }
        let seqs = (1..=chat.past.len()).filter(|seq| chat.messages[chat.at(*seq)].original == old.original);
        let names = Vec::from_iter(seqs.map(|seq| seq.to_string()).chain([old.id.clone()]));
        if old.kind == Kind::Result {
            chat.cut(at - 1);
            chat.enter(path[at - 1].0);
        }
        chat.cut(at);
        let mut event = chat.add(old.parent, old.kind, &old.id, &word);
        let seq = chat.past.len();
        let new = chat.messages.last_mut().unwrap();
        new.words.extend(old.patched.values().map(|word| word.as_str().unwrap().to_owned()));
        new.edit_of = Some(path[at].0);
        new.patched = old.patched;
        for (later, _) in &path[at + 1..] {
            chat.messages.push(Message {
                parent: chat.last(),
                edit_of: None,
                ..chat.messages[*later].clone()
            });
            chat.enter(chat.messages.len() - 1);
        }
        event.as_object_mut().unwrap().remove("id");
        let path = format!("/events/{}", self.rng.pick(&names));
        let body = json!({"event": event, "idempotency_key": self.name()});
        for changed in [true, false] {
            let response = self.send(client, Method::PUT, &path, body.clone()).await.json;
            assert_eq!((number(&response["seq"]), &response["changed"]), (seq, &json!(changed)));
        }
    }

    async fn fail_to_regenerate(&mut self, client: &Client) {
        let (_, to_seq) = self.cut();
        self.send(client, Method::POST, "/rewind", json!({"to_seq": to_seq})).await;
        let (path, writer) = self.begin(client).await;
        self.send(client, Method::POST, &format!("{path}/end?writer={writer}"), json!({"failed": true}))
            .await;
    }

    async fn switch(&mut self, client: &Client, among: &[usize]) {
        let to_seq = *self.rng.pick(among);
        let response = self.send(client, Method::POST, "/switch", json!({"to_seq": to_seq})).await.json;
        let chat = &mut self.chat;
        let target = chat.at(to_seq);
        let before = chat.now.path.clone();
        let branch = chat.branch(target);
        let shared = before.iter().zip(&branch).take_while(|((old, _), new)| old == *new).count();
        chat.cut(shared);
        branch[shared..].iter().for_each(|message| chat.enter(*message));
        chat.now.recent.insert(chat.messages[target].parent, target);
        assert_eq!(response["changed"], before != chat.now.path);
        assert!(chat.now.path.contains(&(target, number(&response["seq"]))), "{response}");
    }

    /// Saves the newest reply again. Its patched keys move to the new save.
    async fn save(&mut self, client: &Client) {
        let chat = &mut self.chat;
        let Some(at) = chat.now.path.iter().rposition(|(it, _)| chat.messages[*it].kind == Kind::Reply)
        else {
            return;
        };
        let old = chat.messages[chat.now.path[at].0].clone();
        if !chat.was_redacted(&old.id) {
            chat.instances(chat.now.path[at].0).for_each(|it| it.patched.clear());
            chat.cut(at);
            let revision = json!({"rewind_to": chat.seq_of_last(at), "keep_ids": true});
            self.append(client, Kind::Reply, &old.id, revision).await;
            let new = self.chat.messages.last_mut().unwrap();
            new.words.extend(old.patched.values().map(|word| word.as_str().unwrap().to_owned()));
            new.patched = old.patched;
        }
    }

    async fn begin(&mut self, client: &Client) -> (String, String) {
        let path = format!("/replies/{}", self.name());
        let body = json!({"format": "openai-chat", "if_replying": "proceed"});
        let begun = self.send(client, Method::PUT, &path, body).await.json;
        (path, begun["writer"].as_str().unwrap().to_owned())
    }

    async fn compare_models(&mut self, client: &Client) {
        let parent = self.chat.last();
        if self.chat.messages[parent.unwrap()].kind != Kind::User {
            return self.say(client, json!({})).await;
        }
        let mut open = [self.begin(client).await, self.begin(client).await];
        open.rotate_left(self.rng.below(2));
        for (path, writer) in open {
            let id = self.name();
            let word = self.word();
            let body = json!({"events": [self.chat.add(parent, Kind::Reply, &id, &word)]});
            self.send(client, Method::POST, &format!("{path}/end?writer={writer}"), body).await;
        }
    }

    async fn choose(&mut self, client: &Client) {
        let replies = Vec::from_iter(self.chat.now.path.iter().rev().take(2).map(|(_, seq)| *seq));
        self.switch(client, &replies).await;
    }

    /// Summarises the transcript up to the end of a turn.
    async fn summarise(&mut self, client: &Client) {
        let word = self.word();
        let chat = &mut self.chat;
        let lengths = chat.now.summaries.last().map_or(0, |(covered, _)| *covered) + 1..=chat.now.path.len();
        let ends_turn = |length: &usize| chat.messages[chat.now.path[length - 1].0].kind == Kind::Reply;
        let lengths = Vec::from_iter(lengths.filter(ends_turn));
        if lengths.is_empty() {
            return;
        }
        let length = *self.rng.pick(&lengths);
        for (_, seq) in &chat.now.path[length - 1..] {
            chat.past[seq - 1].summaries.push((length, word.clone()));
        }
        chat.now.summaries.push((length, word.clone()));
        let body = json!({"to_seq": chat.seq_of_last(length), "summary": word});
        self.send(client, Method::POST, "/compact", body).await;
    }

    /// Continues in a fork at any event.
    async fn fork(&mut self, client: &Client) {
        let source = self.chat.clone();
        let name = self.name();
        let chat = &mut self.chat;
        let at_seq = source.past.len() - self.rng.below(source.past.len().min(12));
        chat.id = format!("chat-{}-{name}", self.seed);
        chat.past.truncate(at_seq);
        chat.now = chat.past[at_seq - 1].clone();
        chat.messages.truncate((1..=at_seq).map(|seq| source.at(seq)).max().unwrap() + 1);
        chat.may_lack_summaries |= chat.messages.iter().any(|message| message.is_redacted)
            || !self.left.is_empty() && source.now.path.iter().all(|(_, seq)| *seq != at_seq);
        self.send(client, Method::PUT, "", json!({"fork_of": {"id": source.id, "at_seq": at_seq}})).await;
        self.left.push(source);
    }

    async fn patch(&mut self, client: &Client) {
        let seq = 1 + self.rng.below(self.chat.past.len());
        let word = self.word();
        let at = self.chat.at(seq);
        let key = *self.rng.pick(&["rating", "note"]);
        if self.chat.messages[at].is_redacted {
            return;
        }
        let removes = self.rng.below(4) == 0;
        for message in self.chat.instances(at) {
            if removes {
                message.patched.remove(key);
            } else {
                message.patched.insert(key.into(), json!(word));
                message.words.push(word.clone());
            }
        }
        let body = json!({key: self.chat.messages[at].patched.get(key)});
        self.send(client, Method::PATCH, &format!("/events/{seq}/metadata"), body).await;
    }

    /// Redacts any event by its seq, or a message of the transcript with all its saves by its ID.
    async fn redact(&mut self, client: &Client) {
        let chat = &mut self.chat;
        let seq = 1 + self.rng.below(chat.past.len());
        let at = chat.at(seq);
        let id = chat.messages[self.rng.pick(&chat.now.path).0].id.clone();
        let name = if self.rng.below(3) == 0 { id } else { seq.to_string() };
        let mut originals = BTreeSet::from([chat.messages[at].original]);
        let mut response = self.send(client, Method::DELETE, &format!("/events/{name}"), json!({})).await;
        let chat = &mut self.chat;
        // Other texts of the message may go along, but not one that the transcript has. See `identity.rs`.
        for event in client.entries(&chat.get(client, "events?limit=1000").await) {
            let other = &chat.messages[chat.at(number(&event["seq"]))];
            let is_shown = chat.now.path.iter().any(|(it, _)| chat.messages[*it].original == other.original);
            if event["erased"] == true && other.id == chat.messages[at].id && !is_shown {
                originals.insert(other.original);
            }
        }
        let mut lost_text = BTreeSet::new();
        for (at, message) in chat.messages.iter_mut().enumerate() {
            if message.id == name || originals.contains(&message.original) && name == seq.to_string() {
                lost_text.extend((!message.is_redacted).then_some(at));
                message.is_redacted = true;
                message.patched = Map::new();
            }
        }
        for Position { path, summaries, .. } in chat.past.iter_mut().chain([&mut chat.now]) {
            summaries.retain(|(covered, _)| path[..*covered].iter().all(|(at, _)| !lost_text.contains(at)));
        }
        self.erasures.push(response.json["erasure"].take());
    }
}
