//! Signs and verifies JSON Web Tokens, with HS256 alone. What their claims mean is in `token`.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use serde_json::{Value, json};
use sha2::Sha256;

use crate::config::Secret;

/// Makes a token with these claims, as a backend does.
pub(crate) fn sign(claims: &Value, key_name: &str, secret: &Secret) -> Result<String, String> {
    let header = json!({"typ": "JWT", "alg": "HS256", "kid": key_name});
    let signed = [&header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let tag = mac(&signed, secret).ok_or("the secret cannot be used")?.finalize().into_bytes();
    Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(tag)))
}

/// The name of the key that a token claims to be signed with. `None` if it brings a key of its own.
pub(super) fn key_name(token: &[u8]) -> Option<String> {
    let header = decoded(std::str::from_utf8(token).ok()?.split_once('.')?.0)?;
    let is_plain = ["jwk", "jku", "x5c", "x5u", "crit", "b64"].iter().all(|field| header[field].is_null());
    header["kid"].as_str().filter(|_| is_plain).map(str::to_owned)
}

/// The claims of a token, if it is signed with this secret.
pub(super) fn verify(token: &[u8], secret: &Secret) -> Option<Value> {
    let (signed, tag) = std::str::from_utf8(token).ok()?.rsplit_once('.')?;
    mac(signed, secret)?.verify_slice(&URL_SAFE_NO_PAD.decode(tag).ok()?).ok()?;
    let (header, claims) = signed.split_once('.')?;
    decoded(header).filter(|header| header["alg"] == "HS256").and(decoded(claims))
}

fn decoded(part: &str) -> Option<Value> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

fn mac(signed: &str, secret: &Secret) -> Option<Hmac<Sha256>> {
    Some(Hmac::new_from_slice(secret.expose().as_bytes()).ok()?.chain_update(signed))
}
