//! Links to files. `<img>` sends no header, so a link carries its own permission: a signature over its path
//! and the time at which it expires.
//!
//! The signature also covers the secret of the named key whose caller got the link, so revoking that key ends
//! the link. Like the keys of [`cursors`](super::cursors), the signing keys derive from the cluster's
//! secrets.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::percent_decode_str;
use ring::hmac;

use super::keys::{Digest, Key, digest};
use super::{Access, Principal};
use crate::api::error::ApiError;
use crate::clock::now_ms;
use crate::config::Config;

/// The query parameter with the signature: `EXPIRY.KEY.TAG`.
pub(crate) const PARAMETER: &str = "link";
/// Links expire at multiples of this period. A link thus stays the same for a period, and browsers can cache
/// its file.
const PERIOD_SECONDS: u64 = 3_600;
/// If a token expires within this time, its links expire with it instead of at the end of the period, because
/// its backend wants access to be brief.
const BRIEF_SECONDS_MAX: u64 = 60;

/// Derives the keys that sign links. The first key signs, and any of them verifies.
pub(super) fn signing_keys(config: &Config) -> Vec<Digest> {
    let secrets = if config.cluster_secrets.is_empty() { &config.api_keys } else { &config.cluster_secrets };
    secrets.iter().map(|secret| digest(format!("fastpaca link {}", secret.expose()))).collect()
}

/// Signs links for one caller.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Signer {
    signing_key: Digest,
    /// The name and the digest of the secret of the named key, if the caller has one.
    key: Option<(String, Digest)>,
    /// When the links of a token expire, in seconds since 1970. The links of a key last one to two periods.
    until: Option<u64>,
}

impl Signer {
    fn new(signing_key: Digest, key: Option<&Key>, until: Option<u64>) -> Signer {
        let key = key.map(|key| (key.entry.name.clone(), digest(key.entry.secret.expose())));
        Signer { signing_key, key, until }
    }

    /// Returns the query string that carries the signature for `path`.
    pub(crate) fn query(&self, path: &str) -> String {
        let until = self.until.unwrap_or_else(|| (now_ms() / 1_000 / PERIOD_SECONDS + 2) * PERIOD_SECONDS);
        let name = URL_SAFE_NO_PAD.encode(self.key.as_ref().map_or("", |(name, _)| name));
        let (key, message) = self.signed(path, until);
        format!("?{PARAMETER}={until}.{name}.{}", URL_SAFE_NO_PAD.encode(hmac::sign(&key, &message)))
    }

    /// Returns the HMAC key and the message to sign. The path is percent-decoded, because proxies may
    /// re-encode it.
    fn signed(&self, path: &str, until: u64) -> (hmac::Key, Vec<u8>) {
        let secret = self.key.as_ref().map_or([0; 32], |(_, secret)| *secret);
        let message = secret.into_iter().chain(until.to_be_bytes()).chain(percent_decode_str(path));
        (hmac::Key::new(hmac::HMAC_SHA256, &self.signing_key), message.collect())
    }
}

impl Access {
    /// Returns the caller's link signer. `None` if the node requires no key, because links then need no
    /// signature.
    pub(crate) fn signer(&self, caller: &Principal) -> Option<Signer> {
        if self.is_open() {
            return None;
        }
        let signing_key = self.link_keys.first()?;
        let until = caller.follow_until_ms().map(|ms| ms / 1_000).map(|until| {
            let is_brief = until <= now_ms() / 1_000 + BRIEF_SECONDS_MAX;
            if is_brief { until } else { until.next_multiple_of(PERIOD_SECONDS) }
        });
        Some(Signer::new(*signing_key, caller.key(), until))
    }

    /// Verifies a signed link, and returns the principal on whose behalf it reads. `None` if the query has no
    /// signature.
    pub(in crate::api) fn authenticate_link(&self, uri: &http::Uri) -> Option<Result<Principal, ApiError>> {
        Some(match self.verify_link(uri.path(), signature_in(uri.query()?)?) {
            Some((_, until)) if now_ms() / 1_000 > until => Err(ApiError::TokenExpired),
            Some((principal, _)) => Ok(principal),
            None => Err(ApiError::Unauthorized),
        })
    }

    /// Whether somebody who may read the file has been given this link, which may have expired since. True
    /// for any link if the node requires no key.
    pub(in crate::api) fn has_issued(&self, path: &str, query: &str) -> bool {
        self.is_open() || signature_in(query).is_some_and(|link| self.verify_link(path, link).is_some())
    }

    fn verify_link(&self, path: &str, link: &str) -> Option<(Principal, u64)> {
        let (until, rest) = link.split_once('.')?;
        let (name, tag) = rest.split_once('.')?;
        let until = until.parse().ok()?;
        let name = URL_SAFE_NO_PAD.decode(name).ok()?;
        let tag = URL_SAFE_NO_PAD.decode(tag).ok()?;
        let principal = match std::str::from_utf8(&name).ok()? {
            "" => Principal::Root,
            name => Principal::Key(self.named.as_ref()?.by_name(name)?),
        };
        let has_signed = |signing_key: &Digest| {
            let (key, message) = Signer::new(*signing_key, principal.key(), None).signed(path, until);
            hmac::verify(&key, &message, &tag).is_ok()
        };
        self.link_keys.iter().any(has_signed).then_some((principal, until))
    }
}

fn signature_in(query: &str) -> Option<&str> {
    query.split('&').find_map(|pair| pair.strip_prefix(PARAMETER)?.strip_prefix('='))
}
