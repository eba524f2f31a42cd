//! Appends many events: lines of JSON, sent in batches that can be sent again.
//!
//! The idempotency key of a batch is made of the conversation, the position of its first event and its lines.
//! So after an interruption the same command continues where the last run ended. After a complete run, the
//! same lines are new events with other keys: a run first asks the server which keys are taken. This works as
//! long as the server remembers the keys: those of the last [`KEPT_KEYS`](crate::conversation::KEPT_KEYS)
//! batches, and all of the last ten minutes.

use http::Method;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::cli::input::Line;
use crate::cli::show;
use crate::client::responses::{Conversation, parse};
use crate::client::{ATTEMPTS_MAX, Client, ClientError, path_of};

/// Maximum number of events of a batch, and of bytes of them. Every server accepts that much. A longer line
/// is sent alone.
pub(super) const EVENTS_MAX: usize = 500;
pub(super) const BYTES_MAX: usize = 200 << 10;
/// A version that no conversation reaches. With it as `if_version`, the server repeats its response if it
/// knows the idempotency key, and otherwise rejects the request without a change.
const NO_VERSION: u64 = (1 << 53) - 1;

/// The result of appending.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Appended {
    pub(crate) events: u64,
    /// How many of these an earlier attempt had already appended.
    pub(crate) known: u64,
}

/// The events of one request.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Batch {
    /// Position of the first event among all events of the input for this conversation, from 1.
    first: u64,
    /// The events as JSON, separated by commas.
    events: String,
    /// The line number of each event.
    lines: Vec<u64>,
}

/// Groups lines into batches. The same lines always give the same batches, and so the same keys.
pub(crate) struct Batches(Batch);

impl Batches {
    /// Starts after this number of events.
    pub(crate) fn after(events: u64) -> Batches {
        Batches(Batch { first: events + 1, ..Batch::default() })
    }

    /// Adds the next event. Returns the batch before it, if that has no room left.
    pub(crate) fn add(&mut self, line: &Line) -> Option<Batch> {
        let event = line.text.trim_ascii();
        let batch = &self.0;
        let is_full = batch.lines.len() == EVENTS_MAX || batch.events.len() + event.len() > BYTES_MAX;
        let full = (is_full && !batch.lines.is_empty()).then(|| self.next());
        if !self.0.lines.is_empty() {
            self.0.events.push(',');
        }
        self.0.events.push_str(event);
        self.0.lines.push(line.number);
        full
    }

    /// Ends the current batch and returns it, if it has any events.
    pub(crate) fn end(&mut self) -> Option<Batch> {
        (!self.0.lines.is_empty()).then(|| self.next())
    }

    fn next(&mut self) -> Batch {
        let first = self.0.first + self.0.lines.len() as u64;
        std::mem::replace(&mut self.0, Batch { first, ..Batch::default() })
    }
}

/// Distinguishes a conversation from a later one that reuses its id after an erasure.
#[derive(Debug, Clone, Default)]
pub(crate) struct Generation {
    pub(crate) created_at: String,
    /// The newest version that is known.
    pub(crate) version: u64,
}

/// Sends the batches of one run to one conversation.
pub(crate) struct Run<'a> {
    client: &'a Client,
    id: String,
    /// The generation that the batches are for. With `None`, any conversation with the id is accepted.
    generation: Option<Generation>,
    /// How often the same lines were already appended completely.
    repetition: u64,
    pub(crate) done: Appended,
    /// Whether the server is to remember the ids of the messages.
    pub(super) keeps_ids: bool,
    /// Whether the lines come from an export, which adds fields, so that they need the larger limits of
    /// `copy=true`.
    pub(super) is_copy: bool,
    /// The settings with which the next batch creates the conversation, as JSON.
    create: Option<String>,
    /// The last line that is stored; 0 if none is.
    line: u64,
    /// The position of a batch whose response was lost, so that it may or may not be stored.
    lost: Option<u64>,
}

impl<'a> Run<'a> {
    /// The first run with these lines, or the resumption of it.
    pub(crate) fn first(client: &'a Client, id: &str) -> Run<'a> {
        let done = Appended::default();
        let id = id.to_owned();
        Run {
            client,
            id,
            generation: None,
            repetition: 0,
            done,
            keeps_ids: false,
            is_copy: false,
            create: None,
            line: 0,
            lost: None,
        }
    }

    /// Restricts the run to this generation of the conversation.
    pub(crate) fn only_in(self, generation: Generation) -> Run<'a> {
        Run { generation: Some(generation), ..self }
    }

