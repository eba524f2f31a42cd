"""Decides what makes the log end like a graph's messages. It sends no request: `Step` carries the plans out.

`plan` needs only the events from the mark on, and usually finds messages to `Append`. If the graph has changed or
dropped a stored message, `way_back` decides on the whole log, and what is still new is appended afterwards.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from typing import NamedTuple

from langchain_core.messages import BaseMessage

from .._adapters.guards import Verdict, unguarded, unseen
from .._adapters.langchain_messages import FRAMEWORK, call_ids, is_user, role_of, to_parts
from .._adapters.run import overtakes
from .._adapters.tool_parts import has_calls, has_results
from .._http import Refused
from .._types import Json
from . import _events
from ._events import ends_turn, is_copy, is_edited, is_reply_text, is_tool_use, transcript, unseen_results
from ._graph import Graph, listed_mark

# Each edit in place copies all later events.
EDITS_IN_PLACE_MAX = 8


class Append(NamedTuple):
    messages: list[BaseMessage]
    # A response and its results, which must not follow the user message that has overtaken them.
    outdated: list[BaseMessage]


class BeginAgain(NamedTuple):
    """Restarts an erased conversation from the last user message. Any earlier one may have been erased on purpose."""

    messages: list[BaseMessage]


class GoBack(NamedTuple):
    """Asks for `way_back`, because the graph may have changed or dropped a stored message."""


class Edit(NamedTuple):
    verdicts: list[Verdict]


class Remove(NamedTuple):
    """Removes the messages that a hook has removed. A rewind would also remove the queued messages after them."""

    seqs: list[int]
    # By the ID of a reply: the hook's replacement, which can keep that reply's place only as an edit.
    replacements: dict[str, BaseMessage]


class Rewind(NamedTuple):
    to_seq: int
    # The graph's own version of what follows.
    events: list[Json]
    # Whether earlier events are edited in place afterwards. If not, the seqs of other writers' events that it takes.
    then_edits: bool
    foreign: list[int]


def plan(graph: Graph, log: list[Json], *, in_reply: bool) -> Append | BeginAgain | GoBack:
    if graph.mark and not graph.is_marked_in(log):
        users = [at for at, message in enumerate(graph.tail) if is_user(message)]
        return BeginAgain(graph.tail[users[-1] :] if users else [])
    if (graph.mark and not graph.is_as_marked()) or edited_events(graph, log) or first_dropped(graph, log):
        return GoBack()
    return appending(graph, log, in_reply=in_reply)


def appending(graph: Graph, log: list[Json], *, in_reply: bool) -> Append:
    new = unknown(graph.tail, log)
    outdated: list[BaseMessage] = []
    # During a reply, only the application's own `if_replying` lets another user message in.
    if new and (graph.is_first or not in_reply) and is_overtaken(graph, new[0], log):
        outdated = before_user(new)
    is_turn_rewound = graph.mark and newest_copy(log[0], log).get("taken_back")
    if outdated or is_turn_rewound:
        new = new[len(before_user(new)) :]
    if graph.is_first and (graph.has_new_ids or not graph.has_checkpointer):
        new = without_retried(new, log[bool(graph.mark) :])
    if graph.is_first and graph.has_checkpointer:
        new = without_rejected(new)
    return Append(new, outdated)


def unknown(messages: list[BaseMessage], log: list[Json]) -> list[BaseMessage]:
    """Returns the messages that the log lacks. Skips input before a stored message, since a guard has blocked it."""
    known = ids_of(log)
    last = max((at for at, message in enumerate(messages) if message.id in known), default=-1)
    return [m for at, m in enumerate(messages) if m.id not in known and (at > last or role_of(m) == "tool")]


def is_overtaken(graph: Graph, message: BaseMessage, log: list[Json]) -> bool:
    """Whether a message is the reply to the model call at `graph.mark`, and a user message has arrived since."""
    is_response = bool(graph.mark) and message is graph.tail[0] and role_of(message) == "assistant"
    return is_response and any(overtakes(FRAMEWORK, event) for event in log[1:])


def without_retried(new: list[BaseMessage], log: list[Json]) -> list[BaseMessage]:
    """Drops the user messages that a failed run has left at the end of the log."""
    stored = [event["parts"] for event in _events.open_turn(log) if event["role"] == "user"]
    given = [to_parts(message) for message in itertools.takewhile(is_user, new)]
    return new[max((count for count in range(1, len(given) + 1) if given[:count] == stored[-count:]), default=0) :]


def without_rejected(new: list[BaseMessage]) -> list[BaseMessage]:
    """Keeps only the last of equal user messages in a row. A checkpointer keeps one for each rejected attempt."""
    runs = itertools.groupby(new, lambda message: message.content if is_user(message) else object())
    return [list(copies)[-1] for _, copies in runs]


def way_back(graph: Graph, log: list[Json], *, has_begun: bool) -> Edit | Remove | Rewind | None:
    """Plans the edit, removal or rewind that updates the transcript after the graph has changed or dropped messages.

    Returns `None` if none is needed. `log` is the whole log, read with `versions`. `has_begun` means that the run's
    reply is open, so the server would reject a rewind.
    """
    edited = next(iter(edited_events(graph, log)), None)
    if dropped := first_dropped(graph, log):
        if remove := removal(graph, log, dropped):
            return remove
        if has_begun and not is_reply_text(dropped):
            message = "an open reply keeps the run from going back: start it with FastpacaMiddleware.reply"
            raise Refused(409, {"error": "replying", "message": message})
    elif not edited:
        return None
    is_guarded = not dropped and (not graph.is_first or edited in unseen_results(log))
    if has_begun or is_guarded:
        return Edit(edits(graph, log))
    return rewinding(graph, log, edited, dropped)


def rewinding(graph: Graph, log: list[Json], edited: Json | None, dropped: Json | None) -> Edit | Rewind:
    """Plans a rewind, or edits in place if the rewind would also remove other writers' events."""
    later = since_edit(graph, log, edited, has_dropped=bool(dropped)) if edited else []
    missing = missing_in(graph, later)
    foreign = [event["seq"] for event in missing if FRAMEWORK not in event["metadata"]]
    in_place = bool(foreign) and can_edit_in_place(graph, later, missing)
    if not (undone := dropped if in_place else edited or dropped):
        return Edit(edits(graph, log, may_be_undone=True))
    kept = [event for event in log if event["seq"] < undone["seq"] and not event.get("taken_back")]
    events = returning(graph, log, kept, has_dropped=bool(dropped))
    return Rewind(kept[-1]["seq"] if kept else 0, events, in_place, [] if in_place else foreign)


