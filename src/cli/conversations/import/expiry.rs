//! The expiry of a conversation, in a file or in the cluster.
//!
//! An import sets an expiry *early*, with its first write, and again with its last one, from which a sliding
//! expiry gets its date. So an interrupted import leaves no conversation without its expiry. A user can also
//! cancel it, which would leave no trace if there were none yet.

use jiff::{SignedDuration, Timestamp};
use serde_json::value::RawValue;

use super::dates;

/// An expiry that is closer is set only at the end, so that it cannot erase a conversation during its import.
const EARLY_MIN: SignedDuration = SignedDuration::from_hours(1);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Expiry {
    Sliding(SignedDuration),
    Fixed(Timestamp),
}

impl Expiry {
    /// Reads the fields `expires_in_seconds` and `expires_at`.
    pub(super) fn read(seconds: Option<&RawValue>, at: Option<&RawValue>) -> Option<Expiry> {
        match seconds {
            Some(seconds) => Some(Expiry::Sliding(SignedDuration::from_secs(seconds.get().parse().ok()?))),
            None => dates::read(at?.get()).ok()?.map(Expiry::Fixed),
        }
    }

    pub(super) fn is_set_early(self) -> bool {
        match self {
            Expiry::Sliding(lifetime) => lifetime >= EARLY_MIN,
            Expiry::Fixed(at) => at.duration_since(Timestamp::now()) >= EARLY_MIN,
        }
    }
}
