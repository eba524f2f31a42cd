//! The API's dialects: two vocabularies, and a mixture of them.
//!
//! Every route exists once per dialect and has the same handler; the dialect only chooses words. A client of
//! one dialect never sees a word of the other, error messages included. The first clients use a mixture:
//! messages and contexts in conversations. Their responses use the same mixture.

/// The vocabulary of a request. The path decides. For a stream of a conversation, the parameter
/// `include_messages` decides too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Dialect {
    /// `/v1/conversations/{id}/events`, `/window`.
    Conversations,
    /// `/v1/contexts/{id}/messages`, `/context`.
    Contexts,
    /// `/v1/conversations/{id}/messages`, `/context`, and streams with `include_messages`.
    Mixed,
}

impl Dialect {
    /// Translates a path of the primary dialect into this dialect. Only paths under `/v1/conversations`
    /// differ.
    pub(crate) fn path(self, primary: &str) -> String {
        let Some(rest) = primary.strip_prefix("/v1/conversations") else { return primary.to_owned() };
        let words = rest.split('/').map(|word| match word {
            "events" => self.events(),
            "window" => self.window(),
            other => other,
        });
        format!("/v1/{}{}", self.resources(), words.collect::<Vec<_>>().join("/"))
    }

    /// Selects a name or schema for the API document: `primary` for `Conversations`, otherwise `other`.
    pub(crate) fn pick<T>(self, primary: T, other: T) -> T {
        if self == Dialect::Conversations { primary } else { other }
    }

    /// The path segment of the collection, and the key of a listing.
    pub(crate) fn resources(self) -> &'static str {
        match self {
            Dialect::Conversations | Dialect::Mixed => "conversations",
            Dialect::Contexts => "contexts",
        }
    }

    /// What one resource is called in messages.
    pub(crate) fn resource(self) -> &'static str {
        match self {
            Dialect::Conversations | Dialect::Mixed => "conversation",
            Dialect::Contexts => "context",
        }
    }

    /// What one resource is called at the beginning of a sentence.
    pub(crate) fn resource_capitalised(self) -> &'static str {
        match self {
            Dialect::Conversations | Dialect::Mixed => "Conversation",
            Dialect::Contexts => "Context",
        }
    }

    /// The path segment of the log, and the key of a batch or a page.
    pub(crate) fn events(self) -> &'static str {
        match self {
            Dialect::Conversations => "events",
            Dialect::Contexts | Dialect::Mixed => "messages",
        }
    }

    /// The key of one log entry, and its stream frame type.
    pub(crate) fn event(self) -> &'static str {
        match self {
            Dialect::Conversations => "event",
            Dialect::Contexts | Dialect::Mixed => "message",
        }
    }

    /// The path segment of the window, and the type of the stream frame that tells its size.
    pub(crate) fn window(self) -> &'static str {
        match self {
            Dialect::Conversations => "window",
            Dialect::Contexts | Dialect::Mixed => "context",
        }
    }

    /// The query parameter that switches the event frames of a stream on or off.
    pub(crate) fn include_flag(self) -> &'static str {
        match self {
            Dialect::Conversations => "includeEvents",
            Dialect::Contexts | Dialect::Mixed => "include_messages",
        }
    }
}
