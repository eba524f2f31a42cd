"""Compares a graph's messages with their stored events, and builds new events for edited or rewound messages."""

from __future__ import annotations

import itertools

from langchain_core.messages import BaseMessage

from .._adapters import events as shared
from .._adapters.langchain_messages import ERASED, FRAMEWORK, UNGUARDED, call_ids, to_event, to_parts
from .._adapters.times import time_line
from .._adapters.tool_parts import has_calls, has_results
from .._data.messages import is_note, with_window
from .._types import Json


def is_edited(event: Json, message: BaseMessage) -> bool:
    kept = event["metadata"].get(FRAMEWORK)
    if not kept or event.get("taken_back"):
        return False
    return shared.digest(to_parts(message)) != kept["digest"] and not is_unguarded(message, event)


def is_unguarded(message: BaseMessage, event: Json) -> bool:
    """Whether `message` is the original, unmasked version of `event`, which a guard has edited.

    Also true if `message` is the placeholder that remains after that original was redacted.
    """
    form = event["metadata"].get(FRAMEWORK, {}).get(UNGUARDED)
    return form is not None and (message.content == ERASED or form == shared.digest(to_parts(message)))


def transcript(log: list[Json]) -> list[Json]:
    return [event for event in log if not event.get("taken_back") and not is_note(event)]


def open_turn(log: list[Json]) -> list[Json]:
    """Returns the transcript's events that follow the last finished turn."""
    return list(itertools.takewhile(lambda event: not ends_turn(event), reversed(transcript(log))))[::-1]


def unseen_results(log: list[Json]) -> list[Json]:
    """Returns the tool results after the transcript's last assistant message, which no model has seen yet."""
    turn = itertools.takewhile(lambda event: event["role"] != "assistant", reversed(transcript(log)))
    return list(filter(has_results, turn))


def masked(old: Json, message: BaseMessage, *, may_be_undone: bool = False) -> Json:
    """Returns the event that replaces `old` now that its message has been edited.

    The new event keeps the tool calls of `old`, because those tools may already have run.
    """
    event = to_event(message)
    calls = [part for part in old["parts"] if part["type"] == "tool-call"]
    if calls_in(old) != call_ids(message):
        event["content"] = [part for part in event["content"] if part["type"] != "tool-call"] + calls
    kept = old["metadata"][FRAMEWORK] | event["metadata"][FRAMEWORK]
    if not (calls or may_be_undone):
        kept.setdefault(UNGUARDED, old["metadata"][FRAMEWORK]["digest"])
    return event | {"metadata": old["metadata"] | {FRAMEWORK: kept}}


def calls_in(event: Json) -> list[str]:
    return [part["toolCallId"] for part in event["parts"] if part["type"] == "tool-call"]


def stored_again(message: BaseMessage, saves: list[Json]) -> Json:
    """Returns the event, in the log's own format, that stores a message again after a rewind.

    `saves` are the earlier events with the message's ID. If another client has edited the message, the graph still has
    the old text. The other client's edit is then kept, unless the graph has changed the message too. A guard's edit is
    kept in the same way.
    """
    own = {event["metadata"][FRAMEWORK]["digest"] for event in saves if FRAMEWORK in event["metadata"]}
    form = shared.digest(to_parts(message))
    is_guarded = is_unguarded(message, saves[-1])
    if is_guarded or (not shared.is_whole(FRAMEWORK, saves[-1]) and (not own or form in own)):
        return {name: value for name, value in saves[-1].items() if name not in shared.LOG_FIELDS}
    event = to_event(message)
    if time_line(saves[-1]):
        event = with_window(event, timed=True) | {"created_at": saves[-1]["created_at"]}
    return {"parts": event.pop("content"), "sent_format": "ai-sdk", "sent_as": "content", **event}


def is_copy(event: Json) -> bool:
    """Whether the event is a copy of an earlier event. Edits and switches to another branch append such copies.

    The server marks copies only if the log is read with `versions`.
    """
    return "copy_of" in event


def ends_with_edit(events: list[Json], ids: set[str | None]) -> bool:
    """Whether the copies at the end of `events` come from the adapter's edit of a message whose ID is in `ids`.

    An edit in place appends the edited message, directly followed by copies of all later events.
    """
    at = max((at for at, event in enumerate(events) if not is_copy(event)), default=0)
    is_adjacent = events[-1]["seq"] - events[at]["seq"] == len(events) - 1 - at
    is_own = events[at].get("id") in ids and FRAMEWORK in events[at]["metadata"]
    return is_adjacent and is_own and not is_copy(events[at])


def is_switched_from(message: BaseMessage, event: Json, log: list[Json]) -> bool:
    """Whether `message` matches a stored message version, and `event` is a copy from a switch to another branch.

    If so, a difference between the two is not an edit by the graph.
    """
    saves = (e["metadata"].get(FRAMEWORK, {}) for e in log if e.get("id") == message.id)
    return is_copy(event) and any(save.get("digest") == shared.digest(to_parts(message)) for save in saves)


def is_tool_use(event: Json) -> bool:
    return has_calls(event) or has_results(event)


def is_reply_text(event: Json) -> bool:
    """Whether the server has created this event from a reply's streamed text, as it does for a stopped reply."""
    return "id" not in event and "reply" in event["metadata"] and FRAMEWORK not in event["metadata"]


def ends_turn(event: Json) -> bool:
    is_reply = event["role"] == "assistant" and not is_tool_use(event) and not is_note(event)
    return is_reply or bool(event["metadata"].get(FRAMEWORK, {}).get("ends_turn"))


def finishes_turn(event: Json) -> bool:
    """Whether the event ends a turn whose run has returned it to the application, unlike a stopped or failed run."""
    return ends_turn(event) and "interrupted" not in event["metadata"]
