//! Parses request bodies and counts the tokens of their messages. Long texts do not hold up other requests.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::Semaphore;

use super::error::ApiError;
use super::transport::body::Received;
use super::wire::names::Notes;
use super::wire::request::Message;
use crate::conversation::{NewMessage, PartMeta, RoleKind};
use crate::metrics::Metrics;
use crate::tokens::{Estimator, LARGE_TEXT_BYTES};
use crate::workers::available_cores;

/// Larger bodies are parsed on a blocking thread. Parsing this many bytes takes about a millisecond.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// Parses bodies with the node's token estimator. Long texts are counted on other threads, at most as many as
/// there are cores.
#[derive(Clone)]
pub(crate) struct BodyParser {
    estimator: Estimator,
    metrics: Metrics,
    threads: Arc<Semaphore>,
}

/// Counts the tokens of the messages in one body.
pub(crate) struct Counter<'a> {
    parser: &'a BodyParser,
    may_block: bool,
}

/// Why a body was not parsed.
pub(crate) enum NotParsed {
    Rejected(ApiError),
    /// The body must be parsed again on a thread that may block.
    TooLong,
}

impl From<ApiError> for NotParsed {
    fn from(error: ApiError) -> NotParsed {
        NotParsed::Rejected(error)
    }
}

impl BodyParser {
    pub(crate) fn new(estimator: Estimator, metrics: Metrics) -> BodyParser {
        BodyParser { estimator, metrics, threads: Arc::new(Semaphore::new(available_cores())) }
    }

    /// Parses a body with `read`, which counts tokens with the [`Counter`] that it gets. If counting would
    /// take long, `read` runs a second time, on a thread that may block. It parses again there because
    /// borrowed values cannot move to another thread.
    pub(crate) async fn parse<T, F>(&self, body: &Received, read: F) -> Result<T, ApiError>
    where
        T: Send + 'static,
        F: Fn(&[u8], &Counter<'_>) -> Result<T, NotParsed> + Send + 'static,
    {
        if body.bytes.len() <= INLINE_BYTES_MAX {
            match read(&body.bytes, &self.counter(false)) {
                Ok(value) => return Ok(value),
                Err(NotParsed::Rejected(error)) => return Err(error),
                Err(NotParsed::TooLong) => {}
            }
        }
        let thread = self.threads.clone().acquire_owned().await.map_err(|_| ApiError::Draining)?;
        let parser = self.clone();
        let body = body.clone();
        // The task goes on if the client disconnects. So it must keep its permit and the memory of the body.
        let task = tokio::task::spawn_blocking(move || {
            // Named here because a closure captures only the fields that it uses.
            let _thread = thread;
            let body = body;
            Notes::of(|| read(&body.bytes, &parser.counter(true)))
        });
        let adopted = |(parsed, notes): (_, Notes)| {
            notes.adopt();
            parsed
        };
        match task.await.map(adopted) {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(NotParsed::Rejected(error))) => Err(error),
            Ok(Err(NotParsed::TooLong)) => Err(ApiError::Internal("counting was put off twice".into())),
            Err(error) => Err(ApiError::Internal(format!("counting tokens: {error}"))),
        }
    }

    /// Counts the tokens of messages and converts them to their stored form. Unlike [`Counter::count`], it
    /// does not limit their size, so long texts need a thread that may block.
    pub(crate) fn count_blocking(
        &self,
        messages: Vec<Message<'_>>,
        named: Option<Estimator>,
    ) -> Vec<NewMessage> {
        let estimator = named.as_ref().unwrap_or(&self.estimator);
        let started = Instant::now();
        // `collect` would reuse the memory of `messages` and shrink it, which takes longer.
        let mut counted = Vec::with_capacity(messages.len());
        counted.extend(messages.into_iter().map(|message| Counter::count_one(message, estimator)));
        self.metrics.token_count_seconds.observe(started.elapsed().as_secs_f64());
        counted
    }

    fn counter(&self, may_block: bool) -> Counter<'_> {
        Counter { parser: self, may_block }
    }
}

