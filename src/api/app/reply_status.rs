//! Tells a reply's writer whether the reply is still open, in the response to any of the writer's requests.
//! An agent must know this before each model call and tool call, and would otherwise send a heartbeat each
//! time.

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::conversation::{ConversationId, ReplyId, ReplyStatus};
use crate::shards::{ReadOptions, Shards};

const REPLY: HeaderName = HeaderName::from_static("fastpaca-reply");
const STATUS: HeaderName = HeaderName::from_static("fastpaca-reply-status");

/// The reply that a request asks about.
pub(super) fn asked(headers: &HeaderMap) -> Option<ReplyId> {
    ReplyId::parse(str::from_utf8(headers.get(REPLY)?.as_bytes()).ok()?).ok()
}

/// Adds the reply's status header. If the status cannot be read, the header is omitted, because the request
/// itself has already succeeded.
pub(super) async fn add(headers: &mut HeaderMap, shards: &Shards, id: &str, reply: &ReplyId) {
    let Ok(id) = ConversationId::parse(id) else { return };
    if let Ok(page) = shards.reply(&id, reply, None, ReadOptions::default()).await {
        let mut replies = page.iter().flat_map(|page| &page.replies);
        let is_open = replies.any(|reply| reply.status == ReplyStatus::Open);
        headers.insert(STATUS, HeaderValue::from_static(if is_open { "open" } else { "ended" }));
    }
}
