//! Redacts a message that a reply of the AI SDK has recalled. That takes two commands, and a fault may come
//! between them. The log is checked at once, and again after the last fault.

use reqwest::Method;
use serde_json::json;
use support::messages::{recalling_reply, ui};

use super::Worker;

const SECRET: &str = "Passport X1234567";

impl Worker {
    /// Gives up if a request gets no response.
    pub(super) async fn redact_recalled(&mut self) -> Option<()> {
        let name = self.name();
        let path = format!("/v1/conversations/{}-recalled-{name}", self.run.ids[0]);
        let log = format!("{path}/events");
        let events = [ui("u1", "user", SECRET), ui("a1", "assistant", "Noted"), ui("u2", "user", "Book it")];
        let asks = json!({"create": {}, "format": "ai-sdk", "events": events, "idempotency_key": "asks"});
        self.response(Method::POST, &log, Some(&asks)).await?;
        let recalled = self.response(Method::GET, &format!("{path}/recall?seq=1"), None).await?;
        let mut reply = recalling_reply(&recalled["text"]);
        reply["id"] = json!("a2");
        let reply = json!({"format": "ai-sdk", "event": reply, "idempotency_key": "reply"});
        self.response(Method::POST, &log, Some(&reply)).await?;

        let redaction = self.response(Method::DELETE, &format!("{log}/1"), None).await?;
        if redaction["quoted_by"] != json!([]) {
            self.find(format!("the redaction in {log} got {redaction}"));
        }
        self.check_redacted(&log).await;
        self.redacted.push(log);
        Some(())
    }

    /// The secret is gone, and the reply has lost only its result of the recall tool.
    pub(super) async fn check_redacted(&mut self, log: &str) {
        let Some(page) = self.response(Method::GET, log, None).await else { return };
        let expected = recalling_reply(&json!("Recalled from this conversation: erased"));
        if page.to_string().contains(SECRET) || page["events"][3]["parts"] != expected["parts"] {
            self.find(format!("after a redaction, {log} is {page}"));
        }
    }
}