def edited_events(graph: Graph, log: list[Json]) -> list[Json]:
    by_id = graph.by_id()
    edited = (event for event in log if event.get("id") in by_id and is_edited(event, by_id[event["id"]]))
    return [event for event in edited if not _events.is_switched_from(by_id[event["id"]], event, log)]


def edits(graph: Graph, log: list[Json], *, may_be_undone: bool = False) -> list[Verdict]:
    by_id = graph.by_id()
    own = unseen_results(log) if graph.is_first else _events.open_turn(log)
    verdicts = []
    for event in edited_events(graph, log):
        edit = _events.masked(event, by_id[event["id"]], may_be_undone=may_be_undone)
        # A rebuilt result may also come from middleware around this one, as after an error.
        is_certain = event["id"] not in graph.restored
        verdicts.append(Verdict(event["seq"], edit, "ai-sdk", is_own=event in own, is_certain=is_certain))
    return verdicts


def first_dropped(graph: Graph, log: list[Json]) -> Json | None:
    """The first event that the graph lacks because it has gone back to an earlier state."""
    # Check only before the run's first model call. Events that appear later come from a concurrent run.
    later = beyond(graph, log) if graph.is_first and log else []
    if later and not replaces(graph, log, later[0]):
        later = list(itertools.dropwhile(is_copy, later))
    own = [event for event in later if FRAMEWORK in event["metadata"]]
    if any(map(ends_turn, own)) or (own and not any(map(is_tool_use, own))):
        return own[0]
    # The tool calls of a failed run stay. The text of a stopped one goes only if that run is resumed.
    return next((event for event in transcript(later)[-1:] if is_resumed(graph, log, event)), None)


def beyond(graph: Graph, log: list[Json]) -> list[Json]:
    """The events that still stand after the graph's last stored message, and after its mark."""
    by_id = graph.by_id()
    shared = [event for event in log if event.get("id") in by_id]
    if not (shared or graph.mark):
        return []
    seqs = [event["seq"] for event in shared if event is shared[0] or not event.get("taken_back")]
    end = max([*seqs, 0 if log[0].get("taken_back") else graph.mark.get("seq", 0)])
    return [event for event in log if event["seq"] > end and not event.get("taken_back")]


def replaces(graph: Graph, log: list[Json], event: Json) -> bool:
    """Whether the graph regenerates or edits the first event that it lacks, as opposed to missing a switch."""
    rest = graph.after({e.get("id") for e in log if e["seq"] < event["seq"] and not e.get("taken_back")})
    return not rest or (event["role"] == "user" and rest[0].id not in ids_of(log))


