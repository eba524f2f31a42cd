//! The neutral form of messages, into which the shapes of all providers are read.
//!
//! Each part keeps the JSON that it was read from. A *native* part already has the shape of the request's
//! format. Its JSON is copied, with all fields that the server does not know.

use std::borrow::Cow;

use super::media::Media;
use crate::json::fields::{literal, with_field};

/// The result of a call that the user has denied, as a JSON string.
pub(crate) const DENIED: &str = "\"The user did not allow this call.\"";

/// One part of a message.
#[derive(Clone, Debug)]
pub(crate) struct MessagePart<'a> {
    /// The JSON of the part. Empty after [`MessagePart::made`].
    pub(crate) raw: Cow<'a, str>,
    /// Whether `raw` is copied into the request. Never set for a plain text, which each format writes in its
    /// own way.
    pub(crate) is_native: bool,
    /// Whether it is a top-level item or step, instead of a part inside a message.
    pub(crate) is_item: bool,
    /// Whether it is a text that continues the one before it, so that nothing may be put between them.
    pub(crate) continues: bool,
    pub(crate) block: Block<'a>,
}

/// What a part means.
#[derive(Clone, Debug)]
pub(crate) enum Block<'a> {
    /// A text, as a JSON string.
    Text(Cow<'a, str>),
    Media(Box<Media<'a>>),
    Call(Call<'a>),
    ToolResult(ToolResult<'a>),
    Thought(Thought),
    /// A tool that the provider runs itself.
    Served(Served<'a>),
    /// Asks for permission to run a tool.
    Permission {
        id: Cow<'a, str>,
        call: Cow<'a, str>,
    },
    /// The user's decision on a request for permission.
    Permitted {
        id: Cow<'a, str>,
    },
    /// Separates two steps of the assistant.
    Step,
    /// The parts from here to the next `Step` are the user's, who has corrected a running agent.
    Steering,
    /// A native part whose meaning does not matter here.
    Opaque,
    /// A part that a repair has removed from the request.
    Removed,
}

/// The reasoning of a model.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Thought {
    /// A reasoning item of OpenAI Responses. The item that it led to must directly follow it.
    Leading,
    /// Reasoning that is left out: it cannot be sent, or the output that followed it is missing.
    Lost,
    /// Reasoning that any output of the assistant may follow.
    Free,
}

/// A call or a result of a tool that the provider runs itself, with the id of the call.
#[derive(Clone, Debug)]
pub(crate) enum Served<'a> {
    Call(Cow<'a, str>),
    ToolResult(Cow<'a, str>),
    /// A part that needs no matching call or result.
    Whole,
}

/// A call of a tool that the client runs.
#[derive(Clone, Debug)]
pub(crate) struct Call<'a> {
    pub(crate) id: Option<Cow<'a, str>>,
    pub(crate) name: Cow<'a, str>,
    pub(crate) input: Input<'a>,
    pub(crate) kind: CallKind,
    /// Gemini's signature, as a JSON string, if the call came through a gateway or an SDK.
    pub(crate) signature: Option<&'a str>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallKind {
    Function,
    /// A call in a `UIMessage`. Clients append such a message again as it grows, so the log may already have
    /// the call.
    Repeatable,
    /// A type of call that has its own fields. In its own format, its name and arguments are not repaired.
    Other,
    /// A call of a built-in tool. In its own format, its name and arguments are not repaired. Its result must
    /// have the provider's own shape, so a missing result cannot be made up.
    Builtin,
}

#[derive(Clone, Debug)]
pub(crate) enum Input<'a> {
    /// Any JSON except a string. After the repairs, an object.
    Json(Cow<'a, str>),
    /// JSON within a JSON string. The repairs convert it, unless the format encodes arguments this way.
    Encoded(&'a str),
    /// Free text, as a JSON string. The repairs convert it, unless the format has tools that take free text.
    Free(&'a str),
}

/// The result of a call.
#[derive(Clone, Debug)]
pub(crate) struct ToolResult<'a> {
    pub(crate) id: Option<Cow<'a, str>>,
    pub(crate) name: Option<Cow<'a, str>>,
    pub(crate) output: Output<'a>,
    pub(crate) failed: bool,
    /// Whether more results for the same call may follow.
    pub(crate) is_running: bool,
    /// Whether `output` differs from what the JSON of the part has.
    pub(crate) is_edited: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Output<'a> {
    /// A text, as a JSON string.
    Text(Cow<'a, str>),
    /// Any JSON except a string.
    Json(&'a str),
    /// Texts and media.
    Pieces(Vec<MessagePart<'a>>),
}

impl<'a> Output<'a> {
    /// A text or any other JSON.
    pub(crate) fn of(json: &'a str) -> Output<'a> {
        if json.starts_with('"') { Output::Text(Cow::Borrowed(json)) } else { Output::Json(json) }
    }
}

impl<'a> ToolResult<'a> {
    pub(crate) fn new(id: Option<Cow<'a, str>>, output: Output<'a>, failed: bool) -> ToolResult<'a> {
        ToolResult { id, name: None, output, failed, is_running: false, is_edited: false }
    }
}

impl<'a> MessagePart<'a> {
    /// A part without JSON of its own. The writer generates the JSON from `block`.
    pub(crate) fn made(block: Block<'a>) -> MessagePart<'a> {
        MessagePart { raw: Cow::Borrowed(""), is_native: false, is_item: false, continues: false, block }
    }

    pub(crate) fn text(text: &str) -> MessagePart<'a> {
        MessagePart::made(Block::Text(Cow::Owned(literal(text))))
    }

    /// Whether it is output of a model. A reply without any is *empty*: it has at most reasoning and markers.
    pub(crate) fn is_output(&self) -> bool {
        !matches!(self.block, Block::Thought(_) | Block::Step | Block::Opaque | Block::Removed)
    }

    /// The JSON of the part, if it is to be copied.
    pub(crate) fn native(&self) -> Option<&str> {
        self.is_native.then_some(&*self.raw)
    }

    /// Sets or removes one field in the JSON of a native part.
    pub(crate) fn set(&mut self, path: &[&str], value: Option<&str>) {
        if self.is_native {
            self.raw = Cow::Owned(with_field(&self.raw, path, value));
        }
    }
}
