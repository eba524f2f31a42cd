//! `fastpaca append`: one message, or many as lines of JSON.

use std::path::{Path, PathBuf};

use clap::Args;
use http::Method;
use serde_json::{Value, json};

use super::batches::{Appended, Batch, Batches, Run, rejected};
use super::import::event::Conversion;
use super::recognise;
use crate::cli::arguments::{MetadataArgs, field, number};
use crate::cli::client::NodeArgs;
use crate::cli::input::{Input, Line, read_text, standard_input};
use crate::cli::{Failed, remark, show};
use crate::client::{Client, path_of};
use crate::config::Config;
use crate::formats::json::get_field;
use crate::progress;
use crate::text::with_line_feeds;

#[derive(Debug, Args)]
pub(crate) struct AppendArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// ID of the conversation.
    id: String,
    /// The message [default: standard input, without the last line break].
    text: Option<String>,
    /// Read this file instead; - is standard input.
    #[arg(long, value_name = "PATH", conflicts_with = "text")]
    file: Option<PathBuf>,
    /// Read one JSON event per line. After a failure, the same command resumes.
    #[arg(long, conflicts_with_all = ["text", "role", "metadata", "token_count", "key", "if_version"])]
    ndjson: bool,
    /// Append the lines only once, however often the same command is run.
    #[arg(long, requires = "ndjson")]
    once: bool,
    /// Begin with this line.
    #[arg(long, value_name = "LINE", requires = "ndjson", default_value_t = 1, value_parser = number)]
    from_line: u64,
    /// Role of the message [default: user].
    #[arg(long)]
    role: Option<String>,
    #[command(flatten)]
    metadata: MetadataArgs,
    /// Number of tokens of the message [default: counted by the server].
    #[arg(long, value_name = "TOKENS", value_parser = number)]
    token_count: Option<u64>,
    /// Idempotency key: the same message under the same key is appended once [default: a new key].
    #[arg(long)]
    key: Option<String>,
    /// Only if the conversation is at this version.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// First rewind to this seq, in the same step; -1 rewinds the newest event.
    #[arg(long, value_name = "SEQ", allow_negative_numbers = true, conflicts_with = "ndjson")]
    rewind_to: Option<i64>,
    /// What a user message or a rewind does if a reply is open [default: reject].
    #[arg(long, value_name = "WHAT", value_parser = ["reject", "stop", "proceed", "queue"], conflicts_with = "ndjson")]
    if_replying: Option<String>,
    /// Create the conversation if it does not exist, as `fastpaca put` does.
    #[arg(long)]
    create: bool,
    /// Then make the conversation read-only, as `fastpaca delete` does.
    #[arg(long, conflicts_with = "ndjson")]
    close: bool,
    /// Print the response as JSON, or with --ndjson a summary in JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: &AppendArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    Ok(if args.ndjson { many(args, &client, config).await? } else { one(args, &client).await? })
}

async fn create(args: &AppendArgs, client: &Client) -> Result<(), String> {
    if args.create {
        let created = client.patiently(Method::PUT, &path_of(&args.id), "{}".into()).await;
        created.map_err(|error| error.about(&args.id))?;
    }
    Ok(())
}

