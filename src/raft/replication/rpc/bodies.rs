//! The call with which a replica asks another one for bodies that it cannot read itself.

use bytes::Bytes;

use super::{Address, conversation_id, count, take_part};
use crate::conversation::ConversationId;
use crate::raft::log::codec::{Reader, RecordError, VERSION};
use crate::store::OwnCopy;

/// Asks for bodies of one conversation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BodiesRequest {
    pub(crate) id: ConversationId,
    /// The last log index that the asking replica has applied.
    pub(crate) applied: u64,
    /// The length and the checksum of each body.
    pub(crate) wanted: Vec<(u32, u32)>,
}

impl BodiesRequest {
    pub(crate) fn encode(&self, to: Address) -> Bytes {
        let mut out = to.begin();
        out.extend_from_slice(&self.applied.to_le_bytes());
        out.extend_from_slice(&(self.wanted.len() as u32).to_le_bytes());
        for (len, crc) in &self.wanted {
            out.extend_from_slice(&len.to_le_bytes());
            out.extend_from_slice(&crc.to_le_bytes());
        }
        out.extend_from_slice(self.id.as_str().as_bytes());
        out.into()
    }

    pub(in crate::raft) fn decode(mut reader: Reader<'_>) -> Result<Self, RecordError> {
        let applied = reader.u64()?;
        let mut wanted = Vec::new();
        for _ in 0..count(&mut reader)? {
            wanted.push((reader.u32()?, reader.u32()?));
        }
        let id = conversation_id(reader.rest()).ok_or(reader.error("conversation id"))?;
        Ok(Self { id, applied, wanted })
    }
}

/// Encodes one copy for each wanted body, in the same order.
pub(crate) fn encode_response(copies: &[OwnCopy]) -> Bytes {
    let mut out = vec![VERSION];
    for copy in copies {
        match copy {
            OwnCopy::Whole(body) => {
                out.push(0);
                out.extend_from_slice(&(body.len() as u32).to_le_bytes());
                out.extend_from_slice(body);
            }
            OwnCopy::Damaged => out.push(1),
            OwnCopy::Unknown => out.push(2),
        }
    }
    out.into()
}

pub(crate) fn decode_response(body: &Bytes) -> Result<Vec<OwnCopy>, RecordError> {
    let mut reader = Reader::new("bodies response", body);
    reader.version()?;
    let mut copies = Vec::new();
    while !reader.rest().is_empty() {
        copies.push(match reader.u8()? {
            0 => OwnCopy::Whole(take_part(body, &mut reader)?),
            1 => OwnCopy::Damaged,
            2 => OwnCopy::Unknown,
            _ => return Err(reader.error("unknown response")),
        });
    }
    Ok(copies)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::hex;

    #[test]
    fn golden_bytes() {
        let request = BodiesRequest { id: conversation_id(b"c").unwrap(), applied: 3, wanted: vec![(4, 5)] };
        let encoded = request.encode(Address { group: 1, replica: 2 });
        assert_eq!(hex(&encoded), "0101000200000000000000030000000000000001000000040000000500000063");
        let (_, reader) = Address::split("bodies", &encoded).unwrap();
        assert_eq!(BodiesRequest::decode(reader).unwrap(), request);

        let copies = [OwnCopy::Whole(Bytes::from_static(b"a")), OwnCopy::Damaged, OwnCopy::Unknown];
        let encoded = encode_response(&copies);
        assert_eq!(hex(&encoded), "010001000000610102");
        assert_eq!(decode_response(&encoded).unwrap(), copies);
    }
}