def is_resumed(graph: Graph, log: list[Json], event: Json) -> bool:
    """Whether the event is the text of a stopped run, which the graph goes on with."""
    if not (is_reply_text(event) and graph.messages):
        return False
    last = graph.messages[-1]
    is_known = any(e.get("id") == last.id for e in log if e["seq"] >= graph.mark.get("seq", 1))
    return "interrupted" in event["metadata"] if is_known else not is_user(last)


def since_edit(graph: Graph, log: list[Json], edited: Json, *, has_dropped: bool) -> list[Json]:
    """The events that a rewind would take only because of this edit. None, if a user message is simply sent again."""
    if graph.given[-1].id == edited["id"] and edited["role"] == "user":
        return []
    by_id = graph.by_id()
    later = [event for event in log if event["seq"] >= edited["seq"] and not event.get("taken_back")]
    while has_dropped and later[-1].get("id") not in by_id:
        later.pop()
    return later


def missing_in(graph: Graph, events: list[Json]) -> list[Json]:
    by_id = graph.by_id()
    listed = {listed_mark(message).get("seq") for message in graph.messages}
    return [event for event in events if event.get("id") not in by_id and event["seq"] not in listed]


def can_edit_in_place(graph: Graph, later: list[Json], missing: list[Json]) -> bool:
    by_id = graph.by_id()
    pairs = [(event, by_id[event["id"]]) for event in later if event.get("id") in by_id]
    # The graph may lack the results of a failed run.
    has_removed = any(FRAMEWORK in event["metadata"] and not has_results(event) for event in missing)
    keeps_calls = all(_events.calls_in(event) == call_ids(message) for event, message in pairs if has_calls(event))
    is_affordable = sum(itertools.starmap(is_edited, pairs)) <= EDITS_IN_PLACE_MAX or unguarded(FRAMEWORK, later)
    return keeps_calls and bool(is_affordable) and not has_removed


def removal(graph: Graph, log: list[Json], dropped: Json) -> Remove | None:
    later = [event for event in transcript(log) if event["seq"] >= dropped["seq"]]
    gone = graph.before_hooks - graph.by_id().keys()
    replacement = only_new_reply(graph, log)
    if replacement and "id" in dropped and ends_turn(dropped) and unseen(later) == later[1:]:
        # The last reply may also have been replaced before this run, as by the hook of one that has failed.
        gone.add(dropped["id"])
    if dropped.get("id") not in gone or not unguarded(FRAMEWORK, later):
        return None
    # A result is removed with its call.
    removed = [event for event in later if event.get("id") in gone and not has_results(event)]
    if replacement and list(map(ends_turn, removed)) == [True]:
        return Remove([], {removed[0]["id"]: replacement})
    return Remove([event["seq"] for event in removed], {})


def only_new_reply(graph: Graph, log: list[Json]) -> BaseMessage | None:
    known = ids_of(log)
    new = (message for message in graph.tail if message.id not in known)
    replies = list(itertools.takewhile(lambda message: message.type == "ai" and not call_ids(message), new))
    return replies[0] if len(replies) == 1 else None


def returning(graph: Graph, log: list[Json], kept: list[Json], *, has_dropped: bool) -> list[Json]:
    """The events of the graph's stored messages that follow the `kept` ones."""
    saves = defaultdict(list)
    for event in log:
        saves[event.get("id")].append(event)
    # Rewound messages return only if the graph has changed to their branch, and no switch has replaced them.
    ids = set(graph.by_id())
    is_switched = kept and is_copy(kept[-1]) and kept[-1].get("id") not in ids and not _events.ends_with_edit(kept, ids)
    has_changed_branch = has_dropped and not is_switched

    def returns(newest: Json) -> bool:
        return not newest.get("erased") and (has_changed_branch or not newest.get("taken_back"))

    later = graph.after(ids_of(kept))
    return [_events.stored_again(m, saves[m.id]) for m in later if m.id in saves and returns(saves[m.id][-1])]


def newest_copy(event: Json, log: list[Json]) -> Json:
    return next((each for each in reversed(log) if "id" in each and each["id"] == event.get("id")), event)


def ids_of(events: list[Json]) -> set[str | None]:
    return {event.get("id") for event in events}


def before_user(messages: list[BaseMessage]) -> list[BaseMessage]:
    return list(itertools.takewhile(lambda message: not is_user(message), messages))
