"""Plans the writes that bring the log up to date with a graph's messages.

This module sends no requests: `Step` executes the plans.

`plan` needs only the events from the graph's `Mark` onwards, and usually returns messages to `Append`. If the graph has
changed or dropped a stored message, `way_back` uses the whole log to plan an edit, a removal or a rewind. Any new
messages are appended afterwards.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from typing import NamedTuple

from langchain_core.messages import BaseMessage

from .._adapters.events import says, text_of
from .._adapters.guards import Verdict, unguarded, unseen
from .._adapters.langchain_messages import FRAMEWORK, call_ids, is_user, role_of, to_parts
from .._adapters.run import overtakes
from .._adapters.stale import finished_turns
from .._adapters.tool_parts import has_calls, has_results
from .._http import Refused
from .._types import Json
from . import _events
from ._events import ends_turn, is_copy, is_edited, is_reply_text, is_tool_use, transcript, unseen_results
from ._graph import Graph, is_by_hook, listed_mark

# The most messages to edit in place instead of rewinding. Edits are limited because each one copies all later events.
# The limit does not apply if the rewind would remove a queued or appended message that awaits the guards' check.
EDITS_IN_PLACE_MAX = 8


class Append(NamedTuple):
    messages: list[BaseMessage]
    # A model's response and its tool results that must not be stored, because a newer user message was stored first.
    outdated: list[BaseMessage]
    # The tool results that must not be stored, because their call was rewound or removed.
    orphans: list[BaseMessage]


class BeginAgain(NamedTuple):
    """Restarts an erased conversation from the graph's last user message.

    Earlier messages are not stored again, because they may have been erased on purpose.
    """

    messages: list[BaseMessage]


class GoBack(NamedTuple):
    """Indicates that the graph may have changed or dropped a stored message.

    `Step` then reads the whole log, and calls `way_back` to plan an edit, a removal or a rewind.
    """


class Edit(NamedTuple):
    verdicts: list[Verdict]


class Remove(NamedTuple):
    """Removes from the transcript the messages that a hook has removed from the state.

    A rewind is unsuitable here, because it would also remove the queued messages that follow.
    """

    events: list[Json]
    # Maps the ID of a stored reply to the message with which a hook has replaced it. The replacement is stored as an
    # edit, so that it keeps the reply's position.
    replacements: dict[str, BaseMessage]


class Rewind(NamedTuple):
    to_seq: int
    # The events to append after the rewind: the graph's versions of the stored messages after `to_seq`.
    events: list[Json]
    # `then_edits` is true if the rewind must be followed by in-place edits of earlier events. If it is false, `foreign`
    # lists the seqs of other writers' events that the rewind removes because they follow an edited message.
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
    # Drop the model's response if a newer user message was stored first. Skip this check once a run inside a streamed
    # reply has called the model: a user message can then arrive only if the application has allowed it with
    # `if_replying`.
    if new and (graph.is_first or not in_reply) and is_overtaken(graph, new[0], log):
        outdated = before_user(new)
    is_turn_rewound = graph.mark and newest_copy(log[0], log).get("taken_back")
    if outdated or is_turn_rewound:
        new = new[len(before_user(new)) :]
    if graph.takes_turn and graph.is_first and "tool" not in map(role_of, new):
        # Drop a lost worker's response that is only in its checkpoint. Its guards may not have finished.
        new = [message for message in new if role_of(message) != "assistant" or is_by_hook(message)]
    orphans = without_call(new, graph, log)
    new = [message for message in new if message not in orphans]
    if graph.is_first and (graph.has_new_ids or not graph.has_checkpointer):
        new = without_retried(new, log[bool(graph.mark) :])
    if graph.is_first and graph.has_checkpointer:
        new = without_rejected(new)
    return Append(new, outdated, orphans)


def without_call(new: list[BaseMessage], graph: Graph, log: list[Json]) -> list[BaseMessage]:
    """Returns the new tool results whose call was stored, but has left the transcript."""
    gone = ids_of(log) - {event.get("id") for event in log if not event.get("taken_back")} - {None}
    results = {message.id for message in new if role_of(message) == "tool"}
    orphans = []
    caller = None
    for message in graph.messages:
        caller = message.id if call_ids(message) else caller
        if message.id in results and caller in gone:
            orphans.append(message)
    return orphans


def unknown(messages: list[BaseMessage], log: list[Json]) -> list[BaseMessage]:
    """Returns the messages that are not in the log yet.

    Except for tool results, an unstored message that precedes a stored one is skipped, because a guard has blocked it.
    """
    known = ids_of(log)
    last = max((at for at, message in enumerate(messages) if message.id in known), default=-1)
    return [m for at, m in enumerate(messages) if m.id not in known and (at > last or role_of(m) == "tool")]


def is_overtaken(graph: Graph, message: BaseMessage, log: list[Json]) -> bool:
    """Whether `message` is the last model call's response, and another writer has since appended a user message."""
    is_response = bool(graph.mark) and message is graph.tail[0] and role_of(message) == "assistant"
    return is_response and any(overtakes(FRAMEWORK, event) for event in log[1:])


