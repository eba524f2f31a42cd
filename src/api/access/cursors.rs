//! Encrypts the listing cursors of confined callers. A cursor names the last conversation that the node
//! looked at, which may be another tenant's.
//!
//! The keys derive from the cluster's secrets, so that any node can continue a listing, also while a secret
//! is being rotated.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;

use crate::api::error::ApiError;
use crate::config::{Config, Secret};

/// Cursors are padded to a multiple of this size, so that their length reveals little about the id.
const PADDED_BYTES: usize = 128;

/// The keys that encrypt cursors. The first key encrypts, and any of them decrypts.
pub(crate) struct CursorSeal(Vec<LessSafeKey>);

impl CursorSeal {
    pub(super) fn new(config: &Config) -> CursorSeal {
        let secrets =
            if config.cluster_secrets.is_empty() { &config.api_keys } else { &config.cluster_secrets };
        let label = hmac::Key::new(hmac::HMAC_SHA256, b"fastpaca listing cursor");
        let derive = |secret: &Secret| {
            let bytes = hmac::sign(&label, secret.expose().as_bytes());
            LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, bytes.as_ref()).expect("32 bytes"))
        };
        CursorSeal(secrets.iter().map(derive).collect())
    }

    pub(crate) fn seal(&self, cursor: &str) -> Result<String, ApiError> {
        let failed = || ApiError::Internal("a cursor cannot be encrypted".into());
        let mut nonce = [0; NONCE_LEN];
        getrandom::fill(&mut nonce).map_err(|_| failed())?;
        let mut bytes = cursor.as_bytes().to_vec();
        bytes.resize(bytes.len().next_multiple_of(PADDED_BYTES), b' ');
        let key = self.0.first().ok_or_else(failed)?;
        let sealed =
            key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes);
        sealed.map_err(|_| failed())?;
        Ok(URL_SAFE_NO_PAD.encode([&nonce[..], &bytes].concat()))
    }

    /// Decrypts a cursor. Returns `None` unless a node of this cluster encrypted it.
    pub(crate) fn open(&self, sealed: &str) -> Option<String> {
        let bytes = URL_SAFE_NO_PAD.decode(sealed).ok()?;
        let (nonce, encrypted) = bytes.split_first_chunk()?;
        self.0.iter().find_map(|key| {
            let mut bytes = encrypted.to_vec();
            let cursor =
                key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut bytes).ok()?;
            Some(std::str::from_utf8(cursor).ok()?.trim_end().to_owned())
        })
    }
}