async fn one(args: &AppendArgs, client: &Client) -> Result<String, String> {
    let content = match (&args.text, &args.file) {
        (Some(text), _) => text.clone(),
        (None, Some(path)) if path != Path::new("-") => read_text(Some(path))?,
        _ => standard_input()?,
    };
    if content.trim().is_empty() {
        return Err("the message is empty, and was not appended: what is in the log stays there".to_owned());
    }
    check_is_one_message(args, &content)?;
    let role = args.role.as_deref().unwrap_or("user");
    let metadata = args.metadata.object();
    // With --close, one request creates, appends and closes. That request can be retried, whereas a separate
    // request to create the closed conversation would be rejected.
    let extras = match (args.close, args.create) {
        (true, true) => r#","close":true,"create":{}"#,
        (true, false) => r#","close":true"#,
        (false, _) => {
            create(args, client).await?;
            ""
        }
    };
    // Built as text, so that JSON from the user is sent exactly as it was given.
    let mut event = format!(r#""role":{},"content":{}"#, json!(role), json!(content));
    if let Some(metadata) = metadata {
        event.push_str(&format!(r#","metadata":{metadata}"#));
    }
    if let Some(count) = args.token_count {
        event.push_str(&format!(r#","token_count":{count}"#));
    }
    // With its own key, the request can be sent again if its response gets lost.
    let key = args.key.clone().unwrap_or_else(|| format!("cli-{}", uuid::Uuid::new_v4().simple()));
    let options = field("if_version", args.if_version)
        + &field("rewind_to", args.rewind_to)
        + &field("if_replying", args.if_replying.as_deref());
    let body = format!(r#"{{"event":{{{event}}},"idempotency_key":{}{options}{extras}}}"#, json!(key));
    let path = format!("{}/events", path_of(&args.id));
    let response = client.patiently(Method::POST, &path, body.into()).await;
    let response = response.map_err(|error| rejected(&args.id, error))?;
    Ok(show::response(&response, &path, args.json, |response: Value| {
        if let Some(number) = response["queued"].as_u64() {
            return format!("queued as {number}\n");
        }
        let [seq, version, tokens] =
            ["seq", "version", "token_estimate"].map(|field| show::number(&response[field]));
        let known = if response["deduped"] == true { ", which was there already" } else { "" };
        format!("#{seq}{known}: version {version}, {tokens} tokens\n")
    })?)
}

/// Catches a forgotten `--ndjson`, since an append cannot be undone. A message may legitimately quote JSON
/// events, so the input is rejected only if its file has a JSON extension, and never if `--role` is given.
fn check_is_one_message(args: &AppendArgs, content: &str) -> Result<(), String> {
    let is_json_file = |path: &Path| {
        let extension = path.extension().unwrap_or_default();
        ["ndjson", "jsonl", "json"].iter().any(|json| extension.eq_ignore_ascii_case(json))
    };
    if args.role.is_some() {
        return Ok(());
    }
    if args.text.is_some() {
        if is_json_file(Path::new(content)) && Path::new(content).is_file() {
            remark("warning: the message is the name of a file; --ndjson --file appends the events in it");
        }
        return Ok(());
    }
    let Some(way) = recognise::way_to_load(&with_line_feeds(content)) else { return Ok(()) };
    match args.file.as_deref().filter(|path| is_json_file(path)) {
        Some(path) => Err(format!(
            "{} holds events, not the text of one message. Nothing was appended: use `{way}`, or add --role to \
             store the file as one message",
            path.display()
        )),
        None => {
            remark(&format!(
                "warning: the input looks like events, but is stored as one message; `{way}` loads events"
            ));
            Ok(())
        }
    }
}

async fn many(args: &AppendArgs, client: &Client, config: &Config) -> Result<String, String> {
    let mut input = Input::open(args.file.as_deref(), config)?;
    let last = match check(&mut input, args.from_line) {
        Ok(last) => last,
        Err(error) => return Err(explained(error, &mut input)),
    };
    create(args, client).await?;
    let Appended { events, known } = match last {
        Some(last) => send(args, client, &mut input, &last).await?,
        None => {
            remark("warning: the input has no events");
            Appended::default()
        }
    };
    Ok(match (args.json, events, known) {
        (true, ..) => format!("{}\n", json!({"events": events, "deduped": known})),
        (false, 0, _) => "appended 0 events: there are none in the input\n".to_owned(),
        (false, _, 0) => format!("appended {events} events\n"),
        (false, ..) => format!("appended {events} events, of which {known} were there already\n"),
    })
}

/// Checks every line before the first one is sent. Returns the last batch.
fn check(input: &mut Input, from_line: u64) -> Result<Option<Batch>, String> {
    let mut batches = Batches::after(0);
    let mut last = None;
    while let Some(line) = input.next()? {
        recognise::check_event(&line.text).map_err(|why| format!("line {}: {why}", line.number))?;
        if line.number >= from_line {
            last = batches.add(&converted(&line, Conversion::AnyCase)?).or(last);
        }
    }
    Ok(batches.end().or(last))
}

/// Returns a line with its date in a spelling that the server reads. A value without a digit is no date, but
/// an ordinary field.
fn converted(line: &Line, conversion: Conversion) -> Result<Line, String> {
    let Line { number, text } = line;
    let given = get_field(text, "created_at").or_else(|| get_field(text, "createdAt"));
    let is_date = given.is_some_and(|at| at.bytes().any(|byte| byte.is_ascii_digit()));
    let conversion = if is_date { conversion } else { Conversion::Nothing };
    let text = conversion.apply(text).map_err(|why| format!("line {number}: {why}"))?;
    Ok(Line { number: *number, text: text.into_owned() })
}

/// Returns the conversion of the earlier release that has appended these lines, or else the current one.
async fn conversion(run: &Run<'_>, input: &mut Input, from_line: u64) -> Result<Conversion, String> {
    for earlier in Conversion::EARLIER {
        input.go_to_begin()?;
        if let Some(batch) = earlier.first_own_batch(|| next_from(input, from_line), converted)?
            && run.has_sent(&batch, 0).await?
        {
            return Ok(earlier);
        }
    }
    Ok(Conversion::AnyCase)
}

/// Returns the next line, but none before the line with the number `from_line`.
fn next_from(input: &mut Input, from_line: u64) -> Result<Option<Line>, String> {
    while let Some(line) = input.next()? {
        if line.number >= from_line {
            return Ok(Some(line));
        }
    }
    Ok(None)
}

/// Explains why nothing was appended. If the file has no events, names the kind of file that it seems to be.
fn explained(error: String, input: &mut Input) -> String {
    let beginning = input.beginning().unwrap_or_default();
    if recognise::check_event(recognise::first_line(&beginning)).is_ok() {
        return format!("{error}. Nothing was appended");
    }
    let seems = if recognise::is_for(recognise::APPEND, &beginning) {
        String::new()
    } else {
        recognise::seems(&beginning)
    };
    format!("{error}{seems}. Nothing was appended: every line must be an event such as {EXAMPLE}")
}

const EXAMPLE: &str = r#"{"role":"user","content":"hello"}"#;

async fn send(
    args: &AppendArgs,
    client: &Client,
    input: &mut Input,
    last: &Batch,
) -> Result<Appended, String> {
    let mut run =
        if args.once { Run::first(client, &args.id) } else { Run::next(client, &args.id, last).await? };
    let conversion =
        if args.once { conversion(&run, input, args.from_line).await? } else { Conversion::AnyCase };
    match send_by(&mut run, input, args.from_line, conversion).await {
        Ok(()) => Ok(run.done),
        Err(why) => Err(format!("{why}{}", run.how_to_resume(last))),
    }
}

async fn send_by(
    run: &mut Run<'_>,
    input: &mut Input,
    from_line: u64,
    conversion: Conversion,
) -> Result<(), String> {
    let bar = progress::bytes("appending", input.bytes());
    input.go_to_begin()?;
    let mut batches = Batches::after(0);
    while let Some(line) = next_from(input, from_line)? {
        if let Some(full) = batches.add(&converted(&line, conversion)?) {
            run.send(&full).await?;
        }
        bar.set_position(input.read_bytes());
    }
    if let Some(rest) = batches.end() {
        run.send(&rest).await?;
    }
    bar.finish_and_clear();
    Ok(())
}
