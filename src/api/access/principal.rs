//! The caller of a request, and its permissions: which routes and conversations it may access, what it sees
//! of them, and for how long.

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
    /// A caller with `FASTPACA_API_KEY`, or any caller if the node requires no key.
    Root,
    Key(Arc<Key>),
    Token(Arc<Token>, Arc<User>),
}

impl Principal {
    /// The caller's named key, or the key that signed the caller's token.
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
        // Both the key and the token must allow the route, because a token may never do more than its key.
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

    /// Fails unless the caller may access the conversation. `id` is percent-decoded.
    pub(crate) fn check_id(&self, id: &str) -> Result<(), ApiError> {
        let is_within = match self.claims().map(|claims| &claims.reach) {
            Some(Reach::Conversation(only)) => id == only,
            _ => self.prefix().is_none_or(|prefix| id.starts_with(prefix)),
        };
        if is_within { Ok(()) } else { Err(ApiError::Forbidden("The key or token is for other ids")) }
    }

    /// The prefix of all ids that the caller may access. `None` if the caller may access any id.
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

    /// For a share token, the conversation version whose transcript it shows. The token sees nothing else.
    pub(crate) fn shared_version(&self) -> Option<u64> {
        self.claims()?.at_version
    }

    /// For a share token, the fingerprint that the shared version must have.
    pub(crate) fn fingerprint(&self) -> Option<Fingerprint> {
        self.claims()?.fingerprint
    }

    /// Returns a hash that identifies the user on whose behalf a search runs. A backend searches for many
    /// users with one key, so for a key the hash is of `selected`, the search's filters.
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

    /// The metadata keys of a conversation that the caller sees. `None` if the caller sees all metadata and
    /// the settings.
    pub(crate) fn visible_metadata(&self) -> Option<&[String]> {
        self.claims().filter(|claims| claims.view != View::All).map(|claims| claims.metadata.as_slice())
    }

    /// Counts a request against the user's rate limit, and then against the key's. In this order, one user
    /// cannot exhaust the key's limit.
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
        // A child cancellation token lets each stream poll without a lock that all streams of the key share.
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
