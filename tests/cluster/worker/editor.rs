//! Edits messages in place, also during a reply. Only this client writes the conversation, so it knows the
//! exact log.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::message;

use super::{PAGE, Worker, seq_and_text};
use crate::history::Request;

/// Messages of the conversation.
const LENGTH: usize = 5;

pub(super) struct Edited {
    path: String,
    transcript: Vec<(u64, String)>,
}

impl Worker {
    /// If a request gets no response, the log is unknown, and the next call begins another conversation.
    pub(super) async fn edit(&mut self) -> Option<()> {
        let Edited { path, mut transcript } = match self.edited.take() {
            Some(edited) => edited,
            None => self.begin_edited().await?,
        };
        let at = self.rng.below(LENGTH);
        let text = self.name();
        let seq = transcript[at].0;
        let last_seq = transcript[LENGTH - 1].0;
        // A retry is recognised with a key and without one.
        let mut body =
            json!({"event": message(&text), "idempotency_key": (self.rng.below(2) == 0).then_some(&text)});
        let reply = (self.rng.below(3) == 0).then(|| format!("{path}/replies/r{last_seq}"));
        if let Some(reply) = &reply {
            self.response(Method::PUT, reply, Some(&json!({"format": "text"}))).await?;
            body["if_replying"] = json!("proceed");
        }
        let edited = self.response(Method::PUT, &format!("{path}/events/{seq}"), Some(&body)).await?;
        if let Some(reply) = &reply {
            self.response(Method::POST, &format!("{reply}/stop"), Some(&json!({}))).await?;
        }
        transcript[at].1 = text;
        transcript[at..].iter_mut().zip(last_seq + 1..).for_each(|(event, seq)| event.0 = seq);

        let page = format!("{path}/events?include_taken_back=false&limit={PAGE}");
        let page = self.response(Method::GET, &page, None).await?;
        let read = Vec::from_iter(page["events"].as_array().into_iter().flatten().map(seq_and_text));
        if read != transcript || edited["seq"] != last_seq + 1 {
            self.find(format!(
                "the edit of {seq} in {path} got {edited}, and left {read:?} instead of {transcript:?}"
            ));
        }
        self.edited = Some(Edited { path, transcript });
        Some(())
    }

    async fn begin_edited(&mut self) -> Option<Edited> {
        let name = self.name();
        let path = format!("/v1/conversations/{}-edited-{name}", self.run.ids[0]);
        let transcript = Vec::from_iter((1..=LENGTH as u64).map(|seq| (seq, format!("{name}.{seq}"))));
        let events = Vec::from_iter(transcript.iter().map(|(_, text)| message(text)));
        let body = json!({"create": {}, "events": events, "idempotency_key": name});
        self.response(Method::POST, &format!("{path}/events"), Some(&body)).await?;
        Some(Edited { path, transcript })
    }

    /// Repeats a request that stays out of the history.
    pub(super) async fn response(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Option<Value> {
        let mut unrecorded = self.begin(0, Request::Read);
        Some(self.ask(&mut unrecorded, method, path, body).await?.json)
    }
}
