//! A round: consecutive output of the assistant, the tool calls in it, and their results.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::block::{Block, MessagePart, ToolResult};

/// A call and what happened to it.
#[derive(Clone, Debug)]
pub(crate) struct CallOutcome<'a> {
    /// The call's id and tool name as the client sent them. Results refer to the call by these.
    pub(crate) known_as: (Option<Cow<'a, str>>, Cow<'a, str>),
    /// The call's id and tool name in the request, after repairs.
    pub(crate) id: Cow<'a, str>,
    pub(crate) name: Cow<'a, str>,
    /// Whether the call is copied into the request as it was sent.
    pub(crate) native: bool,
    /// Whether its input is free text and not JSON.
    pub(crate) free: bool,
    /// The result, and the position of its message. `None` if the call was interrupted.
    pub(crate) result: Option<(usize, MessagePart<'a>)>,
    /// The user's decision as it was sent, if the call needed permission.
    pub(crate) permitted: Option<Cow<'a, str>>,
    /// Whether the user has decided on the call, and the SDK will handle it before it calls the model.
    pub(crate) runs: bool,
    /// Whether the call has run or was denied, although no message shows that.
    pub(crate) is_closed: bool,
    /// The index of the call's turn, and the index of its part in that turn.
    pub(crate) position: (usize, usize),
    /// Whether the result must have the provider's own shape.
    pub(crate) needs_native_result: bool,
    /// The `toolset_name` of a call of Claude's browser or computer toolset, as a JSON string. Claude
    /// requires it in the result too.
    pub(crate) toolset: Option<String>,
}

impl<'a> CallOutcome<'a> {
    /// The result, and its JSON if that is to be copied.
    pub(crate) fn result(&self) -> Option<(&ToolResult<'a>, Option<&str>)> {
        let (_, piece) = self.result.as_ref()?;
        let Block::ToolResult(result) = &piece.block else { return None };
        Some((result, piece.native()))
    }

    /// Whether the call must be left out: it has no result, and none can be made up.
    pub(crate) fn must_be_left_out(&self) -> bool {
        self.needs_native_result && self.result.is_none()
    }
}

#[derive(Default, Debug)]
pub(crate) struct Round<'a> {
    /// The position of the first turn after the assistant's output. That turn holds the results if there are
    /// calls. `None` while the assistant is speaking.
    pub(crate) end: Option<usize>,
    /// Whether a user message has followed. If so, calls without a result count as interrupted.
    pub(crate) has_user_spoken: bool,
    pub(crate) calls: Vec<CallOutcome<'a>>,
    /// An index of `calls`, by id (`true`) and by tool name (`false`). A lookup removes the entries of calls
    /// that have a result, except the last entry of each key.
    by_key: BTreeSet<(bool, Cow<'a, str>, usize)>,
    /// Ids of calls, by the id of the request for permission.
    permissions: BTreeMap<Cow<'a, str>, Cow<'a, str>>,
    /// All calls before this position have a result.
    waiting_from: usize,
}

