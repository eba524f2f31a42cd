//! Who is calling ([`Principal`]), and what a route requires of them ([`Right`]).
//!
//! Backends have keys. Browsers have tokens, which a backend signs with a named key. The node keeps no
//! accounts, and whether a request may touch a conversation follows from the id alone, before any lookup.
//! Neither keys nor tokens reach a log.

mod credential;
mod cursors;
mod jwt;
mod keys;
mod limits;
mod links;
mod principal;
mod rate_limit;
mod revocation;
mod token;

use std::sync::Arc;

use axum::extract::Request;
use quick_cache::sync::Cache;

use self::credential::{Carrier, Credential};
pub(super) use self::cursors::CursorSeal;
pub(crate) use self::jwt::sign as sign_token;
use self::keys::{ApiKeys, Digest, NamedKeys, digest};
use self::limits::Users;
pub(super) use self::limits::{CallerStream, Slot, Slots};
pub(super) use self::links::{PARAMETER as LINK_PARAMETER, Signer};
pub(crate) use self::principal::Principal;
pub(super) use self::rate_limit::RateLimit;
pub(super) use self::revocation::until_revoked;
use self::token::Token;
pub(crate) use self::token::check_claims;
use super::error::ApiError;
use crate::config::{Config, Secret};

/// The websocket subprotocol that a client offers alongside the one that carries its token.
pub(super) const SUBPROTOCOL: &str = "fastpaca";
/// How many verified tokens are remembered. A browser sends the same one many times.
const VERIFIED_MAX: usize = 16_384;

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
    /// Keys that may read, and tokens whose view is `all`.
    Inspect,
    /// Keys that may read, and all tokens except share tokens. The handler must apply the caller's view.
    View,
    /// Keys that may read, and all tokens, including share tokens. The handler must read events through
    /// [`Scope`](super::scope::Scope).
    Shared,
    /// Keys that may read, all tokens, and signed links to the file.
    File,
    /// Keys that may read, and all tokens except share tokens. A token may also be sent in the URL or in a
    /// websocket's subprotocol.
    Follow,
    /// Keys that may read or take backups, and tokens with a prefix. The handler must apply the caller's
    /// prefix and view.
    List,
    /// Keys that may write.
    Write,
    /// Keys that may write, and their tokens that have the claim `stop`.
    Stop,
    /// Keys that may operate the cluster.
    Operate,
    /// Keys that may take backups.
    Backup,
    /// Keys that may operate the cluster or take backups. A backup needs the status to record its cluster.
    Status,
    /// `FASTPACA_API_KEY` alone.
    Root,
}

/// The credentials that a node accepts.
pub(crate) struct Access {
    api_keys: ApiKeys,
    /// The named keys. `None` if no keys file is configured.
    named: Option<Arc<NamedKeys>>,
    verified: Cache<Digest, Arc<Token>>,
    users: Users,
    pub(super) cursors: CursorSeal,
    link_keys: Vec<Digest>,
}

impl Access {
    pub(super) fn new(config: &Config) -> Access {
        Access {
            api_keys: ApiKeys::new(config.api_keys.iter().map(Secret::expose)),
            named: config.keys_file.is_some().then(Arc::default),
            verified: Cache::new(VERIFIED_MAX),
            users: Users::new(),
            cursors: CursorSeal::new(config),
            link_keys: links::signing_keys(config),
        }
    }

    /// Whether anybody may do everything, because no key is set.
    pub(super) fn is_open(&self) -> bool {
        self.api_keys.is_empty()
    }

    pub(super) fn named_keys(&self) -> Option<Arc<NamedKeys>> {
        self.named.clone()
    }

    /// Authenticates a request. `is_stream` is true if its route has [`Right::Follow`].
    pub(super) fn authenticate(&self, request: &Request, is_stream: bool) -> Result<Principal, ApiError> {
        // Without a keys file there are no tokens. A `token` parameter or a subprotocol is then ignored,
        // because it may be meant for a proxy that adds the key.
        let credential =
            if self.named.is_some() { Credential::only(request) } else { Credential::in_header(request) };
        let Credential { text, carrier } = credential.ok_or(ApiError::Unauthorized)?;
        let digest = digest(text);
        if carrier == Carrier::Header && self.api_keys.contains(&digest) {
            return Ok(Principal::Root);
        }
        let named = self.named.as_ref().ok_or(ApiError::Unauthorized)?;
        if carrier == Carrier::Header
            && let Some(key) = named.by_secret(&digest)
        {
            return Ok(Principal::Key(key));
        }
        let token = match self.verified.get(&digest).filter(|token| named.is_current(&token.key)) {
            Some(token) => token,
            None => {
                let token = Arc::new(Token::verify(text, named)?);
                self.verified.insert(digest, token.clone());
                token
            }
        };
        token.check_use(carrier, is_stream)?;
        let user = self.users.get(token.user);
        Ok(Principal::Token(token, user))
    }
}
