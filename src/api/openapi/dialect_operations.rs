//! The entries of the routes that each dialect has.

use utoipa::openapi::path::Operation;

use super::operation::{Kind, describe};
use crate::api::dialect::Dialect;
use crate::api::wire::media_type;

const LINES: &str = "The whole range, one event per line. The header `Fastpaca-First-Version` is the version at \
                     which the conversation began.";
/// The additional error of reads that may need trimmed events.
const TRIMMED: &str =
    "Service Unavailable. `archive_unavailable`: what was trimmed cannot be read from the archive.";
/// The parameter `format`.
const FORMAT: Kind =
    Kind::OneOf(&["openai-chat", "openai-responses", "anthropic", "gemini", "bedrock", "ai-sdk"]);
const AS_SENT: &str = "Return messages of this SDK as they were sent, in the member `message`.";
const IF_VERSION: &str = "The request fails with 409 unless this is the current version.";
/// The parameter `limit` of pages.
const PAGE: Kind = Kind::Within(1, 1_000);

/// The entries of one dialect's routes.
#[derive(Clone, Copy)]
pub(crate) struct DialectOperations(pub Dialect);

impl DialectOperations {
    /// An operation's id, which ends with the dialect's word for a conversation.
    fn name(self, verb: &str) -> String {
        format!("{verb}_{}", self.0.resource())
    }

