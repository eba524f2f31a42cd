//! The claims of a token, and the rules for using it. An error names the broken rule only if the token's
//! signature is correct.

use std::sync::Arc;

use serde_json::Value;

use super::credential::Carrier;
use super::jwt;
use super::keys::{Digest, Key, NamedKeys, digest};
use crate::api::error::ApiError;
use crate::clock::now_ms;
use crate::conversation::Fingerprint;
use crate::formats::view::View;

const AUDIENCE: &str = "fastpaca";
/// The audience of share tokens. Older nodes would ignore `at_version`, but they reject this audience.
const SHARE_AUDIENCE: &str = "fastpaca-share";
const TOKEN_BYTES_MAX: usize = 2 << 10;
/// How far in the future `exp` and `follow_until` may be.
const AHEAD_MS_MAX: u64 = 3_600_000;
/// How far in the future `exp` may be if the token is in a URL. Proxies write URLs to their logs.
const AHEAD_IN_URL_MS_MAX: u64 = 60_000;
/// The clocks of the backend and the node may differ by this much.
const LEEWAY_MS: u64 = 10_000;

/// A token whose signature is correct.
pub(crate) struct Token {
    pub(super) key: Arc<Key>,
    /// A digest of the key's name and `sub`, which identifies the user.
    pub(super) user: Digest,
    pub(super) claims: Claims,
}

pub(super) struct Claims {
    pub sub: String,
    pub reach: Reach,
    pub view: View,
    /// The visible keys of a conversation's metadata.
    pub metadata: Vec<String>,
    pub may_stop: bool,
    /// The conversation version that a share token shows. `None` for other tokens.
    pub at_version: Option<u64>,
    /// The fingerprint of `at_version`. Without one, the token applies to any history that has reached that
    /// version.
    pub fingerprint: Option<Fingerprint>,
    not_before_ms: u64,
    expires_ms: u64,
    pub follow_until_ms: u64,
}

/// The conversations that a token is for.
pub(super) enum Reach {
    Conversation(String),
    Prefix(String),
}

impl Token {
    pub(super) fn verify(text: &[u8], keys: &NamedKeys) -> Result<Token, ApiError> {
        let name = (text.len() <= TOKEN_BYTES_MAX).then(|| jwt::key_name(text)).flatten();
        let key = name.and_then(|name| keys.by_name(&name)).ok_or(ApiError::Unauthorized)?;
        let claims = jwt::verify(text, &key.entry.secret).ok_or(ApiError::Unauthorized)?;
        let claims = Claims::parse(&claims, key.entry.prefix.as_deref()).map_err(ApiError::InvalidToken)?;
        let user = digest([digest(&key.entry.name), digest(&claims.sub)].as_flattened());
        Ok(Token { key, user, claims })
    }

    /// Whether the token may be used now, and in this carrier.
    pub(super) fn check_use(&self, carrier: Carrier, is_stream: bool) -> Result<(), ApiError> {
        let claims = &self.claims;
        let now = now_ms();
        if now > claims.expires_ms.saturating_add(LEEWAY_MS) {
            return Err(ApiError::TokenExpired);
        }
        let in_carrier = match carrier {
            Carrier::Header => Ok(()),
            _ if !is_stream => Err("except for streams, it must be sent as Authorization: Bearer TOKEN"),
            Carrier::Subprotocol => Ok(()),
            Carrier::Url => claims.check_in_url(now),
        };
        claims.check_times(now).and(in_carrier).map_err(ApiError::InvalidToken)
    }
}

/// Whether a node would accept these claims now from a key with this prefix. If not, says why.
pub(crate) fn check_claims(claims: &Value, key_prefix: Option<&str>) -> Result<(), &'static str> {
    Claims::parse(claims, key_prefix)?.check_times(now_ms())
}

