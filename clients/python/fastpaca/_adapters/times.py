"""Implements `time_zone` for adapters: stores when a run's input was sent, and shows that time to the model."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import tzinfo
from typing import Any

from .._data.cache import derived
from .._data.messages import is_models
from .._data.times import line_of, timed
from .._types import Json


def with_timed_input(events: Sequence[Json], zone: tzinfo | None) -> Sequence[Json]:
    """Adds the current time to the last user message in `events`, unless a model's reply follows that message.

    Earlier messages receive no time, because they may be old history.
    """
    if zone is None:
        return events
    for at, event in reversed(list(enumerate(events))):
        # Stop searching at a model's message, or at an event with `sent_format`. Such an event is an old message that
        # was read from the log, and is appended again after a rewind.
        if is_models(event) or "sent_format" in event:
            break
        if event.get("role") == "user":
            return [*events[:at], timed(event, zone), *events[at + 1 :]]
    return events


def time_line(event: Json | None) -> str | None:
    """Returns the `[Sent ...]` line that tells the model when this event was sent, or `None`.

    Only a user message with a `created_at` and the flag `metadata.window.timed` has such a line.
    """
    return derived(event, line_of) if event and "created_at" in event else None


def with_line(line: str, content: str | Sequence[Any], text_type: str | None) -> str | list[Any]:
    """Returns a message's content with `line`, its `[Sent ...]` timestamp, at the start, as the server does.

    `text_type` is the type of the framework's text blocks, or `None` if its texts are plain strings.
    """
    if isinstance(content, str):
        return f"{line}\n{content}"
    first = content[0] if content else None
    if isinstance(first, str):
        return [f"{line}\n{first}", *content[1:]]
    if isinstance(first, dict) and first.get("type") == text_type:
        return [first | {"text": f"{line}\n{first['text']}"}, *content[1:]]
    return [{"type": text_type, "text": line} if text_type else line, *content]
