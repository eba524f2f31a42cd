"""Remembers what a saver has read, so that a late write stays out of a thread that was cleared since.

LangGraph does not say which read a write comes from. So the saver records the thread's origin (see `_entries`) under
whatever LangGraph carries from the one to the other:

    A write of                        carries
    a run or an `update_state`        the ID of the checkpoint from which it continues
    a subgraph or a task              its own run and the runs that have invoked it (`_framework.Run`)
    a thread's first checkpoint       the run's `Runtime`
    a `__copy__`                      the `parents` of the original's metadata

A write without a record is accepted. The records contain no state, and outlast the cached entries of their thread.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Hashable

# About 20 MB, or the checkpoints of several thousand runs.
LASTING_MAX = 50_000
BRIEF_MAX = 2_048


class Identity:
    """A key that matches only this very object. It keeps the object alive, so that no other gets its `id`."""

    __slots__ = ("_value",)

    def __init__(self, value: object) -> None:
        self._value = value

    def __hash__(self) -> int:
        return id(self._value)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Identity) and other._value is self._value


class Records:
    """A thread-safe dictionary that keeps only its latest `limit` items. A missing item is `None`."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._items = OrderedDict[Hashable, str]()
        self._lock = threading.Lock()

    def __getitem__(self, key: Hashable) -> str | None:
        with self._lock:
            return self._items.get(key)

    def __setitem__(self, key: Hashable, value: str | None) -> None:
        with self._lock:
            self._items.pop(key, None)
            if value is not None:
                self._items[key] = value
            if len(self._items) > self._limit:
                self._items.popitem(last=False)


class Origins:
    """The records of one saver. The key of an origin is a conversation's ID and what a write carries."""

    def __init__(self) -> None:
        # For checkpoints and runs, whose next write may follow a slow node.
        self.lasting = Records(LASTING_MAX)
        # For first checkpoints and copies, which are saved right after the read. The limit is low because a `Runtime`
        # holds the application's context, and stays on record if its run fails first.
        self.brief = Records(BRIEF_MAX)