def without_retried(new: list[BaseMessage], log: list[Json]) -> list[BaseMessage]:
    """Returns `new` without the leading user messages that a failed run has already stored in the unfinished turn."""
    stored = [event["parts"] for event in _events.open_turn(log) if event["role"] == "user"]
    given = [to_parts(message) for message in itertools.takewhile(is_user, new)]
    return new[max((count for count in range(1, len(given) + 1) if given[:count] == stored[-count:]), default=0) :]


def without_rejected(new: list[BaseMessage]) -> list[BaseMessage]:
    """Collapses consecutive equal user messages into the last one.

    Such duplicates arise because a checkpointer saves the input of every attempt, even a rejected attempt.
    """
    runs = itertools.groupby(new, lambda message: message.content if is_user(message) else object())
    return [list(copies)[-1] for _, copies in runs]


def is_stale(graph: Graph, log: list[Json]) -> bool:
    """Whether the run's input is a list that lacks a later finished turn, and edits no user message by its ID.

    A checkpoint may go back, a hook may remove the messages that the input had, and a graph may discard what its own
    run has stored.
    """
    if graph.has_checkpointer or graph.saved or not (dropped := first_dropped(graph, log)) or edits_by_id(graph, log):
        return False
    given = graph.by_id().keys() | graph.before_hooks
    # A regenerate may repeat its user message under a new ID.
    is_repeated = any(says(FRAMEWORK, to_parts(last), dropped) for last in filter(is_user, graph.messages[-1:]))
    later = [event for event in transcript(log) if event["seq"] >= dropped["seq"] + is_repeated]
    return any(user.get("id") not in given for user, _ in finished_turns(later, _events.finishes_turn))


def edits_by_id(graph: Graph, log: list[Json]) -> bool:
    """Whether a user message at the end of the input names a stored message, but has another text.

    A message from `FastpacaMiddleware.messages` names its event by seq, even if that event has no ID.
    """
    asked = list(itertools.takewhile(is_user, reversed(graph.messages)))
    texts = {event["seq"]: text_of(event["parts"]) for event in transcript(log)}
    listed = [(texts.get(listed_mark(message).get("seq", 0)), text_of(to_parts(message))) for message in asked]
    is_listed_edit = any(old not in (None, new) for old, new in listed)
    return is_listed_edit or not ids_of(edited_events(graph, log)).isdisjoint(message.id for message in asked)


def way_back(graph: Graph, log: list[Json], *, has_begun: bool) -> Edit | Remove | Rewind | None:
    """Plans the edit, removal or rewind that updates the transcript after the graph has changed or dropped messages.

    Returns `None` if none is needed. `log` is the whole log, read with `versions`. `has_begun` means that the run's
    reply is open, so the server would reject a rewind.
    """
    edited = next(iter(edited_events(graph, log)), None)
    dropped = first_dropped(graph, log)
    if dropped and (remove := removal(graph, log, dropped)):
        return remove
    if graph.takes_turn:
        # The run only continues the log. What its state omits has never reached a checkpoint.
        dropped = None
    if dropped and has_begun and not is_reply_text(dropped):
        message = "an open reply keeps the run from going back: start it with FastpacaMiddleware.reply"
        raise Refused(409, {"error": "replying", "message": message})
    if not (dropped or edited):
        return None
    is_guarded = not dropped and (not graph.is_first or edited in unseen_results(log))
    if has_begun or is_guarded:
        return Edit(edits(graph, log))
    return rewinding(graph, log, edited, dropped)


def rewinding(graph: Graph, log: list[Json], edited: Json | None, dropped: Json | None) -> Edit | Rewind:
    """Plans a rewind to before the event that the graph has `edited` or `dropped`.

    If rewinding to `edited` would also remove other writers' events, plans edits in place instead, provided that
    `can_edit_in_place` allows them. Dropped events are rewound in either case.
    """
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
        # Treat the edit as uncertain if the message was rebuilt with a new ID, so that the original is not redacted.
        # The change may not come from a guard: outer middleware can also replace a tool result, such as after an error.
        # The same goes for a failed run's tool result, which a hook may have replaced only for having seen it before.
        is_seen_before = event["role"] == "tool" and graph.is_first and any(map(is_user, graph.given[-1:]))
        is_certain = event["id"] not in graph.restored and not is_seen_before
        verdicts.append(Verdict(event, edit, "ai-sdk", is_own=event in own, is_certain=is_certain))
    return verdicts


