//! `fastpaca reply`: streams standard input into a conversation as a reply.

use std::convert::Infallible;
use std::io::{self, BufRead, Read};

use bytes::Bytes;
use clap::Args;
use clap::builder::PossibleValuesParser;
use http::Method;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::mpsc;

use crate::cli::arguments::MetadataArgs;
use crate::cli::client::NodeArgs;
use crate::cli::{Failed, remark, show};
use crate::client::responses::parse;
use crate::client::{encoded, path_of};
use crate::config::Config;
use crate::formats::reply::ReplyFormat;
use crate::text::{self, Encoding};

/// Pieces of input that are read ahead of the connection.
const READ_AHEAD_MAX: usize = 16;
/// Makes the server end the reply as `failed`.
const FAILURE: &str = "\n\nevent: error\ndata: [DONE]\n\n";

#[derive(Debug, Args)]
pub(crate) struct ReplyArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// ID of the conversation.
    id: String,
    /// What standard input is: plain text, or server-sent events in this format.
    #[arg(long, default_value = "text", ignore_case = true)]
    #[arg(value_parser = PossibleValuesParser::new(ReplyFormat::ALL.map(ReplyFormat::name)))]
    format: String,
    /// ID of the reply [default: a new one].
    #[arg(long, value_name = "ID")]
    reply: Option<String>,
    /// What to do if another reply is open.
    #[arg(long, value_name = "WHAT", default_value = "reject", value_parser = ["reject", "stop", "proceed"])]
    if_replying: String,
    #[command(flatten)]
    metadata: MetadataArgs,
    /// Print the outcome as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Deserialize)]
struct Begun {
    writer: Option<String>,
}

#[derive(Deserialize)]
struct Outcome {
    status: String,
    seqs: Vec<u64>,
    version: u64,
}

pub(crate) async fn run(args: &ReplyArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    let format = args.format.to_ascii_lowercase();
    let reply = args.reply.clone().unwrap_or_else(|| format!("cli-{}", uuid::Uuid::new_v4().simple()));
    let path = format!("{}/replies/{}", path_of(&args.id), encoded(&reply));
    let metadata = args.metadata.object().unwrap_or_else(|| "null".to_owned());
    // No other client knows a generated id, so a retry of this request may take over from its first attempt.
    let if_replying = &args.if_replying;
    let take_over = args.reply.is_none();
    let body = format!(
        r#"{{"format":"{format}","metadata":{metadata},"if_replying":"{if_replying}","take_over":{take_over}}}"#
    );
    let begun =
        client.patiently(Method::PUT, &path, body.into()).await.map_err(|error| error.about(&args.id))?;
    let Some(writer) = parse::<Begun>(&begun, &path)?.writer else {
        return Err(format!("the reply {} was begun before", show::on_one_line(&reply)).into());
    };

    let (sender, mut pieces) = mpsc::channel(READ_AHEAD_MAX);
    // Use a thread instead of a runtime task, so that a blocked read does not keep the process alive.
    std::thread::spawn(move || relay_input(format == "text", &sender));
    let frames = futures_util::stream::poll_fn(move |cx| {
        pieces.poll_recv(cx).map(|piece| piece.map(|piece| Ok::<_, Infallible>(Frame::data(piece))))
    });
    let chunks = format!("{path}/chunks?writer={writer}");
    let outcome = tokio::select! {
        outcome = client.pipe(&chunks, StreamBody::new(frames).boxed_unsync()) => outcome,
        _ = tokio::signal::ctrl_c() => client.patiently(Method::POST, &format!("{path}/stop"), Bytes::new()).await,
    };
    let outcome = outcome.map_err(|error| error.about(&args.id))?;
    let Outcome { status, seqs, version } = parse(&outcome, &path)?;
    let appended = match seqs[..] {
        [] => "nothing".to_owned(),
        [seq] => format!("#{seq}"),
        [first, .., last] => format!("#{first} to #{last}"),
    };
    let said = format!("{status}, appended {appended}: version {version}");
    if !matches!(status.as_str(), "completed" | "stopped") {
        return Err(said.into());
    }
    Ok(show::response(&outcome, &path, args.json, |_: Outcome| said + "\n")?)
}

/// Sends standard input on as server-sent events, as it arrives.
fn relay_input(is_text: bool, sender: &mpsc::Sender<Bytes>) {
    let send = |event: String| sender.blocking_send(event.into()).is_ok();
    let read = if is_text {
        // As with `fastpaca append`, the last line break is not part of the message.
        let mut held = String::new();
        read_text(io::stdin().lock(), |piece| {
            held.push_str(piece);
            let line = held.strip_suffix('\n').unwrap_or(&held);
            let text: String = held.drain(..line.strip_suffix('\r').unwrap_or(line).len()).collect();
            text.is_empty() || send(format!("data: {}\n\n", json!(text)))
        })
    } else {
        read_text(io::stdin().lock(), |piece| send(piece.to_owned()))
    };
    if let Err(error) = read {
        remark(&format!("standard input: {error}"));
        send(FAILURE.to_owned());
    }
}

/// Hands text to `take` as it arrives, in whole characters, until `take` returns `false`.
fn read_text(mut input: impl BufRead, mut take: impl FnMut(&str) -> bool) -> io::Result<()> {
    let mut bytes = Vec::new();
    let mut line = 1;
    match Encoding::of(input.fill_buf()?) {
        Encoding::Utf8 { mark } => input.consume(mark),
        Encoding::Utf16 { .. } => {
            input.read_to_end(&mut bytes)?;
            take(&text::decode(bytes).map_err(io::Error::other)?);
            return Ok(());
        }
    }
    loop {
        let read = input.fill_buf()?.len();
        input.by_ref().take(read as u64).read_to_end(&mut bytes)?;
        let text = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        line += text.matches('\n').count() as u64;
        if !take(text) {
            return Ok(());
        }
        bytes.drain(..text.len());
        match str::from_utf8(&bytes) {
            Ok(_) if read == 0 => return Ok(()),
            // The rest of a character may still arrive.
            Err(error) if error.error_len().is_some() || read == 0 => {
                return Err(io::Error::other(text::NotText::Utf8 { line }));
            }
            _ => {}
        }
    }
}
