//! Request ids, by which a client's request is found in the log. A valid id from the client is kept.

use std::sync::atomic::{AtomicU32, Ordering};

use http::{HeaderMap, HeaderName};

pub(super) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// Longest request id taken from a client.
const REQUEST_ID_BYTES_MAX: usize = 64;

/// Generates request ids that are unique for the lifetime of the process.
pub(super) struct RequestIds {
    /// The random prefix of all ids that this process generates.
    process: String,
    next: AtomicU32,
}

impl RequestIds {
    pub(super) fn new() -> RequestIds {
        let process = format!("{:08x}-", uuid::Uuid::new_v4().as_u128() as u32);
        RequestIds { process, next: AtomicU32::new(0) }
    }

    pub(super) fn of(&self, headers: &HeaderMap) -> String {
        let given = headers.get(REQUEST_ID).and_then(|value| value.to_str().ok());
        let is_valid = |id: &&str| {
            (1..=REQUEST_ID_BYTES_MAX).contains(&id.len())
                && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:/+=@".contains(&byte))
        };
        match given.filter(is_valid) {
            Some(id) => id.to_owned(),
            None => self.make(),
        }
    }

    /// Generates an id. This runs for every request, so it avoids `format!`, which takes several times as
    /// long.
    fn make(&self) -> String {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let digits = (0..8_u32).rev().filter_map(|at| char::from_digit((number >> (4 * at)) & 0xf, 16));
        let mut id = String::with_capacity(self.process.len() + 8);
        id.push_str(&self.process);
        id.extend(digits);
        id
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn valid_request_ids_are_kept_and_others_replaced() {
        let ids = RequestIds::new();
        let of =
            |id: &'static str| ids.of(&HeaderMap::from_iter([(REQUEST_ID, HeaderValue::from_static(id))]));
        assert_eq!(of("abc-1.2:3"), "abc-1.2:3");
        for bad in ["", "a b", "a\"b", "{}", "x".repeat(65).leak()] {
            assert_eq!(of(bad).len(), 17, "{bad}");
        }
        assert_ne!(ids.of(&HeaderMap::new()), ids.of(&HeaderMap::new()));
    }
}
