//! A short way to write an operation of the API document.

use serde_json::{Value, json};
use utoipa::ToSchema;
use utoipa::openapi::content::Content;
use utoipa::openapi::path::{self, OperationBuilder, Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::response::{Response, ResponseBuilder};
use utoipa::openapi::schema::{ObjectBuilder, Schema, SchemaType, Type};
use utoipa::openapi::{Ref, RefOr, Required};

use crate::api::error::body::Error;
use crate::conversation::MAX_ID_BYTES;

const JSON: &str = "application/json";

/// The type of a parameter.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Text,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// The id of a conversation, decoded.
    Id,
    /// A whole number, not negative.
    Number,
    /// A whole number between the two bounds, inclusive.
    Within(u32, u32),
    Integer,
    Flag,
    /// A text that may be repeated.
    Texts,
}

impl Kind {
    /// The parameter `format`.
    pub(crate) const FORMAT: Kind = Kind::OneOf(&[
        "openai-chat",
        "openai-responses",
        "anthropic",
        "gemini",
        "gemini-interactions",
        "bedrock",
        "ai-sdk",
    ]);
}

type Schemas = Vec<(String, RefOr<Schema>)>;

/// An operation of the API document, with the schemas that it refers to.
pub(crate) struct Operation {
    pub spec: path::Operation,
    pub schemas: Schemas,
}

/// The JSON body of a request or response: its own schema first, followed by the schemas that it refers to.
pub(crate) struct Body(Schemas);

pub(crate) fn body<T: ToSchema>() -> Body {
    let mut schemas = vec![(T::name().into_owned(), T::schema())];
    T::schemas(&mut schemas);
    Body(schemas)
}

/// An operation of the API document that is being built.
pub(crate) struct OperationDraft {
    builder: OperationBuilder,
    responses: Vec<(u16, Response)>,
    schemas: Schemas,
}

pub(crate) fn describe(id: &str, summary: &str) -> OperationDraft {
    let builder = OperationBuilder::new().operation_id(Some(id)).summary(Some(summary));
    OperationDraft { builder, responses: Vec::new(), schemas: Vec::new() }
}

impl OperationDraft {
    pub(crate) fn id(self) -> OperationDraft {
        let text =
            "The conversation's ID: 1 to 512 bytes of UTF-8 without control characters, percent-encoded.";
        let since = "A version that you have seen. The request fails with `409 erased` if the conversation \
                     was cleared, erased or has expired since.";
        self.path("id", Kind::Id, text).query("since", Kind::Number, since).responds(
            409,
            "Conflict",
            body::<Error>(),
        )
    }

    /// The path parameter that names an event.
    pub(crate) fn seq(self) -> OperationDraft {
        let text = "The seq of the event, or its own id, percent-encoded. Digits are a seq.";
        self.path("seq", Kind::Text, text).query(
            "id",
            Kind::Text,
            "The message's ID, if the path has `by-id` in place of the seq. Use it for an ID of only digits.",
        )
    }

    pub(crate) fn reply(self) -> OperationDraft {
        self.path("reply", Kind::Text, "The id of the reply: 1 to 128 bytes of UTF-8, percent-encoded.")
    }

    pub(crate) fn query(self, name: &str, kind: Kind, text: &str) -> OperationDraft {
        self.parameter(name, ParameterIn::Query, kind, text)
    }

    pub(crate) fn header(self, name: &str, text: &str) -> OperationDraft {
        self.parameter(name, ParameterIn::Header, Kind::Text, text)
    }

    /// A parameter of the path.
    pub(crate) fn path(self, name: &str, kind: Kind, text: &str) -> OperationDraft {
        self.parameter(name, ParameterIn::Path, kind, text)
    }

    fn parameter(mut self, name: &str, location: ParameterIn, kind: Kind, text: &str) -> OperationDraft {
        let required = if location == ParameterIn::Path { Required::True } else { Required::False };
        let parameter: Parameter = ParameterBuilder::new()
            .name(name)
            .parameter_in(location)
            .required(required)
            .description(Some(text))
            .schema(Some(scalar(kind)))
            .build();
        self.builder = self.builder.parameter(parameter);
        self
    }

