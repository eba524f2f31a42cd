//! The sizes of the caches that follow the node's memory unless they are set.

use super::{Config, GIB, MIB};
use crate::platform::usable_memory_bytes;

const BYTES_MIN: u64 = 48 * MIB;

/// The sizes of the caches of message bodies and of windows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReadCaches {
    pub message_bytes: u64,
    pub window_bytes: u64,
}

impl ReadCaches {
    /// The defaults of a node that may use this much memory. Windows get more, because a turn whose window is
    /// cached reads few bodies, and because the page cache holds the bodies too.
    pub fn for_memory(bytes: u64) -> ReadCaches {
        ReadCaches {
            message_bytes: (bytes / 32).clamp(BYTES_MIN, GIB),
            window_bytes: (bytes / 16).clamp(BYTES_MIN, 4 * GIB),
        }
    }
}

impl Config {
    /// The sizes that are set, or else the defaults for this process.
    pub(crate) fn read_caches(&self) -> ReadCaches {
        let unset = ReadCaches::for_memory(usable_memory_bytes().unwrap_or_default() as u64);
        ReadCaches {
            message_bytes: self.message_cache_bytes.unwrap_or(unset.message_bytes),
            window_bytes: self.window_cache_bytes.unwrap_or(unset.window_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_follow_the_memory_unless_they_are_set() {
        let mebibytes = |caches: ReadCaches| [caches.message_bytes / MIB, caches.window_bytes / MIB];
        let defaults = [0, 512 * MIB, 4 * GIB, 512 * GIB].map(ReadCaches::for_memory).map(mebibytes);
        assert_eq!(defaults, [[48, 48], [48, 48], [128, 256], [1_024, 4_096]]);
        let config = Config { window_cache_bytes: None, ..Config::for_test("data") };
        let here = ReadCaches::for_memory(usable_memory_bytes().unwrap() as u64);
        assert_eq!(config.read_caches(), ReadCaches { message_bytes: 8 * MIB, ..here });
    }
}