impl Claims {
    /// Unknown claims are ignored, since libraries add their own.
    fn parse(json: &Value, key_prefix: Option<&str>) -> Result<Claims, &'static str> {
        let at_version = optional(&json["at_version"], Value::as_u64, "at_version must be a version")?;
        let fingerprint = |claim: &Value| at_version.and(Fingerprint::parse(claim.as_str()?));
        let fingerprint =
            optional(&json["fingerprint"], fingerprint, "fingerprint must be that of at_version")?;
        let aud = &json["aud"];
        let is_for =
            |name: &str| aud == name || aud.as_array().is_some_and(|all| all.iter().any(|aud| aud == name));
        match (at_version, is_for(AUDIENCE), is_for(SHARE_AUDIENCE)) {
            (None, true, _) | (Some(_), false, true) => {}
            (None, false, true) => return Err(r#"with the aud "fastpaca-share" it must have at_version"#),
            (None, false, false) => return Err(r#"aud must be "fastpaca""#),
            (Some(_), ..) => {
                return Err(r#"with at_version, aud must be "fastpaca-share" and not "fastpaca""#);
            }
        }
        let text = |claim: &Value| claim.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        let conversation = optional(&json["conversation"], text, "conversation must be an id")?;
        let prefix = |claim: &Value| text(claim).filter(|prefix| prefix.ends_with('/'));
        let reach = match (conversation, optional(&json["prefix"], prefix, "prefix must end in /")?) {
            (Some(id), None) => Reach::Conversation(id),
            (None, Some(_)) if at_version.is_some() => {
                return Err("with at_version it must have a conversation");
            }
            (None, Some(prefix)) => Reach::Prefix(prefix),
            _ => return Err("it must have exactly one of conversation and prefix"),
        };
        let (Reach::Conversation(start) | Reach::Prefix(start)) = &reach;
        if !start.starts_with(key_prefix.unwrap_or_default()) {
            return Err("its conversation or prefix must lie within the prefix of its key");
        }
        let time = |claim: &Value| Some((claim.as_f64()? * 1_000.0) as u64);
        let expires_ms = time(&json["exp"]).ok_or("exp must be a time in seconds since 1970")?;
        let follow_until = optional(&json["follow_until"], time, "follow_until must be a time, like exp")?;
        let view = |claim: &Value| View::parse(claim.as_str()?);
        let texts = |claim: &Value| claim.as_array()?.iter().map(text).collect();
        Ok(Claims {
            sub: text(&json["sub"]).ok_or("sub must be a string that names the user")?,
            reach,
            view: optional(&json["see"], view, "see must be text, messages or all")?.unwrap_or(View::Text),
            metadata: optional(&json["metadata"], texts, "metadata must be a list of keys")?
                .unwrap_or_default(),
            may_stop: optional(&json["stop"], Value::as_bool, "stop must be true or false")?.unwrap_or(false),
            not_before_ms: optional(&json["nbf"], time, "nbf must be a time, like exp")?.unwrap_or(0),
            at_version,
            fingerprint,
            expires_ms,
            follow_until_ms: follow_until.unwrap_or(expires_ms),
        })
    }

    fn check_times(&self, now_ms: u64) -> Result<(), &'static str> {
        let latest_now = now_ms + LEEWAY_MS;
        if self.expires_ms.max(self.follow_until_ms) > latest_now + AHEAD_MS_MAX {
            return Err("exp and follow_until must be in seconds, and at most an hour ahead");
        }
        if self.not_before_ms > latest_now { Err("nbf is still ahead") } else { Ok(()) }
    }

    fn check_in_url(&self, now_ms: u64) -> Result<(), &'static str> {
        let is_short_lived = self.expires_ms <= now_ms + LEEWAY_MS + AHEAD_IN_URL_MS_MAX;
        if is_short_lived && !self.may_stop && matches!(self.reach, Reach::Conversation(_)) {
            return Ok(());
        }
        Err("in a URL it must have a conversation, no stop, and exp at most 60 seconds ahead")
    }
}

/// Reads a claim that may be missing or null. Fails with `rule` if `read` rejects the claim's value.
fn optional<T>(
    claim: &Value,
    read: impl Fn(&Value) -> Option<T>,
    rule: &'static str,
) -> Result<Option<T>, &'static str> {
    if claim.is_null() { Ok(None) } else { read(claim).map(Some).ok_or(rule) }
}
