"""Keeps a stale list of messages from rewinding the turns that it has missed.

A run's input that lacks a user message may be an edit, or may come from an old tab. So a run rewinds a user message
with a finished reply only with the option `rewind`, or if it names a message by its ID. An unanswered message has no
such protection: the application never received it from its failed run, so it would block the chat for good.
"""

from __future__ import annotations

from collections.abc import Callable

from .._data.messages import is_note
from .._http import Refused
from .._types import Json
from .tool_parts import has_results


def finished_turns(events: list[Json], finishes: Callable[[Json], bool]) -> list[tuple[Json, Json]]:
    """Returns each user message that has a finished reply, together with the event that `finishes` that reply."""
    turns = []
    asked = None
    for event in events:
        if event["role"] == "user" and not (has_results(event) or is_note(event)):
            asked = event
        elif asked and finishes(event):
            turns.append((asked, event))
            asked = None
    return turns


def stale_list(id: str) -> Refused:
    message = f"the run's messages lack a finished turn of {id!r}. Load them again, or drop that turn with `rewind`"
    return Refused(409, {"error": "moved_on", "message": message})
