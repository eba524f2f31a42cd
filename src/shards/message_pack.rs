//! MessagePack, for reads between nodes and for backups.
//!
//! Structs are maps with the names of their fields, so that readers can ignore fields they do not know.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Why bytes cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("undecodable: {0}")]
pub(in crate::shards) struct Undecodable(String);

pub(in crate::shards) fn encode<T: Serialize>(value: &T) -> Bytes {
    rmp_serde::to_vec_named(value).expect("writing plain values to memory does not fail").into()
}

pub(in crate::shards) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Undecodable> {
    rmp_serde::from_slice(bytes).map_err(|error| Undecodable(error.to_string()))
}

/// For `#[serde(with)]`: a list of [`Wide`] numbers.
pub(in crate::shards) mod halves {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::Wide;

    pub(in crate::shards) fn serialize<S: Serializer>(numbers: &[u128], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(numbers.iter().copied().map(Wide::from))
    }

    pub(in crate::shards) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u128>, D::Error> {
        Ok(Vec::<Wide>::deserialize(from)?.into_iter().map(u128::from).collect())
    }
}

/// A 128-bit number in two halves, the higher one first. MessagePack has no such numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::shards) struct Wide(u64, u64);

impl From<u128> for Wide {
    fn from(number: u128) -> Self {
        Wide((number >> 64) as u64, number as u64)
    }
}

impl From<Wide> for u128 {
    fn from(Wide(high, low): Wide) -> Self {
        u128::from(high) << 64 | u128::from(low)
    }
}
