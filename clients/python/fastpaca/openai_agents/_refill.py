"""Recognises an override of a session method that clears the session and refills it, usually to trim the history.

A run's write after a clear is normally rejected, but rejecting the refill would lose the whole conversation. The SDK
does not say when an override begins or ends, so it is identified by its frame.
"""

from __future__ import annotations

import contextvars
import inspect
import traceback
from collections.abc import Mapping
from types import FrameType, MappingProxyType
from typing import Any

from agents import RunContextWrapper

METHODS = ("get_items", "add_items", "pop_item")

# The overrides that have cleared a session and not written to it since, by the session's ID.
clears = contextvars.ContextVar[Mapping[str, FrameType]]("fastpaca_agents_clears", default=MappingProxyType({}))


def note_clear(session_id: str) -> None:
    if callers := calling_methods():
        clears.set(unfinished_clears() | {session_id: callers[0]})


def refilling_override(session_id: str) -> FrameType | None:
    """Returns the override that has cleared this session, if it is now making its first write."""
    if not clears.get():
        return None
    unfinished = unfinished_clears()
    override = unfinished.pop(session_id, None)
    clears.set(unfinished)
    return override


def unfinished_clears() -> dict[str, FrameType]:
    callers = calling_methods()
    return {id: override for id, override in clears.get().items() if override in callers}


def calling_methods() -> list[FrameType]:
    return [frame for frame, _ in traceback.walk_stack(inspect.currentframe()) if is_session_method(frame)]


def is_session_method(frame: FrameType) -> bool:
    code = frame.f_code
    if code.co_name not in METHODS or not code.co_argcount:
        return False
    return hasattr(type(frame.f_locals.get(code.co_varnames[0])), "clear_session")


def context_of(override: FrameType) -> RunContextWrapper[Any] | None:
    """Returns the run's context that the override has received, which it need not pass to its refill."""
    wrapper = override.f_locals.get("wrapper")
    return wrapper if isinstance(wrapper, RunContextWrapper) else None