impl Counter<'_> {
    /// Fails if reading this many bytes besides the body would hold up other requests.
    pub(crate) fn may_read(&self, bytes: usize) -> Result<(), NotParsed> {
        if bytes > INLINE_BYTES_MAX && !self.may_block { Err(NotParsed::TooLong) } else { Ok(()) }
    }

    /// Counts the tokens of messages and converts them to their stored form. Uses the node's estimator unless
    /// the request names one.
    pub(crate) fn count(
        &self,
        messages: Vec<Message<'_>>,
        named: Option<Estimator>,
    ) -> Result<Vec<NewMessage>, NotParsed> {
        self.may_count(messages.iter().map(Message::countable_bytes).sum())?;
        Ok(self.parser.count_blocking(messages, named))
    }

    /// Fails if counting this much text would hold up other requests. Otherwise returns the node's estimator.
    pub(crate) fn may_count(&self, text_bytes: usize) -> Result<Estimator, NotParsed> {
        if text_bytes > LARGE_TEXT_BYTES && !self.may_block {
            Err(NotParsed::TooLong)
        } else {
            Ok(self.parser.estimator)
        }
    }

    fn count_one(message: Message<'_>, estimator: &Estimator) -> NewMessage {
        let parts: Vec<&str> = message.parts.iter().map(|part| &*part.json).collect();
        let mut measured = estimator.measure(&message.role, &parts, message.token_count);
        if message.token_count.is_none() {
            measured.total = measured.total.saturating_add(estimator.count_extra_fields(&message));
        }
        let body = message.body();
        let role = RoleKind::of(&message.role);
        let hints = message.hints();
        let mut parts = Vec::with_capacity(message.parts.len());
        parts.extend(message.parts.into_iter().zip(measured.parts).map(|(part, tokens)| PartMeta {
            marker_tokens: part.facts.marker.map_or(0, |marker| estimator.count(&marker)),
            kind: part.facts.kind,
            tokens,
            tool: part.facts.tool,
        }));
        for (part, (tokens, marker_tokens)) in parts.iter_mut().zip(message.part_tokens) {
            part.tokens = tokens;
            // A restore recognises tool calls by their marker tokens, so a count is replaced only by another
            // one above zero.
            if part.marker_tokens > 0 && marker_tokens > 0 {
                part.marker_tokens = marker_tokens;
            }
        }
        NewMessage { body, token_count: measured.total, role, parts, hints }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use bytes::Bytes;
    use serde_json::{Value, json};

    use super::*;
    use crate::api::wire::request::Append;

    fn body_parser() -> BodyParser {
        let estimator = Estimator::new(&"chars:4".parse().expect("a name")).expect("it loads");
        BodyParser::new(estimator, Metrics::new())
    }

    #[test]
    fn text_outside_the_parts_counts() {
        let count = |event: &str| {
            let message = Message::read(event, None).unwrap_or_else(|error| panic!("{error}"));
            let Ok(counted) = body_parser().counter(true).count(vec![message], None) else {
                panic!("put off")
            };
            counted[0].token_count
        };
        let said =
            |other_text: &str| count(&format!(r#"{{"role":"assistant","content":"yes"{other_text}}}"#));
        let alone = said("");
        assert_eq!(said(r#","refusal":null,"annotations":[],"id":"a long name of a message""#), alone);
        assert_eq!(said(r#","refusal" : "No, never.""#), alone + 3);
        assert_eq!(said(r#","reasoning_content":"abcdefgh","token_count":7"#), 7);
    }

    #[test]
    fn long_texts_are_counted_on_another_thread() {
        let parser = body_parser();
        let is_put_off = |event: Value| {
            let body = json!({"event": event}).to_string();
            let append = Append::parse(body.as_bytes(), 1 << 20);
            let messages = append.unwrap_or_else(|error| panic!("{error:?}")).messages;
            matches!(parser.counter(false).count(messages, None), Err(NotParsed::TooLong))
        };
        let long = "x".repeat(LARGE_TEXT_BYTES);
        let text = json!({"type": "text", "text": "a"});
        let call = json!({"type": "tool_call", "name": long});
        let long_text = json!({"type": "text", "text": long});
        for (event, expected) in [
            (json!({"role": "user", "parts": [text]}), false),
            (json!({"role": "user", "parts": [long_text]}), true),
            (json!({"role": "user", "parts": [long_text], "token_count": 1}), false),
            (json!({"role": "user", "parts": [long_text, text], "token_count": 1}), true),
            (json!({"role": long, "parts": [text]}), true),
            (json!({"role": long, "parts": [text], "token_count": 1}), false),
            (json!({"role": "assistant", "parts": [call], "token_count": 1}), true),
        ] {
            assert_eq!(is_put_off(event.clone()), expected, "{:.60}", event.to_string());
        }
    }

    #[tokio::test]
    async fn counting_goes_on_after_an_abort_and_keeps_its_permit_and_body() {
        let parser = body_parser();
        let permits = parser.threads.available_permits();
        let memory = Arc::new(Semaphore::new(1));
        let permit = memory.clone().try_acquire_owned().expect("there is one");
        let body = Received::for_test(Bytes::from_static(b"long"), permit);
        let (begun, mut began) = tokio::sync::mpsc::unbounded_channel();
        let (end, ended) = mpsc::channel::<()>();
        let ended = std::sync::Mutex::new(ended);
        let count = move |_: &[u8], counter: &Counter<'_>| {
            if !counter.may_block {
                return Err(NotParsed::TooLong);
            }
            begun.send(()).expect("waited for");
            ended.lock().expect("one thread").recv().expect("told to end");
            Ok(())
        };
        let request = {
            let parser = parser.clone();
            tokio::spawn(async move { parser.parse(&body, count).await.is_ok() })
        };
        began.recv().await.expect("begun");
        request.abort();
        assert!(request.await.expect_err("aborted").is_cancelled());
        assert_eq!((parser.threads.available_permits(), memory.available_permits()), (permits - 1, 0));
        end.send(()).expect("waited for");
        let _permit = parser.threads.acquire_many(permits as u32).await.expect("given back");
        let _memory = memory.acquire().await.expect("given back");
    }
}
