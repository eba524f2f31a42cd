//! The neutral form of messages, between the shapes of all vendors.
//!
//! Each part keeps the JSON that it was read from, and the formats that have it in this shape. For these
//! formats the JSON is copied.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::super::Format;
use super::json::{is_blank, literal};

/// The result of a call that the user has denied, as a JSON string.
pub(super) const DENIED: &str = "\"The user did not allow this call.\"";

/// One part of a message.
#[derive(Clone, Debug)]
pub(super) struct MessagePart<'a> {
    /// The JSON of the part, which is copied for the formats in `formats`. Empty after [`MessagePart::made`].
    pub(super) raw: Cow<'a, str>,
    pub(super) formats: Formats,
    /// The `id` in that JSON.
    pub(super) id: Option<Cow<'a, str>>,
    /// Whether a text has nothing beside it in that JSON.
    pub(super) plain: bool,
    pub(super) block: Block<'a>,
}

/// What a part means.
#[derive(Clone, Debug)]
pub(super) enum Block<'a> {
    /// As a JSON string.
    Text(Cow<'a, str>),
    Media(Media<'a>),
    Call(Call<'a>),
    Answer(Answer<'a>),
    /// A call together with its result.
    Exchange(Box<(Call<'a>, Answer<'a>)>),
    Thought(Thought),
    /// A tool that the vendor runs itself.
    Served(Served<'a>),
    /// Asks for permission to run a tool.
    Permission {
        id: Cow<'a, str>,
        call: Cow<'a, str>,
    },
    Permitted {
        id: Cow<'a, str>,
    },
    /// A call of a `UIMessage` that the user has allowed or denied. It has no result yet.
    Decided(Box<(Call<'a>, Decision<'a>)>),
    /// Separates two steps of the assistant.
    Step,
    /// Only one vendor understands it.
    Bound,
    /// Meant for people. Models are not shown it.
    Aside,
}

/// The reasoning of a model.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Thought {
    /// Signed. Newer models also bind it to everything before it.
    Sealed {
        /// Whether its text was held back.
        is_blank: bool,
    },
    /// An item that must be directly before the one it led to.
    Leading,
    /// It cannot be sent, or the words that followed it are gone. So it is left out.
    Lost,
    Free,
}

#[derive(Clone, Debug)]
pub(super) enum Served<'a> {
    Call(Cow<'a, str>),
    Answer(Cow<'a, str>),
    Whole,
}

/// A call of a tool that the client runs.
#[derive(Clone, Debug)]
pub(super) struct Call<'a> {
    pub(super) id: Option<Cow<'a, str>>,
    pub(super) name: Cow<'a, str>,
    pub(super) input: Input<'a>,
    /// Only a result in the vendor's own shape can answer it, so none can be made up.
    pub(super) strict: bool,
    /// Its id in the request.
    pub(super) sent_id: Cow<'a, str>,
}

/// What the user has said to a request for permission.
#[derive(Clone, Debug)]
pub(super) struct Decision<'a> {
    /// The id of that request.
    pub(super) id: Cow<'a, str>,
    pub(super) is_denied: bool,
    /// The decision as a part of a `ModelMessage`.
    pub(super) json: String,
}

#[derive(Clone, Debug)]
pub(super) enum Input<'a> {
    /// Any JSON.
    Json(Cow<'a, str>),
    /// JSON within a JSON string.
    Encoded(&'a str),
    /// Free text, as a JSON string.
    Free(&'a str),
}

/// The result of a call.
#[derive(Clone, Debug)]
pub(super) struct Answer<'a> {
    pub(super) id: Option<Cow<'a, str>>,
    pub(super) name: Option<Cow<'a, str>>,
    pub(super) output: Output<'a>,
    pub(super) failed: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Output<'a> {
    /// As a JSON string.
    Text(Cow<'a, str>),
    /// Any JSON except a string.
    Json(&'a str),
    /// Texts and media.
    Pieces(Vec<MessagePart<'a>>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Image,
    Document,
    Audio,
    Video,
}

/// A picture, file, recording or video.
#[derive(Clone, Debug)]
pub(super) struct Media<'a> {
    pub(super) kind: Kind,
    /// Such as `image/png`. Empty if unknown.
    pub(super) mime: Cow<'a, str>,
    pub(super) name: Option<Cow<'a, str>>,
    pub(super) body: Body<'a>,
}

#[derive(Clone, Debug)]
pub(super) enum Body<'a> {
    Base64(Cow<'a, str>),
    Url(Cow<'a, str>),
    /// As a JSON string.
    Text(&'a str),
    /// The content is in the vendor's own store.
    Stored,
}

/// The formats that have a part in this shape.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Formats(u8);

impl Formats {
    pub(super) const NONE: Formats = Formats(0);

    pub(super) const fn of(format: Format) -> Formats {
        Formats(1 << format as u8)
    }

    pub(super) const fn and(self, other: Format) -> Formats {
        Formats(self.0 | Formats::of(other).0)
    }

    pub(super) fn has(self, format: Format) -> bool {
        self.0 & Formats::of(format).0 != 0
    }
}

impl<'a> MessagePart<'a> {
    /// A part that is not copied for any format.
    pub(super) fn made(block: Block<'a>) -> MessagePart<'a> {
        MessagePart { raw: Cow::Borrowed(""), formats: Formats::NONE, id: None, plain: true, block }
    }

    pub(super) fn of(format: Format, raw: &'a str, block: Block<'a>) -> MessagePart<'a> {
        MessagePart { raw: Cow::Borrowed(raw), formats: Formats::of(format), id: None, plain: false, block }
    }

    /// The JSON of the part, if `format` has it in this shape.
    pub(super) fn native(&self, format: Format) -> Option<&str> {
        self.formats.has(format).then_some(&*self.raw)
    }

    /// Whether it is a text that is empty or only white space.
    pub(super) fn is_blank(&self) -> bool {
        matches!(&self.block, Block::Text(text) if is_blank(text))
    }
}

impl Media<'_> {
    /// Names the media, for example `[file: report.pdf]`.
    pub(super) fn described(&self) -> String {
        let kind = match self.kind {
            Kind::Image => "image",
            Kind::Document => "file",
            Kind::Audio => "recording",
            Kind::Video => "video",
        };
        match (&self.name, &self.body) {
            (_, Body::Url(url)) => format!("[{kind}: {url}]"),
            (Some(name), _) => format!("[{kind}: {name}]"),
            _ => format!("[{kind}]"),
        }
    }

    /// Whether it is a file of text, such as CSV, by its media type.
    pub(super) fn is_text(&self) -> bool {
        self.mime.starts_with("text/") || matches!(&*self.mime, "application/json" | "application/xml")
    }

    /// What a file of text says, after its name, as a JSON string.
    pub(super) fn text(&self) -> Option<String> {
        match &self.body {
            Body::Text(text) => Some((*text).to_owned()),
            Body::Base64(data) if self.is_text() => {
                let bytes = STANDARD.decode(data.as_bytes()).ok()?;
                Some(literal(&format!("{}\n{}", self.described(), String::from_utf8_lossy(&bytes))))
            }
            _ => None,
        }
    }

    /// What a model reads if the media cannot be attached, as a JSON string.
    pub(super) fn in_words(&self) -> String {
        self.text().filter(|text| !is_blank(text)).unwrap_or_else(|| literal(&self.described()))
    }

    /// The media as a URL, if possible.
    pub(super) fn url(&self) -> Option<Cow<'_, str>> {
        match &self.body {
            Body::Url(url) => Some(Cow::Borrowed(url)),
            Body::Base64(data) if !self.mime.is_empty() => {
                Some(Cow::Owned(format!("data:{};base64,{data}", self.mime)))
            }
            _ => None,
        }
    }
}
