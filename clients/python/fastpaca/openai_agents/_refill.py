"""Recognises an override of a session method that clears the session and refills it, usually to trim the history.

A run's write after a clear is normally rejected, but rejecting the refill would lose the whole conversation. The SDK
does not say when an override begins or ends, so it is identified by its frame.
"""

from __future__ import annotations

import contextvars
import inspect
import traceback
from collections.abc import Iterator
from types import FrameType
from typing import NamedTuple

METHODS = ("get_items", "add_items", "pop_item")


class Clear(NamedTuple):
    session_id: str
    override: FrameType


last_clear = contextvars.ContextVar[Clear | None]("fastpaca_agents_clear", default=None)


def note_clear(session_id: str) -> None:
    override = next(calling_methods(), None)
    last_clear.set(Clear(session_id, override) if override else None)


def refilling_override(session_id: str) -> FrameType | None:
    """Returns the override that has cleared this session, if it is now making its first write."""
    clear = last_clear.get()
    if clear is None or clear.session_id != session_id:
        return None
    last_clear.set(None)
    return clear.override if clear.override in calling_methods() else None


def calling_methods() -> Iterator[FrameType]:
    return (frame for frame, _ in traceback.walk_stack(inspect.currentframe()) if frame.f_code.co_name in METHODS)
