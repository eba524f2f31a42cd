//! A round: what the assistant says at one time, the calls in it, and their results.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::block::{Answer, Block, MessagePart};

/// A call and what happened to it.
#[derive(Clone, Debug)]
pub(crate) struct CallOutcome<'a> {
    /// Its id and the name of its tool as they were sent, by which a result finds it.
    pub(crate) known_as: (Option<Cow<'a, str>>, Cow<'a, str>),
    /// Its id and the name of its tool in the request.
    pub(crate) id: Cow<'a, str>,
    pub(crate) name: Cow<'a, str>,
    /// Whether the call is copied into the request as it was sent.
    pub(crate) native: bool,
    /// Whether its input is free text and not JSON.
    pub(crate) free: bool,
    /// The result, and the position of its message. `None` if the call was interrupted.
    pub(crate) answer: Option<(usize, MessagePart<'a>)>,
    /// The user's answer as it was sent, if the call needed permission.
    pub(crate) permitted: Option<Cow<'a, str>>,
    /// Whether the call is permitted and the SDK runs it before it asks the model.
    pub(crate) runs: bool,
    /// Position of the call: its turn, and its place in that turn.
    pub(crate) place: (usize, usize),
    /// Whether only a result in the provider's own shape can answer it.
    pub(crate) strict: bool,
}

impl<'a> CallOutcome<'a> {
    /// The result, and its JSON if that is to be copied.
    pub(crate) fn answer(&self) -> Option<(&Answer<'a>, Option<&str>)> {
        let (_, piece) = self.answer.as_ref()?;
        let Block::Answer(answer) = &piece.block else { return None };
        Some((answer, piece.native()))
    }

    /// Whether the call must be left out: it has no result, and none can be made up.
    pub(crate) fn is_hopeless(&self) -> bool {
        self.strict && self.answer.is_none()
    }
}

#[derive(Default, Debug)]
pub(crate) struct Round<'a> {
    /// Position of the first turn after the assistant's words. It holds the results if there are calls.
    /// `None` while the assistant is speaking.
    pub(crate) end: Option<usize>,
    /// Whether the user has said something since. Then missing results are not awaited.
    pub(crate) asked: bool,
    pub(crate) calls: Vec<CallOutcome<'a>>,
    /// Positions of calls by id (`true`) and by the name of their tool (`false`). Calls with a result are
    /// removed once they are found, except the last one with the same key.
    by_key: BTreeSet<(bool, Cow<'a, str>, usize)>,
    /// Ids of calls, by the id of the request for permission.
    permissions: BTreeMap<Cow<'a, str>, Cow<'a, str>>,
    /// All calls before this position have a result.
    waiting_from: usize,
}

/// What happened to a result.
pub(crate) enum Taken<'a> {
    /// With the id that its call has in the request.
    Yes(Cow<'a, str>),
    /// The same result came before.
    Again,
    /// Its call is not in this round, or has another result already.
    No(MessagePart<'a>),
}

impl<'a> Round<'a> {
    /// Begins the next round in place of this one, which has no calls. Most have none, and a new one would
    /// cost more.
    pub(crate) fn begin_again(&mut self) {
        (self.end, self.asked) = (None, false);
    }

    pub(crate) fn call(&mut self, call: CallOutcome<'a>) {
        let ((id, name), index) = (call.known_as.clone(), self.calls.len());
        self.by_key.extend(id.map(|id| (true, id, index)));
        self.by_key.insert((false, name, index));
        self.calls.push(call);
    }

    /// Gives a result to its call. If it has an id, that is the call with this id. If not, it is the next
    /// unanswered call of the same tool, or else the next unanswered call.
    pub(crate) fn answer(&mut self, at: usize, piece: MessagePart<'a>) -> Taken<'a> {
        let Block::Answer(answer) = &piece.block else { return Taken::No(piece) };
        let Some(index) = self.waiting(answer) else { return self.second(piece) };
        if self.calls[index].strict && !piece.is_native {
            return Taken::No(piece);
        }
        self.calls[index].answer = Some((at, piece));
        Taken::Yes(self.calls[index].id.clone())
    }

    fn waiting(&mut self, answer: &Answer<'a>) -> Option<usize> {
        if let Some(id) = &answer.id {
            return self.next_of(true, id.clone());
        }
        let named = answer.name.clone().and_then(|name| self.next_of(false, name));
        named.or_else(|| {
            let waiting = self.calls.get(self.waiting_from..)?.iter().position(|call| call.answer.is_none());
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
            if self.calls[first].answer.is_none() {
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

    fn second(&self, piece: MessagePart<'a>) -> Taken<'a> {
        let Block::Answer(Answer { id: Some(id), .. }) = &piece.block else { return Taken::No(piece) };
        let first = self.known(true, id).next().and_then(|index| self.calls[index].answer.as_ref());
        match first {
            Some((_, first)) if !piece.raw.is_empty() && first.raw == piece.raw => Taken::Again,
            _ => Taken::No(piece),
        }
    }

    /// Whether a call with this id waits for its result.
    pub(crate) fn awaits(&mut self, id: Option<Cow<'a, str>>) -> bool {
        id.is_some_and(|id| self.next_of(true, id).is_some())
    }

    /// Notes a request for permission to run a call. Returns the id that the call has in the request.
    pub(crate) fn permission(&mut self, id: Cow<'a, str>, call: Cow<'a, str>) -> Option<&str> {
        let known = self.known(true, &call).next_back()?;
        self.permissions.insert(id, call);
        Some(&self.calls[known].id)
    }

    /// Notes the user's answer. Returns false if permission was not asked for in this round.
    pub(crate) fn permit(&mut self, id: &str, answer: Cow<'a, str>) -> bool {
        let call = self.permissions.get(id).and_then(|call| self.known(true, call).next_back());
        let Some(index) = call else { return false };
        self.calls[index].permitted.get_or_insert(answer);
        true
    }

    /// Names the calls that still wait for a result. `since` says whether anything came after the results. If
    /// not, the SDK runs permitted calls itself, so they do not wait.
    pub(crate) fn waits_for(&mut self, since: bool) -> Vec<String> {
        self.calls.iter_mut().for_each(|call| call.runs = call.permitted.is_some() && !since);
        let waiting = |call: &&CallOutcome<'_>| call.answer.is_none() && !call.runs;
        let known_as = |CallOutcome { known_as: (id, name), .. }: &CallOutcome<'_>| {
            id.as_ref().unwrap_or(name).to_string()
        };
        self.calls.iter().filter(waiting).map(known_as).collect()
    }
}