    pub(crate) fn if_version(self) -> OperationDraft {
        self.query(
            "if_version",
            Kind::Number,
            "The request fails with 409 unless this is the current version.",
        )
    }

    /// The size of a page.
    pub(crate) fn limit(self) -> OperationDraft {
        self.query("limit", Kind::Within(1, 1_000), "The maximum number of items on a page, 100 by default.")
    }

    /// The parameter `format` of reads of the log.
    pub(crate) fn in_format(self) -> OperationDraft {
        let text = "Return messages of this SDK as they were sent, in the field `message`.";
        self.query("format", Kind::FORMAT, text)
    }

    pub(crate) fn media(self) -> OperationDraft {
        self.query(
            "media",
            Kind::OneOf(&["inline", "link"]),
            "`inline` (the default) returns files inside their messages. `link` returns paths to them.",
        )
    }

    /// Adds the parameters that a chat UI uses: `versions` and `media`.
    pub(crate) fn for_chats(self) -> OperationDraft {
        self.query(
            "versions",
            Kind::Flag,
            "Adds `versions` to messages that have alternatives, and `copy_of` to copies. False by default.",
        )
        .media()
    }

    pub(crate) fn search(self) -> OperationDraft {
        let text = "Words that must all occur, ignoring case. Double quotes make a phrase.";
        let text_in =
            "`all` also searches tool calls, results, reasoning and system messages. `text` by default.";
        self.query("q", Kind::Text, text).query("q_in", Kind::OneOf(&["text", "all"]), text_in).query(
            "q_versions",
            Kind::OneOf(&["current", "all"]),
            "`current` (the default) searches the transcript, and `all` searches every branch.",
        )
    }

    /// Adds the `503` response of reads that may need trimmed events.
    pub(crate) fn may_be_trimmed(self) -> OperationDraft {
        let text =
            "Service Unavailable. `archive_unavailable`: what was trimmed cannot be read from the archive.";
        self.responds(503, text, body::<Error>())
    }

    pub(crate) fn consistency(self) -> OperationDraft {
        let kind = Kind::OneOf(&["linearizable", "local"]);
        self.query(
            "consistency",
            kind,
            "`linearizable` (the default) reflects every acknowledged write. `local` needs no quorum, but \
             may be stale.",
        )
    }

    /// `consistency` and `min_version`.
    pub(crate) fn freshness(self) -> OperationDraft {
        self.consistency().query(
            "min_version",
            Kind::Number,
            "Wait for a limited time until this node has applied this version.",
        )
    }

    /// Adds the parameter `converted`, for a read that produces text for a model.
    pub(crate) fn converted(self) -> OperationDraft {
        self.query(
            "converted",
            Kind::Text,
            "Tools whose stored outputs no model may read, separated by commas.",
        )
    }

    /// Adds the parameter `copy`, for a write.
    pub(crate) fn takes_copies(self) -> OperationDraft {
        self.query(
            "copy",
            Kind::Flag,
            "Raises the size limits, so that exported messages fit with their added fields. False by \
             default.",
        )
    }

    /// Adds the header `If-None-Match` and the `304` response.
    pub(crate) fn conditional(self) -> OperationDraft {
        self.header(
            "If-None-Match",
            "The `ETag` of an earlier response. If it is still current, the response is `304`.",
        )
        .empty(304, "Nothing has changed since the response with that `ETag`.")
    }

    pub(crate) fn if_transcript(self) -> OperationDraft {
        let text = "The request fails with `409 moved_on` if the transcript has changed since this version.";
        self.query("if_transcript", Kind::Number, text)
    }

    /// Adds `if_transcript`, the header `If-Match` and the `412` response.
    pub(crate) fn guarded(self) -> OperationDraft {
        self.if_transcript()
            .header("If-Match", "Only if the conversation has not changed since a response with this `ETag`.")
            .responds(412, "The condition does not hold.", body::<Error>())
    }