    /// One of the two, by dialect.
    fn pick(self, primary: &'static str, other: &'static str) -> &'static str {
        match self.0 {
            Dialect::Conversations => primary,
            Dialect::Contexts | Dialect::Mixed => other,
        }
    }

    pub(crate) fn list(self) -> Operation {
        let plural = self.0.resources();
        describe(&format!("list_{plural}"), &format!("List {plural} by id, or the newest first"))
            .query(
                "order",
                Kind::OneOf(&["id", "updated"]),
                "`id`: in the order of ids (the default). `updated`: the newest change first.",
            )
            .query("prefix", Kind::Text, "Only conversations whose id begins with this.")
            .query("status", Kind::OneOf(&["active", "tombstoned"]), "Only conversations with this status.")
            .query(
                "metadata.KEY",
                Kind::Text,
                "Only conversations whose metadata has this value under KEY. May be repeated.",
            )
            .query("limit", PAGE, "100 by default.")
            .query("cursor", Kind::Text, "The `next_cursor` of the page before, in the same order.")
            .consistency()
            .answers(
                200,
                "A page. An empty page may have a `next_cursor`.",
                self.pick("ConversationList", "ContextList"),
            )
            .fails(&[400])
    }

    pub(crate) fn put(self) -> Operation {
        describe(&self.name("put"), &format!("Create or update a {}", self.0.resource()))
            .id()
            .guarded()
            .header("If-None-Match", "`*`: only create, never update.")
            .takes("Settings", false)
            .answers(200, "Updated, or unchanged.", "Conversation")
            .answers(201, "Created.", "Conversation")
            .fails(&[400, 404, 408, 409, 413, 415])
    }

    pub(crate) fn get(self) -> Operation {
        describe(&self.name("get"), &format!("Describe a {}", self.0.resource()))
            .id()
            .freshness()
            .conditional()
            .answers(200, "Settings and state.", "Conversation")
            .fails(&[400, 404])
    }

    pub(crate) fn delete(self) -> Operation {
        describe(&self.name("delete"), "Delete (it can still be read, but refuses writes), or erase")
            .id()
            .query("if_version", Kind::Number, IF_VERSION)
            .query("erase", Kind::Flag, "`true`: nothing of it remains, and its id is free again.")
            .guarded()
            .empty(204, "Deleted, by this request or before.")
            .answers(
                202,
                "It can no longer be read, and is being removed from all files and the archive.",
                "Erasing",
            )
            .fails(&[400, 404, 409])
    }

    pub(crate) fn patch_metadata(self) -> Operation {
        describe(
            &self.name("patch_metadata_of"),
            "Merge top-level keys into the metadata; `null` removes a key",
        )
        .id()
        .query("if_version", Kind::Number, IF_VERSION)
        .guarded()
        .takes_any_object()
        .answers(200, "Merged.", "Conversation")
        .fails(&[400, 404, 408, 409, 413, 415])
    }

    pub(crate) fn append(self) -> Operation {
        describe(
            &format!("append_{}", self.0.events()),
            &format!("Append one {0} or a batch", self.0.event()),
        )
        .id()
        .guarded()
        .takes(self.pick("AppendEvents", "AppendMessages"), true)
        .answers(201, "Appended.", "Appended")
        .answers(200, "Appended by an earlier request with this key, or with the same ids.", "Appended")
        .fails(&[400, 404, 408, 409, 413, 415])
    }

    pub(crate) fn events(self) -> Operation {
        describe(&format!("read_{}", self.0.events()), "Read the log by range or cursor; long poll; export")
            .id()
            .query(
                "from_seq",
                Kind::Integer,
                "Inclusive. A negative number counts from the end: -100 is for the last 100.",
            )
            .query("to_seq", Kind::Number, "Inclusive.")
            .query(
                "cursor",
                Kind::Number,
                "Only messages after this seq, or before it in descending order. In ascending order, it excludes \
                 `from_seq`.",
            )
            .query("order", Kind::OneOf(&["asc", "desc"]), "`asc` by default.")
            .query("limit", PAGE, "100 by default.")
            .query(
                "wait",
                Kind::Within(0, 60),
                "How many seconds to wait for a message if there is none yet. Needs `cursor` and `order=asc`.",
            )
            .query("id", Kind::Text, "Only the message with this id, which the client gave it.")
            .query("after", Kind::Text, "In place of `cursor`: the id that the client gave to the message.")
            .query("format", FORMAT, AS_SENT)
            .freshness()
            .conditional()
            .answers(200, "A page.", self.pick("EventPage", "MessagePage"))
            .streams(200, media_type::NDJSON, LINES)
            .answers(503, TRIMMED, "Error")
            .fails(&[400, 404])
    }

    pub(crate) fn event(self) -> Operation {
        let event = self.0.event();
        describe(&format!("read_{event}"), &format!("Read one {event}"))
            .id()
            .seq(event)
            .query("format", FORMAT, AS_SENT)
            .freshness()
            .conditional()
            .answers(200, "The same as on a page.", "Message")
            .answers(503, TRIMMED, "Error")
            .fails(&[400, 404])
    }

    pub(crate) fn erase_event(self) -> Operation {
        let event = self.0.event();
        describe(&format!("erase_{event}"), &format!("Erase what one {event} said, and leave its place"))
            .id()
            .seq(event)
            .query("if_version", Kind::Number, IF_VERSION)
            .guarded()
            .answers(202, "What it said can no longer be read.", "ErasedWords")
            .answers(503, TRIMMED, "Error")
            .fails(&[400, 404, 409])
    }

    pub(crate) fn tail(self) -> Operation {
        describe(&format!("tail_{}", self.0.events()), "Read pages from the newest backwards, each in order")
            .id()
            .query("offset", Kind::Number, "How many of the newest messages to skip. 0 by default.")
            .query("limit", PAGE, "100 by default.")
            .query("format", FORMAT, AS_SENT)
            .freshness()
            .conditional()
            .answers(
                200,
                "A page. It is empty if all messages are skipped.",
                self.pick("EventTail", "MessageTail"),
            )
            .answers(503, TRIMMED, "Error")
            .fails(&[400, 404])
    }

    pub(crate) fn window(self) -> Operation {
        describe(&format!("read_{}_to_send", self.0.window()), "Read what to send to a model")
            .id()
            .query("budget_tokens", Kind::Number, "A larger or smaller budget than the conversation's.")
            .query("at_version", Kind::Number, "The window as it was at this version.")
            .query("if_version", Kind::Number, IF_VERSION)
            .query("explain", Kind::Flag, "Adds what was left out, and why.")
            .query("format", FORMAT, "Answer with the next request to this provider's model.")
            .query("strict", Kind::Flag, "With `openai-chat`: also obey strict chat templates.")
            .query("names", Kind::Flag, "With `format`: put each speaker's `name` before the text.")
            .freshness()
            .conditional()
            .answers(200, "The messages, or the request made of them.", "Window")
            .answers(503, TRIMMED, "Error")
            .fails(&[400, 404, 408, 409, 413])
    }

    pub(crate) fn compact(self) -> Operation {
        describe(&self.name("compact"), "Replace a range of the window by a summary")
            .id()
            .guarded()
            .takes("Compact", true)
            .answers(200, "Compacted.", "Compacted")
            .fails(&[400, 404, 408, 409, 413, 415])
    }

    pub(crate) fn rewind(self) -> Operation {
        describe(&self.name("rewind"), "Take back the newest messages; the log keeps them")
            .id()
            .guarded()
            .takes("Rewind", true)
            .answers(200, "The messages that were taken back.", self.pick("RewoundEvents", "RewoundMessages"))
            .fails(&[400, 404, 408, 409, 413, 415])
    }

    pub(crate) fn stream(self) -> Operation {
        describe(&self.name("stream"), "Replay and follow, by websocket or server-sent events")
            .id()
            .query(
                "cursor",
                Kind::Number,
                "The last version that you have processed. 0: from the beginning. Omitted: from now on.",
            )
            .query(
                self.0.include_flag(),
                Kind::Flag,
                "`false` leaves out the frames of messages. `true` by default.",
            )
            .header("Last-Event-ID", "The same as `cursor`, for server-sent events. Takes precedence.")
            .empty(101, "Websocket frames follow.")
            .streams(200, media_type::EVENT_STREAM, "Frames as `data`, versions as `id`.")
            .empty(204, "For server-sent events: the conversation is deleted, and the client has everything.")
            .fails(&[400, 404])
    }
}
