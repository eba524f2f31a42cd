//! The keys that a node accepts: those of `FASTPACA_API_KEY`, and the named ones, which are reloaded.
//!
//! A presented key is looked up by its SHA-256 digest, so that timing reveals neither the length of a key nor
//! a part of it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::RwLock;
use sha2::{Digest as _, Sha256};
use subtle::{Choice, ConstantTimeEq};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use super::rate_limit::RateLimit;
use crate::config::{ConfigError, KeysFile, NamedKey};

pub(super) type Digest = [u8; 32];

pub(super) fn digest(text: impl AsRef<[u8]>) -> Digest {
    Sha256::digest(text.as_ref()).into()
}

/// The keys that may do everything.
pub(super) struct ApiKeys(Vec<Digest>);

impl ApiKeys {
    pub(super) fn new<'a>(keys: impl IntoIterator<Item = &'a str>) -> ApiKeys {
        ApiKeys(keys.into_iter().map(digest).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, presented: &Digest) -> bool {
        self.0.iter().fold(Choice::from(0), |known, key| known | key[..].ct_eq(&presented[..])).into()
    }
}

/// A named key that is or was in force.
pub(crate) struct Key {
    pub(super) entry: NamedKey,
    /// The request rate limit, which the key shares with its tokens.
    pub(super) rate: Option<RateLimit>,
    /// How many streams the key and its tokens have open. The count survives a change of the key's limits.
    pub(super) streams: Arc<AtomicU64>,
    /// Cancelled once the key is removed from the file, or its secret, rights or prefix change.
    pub(super) revoked: CancellationToken,
}

impl Key {
    /// `previous` is the key that had this name before the keys file was reloaded.
    fn new(entry: NamedKey, previous: Option<Arc<Key>>) -> Arc<Key> {
        let (revoked, streams) = match previous {
            Some(previous) if previous.entry == entry => return previous,
            Some(previous) if previous.grants_same_as(&entry) => {
                (previous.revoked.clone(), previous.streams.clone())
            }
            _ => (CancellationToken::new(), Arc::default()),
        };
        let rate = entry.requests_per_second.map(|rate| RateLimit::new(rate, rate));
        Arc::new(Key { entry, rate, streams, revoked })
    }

    fn grants_same_as(&self, other: &NamedKey) -> bool {
        let NamedKey { secret, rights, prefix, .. } = &self.entry;
        (secret, rights, prefix) == (&other.secret, &other.rights, &other.prefix)
    }
}

/// The named keys in force.
#[derive(Default)]
pub(crate) struct NamedKeys(RwLock<Index>);

#[derive(Default)]
struct Index {
    by_name: HashMap<String, Arc<Key>>,
    by_secret: HashMap<Digest, Arc<Key>>,
}

impl NamedKeys {
    pub(super) fn by_name(&self, name: &str) -> Option<Arc<Key>> {
        self.0.read().by_name.get(name).cloned()
    }

    pub(super) fn by_secret(&self, digest: &Digest) -> Option<Arc<Key>> {
        self.0.read().by_secret.get(digest).cloned()
    }

    /// Whether the file still has this key, unchanged.
    pub(super) fn is_current(&self, key: &Arc<Key>) -> bool {
        self.0.read().by_name.get(&key.entry.name).is_some_and(|current| Arc::ptr_eq(current, key))
    }

    /// Replaces the keys if the keys file has changed. If the file is invalid, the current keys stay in
    /// force.
    pub(crate) fn load(&self, file: &mut KeysFile) -> Result<(), ConfigError> {
        let Some(entries) = file.changed()? else { return Ok(()) };
        let mut index = Index::default();
        for entry in entries {
            let previous = self.by_name(&entry.name);
            let key = Key::new(entry, previous);
            index.by_secret.insert(digest(key.entry.secret.expose()), key.clone());
            index.by_name.insert(key.entry.name.clone(), key);
        }
        let keys = index.by_name.len();
        let before = std::mem::replace(&mut *self.0.write(), index);
        for (name, old) in before.by_name {
            if !self.by_name(&name).is_some_and(|new| old.grants_same_as(&new.entry)) {
                old.revoked.cancel();
            }
        }
        tracing::info!(event = "keys_loaded", keys);
        Ok(())
    }

    /// Reloads the keys file at the interval `every`.
    pub(crate) async fn reload(self: Arc<Self>, mut file: KeysFile, every: Duration) {
        loop {
            tokio::time::sleep(every).await;
            let keys = self.clone();
            let Ok((loaded, same)) = spawn_blocking(move || (keys.load(&mut file), file)).await else {
                return;
            };
            file = same;
            if let Err(error) = loaded {
                tracing::error!(event = "keys_file_rejected", %error, "the last good keys stay in force");
            }
        }
    }
}
