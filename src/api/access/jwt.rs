//! Signs and verifies JSON Web Tokens, with HS256 alone. What their claims mean is in `token`.

use std::sync::LazyLock;

use hmac::{Hmac, KeyInit, Mac};
use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::signature::{self, Signer, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use serde_json::Value;
use sha2::Sha256;

use crate::config::Secret;

/// A minimal HS256 provider, because those of `jsonwebtoken` would bring AWS-LC or RSA into the build.
static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, key| Ok(Box::new(Hs256::new(key.as_bytes()))),
    verifier_factory: |_, key| Ok(Box::new(Hs256::new(key.try_get_as_bytes()?))),
    key_utils: KeyUtils::new_unimplemented(),
};

/// Checks the signature alone: a verified token is remembered, and its times are checked at each use.
static VALIDATION: LazyLock<Validation> = LazyLock::new(|| Validation {
    required_spec_claims: Default::default(),
    validate_exp: false,
    validate_aud: false,
    ..Validation::new(Algorithm::HS256)
});

/// Makes a token with these claims, as a backend does.
pub(crate) fn sign(claims: &Value, key_name: &str, secret: &Secret) -> Result<String, String> {
    let _ = PROVIDER.install_default();
    let header = Header { kid: Some(key_name.to_owned()), ..Header::new(Algorithm::HS256) };
    let key = EncodingKey::from_secret(secret.expose().as_bytes());
    key.and_then(|key| jsonwebtoken::encode(&header, claims, &key)).map_err(|error| error.to_string())
}

/// Returns the name of the key that a token claims to be signed with. `None` if the token's header embeds or
/// links to a key.
pub(super) fn key_name(token: &[u8]) -> Option<String> {
    let Header { kid, jwk, jku, x5c, x5u, .. } = jsonwebtoken::decode_header(token).ok()?;
    if jwk.is_none() && jku.is_none() && x5c.is_none() && x5u.is_none() { kid } else { None }
}

/// The claims of a token, if it is signed with this secret.
pub(super) fn verify(token: &[u8], secret: &Secret) -> Option<Value> {
    let _ = PROVIDER.install_default();
    let key = DecodingKey::from_secret(secret.expose().as_bytes()).ok()?;
    Some(jsonwebtoken::decode(token, &key, &VALIDATION).ok()?.claims)
}

struct Hs256(Hmac<Sha256>);

impl Hs256 {
    fn new(secret: &[u8]) -> Hs256 {
        Hs256(Hmac::new_from_slice(secret).expect("HMAC takes keys of any length"))
    }
}

impl Signer<Vec<u8>> for Hs256 {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, signature::Error> {
        Ok(self.0.clone().chain_update(message).finalize().into_bytes().to_vec())
    }
}

impl Verifier<Vec<u8>> for Hs256 {
    fn verify(&self, message: &[u8], tag: &Vec<u8>) -> Result<(), signature::Error> {
        self.0.clone().chain_update(message).verify_slice(tag).map_err(|_| signature::Error::new())
    }
}

impl JwtSigner for Hs256 {
    fn algorithm(&self) -> Algorithm {
        Algorithm::HS256
    }
}

impl JwtVerifier for Hs256 {
    fn algorithm(&self) -> Algorithm {
        Algorithm::HS256
    }
}
