//! A conversation's settings, metadata and state, without its messages.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::queue::QueueState;
use super::times::Retention;
use crate::Conversation;

/// Whether a conversation accepts writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Status {
    #[default]
    Active,
    /// Deleted. It can still be read, but rejects writes.
    Tombstoned,
}

impl Status {
    pub fn as_str(self) -> &'static str {
        match self {
            Status::Active => "active",
            Status::Tombstoned => "tombstoned",
        }
    }
}

/// Everything about a conversation except its messages.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Description {
    pub token_budget: u64,
    pub trigger_ratio: f64,
    /// A JSON object: the policy as the client sent it, or the default one.
    pub policy: Bytes,
    /// A JSON object.
    pub metadata: Bytes,
    pub status: Status,
    pub version: u64,
    pub last_seq: u64,
    pub created_at_ms: u64,
    pub updated_at_ms: u64,
    /// The version of the creation. It is not 0 if the id had an earlier generation.
    #[serde(default)]
    pub first_version: u64,
    /// When the conversation expires.
    #[serde(default)]
    pub expires_at_ms: Option<u64>,
    /// Every write moves `expires_at_ms` to this long after the write. `None` if the expiry is fixed.
    #[serde(default)]
    pub expires_after_ms: Option<u64>,
    /// Whether a reply is open. Only listings set it, because it changes without a version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replying: bool,
    /// The state of the queue. Only listings set it, because it changes without a version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueState>,
    /// The operator's retention period. Only listings set it, because it changes without a version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
    /// How many workers the turn has lost, if any. Only listings set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub losses: Option<u32>,
    /// See [`Conversation::due_since_ms`]. Only listings set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_since_ms: Option<u64>,
}

impl Conversation {
    pub fn describe(&self) -> Description {
        Description {
            token_budget: self.settings.token_budget,
            trigger_ratio: self.settings.trigger_ratio,
            policy: self.settings.policy.json().clone(),
            metadata: self.metadata.clone(),
            status: self.status,
            version: self.version(),
            last_seq: self.last_seq,
            created_at_ms: self.created_at_ms,
            updated_at_ms: self.updated_at_ms,
            first_version: self.generation.first_version,
            expires_at_ms: self.expiry().map(|expiry| expiry.due_ms),
            expires_after_ms: self.expiry().and_then(|expiry| expiry.after_ms),
            is_replying: false,
            queue: None,
            retention: None,
            losses: None,
            due_since_ms: None,
        }
    }

    /// The description as a row of a listing.
    pub fn describe_in_list(&self) -> Description {
        Description {
            is_replying: self.open_replies() > 0,
            queue: self.queue_state(),
            retention: self.retention(),
            losses: Some(self.losses()).filter(|losses| *losses > 0),
            due_since_ms: self.due_since_ms(),
            ..self.describe()
        }
    }
}
