//! What the metadata of a message tells the planner of windows, which reads no bodies.

use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};

use super::message::RoleKind;
use crate::codec::{CodecError, Reader, Writer};

/// Bit of an encoded role. Set if hints follow it, which nodes up to peer protocol 10 cannot read.
const HAS_HINTS: u8 = 0x08;
/// Bit of encoded hints, above those of the billed input. Set if a receipt follows, which came with protocol
/// 12.
const HAS_RECEIPT: u64 = 1 << 34;

/// Facts from a message's metadata that the window planner needs. The edge derives them from the body, and so
/// does a restore. Only [`Receipt::UNKNOWN`] is not in the body.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Hints {
    /// For a reply: the input tokens that the provider billed for the request that led to it. 0 if unknown.
    pub billed_tokens: u32,
    /// Whether the instructions and tools of that request are subtracted from `billed_tokens` already.
    pub is_net: bool,
    /// Whether the message stays in the window until it is rewound or redacted.
    pub is_pinned: bool,
    /// For a reply: the request that led to it.
    pub receipt: Option<Receipt>,
}

/// Identifies a request by its content, so it stays valid in every copy of the conversation. Each window has
/// a receipt, which the client stores with the reply. The struct is packed, because every message's record
/// has room for one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[repr(C, packed(2))]
pub struct Receipt {
    /// A digest of the instructions, the tools and the messages, without signed reasoning. Never 0 for a
    /// window.
    pub prefix: u32,
    /// The tokens of the window.
    pub tokens: u32,
    /// How many messages the window had selected, without summaries and those that only a pin kept.
    pub messages: NonZeroU16,
}

impl Receipt {
    /// Stands for a request that was not one of the server's windows.
    pub const FOREIGN: Receipt = Receipt { prefix: 0, tokens: 0, messages: NonZeroU16::MIN };
    /// Stands for an unknown window of a release that has receipts. A missing receipt instead means an
    /// earlier release, which cut windows differently.
    pub(crate) const UNKNOWN: Receipt = Receipt { tokens: 1, ..Receipt::FOREIGN };

    /// A number of messages as a receipt has it.
    pub(crate) fn count(messages: usize) -> NonZeroU16 {
        NonZeroU16::new(u16::try_from(messages).unwrap_or(u16::MAX)).unwrap_or(NonZeroU16::MIN)
    }
}

impl Hints {
    pub const NONE: Hints = Hints { billed_tokens: 0, is_net: false, is_pinned: false, receipt: None };

    /// The tokens billed for the request's messages alone. Unless `is_net` is set, the instructions and tools
    /// are assumed to have had the `reserved` tokens.
    pub(crate) fn billed_for_messages(self, reserved: u64) -> Option<u64> {
        let billed = u64::from(self.billed_tokens);
        (billed > 0).then(|| if self.is_net { billed } else { billed.saturating_sub(reserved) })
    }

    /// The receipt, if it describes a window.
    pub(crate) fn window(self) -> Option<Receipt> {
        self.receipt.filter(|receipt| receipt.prefix != 0)
    }
}

/// Writes the first byte of a message, and its hints if it has any. The caller may use the `high` four bits.
pub(crate) fn write_head(out: &mut Writer, role: RoleKind, hints: Hints, high: u8) {
    let head = role.ordinal() | high << 4;
    if hints == Hints::NONE {
        return out.u8(head);
    }
    out.u8(head | HAS_HINTS);
    let packed =
        u64::from(hints.billed_tokens) << 2 | u64::from(hints.is_net) << 1 | u64::from(hints.is_pinned);
    let Some(Receipt { prefix, tokens, messages }) = hints.receipt else { return out.varint(packed) };
    out.varint(packed | HAS_RECEIPT);
    out.fixed_u32(prefix);
    out.varint(tokens.into());
    out.varint(messages.get().into());
}

pub(crate) fn read_head(input: &mut Reader) -> Result<(RoleKind, Hints, u8), CodecError> {
    let head = input.u8()?;
    let role = RoleKind::from_ordinal(head & 0x0f & !HAS_HINTS)?;
    if head & HAS_HINTS == 0 {
        return Ok((role, Hints::NONE, head >> 4));
    }
    let packed = input.varint()?;
    let billed_tokens = if packed > 0 { u32::try_from((packed & !HAS_RECEIPT) >> 2).ok() } else { None };
    let hints = Hints {
        billed_tokens: billed_tokens.ok_or(CodecError::Invalid("hints"))?,
        is_net: packed & 2 != 0,
        is_pinned: packed & 1 != 0,
        receipt: if packed & HAS_RECEIPT == 0 { None } else { Some(read_receipt(input)?) },
    };
    Ok((role, hints, head >> 4))
}

fn read_receipt(input: &mut Reader) -> Result<Receipt, CodecError> {
    let prefix = input.fixed_u32()?;
    let tokens = input.varint_u32()?;
    let messages = u16::try_from(input.varint()?).ok().and_then(NonZeroU16::new);
    Ok(Receipt { prefix, tokens, messages: messages.ok_or(CodecError::Invalid("receipt"))? })
}
