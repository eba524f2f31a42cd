//! Fastpaca's client of one conversation. It sends the requests of the packages for a whole reply, and those
//! of `docs/guides/http-agent.md` for a streamed one.
//!
//! It receives every byte of a window, but looks only at the fields that the next request needs.

use super::Way;
use super::history::Turn;
use super::load::Client;
use super::model::{Stream, usage};
use crate::Error;
use crate::http::Connection;
use crate::load::Id;
use crate::text::{Random, prose};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::io::Read;
use std::net::SocketAddr;
use uuid::Uuid;

const INSTRUCTIONS_BYTES: usize = 600;
const OUTPUT_TOKENS: u64 = 1_000;
/// Most HTTP clients send this. The server compresses only for distant ones.
const NEARBY: &str = "accept-encoding: gzip\r\n";
const DISTANT: &str = "accept-encoding: gzip\r\nx-forwarded-for: 10.0.0.7\r\n";

pub(super) struct Fastpaca {
    connection: Connection,
    path: String,
    /// The fields that every write has: the format, and the settings of a new conversation.
    defaults: String,
    /// The fields that describe the model call, except for the model.
    call: String,
}

impl Fastpaca {
    pub(super) async fn open(address: SocketAddr, id: Id, context_tokens: u64) -> Result<Fastpaca, Error> {
        let settings = json!({"policy": {"strategy": "auto"}, "token_budget": context_tokens});
        let instructions = prose(&mut Random::new(0), INSTRUCTIONS_BYTES);
        let tool =
            json!({"type": "function", "function": {"name": "search", "parameters": {"type": "object"}}});
        let limits = format!(r#""context_tokens":{context_tokens},"output_tokens":{OUTPUT_TOKENS}"#);
        Ok(Fastpaca {
            connection: Connection::open(address).await?,
            path: format!("/v1/conversations/{id}"),
            defaults: format!(r#""format":"openai-chat","create":{settings}"#),
            call: format!(r#"{limits},"instructions":"{instructions}","tools":[{tool}]"#),
        })
    }

    /// Appends the input, reads the request for the model, and appends the reply.
    async fn complete(&mut self, turn: &Turn, way: Way) -> Result<usize, Error> {
        self.write("POST", "/events", &format!(r#""event":{}"#, turn.input)).await?;

        let (format, model) = match way {
            Way::Translated => ("anthropic", "claude-sonnet-4-6"),
            _ => ("openai-chat", "gpt-4o"),
        };
        let query = format!("format={format}&with_instructions=true&probe=true&probe_in_turn=true");
        let headers = if way == Way::Distant { DISTANT } else { NEARBY };
        let call = self.call_of(model);
        let line = format_args!("POST {}/window?{query}", self.path);
        let received = self.connection.call(line, headers, call.as_bytes()).await?;
        let bytes = received.len();
        let window = match way {
            Way::Distant => Window::of(&gunzip(received)?)?,
            _ => Window::of(received)?,
        };

        let Window { version, receipt, reserved_tokens, input_tokens } = window;
        let sent = json!({"receipt": receipt, "reserved_tokens": reserved_tokens});
        let metadata = format!(r#"{{"window":{sent},"usage":{}}}"#, usage(input_tokens));
        let event = format!(r#"{{{},"metadata":{metadata}}}"#, turn.reply.fields());
        let fields = format!(r#""if_transcript":{version},"event":{event}"#);
        self.write("POST", &format!("/events?since={version}"), &fields).await?;
        Ok(bytes)
    }

    /// Begins a reply with the input, and pipes the model's stream.
    async fn stream(&mut self, turn: &Turn, way: Way) -> Result<usize, Error> {
        let reply = format!("/replies/{}", Uuid::new_v4());
        let call = self.call_of("gpt-4o");
        let fields = format!(r#""call":{call},"if_replying":"stop","event":{}"#, turn.input);
        let begun = self.write("PUT", &reply, &fields).await?;
        let bytes = begun.len();
        let Window { version, receipt, input_tokens, .. } = Window::of(begun)?;
        let writer: String = field(begun, "writer")?;

        let [writer, receipt] = [&writer, &receipt].map(|value| utf8_percent_encode(value, NON_ALPHANUMERIC));
        let query = format!("writer={writer}&receipt={receipt}&since={version}&messages=true");
        self.connection.begin_pipe(format_args!("POST {}{reply}/chunks?{query}", self.path)).await?;
        let mut stream = Stream::start(turn, way, input_tokens);
        while let Some(chunks) = stream.next().await {
            self.connection.pipe(chunks).await?;
        }
        let outcome = self.connection.end_pipe().await?;
        if field::<String>(outcome, "status")? != "completed" {
            return Err(format!("a reply ended with {}", outcome.escape_ascii()).into());
        }
        Ok(bytes)
    }

    fn call_of(&self, model: &str) -> String {
        format!(r#"{{"model":"{model}",{}}}"#, self.call)
    }

    /// Sends these fields with the defaults and a new idempotency key.
    async fn write(&mut self, method: &str, rest: &str, fields: &str) -> Result<&[u8], Error> {
        let body = format!(r#"{{{},"idempotency_key":"{}",{fields}}}"#, self.defaults, Uuid::new_v4());
        let line = format_args!("{method} {}{rest}", self.path);
        Ok(self.connection.call(line, NEARBY, body.as_bytes()).await?)
    }
}

impl Client for Fastpaca {
    async fn append(&mut self, messages: &[String]) -> Result<(), Error> {
        self.write("POST", "/events", &format!(r#""events":[{}]"#, messages.join(","))).await.map(drop)
    }

    async fn take_turn(&mut self, turn: Turn, way: Way, _: usize) -> Result<usize, Error> {
        if way.is_streamed() { self.stream(&turn, way).await } else { self.complete(&turn, way).await }
    }
}

/// What a client passes on from a window to the reply.
struct Window {
    version: u64,
    receipt: String,
    reserved_tokens: u64,
    input_tokens: u64,
}

impl Window {
    fn of(json: &[u8]) -> Result<Window, Error> {
        Ok(Window {
            version: field(json, "version")?,
            receipt: field(json, "receipt")?,
            reserved_tokens: field(json, "reserved_tokens")?,
            input_tokens: field(json, "input_tokens")?,
        })
    }
}

/// The first field with this name, at any depth. Parsing a large window would take a core from the server.
fn field<T: DeserializeOwned>(json: &[u8], name: &str) -> Result<T, Error> {
    let key = format!(r#""{name}":"#);
    let at =
        memchr::memmem::find(json, key.as_bytes()).ok_or_else(|| format!("a response lacks `{name}`"))?;
    Ok(T::deserialize(&mut serde_json::Deserializer::from_slice(&json[at + key.len()..]))?)
}

fn gunzip(compressed: &[u8]) -> Result<Vec<u8>, Error> {
    let mut plain = Vec::new();
    flate2::read::GzDecoder::new(compressed).read_to_end(&mut plain)?;
    Ok(plain)
}
