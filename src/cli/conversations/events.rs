//! `fastpaca events` and `fastpaca tail`: print events of the log, and follow new ones.

use std::time::Duration;

use clap::Args;
use http::StatusCode;
use serde_json::value::RawValue;
use tokio::time::sleep;

use crate::cli::client::NodeArgs;
use crate::cli::{Failed, show};
use crate::client::listing::Unsearched;
use crate::client::responses::{Conversation, FoundEvents, parse};
use crate::client::{Client, ClientError, encoded, path_of};
use crate::config::Config;
use crate::formats::json::get_field;

pub(crate) const NDJSON: &str = "application/x-ndjson";
const EVENT_STREAM: &str = "text/event-stream";
/// Longest wait for the next bytes of a range of events.
pub(crate) const RANGE_PATIENCE: Duration = Duration::from_secs(30);
/// Longest silence of a stream. The server sends a ping every 30 s by default, and at least every 60 s.
const STREAM_PATIENCE: Duration = Duration::from_secs(90);
/// First and longest delay before a broken stream is opened again.
const RECONNECT: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(5)];

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// ID of the conversation.
    id: String,
    /// First event [default: the first].
    #[arg(long, value_name = "SEQ")]
    from: Option<u64>,
    /// Last event [default: the last].
    #[arg(long, value_name = "SEQ")]
    to: Option<u64>,
    /// Only this many of the newest events.
    #[arg(long, value_name = "COUNT", conflicts_with = "from", value_parser = clap::value_parser!(i64).range(1..))]
    last: Option<i64>,
    /// Only the events after this message ID.
    #[arg(long, value_name = "EVENT", conflicts_with_all = ["from", "last"])]
    after: Option<String>,
    /// Leave out rewound events.
    #[arg(long)]
    skip_taken_back: bool,
    /// List the versions of each event that has others.
    #[arg(long)]
    versions: bool,
    /// Only the branch through this event.
    #[arg(long, value_name = "SEQ")]
    branch: Option<u64>,
    /// Only the messages of the transcript that have all of these words.
    #[arg(long, value_name = "WORDS")]
    search: Option<String>,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TailArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// ID of the conversation.
    id: String,
    /// Begin with this many of the newest events.
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(i64).range(0..))]
    lines: i64,
    /// Follow new events, also across server restarts.
    #[arg(short, long)]
    follow: bool,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn events(args: &EventsArgs, config: &Config) -> Result<String, Failed> {
    let from = match (&args.after, args.last) {
        (Some(event), _) => format!("after={}", encoded(event)),
        (None, Some(last)) => format!("from_seq=-{last}"),
        (None, None) => format!("from_seq={}", args.from.unwrap_or(1)),
    };
    let to = args.to.map(|to| format!("&to_seq={to}")).unwrap_or_default();
    let skip = if args.skip_taken_back || args.search.is_some() { "&include_taken_back=false" } else { "" };
    let versions = if args.versions { "&versions=true" } else { "" };
    let branch = args.branch.map(|seq| format!("&branch={seq}")).unwrap_or_default();
    let filter = format!("{to}{skip}{versions}{branch}");
    let client = args.node.client(config)?;
    match &args.search {
        Some(words) => print_found(&client, args, from, &format!("{filter}&q={}", encoded(words))).await?,
        None => print_range(&client, &args.id, &format!("{from}{filter}"), args.json).await?,
    }
    Ok(String::new())
}

pub(crate) async fn tail(args: &TailArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    let described: Result<Conversation, _> = client.read(&path_of(&args.id)).await;
    let Conversation { version, last_seq, .. } = described.map_err(|error| error.about(&args.id))?;
    if args.lines > 0 && last_seq > 0 {
        let from = (last_seq + 1).saturating_sub(args.lines.unsigned_abs()).max(1);
        print_range(&client, &args.id, &format!("from_seq={from}&to_seq={last_seq}"), args.json).await?;
    }
    if args.follow {
        Follower {
            client: &client,
            id: &args.id,
            json: args.json,
            version,
            history: String::new(),
            last_seq,
        }
        .follow()
        .await?;
    }
    Ok(String::new())
}

/// Prints the range of events that `query` selects.
async fn print_range(client: &Client, id: &str, query: &str, json: bool) -> Result<(), String> {
    let path = format!("{}/events?{query}", path_of(id));
    let mut lines = client.lines(&path, NDJSON).await.map_err(|error| error.about(id))?;
    while let Some(line) = lines.next(RANGE_PATIENCE).await? {
        print_event(&line, &path, json)?;
    }
    Ok(())
}