    /// Lets the first batch create the conversation with these settings.
    pub(crate) fn creating(self, settings: &str) -> Run<'a> {
        Run { create: Some(settings.to_owned()), ..self }
    }

    /// The next run with these lines. `last` is their last batch: if the server knows it from a run, that run
    /// was complete.
    pub(crate) async fn next(client: &'a Client, id: &str, last: &Batch) -> Result<Run<'a>, String> {
        let mut run = Run::first(client, id);
        // Complete runs are numbered without gaps. Double the step until a run is unknown, then halve it.
        let mut step = 1;
        while run.has_sent(last, run.repetition + step - 1).await? {
            run.repetition += step;
            step *= 2;
        }
        while step > 1 {
            step /= 2;
            if run.has_sent(last, run.repetition + step - 1).await? {
                run.repetition += step;
            }
        }
        Ok(run)
    }

    /// Whether the server knows the batch from run number `repetition`. Nothing is appended.
    pub(crate) async fn has_sent(&self, batch: &Batch, repetition: u64) -> Result<bool, String> {
        match self.post(batch, repetition, &format!(r#","if_version":{NO_VERSION}"#)).await {
            Ok(_) => Ok(true),
            Err(ClientError::Rejected { current_version: Some(_), .. }) => Ok(false),
            Err(error) => Err(self.explain(batch, error)),
        }
    }

    pub(crate) async fn send(&mut self, batch: &Batch) -> Result<(), String> {
        let response = match self.append(batch).await {
            Ok(response) => response,
            Err(error) => {
                let is_rejected = matches!(error, ClientError::Rejected { status: 400..=499, .. });
                self.lost = (!is_rejected).then_some(batch.first);
                return Err(self.explain(batch, error));
            }
        };
        self.create = None;
        let response: Value = parse(&response, &path_of(&self.id))?;
        if let (Some(generation), Some(version)) = (&mut self.generation, response["version"].as_u64()) {
            generation.version = version;
        }
        let count = batch.lines.len() as u64;
        self.done.events += count;
        if response["deduped"] == true {
            self.done.known += count;
        }
        self.line = batch.lines.last().copied().unwrap_or(self.line);
        Ok(())
    }

    /// Whether the batch that has failed may be stored, because the server has not rejected it.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.lost.is_some()
    }

    /// Notes a version that the caller has written between two batches.
    pub(crate) fn saw_version(&mut self, version: u64) {
        self.generation.iter_mut().for_each(|generation| generation.version = version);
    }

    /// Says how to continue after a failure, as a text that follows the reason. `last` is the last batch of
    /// the input.
    pub(crate) fn how_to_resume(&self, last: &Batch) -> String {
        let Appended { events, .. } = self.done;
        match self.lost {
            // If this batch is stored, the run was complete, and the same command would append all lines
            // again.
            Some(first) if first == last.first => format!(
                "; the lines from {} on may be stored: `fastpaca tail {}` shows it, and --from-line begins after what is stored",
                last.lines[0],
                show::argument(&self.id)
            ),
            Some(_) => "; the same command once more goes on from there".to_owned(),
            None if events == 0 => String::new(),
            None => {
                let line = self.line;
                format!(
                    "; the {events} events up to line {line} are stored: --from-line {} continues after them",
                    line + 1
                )
            }
        }
    }

    async fn append(&self, batch: &Batch) -> Result<bytes::Bytes, ClientError> {
        let Some(Generation { created_at, version }) = &self.generation else {
            let create = self.create.as_ref().map(|settings| format!(r#","create":{settings}"#));
            return self.post(batch, self.repetition, &create.unwrap_or_default()).await;
        };
        let mut version = *version;
        let mut attempts = 1;
        // Every attempt requires the last known version. Otherwise the batch could be appended to a new
        // conversation with the same id.
        loop {
            match self.post(batch, self.repetition, &format!(r#","if_version":{version}"#)).await {
                // Another client has written to the conversation, or it was erased and created again.
                Err(ClientError::Rejected { current_version: Some(_), .. }) if attempts < ATTEMPTS_MAX => {}
                response => return response,
            }
            let there: Conversation = self.client.read(&path_of(&self.id)).await?;
            if there.created_at != *created_at {
                let said = "the conversation was erased meanwhile, and another one has its id".to_owned();
                let code = "conflict".to_owned();
                let current_version = Some(there.version);
                return Err(ClientError::Rejected { status: 409, code, current_version, said });
            }
            version = there.version;
            attempts += 1;
        }
    }

    async fn post(&self, batch: &Batch, repetition: u64, more: &str) -> Result<bytes::Bytes, ClientError> {
        let key = key(&self.id, batch.first, repetition, &batch.events);
        let ids = if self.keeps_ids { r#","keep_ids":true"# } else { "" };
        let body = format!(r#"{{"events":[{}],"idempotency_key":"{key}"{ids}{more}}}"#, batch.events);
        let path = format!("{}/events{}", path_of(&self.id), if self.is_copy { "?copy=true" } else { "" });
        self.client.patiently(Method::POST, &path, body.into()).await
    }

    /// Names the rejected line, or the lines of the batch if the server does not say which one.
    fn explain(&self, batch: &Batch, error: ClientError) -> String {
        let first = batch.lines[0];
        let last = batch.lines[batch.lines.len() - 1];
        let why = match &error {
            // The fault is in the settings, which are on none of these lines.
            ClientError::Rejected { status: 400, said, .. }
                if self.create.is_some() && rejected_event(said).is_none() =>
            {
                Some(said.clone())
            }
            ClientError::Rejected { said, .. } => rejected_event(said).and_then(|(index, why)| {
                let line = batch.lines.get(index)?;
                Some(
                    why.strip_prefix('.')
                        .map_or_else(|| format!("line {line}{why}"), |why| format!("line {line}: {why}")),
                )
            }),
            _ => None,
        };
        why.unwrap_or_else(|| {
            let lines =
                if first == last { format!("line {first}") } else { format!("lines {first} to {last}") };
            rejected(&format!("{}: {lines}", self.id), error)
        })
    }
}

/// Splits `events[12].role must be ...` into 12 and `.role must be ...`.
fn rejected_event(said: &str) -> Option<(usize, &str)> {
    let (index, why) = said.strip_prefix("events[")?.split_once(']')?;
    Some((index.parse().ok()?, why))
}

/// Explains why an append to `what` was rejected, and what to do about it.
pub(crate) fn rejected(what: &str, error: ClientError) -> String {
    let hint = match error {
        ClientError::Rejected { status: 404, .. } => "; --create creates it",
        _ => "",
    };
    format!("{}{hint}", error.about(what))
}

fn key(id: &str, first: u64, repetition: u64, events: &str) -> String {
    let mut hasher = Sha256::new();
    hasher.update(format!("{id}\n{first}\n"));
    if repetition > 0 {
        hasher.update(format!("again {repetition}\n"));
    }
    hasher.update(events);
    let digest: String = hasher.finalize()[..16].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("bulk-{digest}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::testing::node_with;

    #[tokio::test]
    async fn events_for_one_conversation_never_get_into_a_later_one() {
        let described = |created_at: &str, version: u64| {
            format!(
                r#"{{"id":"a","status":"active","version":{version},"last_seq":0,"token_budget":1,
                    "policy":{{"strategy":"manual"}},"created_at":"{created_at}","updated_at":"3"}}"#
            )
        };
        let first = described("1", 7);
        let second = described("2", 9);
        let conflict = (409, r#"{"error":"conflict","current_version":7}"#);
        let (client, asked) = node_with(&[conflict, (200, first.as_str()), conflict, (200, second.as_str())]);
        let generation = Generation { created_at: "1".to_owned(), version: 5 };
        let batch = Batch { first: 1, events: "{}".to_owned(), lines: vec![1] };
        let rejected =
            Run::first(&client, "a").only_in(generation).send(&batch).await.expect_err("it was erased");
        assert!(rejected.contains("another one has its id"), "{rejected}");
        let asked = asked.lock();
        assert!(
            asked[0].contains(r#""if_version":5"#) && asked[2].contains(r#""if_version":7"#),
            "{asked:?}"
        );
    }

    /// Otherwise a later version would append again what this one has appended.
    #[test]
    fn keys_never_change() {
        assert_eq!(key("chat", 501, 0, r#"{"role":"a"}"#), "bulk-770a5eac48bec4013eaab808e4d78023");
        let keys = [
            key("chat", 1, 0, "{}"),
            key("chat", 2, 0, "{}"),
            key("cha", 1, 0, "{}"),
            key("chat", 1, 1, "{}"),
        ];
        assert!(keys.iter().enumerate().all(|(at, key)| !keys[..at].contains(key)), "{keys:?}");
    }

    #[test]
    fn batches_are_bounded_and_know_their_lines() {
        let mut batches = Batches::after(0);
        let line = |number: u64, text: &str| Line { number, text: text.to_owned() };
        for number in 1..=500 {
            assert_eq!(batches.add(&line(2 * number, " {}\r")), None);
        }
        let full = batches.add(&line(1_002, &"x".repeat(BYTES_MAX))).unwrap();
        assert_eq!(
            (full.first, full.lines[1], full.lines.len(), full.events.len()),
            (1, 4, 500, 500 * 3 - 1)
        );
        let long = batches.add(&line(1_003, "{}")).unwrap();
        assert_eq!((long.first, long.lines), (501, vec![1_002]));
        let last = batches.end().unwrap();
        assert_eq!((last.first, &*last.events, last.lines), (502, "{}", vec![1_003]));
        assert_eq!(batches.end(), None);
    }

    #[test]
    fn a_failure_says_how_to_continue() {
        let client = Client::new(None, None, &crate::config::Config::for_test("unused")).expect("a client");
        let last = Batch { first: 501, events: "{}".to_owned(), lines: vec![503] };
        let mut run = Run::first(&client, "a");
        assert_eq!(run.how_to_resume(&last), "", "nothing was sent");
        run.done.events = 500;
        run.line = 502;
        assert!(run.how_to_resume(&last).contains("500 events up to line 502 are stored: --from-line 503 "));
        run.lost = Some(1);
        assert!(run.how_to_resume(&last).contains("the same command once more"));
        run.lost = Some(501);
        assert!(run.how_to_resume(&last).contains("from 503 on may be stored: `fastpaca tail a`"));
    }
}
