//! `fork_of` in the `PUT` of a conversation.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::fields::{KEY_BYTES_MAX, digest, optional, optional_number};
use crate::api::error::ApiError;
use crate::api::wire::shape::{Object, must_be, string};
use crate::conversation::{ConversationId, Fingerprint, Idempotency};
use crate::formats::view::View;

/// The source of a conversation that is created as a copy.
#[derive(Debug, PartialEq)]
pub(crate) enum ForkOf {
    /// The log of `id` up to the event `at_seq`.
    Log {
        id: ConversationId,
        at_seq: u64,
        since: Option<u64>,
    },
    Shared(SharedVersion),
}

/// The claims of a share token.
#[derive(Debug, PartialEq)]
pub(crate) struct SharedVersion {
    pub id: ConversationId,
    pub at_version: u64,
    pub fingerprint: Option<Fingerprint>,
    pub view: View,
    pub since: Option<u64>,
}

#[derive(Deserialize)]
pub(super) struct ForkFields<'a> {
    #[serde(borrow)]
    id: Option<&'a RawValue>,
    at_seq: Option<&'a RawValue>,
    at_version: Option<&'a RawValue>,
    fingerprint: Option<&'a RawValue>,
    see: Option<&'a RawValue>,
    since: Option<&'a RawValue>,
}

impl ForkOf {
    pub(super) fn read(fields: Object<ForkFields<'_>>) -> Result<ForkOf, ApiError> {
        let ForkFields { id, at_seq, at_version, fingerprint, see, since } = fields.expect("fork_of")?;
        let since = optional_number(since, "fork_of.since")?;
        let id = id.and_then(string).and_then(|id| ConversationId::parse(&id).ok());
        let id = id.ok_or_else(|| must_be("fork_of.id", "the id of what is forked"))?;
        let parse = |raw: &RawValue| Fingerprint::parse(&string(raw)?);
        let fingerprint = optional(fingerprint, "fork_of.fingerprint", "that of at_version", parse)?;
        let view = optional(see, "fork_of.see", "text, messages or all", |raw| View::parse(&string(raw)?))?;
        match (optional_number(at_seq, "fork_of.at_seq")?, optional_number(at_version, "fork_of.at_version")?)
        {
            (Some(at_seq), None) if fingerprint.is_none() && view.is_none() => {
                Ok(ForkOf::Log { id, at_seq, since })
            }
            (Some(_), _) => {
                let message =
                    "fork_of.at_seq copies the whole log, so it excludes at_version, fingerprint and see";
                Err(ApiError::InvalidRequest(message.into()))
            }
            (None, Some(at_version)) => Ok(ForkOf::Shared(SharedVersion {
                id,
                at_version,
                fingerprint,
                view: view.unwrap_or(View::Text),
                since,
            })),
            (None, None) => Err(must_be("fork_of.at_seq", "a whole number")),
        }
    }
}

impl SharedVersion {
    /// Returns the idempotency key that distinguishes a retry of this copy request from any other request.
    pub(crate) fn idempotency(&self) -> Idempotency {
        let request = format!("{} {} {}", self.at_version, self.view.name(), self.id);
        // This key is longer than any client's key, so that they cannot collide.
        Idempotency { key: digest(&[0; KEY_BYTES_MAX + 1]), body: digest(request.as_bytes()) }
    }
}