/// Prints the events that a search finds. Reads pages instead of lines, since only a page reports messages
/// that were not searched.
async fn print_found(
    client: &Client,
    args: &EventsArgs,
    mut from: String,
    filter: &str,
) -> Result<(), String> {
    let mut unsearched = Unsearched::default();
    loop {
        let path = format!("{}/events?order=asc&{from}{filter}", path_of(&args.id));
        let page: FoundEvents = client.read(&path).await.map_err(|error| error.about(&args.id))?;
        for event in &page.events {
            print_event(show::line(event.get().as_bytes()).trim_end().as_bytes(), &path, args.json)?;
        }
        unsearched.warn(client, page.trimmed, page.damaged);
        let Some(cursor) = page.next_cursor.filter(|_| page.has_more) else { return Ok(()) };
        from = format!("cursor={cursor}");
    }
}

/// Prints an event. `path` names its source in errors.
fn print_event(event: &[u8], path: &str, json: bool) -> Result<(), String> {
    if json {
        return show::put_line(event);
    }
    let mut text = show::message(&parse(event, path)?);
    // A message may have its own field `versions`. `get_field` returns the last one, which is the server's.
    let versions = std::str::from_utf8(event).ok().and_then(|event| get_field(event, "versions"));
    if let Some(seqs) = versions.and_then(|seqs| serde_json::from_str::<Vec<u64>>(seqs).ok()) {
        let seqs: Vec<String> = seqs.iter().map(|seq| format!("#{seq}")).collect();
        text.insert_str(text.find('\n').unwrap_or(0), &format!(", versions {}", seqs.join(" ")));
    }
    show::put(text.as_bytes())
}

/// Follows a conversation and prints its events.
struct Follower<'a> {
    client: &'a Client,
    id: &'a str,
    json: bool,
    /// The version after which the stream continues.
    version: u64,
    /// The history of that version, once the server has named it.
    history: String,
    /// The last event that was printed or skipped.
    last_seq: u64,
}

/// A frame of the stream. The event itself stays as text, exactly as it arrived.
#[derive(serde::Deserialize)]
struct Frame<'a> {
    r#type: &'a str,
    version: u64,
    seq: Option<u64>,
    history: Option<String>,
    #[serde(borrow)]
    event: Option<&'a RawValue>,
}

impl Follower<'_> {
    /// Prints events until the conversation is deleted or erased.
    async fn follow(mut self) -> Result<(), String> {
        let mut pause = RECONNECT[0];
        loop {
            let before = self.version;
            match self.stream().await {
                Ok(true) => return Ok(()),
                Err(Broken::For(why)) => return Err(why),
                // A server that stops ends its streams. Another node may already be available.
                Ok(false) | Err(Broken::Maybe) => {}
            }
            pause = if self.version > before { RECONNECT[0] } else { (pause * 2).min(RECONNECT[1]) };
            sleep(pause).await;
        }
    }

    /// Reads one connection to its end. Returns whether the conversation is deleted, so that nothing follows.
    async fn stream(&mut self) -> Result<bool, Broken> {
        let path =
            format!("{}/stream?cursor={}&history={}", path_of(self.id), self.version, encoded(&self.history));
        let mut lines = self.client.lines(&path, EVENT_STREAM).await.map_err(|error| self.broken(&error))?;
        if lines.status == StatusCode::NO_CONTENT {
            return Ok(true);
        }
        loop {
            let line = lines.next(STREAM_PATIENCE).await.map_err(|error| self.broken(&error))?;
            let Some(line) = line else { return Ok(false) };
            let Some(data) = line.strip_prefix(b"data:") else { continue };
            if self.take(data.trim_ascii()).await? {
                return Ok(true);
            }
        }
    }

    async fn take(&mut self, data: &[u8]) -> Result<bool, Broken> {
        let odd = |why: &dyn std::fmt::Display| Broken::For(format!("the server's stream: {why}"));
        let frame: Frame = serde_json::from_slice(data).map_err(|error| odd(&error))?;
        match (frame.r#type, frame.seq, frame.event) {
            ("event", Some(seq), Some(event)) if seq > self.last_seq => {
                if seq > self.last_seq + 1 {
                    self.make_up(seq - 1).await?;
                }
                print_event(event.get().as_bytes(), "the stream", self.json).map_err(Broken::For)?;
                self.last_seq = seq;
            }
            ("reset", ..) => return Err(odd(&"the conversation is not the one it was")),
            // An `erased` frame with a seq reports only the redaction of one event.
            ("tombstoned", ..) | ("erased", None, _) => return Ok(true),
            _ => {}
        }
        self.version = self.version.max(frame.version);
        if let Some(history) = frame.history {
            self.history = history;
        }
        Ok(false)
    }

    /// Prints events that the stream skipped.
    async fn make_up(&self, to_seq: u64) -> Result<(), Broken> {
        let query = format!("from_seq={}&to_seq={to_seq}", self.last_seq + 1);
        print_range(self.client, self.id, &query, self.json).await.map_err(Broken::For)
    }

    fn broken(&self, error: &ClientError) -> Broken {
        if self.client.is_transient(error) { Broken::Maybe } else { Broken::For(error.to_string()) }
    }
}

/// Why a stream ended.
enum Broken {
    /// An error that a new connection does not solve.
    For(String),
    /// A new connection may continue the stream.
    Maybe,
}
