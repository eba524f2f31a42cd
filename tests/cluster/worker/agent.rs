//! Runs a turn with a tool, which a note, a stop or a clear meets while the tool runs. Only this client
//! writes the conversation, so it knows what `since` and `if_transcript` must decide. Also claims due turns,
//! and leaves them to their lease.

use reqwest::Method;
use serde_json::{Value, json};
use support::messages::{calling, user};

use super::Worker;

impl Worker {
    /// Gives up if a request gets no response.
    pub(super) async fn run_agent(&mut self) -> Option<()> {
        let name = self.name();
        let path = format!("/v1/conversations/{}-agent-{name}", self.run.ids[0]);
        let begin = |more: Value| {
            let mut body = json!({"format": "openai-chat", "take_over": true});
            more.as_object().into_iter().flatten().for_each(|(name, value)| body[name] = value.clone());
            body
        };
        let first = begin(json!({"create": {}, "event": user(&name)}));
        let begun = self.response(Method::PUT, &format!("{path}/replies/r1"), Some(&first)).await?;
        let call = json!({"id": "c", "type": "function", "function": {"name": "f", "arguments": "{}"}});
        let events = json!({"events": [{"role": "assistant", "tool_calls": [call]}]});
        let end = format!("{path}/replies/r1/end?writer={}", begun["writer"].as_str()?);
        let outcome = self.response(Method::POST, &end, Some(&events)).await?;
        // A long outage abandons the reply, and a delayed attempt of the begin takes it over.
        let version = outcome["version"].as_u64().filter(|_| outcome["status"] == "completed")?;

        let expected = match self.rng.below(3) {
            0 => {
                let note = json!({"role": "user", "parts": [{"type": "data-progress"}]});
                let note = json!({"event": note, "idempotency_key": name});
                self.response(Method::POST, &format!("{path}/events"), Some(&note)).await?;
                None
            }
            1 => {
                self.response(Method::POST, &format!("{path}/replies/current/stop"), None).await?;
                Some("moved_on")
            }
            _ => {
                // With `since`, a delayed attempt does not erase the new conversation.
                self.response(Method::DELETE, &format!("{path}?erase=true&since={version}"), None).await?;
                self.response(Method::PUT, &path, Some(&json!({}))).await?;
                Some("erased")
            }
        };
        let result = json!({"role": "tool", "tool_call_id": "c", "content": "the result"});
        let second = begin(json!({"event": result, "if_transcript": version}));
        let begun = self.response(Method::PUT, &format!("{path}/replies/r2"), Some(&second)).await?;
        self.response(Method::POST, &format!("{path}/replies/r2/stop"), None).await?;
        let log = self.response(Method::GET, &format!("{path}/events"), None).await?;
        let error = begun["error"].as_str().filter(|error| *error != "reply_ended");
        let results = log.to_string().matches("the result").count();
        if (error, results) != (expected, usize::from(expected.is_none())) {
            self.find(format!("{path}: expected {expected:?}, but the result got {begun} and left {log}"));
        }
        Some(())
    }

    /// Makes a reply due, claims it twice, and is lost in a tool. The lease expires during later faults, and
    /// the replicas must agree on that. Gives up if a request gets no response.
    pub(super) async fn claim_turn(&mut self) -> Option<()> {
        let name = self.name();
        let path = format!("/v1/conversations/{}-due-{name}", self.run.ids[0]);
        let asks = json!({"create": {}, "event": user(&name), "due": true, "idempotency_key": name});
        self.response(Method::POST, &format!("{path}/events"), Some(&asks)).await?;
        let queue = self.response(Method::GET, &format!("{path}/queue"), None).await?;
        if queue["queue"] != "due" {
            self.find(format!("{path}: after an append with due, the queue is {queue}"));
        }
        let claim = json!({"format": "openai-chat", "if_transcript": queue["version"], "take_over": true,
                           "attempts": 1 + self.rng.below(2), "tool_seconds": 5});
        let begun = self.response(Method::PUT, &format!("{path}/replies/r1"), Some(&claim)).await?;
        let end = format!("{path}/replies/r1/end?writer={}", begun["writer"].as_str()?);
        let outcome =
            self.response(Method::POST, &end, Some(&json!({"events": [calling("c", "f")]}))).await?;
        // After a long outage, the reply was abandoned, and another claim may succeed.
        if outcome["status"] == "completed" {
            let rival = self.response(Method::PUT, &format!("{path}/replies/r2"), Some(&claim)).await?;
            if rival["error"] != "moved_on" {
                self.find(format!("{path}: a second claim of one version got {rival}"));
            }
        }
        Some(())
    }
}
