"""Carries a thread's origin from the read of an `update_state` to its writes, which belong to no run.

An update writes with the config of the checkpoint that it has read, so the saver adds the origin there as an extra key.
No other reader gets the key, because an application may keep a config and use it after a clear.

The next step of a bulk update reads again, and has only the ID of the checkpoint that its previous step has stored. So
the saver records the origin under that ID.

A step that finds nothing has no origin until its first attempt to write. The saver only marks its config, to tell a
retry of that write from an application that stores the same checkpoint again.
"""

from __future__ import annotations

import inspect
import re
import secrets
from collections.abc import Mapping
from types import FrameType
from typing import Any, NamedTuple

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import CheckpointTuple, get_checkpoint_id

from ._framework import updates_look_empty
from ._origins import Identity, Records, Run, erased
from ._steps import Reader, Step, current_step, is_step


class EmptyStep(NamedTuple):
    """The checkpoint that a step without values has stored after a clear. Its update may have begun before that."""

    conversation: str
    # The ID of the cleared checkpoint that it follows. `None` after another such step, where its update was checked.
    cleared: str | None


MISS_KEY = "__fastpaca_miss"
# A few MB. An update makes about two records, and needs them only until it ends.
RECORDS_MAX = 8_192
# All savers share the records, because a wrapper may choose one for each call.
records = Records[str](RECORDS_MAX)
# The keys of each `Carrier`, by the string that is its ID. Each read has a new one.
extra_keys = Records[Mapping[str, str]](RECORDS_MAX)
empty_steps = Records[EmptyStep](RECORDS_MAX)


class Carrier(CheckpointTuple):
    """The result for an unknown reader. Its configs have the extra keys only when an update takes them from it."""

    __slots__ = ()

    @property
    def config(self) -> RunnableConfig:
        return with_keys(self[0], self._keys_for(inspect.currentframe()))

    @property
    def parent_config(self) -> RunnableConfig | None:
        return self[3] and with_keys(self[3], self._keys_for(inspect.currentframe()))

    def _keys_for(self, getter: FrameType | None) -> Mapping[str, str] | None:
        if not (getter and is_step(getter.f_back)):
            return None
        check_step_after_empty(self.checkpoint["id"])
        # A wrapper may have replaced either field.
        return extra_keys[Identity(self.checkpoint["id"])] or extra_keys[Identity(get_checkpoint_id(self[0]))]

    # Serialisers must not store the name of this class, which other workers may not have or allow.
    @property  # type: ignore[misc]
    def __class__(self) -> type[CheckpointTuple]:  # type: ignore[override]
        return CheckpointTuple

    def __reduce__(self) -> tuple[Any, ...]:
        return CheckpointTuple, tuple(self)


def with_keys(config: RunnableConfig, extra: Mapping[str, str] | None) -> RunnableConfig:
    return {**config, "configurable": {**config["configurable"], **extra}} if extra else config


class Updates:
    """Carries the origin for one conversation's updates."""

    def __init__(self, urls: frozenset[str], conversation: str) -> None:
        self._conversation = conversation
        self._scope = urls, conversation

    def carrying(self, found: CheckpointTuple, origin: str | None, reader: Reader) -> CheckpointTuple:
        """Returns `found` with the thread's origin. Wrappers expect the values of a config to be strings."""
        note = f"{origin}:{updates_look_empty(found.checkpoint, found.metadata)}:{reader}"
        # A `__copy__` follows the original's parent.
        parent = found.parent_config
        extra = {self._field(get_checkpoint_id(each) if each else None): note for each in (found.config, parent)}
        if reader != "unknown":
            # A wrapper may build its own tuple from the configs.
            parent = with_keys(parent, extra) if parent else None
            return found._replace(config=with_keys(found.config, extra), parent_config=parent)
        id = found.checkpoint["id"] = found.config["configurable"]["checkpoint_id"]
        extra_keys[Identity(id)] = extra
        return Carrier(*found)

    def carried(self, config: RunnableConfig, run: Run) -> Run:
        """Adds to `run` the origin in a write's config, unless a wrapper has removed or changed it."""
        id = get_checkpoint_id(config)
        note = str(config["configurable"].get(self._field(id)))
        if not (match := re.fullmatch("([0-9a-f]*):(True|False):(.*)", note)):
            return run
        # If this update has found nothing, a wrapper has kept the config of an earlier one.
        looks_empty = match[2] == "True" and not records["miss", Identity(id)]
        return run._replace(origin=match[1], looks_empty=looks_empty, is_wrapped=match[3] == "unknown")

    def remember_cleared(self, id: str, reader: Reader) -> None:
        """Records that a read has missed this checkpoint because of a clear, unless it is known to begin an update."""
        records["cleared", id] = self._conversation if reader == "unknown" else None

    def is_cleared(self, id: str) -> bool:
        return records["cleared", id] is not None

    def remember_empty_step(self, parent_id: str, id: str) -> None:
        """Records the checkpoint of a step without values, if it follows one that was cleared."""
        if parent := empty_steps[parent_id]:
            empty_steps[id] = parent._replace(cleared=None)
        elif self.is_cleared(parent_id):
            empty_steps[id] = EmptyStep(self._conversation, parent_id)

    def is_empty_step(self, id: str) -> bool:
        return empty_steps[id] is not None

    def remember_step(self, id: str, origin: str | None) -> None:
        """Records the origin under which an update may have stored a checkpoint."""
        records[self._scope, "step", id] = origin

    def origin_of_step(self, id: str) -> str | None:
        return records[self._scope, "step", id]

    def remember_result(self, config: RunnableConfig) -> None:
        records[self._scope, "result", Identity(get_checkpoint_id(config))] = "returned"

    def is_result(self, id: str) -> bool:
        """Whether an update's `put` has returned this very string. A restore of the thread has other strings."""
        return records[self._scope, "result", Identity(id)] is not None

    def _field(self, id: str | None) -> str:
        # A wrapper may pass the config on for another checkpoint or server. The prefix keeps the key out of metadata.
        return f"__fastpaca_origin_{hash((self._scope, id))}"


def check_step_after_empty(id: str) -> None:
    """Raises if a step continues from an `EmptyStep`, and its update began before the clear."""
    if not ((empty := empty_steps[id]) and empty.cleared):
        return
    if (step := current_step()) and step.is_later and step.named != empty.cleared:
        raise erased(empty.conversation)


def check_step_after_miss() -> None:
    """If the caller is the step of an update that has found nothing, records that, or raises if a clear is the cause.

    The saver's read could do neither: it may have been in another thread, or one of a wrapper's several reads.
    """
    if (step := current_step()) and mark_miss(step) and step.wanted:
        if step.is_later and (conversation := records["cleared", step.wanted]):
            raise erased(conversation)
        records["miss", Identity(step.wanted)] = "missed"


def mark_miss(step: Step) -> str | None:
    """If a step has found nothing, adds a random mark to the config with which it writes, and returns the mark."""
    if step.has_found or not step.write_config:
        return None
    return str(step.write_config["configurable"].setdefault(MISS_KEY, secrets.token_hex(8)))


def miss_of(config: RunnableConfig) -> str | None:
    """Returns the mark of the step that is calling `put`, directly or through a wrapper's thread or task."""
    step = current_step()
    return mark_miss(step) if step else config["configurable"].get(MISS_KEY)
