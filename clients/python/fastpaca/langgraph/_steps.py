"""Recognises the steps of an `update_state`, which LangGraph shows only in its stack frames.

Only the caller's own stack is read. Walking that of another thread can crash Python 3.11.
"""

from __future__ import annotations

import inspect
import traceback
from types import FrameType
from typing import Literal, NamedTuple

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import get_checkpoint_id

# The step of an update, or "unknown" if a wrapper of the saver may be reading for one in another thread or task.
Reader = Literal["first step", "later step", "unknown"]


class Step(NamedTuple):
    """A bulk update and a `__copy__` with values have several steps. Each reads one checkpoint and stores another."""

    # The ID of the checkpoint to read. For a later step, that is the one which the previous step has stored.
    wanted: str | None
    # The ID that the update's caller has named.
    named: str | None
    is_later: bool
    has_read: bool
    has_found: bool
    # Once it has read, the config with which it will write. LangGraph makes a new one for each step.
    write_config: RunnableConfig | None


def current_step() -> Step | None:
    """Returns the innermost step on the caller's stack."""
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if is_step(frame) and (caller := frame.f_back):
            names = frame.f_locals
            own, given = names.get("input_config"), caller.f_locals.get("config")
            wanted, named = (get_checkpoint_id(each) if each else None for each in (own, given))
            # Only the first step reads the checkpoint that its caller names.
            is_later = bool(own and given and wanted != named)
            has_found = names.get("saved") is not None
            return Step(wanted, named, is_later, "saved" in names, has_found, names.get("checkpoint_config"))
    return None


def is_step(frame: FrameType | None) -> bool:
    if frame is None or not frame.f_code.co_name.endswith("perform_superstep"):
        return False
    return frame.f_globals.get("__name__") == "langgraph.pregel.main"


def reader_of(config: RunnableConfig) -> Reader | None:
    """Returns what is reading a checkpoint in this call of the saver, or `None` if that is no update."""
    if not (step := current_step()):
        return "unknown" if has_defaults(config) else None
    if step.has_read:
        # The read may come from a conditional edge.
        return None
    return "later step" if step.is_later else "first step"


def has_defaults(config: RunnableConfig) -> bool:
    """Whether a config has been completed with LangGraph's defaults, as that of an update has."""
    return "recursion_limit" in config and "tags" in config