/// Whether a result has found its call.
pub(crate) enum Pairing<'a> {
    /// The result was paired with a call. Holds the call's ID in the request.
    Paired(Cow<'a, str>),
    /// The result is a duplicate of an earlier one.
    Repeated,
    /// The result's call is not in this round, or already has a different result.
    Stray(MessagePart<'a>),
}

impl<'a> Round<'a> {
    /// Reuses this round, which has no calls, as the next one. Most rounds have no calls, and this is cheaper
    /// than making a new one.
    pub(crate) fn begin_again(&mut self) {
        self.end = None;
        self.has_user_spoken = false;
    }

    pub(crate) fn add_call(&mut self, call: CallOutcome<'a>) {
        let (id, name) = call.known_as.clone();
        let index = self.calls.len();
        self.by_key.extend(id.map(|id| (true, id, index)));
        self.by_key.insert((false, name, index));
        self.calls.push(call);
    }

    /// Pairs a result with its call. A result with an id belongs to the call with that id. One without an id
    /// belongs to the first waiting call of the same tool, or else to the first waiting call.
    pub(crate) fn add_result(&mut self, at: usize, piece: MessagePart<'a>) -> Pairing<'a> {
        let Block::ToolResult(result) = &piece.block else { return Pairing::Stray(piece) };
        let Some(index) = self.waiting(result) else { return self.repeated_or_stray(piece) };
        if self.calls[index].needs_native_result && !piece.is_native {
            // The tool has run, so the call must not wait for another result.
            self.calls[index].is_closed = true;
            return Pairing::Stray(piece);
        }
        self.calls[index].result = Some((at, piece));
        Pairing::Paired(self.calls[index].id.clone())
    }

    /// The position of the waiting call that this result belongs to.
    fn waiting(&mut self, result: &ToolResult<'a>) -> Option<usize> {
        if let Some(id) = &result.id {
            return self.next_of(true, id.clone());
        }
        let named = result.name.clone().and_then(|name| self.next_of(false, name));
        named.or_else(|| {
            let waiting = self.calls.get(self.waiting_from..)?.iter().position(|call| call.result.is_none());
            self.waiting_from += waiting.unwrap_or(self.calls.len() - self.waiting_from);
            waiting.map(|_| self.waiting_from)
        })
    }

    /// The first call with this key that has no result.
    fn next_of(&mut self, by_id: bool, key: Cow<'a, str>) -> Option<usize> {
        loop {
            let (first, is_last) = {
                let mut calls = self.known(by_id, &key);
                (calls.next()?, calls.next().is_none())
            };
            if self.calls[first].result.is_none() {
                return Some(first);
            }
            // The last call stays, so that a repeated result is recognised.
            if is_last {
                return None;
            }
            self.by_key.remove(&(by_id, key.clone(), first));
        }
    }

    /// The calls with this key, in order.
    fn known(&self, by_id: bool, key: &Cow<'a, str>) -> impl DoubleEndedIterator<Item = usize> {
        let calls = self.by_key.range((by_id, key.clone(), 0)..=(by_id, key.clone(), usize::MAX));
        calls.map(|(.., index)| *index)
    }

    /// Classifies a result for which no call waits.
    fn repeated_or_stray(&self, piece: MessagePart<'a>) -> Pairing<'a> {
        let Block::ToolResult(ToolResult { id: Some(id), .. }) = &piece.block else {
            return Pairing::Stray(piece);
        };
        let first = self.known(true, id).next().and_then(|index| self.calls[index].result.as_ref());
        match first {
            Some((_, first)) if !piece.raw.is_empty() && first.raw == piece.raw => Pairing::Repeated,
            _ => Pairing::Stray(piece),
        }
    }

    /// Whether a call with this id waits for its result.
    pub(crate) fn awaits(&mut self, id: Option<Cow<'a, str>>) -> bool {
        id.is_some_and(|id| self.next_of(true, id).is_some())
    }

    /// The call with this id that waits for its result.
    pub(crate) fn awaited(&mut self, id: Cow<'a, str>) -> Option<&CallOutcome<'a>> {
        self.next_of(true, id).map(|index| &self.calls[index])
    }

    /// Whether a result can still join this round without changing what precedes it in the request.
    pub(crate) fn accepts_results(&self) -> bool {
        self.end.is_none() || !self.calls.is_empty() && !self.has_user_spoken
    }

    /// Records a request for permission to run a call. Returns the id that the call has in the request.
    pub(crate) fn permission(&mut self, id: Cow<'a, str>, call: Cow<'a, str>) -> Option<&str> {
        let known = self.known(true, &call).next_back()?;
        self.permissions.insert(id, call);
        Some(&self.calls[known].id)
    }

    /// Records the user's decision. Returns false if this round has no such request for permission.
    pub(crate) fn permit(&mut self, id: &str, decision: Cow<'a, str>) -> bool {
        let call = self.permissions.get(id).and_then(|call| self.known(true, call).next_back());
        let Some(index) = call else { return false };
        self.calls[index].permitted.get_or_insert(decision);
        true
    }

    /// Returns the ids, or else the tool names, of the calls that still wait for a result. If the
    /// conversation ends with this round, the SDK runs permitted calls itself, so they do not wait.
    pub(crate) fn waits_for(&mut self, is_last: bool) -> Vec<String> {
        self.calls
            .iter_mut()
            .for_each(|call| call.runs = call.permitted.is_some() && is_last && !call.is_closed);
        let waiting = |call: &&CallOutcome<'_>| call.result.is_none() && !call.runs && !call.is_closed;
        let known_as = |CallOutcome { known_as: (id, name), .. }: &CallOutcome<'_>| {
            id.as_ref().unwrap_or(name).to_string()
        };
        self.calls.iter().filter(waiting).map(known_as).collect()
    }
}
