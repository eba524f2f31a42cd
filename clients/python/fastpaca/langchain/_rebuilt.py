"""Gives stored messages their IDs back, after a hook has rebuilt them without. They would be stored a second time.

A message is recognised by its whole content, and a result of the last round also by its call. Any other one is new.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from langchain_core.messages import BaseMessage, ToolMessage

from .._adapters.events import digest, is_whole
from .._adapters.langchain_messages import FRAMEWORK, MARK, role_of, to_parts
from .._types import Json


def find_response(
    messages: Sequence[BaseMessage], last: str | None, earlier: list[Json], later: list[Json]
) -> int | None:
    """The position of the response to a model call, by the events before and after that call.

    If the response is not stored yet or has changed, it follows the message that had the ID `last`.
    """
    replies = [at for at, message in enumerate(messages) if role_of(message) == "assistant"]
    if any(is_rebuilt(event, messages[replies[-1]]) for event in missing(messages, later)[:1]):
        return replies[-1]
    forms = [form(event["role"], event["parts"]) for event in missing(messages, earlier) if event["id"] == last]
    before = next((at for at in reversed(range(replies[-1])) if forms and form_of(messages[at]) in forms), None)
    return None if before is None else next(at for at in replies if at > before)


def restore_earlier(messages: Sequence[BaseMessage], log: list[Json]) -> None:
    """For the messages before that response. A hook may have trimmed the oldest."""
    events = defaultdict(list)
    for event in missing(messages, log):
        events[form(event["role"], event["parts"])].append(event)
    for message in reversed(unknown(messages, log)):
        if same := events[form_of(message)]:
            restore(message, same.pop())


def restore_later(messages: Sequence[BaseMessage], log: list[Json]) -> set[str]:
    """For the response and its results. Returns the IDs that it has restored."""
    restored = set()
    events = [event for event in missing(messages, log) if event["role"] != "user"]
    # A response that still has its mark has not been rebuilt, so an equal event is that of a concurrent run.
    for message in (each for each in unknown(messages, log) if MARK not in each.response_metadata):
        if event := next((event for event in events if is_rebuilt(event, message)), None):
            restore(message, event)
            restored.add(event["id"])
            events.remove(event)
    return restored


def restore(message: BaseMessage, event: Json) -> None:
    message.id = event["id"]
    if isinstance(message, ToolMessage):
        # Its absence is no edit.
        message.name = message.name or event["parts"][0]["toolName"]


def is_rebuilt(event: Json, message: BaseMessage) -> bool:
    if isinstance(message, ToolMessage):
        return bool(event["role"] == "tool" and event["parts"][0]["toolCallId"] == message.tool_call_id)
    return form_of(message) == form(event["role"], event["parts"])


def form_of(message: BaseMessage) -> str:
    return form(role_of(message), to_parts(message))


def form(role: str, parts: list[Json]) -> str:
    return digest([role, [part | {"toolName": None} if role == "tool" else part for part in parts]])


def unknown(messages: Sequence[BaseMessage], log: list[Json]) -> list[BaseMessage]:
    known = {event.get("id") for event in log}
    return [message for message in messages if message.id not in known]


def missing(messages: Sequence[BaseMessage], log: list[Json]) -> list[Json]:
    """The adapter's own events that are in the transcript, but not among the messages."""
    ids = {None, *(message.id for message in messages)}
    return [e for e in log if e.get("id") not in ids and not e.get("taken_back") and is_whole(FRAMEWORK, e)]
