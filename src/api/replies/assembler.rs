//! Turns the chunks of a closed reply into the messages that are appended.

use serde_json::Value;

use crate::api::body_parser::BodyParser;
use crate::api::wire::request::{self, BATCH_MAX};
use crate::api::wire::writer::format_named;
use crate::conversation::{ReplyStatus, Write};
use crate::formats::intake::Message;
use crate::formats::reply::{Assembly, Progress, ReplyFormat, Signal};
use crate::shards::{Assembler, ClosedReply, Finished};
use crate::tokens::Estimator;

/// A longer error message is truncated, so that its size cannot keep a reply from ending.
const ERROR_BYTES_MAX: usize = 16 << 10;

pub(crate) struct MessageAssembler {
    pub parser: BodyParser,
    /// The size limit of an assembled message.
    pub bytes_max: usize,
}

impl Assembler for MessageAssembler {
    fn assemble(&self, reply: &ClosedReply) -> Finished {
        let format = format_named(&reply.format);
        let mut status = reply.status;
        let mut assembly = Assembly {
            format,
            id: reply.id.as_str(),
            interrupted: (status != ReplyStatus::Completed).then(|| status.as_str()),
            metadata: reply.metadata.as_deref().and_then(|json| str::from_utf8(json).ok()),
            continued: reply.continued.as_deref().and_then(|body| str::from_utf8(body).ok()),
            max_bytes: self.bytes_max,
            max_messages: BATCH_MAX,
        };
        let chunks = reply.chunks.iter().filter_map(|chunk| str::from_utf8(chunk).ok());
        let chunks = with_receipt_in_place(chunks.collect());
        let attempts_left = reply.attempts_left.filter(|_| status == ReplyStatus::Abandoned);
        let assembled = match attempts_left {
            // The worker was lost after the model had finished, so another attempt would answer twice.
            Some(_) if assembly.is_complete(chunks.iter().copied()) => {
                status = ReplyStatus::Completed;
                assembly.interrupted = None;
                assembly.of(chunks)
            }
            // Not every model can continue half a text. What stays is not marked as interrupted, so that
            // its calls still await their results.
            Some(1..) => Assembly { interrupted: None, ..assembly }.of_finished(chunks),
            Some(0) | None => assembly.of(chunks),
        };
        // A writer that relays chunks need not notice that its stream reported an error or broke off.
        if status == ReplyStatus::Completed && assembled.progress != Progress::Complete {
            status = ReplyStatus::Failed;
        }
        if assembled.is_cut {
            status = ReplyStatus::TooLarge;
        }
        let read = |json| {
            let message = Message::read(json, format.of_messages());
            message.inspect_err(|error| tracing::error!(event = "reply_message_rejected", %error)).ok()
        };
        let messages: Vec<Message<'_>> =
            assembled.messages.iter().map(String::as_str).filter_map(read).collect();
        let event_ids = request::event_ids(&messages, "events", true).unwrap_or_default();
        let estimator = reply.estimator.as_deref().and_then(|name| Estimator::parse(name).ok());
        let messages = self.parser.count_blocking(messages, estimator);
        // A `json` reply never has messages, so it needs no report if it completes normally.
        let is_reported = format != ReplyFormat::Json || status != ReplyStatus::Completed;
        let events = Write { messages, event_ids, ..Write::default() };
        Finished { status, events, report: is_reported.then(|| assembled.report.into()) }
    }
}

/// The note with which a writer ends its reply. A receipt comes first, on a line of its own.
pub(super) fn note_with_receipt(receipt: Option<&str>, signal: Option<String>) -> Option<String> {
    match receipt {
        Some(receipt) => Some(format!("{receipt}\n{}", signal.unwrap_or_default())),
        None => signal,
    }
}

/// Moves the receipt of a [note](note_with_receipt) to the start of the last attempt, since a receipt counts
/// for the output that follows it.
fn with_receipt_in_place(mut chunks: Vec<&str>) -> Vec<&str> {
    let note = chunks.last().filter(|note| matches!(Signal::parse(note), Some(Signal::Receipt(_))));
    if let Some((receipt, signal)) = note.and_then(|note| note.split_once('\n')) {
        chunks.pop();
        let restart = chunks.iter().rposition(|chunk| Signal::parse(chunk) == Some(Signal::Restart));
        chunks.insert(restart.map_or(0, |at| at + 1), receipt);
        chunks.push(signal);
    }
    chunks
}

/// The signal that tells the assembler why a reply has failed.
pub(super) fn error_signal(json: &str) -> String {
    if json.len() <= ERROR_BYTES_MAX {
        return Signal::Error(json).to_chunk();
    }
    Signal::Error(&Value::from(&json[..json.floor_char_boundary(ERROR_BYTES_MAX)]).to_string()).to_chunk()
}

/// The report of a failed reply whose chunks are not assembled.
pub(super) fn report_of_failure(signal: Option<&str>) -> String {
    let assembly = Assembly {
        format: ReplyFormat::Json,
        id: "",
        interrupted: Some(ReplyStatus::Failed.as_str()),
        metadata: None,
        continued: None,
        max_bytes: 0,
        max_messages: 0,
    };
    assembly.of(signal).report
}
