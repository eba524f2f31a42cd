//! Tells who speaks in a message. The role is not enough, because tool results may come in messages of the
//! user.

use super::kinds::{is_silent, is_whole_exchange};
use super::message::{Parts, RoleKind, StoredPart, ToolLink};

/// Who speaks in a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Side {
    User,
    Assistant,
    /// A tool: the message has results of earlier calls. It may also have text from the user.
    Results,
    System,
}

impl Side {
    /// `None` if the message has nothing that a model is shown.
    pub(super) fn of(role: RoleKind, parts: &Parts) -> Option<Side> {
        let speaker = match role {
            RoleKind::System => Side::System,
            RoleKind::User => Side::User,
            RoleKind::Other => Side::Assistant,
        };
        parts.listed().map_or(Some(speaker), |parts| Side::of_parts(speaker, parts))
    }

    fn of_parts(speaker: Side, parts: &[StoredPart]) -> Option<Side> {
        let mut results = false;
        let mut named = false;
        let mut others = false;
        for part in parts.iter().filter(|part| !is_silent(&part.kind)) {
            let is_result = is_result_for_others(part);
            results |= is_result;
            named |= is_result && part.tool != ToolLink::Result(None);
            others |= !is_result;
        }
        match speaker {
            _ if !results && !others => None,
            Side::User if named || results && !others => Some(Side::Results),
            Side::Assistant if results && !others => Some(Side::Results),
            _ => Some(speaker),
        }
    }
}

/// Whether the user says something in a message, alone or alongside tool results. That interrupts the calls
/// that still wait for a result.
pub(crate) fn user_speaks(role: RoleKind, parts: &[StoredPart]) -> bool {
    role == RoleKind::User && parts.iter().any(|part| part.tool == ToolLink::None && !is_silent(&part.kind))
}

/// Whether a part is the result of a call in another message, or of an unknown call.
fn is_result_for_others(part: &StoredPart) -> bool {
    match part.tool {
        ToolLink::Result(Some(call)) => call.back > 0 && !is_whole_exchange(&part.kind),
        ToolLink::Result(None) => !is_whole_exchange(&part.kind),
        _ => false,
    }
}
