//! Who is calling ([`Principal`]), and what a route requires of them ([`Right`]).

mod keys;

pub(super) use self::keys::Keys;
use super::error::ApiError;

/// Who may call a route. `FASTPACA_API_KEY` may call all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Right {
    /// Anybody, without a credential.
    Public,
    /// `Public` or `Operate`, as `FASTPACA_METRICS_PUBLIC` says.
    Metrics,
    /// Any key.
    AnyKey,
    /// Keys that may read.
    Read,
    /// `Read`, and tokens that see everything.
    Inspect,
    /// `Read`, and all tokens. The handler must apply the caller's view.
    View,
    /// `View`, and the token may be in the URL.
    Follow,
    /// `View`, but only tokens with a prefix.
    List,
    /// Keys that may write.
    Write,
    /// `Write`, and tokens of such keys with the claim `stop`.
    Stop,
    /// Keys that may operate the cluster.
    Operate,
    /// Keys that may take backups.
    Backup,
    /// `FASTPACA_API_KEY` alone.
    Root,
}

/// Who sent a request.
#[derive(Clone)]
pub(crate) enum Principal {
    /// The caller of a public route, whose credentials are not looked at.
    Nobody,
    /// Has `FASTPACA_API_KEY`, or the node requires no key.
    Root,
}

impl Principal {
    pub(super) fn check(&self, right: Right) -> Result<(), ApiError> {
        match (self, right) {
            (Principal::Root, _) | (_, Right::Public) => Ok(()),
            (Principal::Nobody, _) => Err(ApiError::Unauthorized),
        }
    }

    /// Whether the caller may access this conversation.
    pub(super) fn check_id(&self, _id: &str) -> Result<(), ApiError> {
        self.check(Right::Read)
    }
}
