//! Names the history that versions and seqs belong to.
//!
//! A restored cluster gives the numbers of lost messages to new ones, so a cursor alone cannot tell that it
//! is stale. Every restore fills a new cluster, and the history is a hash of the cluster's ID. Responses
//! announce it, and a client may send it back with its cursor.

use http::{HeaderMap, HeaderName, HeaderValue};
use xxhash_rust::xxh3::xxh3_64;

const HEADER: HeaderName = HeaderName::from_static("fastpaca-history");

/// The name of this cluster's history. Applications store it, so every release must compute the same name.
pub(crate) struct History(HeaderValue);

impl History {
    pub(crate) fn of(cluster: u128) -> History {
        let name = format!("{:016x}", xxh3_64(&cluster.to_le_bytes()));
        History(HeaderValue::try_from(name).expect("digits are valid in a header"))
    }

    pub(crate) fn as_str(&self) -> &str {
        self.0.to_str().unwrap_or_default()
    }

    /// Whether a client's cursor is of another history. An empty name means that the client knows none.
    pub(crate) fn replaces(&self, named: &str) -> bool {
        !named.is_empty() && named != self.as_str()
    }

    pub(crate) fn announce(&self, headers: &mut HeaderMap) {
        headers.insert(HEADER, self.0.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_never_changes() {
        assert_eq!(History::of(7).as_str(), "47d3119958a8dbbe");
    }
}
