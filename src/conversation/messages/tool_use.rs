//! Sums up the calls and results of a message, so that planning need not read the parts of most messages.

use super::kinds::{is_reasoning, is_silent, needs_result};
use super::message::{Parts, RoleKind, ToolLink};
use super::side::user_speaks;

/// What a message has besides plain content. It is derived from the parts, and never stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ToolUse {
    /// No call, no result and no reasoning.
    None,
    /// Calls that await results, with one bit for the position of each.
    Calls(u8),
    /// Results for calls of the message that is `back` messages earlier, with one bit in `calls` for each.
    /// The message has no text from the user.
    Results { back: u8, calls: u8 },
    /// Reasoning, or anything that the other variants cannot express. The parts must be read.
    Other,
}

/// A [`ToolUse`] in two bytes, which is what a message's record has to spare.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PackedToolUse {
    back: u8,
    calls: u8,
}

impl PackedToolUse {
    const NONE: PackedToolUse = PackedToolUse { back: 0, calls: 0 };
    const OTHER: PackedToolUse = PackedToolUse { back: 1, calls: 0 };

    pub(super) fn of(role: RoleKind, parts: &Parts) -> PackedToolUse {
        let parts = parts.listed().unwrap_or_default();
        let packed = (0..).zip(parts).try_fold(PackedToolUse::NONE, |before, (index, part)| {
            let (back, call) = match part.tool {
                ToolLink::None if !is_reasoning(&part.kind) => return Some(before),
                ToolLink::Call if needs_result(part) => (0, index),
                ToolLink::Result(Some(call)) if call.back > 0 && !is_silent(&part.kind) => {
                    (call.back.try_into().ok()?, call.part)
                }
                _ => return None,
            };
            let calls = before.calls | 1_u8.checked_shl(call)?;
            (before.calls == 0 || before.back == back).then_some(PackedToolUse { back, calls })
        });
        packed.filter(|packed| packed.back == 0 || !user_speaks(role, parts)).unwrap_or(PackedToolUse::OTHER)
    }

    #[inline]
    pub(super) fn unpack(self) -> ToolUse {
        match (self.back, self.calls) {
            (0, 0) => ToolUse::None,
            (0, calls) => ToolUse::Calls(calls),
            (_, 0) => ToolUse::Other,
            (back, calls) => ToolUse::Results { back, calls },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::message::{CallRef, StoredPart};
    use super::super::part::PartKind;
    use super::*;

    fn part(kind: &str, tool: ToolLink) -> StoredPart {
        StoredPart { kind: PartKind::new(kind).unwrap(), tokens: 1, marker_tokens: 0, tool }
    }

    #[test]
    fn only_what_fits_into_two_bytes_is_summed_up() {
        let text = || part("text", ToolLink::None);
        let call = || part("tool_call", ToolLink::Call);
        let result = |back, call| part("tool_result", ToolLink::Result(Some(CallRef { back, part: call })));
        for (parts, expected) in [
            (vec![text(), text()], ToolUse::None),
            (vec![text(), call(), call()], ToolUse::Calls(0b110)),
            (vec![result(255, 7), text(), result(255, 0)], ToolUse::Results { back: 255, calls: 0x81 }),
            (vec![call(); 9], ToolUse::Other),
            (vec![result(1, 8)], ToolUse::Other),
            (vec![result(256, 0)], ToolUse::Other),
            (vec![result(1, 0), result(2, 0)], ToolUse::Other),
            (vec![result(1, 0), call()], ToolUse::Other),
            (vec![call(), result(0, 0)], ToolUse::Other),
            (vec![part("reasoning", ToolLink::None), text()], ToolUse::Other),
        ] {
            let packed = PackedToolUse::of(RoleKind::Other, &Parts::new(parts.clone()));
            assert_eq!(packed.unpack(), expected, "{parts:?}");
        }
    }
}
