"""Restores the IDs of stored messages that a hook has rebuilt: replaced with new objects that have new IDs.

Without its original ID, a message would be stored a second time. A rebuilt message is matched with its event by role
and content. A tool result of the last response can also be matched by the ID of its tool call. A message that matches
no event counts as new.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import takewhile

from langchain_core.messages import BaseMessage, ToolMessage

from .._adapters.events import digest, is_whole
from .._adapters.langchain_messages import FRAMEWORK, MARK, role_of, to_parts
from .._types import Json


def find_response(
    messages: Sequence[BaseMessage], last: str | None, earlier: list[Json], later: list[Json]
) -> int | None:
    """Returns the index in `messages` of the response to a model call, or `None` if the response cannot be found.

    `earlier` and `later` are the events before and after that call. If the response is not stored yet or has changed,
    it is taken to be the first assistant message after the message that had the ID `last`.
    """
    replies = [at for at, message in enumerate(messages) if role_of(message) == "assistant"]
    if any(is_same(event, messages[replies[-1]]) for event in missing(messages, later)[:1]):
        return replies[-1]
    forms = [form(event["role"], event["parts"]) for event in missing(messages, earlier) if event["id"] == last]
    before = next((at for at in reversed(range(replies[-1])) if forms and form_of(messages[at]) in forms), None)
    return None if before is None else next(at for at in replies if at > before)


def restore_earlier(messages: Sequence[BaseMessage], log: list[Json]) -> None:
    """Gives each message whose ID is not in `log` the ID of an unmatched event with the same role and content.

    `messages` precede the model's last response. They are matched newest first, since a hook may trim the oldest.
    """
    events = defaultdict(list)
    for event in missing(messages, log):
        events[form(event["role"], event["parts"])].append(event)
    for message in reversed(unknown(messages, log)):
        if same := events[form_of(message)]:
            restore(message, same.pop())


def restore_later(messages: Sequence[BaseMessage], log: list[Json], may_change: Callable[[Json], bool]) -> set[str]:
    """Restores and returns the stored IDs of the model's last response and its tool results, if a hook changed the IDs.

    If `may_change` returns true for a stored result, the ID of its tool call suffices for a match, whatever the
    content.
    """
    restored = set()
    events = missing(messages, log)
    # Match messages with stored events only up to the first new user message. All later messages are new, even if their
    # content equals a stored message, as with a repeated prefill of the model's reply.
    for message in takewhile(lambda each: role_of(each) != "user", unknown(messages, log)):
        same = (e for e in events if is_same(e, message) or (has_same_call(e, message) and may_change(e)))
        # Restore the ID only if the message has no `MARK` metadata from the middleware. A response that still has this
        # metadata was not rebuilt by a hook, so an event with the same content must come from a concurrent run.
        if MARK not in message.response_metadata and (event := next(same, None)):
            restore(message, event)
            restored.add(event["id"])
            events.remove(event)
    return restored


def restore_unchanged(messages: Sequence[BaseMessage], before_hooks: Sequence[BaseMessage]) -> None:
    """Restores the original IDs of messages that a hook has rebuilt with the same position and content.

    Positions count from the end of the list. The IDs come from `before_hooks`, the messages before any hook ran, so
    this works even for messages that the log no longer contains.
    """
    before, after = ({message.id for message in each} for each in (before_hooks, messages))
    for message, old in zip(reversed(messages), reversed(before_hooks), strict=False):
        if message.type != old.type:
            break
        if message.id not in before and old.id not in after and form_of(message) == form_of(old):
            message.id = old.id
            message.name = message.name or old.name


def restore(message: BaseMessage, event: Json) -> None:
    message.id = event["id"]
    if isinstance(message, ToolMessage):
        # Restore the tool's name too, so that its absence does not count as an edit.
        message.name = message.name or event["parts"][0]["toolName"]


def is_same(event: Json, message: BaseMessage) -> bool:
    return form_of(message) == form(event["role"], event["parts"])


def has_same_call(event: Json, message: BaseMessage) -> bool:
    is_result = isinstance(message, ToolMessage) and event["role"] == "tool"
    return bool(is_result and event["parts"][0]["toolCallId"] == to_parts(message)[0]["toolCallId"])


def form_of(message: BaseMessage) -> str:
    return form(role_of(message), to_parts(message))


def form(role: str, parts: list[Json]) -> str:
    return digest([role, [part | {"toolName": None} if role == "tool" else part for part in parts]])


def unknown(messages: Sequence[BaseMessage], log: list[Json]) -> list[BaseMessage]:
    known = {event.get("id") for event in log}
    return [message for message in messages if message.id not in known]


def missing(messages: Sequence[BaseMessage], log: list[Json]) -> list[Json]:
    """Returns the transcript's events that this adapter has stored, and whose IDs are not among `messages`."""
    ids = {None, *(message.id for message in messages)}
    return [e for e in log if e.get("id") not in ids and not e.get("taken_back") and is_whole(FRAMEWORK, e)]
