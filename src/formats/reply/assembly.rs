//! Turns the chunks of a reply into messages that can be appended.

use serde::de::IgnoredAny;

use super::cut::{cut, has_too_many_parts, says_something};
use super::draft::{Draft, PARTS_MAX, concatenated};
use super::{Progress, ReplyFormat};
use crate::conversation::MAX_PARTS;
use crate::formats::fields::literal;
use crate::formats::intake::Message;
use crate::formats::json::members;
use crate::formats::providers::Stream;
use crate::formats::request::out::Out;
use crate::formats::{Format, json_check};

/// How a reply becomes messages.
///
/// An interrupted reply keeps its text and its finished tool calls. Half a call and unsigned reasoning are
/// left out, since providers reject them.
#[derive(Clone, Copy, Debug)]
pub struct Assembly<'a> {
    pub format: ReplyFormat,
    /// The reply's id, for a message of the AI SDK whose stream names none.
    pub id: &'a str,
    /// The reply's status, unless that is `completed`. It becomes `metadata.interrupted`.
    pub interrupted: Option<&'a str>,
    /// A JSON object for each message. Its fields take precedence over those from the stream.
    pub metadata: Option<&'a str>,
    /// For all messages together, in their stored form.
    pub max_bytes: usize,
    /// Each response of the model is one message. In OpenAI Responses, each of its items is.
    pub max_messages: usize,
}

/// What a reply adds up to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assembled {
    /// As a client would append them in [`ReplyFormat::of_messages`]. Empty if nothing is left.
    pub messages: Vec<String>,
    /// Unless it is complete, the reply was assembled as an interrupted one.
    pub progress: Progress,
    /// Whether the messages were cut to fit. Their `metadata.interrupted` is then `too_large`.
    pub is_cut: bool,
}

/// Why drafts do not become messages.
enum Unfit {
    /// They are no valid messages of their format.
    Invalid,
    /// Nothing of them is left after cutting.
    TooLarge,
}

impl Assembly<'_> {
    /// Assembles a reply. The cost is linear in the size of its chunks.
    pub fn of<'c>(&self, chunks: impl IntoIterator<Item = &'c str>) -> Assembled {
        let format = self.format;
        let chunks = chunks.into_iter().map(str::trim_ascii).filter(|chunk| format.accepts(chunk));
        let chunks: Vec<&str> = chunks.collect();
        let mut progress = self.progress(&chunks);
        let text_alone = || {
            let texts: Vec<_> = chunks.iter().filter_map(|chunk| format.text_delta(chunk)).collect();
            vec![plain_message(format, &concatenated(texts.iter().map(|text| &**text)))]
        };
        let drafts = match format.of_messages() {
            Some(format) => self.drafts(&format.provider().stream, &chunks),
            None => text_alone(),
        };
        // Whatever else the chunks have, their text is not lost.
        let (messages, is_cut) = match self.fitted(drafts, false) {
            Ok(fitted) => Ok(fitted),
            Err(Unfit::TooLarge) => self.fitted(text_alone(), true),
            Err(Unfit::Invalid) => {
                progress = Progress::Failed;
                Assembly { interrupted: self.interrupted.or(Some("failed")), ..*self }
                    .fitted(text_alone(), false)
            }
        }
        .unwrap_or((Vec::new(), true));
        Assembled { messages, progress, is_cut }
    }

    fn progress(&self, chunks: &[&str]) -> Progress {
        chunks.iter().fold(Progress::new(self.format), |so_far, chunk| so_far.after(self.format, chunk))
    }

    /// The messages of each response among the chunks.
    fn drafts(&self, stream: &Stream, chunks: &[&str]) -> Vec<Draft> {
        let responses = chunks.chunk_by(|_, next| !(stream.begins_anew)(next));
        let drafts = responses.flat_map(|response| {
            let is_interrupted = self.interrupted.is_some() || self.progress(response) != Progress::Complete;
            (stream.assemble)(response, is_interrupted)
        });
        // As text, a message takes far less memory.
        let said =
            drafts.filter_map(|mut draft| says_something(&mut draft).then(|| Draft::Json(draft.to_string())));
        said.take(PARTS_MAX).collect()
    }

    /// The messages within the limits, and whether they had to be cut.
    fn fitted(&self, mut drafts: Vec<Draft>, mut is_cut: bool) -> Result<(Vec<String>, bool), Unfit> {
        drafts.retain_mut(says_something);
        if drafts.len() > self.max_messages || drafts.iter_mut().any(has_too_many_parts) {
            let most = if drafts.len() > 1 { self.max_messages.min(MAX_PARTS) } else { MAX_PARTS };
            cut(&mut drafts, most, |_| 1);
            is_cut = true;
        }
        let mut room = None;
        while !(is_cut && drafts.is_empty()) {
            let messages: Vec<String> = drafts.iter().map(|draft| self.written(draft, is_cut)).collect();
            let bytes: Option<usize> = messages.iter().map(|message| self.stored_bytes(message)).sum();
            let bytes = bytes.ok_or(Unfit::Invalid)?;
            if bytes <= self.max_bytes {
                return Ok((messages, is_cut));
            }
            // The stored form adds to the parts, by an amount that only shows afterwards.
            let shrunk =
                |room: usize| (room as u64 * self.max_bytes as u64 / bytes as u64 * 63 / 64) as usize;
            cut(&mut drafts, *room.insert(room.map_or(self.max_bytes, shrunk)), |part| {
                part.to_string().len()
            });
            is_cut = true;
        }
        Err(Unfit::TooLarge)
    }

    fn written(&self, draft: &Draft, is_cut: bool) -> String {
        let mut message = draft.clone();
        if self.format == ReplyFormat::Of(Format::AiSdk) && !message.has("id") {
            message.set("id", &literal(self.id));
        }
        for field in members(self.metadata.unwrap_or_default()) {
            message.at("metadata").set(&field.name, field.value);
        }
        if let Some(status) = if is_cut { Some("too_large") } else { self.interrupted } {
            message.at("metadata").set("interrupted", &literal(status));
        }
        // A stream may break off between the two halves of a character.
        let mut json = Out::after(message.to_string().into_bytes());
        json.mend(0);
        json.split_off(0)
    }

    /// `None` if an append would reject the message.
    fn stored_bytes(&self, message: &str) -> Option<usize> {
        json_check::check(message.as_bytes(), 0).ok()?;
        serde_json::from_str::<IgnoredAny>(message).ok()?;
        Message::read(message, self.format.of_messages()).ok().map(|message| message.body_bytes())
    }
}

/// A message of the assistant that has only a text.
fn plain_message(format: ReplyFormat, text: &str) -> Draft {
    Draft::Json(match format.of_messages() {
        Some(Format::Gemini) => format!(r#"{{"role":"model","parts":[{{"text":{text}}}]}}"#),
        Some(Format::Bedrock) => format!(r#"{{"role":"assistant","content":[{{"text":{text}}}]}}"#),
        Some(Format::AiSdk) => format!(r#"{{"role":"assistant","parts":[{{"type":"text","text":{text}}}]}}"#),
        _ => format!(r#"{{"role":"assistant","content":{text}}}"#),
    })
}
