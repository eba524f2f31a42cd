//! Who sent a request, and what follows from that: which routes, which conversations, what of them, and for
//! how long.

use std::future::pending;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::time::sleep;

use super::Right;
use super::keys::Key;
use super::limits::User;
use super::token::{Claims, Reach, Token};
use crate::api::error::ApiError;
use crate::clock::now_ms;
use crate::conversation::Fingerprint;
use crate::formats::view::View;

/// Who sent a request.
#[derive(Clone)]
pub(crate) enum Principal {
    /// The caller of a public route, whose credentials are not looked at.
    Nobody,
    /// Has `FASTPACA_API_KEY`, or the node requires no key.
    Root,
    Key(Arc<Key>),
    Token(Arc<Token>, Arc<User>),
}

impl Principal {
    /// The named key, or the one that signed the token.
    pub(super) fn key(&self) -> Option<&Key> {
        match self {
            Principal::Nobody | Principal::Root => None,
            Principal::Key(key) => Some(key),
            Principal::Token(token, _) => Some(&token.key),
        }
    }

    pub(crate) fn key_name(&self) -> Option<&str> {
        Some(&self.key()?.entry.name)
    }

    /// The `sub` of a token.
    pub(crate) fn subject(&self) -> Option<&str> {
        Some(&self.claims()?.sub)
    }

    fn claims(&self) -> Option<&Claims> {
        if let Principal::Token(token, _) = self { Some(&token.claims) } else { None }
    }

    pub(crate) fn is_token(&self) -> bool {
        self.claims().is_some()
    }

    /// Whether the caller may call a route.
    pub(in crate::api) fn check(&self, right: Right) -> Result<(), ApiError> {
        let (key, token) = match self {
            Principal::Root => return Ok(()),
            Principal::Nobody => return Err(ApiError::Unauthorized),
            Principal::Key(key) => (key.entry.rights, None),
            Principal::Token(token, _) => (token.key.entry.rights, Some(&token.claims)),
        };
        // A token needs both: it never may do more than its key.
        let (key_may, token_may): (bool, fn(&Claims) -> bool) = match right {
            Right::Public => (true, |_| true),
            Right::AnyKey => (true, |_| false),
            Right::Read => (key.read, |_| false),
            Right::Inspect => (key.read, |claims| claims.view == View::All),
            Right::View | Right::Follow | Right::Shared | Right::File => (key.read, |_| true),
            Right::List if token.is_none() => (key.read || key.backup, |_| false),
            Right::List => (key.read, |claims| matches!(claims.reach, Reach::Prefix(_))),
            Right::Write => (key.write, |_| false),
            Right::Stop => (key.write, |claims| claims.may_stop),
            Right::Operate | Right::Metrics => (key.operate, |_| false),
            Right::Backup => (key.backup, |_| false),
            Right::Status => (key.operate || key.backup, |_| false),
            Right::Root => (false, |_| false),
        };
        let is_for_shares = matches!(right, Right::Public | Right::Shared | Right::File);
        let token_may = |claims: &Claims| token_may(claims) && (claims.at_version.is_none() || is_for_shares);
        match (key_may, token.is_none_or(token_may)) {
            (true, true) => Ok(()),
            (_, false) => Err(ApiError::Forbidden("The token does not allow this request")),
            (false, _) => Err(ApiError::Forbidden("The key lacks the right for this request")),
        }
    }

    /// Whether the caller may access the conversation with this id, decoded.
    pub(crate) fn check_id(&self, id: &str) -> Result<(), ApiError> {
        let is_within = match self.claims().map(|claims| &claims.reach) {
            Some(Reach::Conversation(only)) => id == only,
            _ => self.prefix().is_none_or(|prefix| id.starts_with(prefix)),
        };
        if is_within { Ok(()) } else { Err(ApiError::Forbidden("The key or token is for other ids")) }
    }

    /// What all ids that the caller may access begin with. `None` if it is not confined.
    pub(crate) fn prefix(&self) -> Option<&str> {
        match self.claims().map(|claims| &claims.reach) {
            Some(Reach::Conversation(start) | Reach::Prefix(start)) => Some(start),
            None => self.key()?.entry.prefix.as_deref(),
        }
    }

    /// What the caller sees of messages and chunks.
    pub(crate) fn view(&self) -> View {
        self.claims().map_or(View::All, |claims| claims.view)
    }

    /// The version whose transcript is all that a share token sees.
    pub(crate) fn shared_version(&self) -> Option<u64> {
        self.claims()?.at_version
    }

    /// The fingerprint that this version must have.
    pub(crate) fn fingerprint(&self) -> Option<Fingerprint> {
        self.claims()?.fingerprint
    }

    /// Stands for the user of a search. A backend searches for many users, and only what it selects tells
    /// them apart.
    pub(crate) fn searcher(&self, selected: impl Hash) -> u64 {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        match self {
            Principal::Token(token, _) => hasher.hash_one(token.user),
            _ => hasher.hash_one(selected),
        }
    }

    pub(super) fn follow_until_ms(&self) -> Option<u64> {
        Some(self.claims()?.follow_until_ms)
    }

    /// The keys of a conversation's metadata that the caller sees. `None` if it sees all, and settings too.
    pub(crate) fn visible_metadata(&self) -> Option<&[String]> {
        self.claims().filter(|claims| claims.view != View::All).map(|claims| claims.metadata.as_slice())
    }

    /// Counts a request against the user's rate, and then the key's: one user cannot use up that of the key.
    pub(in crate::api) fn check_rate(&self) -> Result<(), ApiError> {
        if let Principal::Token(_, user) = self {
            user.rate.check("This user has sent too many requests")?;
        }
        let of_key = self.key().and_then(|key| key.rate.as_ref());
        of_key.map_or(Ok(()), |rate| rate.check("This key has sent too many requests"))
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.key().is_some_and(|key| key.revoked.is_cancelled())
    }

    /// Resolves once the caller's key is revoked.
    pub(crate) fn revoked(&self) -> impl Future<Output = ()> + Send + use<> {
        // With a token of its own, a stream takes no lock that all streams of the key share.
        let revoked = self.key().map(|key| key.revoked.child_token().cancelled_owned());
        async move {
            if OptionFuture::from(revoked).await.is_none() {
                pending().await
            }
        }
    }

    /// Resolves once the caller may no longer follow a conversation: at `follow_until`, or when revoked.
    pub(crate) fn expired(&self) -> impl Future<Output = ()> + Send + use<> {
        let left = |claims: &Claims| Duration::from_millis(claims.follow_until_ms.saturating_sub(now_ms()));
        let timer = OptionFuture::from(self.claims().map(left).map(sleep));
        let revoked = self.revoked();
        async move {
            tokio::select! {
                Some(()) = timer => {}
                () = revoked => {}
            }
        }
    }
}