def first_dropped(graph: Graph, log: list[Json]) -> Json | None:
    """Returns the first event that the graph has dropped by going back to an earlier state, or `None`."""
    # Look for dropped events only before the run's first model call. After that call, any event that the graph's state
    # omits comes from a concurrent run.
    later = beyond(graph, log) if graph.is_first and log else []
    if later and not replaces(graph, log, later[0]):
        later = list(itertools.dropwhile(is_copy, later))
    own = [event for event in later if FRAMEWORK in event["metadata"]]
    if any(map(ends_turn, own)) or (own and not any(map(is_tool_use, own))):
        return own[0]
    # Report the transcript's last event as dropped only if it is the partial text of a stopped run that the graph is
    # now resuming. The tool calls of a failed run stay in the transcript, even though the graph's state omits them.
    return next((event for event in transcript(later)[-1:] if is_resumed(graph, log, event)), None)


def beyond(graph: Graph, log: list[Json]) -> list[Json]:
    """Returns the events after both the graph's last stored message and its last model call, except rewound events.

    Returns an empty list if `log` contains none of the graph's messages, and `graph.mark` records no model call.
    """
    by_id = graph.by_id()
    shared = [event for event in log if event.get("id") in by_id]
    if not (shared or graph.mark):
        return []
    seqs = [event["seq"] for event in shared if event is shared[0] or not event.get("taken_back")]
    end = max([*seqs, 0 if log[0].get("taken_back") else graph.mark.get("seq", 0)])
    return [event for event in log if event["seq"] > end and not event.get("taken_back")]


def replaces(graph: Graph, log: list[Json], event: Json) -> bool:
    """Whether the graph is regenerating or editing `event`, the first event that its state omits.

    If not, the state may omit the event only because another client has switched the transcript to another branch.
    """
    rest = graph.after({e.get("id") for e in log if e["seq"] < event["seq"] and not e.get("taken_back")})
    return not rest or (event["role"] == "user" and rest[0].id not in ids_of(log))


def is_resumed(graph: Graph, log: list[Json], event: Json) -> bool:
    """Whether the event contains the partial text of a stopped run that the graph is now resuming."""
    if not (is_reply_text(event) and graph.messages):
        return False
    last = graph.messages[-1]
    is_known = any(e.get("id") == last.id for e in log if e["seq"] >= graph.mark.get("seq", 1))
    return "interrupted" in event["metadata"] if is_known else not is_user(last)


def since_edit(graph: Graph, log: list[Json], edited: Json, *, has_dropped: bool) -> list[Json]:
    """Returns the events that a rewind to before `edited` would remove, except those that the graph has dropped.

    Returns an empty list if `edited` is a user message that ends the graph's state: the user is then resending that
    message, and expects the later events to be rewound.
    """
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
    # Check whether the graph has removed a message that this adapter stored. Ignore missing tool results, because the
    # graph's state may omit the results of a failed run.
    has_removed = any(FRAMEWORK in event["metadata"] and not has_results(event) for event in missing)
    keeps_calls = all(_events.calls_in(event) == call_ids(message) for event, message in pairs if has_calls(event))
    is_affordable = sum(itertools.starmap(is_edited, pairs)) <= EDITS_IN_PLACE_MAX or unguarded(FRAMEWORK, later)
    return keeps_calls and bool(is_affordable) and not has_removed


def removal(graph: Graph, log: list[Json], dropped: Json) -> Remove | None:
    later = [event for event in transcript(log) if event["seq"] >= dropped["seq"]]
    gone = graph.before_hooks - graph.by_id().keys()
    replacement = only_new_reply(graph, log)
    if replacement and "id" in dropped and ends_turn(dropped) and unseen(later) == later[1:]:
        # Count the last reply as removed even if it was replaced before this run, such as by a hook of a failed run.
        gone.add(dropped["id"])
    if dropped.get("id") not in gone or not unguarded(FRAMEWORK, later):
        return None
    # Select the events to remove. Leave out tool results, because removing a tool call also removes its results.
    removed = [event for event in later if event.get("id") in gone and not has_results(event)]
    if replacement and list(map(ends_turn, removed)) == [True]:
        return Remove([], {removed[0]["id"]: replacement})
    return Remove(removed, {})


def only_new_reply(graph: Graph, log: list[Json]) -> BaseMessage | None:
    known = ids_of(log)
    new = (message for message in graph.tail if message.id not in known)
    replies = list(itertools.takewhile(lambda message: message.type == "ai" and not call_ids(message), new))
    return replies[0] if len(replies) == 1 else None


def returning(graph: Graph, log: list[Json], kept: list[Json], *, has_dropped: bool) -> list[Json]:
    """Returns the events to append again after a rewind: the graph's stored messages that follow the `kept` events."""
    saves = defaultdict(list)
    for event in log:
        saves[event.get("id")].append(event)
    # Decide whether to restore messages that an earlier rewind removed. They are restored only if the graph has
    # returned to their branch, and not if a client has deliberately switched the transcript to another branch.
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