    pub(crate) fn takes(mut self, body: Body, required: bool) -> OperationDraft {
        let required = if required { Required::True } else { Required::False };
        let body =
            RequestBodyBuilder::new().content(JSON, self.refer_to(body)).required(Some(required)).build();
        self.builder = self.builder.request_body(Some(body));
        self
    }

    pub(crate) fn takes_any_object(mut self) -> OperationDraft {
        let body = RequestBodyBuilder::new().content(JSON, Content::new(Some(any_object())));
        self.builder = self.builder.request_body(Some(body.required(Some(Required::True)).build()));
        self
    }

    pub(crate) fn responds(mut self, status: u16, text: &str, body: Body) -> OperationDraft {
        let content = self.refer_to(body);
        self.response(status, text, Some((JSON, content)))
    }

    fn refer_to(&mut self, Body(schemas): Body) -> Content {
        let content = Content::new(Some(Ref::from_schema_name(&schemas[0].0)));
        self.schemas.extend(schemas);
        content
    }

    pub(crate) fn any_json(self, status: u16, text: &str) -> OperationDraft {
        self.response(status, text, Some((JSON, Content::new(Some(any_object())))))
    }

    pub(crate) fn empty(self, status: u16, text: &str) -> OperationDraft {
        self.response(status, text, None)
    }

    pub(crate) fn streams(self, status: u16, media: &str, text: &str) -> OperationDraft {
        self.response(status, text, Some((media, Content::new(Some(scalar(Kind::Text))))))
    }

    /// Adds a response. If the status was described before, only adds the form of its body.
    fn response(mut self, status: u16, text: &str, content: Option<(&str, Content)>) -> OperationDraft {
        let known = self.responses.iter().position(|(known, _)| *known == status);
        let at = known.unwrap_or_else(|| {
            self.responses.push((status, ResponseBuilder::new().description(text).build()));
            self.responses.len() - 1
        });
        if let Some((media, content)) = content {
            self.responses[at].1.content.insert(media.to_owned(), RefOr::T(content));
        }
        self
    }

    /// Adds these errors, and those of every operation that needs a key. Finishes the entry.
    pub(crate) fn fails(mut self, statuses: &[u16]) -> Operation {
        let common = [401, 403, 406, 429, 500, 503];
        for status in statuses.iter().chain(&common) {
            let text = http::StatusCode::from_u16(*status).ok().and_then(|status| status.canonical_reason());
            self = self.responds(*status, text.unwrap_or_default(), body::<Error>());
        }
        self.done()
    }

    pub(crate) fn done(self) -> Operation {
        let mut builder = self.builder;
        for (status, response) in self.responses {
            builder = builder.response(status.to_string(), response);
        }
        Operation { spec: builder.build(), schemas: self.schemas }
    }
}

fn any_object() -> Schema {
    ObjectBuilder::new().schema_type(SchemaType::new(Type::Object)).build().into()
}

fn scalar(kind: Kind) -> Schema {
    let schema: Value = match kind {
        Kind::Text => json!({"type": "string"}),
        Kind::OneOf(words) => json!({"type": "string", "enum": words}),
        // The pattern omits the control characters above ASCII: Ruby and PHP would read their codes as bytes.
        Kind::Id => json!({"type": "string", "minLength": 1, "maxLength": MAX_ID_BYTES,
                           "pattern": r"^[^\x00-\x1f\x7f]+$"}),
        Kind::Number => json!({"type": "integer", "format": "int64", "minimum": 0}),
        Kind::Within(least, most) => {
            json!({"type": "integer", "format": "int32", "minimum": least, "maximum": most})
        }
        Kind::Integer => json!({"type": "integer", "format": "int64"}),
        Kind::Flag => json!({"type": "boolean"}),
        Kind::Texts => json!({"type": "array", "items": {"type": "string"}}),
    };
    serde_json::from_value(schema).unwrap_or_default()
}
