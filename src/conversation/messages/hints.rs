//! What the metadata of a message tells the planner of windows, which reads no bodies.

use super::message::RoleKind;
use crate::encoding::codec::{CodecError, Reader, Writer};

/// Bit of an encoded role. Set if hints follow it, which nodes up to peer protocol 10 cannot read.
const HAS_HINTS: u8 = 0x08;

/// The edge derives them from the body, and so does a restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Hints {
    /// For a reply: the input tokens that the provider billed for the request that led to it. 0 if unknown.
    pub billed_tokens: u32,
    /// Whether the instructions and tools of that request are subtracted from `billed_tokens` already.
    pub is_net: bool,
    /// Whether the message stays in the window until it is rewound or redacted.
    pub is_pinned: bool,
}

impl Hints {
    pub const NONE: Hints = Hints { billed_tokens: 0, is_net: false, is_pinned: false };

    /// What was billed for the messages of the request. Unless the reply says otherwise, the rest of it is
    /// taken to have had the `reserved` tokens.
    pub(crate) fn billed_for_messages(self, reserved: u64) -> Option<u64> {
        let billed = u64::from(self.billed_tokens);
        (billed > 0).then(|| if self.is_net { billed } else { billed.saturating_sub(reserved) })
    }
}

/// Writes the first byte of a message, and its hints if it has any. The caller may use the `high` four bits.
pub(crate) fn write_head(out: &mut Writer, role: RoleKind, hints: Hints, high: u8) {
    let head = role.ordinal() | high << 4;
    if hints == Hints::NONE {
        return out.u8(head);
    }
    out.u8(head | HAS_HINTS);
    out.varint(
        u64::from(hints.billed_tokens) << 2 | u64::from(hints.is_net) << 1 | u64::from(hints.is_pinned),
    );
}

pub(crate) fn read_head(input: &mut Reader) -> Result<(RoleKind, Hints, u8), CodecError> {
    let head = input.u8()?;
    let role = RoleKind::from_ordinal(head & 0x0f & !HAS_HINTS)?;
    if head & HAS_HINTS == 0 {
        return Ok((role, Hints::NONE, head >> 4));
    }
    let packed = input.varint()?;
    let billed_tokens = u32::try_from(packed >> 2).ok().filter(|_| packed > 0);
    let billed_tokens = billed_tokens.ok_or(CodecError::Invalid("hints"))?;
    Ok((role, Hints { billed_tokens, is_net: packed & 2 != 0, is_pinned: packed & 1 != 0 }, head >> 4))
}
